"""A run continues while its client is disconnected. After that, the client receives the updates that it missed."""

from __future__ import annotations

import asyncio
import gc
import weakref
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from mpreg_lab import Client, LocalCluster, Ref, Step, Workflow
from mpreg_lab.client import reconnection
from mpreg_lab.client import session as line
from mpreg_lab.client.aio import AsyncClient
from mpreg_lab.errors import ConnectionLostError, RunCancelledError
from mpreg_lab.node.entry import client_runs
from mpreg_lab.types import StepName
from tests.cluster.launching import WAYS, launched
from tests.cluster.ledger import PATIENCE_S, Hanging, Ledger, first_hangs
from tests.cluster.relay import Relay
from tests.support.waiting import until

S = StepName("s")
NODES: dict[str, list[str]] = {"entry": [], "one": ["w"]}


@pytest.fixture
def ledger(tmp_path: Path) -> Ledger:
    return Ledger(tmp_path / "ledger")


@pytest.fixture(params=["memory", "ws"])
def cluster(request: pytest.FixtureRequest) -> Iterator[LocalCluster]:
    with LocalCluster(NODES, transport=request.param) as cluster:
        yield cluster


@pytest.fixture(params=WAYS)
def fragile(request: pytest.FixtureRequest) -> Iterator[LocalCluster]:
    with launched(NODES, request.param) as cluster:
        yield cluster


def chain() -> Workflow:
    """A step that hangs, and a step that depends on it."""
    return Workflow([Step("s", "work", resources="w"), Step("t", "echo", (Ref("s"),))])


def test_a_run_succeeds_though_its_client_was_disconnected_meanwhile(cluster, ledger):
    cluster.register(first_hangs(ledger), name="work", resources="w")
    run = cluster.submit(chain())
    until(lambda: ledger.starts == 1 and run.record.steps[S].status == "running")

    cluster.faults.cut("client", "entry")
    ledger.gate.touch()
    assert not run.join(0.2)
    cluster.faults.heal()
    run.wait(PATIENCE_S)

    assert (run.results, ledger.starts) == ({"t": 1}, 1)
    assert [(step.status, step.attempts) for step in run.record.steps.values()] == [("done", 1), ("done", 1)]
    assert run["s"] == 1  # Fetched from its node over the new connection.


def test_the_client_reconnects_again_if_its_new_connection_ends_at_once(cluster, ledger, monkeypatch):
    check = line._check_greeting
    ended: list[line._Contact] = []

    async def check_and_end(contact: line._Contact) -> None:
        await check(contact)
        if not ended:
            ended.append(contact)
            contact.peer.abort()
            await contact.peer.close()

    cluster.register(first_hangs(ledger), name="work", resources="w")
    run = cluster.submit(chain())
    until(lambda: ledger.starts == 1)
    monkeypatch.setattr(line, "_check_greeting", check_and_end)

    cluster.faults.cut("client", "entry")
    cluster.faults.heal()
    until(lambda: bool(ended))
    ledger.gate.touch()
    run.wait(PATIENCE_S)

    assert run.results == {"t": 1}


def test_many_runs_survive_repeated_disconnections_and_no_step_starts_twice(cluster, ledger):
    def work(i: int, start=ledger.start) -> int:
        start()
        return i

    cluster.register(work, resources="w")
    runs = []
    for i in range(300):
        runs.append(cluster.submit(Workflow([Step("s", "work", (i,)), Step("t", "echo", (Ref("s"),))])))
        if i % 10 == 9:
            cluster.faults.cut("client", "entry")
            cluster.faults.heal()

    assert [run.wait(PATIENCE_S).results for run in runs] == [{"t": i} for i in range(300)]
    assert ledger.starts == 300


def test_a_submit_that_did_not_reach_the_node_is_sent_again(cluster, ledger):
    cluster.register(ledger.start, name="work", resources="w")
    cluster.call("echo", 1)

    cluster.faults.cut("client", "entry", silent=True)
    run = cluster.submit(chain())
    cluster.faults.heal()
    run.wait(PATIENCE_S)

    assert (run.results, ledger.starts) == ({"t": 1}, 1)


