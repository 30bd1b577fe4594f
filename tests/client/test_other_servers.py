"""Clients, nodes and commands that connect to a server of another project."""

from __future__ import annotations

import asyncio
import json
import logging
from collections.abc import Callable, Iterator
from typing import Any

import pytest
from websockets.asyncio.server import Server, ServerConnection, serve

from mpreg_lab import Client, LocalCluster, Step, Workflow
from mpreg_lab.cli import main
from mpreg_lab.client import reconnection
from mpreg_lab.errors import ConnectError, MpregError
from mpreg_lab.support.loop_thread import LoopThread
from mpreg_lab.transport import websocket
from mpreg_lab.transport.base import Connection
from mpreg_lab.types import StepName
from tests.cluster.relay import Relay
from tests.support.waiting import until


class OtherServer:
    """Replies to each frame with an error, as MPREG servers do, or returns it, or closes each connection at once."""

    def __init__(self) -> None:
        self.connections = 0
        self.frames = 0
        self.ends_connections = False
        self.returns_frames = False
        self._loop = LoopThread("other server")
        self._server = self._loop.call(self._start())
        self.url = f"ws://127.0.0.1:{self._server.sockets[0].getsockname()[1]}"

    def stop(self) -> None:
        """Stop the server and close its connections."""
        self._loop.call(self._end())
        self._loop.stop()

    async def _start(self) -> Server:
        logger = logging.getLogger("other server")
        logger.addHandler(logging.NullHandler())
        logger.propagate = False
        return await serve(self._serve, "127.0.0.1", 0, logger=logger)

    async def _end(self) -> None:
        self._server.close()
        await self._server.wait_closed()

    async def _serve(self, connection: ServerConnection) -> None:
        self.connections += 1
        if self.ends_connections:
            return
        async for frame in connection:
            self.frames += 1
            if self.returns_frames:
                await connection.send(frame)
                continue
            error = {"code": 1004, "message": "Invalid RPC request role: None", "details": None}
            await connection.send(json.dumps({"r": None, "error": error, "u": "unknown"}))


@pytest.fixture
def other() -> Iterator[OtherServer]:
    server = OtherServer()
    yield server
    server.stop()


@pytest.mark.parametrize("returns_frames", [False, True])
def test_a_client_sends_one_frame_and_reports_what_the_server_is(other, returns_frames):
    other.returns_frames = returns_frames
    uses: dict[str, Callable[[], object]] = {
        "Client": lambda: Client(other.url),
        "Client with a token": lambda: Client(other.url, token="t"),
        "connect_async": lambda: asyncio.run(Client.connect_async(other.url)),
    }
    for name, use in uses.items():
        other.frames = other.connections = 0
        with pytest.raises(ConnectError) as caught:
            use()
        assert "is not a node of mpreg_lab. To use an MPREG server: LocalCluster(" in str(caught.value), name
        assert (other.connections, other.frames) == (1, 1), name


def test_a_connection_that_the_server_closes_at_once_is_an_error(other):
    other.ends_connections = True
    with pytest.raises(ConnectError, match=r"closed the connection without an answer. Is it a node of mpreg_lab\?"):
        Client(other.url)
    assert other.connections == 1


def test_a_client_tries_again_if_a_busy_node_closes_its_connection_unanswered(monkeypatch: pytest.MonkeyPatch):
    connect = websocket.connect
    closed: list[bytes] = []

    async def end(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        closed.append(await reader.readline())
        writer.close()

    async def connect_late(url: str, **options: Any) -> Connection:
        if len(closed) < 3:
            async with await asyncio.start_server(end, "127.0.0.1", 0) as server:
                return await connect(f"ws://127.0.0.1:{server.sockets[0].getsockname()[1]}", **options)
        return await connect(url, **options)

    with LocalCluster(1) as cluster:
        monkeypatch.setattr(websocket, "connect", connect_late)
        with Client(cluster.url) as client:
            assert client.call("echo", 1) == 1
    assert len(closed) == 3


def test_commands_report_what_the_server_is_and_exit(other, capsys):
    for words in (["status"], ["node", "--name", "n", "--join"]):
        other.frames = 0
        assert main([*words, other.url]) == 1, words
        assert "is not a node of mpreg_lab" in capsys.readouterr().err, words
        assert other.frames == 1, words


def test_a_cluster_that_joins_such_a_server_does_not_reply_to_its_errors(other):
    with LocalCluster(1, token=None) as cluster:
        with pytest.raises(MpregError, match=r"rejected the connection|does not use the protocol"):
            cluster.join(other.url)
        assert other.frames <= 3  # the question for its name, the HELLO, and the gossip with the list of nodes


def test_the_client_waits_longer_between_attempts_if_a_server_closes_each_connection(other, monkeypatch):
    monkeypatch.setattr(reconnection, "PATIENCE_S", 1.0)
    with LocalCluster(1) as cluster, Relay(cluster.url) as relay, Client(relay.url, token=cluster.token) as client:
        cluster.register(asyncio.sleep, name="sleep")
        run = client.submit(Workflow([Step("s", "sleep", (60,))]))
        until(lambda: run.record.steps[StepName("s")].status == "running")
        other.ends_connections = True
        relay.target(other.url)
        relay.cut()
        with pytest.raises(MpregError, match="reconnecting failed"):
            run.wait(30)
    assert other.connections < 12
