"""The connections for calls to one MPREG server, which executes the calls of a connection one by one.

A call takes an idle connection, or else the first that becomes free or is opened. It never waits for one particular
attempt to connect, so an attempt that is refused or late costs nothing while the server has other connections.

A server that has run out of open files refuses nothing: the operating system accepts connections, and nothing answers.
It differs from a server that a function blocks in that it still answers on its other connections.
"""

from __future__ import annotations

import asyncio
import math
from collections import deque
from functools import partial
from typing import Protocol

from mpreg_lab import runtime
from mpreg_lab.errors import ConnectError, ConnectionLostError, MpregError
from mpreg_lab.protocol.mpreg_2026 import ServerStatus

from .server_connection import Address, ServerConnection

PAUSE_S, LONGEST_PAUSE_S = 0.1, 5.0
SLOTS = 8
"""How many calls a server gets at once at first. Each needs a connection."""
ATTEMPTS = 4
"""Fewer failed attempts in a row say nothing about a server. These take 0.7 s."""
_MOST_OPENING = 64
"""How many connections are opened at once. The backlog of a server has room for 100."""
_LATE_S = 2.0
"""When an attempt is given up if the server answers elsewhere. Each further attempt gets twice as long."""
_REFUSED_S = 30.0
"""How long calls wait for a running server that refuses all connections for them."""
_FULL_S = 60.0
"""For how long a server gets fewer connections after it has run out of open files."""


class Server(Protocol):
    """What the connections need of their server. `MpregServer` implements and documents it."""

    status: ServerStatus
    address: Address
    monitor: ServerConnection | None
    available: asyncio.Event


