"""Connect over websockets, with or without encryption. This is the only module that imports websockets.

The import takes 100 ms, so it only happens when a client connects. The address of a listener is known earlier.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import logging
import socket
import ssl
from collections.abc import Callable
from http import HTTPStatus
from typing import TYPE_CHECKING, Any
from urllib.parse import urlsplit

from mpreg_lab import runtime
from mpreg_lab.errors import ClusterSpecError, ConnectError, ConnectionLostError, UnserialisableResultError
from mpreg_lab.protocol import version
from mpreg_lab.protocol.messages import Message
from mpreg_lab.types import Frame

from .auth import (
    LOOPBACK,
    MAX_HANDSHAKE_BYTES,
    TLS_PORT,
    WRONG_HOST,
    WRONG_TOKEN,
    HandshakeLimitingSocket,
    HandshakePolicy,
    public_name,
)
from .base import OPEN_TIMEOUT_S, Connection, OnEnd, OnFrame, Receiver, UnansweredError
from .proxies import explain_proxy_error, is_this_machine, origin_of
from .tls import TlsLike, client_context, explain_tls_error, server_context
from .tokens import can_be_sent, trimmed, without_tokens

if TYPE_CHECKING:
    from websockets.asyncio.client import ClientConnection
    from websockets.asyncio.server import Server, ServerConnection
    from websockets.http11 import Request, Response

_READ_BYTES = 65536
_BINARY = 2
"""The opcode of binary frames."""
_CLOSE_TIMEOUT_S = 2.0
"""The time limit for the closing handshake, and also for sending the pending data."""
_JOIN_BYTES = 1 << 18
"""Frames are joined up to this size and written in one system call. For larger ones, the copy is too slow."""
_LONGEST_REFUSAL = 200

_logger = logging.getLogger("mpreg_lab.transport.websocket")
# Failed handshakes, for example by port scanners, are not relevant in a notebook. Add a handler to see them.
_logger.addHandler(logging.NullHandler())
# INFO messages report each connection, and DEBUG messages contain the headers, including the token. Older versions log
# failed handshakes as errors. Use a filter instead of a level, because a logger with a level would send its messages to
# handlers that only expect warnings.
_logger.addFilter(lambda record: record.levelno > logging.INFO and record.msg != "opening handshake failed")

Accept = Callable[[Connection], None]

_OPTIONS: dict[str, Any] = {
    # On the loopback interface, compression takes more time than it saves.
    "compression": None,
    # A busy process, or one that sends a large reply, would appear dead. See `heartbeat.py` and `node/peers`.
    "ping_interval": None,
    "close_timeout": _CLOSE_TIMEOUT_S,
    # Frames are consumed immediately. A queue would only pause and resume the socket.
    "max_queue": None,
    "logger": _logger,
}


class WebSocketConnection(Connection):
    """One end of a websocket."""

    def __init__(
        self, websocket: ClientConnection | ServerConnection, peer_name: str, *, trusted: bool, protocol: int | None
    ) -> None:
        self.peer_name = peer_name
        self.protocol = protocol
        self.trusted = trusted
        if websocket.request is not None:
            # Clear the token after use, so that debuggers do not display it.
            websocket.request.headers.pop("Authorization", None)
        self._websocket = websocket
        self.addresses = _socket_name(websocket.local_address), _socket_name(websocket.remote_address)
        self._loop = asyncio.get_running_loop()
        self._unsent: list[Frame] = []
        self._unsent_bytes = 0
        self._on_frame: OnFrame | None = None
        self._waits = False
        """Whether all frames so far were passed on."""
        self._process_event = websocket.process_event
        websocket.process_event = self._on_event  # type: ignore[method-assign]
        _check_regularly(websocket.transport.get_extra_info("socket"))
        # asyncio uses a buffer of 256 KiB for each read, which is slow for small frames.
        if hasattr(websocket.transport, "max_size"):  # An AsyncClient can be on a loop of uvloop.
            websocket.transport.max_size = _READ_BYTES

    def send(self, frame: Frame | Message) -> None:
        assert isinstance(frame, (str, bytes))
        if len(frame) > self.max_frame_bytes:
            # The peer would close the connection, which would affect all other messages on it.
            raise UnserialisableResultError(
                f"{len(frame)} bytes exceed the limit for a message to {self.peer_name}: {self.max_frame_bytes}"
            )
        if not self._unsent:
            self._loop.call_soon(self.flush)
        self._unsent.append(frame)
        self._unsent_bytes += len(frame)

    def flush(self) -> None:
        # The protocol object is the public API for sending without waiting. send() would switch tasks for each frame.
        frames, self._unsent, self._unsent_bytes = self._unsent, [], 0
        protocol, transport = self._websocket.protocol, self._websocket.transport
        if not frames or protocol.state.name != "OPEN":
            return
        for frame in frames:
            if isinstance(frame, str):
                protocol.send_text(frame.encode())
            else:
                protocol.send_binary(frame)
        chunks = protocol.data_to_send()
        if len(chunks) > 1 and sum(map(len, chunks)) <= _JOIN_BYTES:
            chunks = [b"".join(chunks)]
        for chunk in chunks:
            if not transport.is_closing():  # Otherwise, asyncio logs a warning for each write.
                transport.write(chunk)

    def receive(self, on_frame: OnFrame, on_end: OnEnd, receiver: Receiver | None = None) -> None:
        self._on_frame = on_frame
        self._reader = self._loop.create_task(self._read(on_frame, on_end), name=f"mpreg reads {self.peer_name}")

    def _on_event(self, event: Any) -> None:
        """Pass a binary frame on without switching tasks, which takes longer than handling most messages."""
        if self._waits and self._on_frame is not None and event.opcode == _BINARY and event.fin:
            self._on_frame(bytes(event.data))
        else:
            self._waits = False
            self._process_event(event)

    async def _read(self, on_frame: OnFrame, on_end: OnEnd) -> None:
        from websockets.exceptions import ConnectionClosedError, ConnectionClosedOK

        lost: ConnectionLostError | None = None
        try:
            while True:
                self._waits = True
                on_frame(await self._websocket.recv())
        except ConnectionClosedOK:
            pass
        except ConnectionClosedError as exc:
            lost = ConnectionLostError(f"the connection to {self.peer_name} was lost: {exc}")
            lost.__cause__ = exc
        finally:
            on_end(lost)

    @property
    def pending_bytes(self) -> int:
        return self._unsent_bytes + self._websocket.transport.get_write_buffer_size()

    @property
    def received_bytes(self) -> int:
        return getattr(self._websocket, "read_bytes", 0)

    async def drained(self) -> None:
        self.flush()
        # Yield, because a socket that accepts everything immediately would block all other tasks.
        await asyncio.sleep(0)
        with contextlib.suppress(OSError):  # The reader raises the error.
            await self._websocket.drain()

    async def close(self) -> None:
        self.flush()
        try:
            async with asyncio.timeout(2 * _CLOSE_TIMEOUT_S):
                await self._websocket.close()
        except TimeoutError:
            # websockets waits indefinitely for a peer that does not read.
            self.abort()

    @property
    def is_local(self) -> bool:
        """Whether both ends are on this machine."""
        return _is_local(self._websocket.transport.get_extra_info("socket"))

    def abort(self) -> None:
        self._unsent, self._unsent_bytes = [], 0
        self._websocket.transport.abort()


def _socket_name(address: Any) -> str:
    return f"{address[0]}:{address[1]}" if isinstance(address, tuple) else ""


_CHECKS = {"TCP_KEEPIDLE": 10, "TCP_KEEPALIVE": 10, "TCP_KEEPINTVL": 5, "TCP_KEEPCNT": 4, "TCP_USER_TIMEOUT": 30_000}
"""The operating system checks a quiet connection after 10 s, and ends it after 30 s without an answer."""


def _is_local(connection: socket.socket) -> bool:
    """Whether both ends of a connection are on this machine."""
    try:
        ours, theirs = connection.getsockname()[0], connection.getpeername()[0]
    except OSError:  # It has ended.
        return False
    return bool(ours == theirs or theirs.startswith(("127.", "::ffff:127.")))


def _check_regularly(connection: socket.socket) -> None:
    """Detect a machine that has disappeared, for example because a laptop has changed its network.

    TCP_USER_TIMEOUT also ends a connection whose peer does not read, as a busy node. This machine cannot disappear, so
    its own connections have no such limit.
    """
    options = [(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)]
    for name, value in _CHECKS.items():
        if name == "TCP_USER_TIMEOUT" and _is_local(connection):
            continue
        if (option := getattr(socket, name, None)) is not None:  # Each system has only some of them.
            options.append((socket.IPPROTO_TCP, option, value))
    for level, option, value in options:
        with contextlib.suppress(OSError):  # The system does not support it, or the connection has ended.
            connection.setsockopt(level, option, value)


class Listener:
    """A port that accepts connections. The library is only loaded when the first client connects.

    Attributes:
        url: The complete URL, including the port.
    """

    def __init__(
        self,
        host: str,
        port: int,
        accept: Accept,
        policy: HandshakePolicy,
        context: ssl.SSLContext | None,
    ) -> None:
        self._loop = asyncio.get_running_loop()
        self._socket = HandshakeLimitingSocket.listening(host, port)
        address, taken = self._socket.getsockname()[:2]
        # With a certificate, use the host name. Otherwise, the address is faster and unambiguous.
        self.url = url_of(address, taken) if context is None else url_of(public_name(host), taken, encrypted=True)
        self._accept = accept
        self._policy = policy
        self._context = context
        self._server: asyncio.Task[Server] | None = None
        self._loop.add_reader(self._socket, self._start)

    def _start(self) -> None:
        self._loop.remove_reader(self._socket)
        self._server = self._loop.create_task(self._serve())

    async def _serve(self) -> Server:
        from websockets.asyncio.server import serve

        self._socket.serve()
        return await serve(
            self._take,
            sock=self._socket,
            ssl=self._context,
            create_connection=_bounded(),
            process_request=self._check_handshake,
            process_response=_name_protocol,
            open_timeout=OPEN_TIMEOUT_S,
            max_size=WebSocketConnection.max_frame_bytes,
            server_header=None,
            **_OPTIONS,
        )

    async def close(self) -> None:
        """Stop accepting connections. Open connections are not affected. May be called twice."""
        if self._socket.fileno() < 0:
            return
        if self._server is None:
            self._loop.remove_reader(self._socket)
            self._socket.close()
            return
        server = await self._server
        # When a server closes, asyncio loses a connection that it is about to accept, and never closes its socket. Stop
        # accepting first, then finish the connections that are being accepted.
        self._loop.remove_reader(self._socket)
        await asyncio.sleep(0)
        server.close(close_connections=False)
        # websockets closes the port in a task that then waits for the connections. Only the first part is needed.
        await asyncio.sleep(0)

    async def _take(self, websocket: ServerConnection) -> None:
        assert websocket.request is not None
        self._socket.finish_handshake(websocket.transport.get_extra_info("socket").fileno())
        host, port = (websocket.remote_address or ("?", 0))[:2]
        trusted = self._policy.trusts(websocket.request.headers.get_all)
        protocol = version.announced(websocket.request.headers.get_all(version.HEADER))
        self._accept(WebSocketConnection(websocket, url_of(host, port), trusted=trusted, protocol=protocol))
        await websocket.wait_closed()

    def _check_handshake(self, websocket: ServerConnection, request: Request) -> Response | None:
        refusal = self._policy.check(request.headers.get_all)
        return None if refusal is None else websocket.respond(refusal.status, f"{refusal.reason}\n")


def _name_protocol(_: ServerConnection, __: Request, response: Response) -> None:
    response.headers.update(version.HANDSHAKE)


async def connect(
    url: str,
    *,
    token: str | None = None,
    tls: TlsLike | None = None,
    timeout_s: float = OPEN_TIMEOUT_S,
    direct: bool = False,
) -> Connection:
    """Connect to a listener at `ws://host:port`, or `wss://host:port` with encryption. `wss://host` has port 443.

    Args:
        tls: The trusted certificates for encrypted connections. None: the authorities of the system.
        direct: Whether to ignore the proxy of the environment, as the nodes of a cluster do among each other.

    Raises:
        ConnectError: If nothing listens at the address, or one of the sides rejects the other.
    """
    token = None if token is None else trimmed(token)
    try:
        return await _connect(url, token, tls, timeout_s, direct=direct)
    except ConnectError as error:
        # The message and its causes repeat the address and the answer of the other side.
        message = without_tokens(str(error), token)
        if message == str(error):
            raise
        cause = error.__cause__ if isinstance(error.__cause__, OSError) else None  # Callers retry after these.
    raise ConnectError(message) from cause


async def _connect(url: str, token: str | None, tls: TlsLike | None, timeout_s: float, *, direct: bool) -> Connection:
    host, _, encrypted = _address(url, ConnectError)
    if token is not None and not can_be_sent(token):
        raise ConnectError(
            f"cannot connect to {url}: the token contains a line break, or a character that is not printable ASCII. "
            "Copy it again"
        )
    if runtime.network is not None:
        return await runtime.network.connect(url)  # type: ignore[no-any-return]
    if token is not None and not encrypted and host not in LOOPBACK:
        raise ConnectError(f"will not send the token to {url}: ws:// is not encrypted. Use wss:// for other machines")
    from websockets.asyncio import client
    from websockets.exceptions import InvalidHandshake, InvalidStatus, InvalidURI

    accepted = []

    def create_connection(*args: Any, **kwargs: Any) -> ClientConnection:
        accepted.append(True)  # asyncio calls this when the socket is connected.
        return _counting()(*args, **kwargs)

    context = client_context(tls) if encrypted else None
    proxy = None if direct or is_this_machine(host) else _proxy_for(url)
    failure = f"cannot connect to {url}" + ("" if proxy is None else f" through the proxy of {origin_of(proxy)}")
    try:
        websocket = await client.connect(
            url,
            ssl=context,
            additional_headers=version.HANDSHAKE | ({} if token is None else {"Authorization": f"Bearer {token}"}),
            user_agent_header=None,
            proxy=proxy,
            open_timeout=timeout_s,
            create_connection=create_connection,  # type: ignore[arg-type]  # The hint demands a class.
            max_size=WebSocketConnection.max_frame_bytes,
            **_OPTIONS,
        )
    except InvalidStatus as exc:
        raise ConnectError(f"{failure}: {_refusal(exc.response)}") from exc
    except (OSError, InvalidHandshake, InvalidURI, ImportError) as exc:  # SOCKS needs a further library.
        if proxy is not None and not accepted:
            raise ConnectError(f"{failure}: {explain_proxy_error(exc, host)}") from exc
        if isinstance(exc, TimeoutError):
            cause = UnansweredError() if accepted else exc
            raise ConnectError(f"{failure}: no answer in {timeout_s:g} s") from cause
        if isinstance(exc, ssl.SSLError):
            raise ConnectError(f"{failure}: {explain_tls_error(exc, host)}") from exc
        if isinstance(exc.__cause__, EOFError):
            exc = ConnectionResetError()
        closed = "the connection was closed" + (". If the node does not use TLS, use ws://" if encrypted else "")
        reason = "nothing listens there" if isinstance(exc, ConnectionRefusedError) else str(exc) or closed
        raise ConnectError(f"{failure}: {reason[:_LONGEST_REFUSAL]}") from exc
    assert websocket.response is not None
    protocol = version.announced(websocket.response.headers.get_all(version.HEADER))
    # Without a number, it can be a server of another project. The caller finds that out.
    if protocol not in (None, version.PROTOCOL):
        await websocket.close()
        raise ConnectError(version.mismatch(f"the node at {url}", protocol, "this program"))
    return WebSocketConnection(websocket, url, trusted=token is not None, protocol=protocol)


def _proxy_for(url: str) -> str | None:
    """Return the proxy that the environment names for an address. Raises ConnectError if either is invalid."""
    from websockets.exceptions import InvalidProxy, InvalidURI
    from websockets.proxy import get_proxy, parse_proxy
    from websockets.uri import parse_uri

    try:
        proxy = get_proxy(parse_uri(url))
    except InvalidURI as exc:
        raise ConnectError(f"cannot connect to {url}: {exc}") from exc
    if proxy is None:
        return None
    with contextlib.suppress(InvalidProxy, ValueError):  # These can repeat its password.
        parse_proxy(proxy)
        return proxy
    raise ConnectError(
        f"cannot connect to {url}: the proxy of {origin_of(proxy)} is invalid. Expected http://HOST:PORT"
    )


def listen(
    url: str,
    accept: Accept,
    *,
    token: str | None = None,
    guests: bool = False,
    tls: TlsLike | None = None,
) -> Listener:
    """Accept connections at `ws://host:port`, or `wss://host:port` with encryption. Port 0 selects a free port.

    Args:
        accept: Called on the running loop for each accepted connection.
        token: The token that clients must send. None: no token is required, and no connection is trusted.
        guests: Whether clients without a token are accepted as untrusted.
        tls: The certificate for encrypted connections.

    Raises:
        ConnectError: If the address is in use.
        ClusterSpecError: If we cannot listen on the address, or not with these options.
    """
    host, port, policy, context = listen_options(url, token=token, guests=guests, tls=tls)
    if runtime.network is not None:
        return runtime.network.listen(url, accept)  # type: ignore[no-any-return]
    return Listener(host, port, accept, policy, context)


def listen_options(
    url: str, *, token: str | None, guests: bool, tls: TlsLike | None
) -> tuple[str, int, HandshakePolicy, ssl.SSLContext | None]:
    """Check the options of `listen`. Return the host, the port, the policy and the TLS context. Raises ClusterSpecError
    if we cannot listen with these options.
    """
    host, port, encrypted = _address(url, ClusterSpecError)
    policy = HandshakePolicy(host, token=token, guests=guests, encrypted=encrypted)
    if encrypted and tls is None:
        raise ClusterSpecError(f"cannot listen on {url} without a certificate: tls=Tls(cert=..., key=...)")
    return host, port, policy, server_context(tls) if encrypted and tls is not None else None


def load() -> None:
    """Load the library now, so that the first connections are faster."""
    import websockets.asyncio.client
    import websockets.asyncio.server  # noqa: F401


def _bounded() -> type[ServerConnection]:
    """Create a connection class that limits the handshake to a reasonable size."""
    from websockets.asyncio.server import ServerConnection

    class Bounded(ServerConnection):
        read_bytes = 0

        def data_received(self, data: bytes) -> None:
            self.read_bytes += len(data)
            if self.request is None and self.read_bytes > MAX_HANDSHAKE_BYTES:
                self.transport.write(b"HTTP/1.1 431 Request Header Fields Too Large\r\nConnection: close\r\n\r\n")
                self.transport.close()
                return
            super().data_received(data)

    return Bounded


@functools.cache
def _counting() -> type[ClientConnection]:
    """Create a connection class that counts what it reads. On a slow link, one frame can take minutes."""
    from websockets.asyncio.client import ClientConnection

    class Counting(ClientConnection):
        read_bytes = 0

        def data_received(self, data: bytes) -> None:
            self.read_bytes += len(data)
            super().data_received(data)

    return Counting


def _address(url: str, error: type[ConnectError] | type[ClusterSpecError]) -> tuple[str, int, bool]:
    """Return the host, the port, and whether the connection is encrypted."""
    if not str(url).startswith(("ws://", "wss://")):  # Users may pass only a port.
        raise error(f"cannot reach {url!r}: the address must start with ws:// or wss://")
    try:
        parts = urlsplit(url)
        host, port = parts.hostname, parts.port
    except ValueError as exc:
        raise error(f"invalid address {url!r}: {exc}") from exc
    if port is None and parts.scheme == "wss":
        port = TLS_PORT
    if not host or port is None:
        raise error(f"invalid address {url!r}: expected ws://host:port")
    return host, port, parts.scheme == "wss"


def url_of(host: str, port: int, *, encrypted: bool = False) -> str:
    """Return the address of a listener: `ws://host:port`, or `wss://host:port` with encryption."""
    return f"{'wss' if encrypted else 'ws'}://{f'[{host}]' if ':' in host else host}:{port}"


def _refusal(response: Response) -> str:
    if response.status_code == HTTPStatus.UNAUTHORIZED:
        return WRONG_TOKEN
    status = response.status_code
    said = " ".join(bytes(response.body or b"").decode(errors="replace").split())
    is_page = said.startswith("<") or any("html" in kind for kind in response.headers.get_all("Content-Type"))
    if is_page and status >= HTTPStatus.INTERNAL_SERVER_ERROR:
        return f"a web server answers with status {status}. If it is a proxy, check that the node behind it is running"
    if is_page:
        return f"a web page answers there (status {status}), and no node. Check the port"
    if said == WRONG_HOST:
        said += ". If a proxy is in between, let it send the node's own address as Host"
    elif len(said) > _LONGEST_REFUSAL:
        said = said[:_LONGEST_REFUSAL] + "..."
    return f"rejected with status {status}{said and ': '}{said}"
