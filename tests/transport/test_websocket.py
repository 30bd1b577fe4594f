from __future__ import annotations

import asyncio
import logging
import socket
import subprocess
import sys
from collections.abc import AsyncIterator

import pytest
from websockets.asyncio.client import connect
from websockets.exceptions import InvalidStatus

from mpreg_lab.errors import ClusterSpecError, ConnectError, ConnectionLostError, UnserialisableResultError
from mpreg_lab.transport import websocket as transport
from mpreg_lab.transport.base import Connection
from mpreg_lab.transport.tls import Tls
from mpreg_lab.transport.websocket import Listener
from tests.transport.conformance import received, take

TOKEN = "correct-horse"


@pytest.fixture
async def listener() -> AsyncIterator[Listener]:
    """A listener that requires the token. It closes its connections at once."""
    closing: set[asyncio.Task[None]] = set()

    def accept(connection: Connection) -> None:
        closing.add(asyncio.ensure_future(connection.close()))

    listener = transport.listen("ws://127.0.0.1:0", accept, token=TOKEN)
    yield listener
    await listener.close()
    for task in closing:
        await task


async def status(listener: Listener, **headers: str) -> int:
    """Return the status of the response to a handshake with these headers. 101 means that it is accepted."""
    names = {"authorization": f"Bearer {TOKEN}"} | headers
    try:
        async with connect(listener.url, proxy=None, additional_headers=names):
            return 101
    except InvalidStatus as exc:
        return exc.response.status_code


async def raw_status(listener: Listener, *lines: str) -> str:
    """Return the first line of the response to a handshake that consists of these lines."""
    host, _, port = listener.url.removeprefix("ws://").rpartition(":")
    reader, writer = await asyncio.open_connection(host, int(port))
    key = (
        "Upgrade: websocket",
        "Connection: Upgrade",
        "Sec-WebSocket-Version: 13",
        "Sec-WebSocket-Key: " + "A" * 22 + "==",
    )
    writer.write("\r\n".join(("GET / HTTP/1.1", *key, *lines, "", "")).encode())
    answer = await reader.readline()
    writer.close()
    await writer.wait_closed()
    return answer.decode()


# --- token, Origin and Host -----------------------------------------------------------------------------------------


async def test_a_client_with_the_token_is_accepted(listener):
    connection = await transport.connect(listener.url, token=TOKEN)
    assert [frame async for frame in received(connection)] == []


@pytest.mark.parametrize("token", [None, "", "wrong", TOKEN + "x", "t\u00f6ken"])
async def test_a_client_without_the_token_is_rejected(listener, token):
    cause = "wrong or missing token" if (token or "").isascii() else "not printable ASCII"
    with pytest.raises(ConnectError, match=cause):
        await transport.connect(listener.url, token=token)


@pytest.mark.parametrize("shown", [f"Basic {TOKEN}", TOKEN, f"bearer {TOKEN}", f"Bearer  {TOKEN}"])
async def test_only_bearer_authorization_is_accepted(listener, shown):
    assert await status(listener, authorization=shown) == 401


async def test_two_authorization_headers_are_rejected(listener):
    lines = ("Host: 127.0.0.1", f"Authorization: Bearer {TOKEN}", f"Authorization: Bearer {TOKEN}")
    assert " 401 " in await raw_status(listener, *lines)


@pytest.mark.parametrize(
    "origin",
    ["null", "http://evil.example", "http://127.0.0.1", "http://127.0.0.1:1", "file://", "http://localhost:8888"],
)
async def test_web_pages_from_other_origins_are_rejected(listener, origin):
    assert await status(listener, origin=origin) == 403


async def test_a_web_page_from_the_same_origin_is_accepted(listener):
    assert await status(listener, origin=listener.url.replace("ws://", "http://")) == 101


@pytest.mark.parametrize(
    "host", ["evil.example", "evil.example:80", "127.0.0.1.evil.example", "localhost.", "[::1", ""]
)
async def test_other_host_names_are_rejected(listener, host):
    assert " 403 " in await raw_status(listener, f"Host: {host}", f"Authorization: Bearer {TOKEN}")


@pytest.mark.parametrize("host", ["127.0.0.1", "127.0.0.1:80", "localhost:1", "LOCALHOST", "[::1]:9"])
async def test_names_of_this_machine_are_accepted(listener, host):
    assert " 101 " in await raw_status(listener, f"Host: {host}", f"Authorization: Bearer {TOKEN}")


async def test_a_handshake_without_host_is_rejected(listener):
    assert " 403 " in await raw_status(listener, f"Authorization: Bearer {TOKEN}")


