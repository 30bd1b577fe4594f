"""Handshakes that a listener rejects: too slow, too long, too many, from web pages, or with an invalid certificate."""

from __future__ import annotations

import asyncio
import logging
import socket
import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import psutil
import pytest
import trustme
import websockets

from mpreg_lab.errors import ClusterSpecError, ConnectError
from mpreg_lab.transport import auth as door_module
from mpreg_lab.transport import websocket as transport
from mpreg_lab.transport.auth import MAX_HANDSHAKE_BYTES, MAX_WAITING, HandshakeLimitingSocket, HandshakePolicy
from mpreg_lab.transport.base import Connection
from mpreg_lab.transport.tls import Tls
from tests.transport.conformance import received

TOKEN = "correct-horse"
OTHER_MACHINE = "127.0.0.2"
"""Simulates another machine: this address does not count as local."""


class Taken:
    """A listener and the connections that it has accepted."""

    def __init__(self, url: str) -> None:
        self.url = url
        host, _, port = url.rpartition("://")[2].rpartition(":")
        self.address = (host.strip("[]"), int(port))
        self.connections: asyncio.Queue[Connection] = asyncio.Queue()

    async def refused(self) -> str:
        """Connect with the right token. Return the error message, or an empty string."""
        try:
            connection = await transport.connect(self.url, token=TOKEN)
        except ConnectError as error:
            return str(error)
        await connection.close()
        return ""


@asynccontextmanager
async def listening(url: str = "ws://127.0.0.1:0", **options: Any) -> AsyncIterator[Taken]:
    connections: asyncio.Queue[Connection] = asyncio.Queue()
    listener = transport.listen(url, connections.put_nowait, token=TOKEN, **options)
    taken = Taken(listener.url)
    taken.connections = connections
    yield taken
    await listener.close()


# --- limits ---------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("said", [b"", b"GET / HTTP/1.1\r\nHost: 127.0.0.1\r\n", b"\x16\x03\x01"])
@pytest.mark.parametrize("encrypted", [False, True])
async def test_a_slow_handshake_is_disconnected(monkeypatch, tmp_path, said, encrypted):
    monkeypatch.setattr(door_module, "OPEN_TIMEOUT_S", 0.05)
    options: dict[str, Any] = {"url": "wss://localhost:0", "tls": certificates(tmp_path)} if encrypted else {}
    async with listening(**options) as taken:
        reader, writer = await asyncio.open_connection("127.0.0.1", taken.address[1])
        writer.write(said)
        try:
            assert b" 101 " not in await reader.read()
        except ConnectionResetError:
            assert not encrypted
        writer.close()
        assert taken.connections.empty()


