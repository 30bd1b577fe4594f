"""The parts of a step's latency, for known delays, queues and durations. In virtual time, all of them are exact."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from mpreg_lab import LocalCluster, Ref, Run, Step, Workflow, runtime
from mpreg_lab.view.drawing.latency import WaitBar, latency
from mpreg_lab.workflow.record import RunRecord, StepRecord

from .network import SimulatedConnection
from .simulation import Simulation

LINK_S = 0.2
"""The delay between the entry node and the node `far`, in each direction."""
WORK_S = 0.05


@pytest.fixture(autouse=True)
def links_take_no_time(monkeypatch):
    monkeypatch.setattr(SimulatedConnection, "latency_s", lambda _: 1e-7)


def about(expected):
    return pytest.approx(expected, abs=1e-4)


def work(*_: object, seconds: float = WORK_S, size: int = 1) -> str:
    runtime.sleep(seconds)
    return "x" * size


def fail() -> None:
    runtime.sleep(WORK_S)
    raise ValueError


def recorded(start: Callable[[LocalCluster], Run], *, is_connected: bool = True) -> RunRecord:
    """Return the record of a run on nodes with one slot each, of which `far` has a slow link to the entry node."""
    found = []

    def scenario() -> None:
        with LocalCluster({"entry": [], "near": [], "far": ["db"]}, slots=1, transport="ws", token="t") as cluster:
            cluster.register(work)
            cluster.register(fail)
            if is_connected:
                cluster.run(Workflow([Step(node, "echo", (0,), node=node) for node in ("near", "far")]))
            else:
                cluster.faults.cut("entry", "far")
                cluster.faults.heal()
            cluster.faults.delay("entry", "far", LINK_S)
            run = start(cluster)
            assert run.join(600)
            found.append(run.record.copy())

    simulation = Simulation(1)
    simulation.run(scenario)
    assert simulation.errors == []
    return found[0]


def record_of(*steps: Step, is_connected: bool = True) -> RunRecord:
    return recorded(lambda cluster: cluster.submit(Workflow(steps)), is_connected=is_connected)


def parts(step: StepRecord) -> tuple[float | None, ...]:
    """Return the time in the queue, in transit and in the function, after checking that they are the whole."""
    assert step.known_s is not None
    assert step.ready_s is not None
    assert step.latency_s == about(step.known_s + step.usage.fetching_s - step.ready_s)
    return step.queued_s, step.travel_s, step.ran_s


def seen(bar: WaitBar) -> dict[str, float]:
    return {part: part_s for part, part_s in bar.parts.items() if part_s > 1e-4}


@pytest.mark.parametrize(("node", "transit_s"), [("entry", 0), ("near", 0), ("far", 2 * LINK_S)])
@pytest.mark.parametrize("function", ["work", "fail"])
def test_a_slow_link_is_transit(function, node, transit_s):
    record = record_of(Step("a", function, node=node))

    assert parts(record.steps["a"]) == about((0, transit_s, WORK_S))
    assert record.steps["a"].started_s == about(transit_s / 2)
    assert record.steps["a"].latency_s == about(record.duration_s)


def test_a_full_node_is_a_queue():
    record = record_of(*[Step(name, "work", node="near") for name in "abc"])

    assert [parts(record.steps[name]) for name in "abc"] == [about((at * WORK_S, 0, WORK_S)) for at in range(3)]
    (bar,) = latency(record).waits
    assert seen(bar) == about({"queued": WORK_S, "in the function": WORK_S})


def test_a_queue_behind_a_slow_link_is_not_transit():
    record = record_of(*[Step(name, "work", kwargs={"seconds": 1.0}, node="far") for name in "ab"])

    assert parts(record.steps["a"]) == about((0, 2 * LINK_S, 1))
    assert parts(record.steps["b"]) == about((1 + 2 * LINK_S, 2 * LINK_S, 1))


def test_only_the_first_call_of_a_chain_travels_to_its_node():
    record = record_of(
        Step("a", "work", node="far"),
        Step("b", "work", (Ref("a"),), node="far"),
        Step("c", "work", (Ref("b"),), node="far"),
    )

    assert record.duration_s == about(2 * LINK_S + 3 * WORK_S)
    assert parts(record.steps["a"]) == about((0, 2 * LINK_S, WORK_S))
    assert [parts(record.steps[name]) for name in "bc"] == [about((0, LINK_S, WORK_S))] * 2


@pytest.mark.parametrize("is_loop", [False, True])
def test_the_items_of_a_batch_share_its_transit_and_wait_for_each_other(is_loop):
    each_s, count = 0.0005, 400

    def start(cluster: LocalCluster) -> Run:
        cluster.register(lambda _: runtime.sleep(each_s), name="brief", resources=["db"])
        if not is_loop:
            return cluster.submit(Workflow([Step(f"s{item}", "brief", (item,)) for item in range(count)]))
        assert len(list(cluster.map("brief", range(count)))) == count
        return cluster.runs[-1]

    record = recorded(start)

    steps = list(record.steps.values())
    assert (len(steps), record.table.has_ranges) == (count, is_loop)
    assert len({step.sent_s for step in steps}) < count / 4
    for step in steps:
        assert parts(step)[1:] == about((2 * LINK_S, each_s)), step
    (bar,) = latency(record).waits
    queued_s = sum(step.queued_s or 0.0 for step in steps) / count
    assert seen(bar) == about({"queued": queued_s, "in transit": 2 * LINK_S, "in the function": each_s})
    assert bar.mean_s == about(sum(step.latency_s or 0.0 for step in steps) / count)


def test_fetching_a_large_result_is_transit():
    record = record_of(Step("a", "work", kwargs={"size": 100_000}, node="far"))

    assert parts(record.steps["a"]) == about((0, 4 * LINK_S, WORK_S))
    assert record.steps["a"].latency_s == about(record.duration_s)


def test_fetching_a_large_input_is_transit():
    def start(cluster: LocalCluster) -> Run:
        steps = Step("a", "work", kwargs={"size": 100_000}, node="far"), Step("b", "work", (Ref("a"),), node="near")
        cluster.run(Workflow(steps))  # It connects the two nodes.
        cluster.faults.delay("near", "far", 0.3)
        return cluster.submit(Workflow(steps))

    step = recorded(start).steps["b"]

    assert parts(step) == about((0, 0.6, WORK_S))
    assert step.started_s == about(step.sent_s + 0.6)


def test_opening_a_connection_is_transit():
    record = record_of(Step("a", "work", node="far"), is_connected=False)

    queued_s, travel_s, _ = parts(record.steps["a"])
    assert record.steps["a"].usage.receiving_s >= 2 * LINK_S
    assert (queued_s, travel_s) == about((0, record.duration_s - WORK_S))


def test_the_chart_has_the_latency_of_each_node_beside_the_time_of_the_function():
    found = latency(record_of(*[Step(node, "work", node=node) for node in ("near", "far")]))

    (function,), (bar,) = found.functions, found.waits
    assert function.max_s == about(WORK_S)
    assert seen(bar) == about({"in transit": LINK_S, "in the function": WORK_S})
    assert {node.name: node.mean_s for node in bar.nodes} == about({"near": WORK_S, "far": WORK_S + 2 * LINK_S})
    assert bar.nodes[1].text == "400 ms in transit + 50.0 ms in the function"
    assert bar.numbers["max"] == "450 ms"


def test_earlier_attempts_and_their_pauses_are_a_part_of_the_chart():
    record = record_of(Step("a", "fail", node="near", retries=1, backoff_s=1.0))

    (bar,) = latency(record).waits
    assert seen(bar) == about({"earlier attempts": record.duration_s - WORK_S, "in the function": WORK_S})
    assert record.steps["a"].latency_s == about(WORK_S)
    assert bar.mean_s == about(record.duration_s)