class CallConnections:
    """Opens connections as calls need them, and lends each to one call at a time."""

    def __init__(self, server: Server) -> None:
        self._server = server
        self._all: set[ServerConnection] = set()
        self._idle: list[ServerConnection] = []
        self._waiting: deque[asyncio.Future[ServerConnection]] = deque()
        self._opening: set[asyncio.Task[None]] = set()
        self._opened_s = -math.inf
        self._most = 0
        self._full_until_s = -math.inf
        """Until then, there are at most `_most` connections."""

    @property
    def open(self) -> list[ServerConnection]:
        """The connections that have not ended. Can be read on any thread."""
        return [connection for connection in tuple(self._all) if not connection.closed]

    @property
    def waiting(self) -> int:
        """The number of calls that have no connection yet."""
        return len(self._waiting)

    async def take(self) -> ServerConnection:
        """Return a connection without a request. The caller must `give_back` it.

        Raises:
            ConnectionLostError: If the server has ended.
            ConnectError: If it runs, but has long refused all connections.
        """
        while self._idle:
            if self._is_usable(connection := self._idle.pop()):
                return connection
            connection.abort()
        turn: asyncio.Future[ServerConnection] = asyncio.get_running_loop().create_future()
        self._waiting.append(turn)
        self._open_more()
        try:
            return await turn
        except asyncio.CancelledError:
            if turn in self._waiting:
                self._waiting.remove(turn)
            elif not turn.cancelled() and turn.exception() is None:
                self.give_back(turn.result())
            raise

    def give_back(self, connection: ServerConnection) -> None:
        """Pass a connection to the next call. That of a cancelled call stays in use until its reply arrives."""
        if connection.busy and not connection.closed:
            connection.on_free = partial(self.give_back, connection)
            return
        if not self._is_usable(connection) or self._room() < 0:
            self._close(connection)
            self._open_more()
            return
        while self._waiting:
            if not (turn := self._waiting.popleft()).done():
                turn.set_result(connection)
                return
        self._idle.append(connection)

    def keep_alive(self, most_idle: float) -> None:
        """Close surplus idle connections, and prevent the server from closing the others."""
        while len(self._idle) > most_idle:
            self._close(self._idle.pop(0))
        self._all = set(self.open)
        for connection in self._all:
            connection.keep_alive(self._server.status.cluster_id)
        self._open_more()

    def close(self, why: str) -> None:
        """Close all connections, and fail the calls that wait for one."""
        for task in self._opening:
            task.cancel()
        for connection in self._all:
            connection.abort()
        self._all, self._idle, self._opening, self._full_until_s = set(), [], set(), -math.inf
        self._fail(ConnectionLostError, why)

    def _is_usable(self, connection: ServerConnection) -> bool:
        return connection in self._all and not connection.closed and connection.url == self._server.address.url

    def _close(self, connection: ServerConnection) -> None:
        connection.abort()
        self._all.discard(connection)

    def _fail(self, kind: type[MpregError], why: str) -> None:
        while self._waiting:
            if not (turn := self._waiting.popleft()).done():
                turn.set_exception(kind(why))

    # --- new connections ---

    def _room(self) -> float:
        """Return how many more connections the server can have."""
        return self._most - len(self.open) if runtime.monotonic() < self._full_until_s else math.inf

    def _needed(self) -> float:
        """Return how many connections should be opening."""
        return min(len(self._waiting), _MOST_OPENING, self._room())

    def _open_more(self) -> None:
        while len(self._opening) < self._needed():
            self._opening.add(asyncio.ensure_future(self._open_one()))

    async def _open_one(self) -> None:
        """Try until there is a further connection, or none is needed."""
        pause_s, late_s, refusals, refused_s = PAUSE_S, _LATE_S, 0, runtime.monotonic()
        try:
            while True:
                began_s = runtime.monotonic()
                try:
                    connection = await self._attempt(late_s)
                except MpregError as error:
                    refusals += 1
                    if self.open or refusals == 1:
                        refused_s = runtime.monotonic()
                    if not self.open and refusals >= ATTEMPTS:
                        self._judge(error, runtime.monotonic() - refused_s)
                    await asyncio.sleep(pause_s)
                    pause_s = min(2 * pause_s, LONGEST_PAUSE_S)
                else:
                    if connection is not None:
                        self._opened_s = runtime.monotonic()
                        self._all.add(connection)
                        self.give_back(connection)
                        break
                    if late_s > _LATE_S and self._opened_s < began_s:
                        self._note_full()
                    late_s *= 2
                if len(self._opening) > self._needed():
                    break
        finally:
            self._opening.discard(asyncio.current_task())
        self._open_more()

    async def _attempt(self, late_s: float) -> ServerConnection | None:
        """Open a connection. None: it has not answered in time, although the server is not blocked."""
        try:
            async with asyncio.timeout(None) as limit:
                watch = asyncio.ensure_future(self._expire_if_late(limit, late_s))
                try:
                    return await self._connect()
                finally:
                    watch.cancel()
        except TimeoutError:
            return None

    async def _connect(self) -> ServerConnection:
        connection = ServerConnection(await self._server.address.connect())
        try:
            # Above their `max_inbound_connections`, servers close a connection after its handshake.
            await connection.check(self._server.status.cluster_id)
        except BaseException:
            connection.abort()
            raise
        return connection

    async def _expire_if_late(self, limit: asyncio.Timeout, late_s: float) -> None:
        await asyncio.sleep(late_s / 2)
        while True:
            if (monitor := self._server.monitor) is not None:
                frames = monitor.frames
                monitor.keep_alive(self._server.status.cluster_id)
            await asyncio.sleep(late_s / 2)
            if monitor is not None and monitor.frames != frames:
                limit.reschedule(asyncio.get_running_loop().time())
                return

    def _judge(self, error: MpregError, refused_s: float) -> None:
        """Handle a server that has refused several attempts, and has no connection for calls."""
        if (monitor := self._server.monitor) is not None and not monitor.closed:
            if refused_s >= _REFUSED_S:
                self._fail(ConnectError, f"{error}. The server runs, but has refused connections for {_REFUSED_S:g} s")
        elif not self._server.available.is_set():  # Otherwise, the attempts to replace the monitor decide.
            self._fail(ConnectionLostError, str(error))

    def _note_full(self) -> None:
        """Leave an eighth of its connections to a server, which needs files for its functions and its other clients."""
        if self._room() == math.inf:
            count = len(self.open)
            self._most, self._full_until_s = max(SLOTS, count - count // 8), runtime.monotonic() + _FULL_S
            while self._idle and self._room() < 0:
                self._close(self._idle.pop())
