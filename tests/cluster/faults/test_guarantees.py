"""The guarantees in docs/reference/faults.md. Each start of a function appends a line to a file, to be counted."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from mpreg_lab import LocalCluster, Ref, Step, Workflow
from mpreg_lab.client.aio import AsyncClient
from mpreg_lab.errors import (
    ConnectError,
    MpregError,
    NodeLostError,
    RoutingError,
    RunCancelledError,
    RunFailedError,
    RunTimeoutError,
    StepTimeoutError,
)
from mpreg_lab.testing.faults import Action, Cut, Heal
from mpreg_lab.transport import websocket
from mpreg_lab.transport.base import Connection, MemoryConnection
from tests.cluster.launching import WAYS_TO_START_OFTEN, launched
from tests.cluster.ledger import PATIENCE_S, Ledger, first_hangs
from tests.cluster.timeouts import postpone_timeouts
from tests.support.waiting import until


@pytest.fixture
def ledger(tmp_path: Path) -> Ledger:
    return Ledger(tmp_path / "ledger")


NODES: dict[str, list[str]] = {"entry": [], "one": ["w"], "two": ["w"]}


@pytest.fixture(scope="module", params=["memory", pytest.param("ws", marks=pytest.mark.weekly)])
def shared(request: pytest.FixtureRequest) -> Iterator[LocalCluster]:
    with LocalCluster(NODES, transport=request.param) as cluster:
        yield cluster


@pytest.fixture(params=WAYS_TO_START_OFTEN)
def fragile(request: pytest.FixtureRequest) -> Iterator[LocalCluster]:
    """A cluster whose nodes a test may kill."""
    with launched(NODES, request.param) as cluster:
        yield cluster


def late(cluster: LocalCluster) -> int:
    """The number of late results that the nodes have discarded."""
    return sum(node.late for node in cluster.status().nodes)


def one(function: str, **options) -> Workflow:
    return Workflow([Step("s", function, **options)])


def failure(cluster: LocalCluster, workflow: Workflow) -> Exception | None:
    """Run a workflow, and return the exception that it raises."""
    try:
        cluster.run(workflow)
    except MpregError as error:
        return error
    return None


# --- a node is killed while it runs a step --------------------------------------------------------------------------


def test_without_retries_a_step_starts_at_most_once(fragile, ledger):
    fragile.register(first_hangs(ledger), name="work", resources="w")
    run = fragile.submit(one("work", node="one"))
    until(lambda: ledger.starts == 1)

    fragile.kill("one")

    with pytest.raises(NodeLostError) as caught:
        run.wait(PATIENCE_S)
    assert caught.value.step == "s"
    assert "node 'one' was lost with step 's' in progress (attempt 1): the step may or may not have run" in str(
        caught.value
    )
    ledger.gate.touch()
    assert fragile.call("work") == 2  # The second start, not the third: the lost step was not started again.


def test_with_retries_a_lost_step_starts_again_on_another_node(fragile, ledger):
    fragile.register(first_hangs(ledger), name="work", resources="w")
    run = fragile.submit(one("work", retries=3))
    until(lambda: ledger.starts == 1 and run.record.steps["s"].node is not None)
    killed = run.record.steps["s"].node
    assert killed is not None

    fragile.kill(killed)
    run.wait(PATIENCE_S)

    assert (run["s"], ledger.starts) == (2, 2)
    assert (run.record.steps["s"].node, run.record.steps["s"].attempts) == ({"one": "two", "two": "one"}[killed], 2)
    ledger.gate.touch()


def test_a_result_that_was_lost_with_its_node_is_computed_again_if_its_step_has_retries(fragile, ledger, tmp_path):
    made = Ledger(tmp_path / "made")

    def make(start=made.start) -> bytes:
        start()
        return bytes(200_000)  # Larger results stay on their node.

    fragile.register(make, resources="w")
    fragile.register(first_hangs(ledger), name="work")
    fragile.register(lambda data, _: len(data), name="size")
    steps = [Step("big", "make", retries=1), Step("slow", "work", node="entry")]
    run = fragile.submit(Workflow([*steps, Step("size", "size", (Ref("big"), Ref("slow")), node="entry")]))
    until(lambda: ledger.starts == 1 and run.record.steps["big"].status == "done")

    fragile.kill(run.record.steps["big"].node)
    ledger.gate.touch()
    run.wait(PATIENCE_S)

    assert run["size"] == 200_000
    assert run.record.steps["big"].attempts == made.starts <= 2


def test_a_killed_node_is_not_chosen_until_it_is_back(fragile, ledger):
    fragile.register(ledger.start, name="work", resources="w")
    fragile.kill("one")

    run = fragile.run(Workflow([Step(f"s{i}", "work", retries=1) for i in range(20)]))

    assert {step.node for step in run.record.steps.values()} == {"two"}
    assert ledger.starts == 20
    until(lambda: isinstance(failure(fragile, one("work", node="one")), RoutingError))
    assert ledger.starts == 20
    fragile.restart("one")
    assert fragile.run(one("work", node="one"))["s"] == 21


def test_if_a_node_is_lost_other_results_are_kept_and_all_failures_are_reported(fragile, ledger, tmp_path):
    other = Ledger(tmp_path / "other")

    def fail(start=other.start) -> None:
        start()
        raise ValueError("of its own")

    fragile.register(first_hangs(ledger), name="work", resources="w")
    fragile.register(fail, name="fail", resources="w")
    run = fragile.submit(
        Workflow([Step("lost", "work", node="one"), Step("fails", "fail", node="two"), Step("well", "echo", (1,))])
    )
    until(lambda: ledger.starts == 1 and run.record.steps["fails"].status == "failed")
    fragile.kill("one")

    with pytest.raises(RunFailedError) as caught:
        run.wait(PATIENCE_S)
    assert {type(error) for error in caught.value.exceptions} == {NodeLostError, ValueError}
    assert run.results == {"well": 1}
    assert (ledger.starts, other.starts) == (1, 1)
    ledger.gate.touch()


# --- retries, timeouts, cancelling ----------------------------------------------------------------------------------


@pytest.mark.parametrize("retries", [0, 1, 4])
def test_a_step_that_always_fails_starts_once_more_than_it_may_be_tried_again(shared, ledger, retries):
    def fail(start=ledger.start) -> None:
        raise ValueError(start())

    shared.register(fail, resources="w")

    with pytest.raises(ValueError, match=str(retries + 1)):
        shared.run(one("fail", retries=retries))

    assert ledger.starts == retries + 1


def test_the_first_result_counts_and_a_late_one_is_discarded(shared, ledger, monkeypatch):
    over = threading.Event()
    work = first_hangs(ledger)

    def work_and_tell() -> int:
        number = work()
        if number == 1:
            over.set()
        return number

    shared.register(work_and_tell, name="work", resources="w")
    before = late(shared)
    postpone_timeouts(monkeypatch, lambda record: ledger.starts == 1 and not record.steps["s"].earlier)
    run = shared.submit(Workflow([Step("s", "work", timeout_s=0.05, retries=1), Step("t", "echo", (Ref("s"),))]))
    run.wait(PATIENCE_S)
    ledger.gate.touch()
    assert over.wait(PATIENCE_S)
    shared.call("echo", 1)

    assert (run["s"], run["t"], ledger.starts) == (2, 2, 2)
    until(lambda: late(shared) == before + 1)


def test_a_duplicate_result_is_discarded_and_counted_as_late(shared, ledger):
    shared.register(ledger.start, name="work", resources="w")
    before = late(shared)
    for node in ("one", "two"):
        shared.faults.duplicate("entry", node, 1.0)

    run = shared.run(Workflow([Step("s", "work"), Step("t", "echo", (Ref("s"),))]))
    until(lambda: late(shared) > before)
    shared.faults.heal()

    assert (run.results, run["s"], ledger.starts) == ({"t": 1}, 1, 1)


def test_an_async_step_ends_at_its_deadline(shared, ledger, monkeypatch):
    stopped = threading.Event()

    async def hang() -> None:
        ledger.start()
        try:
            await asyncio.get_running_loop().create_future()
        finally:
            stopped.set()

    shared.register(hang, resources="w")

    postpone_timeouts(monkeypatch, lambda _: ledger.starts == 1)
    with pytest.raises(StepTimeoutError):
        shared.run(one("hang", timeout_s=0.05))
    assert stopped.wait(PATIENCE_S)
    assert ledger.starts == 1


def test_a_run_that_exceeds_its_timeout_starts_no_more_steps(shared, ledger, monkeypatch):
    shared.register(first_hangs(ledger), name="work", resources="w")

    workflow = Workflow([Step("s", "work", retries=5), Step("t", "echo", (Ref("s"),))])
    postpone_timeouts(monkeypatch, lambda _: ledger.starts == 1)
    with pytest.raises(RunTimeoutError):
        shared.run(workflow, timeout=0.05)
    ledger.gate.touch()

    assert shared.run(one("work"))["s"] == 2


def test_steps_that_depend_on_a_cancelled_step_never_start(shared, ledger):
    shared.register(first_hangs(ledger), name="work", resources="w")
    shared.register(lambda _, start=ledger.start: start(), name="after", resources="w")
    run = shared.submit(Workflow([Step("s", "work"), Step("t", "after", (Ref("s"),))]))
    until(lambda: ledger.starts == 1)

    run.cancel()
    with pytest.raises(RunCancelledError):
        run.wait(PATIENCE_S)
    # The cancellation may still be on its way to the node. Messages stay in order, so it arrives before this run.
    shared.run(one("echo", args=(1,), node=run.record.steps["s"].node))
    ledger.gate.touch()

    assert shared.run(one("work"))["s"] == 2
    assert run.record.steps["t"].status == "cancelled"


def test_a_step_waits_for_a_node_that_can_run_it_and_starts_once(fragile, ledger):
    fragile.register(ledger.start, name="work", resources="w")
    fragile.kill("one")
    until(lambda: isinstance(failure(fragile, one("work", node="one")), RoutingError))

    run = fragile.submit(one("work", node="one", wait_for_s=PATIENCE_S))
    fragile.restart("one")
    run.wait(PATIENCE_S)

    assert (run["s"], ledger.starts) == (1, 1)


# --- links ----------------------------------------------------------------------------------------------------------


def test_no_step_exceeds_its_retries_over_links_that_break_repeatedly(shared, ledger):
    """Links are cut and healed while steps run. Each step starts at most 1 + retries times."""
    shared.register(lambda i, start=ledger.start: (start(), i)[1], name="work", resources="w")
    actions: tuple[Action, ...] = (Cut("entry", "one"), Heal(), Cut("entry", "two"), Heal())
    playing = shared.faults.play([(0.01 * i, actions[i % 4]) for i in range(20)])

    steps = [Step(f"s{i}", "work", (i,), retries=9, backoff_s=0.02) for i in range(50)]
    run = shared.run(Workflow(steps), check=False)
    playing.wait(PATIENCE_S)
    shared.faults.heal()

    assert {name: value for name, value in run.results.items() if value != int(name[1:])} == {}
    told = sum(step.attempts for step in run.record.steps.values())
    assert len(run.results) <= ledger.starts <= told


def test_a_client_reconnects_for_the_next_call(shared):
    shared.call("echo", 1)
    shared.faults.cut("client", "entry")
    shared.faults.heal()

    assert shared.run(one("echo", args=(2,), retries=1))["s"] == 2


@pytest.mark.parametrize(("retries", "expected"), [(2, 3), (1, 2)])
async def test_a_client_tries_to_connect_once_more_than_its_steps_have_retries(ledger, retries, expected):
    tries = []

    class Later:
        async def dial(self) -> Connection:
            tries.append(True)
            if len(tries) <= 2:
                raise ConnectError("nobody answers")
            return await websocket.connect(url, token=token)

        reconnect = dial

        def ended(self) -> bool:
            return False

    with LocalCluster(1) as cluster:
        url, token = cluster.url, cluster.token
        cluster.register(ledger.start, name="work")
        client = AsyncClient.over(MemoryConnection.pair()[0], Later())
        await client.close()
        if retries == 2:
            assert (await client.run(one("work", retries=retries)))["s"] == 1
        else:
            with pytest.raises(ConnectError):
                await client.run(one("work", retries=retries))
        await client.close()

    assert (len(tries), ledger.starts) == (expected, int(retries == 2))
