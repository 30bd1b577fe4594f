"""Run a node as a separate program, which joins a cluster or starts a new one."""

from __future__ import annotations

import asyncio
import os
import socket
import ssl
from collections.abc import AsyncIterator, Callable, Coroutine, Mapping, Sequence
from contextlib import ExitStack, asynccontextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import TYPE_CHECKING, Any, TypeVar
from urllib.parse import urlsplit

import msgspec

from mpreg_lab import runtime
from mpreg_lab.client.aio import AsyncClient
from mpreg_lab.client.reconnection import pauses
from mpreg_lab.errors import ClusterSpecError, ConnectError, ConnectionLostError
from mpreg_lab.node.functions import BUILTINS
from mpreg_lab.node.node import Node
from mpreg_lab.node.router import JOINED_NODES
from mpreg_lab.protocol.messages import Described, Member, Reach
from mpreg_lab.protocol.version import PROTOCOL
from mpreg_lab.support import files
from mpreg_lab.system import permissions
from mpreg_lab.transport import websocket
from mpreg_lab.transport.auth import LOOPBACK, TokenFile, token_for
from mpreg_lab.transport.base import Connection
from mpreg_lab.transport.peer import Peer
from mpreg_lab.transport.tls import Tls
from mpreg_lab.types import ClusterId, NodeName, Resource, Secret
from mpreg_lab.workflow.steps.resources import covers

from .inprocess import InProcessLauncher
from .launcher import ListenConfig, cluster_token
from .spec import NodeSpec

if TYPE_CHECKING:
    from mpreg_lab.store import Store

T = TypeVar("T")

_LISTED = 12
_LEAVE_S = 3.0
_TOKEN_S = 2.0
_TOKEN_FILE_BYTES = 64 << 10


class StandaloneNode(msgspec.Struct, frozen=True):
    """The options of a standalone node.

    Attributes:
        url: The URL to listen on.
        name: The name of the node. None: a unique name is generated.
        functions: The functions by the resource that they require, or "". Those whose resource the node does not hold
            are skipped.
        join: The address of any node of the cluster, which may start later. None: start a new cluster.
        token: The token of the cluster. None: the token of a local cluster of the same user is found by the address,
            and a new cluster generates one.
        token_file: The file for the token of a new cluster. None: a temporary file that is removed when the node ends.
        tls: The certificate of the node and the trusted authorities.
        memory_limit_bytes: None: there is no limit.
        store: Keeps its cached results. None: they are only in memory.
    """

    url: str
    slots: int
    name: str | None = None
    resources: frozenset[Resource] = frozenset()
    functions: Mapping[str, Sequence[Callable[..., Any]]] = {}
    join: str | None = None
    token: Secret | None = None
    token_file: Path | None = None
    tls: Tls | None = None
    memory_limit_bytes: int | None = None
    store: Store | None = None


async def run_node(wanted: StandaloneNode, report: Callable[[str], object], leave: asyncio.Event) -> None:
    """Run the node until `leave` is set.

    Args:
        report: Called with lines when the node is ready, and once before that if it has to wait for the cluster.

    Raises:
        ConnectError: If the cluster rejects the node, or its address is in use.
        ClusterError: If the options are invalid.
    """
    name = NodeName(wanted.name or _own_name())
    if wanted.join is None:
        await _begin(wanted, name, report, leave)
    else:
        await _join(wanted, name, wanted.join, report, leave)


async def _begin(wanted: StandaloneNode, name: NodeName, report: Callable[[str], object], leave: asyncio.Event) -> None:
    token = cluster_token(wanted.token)
    with ExitStack() as cleanup:
        path = wanted.token_file
        if path is None:
            path = Path(cleanup.enter_context(TemporaryDirectory(prefix="mpreg-"))) / "token"
        write_token(path, token)
        cluster_id = ClusterId(f"{name}-{runtime.token_hex(4)}")
        async with _open(wanted, name, cluster_id, token) as node:
            url = node.member.url
            report(f"node {name!r} has started cluster {cluster_id!r} at {url}. Ctrl-C ends it. Token file: {path}")
            await leave.wait()


async def _join(
    wanted: StandaloneNode, name: NodeName, seed: str, report: Callable[[str], object], leave: asyncio.Event
) -> None:
    found = await _until(leave, _find(wanted, seed, report))
    if found is None:
        return
    described, token = found
    if token is None:
        raise ClusterSpecError("the token of the cluster is missing. Set MPREG_TOKEN or pass a file: --token-file FILE")
    if name in {member.name for member in described.members}:
        raise ClusterSpecError(f"the cluster already has a node {name!r}. Choose another --name")
    async with _open(wanted, name, described.cluster_id, token) as node:
        await _check_reachable(node.member, await websocket.connect(seed, token=token, tls=wanted.tls, direct=True))
        await node.join(await websocket.connect(seed, token=token, tls=wanted.tls, direct=True))
        report(
            f"node {name!r} is in cluster {node.cluster_id!r} of {len(node.members)} nodes at {node.member.url}. "
            "Ctrl-C leaves"
        )
        report(_abilities(node.member))
        await leave.wait()


async def _check_reachable(member: Member, seed: Connection) -> None:
    """Raise ConnectError if a node of the cluster cannot connect to a new one, which would then get no steps."""
    peer = Peer(seed, lambda _peer, _message: None, dialled=True)
    try:
        is_elsewhere = isinstance(seed, websocket.WebSocketConnection) and not seed.is_local
        if is_elsewhere and urlsplit(member.url).hostname in LOOPBACK:
            why = "the cluster is on another machine, and this node only listens on its own"
        elif seed.protocol != PROTOCOL:
            return  # `join` names both versions.
        else:
            try:
                await peer.request(Reach(peer.next_u(), member))
                return
            except ConnectError as error:
                why = f"the cluster cannot connect to this node: {error}"
    finally:
        await peer.close()
    raise ConnectError(
        f"node {member.name!r} would get no steps, because {why}. Pass the name under which the cluster reaches this "
        f"machine, and a certificate for it: --host {socket.gethostname()} --cert FILE --key FILE. To use several "
        "machines without certificates for each, use DaskCluster"
    )