async def test_a_listener_without_a_token_accepts_all_clients():
    taken: asyncio.Queue[Connection] = asyncio.Queue()
    listener = transport.listen("ws://127.0.0.1:0", taken.put_nowait, token=None)
    end = await transport.connect(listener.url)
    await (await taken.get()).close()
    await end.close()
    await listener.close()


async def test_a_rejected_handshake_is_not_logged(listener, caplog):
    with caplog.at_level(logging.WARNING), pytest.raises(ConnectError):
        await transport.connect(listener.url)
    assert [record for record in caplog.records if record.levelno >= logging.INFO] == []


async def test_connections_are_not_logged(listener, caplog):
    with caplog.at_level(logging.INFO):
        await (await transport.connect(listener.url, token=TOKEN)).close()
    assert caplog.records == []


async def test_the_token_is_not_in_reprs_addresses_or_errors(listener):
    assert TOKEN not in repr(listener) + listener.url
    with pytest.raises(ConnectError) as caught:
        await transport.connect("ws://example.com:80", token=TOKEN)
    assert TOKEN not in str(caught.value)


# --- addresses ------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("host", ["0.0.0.0", "[::]", "192.168.1.1", "example.com"])
def test_other_hosts_require_tls_and_a_token(host):
    with pytest.raises(ClusterSpecError, match=r"cannot listen on .* without TLS: .* and a token: "):
        transport.listen(f"ws://{host}:0", lambda _: None)
    with pytest.raises(ClusterSpecError, match=r"cannot listen on .* without TLS: "):
        transport.listen(f"ws://{host}:0", lambda _: None, token=TOKEN)
    with pytest.raises(ClusterSpecError, match=r"cannot listen on .* without a token: "):
        transport.listen(f"wss://{host}:0", lambda _: None, token=TOKEN, guests=True, tls=Tls())


@pytest.mark.parametrize("url", ["ws://", "ws://127.0.0.1", "ws://:5", "ws://127.0.0.1:x", "ws://127.0.0.1:99999"])
async def test_an_invalid_address_is_an_error(url):
    with pytest.raises(ClusterSpecError, match="invalid address"):
        transport.listen(url, lambda _: None)
    with pytest.raises(ConnectError, match="invalid address"):
        await transport.connect(url)


@pytest.mark.parametrize("url", ["", "127.0.0.1:5", "http://127.0.0.1:5", "ws:127.0.0.1"])
async def test_an_unknown_scheme_is_an_error(url):
    with pytest.raises(ConnectError, match="the address must start with ws:// or wss://"):
        await transport.connect(url)


async def test_the_token_is_not_sent_to_another_machine():
    with pytest.raises(ConnectError, match=r"will not send the token"):
        await transport.connect("ws://192.0.2.1:80", token=TOKEN)


async def test_localhost_is_resolved():
    listener = transport.listen("ws://localhost:0", lambda _: None)
    assert listener.url.startswith("ws://127.0.0.1:")
    await listener.close()


async def test_a_server_that_does_not_speak_http_is_an_error():
    async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readline()
        writer.write(b"SSH-2.0-hello\r\n")
        writer.close()

    async with await asyncio.start_server(answer, "127.0.0.1", 0) as server:
        port = server.sockets[0].getsockname()[1]
        with pytest.raises(ConnectError, match=rf"cannot connect to ws://127.0.0.1:{port}: "):
            await transport.connect(f"ws://127.0.0.1:{port}")


async def test_a_server_that_does_not_answer_is_an_error_after_the_timeout():
    with socket.create_server(("127.0.0.1", 0)) as silent:
        url = f"ws://127.0.0.1:{silent.getsockname()[1]}"
        with pytest.raises(ConnectError, match=r"no answer in 0.01 s"):
            await transport.connect(url, timeout_s=0.01)


def test_the_port_is_known_before_websockets_is_imported():
    code = (
        "import asyncio, sys\n"
        "from mpreg_lab.system import loops\n"
        "from mpreg_lab.transport import websocket\n"
        "async def main():\n"
        "    listener = websocket.listen('ws://127.0.0.1:0', lambda _: None)\n"
        "    assert listener.url.rpartition(':')[2] != '0' and 'websockets' not in sys.modules\n"
        "    await listener.close()\n"
        "loops.run(main())"
    )
    subprocess.run([sys.executable, "-c", code], check=True, timeout=30)


# --- connections ----------------------------------------------------------------------------------------------------


