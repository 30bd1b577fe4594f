"""Tell a client which versions of libraries the nodes have."""

from __future__ import annotations

import asyncio
from contextlib import suppress

from mpreg_lab import runtime
from mpreg_lab.errors import MpregError
from mpreg_lab.protocol.messages import ListVersions, VersionsListed
from mpreg_lab.types import NodeName
from mpreg_lab.values.inspection.distributions import requirements_for

from .cluster_peers import ClusterPeers


async def list_versions(message: ListVersions, peers: ClusterPeers) -> VersionsListed:
    """Ask each node that a request names. Those that are lost or execute no steps are left out."""
    found: dict[NodeName, dict[str, str]] = {}

    async def ask(node: NodeName) -> None:
        if node == peers.itself.name:
            found[node] = await asyncio.to_thread(lambda: {name: requirements_for(name) for name in message.libraries})
            return
        with suppress(MpregError):
            reply = await peers.ask(node, ListVersions(runtime.token_hex(8), message.libraries, (node,)))
            if isinstance(reply, VersionsListed):
                found.update(reply.versions)

    await asyncio.gather(*[ask(member.name) for member in peers.own_members if member.name in message.nodes])
    return VersionsListed(message.u, dict(sorted(found.items())))