async def test_a_handshake_that_is_too_long_is_rejected():
    async with listening() as taken:
        reader, writer = await asyncio.open_connection(*taken.address)
        writer.write(b"GET / HTTP/1.1\r\n")
        for number in range(MAX_HANDSHAKE_BYTES // 1000 + 1):
            writer.write(b"X-%d: " % number + b"x" * 1000 + b"\r\n")
        try:
            assert (await reader.read()).startswith(b"HTTP/1.1 431 ")
        except ConnectionResetError:
            # The listener closes the connection before it has read everything, so the response may be lost.
            assert taken.connections.empty()
        writer.close()


async def test_one_long_header_is_rejected():
    async with listening() as taken:
        reader, writer = await asyncio.open_connection(*taken.address)
        writer.write(b"GET / HTTP/1.1\r\nX: " + b"x" * 9000 + b"\r\n\r\n")
        response = await reader.read()
        writer.close()

        assert taken.connections.empty()
        if websockets.__version__ == "15.0":  # It closes the connection without a response.
            assert response == b""
        else:
            assert response.startswith(b"HTTP/1.1 431 ")


@pytest.mark.slow
@pytest.mark.parametrize("encrypted", [False, True])
async def test_half_open_connections_do_not_block_other_clients(tmp_path, encrypted):
    options: dict[str, Any] = {"url": "wss://localhost:0", "tls": certificates(tmp_path)} if encrypted else {}
    trust = client_trust(tmp_path) if encrypted else None
    async with listening(**options) as taken:
        host = ("127.0.0.1", taken.address[1])
        files = psutil.Process().num_fds()
        half_open = [await asyncio.open_connection(*host) for _ in range(2 * MAX_WAITING)]

        inside = await transport.connect(taken.url, token=TOKEN, tls=trust, timeout_s=30)

        assert psutil.Process().num_fds() <= files + len(half_open) + MAX_WAITING + 2
        outside = await taken.connections.get()
        outside.send("hello")
        assert await anext(received(inside)) == "hello"
        for _, writer in half_open:
            writer.close()
        for connection in (inside, outside):
            await connection.close()


async def test_many_clients_can_connect_at_once(monkeypatch: pytest.MonkeyPatch):
    for module in (transport, door_module):  # They share one event loop with the server.
        monkeypatch.setattr(module, "OPEN_TIMEOUT_S", 60.0)
    monkeypatch.setattr(door_module, "_MAX_CHECKS", 1000)
    async with listening() as taken:
        clients = await asyncio.gather(
            *(transport.connect(taken.url, token=TOKEN, timeout_s=30) for _ in range(3 * MAX_WAITING))
        )
        for connection in clients:
            connection.abort()
            (await taken.connections.get()).abort()


async def test_slow_handshakes_may_continue_while_others_finish(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(door_module, "_CHECK_S", 60.0)  # The test checks instead.
    request = b"GET / HTTP/1.1\r\nHost: 127.0.0.1\r\nAuthorization: Bearer %s\r\n" % TOKEN.encode()
    request += b"Upgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Version: 13\r\n"
    request += b"Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n"
    sockets: list[HandshakeLimitingSocket] = []
    serve = HandshakeLimitingSocket.serve

    def serve_noted(accepting: HandshakeLimitingSocket) -> None:
        sockets.append(accepting)
        serve(accepting)

    monkeypatch.setattr(HandshakeLimitingSocket, "serve", serve_noted)
    async with listening() as taken:
        slow = [await asyncio.open_connection(*taken.address) for _ in range(MAX_WAITING + 5)]
        for reader, writer in slow[:5]:
            for _ in range(door_module._MAX_CHECKS):
                if sockets[0]._paused is None:
                    sockets[0]._accept_all()
                sockets[0]._make_room()
            writer.write(request)
            assert b" 101 " in await reader.readline()
        for _, writer in slow:
            writer.close()


async def test_rejected_handshakes_no_longer_count_towards_the_limit():
    async with listening() as taken:
        for _ in range(MAX_WAITING + 5):
            with pytest.raises(ConnectError):
                await transport.connect(taken.url, token="wrong")
        assert await taken.refused() == ""


async def test_nothing_is_compressed():
    async with listening() as taken:
        end = await transport.connect(taken.url, token=TOKEN)
        assert end._websocket.protocol.extensions == []  # type: ignore[attr-defined]
        await end.close()


async def test_the_token_is_not_logged_at_any_level(caplog):
    caplog.set_level(logging.DEBUG)
    for name in list(logging.root.manager.loggerDict):
        if name.startswith(("mpreg_lab", "websockets", "asyncio")):
            logging.getLogger(name).setLevel(logging.DEBUG)
    try:
        async with listening() as taken:
            assert await taken.refused() == ""
            with pytest.raises(ConnectError):
                await transport.connect(taken.url, token=TOKEN + "x")
    finally:
        logging.getLogger("mpreg_lab.transport.websocket").setLevel(logging.NOTSET)
    assert TOKEN not in caplog.text
    assert all(TOKEN not in repr(record.__dict__) for record in caplog.records)


async def test_an_aborted_handshake_is_not_logged(caplog):
    caplog.set_level(logging.WARNING)
    async with listening() as taken:
        _, writer = await asyncio.open_connection(*taken.address)
        writer.write(b"GET ")
        writer.transport.abort()
        assert await taken.refused() == ""
    assert [record for record in caplog.records if record.levelno >= logging.INFO] == []


# --- Host, Origin and token -----------------------------------------------------------------------------------------

OPEN: dict[str, Any] = {"token": TOKEN, "guests": False, "encrypted": True}


def checked(policy: HandshakePolicy, **headers: str | list[str]) -> int:
    """Return the status of the response to these headers. 101 means that the handshake is accepted."""

    def header(name: str) -> list[str]:
        value = headers.get(name, [])
        return [value] if isinstance(value, str) else value

    refusal = policy.check(header)
    return 101 if refusal is None else int(refusal.status)


@pytest.mark.parametrize(
    ("host", "asked", "status"),
    [
        ("lab.example", "lab.example:80", 101),
        ("lab.example", "LAB.example", 101),
        ("lab.example", "localhost:1", 101),
        ("lab.example", "other.example", 403),
        ("lab.example", "10.0.0.1", 403),
        ("lab.example", "lab.example.evil", 403),
        ("10.0.0.1", "10.0.0.1:5", 101),
        ("10.0.0.1", "10.0.0.2:5", 403),
        ("0.0.0.0", "10.0.0.1", 101),
        ("0.0.0.0", "[fe80::1]:5", 101),
        ("0.0.0.0", socket.gethostname(), 101),
        ("0.0.0.0", "evil.example", 403),
        ("::", "evil.example", 403),
        ("127.0.0.1", "10.0.0.1", 403),
    ],
)
def test_the_host_header_must_be_a_name_of_the_listener(host, asked, status):
    assert checked(HandshakePolicy(host, **OPEN), Host=asked, Authorization=f"Bearer {TOKEN}") == status


@pytest.mark.parametrize(
    ("origin", "status"),
    [
        ([], 101),
        (["http://lab.example:5"], 101),
        (["https://lab.example:5"], 101),
        (["https://lab.example"], 403),
        (["null"], 403),
        ([""], 403),
        (["https://evil.example"], 403),
        (["https://lab.example:5", "https://evil.example"], 403),
    ],
)
@pytest.mark.parametrize("shown", [f"Bearer {TOKEN}", "Bearer wrong", None])
def test_requests_from_other_origins_are_rejected_even_with_the_token(origin, status, shown):
    headers: dict[str, Any] = {"Host": "lab.example:5", "Origin": origin} | ({"Authorization": shown} if shown else {})
    expected = 403 if status == 403 else 101 if shown == f"Bearer {TOKEN}" else 401
    assert checked(HandshakePolicy("lab.example", **OPEN), **headers) == expected


@pytest.mark.parametrize(
    ("guests", "shown", "status", "trusted"),
    [
        (False, f"Bearer {TOKEN}", 101, True),
        (False, None, 401, None),
        (True, f"Bearer {TOKEN}", 101, True),
        (True, None, 101, False),
        (True, "Bearer wrong", 401, None),
        (True, "", 401, None),
    ],
)
def test_guests_are_not_trusted_and_a_wrong_token_is_always_rejected(guests, shown, status, trusted):
    policy = HandshakePolicy("127.0.0.1", token=TOKEN, guests=guests, encrypted=False)
    headers = {"Host": "127.0.0.1"} | ({} if shown is None else {"Authorization": shown})
    assert checked(policy, **headers) == status
    if status == 101:
        assert policy.trusts(lambda name: [headers[name]] if name in headers else []) is trusted


# --- certificates ---------------------------------------------------------------------------------------------------

LAB = trustme.CA()


def certificates(
    folder: Path,
    *names: str,
    authority: trustme.CA = LAB,
    expires: datetime | None = None,
    starts: datetime | None = None,
) -> Tls:
    """Create a certificate for these names. `ca` is the authority that the clients in these tests trust."""
    issued = authority.issue_cert(
        *(names or ("localhost", "127.0.0.1", OTHER_MACHINE)), not_after=expires, not_before=starts
    )
    cert, key = folder / "node.pem", folder / "node.key"
    issued.private_key_pem.write_to_path(key)
    cert.write_bytes(b"".join(blob.bytes() for blob in issued.cert_chain_pems))
    return Tls(cert=str(cert), key=str(key), ca=client_trust(folder).ca)


def client_trust(folder: Path) -> Tls:
    LAB.cert_pem.write_to_path(folder / "ca.pem")
    return Tls(ca=str(folder / "ca.pem"))


@pytest.mark.parametrize("host", ["localhost", "127.0.0.1", OTHER_MACHINE])
async def test_a_client_that_trusts_the_authority_can_connect(tmp_path, host):
    async with listening(f"wss://{host}:0", tls=certificates(tmp_path)) as taken:
        assert taken.url.startswith(f"wss://{host}:")
        end = await transport.connect(taken.url, token=TOKEN, tls=client_trust(tmp_path))
        other = await taken.connections.get()
        end.send(b"x" * 300_000)
        assert await anext(received(other)) == b"x" * 300_000
        assert other.trusted
        await end.close()
        await other.close()


async def test_ssl_contexts_can_be_used_instead_of_files(tmp_path):
    server, client = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), ssl.create_default_context()
    LAB.issue_cert("localhost").configure_cert(server)
    LAB.configure_trust(client)
    async with listening("wss://localhost:0", tls=server) as taken:
        end = await transport.connect(taken.url, token=TOKEN, tls=client)
        await end.close()


YESTERDAY, TOMORROW = datetime.now(UTC) - timedelta(days=1), datetime.now(UTC) + timedelta(days=1)


@pytest.mark.parametrize(
    ("shown", "told"),
    [
        ({"authority": trustme.CA()}, r"its certificate is not signed by a trusted authority \(.*tls=Tls\(ca="),
        ({"names": ["other.example"]}, "its certificate is not valid for 'localhost'"),
        ({"expires": YESTERDAY}, "its certificate has expired"),
        ({"starts": TOMORROW, "expires": TOMORROW + timedelta(days=1)}, "its certificate is not valid yet"),
    ],
    ids=["authority", "host", "expired", "too early"],
)
async def test_an_invalid_certificate_is_an_error_and_no_connection_is_accepted(tmp_path, caplog, shown, told):
    caplog.set_level(logging.WARNING)
    tls = certificates(tmp_path, *shown.pop("names", ()), **shown)
    async with listening("wss://localhost:0", tls=tls) as taken:
        with pytest.raises(ConnectError, match=f"^cannot connect to wss://localhost:[0-9]+: {told}"):
            await transport.connect(taken.url, token=TOKEN, tls=client_trust(tmp_path))
        assert taken.connections.empty()
    assert [record for record in caplog.records if record.levelno >= logging.INFO] == []


async def test_a_client_without_the_authority_does_not_trust_the_certificate(tmp_path):
    async with listening("wss://localhost:0", tls=certificates(tmp_path)) as taken:
        with pytest.raises(ConnectError, match="not signed by a trusted authority"):
            await transport.connect(taken.url, token=TOKEN)


async def test_connecting_fails_if_only_one_end_uses_tls(tmp_path):
    async with listening() as plain, listening("wss://localhost:0", tls=certificates(tmp_path)) as encrypted:
        with pytest.raises(ConnectError, match="If the node does not use TLS, use ws://"):
            await transport.connect(plain.url.replace("ws://", "wss://"), token=TOKEN)
        with pytest.raises(ConnectError, match="cannot connect to ws://localhost:"):
            await transport.connect(encrypted.url.replace("wss://", "ws://"), token=TOKEN)


async def test_the_token_is_sent_to_another_machine_only_with_tls(tmp_path):
    async with listening(f"wss://{OTHER_MACHINE}:0", tls=certificates(tmp_path)) as taken:
        with pytest.raises(ConnectError, match="will not send the token"):
            await transport.connect(taken.url.replace("wss://", "ws://"), token=TOKEN)


@pytest.mark.parametrize(
    ("tls", "told"),
    [
        (None, "without a certificate"),
        (Tls(), "needs a certificate"),
        (Tls(cert="no-such.pem"), "cannot use the certificate 'no-such.pem'"),
        (ssl.create_default_context(), "is for clients"),
    ],
)
def test_an_unusable_certificate_is_an_error_when_the_listener_is_created(tls, told):
    with pytest.raises(ClusterSpecError, match=told):
        transport.listen("wss://localhost:0", lambda _: None, token=TOKEN, tls=tls)


async def test_an_unreadable_authority_file_is_an_error(tmp_path):
    (tmp_path / "ca.pem").write_text("no certificate")
    with pytest.raises(ClusterSpecError, match="certificates of authorities"):
        await transport.connect("wss://localhost:1", tls=Tls(ca=str(tmp_path / "ca.pem")))


def test_tls_accepts_path_objects(tmp_path):
    assert Tls(cert=tmp_path / "a.pem") == Tls(cert=str(tmp_path / "a.pem"))