@pytest.fixture
async def ends(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[tuple[Connection, Connection]]:
    monkeypatch.setattr(transport.WebSocketConnection, "max_frame_bytes", 1000)
    taken: asyncio.Queue[Connection] = asyncio.Queue()
    listener = transport.listen("ws://127.0.0.1:0", taken.put_nowait)
    end, other = await transport.connect(listener.url), await taken.get()
    end.max_frame_bytes = 2000
    yield end, other
    await end.close()
    await other.close()
    await listener.close()


async def test_a_frame_that_is_too_long_is_an_error_and_the_connection_stays_open(ends):
    _, other = ends
    with pytest.raises(UnserialisableResultError, match=r"1001 bytes exceed the limit for a message .*: 1000"):
        other.send(bytes(1001))
    other.send(bytes(1000))
    assert await take(ends[0], 1) == [bytes(1000)]


async def test_a_frame_that_exceeds_the_limit_of_the_receiver_closes_the_connection(ends):
    end, other = ends
    end.send(bytes(1500))
    with pytest.raises(ConnectionLostError, match="too big"):
        assert [frame async for frame in received(other)] == []
    with pytest.raises(ConnectionLostError, match="too big"):
        assert [frame async for frame in received(end)] == []


async def test_text_frames_arrive_as_str_and_binary_frames_as_bytes(ends):
    end, other = ends
    end.send("größer")
    end.send(b"\xff")
    assert await take(other, 2) == ["größer", b"\xff"]


async def test_pending_bytes_counts_unsent_data(ends):
    end, _ = ends
    assert end.pending_bytes == 0
    end.send(bytes(700))
    assert end.pending_bytes == 700
    end.abort()
    assert end.pending_bytes == 0


async def test_a_listener_without_clients_can_be_closed():
    listener = transport.listen("ws://127.0.0.1:0", lambda connection: None)

    await listener.close()

    with pytest.raises(ConnectError, match="nothing listens"):
        await transport.connect(listener.url)


async def test_closing_a_listener_disconnects_clients_during_their_handshake(monkeypatch):
    monkeypatch.setattr("mpreg_lab.transport.auth.OPEN_TIMEOUT_S", 1e6)
    monkeypatch.setattr("mpreg_lab.transport.websocket.OPEN_TIMEOUT_S", 1e6)
    listener = transport.listen("ws://127.0.0.1:0", lambda connection: None, token=TOKEN)
    tasks = asyncio.all_tasks()
    host, _, port = listener.url.removeprefix("ws://").rpartition(":")
    reader, writer = await asyncio.open_connection(host, int(port))
    while asyncio.all_tasks() == tasks:  # noqa: ASYNC110 - there is no event for an accepted connection
        await asyncio.sleep(0)

    await listener.close()

    assert await reader.read() == b""
    writer.close()
    await writer.wait_closed()


async def test_the_operating_system_checks_quiet_connections():
    accepted: asyncio.Queue[Connection] = asyncio.Queue()
    listener = transport.listen("ws://127.0.0.1:0", accepted.put_nowait)

    ends = await transport.connect(listener.url), await accepted.get()

    for end in ends:
        checked = end._websocket.transport.get_extra_info("socket")  # type: ignore[attr-defined]
        assert checked.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE) == 1
        # It would end the connection to a busy node on this machine, which does not read.
        if sys.platform == "linux":
            assert checked.getsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT) == 0
    for end in ends:
        await end.close()
    await listener.close()


async def test_a_connection_works_if_the_system_rejects_an_option_for_these_checks(monkeypatch):
    monkeypatch.setattr(socket, "TCP_KEEPINTVL", 9999, raising=False)
    accepted: asyncio.Queue[Connection] = asyncio.Queue()
    listener = transport.listen("ws://127.0.0.1:0", accepted.put_nowait)
    ends = await transport.connect(listener.url), await accepted.get()
    frames: asyncio.Queue[object] = asyncio.Queue()
    ends[1].receive(frames.put_nowait, lambda _: None)

    ends[0].send(b"hello")

    assert await frames.get() == b"hello"
    for end in ends:
        await end.close()
    await listener.close()


async def test_frames_for_a_broken_socket_are_dropped_without_warnings(caplog):
    accepted: asyncio.Queue[Connection] = asyncio.Queue()
    listener = transport.listen("ws://127.0.0.1:0", accepted.put_nowait, token=TOKEN)
    connection = await transport.connect(listener.url, token=TOKEN)

    connection.abort()
    for _ in range(20):
        connection.send(bytes(100_000))
    await connection.drained()

    await (await accepted.get()).close()
    await listener.close()
    assert [record.message for record in caplog.records if record.name == "asyncio"] == []
