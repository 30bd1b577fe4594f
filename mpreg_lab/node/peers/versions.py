"""Tell a client which versions of libraries, and of the user's modules, the nodes have."""

from __future__ import annotations

import asyncio
from contextlib import suppress

from msgspec.structs import replace

from mpreg_lab import runtime
from mpreg_lab.errors import MpregError
from mpreg_lab.protocol.messages import ListVersions, VersionsListed
from mpreg_lab.types import NodeName
from mpreg_lab.values.inspection.distributions import requirements_for
from mpreg_lab.values.packing.module_state import Place
from mpreg_lab.values.packing.module_versions import digests_at, digests_of_imports

from .cluster_peers import ClusterPeers


async def list_versions(message: ListVersions, peers: ClusterPeers) -> VersionsListed:
    """Ask each node that a request names. Those that are lost or execute no steps are left out."""
    found: dict[NodeName, dict[str, str]] = {}
    files: dict[NodeName, dict[str, str]] = {}
    digests: dict[NodeName, list[str | None]] = {}

    async def ask(node: NodeName) -> None:
        if node == peers.itself.name:
            found[node] = await asyncio.to_thread(lambda: {name: requirements_for(name) for name in message.libraries})
            if message.modules:
                files[node] = await asyncio.to_thread(digests_of_imports, message.modules)
            if message.places:
                digests[node] = await asyncio.to_thread(digests_at, map(Place._make, message.places))
            return
        with suppress(MpregError):
            reply = await peers.ask(node, replace(message, u=runtime.token_hex(8), nodes=(node,)))
            if isinstance(reply, VersionsListed):
                found.update(reply.versions)
                files.update(reply.files)
                digests.update(reply.digests)

    await asyncio.gather(*[ask(member.name) for member in peers.own_members if member.name in message.nodes])
    return VersionsListed(message.u, dict(sorted(found.items())), files, digests)
