"""Connections to MPREG servers (versions from January 2026 on). The nodes of this process share them."""

from __future__ import annotations

import asyncio
import contextlib
import math
from collections import Counter
from collections.abc import Callable
from functools import partial
from typing import Any, NamedTuple, Protocol

from mpreg_lab import runtime
from mpreg_lab.errors import (
    ClusterError,
    ConnectError,
    ConnectionLostError,
    MpregError,
    ProtocolError,
    UnknownFunctionError,
)
from mpreg_lab.protocol.messages import FunctionInfo, Member, Message
from mpreg_lab.protocol.mpreg_2026 import (
    DESCRIBE,
    DESCRIBE_ALL,
    ECHO,
    CallReply,
    Catalog,
    ServerStatus,
    StatusReply,
    call_request,
    described,
    read,
    status_request,
)
from mpreg_lab.system.machine import allow_open_files
from mpreg_lab.transport import websocket
from mpreg_lab.transport.base import Connection, UnansweredError
from mpreg_lab.transport.tls import TlsLike
from mpreg_lab.types import ClusterId, Frame, FunctionName, NodeName, Resource

MOST = 256
"""The maximum number of known MPREG nodes. It limits the connection attempts that false reports can cause."""
PAUSE_S, LONGEST_PAUSE_S = 0.1, 5.0
TRIES = 120
"""A node is forgotten after this many failed connection attempts in a row, which take about ten minutes."""

SLOTS = 8
"""How many calls a server gets at once at first. Each needs a connection, whose calls it executes one by one."""
MOST_SLOTS = 1024
"""Their number doubles up to this while they do not block the server, as those of async functions do not."""
_PROMPT_S = 0.02
"""A server is not blocked if it answers at most this much later than twice its quickest answer."""
_DIRECT_S = 2.0
"""How long to try the address that a server reports, if the user has reached its cluster under another one."""
ANSWER_S = 5.0
"""How long a server may take to introduce itself and its cluster."""
_OTHERS_S = 1.0
"""How long `join` waits for the other servers. A server that was killed remains listed for two minutes."""
_BUSY_S = 3600.0
"""How long a server may take to accept a connection. A function that is not async blocks it."""
_RECENT_S = 1.0
"""A server that has replied within this time is not blocked."""
_KEEP_ALIVE_S = 8.0
"""Servers close a connection after 60 s without a frame, and firewalls earlier. Two without a reply test the link."""

OnSent = Callable[[], object] | None
"""Called when a call has its slot and is sent. From then on, the function may run."""


class Address(NamedTuple):
    """Where to connect, and which certificates to trust there."""

    url: str
    tls: TlsLike | None = None

    @property
    def is_encrypted(self) -> bool:
        return self.url.startswith("wss://")

    async def connect(self, timeout_s: float = _BUSY_S) -> Connection:
        """Open a connection. Raises ConnectError if that fails."""
        return await websocket.connect(self.url, tls=self.tls, timeout_s=timeout_s)


