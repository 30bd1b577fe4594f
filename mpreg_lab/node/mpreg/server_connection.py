"""One connection to an MPREG server (versions from January 2026 on)."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any, NamedTuple

from mpreg_lab import runtime
from mpreg_lab.errors import ClusterError, ConnectionLostError, ProtocolError
from mpreg_lab.protocol.messages import Message
from mpreg_lab.protocol.mpreg_2026 import (
    ECHO,
    CallReply,
    Catalog,
    ServerStatus,
    StatusReply,
    call_request,
    read,
    status_request,
)
from mpreg_lab.transport import websocket
from mpreg_lab.transport.base import Connection
from mpreg_lab.transport.tls import TlsLike
from mpreg_lab.types import ClusterId, Frame, FunctionName

_BUSY_S = 3600.0
"""How long a server may take to accept a connection. A function that is not async blocks it."""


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
        has_unread: Whether the server has yet to answer the last frame of `keep_alive`.
        on_free: Called once, when the request in progress has its reply.
    """

    def __init__(self, connection: Connection, on_catalog: Callable[[Catalog], object] = lambda _: None) -> None:
        self._connection = connection
        self._on_catalog = on_catalog
        self._name = f"mpreg-lab-{unique()}"
        self._waiting: tuple[str, asyncio.Future[StatusReply | CallReply]] | None = None
        self._cluster_id = ClusterId("")
        self._listed = asyncio.Event()
        """Set when the server has sent the functions of its cluster, or the connection has ended."""
        self.server: ServerStatus | None = None
        self.frames = 0
        self.on_free: Callable[[], object] | None = None
        self.has_unread = False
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

    @property
    def received_bytes(self) -> int:
        """What has arrived, including the pings that a server sends during a call."""
        return self._connection.received_bytes

    def keep_alive(self, cluster_id: ClusterId) -> None:
        """Send a frame, so that the server does not close the connection. No effect until it has answered the last one.

        A server reads no frames while it executes a call. Above 16 unread ones, it would also stop reading the answers
        to its pings, and close the connection.
        """
        if not self.has_unread:
            self.has_unread = True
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
        if isinstance(reply, StatusReply):
            self.has_unread = False
        if self._waiting is not None:
            u, waiting = self._waiting
            # If a server cannot read a request, its error does not repeat the `u`.
            rejected = isinstance(reply, StatusReply) and reply.error is not None
            if rejected or reply.u == u:
                self._waiting = None
                if not waiting.cancelled():
                    waiting.set_result(reply)
                on_free, self.on_free = self.on_free, None
                if on_free is not None:
                    on_free()

    def _lost(self) -> ConnectionLostError:
        return ConnectionLostError(
            f"the connection to {self._connection.peer_name} was closed before the reply arrived"
        )


def unique() -> str:
    """Return a random id."""
    return runtime.token_hex(8)
