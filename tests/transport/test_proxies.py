"""The proxy of the environment, and the TLS context that connections share."""

import asyncio
import os
import ssl
import traceback

import pytest
import trustme
from websockets.asyncio.server import serve

from mpreg_lab import AsyncClient, LocalCluster, Tls
from mpreg_lab.errors import ConnectError
from mpreg_lab.transport import websocket
from mpreg_lab.transport.proxies import is_this_machine
from mpreg_lab.transport.tls import client_context
from tests.cluster.relay import Relay

FAR = "node.invalid"
"""Only the proxy of these tests sees this name."""


class Proxy:
    """Answers each CONNECT with `status`, and leads it to the same port on this machine."""

    def __init__(self):
        self.status, self.asked = "200 OK", []

    async def take(self, reader, writer):
        self.asked.append((await reader.readuntil(b"\r\n\r\n")).split()[1].decode())
        writer.write(f"HTTP/1.1 {self.status}\r\nContent-Length: 0\r\n\r\n".encode())
        if self.status == "200 OK":
            there, back = await asyncio.open_connection("127.0.0.1", int(self.asked[-1].rpartition(":")[2]))
            await asyncio.gather(pass_on(reader, back), pass_on(there, writer), return_exceptions=True)
        writer.close()


async def pass_on(reader, writer):
    try:
        while some := await reader.read(65536):
            writer.write(some)
    finally:
        writer.close()


@pytest.fixture
async def proxy(monkeypatch):
    for name in [name for name in os.environ if name.lower().endswith("_proxy")]:
        monkeypatch.delenv(name)
    proxy = Proxy()
    async with await asyncio.start_server(proxy.take, "127.0.0.1", 0) as server:
        monkeypatch.setenv("HTTPS_PROXY", f"http://me:s3cret@127.0.0.1:{server.sockets[0].getsockname()[1]}")
        yield proxy


async def test_another_machine_is_reached_through_the_proxy(proxy):
    authority, theirs, ours = trustme.CA(), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), ssl.create_default_context()
    authority.issue_cert(FAR).configure_cert(theirs)
    authority.configure_trust(ours)

    async def double(connection):
        async for frame in connection:
            await connection.send(2 * frame)

    async with serve(double, "127.0.0.1", 0, ssl=theirs) as server:
        address, frames = f"{FAR}:{server.sockets[0].getsockname()[1]}", asyncio.Queue()
        connection = await websocket.connect(f"wss://{address}", tls=ours)
        connection.receive(frames.put_nowait, lambda _: None)
        connection.send(b"ab")
        assert (await frames.get(), proxy.asked) == (b"abab", [address])
        await connection.close()

        with pytest.raises(ConnectError, match=r"proxy of HTTPS_PROXY: its certificate is not signed"):
            await websocket.connect(f"wss://{address}")


async def test_a_node_on_this_machine_is_reached_directly(proxy):
    with LocalCluster(1) as cluster, Relay(cluster.url) as relay:
        for url in (cluster.url, relay.url.replace("127.0.0.1", "localhost")):
            async with AsyncClient(url, token=cluster.token) as client:
                assert await client.call("echo", 1) == 1

    assert proxy.asked == []
    assert all(map(is_this_machine, ["127.0.0.2", "::1", "lab.localhost"]))
    assert not any(map(is_this_machine, ["192.0.2.1", "127.example", "localhost.example"]))


async def test_no_proxy_names_the_hosts_that_are_reached_directly(proxy, monkeypatch):
    assert websocket._proxy_for(f"wss://{FAR}") is not None
    monkeypatch.setenv("NO_PROXY", FAR)
    assert websocket._proxy_for(f"wss://{FAR}") is None


@pytest.mark.parametrize(
    ("address", "told"),
    [
        (None, f"HTTP 407. To connect directly, add {FAR} to NO_PROXY"),
        ("http://me:s3cret@127.0.0.1:1", "nothing listens at the address of the proxy"),
        ("me:s3cret@127.0.0.1:1", "is invalid"),
        ("http://me:s3cret", "is invalid"),
    ],
)
async def test_an_error_of_the_proxy_names_its_variable_but_not_its_password(proxy, monkeypatch, address, told):
    proxy.status = "407 Proxy Authentication Required"
    if address is not None:
        monkeypatch.setenv("HTTPS_PROXY", address)

    with pytest.raises(ConnectError, match=f"the proxy of HTTPS_PROXY.*{told}") as caught:
        await websocket.connect(f"wss://{FAR}")

    assert "s3cret" not in "".join(traceback.format_exception(caught.value))


def test_connections_share_a_context_until_its_authorities_change(tmp_path):
    file = tmp_path / "ca.pem"
    file.write_bytes(trustme.CA().cert_pem.bytes())
    first = client_context(Tls(ca=file))
    assert client_context(Tls(ca=file)) is first
    assert client_context(None) is client_context(Tls()) is not first

    file.write_bytes(file.read_bytes() + trustme.CA().cert_pem.bytes())

    assert len(client_context(Tls(ca=file)).get_ca_certs()) == 2
