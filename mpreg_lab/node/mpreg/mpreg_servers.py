"""Connections to MPREG servers (versions from January 2026 on). The nodes of this process share them."""

from __future__ import annotations

import asyncio
import contextlib
import math
from collections import Counter
from collections.abc import Callable
from functools import partial
from typing import Any, Protocol
from urllib.parse import urlsplit

from mpreg_lab import runtime
from mpreg_lab.errors import ConnectError, ConnectionLostError, MpregError, UnknownFunctionError
from mpreg_lab.protocol.messages import FunctionInfo, Member
from mpreg_lab.protocol.mpreg_2026 import DESCRIBE, DESCRIBE_ALL, ECHO, Catalog, ServerStatus, described
from mpreg_lab.system.machine import allow_open_files
from mpreg_lab.transport.base import UnansweredError
from mpreg_lab.transport.tls import TlsLike
from mpreg_lab.types import FunctionName, NodeName, Resource

from .call_connections import ATTEMPTS, LONGEST_PAUSE_S, PAUSE_S, SLOTS, CallConnections
from .server_connection import Address, ServerConnection

MOST = 256
"""The maximum number of known MPREG nodes. It limits the connection attempts that false reports can cause."""
TRIES = 120
"""A node is forgotten after this many failed connection attempts in a row, which take about ten minutes."""

MOST_SLOTS = 1024
"""The slots double up to this while their calls do not block the server, as those of async functions do not."""
_PROMPT_S = 0.02
"""A server is not blocked if it answers at most this much later than twice its quickest answer."""
_DIRECT_S = 2.0
"""How long to try the address that a server reports, if the user has reached its cluster under another one."""
ANSWER_S = 5.0
"""How long a server may take to introduce itself and its cluster."""
_OTHERS_S = 1.0
"""How long `join` waits for the other servers. A server that was killed remains listed for two minutes."""
_RECENT_S = 1.0
"""A server that has replied within this time is not blocked."""
_OUTAGE_S = 10.0
"""How long calls wait for the only server while its tunnel or proxy refuses all connections."""
_SILENT_S = 60.0
"""How long a server that refuses connections may be silent on its open ones. It sends a ping every 20 s."""
_KEEP_ALIVE_S = 8.0
"""Servers close a connection after 60 s without a frame, and firewalls earlier. Two without a reply test the link."""

OnSent = Callable[[], object] | None
"""Called when a call has its slot and is sent. From then on, the function may run."""


