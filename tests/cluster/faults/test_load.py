"""Many concurrent calls, large values next to small ones, full queues, and clients that do not read."""

from __future__ import annotations

import asyncio
import threading
import time
from collections import Counter
from collections.abc import AsyncIterator
from typing import Any

import numpy as np
import pytest

from mpreg_lab import AsyncClient, LocalCluster, Step, Workflow
from mpreg_lab.client import aio
from mpreg_lab.errors import ConnectError, ConnectionLostError, OverloadedError
from mpreg_lab.node.entry import client_runs
from mpreg_lab.node.execution import executor
from mpreg_lab.transport import peer, websocket
from mpreg_lab.transport.base import Connection
from mpreg_lab.types import NodeName

CLIENTS = 8
CALLS = 10_000
BIG = np.arange(3_000_000.0)


@pytest.fixture
async def cluster() -> AsyncIterator[LocalCluster]:
    cluster = await asyncio.to_thread(LocalCluster, 1, transport="ws", slots=2)
    yield cluster
    await asyncio.to_thread(cluster.stop)


class Gate:
    """A function that blocks until `open` is set."""

    def __init__(self, cluster: LocalCluster) -> None:
        self.begun = threading.Event()
        self.open = threading.Event()
        cluster.register(self.wait, name="wait")

    def wait(self) -> str:
        self.begun.set()
        assert self.open.wait(30)
        return "waited"


@pytest.mark.weekly
async def test_of_10_000_calls_at_once_none_is_lost_swapped_or_doubled(cluster):
    started: Counter[int] = Counter()

    def note(number: int) -> int:
        started[number] += 1
        return -number

    cluster.register(note)
    clients = [await AsyncClient(cluster.url, token=cluster.token).connect() for _ in range(CLIENTS)]
    calls = [clients[number % CLIENTS].call("note", number) for number in range(CALLS)]

    answers = await asyncio.gather(*calls)

    assert answers == [-number for number in range(CALLS)]
    assert started == Counter(range(CALLS))
    for client in clients:
        await client.close()


async def test_small_calls_are_answered_while_a_big_value_is_on_its_way(cluster):
    ended: list[str] = []

    async def same(value: Any) -> Any:  # On a thread, the small call could wait for a processor until both have ended.
        return value

    cluster.register(same)

    async def call(name: str, value: Any) -> Any:
        back = await client.call("same", value)
        ended.append(name)
        return back

    async with AsyncClient(cluster.url, token=cluster.token) as client:
        big = asyncio.ensure_future(call("big", BIG))
        await asyncio.sleep(0)
        assert await call("small", 1) == 1
        assert np.array_equal(await big, BIG)
    assert ended == ["small", "big"]


async def test_big_values_of_many_calls_are_not_swapped(cluster):
    async with AsyncClient(cluster.url, token=cluster.token) as client:
        arrays = [np.full(700_000, float(number)) for number in range(8)]
        back = await asyncio.gather(*(client.call("echo", array) for array in arrays))
    assert all(map(np.array_equal, back, arrays))


@pytest.mark.weekly
async def test_a_client_that_does_not_read_is_disconnected_and_others_are_not_affected(cluster, monkeypatch):
    monkeypatch.setattr(peer, "_STALLED_BYTES", 1_000_000)
    monkeypatch.setattr(peer, "_STALLED_S", 0.2)
    monkeypatch.setattr(client_runs, "KEEP_S", 0.2)
    cut = threading.Event()

    async def until_cut() -> None:
        try:
            await asyncio.Event().wait()
        finally:
            cut.set()

    cluster.register(until_cut)
    cluster.register(lambda: BIG, name="big")
    connection = await websocket.connect(cluster.url, token=cluster.token)
    connection._websocket.transport.pause_reading()  # type: ignore[attr-defined]
    async with AsyncClient.over(connection) as stuck, AsyncClient(cluster.url, token=cluster.token) as other:
        runs = [await stuck.submit(Workflow([Step("s", function)])) for function in ("until_cut", "big")]
        while not cut.is_set():
            assert await other.call("echo", 1) == 1
        connection.abort()
        for run in runs:
            with pytest.raises(ConnectionLostError):
                await run


# --- full queues ----------------------------------------------------------------------------------------------------


async def test_an_overloaded_node_rejects_runs_and_accepts_them_again_later(cluster, monkeypatch):
    monkeypatch.setattr(executor, "MAX_CHAINS", 2)
    gate = Gate(cluster)
    async with AsyncClient(cluster.url, token=cluster.token) as client:
        waiting = [asyncio.ensure_future(client.call("wait")) for _ in range(2)]
        await asyncio.to_thread(gate.begun.wait, 10)
        await client.describe()
        with pytest.raises(
            OverloadedError, match=r"node 'node-1' accepts no more calls: .* the limit is 2\. Call again"
        ):
            await client.call("echo", 1)
        gate.open.set()
        assert await asyncio.gather(*waiting) == ["waited", "waited"]
        assert await client.call("echo", 1) == 1


async def test_a_client_with_too_many_runs_gets_an_error(cluster, monkeypatch):
    monkeypatch.setattr(aio, "MAX_RUNS", 2)
    gate = Gate(cluster)
    async with AsyncClient(cluster.url, token=cluster.token) as client:
        waiting = [asyncio.ensure_future(client.call("wait")) for _ in range(2)]
        await asyncio.to_thread(gate.begun.wait, 10)
        with pytest.raises(OverloadedError, match=r"this client has 2 runs in progress, the maximum is 2\. Wait"):
            await client.call("echo", 1)
        gate.open.set()
        assert await asyncio.gather(*waiting) == ["waited", "waited"]
        assert await client.call("echo", 1) == 1


async def test_a_client_with_too_much_unsent_data_gets_an_error(cluster, monkeypatch):
    monkeypatch.setattr(aio, "MAX_UNSENT_BYTES", 10_000_000)
    async with AsyncClient(cluster.url, token=cluster.token) as client:
        first = await client.submit(Workflow([Step("s", "echo", (BIG,))]))
        with pytest.raises(OverloadedError, match=r"\d+ bytes wait to be sent by this client, the maximum is 10000000"):
            await client.submit(Workflow([Step("s", "echo", (BIG,))]))
        await first


def test_a_step_waits_for_a_connection_that_a_busy_machine_opens_too_late(monkeypatch: pytest.MonkeyPatch):
    connect = websocket.connect
    late: list[str] = []

    async def connect_late(url: str, **options: Any) -> Connection:
        if url == pair.nodes[NodeName("b")].url and len(late) < 2:
            late.append(url)
            raise ConnectError("no answer in 2 s") from TimeoutError()
        return await connect(url, **options)

    with LocalCluster({"a": [], "b": []}, transport="ws") as pair:
        monkeypatch.setattr(websocket, "connect", connect_late)

        assert pair.run(Workflow([Step("s", "echo", (1,), node="b")])).results == {"s": 1}
    assert len(late) == 2


@pytest.mark.weekly
def test_nodes_of_one_process_do_not_suspect_each_other_while_their_loop_is_busy():
    with LocalCluster(5, transport="ws") as cluster:
        ended = threading.Event()
        cluster.register(ended.wait, name="wait")
        run = cluster.submit(Workflow([Step("s", "wait")]))

        async def work() -> None:
            for _ in range(50):  # Each heartbeat needs several turns of the loop, and takes longer than a probe.
                time.sleep(0.08)  # noqa: ASYNC251 - it blocks the loop on purpose
                await asyncio.sleep(0)

        cluster._loop.call(work())
        ended.set()

        assert run.wait().record.faults == ()