def _abilities(member: Member) -> str:
    """Return a line that says what a node can run."""
    names = [info.name for info in member.functions if info.name not in {each.__name__ for each in BUILTINS}]
    listed = ", ".join(names[:_LISTED]) + (f" and {len(names) - _LISTED} more" if len(names) > _LISTED else "")
    return f"It offers {listed or 'no functions'}. {JOINED_NODES}"


async def _until(leave: asyncio.Event, work: Coroutine[Any, Any, T]) -> T | None:
    """Run a coroutine and return its result, or None if `leave` is set first."""
    working, leaving = asyncio.ensure_future(work), asyncio.ensure_future(leave.wait())
    await asyncio.wait((working, leaving), return_when=asyncio.FIRST_COMPLETED)
    leaving.cancel()
    if working.done():
        return working.result()
    working.cancel()
    await asyncio.wait((working,))
    return None


async def _find(wanted: StandaloneNode, seed: str, report: Callable[[str], object]) -> tuple[Described, Secret | None]:
    """Return the cluster at an address and its token. If nothing listens there, print a message and wait. Raises
    ConnectError if waiting is useless, because the address is invalid or the node was rejected.
    """
    waits, refused_s, waiting = False, 0.0, pauses()
    while True:
        token = token_for(seed) if wanted.token is None else wanted.token
        try:
            async with AsyncClient(seed, token=token, tls=wanted.tls) as client:
                return await client.describe(), token
        except (ConnectError, ConnectionLostError) as error:
            pause_s = next(waiting)
            if _may_start_later(error):
                if not waits:
                    report(f"{error}. Waiting for the node; Ctrl-C stops")
                waits = True
            elif waits and token is None and refused_s < _TOKEN_S:
                # A node that has just started answers shortly before its token file is written.
                refused_s += pause_s
            else:
                raise
        await asyncio.sleep(pause_s)


def _may_start_later(error: ConnectError | ConnectionLostError) -> bool:
    """Return whether a node could answer at the address later: nothing listens there now."""
    mistrusted = isinstance(error.__cause__, ssl.SSLError)
    return isinstance(error, ConnectionLostError) or (isinstance(error.__cause__, OSError) and not mistrusted)


@asynccontextmanager
async def _open(wanted: StandaloneNode, name: NodeName, cluster_id: ClusterId, token: Secret) -> AsyncIterator[Node]:
    """Run the node with its functions while the context is active."""
    listen = ListenConfig(token, url=wanted.url, tls=wanted.tls)
    launcher = InProcessLauncher(cluster_id, listen=listen, transport="ws", others_in_processes=True, owns_process=True)
    spec = NodeSpec(name, wanted.resources, wanted.slots, memory_limit_bytes=wanted.memory_limit_bytes)
    if (store := wanted.store) is not None:
        spec = msgspec.structs.replace(spec, cache=(str(store.cache.folder), store.max_bytes), store=str(store.folder))
    handle = await launcher.start(spec)
    node = handle.node
    node.peers.change(is_standalone=True)
    known = TokenFile(cluster_id, token)
    try:
        for resource, functions in wanted.functions.items():
            for function in functions if not resource or covers(wanted.resources, (resource,)) else ():
                node.register(function, resources=[Resource(resource)] if resource else ())
        known.write([node.member.url])
        yield node
    finally:
        known.remove()
        # Do not wait for the others, which may hang. They will detect that the node has left.
        await asyncio.wait((asyncio.ensure_future(handle.stop()),), timeout=_LEAVE_S)


def _own_name() -> str:
    """Return a unique and readable name, also across machines."""
    return f"{socket.gethostname().partition('.')[0]}-{os.getpid()}"


def read_token(path: Path) -> Secret:
    """Read a token from a file. Raises ClusterSpecError if the file has no token, or other users can read it."""
    try:
        is_open = permissions.others_can_use(files.user_path(path))
        lines = [line.strip() for line in files.read_text(path, _TOKEN_FILE_BYTES).split("\n") if line.strip()]
    except (OSError, files.NotTextError) as exc:
        reason = exc.strerror if isinstance(exc, OSError) else exc
        raise ClusterSpecError(f"cannot read a token from {path}: {reason}") from exc
    if is_open:
        command = permissions.command_to_restrict(files.user_path(path), is_folder=False)
        raise ClusterSpecError(f"other users can read the token in {path}. Restrict the access: {command}")
    if not lines:
        raise ClusterSpecError(f"the token file {path} is empty")
    # A token can begin with #, but contains no space.
    tokens = [line for line in lines if not line.startswith("# ")]
    if len(tokens) != 1:
        raise ClusterSpecError(
            f"the token file {path} has {len(tokens)} lines that are not comments. Keep only the line with the token"
        )
    return Secret(tokens[0])


def write_token(path: Path, token: Secret) -> None:
    """Write a token to a new file that only its owner can read. Raises ClusterSpecError if the file exists or cannot be
    written.
    """
    try:
        with permissions.create_file(files.user_path(path), exclusive=True) as file:
            file.write(f"{token}\n".encode())
    except OSError as exc:
        raise ClusterSpecError(f"cannot write the token to {path}: {exc.strerror}") from exc