class MpregServer:
    """A server, and the connections for calls to it.

    Attributes:
        address: Where to connect. The address in `status` may only be valid in the network of the server.
        given: The address that the user has given for its cluster. If that is encrypted, so is `address`.
        slots: How many calls it gets at once.
        forwarded: Whether `address` belongs to another server, which forwards the calls. None: not known yet.
        available: Set while the server can be called.
        ended: The number of steps that have ended.
        monitor: The latest connection that watches it, which is not used for calls. None: it is lost.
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
        self.monitor: ServerConnection | None = None
        self.connections = CallConnections(self)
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
        return sum(connection.busy for connection in self.connections.open)

    async def call(
        self, function: FunctionName, args: tuple[Any, ...], kwargs: dict[str, Any], on_sent: OnSent = None
    ) -> Any:
        """Execute a step. There is no time limit, because a sync function blocks the whole server.

        Raises:
            ConnectionLostError: If the connection ends first.
            ConnectError: If the server runs, but has long refused all connections. Nothing was sent.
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
            try:
                self._servers.on_change()
                if on_sent is not None:
                    on_sent()
                sent_s = runtime.monotonic()
                if function not in self._quick:
                    self._replied_s = -math.inf
                reply = await connection.call(self.status, function, args, kwargs)
                self._replied_s = runtime.monotonic()
                self._shortest_s[function] = min(self._shortest_s.get(function, math.inf), self._replied_s - sent_s)
                (self._quick.add if self._replied_s - sent_s < _RECENT_S else self._quick.discard)(function)
            except ConnectionLostError:
                # If the server has ended, that must be known before the step is repeated.
                self._replied_s = -math.inf
                with contextlib.suppress(MpregError):
                    self.connections.give_back(await self._connect())
                raise
            finally:
                self.connections.give_back(connection)
        return reply.value()

    async def _size_slots(self) -> None:
        """Add slots while all are in use and the server answers promptly. Remove them when its calls have ended.

        A server that a sync function blocks gains nothing from more calls, which could then no longer be cancelled.
        """
        while self._calls:
            try:
                is_short = self.slots <= self._calls and self.slots < MOST_SLOTS and not self.connections.waiting
                has_grown = is_short and await self._grow()
            except MpregError:
                has_grown = False
            if not has_grown:
                await asyncio.sleep(PAUSE_S)
        if self.slots > SLOTS:
            self.slots, self._slots = SLOTS, asyncio.Semaphore(SLOTS)
            self._servers.announce(self)

    async def _grow(self) -> bool:
        """Double the slots if the server is not blocked. Return whether it has."""
        if self._probe is None or self._probe.closed or self._probe.url != self.address.url:
            self._close_probe()
            self._probe = ServerConnection(await self.address.connect(ANSWER_S))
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
        self.connections.keep_alive(self.slots)

    def disconnect(self) -> None:
        """Close all connections."""
        if self._sizing is not None:
            self._sizing.cancel()
        self.slots, self._slots = SLOTS, asyncio.Semaphore(SLOTS)
        self._close_probe()
        self.connections.close(self._unreachable)
        if self.monitor is not None:
            self.monitor.abort()
        self.monitor = None

    async def _connect(self) -> ServerConnection:
        """Take a connection on which the server replies. The caller must use it immediately, and give it back.

        After a function has blocked a server for a minute, the server closes its connections without reading them. A
        call that was sent in the meantime would be lost, but a STATUS can be repeated.
        """
        while self.monitor is not None:
            connection = await self.connections.take()
            if runtime.monotonic() - self._replied_s < _RECENT_S and not (connection.closed or connection.has_unread):
                return connection
            try:
                await connection.check(self.status.cluster_id)
            except BaseException as error:
                self.connections.give_back(connection)
                if not isinstance(error, ConnectionLostError):
                    raise
            else:
                self._replied_s = runtime.monotonic()
                return connection
        raise ConnectionLostError(self._unreachable)

    @property
    def _unreachable(self) -> str:
        return f"the server at {self.address.url} cannot be reached"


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
            try:
                if server.available.is_set():
                    monitor = await self._reach_again(server)
                else:
                    server.functions.clear()  # It may have restarted with other functions. Reconnecting lists them.
                    async with asyncio.timeout(ANSWER_S):
                        monitor = await self._reach(server)
            except MpregError, TimeoutError:
                self.lose(server)
                tries += 1
                await asyncio.sleep(pause_s)
                pause_s = min(2 * pause_s, LONGEST_PAUSE_S)
                continue
            pause_s, tries = PAUSE_S, 0
            server.monitor = monitor
            try:
                if not server.available.is_set():
                    # This also opens the first connection for calls.
                    await self._describe(server)
                    if monitor.closed:
                        continue
                    server.available.set()
                    self.announce(server)
                await self._watch(server, monitor)
            finally:
                monitor.abort()
        self._forget(server)

    async def _reach_again(self, server: MpregServer) -> ServerConnection:
        """Replace the connection that watches an available server, whose calls go on meanwhile.

        A server that does not reply is busy. One that refuses connections is alive while its other connections are.

        Raises:
            MpregError: If the server has ended.
        """
        pause_s, late_s, refusals = PAUSE_S, ANSWER_S, 0
        received_bytes, heard_s = 0, runtime.monotonic()
        while server.available.is_set():
            try:
                async with asyncio.timeout(late_s):
                    return await self._reach(server)
            except TimeoutError:
                late_s *= 4  # Ever more rarely, because connections fill the backlog of a busy server.
            except ConnectError as error:
                refusals += 1
                others = server.connections.open
                if received_bytes != (received_bytes := sum(other.received_bytes for other in others)):
                    heard_s = runtime.monotonic()
                # Steps should not wait for a server if they can go to another.
                is_only = all(other is server or other.forwarded for other in self.available)
                patience_s = _SILENT_S if others else _OUTAGE_S * is_only
                is_silent = refusals >= ATTEMPTS and runtime.monotonic() - heard_s >= patience_s
                if is_silent or (not others and _shows_end(server, error)):
                    raise
                await asyncio.sleep(pause_s)
                pause_s = min(2 * pause_s, LONGEST_PAUSE_S)
            server.keep_alive()
        raise ConnectError(f"cannot connect to {server.address.url}")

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
        server.disconnect()
        if server.available.is_set():
            server.available.clear()
            for node in self._nodes:
                node.server_lost(server)
            self.on_change()

    def _forget(self, server: MpregServer) -> None:
        self.lose(server)
        del self._servers[server.status.server_url]
        self._tasks.pop(server).cancel()


def _shows_end(server: MpregServer, error: ConnectError) -> bool:
    """Return whether a failed attempt to connect is no brief fault of a link, a tunnel or a proxy."""
    if isinstance(error.__cause__, ConnectionRefusedError):
        return server.status.server_url.endswith(f":{urlsplit(server.address.url).port}")
    # Its forwarding server is lost, or after minutes, the operating system reports a machine that does not answer.
    return error.__cause__ is None or type(error.__cause__) is TimeoutError


async def _is_busy(server: MpregServer) -> bool:
    """Return whether a silent server accepts a new connection, and does not answer there either."""
    for attempt in range(ATTEMPTS):
        try:
            connection = ServerConnection(await server.address.connect(ANSWER_S))
            break
        except ConnectError as error:
            if isinstance(error.__cause__, UnansweredError):
                return True
            await asyncio.sleep(PAUSE_S * 2**attempt)
    else:
        return False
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
