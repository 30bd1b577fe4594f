"""What an address means, and what the error says if no node is there."""

import asyncio

import pytest

from mpreg_lab.errors import ConnectError
from mpreg_lab.notebook.connecting import _may_get_token
from mpreg_lab.transport import auth, websocket


def test_an_encrypted_address_without_a_port_has_port_443():
    assert websocket._address("wss://lab.example", ConnectError) == ("lab.example", 443, True)
    assert websocket._address("wss://lab.example/mpreg", ConnectError) == ("lab.example", 443, True)
    assert websocket._address("wss://lab.example:9001", ConnectError) == ("lab.example", 9001, True)
    assert auth._plain("wss://lab.example") == auth._plain("wss://lab.example:443")
    assert _may_get_token("wss://lab.example")
    with pytest.raises(ConnectError, match="host:port"):
        websocket._address("ws://lab.example", ConnectError)


@pytest.mark.parametrize(
    ("status", "kind", "body", "expected"),
    [
        (200, "text/html", "<!doctype html>" + "<p>text</p>\n" * 5000, "a web page answers there (status 200)"),
        (404, "text/html; charset=utf-8", "Not here", "a web page answers there (status 404)"),
        (502, "text/html", "<html>Bad Gateway</html>", "the node behind it"),
        (200, "application/json", "[" + "1,\n" * 20_000 + "1]", "status 200: [1, 1,"),
        (403, "text/plain", auth.WRONG_HOST, "If a proxy is in between"),
    ],
    ids=["page", "missing page", "proxy", "data", "host"],
)
async def test_a_web_server_at_the_port_gives_a_short_error(status, kind, body, expected):
    async def answer(reader, writer):
        await reader.readuntil(b"\r\n\r\n")
        writer.write(
            f"HTTP/1.1 {status} X\r\nContent-Type: {kind}\r\nContent-Length: {len(body)}\r\n\r\n{body}".encode()
        )
        writer.close()

    async with await asyncio.start_server(answer, "127.0.0.1", 0) as server:
        with pytest.raises(ConnectError) as caught:
            await websocket.connect(f"ws://127.0.0.1:{server.sockets[0].getsockname()[1]}")

    assert expected in str(caught.value)
    assert len(str(caught.value)) < 300