class ServerConnection:
    """A connection to a server, for one request at a time.

    Attributes:
        server: The server at the other end. None: it has not identified itself.
        frames: The number of frames that have arrived.
    """

    def __init__(self, connection: Connection, on_catalog: Callable[[Catalog], object]) -> None:
        self._connection = connection
        self._on_catalog = on_catalog
        self._name = f"mpreg-lab-{unique()}"
        self._waiting: tuple[str, asyncio.Future[StatusReply | CallReply]] | None = None
        self._cluster_id = ClusterId("")
        self._listed = asyncio.Event()
        """Set when the server has sent the functions of its cluster, or the connection has ended."""
        self.server: ServerStatus | None = None
        self.frames = 0
        self.ended = asyncio.Event()
        connection.receive(self._on_frame, self._on_end)

    @property
    def closed(self) -> bool:
        """Whether the connection has ended."""
        return self.ended.is_set()

    @property
    def busy(self) -> bool:
        """Whether the server still executes a request, which may have been cancelled."""
        return self._waiting is not None

    async def call(
        self, server: ServerStatus, function: FunctionName, args: tuple[Any, ...], kwargs: dict[str, Any]
    ) -> CallReply:
        """Call a function on the server at the other end, or on one to which it forwards the call.

        Raises:
            UnserialisableResultError: If an argument has no JSON form. Nothing was sent.
            ConnectionLostError: If the connection ends first.
            ClusterError: If the server rejects the request.
        """
        u = unique()
        reply = await self._request(u, call_request(self._name, server, u, function, args, kwargs, runtime.time()))
        if isinstance(reply, StatusReply):
            raise ClusterError(f"the MPREG server has rejected the call: {reply.error}")
        return reply

    async def identify(self) -> None:
        """Ask the server for its name, and wait until it has sent the functions of its cluster.

        Servers of 2025 reject the question, and `server` remains None.

        Raises:
            ConnectionLostError: If the connection ends first.
        """
        # Each server executes this call itself. A STATUS with a wrong `cluster_id` would be an error in its log.
        u, unknown = unique(), ServerStatus("", ClusterId(""))
        reply = await self._request(u, call_request(self._name, unknown, u, ECHO, (1,), {}, runtime.time()))
        if isinstance(reply, StatusReply):
            return
        await self._listed.wait()
        if self.closed:
            raise self._lost()
        self.server = ServerStatus(reply.responder, self._cluster_id)

    async def check(self, cluster_id: ClusterId) -> None:
        """Wait until the server replies.

        Raises:
            ConnectionLostError: If the connection ends first.
        """
        u = unique()
        await self._request(u, status_request(self._name, cluster_id, u))

    @property
    def url(self) -> str:
        """The address that it was opened to."""
        return self._connection.peer_name

    def keep_alive(self, cluster_id: ClusterId) -> None:
        """Send a frame, so that the server does not close the connection."""
        self._connection.send(status_request(self._name, cluster_id, unique()))

    def abort(self) -> None:
        """Close the connection immediately."""
        self._connection.abort()

    async def _request(self, u: str, frame: bytes) -> StatusReply | CallReply:
        if self.closed:
            raise self._lost()
        reply: asyncio.Future[StatusReply | CallReply] = asyncio.get_running_loop().create_future()
        self._waiting = u, reply
        self._connection.send(frame)
        return await reply

    def _on_frame(self, frame: Frame | Message) -> None:
        assert isinstance(frame, (str, bytes))
        self.frames += 1
        try:
            match read(frame):
                case Catalog() as catalog:
                    self._cluster_id = catalog.cluster_id
                    self._on_catalog(catalog)
                    self._listed.set()
                case StatusReply() | CallReply() as reply:
                    self._on_reply(reply)
        except ProtocolError:
            self.abort()

    def _on_end(self, _lost: ConnectionLostError | None) -> None:
        self.ended.set()
        self._listed.set()
        if self._waiting is not None:
            _, waiting = self._waiting
            if not waiting.cancelled():
                waiting.set_exception(self._lost())

    def _on_reply(self, reply: StatusReply | CallReply) -> None:
        if self._waiting is not None:
            u, waiting = self._waiting
            # If a server cannot read a request, its error does not repeat the `u`.
            rejected = isinstance(reply, StatusReply) and reply.error is not None
            if rejected or reply.u == u:
                self._waiting = None
                if not waiting.cancelled():
                    waiting.set_result(reply)

    def _lost(self) -> ConnectionLostError:
        return ConnectionLostError(
            f"the connection to {self._connection.peer_name} was closed before the reply arrived"
        )