def test_a_run_is_kept_until_the_node_has_received_the_one_that_uses_its_results(cluster, ledger):
    cluster.register(ledger.start, name="work", resources="w")
    first = cluster.run(Workflow([Step("s", "work")]))
    released = weakref.ref(first)

    cluster.faults.cut("client", "entry", silent=True)
    run = cluster.submit(Workflow([Step("t", "echo", (first.ref("s"),))]))
    del first
    gc.collect()
    assert released() is not None
    cluster.faults.heal()
    run.wait(PATIENCE_S)

    gc.collect()
    assert (run.results, ledger.starts, released()) == ({"t": 1}, 1, None)


def test_a_run_that_is_submitted_while_its_client_leaves_the_node_begins_on_another_connection(cluster, monkeypatch):
    is_current: Callable[[set[str]], bool] = cluster._registry.is_current

    def leave_first(names: set[str], **_: bool) -> bool:
        cluster._loop.call(cluster._aio.leave())
        return is_current(names)

    monkeypatch.setattr(cluster._registry, "is_current", leave_first)

    assert cluster.run(Workflow([Step("s", "echo", (1,))])).results == {"s": 1}
    assert cluster.call("echo", 2) == 2


def test_a_cancellation_is_sent_again_after_reconnecting(cluster):
    hanging = Hanging()
    cluster.register(hanging.hang, resources="w")
    run = cluster.submit(Workflow([Step("s", "hang")]))
    assert hanging.begun.wait(PATIENCE_S)

    cluster.faults.cut("client", "entry")
    run.cancel()
    assert not run.join(0.1)
    cluster.faults.heal()

    with pytest.raises(RunCancelledError):
        run.wait(PATIENCE_S)
    assert hanging.cancelled.wait(PATIENCE_S)


def test_a_run_whose_client_does_not_come_back_is_cancelled(cluster, monkeypatch):
    monkeypatch.setattr(client_runs, "KEEP_S", 0.0)  # The node gives up first. The client cannot see that.
    monkeypatch.setattr(reconnection, "PATIENCE_S", 0.1)
    hanging = Hanging()
    cluster.register(hanging.hang, resources="w")
    run = cluster.submit(Workflow([Step("s", "hang"), Step("t", "echo", (Ref("s"),))]))
    assert hanging.begun.wait(PATIENCE_S)
    until(lambda: run.record.steps[S].status == "running")

    cluster.faults.cut("client", "entry")

    assert hanging.cancelled.wait(PATIENCE_S)
    with pytest.raises(ConnectionLostError) as caught:
        run.wait(PATIENCE_S)
    assert str(caught.value) == (
        "the connection to the cluster was lost, and reconnecting failed: the link from client to entry is cut. "
        "These steps may or may not have run: 's', 't'"  # The client cannot know how far the run has come.
    )
    assert {name: str(step.status) for name, step in run.record.steps.items()} == {"s": "failed", "t": "failed"}
    assert run.errors == {"s": caught.value, "t": caught.value}
    assert run.record.duration_s is not None
    with pytest.raises(ConnectionLostError):
        run["s"]


def test_the_client_gets_an_error_if_it_reconnects_after_the_node_gave_up_its_run(cluster, ledger, monkeypatch):
    monkeypatch.setattr(client_runs, "KEEP_S", 0.0)
    cluster.register(first_hangs(ledger), name="work", resources="w")
    run = cluster.submit(chain())
    until(lambda: ledger.starts == 1)

    cluster.faults.cut("client", "entry")
    cluster.faults.heal()

    with pytest.raises(ConnectionLostError, match="because the client was disconnected for too long"):
        run.wait(PATIENCE_S)
    ledger.gate.touch()


