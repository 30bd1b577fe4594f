"""Server: a single node for tests, with the settings and methods of an MPREG server.

The servers of one process with the same cluster id form a group, with a shared loop thread and network. Servers and
clients never run on the loop of a test. They therefore work with any loop, plugin and fixture scope, and keep running
while the test is busy.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable, Iterable, Mapping
from concurrent.futures import CancelledError, Future
from contextlib import AsyncExitStack, ExitStack, suppress
from itertools import chain, count
from types import NoneType, SimpleNamespace
from typing import TYPE_CHECKING, Any, Self, TypeVar
from urllib.parse import urlsplit

import msgspec
from msgspec.structs import force_setattr

from mpreg_lab.client.blocking import hide_internal_frames
from mpreg_lab.cluster.faults import FaultLog, Faults, Kill, Restart
from mpreg_lab.cluster.inprocess import InProcessHandle, InProcessLauncher
from mpreg_lab.cluster.launcher import ListenConfig, cluster_token
from mpreg_lab.cluster.spec import NodeSpec, default_slots, resource_names
from mpreg_lab.errors import ClusterError, ClusterSpecError, FunctionError, MpregError, UnknownNodeError
from mpreg_lab.node.functions import Function, function_name
from mpreg_lab.node.node import Node
from mpreg_lab.protocol.messages import Member
from mpreg_lab.support.loop_thread import LoopThread
from mpreg_lab.transport.auth import TokenFile
from mpreg_lab.transport.base import Connection
from mpreg_lab.transport.websocket import url_of
from mpreg_lab.types import ClusterId, FunctionName, NodeName, Resource
from mpreg_lab.workflow.plan import did_you_mean
from mpreg_lab.workflow.steps.resources import GivenResources, covers, names_in, split

T = TypeVar("T")

_numbers = count(1)
_THREADS_END_S = 0.5
_LEAVE_S = 3.0


class ServerSettings(msgspec.Struct, frozen=True, kw_only=True):
    """The settings of a server.

    Attributes:
        host: The host to listen on, which must be this machine.
        port: 0 selects a free port. `server.settings.port` is the actual port.
        name: The name of the node. Empty: a name is generated. If the name is already in use in the cluster, a number
            is appended.
        resources: The resources that the server holds. Those of its functions are added.
        peers: The addresses of other servers in this process, `ws://host:port`, that form a cluster with this one. They
            may start later.
        connect: An additional peer.
        cluster_id: Servers with another id are rejected.
        advertised_urls: The first one is the address that other servers use. None: the address that the server listens
            on.
        gossip_interval: Accepted for compatibility with MPREG, without effect.
        log_level: Accepted for compatibility with MPREG, without effect.
        guests: Whether clients without a token are accepted. They can only use JSON, like the clients of MPREG.
        slots: How many sync functions run at once. None: 4, or the number of processors if that is larger.

    Raises:
        ClusterSpecError: If a field has an invalid type or value.
    """

    host: str = "127.0.0.1"
    port: int = 0
    name: str = ""
    resources: frozenset[Resource] = frozenset()
    peers: tuple[str, ...] = ()
    connect: str | None = None
    cluster_id: str = "default-cluster"
    advertised_urls: tuple[str, ...] = ()
    gossip_interval: float | None = None
    log_level: str | None = None
    guests: bool = False
    slots: int | None = None

    if TYPE_CHECKING:

        def __init__(
            self,
            *,
            host: str = "127.0.0.1",
            port: int = 0,
            name: str = "",
            resources: GivenResources | None = (),
            peers: Iterable[str] | None = (),
            connect: str | None = None,
            cluster_id: str = "default-cluster",
            advertised_urls: Iterable[str] | None = (),
            gossip_interval: float | None = None,
            log_level: str | None = None,
            guests: bool = False,
            slots: int | None = None,
        ) -> None: ...

    def __post_init__(self) -> None:
        if not isinstance(self.port, int) or isinstance(self.port, bool) or not 0 <= self.port <= 65535:
            raise ClusterSpecError(f"port must be an integer from 0 to 65535, not {self.port!r:.40}")
        for field in ("host", "cluster_id"):
            if not isinstance(getattr(self, field), str) or not getattr(self, field):
                raise ClusterSpecError(f"{field} must be a non-empty string, not {getattr(self, field)!r:.40}")
        if not isinstance(self.name, str):
            raise ClusterSpecError(f"name must be a string, not {self.name!r:.40}")
        force_setattr(self, "resources", resource_names(self.resources or (), f"server {self.name!r}"))
        force_setattr(self, "peers", _addresses("peers", self.peers))
        force_setattr(self, "advertised_urls", _addresses("advertised_urls", self.advertised_urls))
        if self.connect is not None:
            _addresses("connect", (self.connect,))

    @property
    def url(self) -> str:
        """The address for clients: `ws://host:port`."""
        return url_of(self.host, self.port)


class Server:
    """A node of a cluster, in this process, that listens on a real port.

    It runs on its own loop and threads, not on the loop of the test. There are three ways to use it:

    ```python
    async with Server(ServerSettings(name="train", resources={"gpu"})) as server: ...
    with Server() as server: ...
    task = asyncio.create_task(server.server()); await server.ready()
    ```

    Args:
        settings: None: any free port, no resources.
    """

    def __init__(self, settings: ServerSettings | None = None) -> None:
        if settings is not None and not isinstance(settings, ServerSettings):
            raise ClusterSpecError(f"settings must be a ServerSettings object, not {settings!r:.40}")
        self.settings = ServerSettings() if settings is None else settings
        """The settings. After the start, they contain the actual name and port."""
        if not self.settings.name:
            self.settings = msgspec.structs.replace(self.settings, name=f"server-{next(_numbers)}")
        self._functions: dict[FunctionName, tuple[Function, frozenset[Resource]]] = {}
        self._lock = threading.RLock()
        self._group: ServerGroup | None = None
        """None: the server was not started, or has been stopped."""
        self._handle: InProcessHandle | None = None
        self._joining: asyncio.Future[Any] | None = None
        self._begun: Future[None] = Future()
        self._ready: Future[None] = Future()
        self._ended: Future[None] = Future()
        self._ending = False

    # --- what it is ---

    @property
    def name(self) -> str:
        """The name of the node."""
        return self.settings.name

    @property
    def url(self) -> str:
        """The address that the server listens on. Empty if it is not running."""
        return self.settings.url if self.running else ""

    @property
    def running(self) -> bool:
        """Whether the server accepts connections."""
        handle = self._handle
        return handle is not None and handle.alive

    @property
    def nodes(self) -> tuple[str, ...]:
        """The names of the nodes in its cluster, as the server sees it. Empty if it is not running."""
        return tuple(member.name for member in self.members)

    @property
    def members(self) -> tuple[Member, ...]:
        """The nodes in its cluster, with their addresses, resources and functions."""
        handle = self._handle
        return () if handle is None or not handle.alive else handle.node.members

    @property
    def faults(self) -> Faults:
        """Injects faults into the servers with its cluster id: `server.faults.cut("server-1", "server-2")`.

        Raises:
            ClusterError: If the server is not running.
        """
        return self._running_group("faults").faults

    # --- functions ---

    @hide_internal_frames
    def register_command(self, name: str, function: Callable[..., Any], resources: GivenResources = ()) -> None:
        """Register a function, before or after the start. When this method returns, all servers of the cluster know it.

        Registering a name again replaces the function. The server then holds the resources of both registrations.

        Args:
            resources: The resources that the function requires. Those that the server lacks are added as labels.

        Raises:
            FunctionError: If the object is not callable, or needs a larger amount than the server offers.
        """
        key = function_name(function, name)
        held = resource_names(resources, f"function {name!r}")
        offered = self.settings.resources
        if not covers(offered | (names_in(held) - names_in(offered)), held):
            raise FunctionError(f"function {name!r} needs {sorted(held)}, but the server only offers {sorted(offered)}")
        if key in self._functions:
            held |= {each for each in self._functions[key][1] if split(each)[0] not in names_in(held)}
        self._functions[key] = function, held
        if self._group is not None and self.running:
            self._group.loop.call(self._offer(key, function, held), doing="register_command()")

    # --- life ---

    async def server(self) -> None:
        """Run the server until `shutdown()` or `stop()` is called, or the task is cancelled.

        Raises:
            ConnectError: If the port is in use.
            ClusterError: If the server is already running, or a peer belongs to another cluster.
        """
        ended = self._begin()
        try:
            with suppress(CancelledError):  # It was shut down before it was ready.
                await result_of(self._ready)
            await result_of(ended)
        finally:
            await self.stop()

    @hide_internal_frames
    def start(self, timeout_s: float = 10.0) -> Self:
        """Start the server, and wait until it accepts connections and has joined its peers.

        Raises:
            ConnectError: If the port is in use.
            ClusterError: If the server is already running, the timeout expires, or a peer belongs to another cluster.
        """
        self._begin()
        with ExitStack() as cleanup:
            cleanup.callback(self.close)
            self._wait(timeout_s)
            cleanup.pop_all()
        return self

    async def ready(self, timeout_s: float = 10.0) -> Self:
        """Wait until the server accepts connections and has joined its peers. It may be started later by another task.

        Raises:
            ConnectError: If the port is in use.
            ClusterError: If the timeout expires, or a peer belongs to another cluster.
        """
        try:
            async with asyncio.timeout(timeout_s):
                await result_of(self._begun)
                await result_of(self._ready)
        except TimeoutError:
            raise self._late(timeout_s) from None
        return self

    def shutdown(self) -> None:
        """Start the shutdown without waiting. `server()` returns when it is complete. Thread-safe."""
        self._end()

    async def stop(self) -> None:
        """Shut down the server and wait. May be called twice."""
        if (ended := self._end()) is not None:
            await result_of(ended)

    def close(self) -> None:
        """Blocking variant of `stop`."""
        if (ended := self._end()) is not None:
            ended.result()

    @hide_internal_frames
    def kill(self) -> None:
        """End the server without a shutdown, like a crash. Use `restart` to start it again.

        Raises:
            ClusterError: If the server is not running.
        """
        group = self._running_group("kill()")
        group.loop.call(self._kill(group), doing="kill()")

    @hide_internal_frames
    def restart(self, timeout_s: float = 10.0) -> None:
        """Start the server again on its port, with its functions. A running server is stopped first.

        Raises:
            ClusterError: If the server was never started, or has been stopped.
        """
        with self._lock:
            group = self._group
            if group is None or self._ending:
                raise ClusterError(
                    f"server {self.name!r} was never started or has been stopped. Start it: server.start()"
                )
            group.loop.call(self._close(), doing="restart()")
            self._open(group)
        self._wait(timeout_s)
        group.loop.call(group.fault_log.record(Restart(self.name)))

    @property
    def _shutdown_event(self) -> SimpleNamespace:
        # Programs for MPREG set this event to end the server.
        return SimpleNamespace(set=self.shutdown)

    def __enter__(self) -> Self:
        return self.start()

    def __exit__(self, *_: object) -> None:
        self.close()

    async def __aenter__(self) -> Self:
        self._begin()
        async with AsyncExitStack() as cleanup:
            cleanup.push_async_callback(self.stop)
            await self.ready()
            cleanup.pop_all()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.stop()

    def __repr__(self) -> str:
        return f"Server({self.name!r}, {'running' if self.running else 'not running'})"

    # --- helpers ---

    def _begin(self) -> Future[None]:
        """Begin to start the server. Return a future that is done when it has been stopped."""
        with self._lock:
            if self._group is not None:
                raise ClusterError(f"server {self.name!r} is already running")
            self._group = ServerGroup.join(self)
            self._ending, self._ended = False, Future()
            self._open(self._group)
            self._begun.set_result(None)
            return self._ended

    def _end(self) -> Future[None] | None:
        with self._lock:
            group = self._group
            if group is None:
                return None
            group.loop.check_not_here("stopping a server")
            if not self._ending:
                self._ending = True
                name = f"mpreg-ends-{self.name}"
                threading.Thread(target=self._finish, args=(group,), name=name, daemon=True).start()
            return self._ended

    def _finish(self, group: ServerGroup) -> None:
        try:
            group.loop.call(self._close())
        finally:
            if self._handle is not None:
                self._handle.join_threads(_THREADS_END_S)
            group.leave(self.name)
            with self._lock:
                self._group, self._handle, self._begun = None, None, Future()
                self._ended.set_result(None)

    def _running_group(self, doing: str) -> ServerGroup:
        if self._group is None or not self.running:
            raise ClusterError(f"server {self.name!r} is not running, which {doing} requires. Start it: server.start()")
        return self._group

    def _wait(self, timeout_s: float) -> None:
        """Wait until the server is ready, or raise the exception of the start."""
        try:
            self._ready.result(timeout_s)
        except TimeoutError:
            if self._ready.done():
                raise
            raise self._late(timeout_s) from None

    def _late(self, timeout_s: float) -> ClusterError:
        if self._group is None:
            why = "it was not started. Use `async with server`, or run server.server() in a task"
        elif peers := _peers(self.settings):
            why = f"it is waiting for its peers. Start them too: {', '.join(peers)}"
        else:
            why = "it did not start"
        return ClusterError(f"server {self.name!r} was not ready after {timeout_s:g} s: {why}")

    # --- on the loop of the group ---

    def _open(self, group: ServerGroup) -> None:
        """Begin to start the node. Can be called on any thread."""
        self._opened = asyncio.Event()
        self._ready = group.loop.spawn(self._come_up(group, dict(self._functions)))

    async def _come_up(
        self, group: ServerGroup, functions: Mapping[FunctionName, tuple[Function, frozenset[Resource]]]
    ) -> None:
        settings = self.settings
        spec = NodeSpec(NodeName(self.name), settings.resources, settings.slots or default_slots())
        try:
            handle = await group.start(spec, ListenConfig(group.token, settings.guests, settings.url))
            port = urlsplit(handle.member.url).port or settings.port
            self.settings = settings = msgspec.structs.replace(settings, port=port)
            group.handles[self.name] = self._handle = handle
        finally:
            self._opened.set()
        for name, (function, resources) in functions.items():
            _register(handle.node, name, function, resources)
        if settings.advertised_urls:
            handle.node.peers.change(url=settings.advertised_urls[0])
        group.write_token()
        group.fault_log.send_active_faults(handle)
        # There was no `await` since the listener was created, so a concurrent close finds what it must cancel.
        self._joining = asyncio.gather(
            # Servers that joined while the listener was starting do not know the functions.
            handle.node.peers.announce(),
            *(handle.node.join(url) for url in _peers(settings)),
        )
        await asyncio.wait((self._joining,))
        if not self._joining.cancelled():
            self._joining.result()

    async def _offer(self, name: FunctionName, function: Function, resources: frozenset[Resource]) -> None:
        """Register a function on the node, and wait until all nodes know it."""
        assert self._handle is not None
        _register(self._handle.node, name, function, resources)
        await self._handle.node.peers.announce()

    async def _closing(self) -> InProcessHandle | None:
        await self._opened.wait()  # A listener that is still starting cannot be closed.
        if self._joining is not None:
            self._joining.cancel()
        return self._handle

    async def _close(self) -> None:
        """Shut down the node quickly. May be called twice."""
        if (handle := await self._closing()) is not None:
            # Do not wait for the others, which may hang. They will detect that the node has left.
            await asyncio.wait((asyncio.ensure_future(handle.stop()),), timeout=_LEAVE_S)

    async def _kill(self, group: ServerGroup) -> None:
        if (handle := await self._closing()) is not None:
            await group.fault_log.record(Kill(self.name))
            await handle.kill()


def _register(node: Node, name: FunctionName, function: Function, resources: frozenset[Resource]) -> None:
    # MPREG finds a function by its own resources, whether or not its server lists them.
    node.hold(resources)
    node.register(function, name=name, resources=resources)


def _peers(settings: ServerSettings) -> list[str]:
    """Return the addresses to join, without duplicates and without the server itself."""
    wanted = (*settings.peers, *(() if settings.connect is None else (settings.connect,)))
    return [url for url in dict.fromkeys(wanted) if url != settings.url]


def _addresses(field: str, urls: Iterable[str] | None) -> tuple[str, ...]:
    if isinstance(urls, str) or not isinstance(urls, Iterable | NoneType):
        raise ClusterSpecError(f"{field} must be a list of addresses such as ws://127.0.0.1:9001, not {urls!r:.60}")
    found = tuple(urls or ())
    for url in found:
        if not isinstance(url, str) or not url.startswith(("ws://", "wss://")):
            raise ClusterSpecError(f"an address in {field} must be like ws://127.0.0.1:9001, not {url!r:.60}")
    return found


# --- groups --------------------------------------------------------------------------------------------------------


class ServerGroup(InProcessLauncher):
    """All servers with the same cluster id. They share a token, and a network for link faults.

    It starts nodes that connect to each other by address, before their names are known. This class also implements the
    `Nodes` interface for faults.
    """

    def __init__(self, cluster_id: str) -> None:
        self.token = cluster_token()
        self.cluster_id = ClusterId(cluster_id)
        super().__init__(self.cluster_id, listen=ListenConfig(self.token), transport="ws")
        self.loop = LoopThread(f"mpreg-servers-{cluster_id}")
        self.members: dict[str, Server] = {}
        self.fault_log = FaultLog(self)
        self._token_file = TokenFile(self.cluster_id, self.token)

    @classmethod
    def join(cls, server: Server) -> ServerGroup:
        """Add a server to the group of its cluster id. If another server has its name, append a number to it."""
        cluster_id, wanted = server.settings.cluster_id, server.name
        with _lock:
            group = _groups.get(cluster_id)
            if group is None:
                group = _groups[cluster_id] = cls(cluster_id)
            names = chain((wanted,), (f"{wanted}-{number}" for number in count(2)))
            name = next(NodeName(name) for name in names if name not in group.members)
            server.settings = msgspec.structs.replace(server.settings, name=name)
            group.members[name] = server
            return group

    def leave(self, name: str) -> None:
        """Remove a server that has ended. The last one closes the group. Must not be called on its loop."""
        with _lock:
            self.members.pop(name, None)
            self.handles.pop(name, None)
            if self.members:
                self.write_token()
                return
            _groups.pop(self.cluster_id, None)
            # Do this before a new group of this id can be created, because its token file has the same name.
            self._token_file.remove()
        self.loop.stop()

    def write_token(self) -> None:
        """Store the token, so that clients and other programs of this user find it by the address."""
        self._token_file.write(server.url for server in self.members.values() if server.url)

    async def dial(self, ours: str, member: Member) -> Connection:
        """Connect one server to another.

        Raises:
            ClusterError: If the server at the address has another cluster id.
        """
        with _lock:
            servers = [(group, name, server) for group in _groups.values() for name, server in group.members.items()]
        group, name = next(((group, name) for group, name, server in servers if server.url == member.url), (self, ""))
        if group is not self:
            # Check this first, because the connection would only fail with a wrong token, which is retried.
            raise ClusterError(
                f"the server at {member.url} belongs to cluster {group.cluster_id!r}, not {self.cluster_id!r}"
            )
        return await super().dial(ours, msgspec.structs.replace(member, name=member.name or NodeName(name)))

    @property
    def faults(self) -> Faults:
        return Faults(self, self.loop, self.fault_log)

    @property
    def nodes(self) -> list[str]:
        return list(self.members)

    def kill(self, name: str) -> None:
        self._server(name).kill()

    def restart(self, name: str) -> None:
        self._server(name).restart()

    def pause(self, name: str) -> None:
        raise UnknownNodeError(
            f"server {name!r} runs in this process and cannot be paused. Use LocalCluster(3, processes=True)"
        )

    def resume(self, name: str) -> None:
        """Does nothing, because servers cannot be paused."""

    def _server(self, name: str) -> Server:
        server = self.members.get(name)
        if server is None:
            raise UnknownNodeError(f"there is no server {name!r}. " + did_you_mean(name, self.members, "Servers: "))
        return server


_lock = threading.RLock()
_groups: dict[str, ServerGroup] = {}


def running_servers() -> list[Server]:
    """Return all started servers of this process."""
    with _lock:
        return [server for group in _groups.values() for server in group.members.values()]


async def result_of(future: Future[T]) -> T:
    """Wait for the result of a future of another loop. Cancelling the wait does not cancel the future."""
    check_asyncio()
    loop = asyncio.get_running_loop()
    done = asyncio.Event()

    def tell(_: object) -> None:
        try:
            loop.call_soon_threadsafe(done.set)
        except RuntimeError:
            # The loop was closed in the meantime, so no caller is waiting.
            if not loop.is_closed():
                raise

    future.add_done_callback(tell)
    await done.wait()
    return future.result()


def check_asyncio() -> None:
    """Raise MpregError if the caller does not run on an asyncio loop."""
    try:
        asyncio.get_running_loop()
    except RuntimeError as exc:
        raise MpregError(
            "servers and clients require an asyncio loop. "
            "With anyio's plugin, define a fixture anyio_backend that returns 'asyncio'"
        ) from exc