class MpregServer:
    """A server, and the connections for calls to it.

    Attributes:
        address: Where to connect. The address in `status` may only be valid in the network of the server.
        given: The address that the user has given for its cluster. If that is encrypted, so is `address`.
        slots: How many calls it gets at once.
        forwarded: Whether `address` belongs to another server, which forwards the calls. None: not known yet.
        available: Set while the server can be called.
        ended: The number of steps that have ended.
    """

    def __init__(self, servers: MpregServers, status: ServerStatus, given: Address) -> None:
        self._servers = servers
        self.status = status
        self.given = given
        self.address = Address(status.server_url, given.tls)
        self.slots = SLOTS
        self.forwarded: bool | None = None
        self.resources: frozenset[Resource] = frozenset()
        self.functions: dict[FunctionName, FunctionInfo] = {}
        self.available = asyncio.Event()
        self.ended = 0
        self._connections: list[ServerConnection] = []
        self._slots = asyncio.Semaphore(SLOTS)
        self._calls = 0
        self._running: Counter[FunctionName] = Counter()
        self._shortest_s: dict[FunctionName, float] = {}
        """The quickest answer of each function. If that blocks the server, nothing else is answered faster."""
        self._sizing: asyncio.Task[None] | None = None
        self._probe: ServerConnection | None = None
        """Measures how quickly the server answers beside its calls."""
        self._replied_s = -math.inf
        """When the server last replied, unless a later call may be blocking it."""
        self._quick: set[FunctionName] = set()
        """Functions that do not block the server for long."""

    @property
    def member(self) -> Member:
        """The member that represents the server."""
        infos = tuple(self.functions.values())
        resources = self.resources.union(*(info.resources for info in infos))
        url = self.status.server_url
        return Member(NodeName(url), url, tuple(sorted(resources)), infos, self.slots)

    @property
    def running(self) -> int:
        """The number of calls that the server has not answered, including cancelled ones."""
        return sum(connection.busy for connection in self._connections)

    async def call(
        self, function: FunctionName, args: tuple[Any, ...], kwargs: dict[str, Any], on_sent: OnSent = None
    ) -> Any:
        """Execute a step. There is no time limit, because a sync function blocks the whole server.

        Raises:
            ConnectionLostError: If the connection ends first.
            Exception: The exception of the function.
        """
        self._calls += 1
        self._running[function] += 1
        if self._calls >= self.slots and (self._sizing is None or self._sizing.done()):
            self._sizing = asyncio.ensure_future(self._size_slots())
        try:
            return await self.request(function, args, kwargs, on_sent)
        finally:
            self._calls -= 1
            self._running[function] -= 1
            self.ended += 1
            self._servers.on_change()

    async def request(
        self, function: FunctionName, args: tuple[Any, ...], kwargs: dict[str, Any], on_sent: OnSent = None
    ) -> Any:
        """Call a function that is not a step. Raises the same exceptions as `call`."""
        async with self._slots:
            connection = await self._connect()
            self._servers.on_change()
            if on_sent is not None:
                on_sent()
            sent_s = runtime.monotonic()
            if function not in self._quick:
                self._replied_s = -math.inf
            try:
                reply = await connection.call(self.status, function, args, kwargs)
                self._replied_s = runtime.monotonic()
                self._shortest_s[function] = min(self._shortest_s.get(function, math.inf), self._replied_s - sent_s)
                (self._quick.add if self._replied_s - sent_s < _RECENT_S else self._quick.discard)(function)
            except ConnectionLostError:
                await self._connect()  # If this fails, the server has ended, and all its steps are lost.
                raise
        return reply.value()

    async def _size_slots(self) -> None:
        """Add slots while all are in use and the server answers promptly. Remove them when its calls have ended.

        A server that a sync function blocks gains nothing from more calls, which could then no longer be cancelled.
        """
        with contextlib.suppress(MpregError):
            while self._calls:
                if self._calls < self.slots or self.slots >= MOST_SLOTS or not await self._grow():
                    await asyncio.sleep(PAUSE_S)
        if self.slots > SLOTS:
            self.slots, self._slots = SLOTS, asyncio.Semaphore(SLOTS)
            self._servers.announce(self)

    async def _grow(self) -> bool:
        """Double the slots if the server is not blocked. Return whether it has."""
        if self._probe is None or self._probe.closed or self._probe.url != self.address.url:
            self._close_probe()
            self._probe = ServerConnection(await self.address.connect(), _ignore)
        probe = self._probe
        for _ in range(2):  # The first can overtake calls that have just been sent.
            sent_s = runtime.monotonic()
            await probe.call(self.status, ECHO, (1,), {})
            if runtime.monotonic() - sent_s > self._prompt_s():
                return False
        if self._calls < self.slots or allow_open_files(self.slots) is not None:
            return False
        for _ in range(self.slots):
            self._slots.release()
        self.slots *= 2
        self._servers.announce(self)
        return True

    def _prompt_s(self) -> float:
        """Return how long an answer may take if the running calls do not block the server, even on a busy machine."""
        of_calls_s = min([self._shortest_s.get(function, 0.0) for function in +self._running], default=0.0)
        return max(2 * min(self._shortest_s.values(), default=0.0) + _PROMPT_S, of_calls_s / 2)

    def _close_probe(self) -> None:
        if self._probe is not None:
            self._probe.abort()
        self._probe = None

    async def is_known(self) -> bool:
        """Return whether the server that forwards calls lists this one. A dead server stays listed for two minutes."""
        try:
            async with asyncio.timeout(_KEEP_ALIVE_S):
                await self.request(ECHO, (1,), {})
        except UnknownFunctionError:
            return False
        except MpregError, TimeoutError:
            pass
        return True

    def keep_alive(self) -> None:
        """Prevent the server from closing connections, including those that wait for a forwarded call."""
        if not self._calls:
            self._close_probe()
        for number, connection in enumerate(self._connections):
            if number < self.slots or connection.busy or self._calls:
                connection.keep_alive(self.status.cluster_id)
            else:
                connection.abort()

    def disconnect(self) -> None:
        """Close the connections for calls."""
        if self._sizing is not None:
            self._sizing.cancel()
        self.slots, self._slots = SLOTS, asyncio.Semaphore(SLOTS)
        self._close_probe()
        for connection in self._connections:
            connection.abort()

    async def _connect(self) -> ServerConnection:
        """Return a connection on which the server replies. The caller must use it immediately.

        After a function has blocked a server for a minute, the server closes its connections without reading them. A
        call that was sent in the meantime would be lost, but a STATUS can be repeated.
        """
        while True:
            connection = await self._idle_connection()
            if runtime.monotonic() - self._replied_s < _RECENT_S:
                return connection
            try:
                await connection.check(self.status.cluster_id)
            except ConnectionLostError:
                await asyncio.sleep(PAUSE_S)
                continue
            self._replied_s = runtime.monotonic()
            if not connection.busy:  # Another call may have taken it since the reply.
                return connection

    async def _idle_connection(self) -> ServerConnection:
        self._connections = [connection for connection in self._connections if not connection.closed]
        for connection in self._connections:
            if not connection.busy and connection.url == self.address.url:
                return connection
        try:
            connection = ServerConnection(await self.address.connect(), _ignore)
        except ConnectError as exc:
            self._servers.lose(self)
            raise ConnectionLostError(str(exc)) from exc
        self._connections.append(connection)
        return connection