@pytest.mark.parametrize("fragile", ["memory", "ws"], indirect=True)
@pytest.mark.parametrize("retries", [0, 3])
def test_a_run_is_lost_with_the_node_that_coordinates_it_and_nothing_is_started_again(fragile, ledger, retries):
    """Only the dead node knew how often each step had started, so another start could be one too many."""
    fragile.register(first_hangs(ledger), name="work", resources="w")
    run = fragile.submit(Workflow([Step("s", "work", retries=retries)]))
    until(lambda: ledger.starts == 1 and run.record.steps[S].status == "running")

    fragile.kill("entry")

    with pytest.raises(ConnectionLostError) as caught:
        run.wait(PATIENCE_S)
    assert str(caught.value) == (
        "the node that coordinated the run has ended. These steps may or may not have run: 's'"
    )
    ledger.gate.touch()
    assert fragile.call("work") == 2  # The second start, not the third. This call used the other node.


def test_with_processes_the_death_of_a_node_does_not_affect_runs_on_other_nodes(ledger):
    """The node that coordinates the runs is in this process and executes no steps."""
    with LocalCluster(NODES, processes=True) as cluster:
        cluster.register(first_hangs(ledger), name="work", resources="w")
        run = cluster.submit(Workflow([Step("s", "work")]))
        until(lambda: ledger.starts == 1)

        cluster.kill("entry")
        ledger.gate.touch()

        assert run.wait(PATIENCE_S)["s"] == 1


@pytest.mark.parametrize("processes", [False, True], ids=["in process", "processes"])
def test_a_client_of_a_cluster_started_elsewhere_reconnects(ledger, processes):
    with (
        LocalCluster(NODES, processes=processes) as cluster,
        Relay(cluster.url) as relay,
        Client(relay.url, token=cluster.token) as client,
    ):
        cluster.register(first_hangs(ledger), name="work", resources="w")
        run = client.submit(chain())
        until(lambda: ledger.starts == 1 and run.record.steps[S].status == "running")

        relay.cut(stay=True)
        ledger.gate.touch()
        until(lambda: relay.taken >= 3)
        assert not run.done
        relay.heal()
        run.wait(PATIENCE_S)

        assert (run.results, run["s"], ledger.starts) == ({"t": 1}, 1, 1)
        assert client.call("echo", 2) == 2


def test_a_client_notices_that_its_node_was_restarted_and_its_run_is_lost(ledger):
    with (
        LocalCluster(NODES, processes=True) as cluster,
        Relay(cluster.nodes["entry"].url) as relay,
        Client(relay.url, token=cluster.token) as client,
    ):
        cluster.register(first_hangs(ledger), name="work", resources="w")
        run = client.submit(Workflow([Step("s", "work", retries=5)]))
        until(lambda: ledger.starts == 1)

        relay.cut(stay=True)
        cluster.kill("entry")
        cluster.restart("entry")
        relay.target(cluster.nodes["entry"].url)
        relay.heal()

        with pytest.raises(ConnectionLostError, match="the node that coordinated the run has ended"):
            run.wait(PATIENCE_S)
        ledger.gate.touch()
        assert client.call("work") == 2


def test_duplicate_and_reordered_updates_count_once(cluster, ledger):
    def work(i: int, start=ledger.start) -> int:
        start()
        return i

    cluster.register(work, resources="w")
    cluster.faults.seed(3)
    cluster.faults.duplicate("client", "entry", 0.5)
    cluster.faults.reorder("client", "entry", 0.3, by_s=0.01)
    ends: list[int] = []

    for i in range(20):
        run = cluster.submit(Workflow([Step("s", "work", (i,)), Step("t", "echo", (Ref("s"),))]))
        run.on_end(lambda i=i: ends.append(i))
        assert run.wait(PATIENCE_S).results == {"t": i}
        assert repr(run.record) == "RunRecord(2 steps: 2 done)"

    until(lambda: len(ends) >= 20)  # Callbacks are called after `wait` has returned.
    assert (sorted(ends), ledger.starts) == (list(range(20)), 20)


async def test_results_of_an_earlier_run_can_be_fetched_over_a_new_connection():
    with LocalCluster(NODES) as cluster, Relay(cluster.url) as relay:
        async with AsyncClient(relay.url, token=cluster.token) as client:
            run = await client.run(Workflow([Step("s", "echo", (1,)), Step("t", "echo", (Ref("s"),))]))
            await asyncio.to_thread(relay.cut)
            assert await asyncio.to_thread(run.__getitem__, "s") == 1
