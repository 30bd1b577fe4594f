"""cluster.call: a call that is not part of a run, on nodes of the same process and of others."""

from __future__ import annotations

import asyncio
import threading
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from mpreg_lab import LocalCluster, Step, Workflow, current_step
from mpreg_lab.cluster.inprocess import InProcessHandle
from mpreg_lab.errors import ConnectionLostError, MpregError, NodeLostError, RunCancelledError
from mpreg_lab.node.entry.entry_run import EntryRun
from mpreg_lab.node.entry.single_calls import SingleCalls
from tests.cluster.launching import WAYS_TO_START_OFTEN, launched
from tests.cluster.ledger import PATIENCE_S, Ledger, first_hangs
from tests.support.waiting import until

NODES: dict[str, list[str]] = {"entry": [], "one": ["w"]}


@pytest.fixture(scope="module", params=["memory", "processes"])
def cluster(request: pytest.FixtureRequest) -> Iterator[LocalCluster]:
    with launched(NODES, request.param) as cluster:
        yield cluster


@pytest.fixture(params=WAYS_TO_START_OFTEN)
def fragile(request: pytest.FixtureRequest) -> Iterator[LocalCluster]:
    with launched(NODES, request.param) as cluster:
        yield cluster


@pytest.fixture
def started(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """The functions that nodes have called without a run."""
    names: list[str] = []
    start = SingleCalls.start

    def note(calls, call):
        began = start(calls, call)
        names.extend([call.step.function] if began else [])
        return began

    monkeypatch.setattr(SingleCalls, "start", note)
    return names


def test_a_call_needs_no_run(cluster, started):
    # While another message is on its way to the node, a call is a run.
    until(lambda: cluster.call("echo", 1) == 1 and bool(started))
    started.clear()
    until(lambda: asyncio.run(cluster.call_async("echo", value=[2])) == [2] and bool(started))


def test_a_call_waits_for_a_free_slot_as_a_run(cluster, tmp_path):
    ledger = Ledger(tmp_path / "ledger")
    begin = ledger.start

    def wait(path: str) -> str:
        begin()
        while not Path(path).exists():
            time.sleep(0.01)
        return path

    cluster.register(wait)
    slots = sum(member.slots for member in cluster.nodes.values())
    path = tmp_path / "go"
    calls = [threading.Thread(target=cluster.call, args=("wait", str(path))) for _ in range(slots + 2)]
    for call in calls:
        call.start()
    until(lambda: ledger.starts == slots)

    path.touch()
    for call in calls:
        call.join(PATIENCE_S)

    assert ledger.starts == slots + 2


def test_a_large_result_of_a_call_is_fetched(cluster):
    cluster.register(lambda size: b"x" * size, name="make")
    assert cluster.call("make", 1_000_000) == b"x" * 1_000_000


def test_each_call_has_a_key_of_its_own(cluster):
    cluster.register(lambda: current_step().key, name="key")
    assert len({cluster.call("key") for _ in range(20)}) == 20


def test_a_cancelled_call_stops_its_async_function(cluster, tmp_path):
    ledger = Ledger(tmp_path / "ledger")
    begin = ledger.start

    async def hang() -> None:
        begin()
        try:
            await asyncio.sleep(PATIENCE_S)
        finally:
            begin()

    async def cancel() -> None:
        calling = asyncio.create_task(cluster.call_async("hang"))
        await asyncio.to_thread(until, lambda: ledger.starts == 1)
        calling.cancel()
        with pytest.raises(asyncio.CancelledError):
            await calling

    cluster.register(hang)
    asyncio.run(cancel())
    until(lambda: ledger.starts == 2)


def test_nodes_keep_nothing_of_a_call(cluster):
    cluster.call("echo", "x" * 100_000)
    nodes = [entry.node for entry in cluster._launcher.entries if isinstance(entry, InProcessHandle)]
    assert nodes
    until(lambda: not any(node.runs._single._calls or node.calls.values or node.calls._origins for node in nodes))


def test_a_call_ends_when_its_node_is_killed(fragile, tmp_path):
    ledger = Ledger(tmp_path / "ledger")
    fragile.register(first_hangs(ledger), name="hang", resources="w")
    errors: list[MpregError] = []

    def call() -> None:
        with pytest.raises(NodeLostError) as caught:
            fragile.call("hang")
        errors.append(caught.value)

    calling = threading.Thread(target=call)
    calling.start()
    until(lambda: ledger.starts == 1)
    fragile.kill("one")
    calling.join(PATIENCE_S)
    ledger.gate.touch()

    assert str(errors[0]).startswith("node 'one' was lost with step 'hang' in progress (attempt 1): ")
    assert ledger.starts == 1


def test_a_call_ends_when_the_cluster_is_stopped(fragile, tmp_path):
    ledger = Ledger(tmp_path / "ledger")
    begin = ledger.start

    async def hang() -> None:
        begin()
        await asyncio.sleep(PATIENCE_S)

    fragile.register(hang)
    errors: list[BaseException] = []

    def call() -> None:
        with pytest.raises((ConnectionLostError, RunCancelledError)) as caught:
            fragile.call("hang")
        errors.append(caught.value)

    calling = threading.Thread(target=call)
    calling.start()
    until(lambda: ledger.starts == 1)
    fragile.stop()
    calling.join(PATIENCE_S)

    assert errors


def test_runs_that_wait_for_a_slot_come_before_calls(cluster, started, tmp_path, monkeypatch):
    ledger, start_run = Ledger(tmp_path / "ledger"), EntryRun.start
    begin, gate = ledger.start, ledger.gate

    def nap(waits: bool) -> None:
        begin()
        while waits and not gate.exists():
            time.sleep(0.01)

    cluster.register(nap)
    slots = sum(member.slots for member in cluster.nodes.values())
    run = cluster.submit(Workflow([Step(f"s{i}", "nap", (True,)) for i in range(slots + 1)]))
    run.on_change(lambda _: None)
    until(lambda: ledger.starts == slots)
    # The steps end when the call has become a run.
    monkeypatch.setattr(EntryRun, "start", lambda *args: (start_run(*args), gate.touch()))
    cluster.call("nap", False)
    gate.touch()

    assert "nap" not in started
    run.wait()