class ServerUser(Protocol):
    """A node that uses servers. `MpregPeers` implements and documents these methods."""

    def server_changed(self, server: MpregServer) -> None: ...
    def server_lost(self, server: MpregServer) -> None: ...


class MpregServers:
    """The servers that the nodes of this process use. Must be used on the loop of the nodes.

    Attributes:
        on_change: Called when the available servers, their functions or the number of running calls have changed.
        given: The addresses that the user has given, by their URLs. Servers of 2025 are among them.
    """

    def __init__(self) -> None:
        self.given: dict[str, Address] = {}
        self._servers: dict[str, MpregServer] = {}
        self._nodes: dict[ServerUser, None] = {}
        self._tasks: dict[MpregServer, asyncio.Task[None]] = {}
        self._describing: set[asyncio.Task[None]] = set()
        self.on_change: Callable[[], object] = lambda: None

    def add_node(self, node: ServerUser) -> None:
        """Make all servers available to a node, including those that are found later."""
        self._nodes[node] = None
        for server in self.available:
            node.server_changed(server)

    @property
    def available(self) -> list[MpregServer]:
        """The servers that can be called, by name."""
        return [server for _, server in sorted(self._servers.items()) if server.available.is_set()]

    def remove_node(self, node: ServerUser) -> None:
        """Forget a node that has ended."""
        self._nodes.pop(node, None)

    async def join(self, url: str, tls: TlsLike | None = None) -> bool:
        """Use the functions of the cluster that the server at an address belongs to.

        That server is called at this address, whichever it reports. It forwards the calls of servers that cannot be
        reached at theirs, or only without the encryption that this one has.

        Returns:
            False if the server uses the protocol of 2025.

        Raises:
            ConnectError: If no MPREG server replies.
        """
        given = self.given[url] = Address(url, tls)
        catalogs: list[Catalog] = []
        try:
            async with asyncio.timeout(ANSWER_S):
                connection = await _open(given, catalogs.append)
                connection.abort()
                if connection.server is None:
                    return False
                known = self._servers.get(connection.server.server_url)
                if known is not None and not known.available.is_set():
                    self._forget(known)  # It may be waiting for the answer of another address.
                server = self._add(connection.server, given)
                server.address, server.given, server.forwarded = given, given, False
                for catalog in catalogs:
                    self._on_catalog(given, catalog)
                await server.available.wait()
        except TimeoutError:
            raise ConnectError(
                f"the server at {url} has not replied within {ANSWER_S:g} s. If it is an MPREG server, it may be busy "
                "with a function that is not async. Try again later"
            ) from None
        others = [asyncio.ensure_future(server.available.wait()) for server in self._servers.values()]
        _, late = await asyncio.wait(others, timeout=_OTHERS_S)
        for waiting in late:
            waiting.cancel()
        return True

    def stop(self) -> None:
        """Close all connections."""
        for task in self._describing:
            task.cancel()
        for server in list(self._servers.values()):
            self._forget(server)

    # --- the functions of the cluster ---

    def _add(self, status: ServerStatus, given: Address) -> MpregServer:
        server = self._servers.get(status.server_url)
        if server is None:
            server = self._servers[status.server_url] = MpregServer(self, status, given)
            self._tasks[server] = asyncio.ensure_future(self._keep(server))
        return server

    def _on_catalog(self, given: Address, catalog: Catalog) -> None:
        changed: dict[MpregServer, None] = {}
        for known in catalog.nodes:
            if len(self._servers) < MOST:
                self._add(ServerStatus(known.node_id, known.cluster_id), given)
            server = self._servers.get(known.node_id)
            if server is not None and server.resources != known.resources:
                server.resources = known.resources
                changed[server] = None
        for offered in catalog.functions:
            server = self._servers.get(offered.node_id)
            if server is not None and not offered.is_internal:
                info = FunctionInfo(offered.name, tuple(sorted(offered.resources)))
                before = server.functions.get(info.name)
                if before is None or before.resources != info.resources:
                    server.functions[info.name] = info
                    changed[server] = None
        for removed in catalog.function_removals:
            server = self._servers.get(removed.node_id)
            if server is not None and server.functions.pop(removed.name, None) is not None:
                changed[server] = None
        for gone in catalog.node_removals:
            server = self._servers.get(gone.node_id)
            # A server that accepts our connections is alive. The others may have removed it because it is busy.
            if server is not None and (server.forwarded or not server.available.is_set()):
                self._forget(server)
        for server in changed:
            if server.available.is_set():
                self.announce(server)
                describing = asyncio.ensure_future(self._describe(server))
                self._describing.add(describing)
                describing.add_done_callback(self._describing.discard)

    async def _describe(self, server: MpregServer) -> None:
        """Add the parameters and documentation of the functions, which servers have reported since February 2026."""
        with contextlib.suppress(MpregError):
            infos = described(await server.request(DESCRIBE, (DESCRIBE_ALL,), {}))
            server.functions |= {name: info for name, info in infos.items() if name in server.functions}
            self.announce(server)

    def announce(self, server: MpregServer) -> None:
        """Tell the nodes that a server has changed, if it is available."""
        if server.available.is_set():
            for node in self._nodes:
                node.server_changed(server)
            self.on_change()

    # --- connections ---

    async def _keep(self, server: MpregServer) -> None:
        """Stay connected to a server, to notice when it ends and when its cluster changes."""
        pause_s, tries = PAUSE_S, 0
        while tries < TRIES:
            if not server.available.is_set():
                server.functions.clear()  # It may have restarted with other functions. Reconnecting lists them.
            try:
                # An available server that does not reply is busy. Only a refused connection shows that it has ended.
                async with asyncio.timeout(None if server.available.is_set() else ANSWER_S):
                    monitor = await self._reach(server)
            except MpregError, TimeoutError:
                self.lose(server)
                tries += 1
                await asyncio.sleep(pause_s)
                pause_s = min(2 * pause_s, LONGEST_PAUSE_S)
                continue
            pause_s, tries = PAUSE_S, 0
            try:
                if not server.available.is_set():
                    # This also opens the first connection for calls.
                    await self._describe(server)
                    server.available.set()
                    self.announce(server)
                await self._watch(server, monitor)
            finally:
                monitor.abort()
        self._forget(server)

    async def _watch(self, server: MpregServer, monitor: ServerConnection) -> None:
        """Keep the connections to a server open, until one has ended, or their link is dead."""
        unanswered, frames = 0, monitor.frames
        while not monitor.closed and (not server.forwarded or unanswered or await server.is_known()):
            monitor.keep_alive(server.status.cluster_id)
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(monitor.ended.wait(), _KEEP_ALIVE_S)
            server.keep_alive()
            unanswered, frames = (unanswered + 1) * (monitor.frames == frames), monitor.frames
            # The link can also die while a server is busy. Ever more rarely, because connections fill its backlog.
            is_due = unanswered > 1 and unanswered.bit_count() == 1
            if is_due and not monitor.closed and not await _is_busy(server) and monitor.frames == frames:
                self.lose(server)
                return

    async def _reach(self, server: MpregServer) -> ServerConnection:
        """Connect to a server, or to one that forwards calls to it.

        Raises:
            MpregError: If neither is possible.
        """
        on_catalog = partial(self._on_catalog, server.given)
        needs_tls = server.given.is_encrypted
        if not server.forwarded and (server.address.is_encrypted or not needs_tls):
            is_guess = server.forwarded is None and server.given.url not in self._servers
            try:
                async with asyncio.timeout(_DIRECT_S if is_guess else None):
                    monitor = await _open(server.address, on_catalog)
            except MpregError, TimeoutError:
                if server.forwarded is False:
                    raise
            else:
                if monitor.server == server.status:
                    server.forwarded = False
                    return monitor
                monitor.abort()  # Its address belongs to another server here.
        # A server that has ended does not reply either, so this only ends when the caller gives up.
        direct = [other for other in self.available if other.forwarded is False]
        direct = [other for other in direct if other.address.is_encrypted or not needs_tls]
        if not direct:
            raise ConnectError(f"cannot connect to {server.address.url}")
        direct.sort(key=lambda other: other.given != server.given)
        monitor = await _open(direct[0].address, on_catalog)
        try:
            (await monitor.call(server.status, ECHO, (1,), {})).value()
        except BaseException:
            monitor.abort()
            raise
        server.address, server.forwarded = direct[0].address, True
        return monitor

    def lose(self, server: MpregServer) -> None:
        """Handle the end of a server."""
        if server.available.is_set():
            server.available.clear()
            server.disconnect()
            for node in self._nodes:
                node.server_lost(server)
            self.on_change()

    def _forget(self, server: MpregServer) -> None:
        self.lose(server)
        del self._servers[server.status.server_url]
        self._tasks.pop(server).cancel()


async def _is_busy(server: MpregServer) -> bool:
    """Return whether a silent server accepts a new connection, and does not answer there either."""
    try:
        connection = ServerConnection(await server.address.connect(ANSWER_S), _ignore)
    except ConnectError as error:
        return isinstance(error.__cause__, UnansweredError)
    try:
        await asyncio.wait_for(connection.check(server.status.cluster_id), ANSWER_S)
    except ConnectionLostError, TimeoutError:
        return True
    finally:
        connection.abort()
    return False


async def _open(address: Address, on_catalog: Callable[[Catalog], object]) -> ServerConnection:
    """Connect to a server, and wait until it has sent the functions of its cluster. Servers of 2025 do not send any.

    Raises:
        ConnectError: If no MPREG server replies.
    """
    connection = ServerConnection(await address.connect(), on_catalog)
    try:
        await connection.identify()
    except ConnectionLostError as exc:
        raise ConnectError(f"the server at {address.url} does not use the protocol of MPREG") from exc
    except asyncio.CancelledError:
        connection.abort()
        raise
    return connection


def unique() -> str:
    """Return a random id."""
    return runtime.token_hex(8)


def _ignore(_: Catalog) -> None:
    """Ignore the functions of the cluster on connections for calls."""
