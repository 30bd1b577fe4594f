"""Scenarios that failed in the past, as ordinary code. In virtual time, all their times are exact."""

from __future__ import annotations

import asyncio
import gc
import time
import weakref
from collections import Counter
from collections.abc import Callable
from typing import Any

import pytest

from mpreg_lab import Client, LocalCluster, Ref, Step, Workflow, current_step, runtime
from mpreg_lab.errors import ConnectionLostError, NodeLostError
from mpreg_lab.node.peers.membership import Lost
from mpreg_lab.testing.faults import CLIENT
from mpreg_lab.types import NodeName, StepName
from mpreg_lab.workflow.record import FaultKind

from .computing import large_value
from .leftovers import leftovers
from .simulation import Simulation

Scenario = Callable[[Simulation], None]
TOKEN = "simulated"
PATIENCE_S = 60.0


def simulate(scenario: Scenario, seed: int = 1) -> None:
    simulation = Simulation(seed)
    simulation.run(lambda: scenario(simulation))
    assert simulation.errors == []


def large() -> str:
    """Too large to be sent with the end of the step, so it stays on its node until it is fetched."""
    return "x" * 70_000


async def after_a_second(*_: object) -> None:
    await asyncio.sleep(1.0)


def test_a_node_that_was_restarted_is_given_steps_again():
    def scenario(simulation: Simulation) -> None:
        with LocalCluster({"a": [], "b": []}, token=TOKEN) as cluster:
            other = Client(cluster.nodes["b"].url, token=TOKEN)
            run = other.run(Workflow([Step("s", "echo", (1,), node="a")]))
            # The link is not used again until b releases the result, which happens while b stops.
            cluster.faults.cut("a", "b")
            cluster.faults.heal()
            simulation.sleep(0.3)
            cluster.restart("b")
            simulation.sleep(0.5)
            again = cluster.submit(Workflow([Step("s", "echo", (2,), node="b")]))

            assert again.join(PATIENCE_S)
            assert again.results == {"s": 2}
            assert run.done
            other.close()

    for seed in range(40):  # The defect only occurs with certain latencies.
        simulate(scenario, seed)


def test_a_partitioned_node_rejoins_though_all_others_were_restarted_meanwhile():
    def scenario(simulation: Simulation) -> None:
        with LocalCluster({"a": [], "b": [], "c": []}, transport="ws", token=TOKEN) as cluster:
            cluster.faults.partition(["c"], ["a", "b"])
            simulation.sleep(5.0)
            cluster.restart("a")
            cluster.restart("b")
            cluster.faults.heal()
            simulation.sleep(10.0)

            assert cluster.run(Workflow([Step("s", "echo", (1,), node="c")])).results == {"s": 1}

    simulate(scenario)


def test_a_function_that_is_registered_while_a_node_starts_is_on_that_node_too():
    def scenario(simulation: Simulation) -> None:
        with LocalCluster({"a": [], "b": []}, transport="ws", token=TOKEN) as cluster:
            restarting = simulation.threading.Thread(target=lambda: cluster.restart("b"))
            restarting.start()
            for number in range(20):
                cluster.register(large, name=f"large{number}")
            restarting.join()

            missing = {f"large{number}" for number in range(20)} - {f.name for f in cluster.nodes["b"].functions}
            assert not missing

    simulate(scenario)


def test_a_function_can_be_registered_though_links_lose_frames():
    def scenario(simulation: Simulation) -> None:
        with LocalCluster(3, token=TOKEN) as cluster:
            cluster.faults.drop("node-1", "node-2", 0.2)
            for number in range(20):
                cluster.register(large, name=f"large{number}")
            assert simulation.now_s < PATIENCE_S

    simulate(scenario)


def test_a_large_result_is_available_though_its_node_dies_before_the_run_ends():
    def scenario(simulation: Simulation) -> None:
        with LocalCluster({"a": [], "b": [], "c": []}, transport="ws", token=TOKEN) as cluster:
            cluster.register(large)
            cluster.register(after_a_second)
            steps = [Step("large", "large", node="b"), Step("slow", "after_a_second", node="a")]
            run = cluster.submit(Workflow(steps))
            simulation.sleep(0.5)
            cluster.kill("b")

            assert run.wait().results == {"large": large(), "slow": None}

    simulate(scenario)


@pytest.mark.parametrize("retries", [0, 1])
def test_a_large_result_lost_before_it_was_fetched_is_computed_again_if_retries_allow(retries):
    def scenario(simulation: Simulation) -> None:
        made = simulation.threading.Event()
        nodes: list[str] = []

        def make() -> str:
            nodes.append(current_step().node)
            made.set()
            return large()

        with LocalCluster({"a": [], "b": ["w"], "c": ["w"]}, transport="ws", token=TOKEN) as cluster:
            cluster.register(make, resources="w")
            for node in "bc":
                cluster.faults.delay("a", node, 0.1)
            run = cluster.submit(Workflow([Step("s", "make", retries=retries)]))
            made.wait()
            simulation.sleep(0.15)  # The end of the step was reported, and the request for the result is on its way.
            cluster.kill(nodes[0])
            run.join(PATIENCE_S)

            assert len(nodes) == 1 + retries
            if retries:
                assert run.results == {"s": large()}
            else:
                assert run.status == "failed"
                assert isinstance(run.exception, NodeLostError)

    simulate(scenario)


def test_a_large_result_arrives_though_the_link_loses_frames():
    def scenario(_: Simulation) -> None:
        with LocalCluster({"a": [], "b": ["w"]}, transport="ws", token=TOKEN) as cluster:
            cluster.register(large, resources="w")
            cluster.faults.drop("a", "b", 0.2)
            for _number in range(20):
                run = cluster.submit(Workflow([Step("s", "large", timeout_s=1, retries=9)]))
                assert run.join(PATIENCE_S), run

    simulate(scenario)


def test_a_reported_failure_is_kept_though_the_entry_node_dies():
    def fail() -> None:
        raise ValueError("the disk is full")

    def scenario(simulation: Simulation) -> None:
        with LocalCluster({"entry": [], "b": ["w"]}, token=TOKEN) as cluster:
            cluster.register(fail, resources="w")
            cluster.register(after_a_second, resources="w")
            run = cluster.submit(Workflow([Step("bad", "fail"), Step("slow", "after_a_second")]))
            simulation.sleep(0.5)
            cluster.kill("entry")
            run.join()

            assert repr(run.errors["bad"]) == "ValueError('the disk is full')"
            assert isinstance(run.errors["slow"], ConnectionLostError)
            assert isinstance(run.exception, ExceptionGroup)
            assert set(run.exception.exceptions) == set(run.errors.values())

    simulate(scenario)


def test_a_step_is_not_affected_when_an_older_connection_ends_late():
    def scenario(simulation: Simulation) -> None:
        simulation.network.late_resets = 1.0
        with LocalCluster({"a": [], "c": ["w"]}, transport="ws", token=TOKEN) as cluster:
            cluster.register(after_a_second, resources="w")
            for _ in range(10):
                cluster.faults.cut("a", "c")
                cluster.faults.heal()
                run = cluster.submit(Workflow([Step("s", "after_a_second", retries=3, backoff_s=0.02)]))
                assert run.join(PATIENCE_S), run

    simulate(scenario)


def test_an_argument_that_could_not_be_fetched_is_fetched_by_the_next_attempt():
    def scenario(simulation: Simulation) -> None:
        with LocalCluster({"a": [], "b": [], "c": []}, transport="ws", token=TOKEN) as cluster:
            cluster.register(large)
            cluster.register(len, name="length")
            cluster.faults.cut("b", "c")
            steps = [Step("x", "large", node="b"), Step("y", "length", (Ref("x"),), node="c", retries=5, backoff_s=1.0)]
            run = cluster.submit(Workflow(steps))
            simulation.sleep(8.0)
            cluster.faults.heal()

            assert run.wait(PATIENCE_S).results == {"y": 70_000}

    simulate(scenario)


def test_two_steps_wait_for_the_same_argument_on_its_way_to_their_node():
    def scenario(_: Simulation) -> None:
        with LocalCluster({"a": [], "b": [], "c": []}, transport="ws", token=TOKEN) as cluster:
            for function in (large, after_a_second):
                cluster.register(function)
            cluster.register(lambda *values: len(values[0]), name="length")
            cluster.faults.delay("b", "c", 2.0)
            run = cluster.run(
                Workflow(
                    [
                        Step("x", "large", node="b"),
                        Step("later", "after_a_second", node="a"),
                        Step("y", "length", (Ref("x"),), node="c"),
                        Step("z", "length", (Ref("x"), Ref("later")), node="c"),
                    ]
                )
            )

            assert run.results == {"y": 70_000, "z": 70_000}

    simulate(scenario)


def test_the_failure_of_a_step_may_arrive_before_the_success_of_the_previous_one():
    async def first() -> int:
        await asyncio.sleep(0.03)
        return 1

    async def second(value: int) -> int:
        await asyncio.sleep(0.03)
        if current_step().attempt == 1:
            raise ValueError("once")
        return value + 1

    def scenario(_: Simulation) -> None:
        with LocalCluster({"a": [], "b": ["w"], "c": ["w"]}, token=TOKEN) as cluster:
            for function in (first, second):
                cluster.register(function, resources="w")
            for node in "bc":
                cluster.faults.reorder("a", node, 0.3)
            for _number in range(40):
                run = cluster.submit(Workflow([Step("s0", "first"), Step("s1", "second", (Ref("s0"),), retries=3)]))
                assert run.join(PATIENCE_S), run
                assert run.results == {"s1": 2}

    simulate(scenario)


def test_a_run_can_end_just_after_the_client_has_lost_the_connection():
    async def refuse() -> None:
        await asyncio.sleep(1.0)
        raise ValueError("no")

    def scenario(simulation: Simulation) -> None:
        with LocalCluster({"a": []}, token=TOKEN) as cluster:
            cluster.register(refuse)
            run = cluster.submit(Workflow([Step("s", "refuse")]))
            simulation.sleep(0.95)
            cluster.faults.cut("a", "client")
            cluster.faults.heal()

            assert run.join(PATIENCE_S)
            failure = run.record.steps[StepName("s")].failure
            assert failure is not None
            assert failure.message == "no"

    for seed in range(40):  # The node must notice the end of the connection late.
        simulate(scenario, seed)


def test_a_step_that_is_handed_back_starts_once_though_the_message_is_duplicated():
    def scenario(simulation: Simulation) -> None:
        starts = Counter[int]()

        def work(key: int) -> None:
            starts[key] += 1
            # Step 0 takes longer than earlier steps, so its node hands back the steps that it received in advance.
            simulation.sleep(1.0 if key == 0 else 0.0 if simulation.now_s < handed_back_s else 0.5)

        with LocalCluster({"a": [], "b": [], "c": []}, token=TOKEN, slots=1) as cluster:
            cluster.register(work, nodes=["b", "c"])
            handed_back_s = simulation.now_s + 60.0
            cluster.run(Workflow([Step(f"s{k}", "work", (-k,)) for k in range(1, 9)]))
            for node in "b", "c":
                cluster.faults.duplicate(node, "a", 1.0)
            handed_back_s = simulation.now_s + 0.03
            cluster.run(Workflow([Step(f"s{k}", "work", (k,)) for k in range(12)]), timeout=PATIENCE_S)

        assert set(starts.values()) == {1}

    for seed in range(10):  # The defect only occurs with certain latencies.
        simulate(scenario, seed)


@pytest.mark.parametrize("takes_s", [0.01, 0.5])
def test_steps_run_in_parallel_though_their_function_used_to_be_brief(takes_s):
    def scenario(simulation: Simulation) -> None:
        with LocalCluster(3, token=TOKEN, slots=4) as cluster:
            cluster.register(simulation.sleep, name="sleep")
            for _ in range(3):
                cluster.call("sleep", 0.0)
            began_s = simulation.now_s
            cluster.run(Workflow([Step(f"s{i}", "sleep", (takes_s,)) for i in range(120)]))
            assert simulation.now_s - began_s < 10 * takes_s + 0.1

    simulate(scenario)


def test_a_node_behind_a_cut_link_is_not_found_alive_and_lost_again_with_each_step():
    def scenario(simulation: Simulation) -> None:
        with LocalCluster({"a": [], "b": [], "c": []}, token=TOKEN, slots=4) as cluster:
            cluster.register(simulation.sleep, name="sleep")
            workflow = Workflow([Step(f"s{i}", "sleep", (0.05,), retries=1) for i in range(300)])
            run = cluster.submit(workflow)
            simulation.sleep(0.2)
            cluster.faults.cut("a", "c")
            run.wait()
            assert Counter(fault.kind for fault in run.record.faults)[FaultKind.LOST] <= 2

            cluster.faults.heal()
            simulation.sleep(2.0)
            run = cluster.run(workflow)
            assert {step.node for step in run.record.steps.values()} == {"a", "b", "c"}

    simulate(scenario)


def test_a_brief_step_that_is_sent_again_is_not_cancelled_by_the_end_of_the_lost_connection():
    def scenario(simulation: Simulation) -> None:
        with LocalCluster({"a": [], "b": [], "c": []}, token=TOKEN) as cluster:
            cluster.register(asyncio.sleep, name="sleep")
            for _ in range(3):
                cluster.run(Workflow([Step("s", "sleep", (0,), node="b")]))
            cluster.faults.delay("a", "c", 0.01)  # While there are faults, brief steps are sent in messages too.
            run = cluster.submit(Workflow([Step("s", "sleep", (0.5,), node="b", retries=1, backoff_s=0.0)]))
            simulation.sleep(0.1)
            cluster.faults.cut("a", "b", silent=True)
            cluster.faults.heal()

            assert run.join(PATIENCE_S), run
            assert run.results == {"s": None}

    simulate(scenario)


@pytest.mark.slow
def test_an_hour_of_virtual_time_takes_no_real_time():
    began_s = time.perf_counter()

    def scenario(simulation: Simulation) -> None:
        with LocalCluster(1, token=TOKEN) as cluster:
            cluster.register(simulation.sleep, name="sleep")
            cluster.call("sleep", 3600.0)
        assert simulation.now_s >= 3600.0

    simulate(scenario)
    assert time.perf_counter() - began_s < 3600.0


def with_large_result(scenario: Callable[[Simulation, LocalCluster, list[str]], None]) -> None:
    """Run a scenario on three nodes. It receives the list of the steps that have called `note`."""

    def play(simulation: Simulation) -> None:
        started: list[str] = []

        def note(*_: object) -> None:
            started.append(current_step().step)

        with LocalCluster({"a": [], "b": [], "c": []}, transport="ws", token=TOKEN, slots=4) as cluster:
            for function in (large, after_a_second, note):
                cluster.register(function)
            cluster.run(Workflow([LARGE, on_c("opens the link", "large")]))
            started.clear()
            scenario(simulation, cluster, started)

    simulate(play)


def on_c(name: str, *needs: str, **options: Any) -> Step:
    return Step(name, "note", map(Ref, needs), node="c", **options)


LARGE = Step("large", "large", node="b")
PAUSE = Step("pause", "after_a_second", node="a")


def test_steps_that_are_cancelled_while_their_input_is_fetched_never_start():
    def scenario(simulation: Simulation, cluster: LocalCluster, started: list[str]) -> None:
        cluster.faults.delay("b", "c", 0.3)
        run = cluster.submit(Workflow([LARGE, on_c("first", "large"), on_c("second", "first")]))
        simulation.sleep(0.2)

        run.cancel()
        simulation.sleep(5.0)

        assert started == []

    with_large_result(scenario)


def test_a_step_that_times_out_while_its_input_is_fetched_can_be_retried():
    def scenario(_: Simulation, cluster: LocalCluster, started: list[str]) -> None:
        cluster.faults.delay("b", "c", 0.3)

        run = cluster.run(Workflow([LARGE, on_c("s", "large", timeout_s=0.5, retries=1)]))

        assert (started, run.record.steps[StepName("s")].attempts) == (["s"], 2)

    with_large_result(scenario)


def test_a_result_that_cannot_be_fetched_fails_only_the_steps_that_need_it():
    def scenario(simulation: Simulation, cluster: LocalCluster, started: list[str]) -> None:
        cluster.faults.cut("b", "c")
        chain = [on_c("first", "pause"), on_c("second", "first", "large")]
        run = cluster.submit(Workflow([LARGE, PAUSE, on_c("s", "pause", "large"), on_c("other", "pause"), *chain]))

        simulation.sleep(1.5)
        assert started == ["other"]

        assert run.join(PATIENCE_S)
        assert started == ["other", "first"]
        assert {step: type(error) for step, error in run.errors.items()} == dict.fromkeys(
            ("s", "second"), NodeLostError
        )
        assert "node 'c' could not fetch the result of step 'large' from node 'b'" in str(run.errors["s"])

    with_large_result(scenario)


def test_large_results_survive_a_short_cut_between_their_node_and_the_entry_node():
    def scenario(simulation: Simulation, cluster: LocalCluster, started: list[str]) -> None:
        earlier = cluster.run(Workflow([Step("large", "large", node="b", retries=1)], returns=[]))
        run = cluster.submit(Workflow([LARGE, PAUSE, on_c("s", "pause", "large")]))
        simulation.sleep(0.3)

        cluster.faults.cut("a", "b")
        cluster.faults.heal()

        run.wait()
        cluster.run(Workflow([Step("later", "note", (earlier.ref("large"),), node="c")]))
        assert started == ["s", "later"]

    with_large_result(scenario)


def test_a_node_keeps_its_own_result_that_it_uses_after_a_short_cut():
    def scenario(simulation: Simulation, cluster: LocalCluster, _: list[str]) -> None:
        run = cluster.submit(Workflow([LARGE, PAUSE, Step("s", "note", (Ref("large"), Ref("pause")), node="b")]))
        simulation.sleep(0.3)

        cluster.faults.cut("a", "b")
        cluster.faults.heal()

        assert run.wait()["large"] == large()

    with_large_result(scenario)


def test_a_step_uses_the_copy_of_a_result_whose_node_dies_while_it_is_fetched():
    def scenario(simulation: Simulation, cluster: LocalCluster, started: list[str]) -> None:
        cluster.faults.delay("b", "c", 0.3)
        run = cluster.submit(Workflow([LARGE, PAUSE, on_c("s", "large", "pause")], returns=["large", "s"]))
        simulation.sleep(1.1)

        cluster.kill("b")

        run.wait()
        assert started == ["s"]

    with_large_result(scenario)


def sharing_an_argument(**options: Any) -> Workflow:
    shared = large()
    later = Step("later", "note", (shared, Ref("pause")), node="c", **options)
    return Workflow([Step("first", "note", (shared,), node="c"), PAUSE, later])


def test_a_step_that_overtakes_its_shared_argument_fetches_it():
    def scenario(simulation: Simulation, cluster: LocalCluster, started: list[str]) -> None:
        cluster.faults.reorder("a", "c", 1.0, by_s=2.0)
        run = cluster.submit(sharing_an_argument())
        simulation.sleep(0.1)
        cluster.faults.heal()

        run.wait()
        assert started == ["later", "first"]

    with_large_result(scenario)


def test_an_attempt_that_arrives_after_its_shared_argument_was_released_does_not_start():
    def scenario(simulation: Simulation, cluster: LocalCluster, started: list[str]) -> None:
        run = cluster.submit(sharing_an_argument(timeout_s=0.3, retries=1))
        simulation.sleep(0.9)
        cluster.faults.reorder("a", "c", 1.0, by_s=2.0)
        simulation.sleep(0.2)
        cluster.faults.heal()

        run.wait()
        simulation.sleep(3.0)
        assert started == ["first", "later"]

    with_large_result(scenario)


def test_a_step_without_a_message_ends_although_its_node_considers_the_entry_node_lost():
    def scenario(simulation: Simulation) -> None:
        def nap(pause_s: float) -> None:
            if pause_s:
                simulation.sleep(pause_s)

        with LocalCluster({"a": [], "b": []}, token=TOKEN) as cluster:
            cluster.register(nap)
            cluster.run(Workflow([Step("s", "nap", (0,), node="a")]))  # Its calls count as brief from now on.
            run = cluster.submit(Workflow([Step("s", "nap", (1.0,), node="b")]))
            simulation.sleep(0.1)

            handle: Any = cluster._launcher.handles["b"]
            cluster._loop.call_soon(handle.node.peers.on_events, [Lost(NodeName("a"))])

            assert run.join(PATIENCE_S)

    simulate(scenario)


@pytest.mark.parametrize("options", [{"timeout_s": 1.0}, {"backoff_s": 1.0}], ids=["timeout", "retry"])
def test_the_run_of_a_killed_entry_node_starts_no_more_steps(options: dict[str, Any]):
    def scenario(simulation: Simulation) -> None:
        started: list[int] = []

        def work(is_warm_up: bool) -> None:
            if not is_warm_up:
                started.append(current_step().attempt)
                if "backoff_s" in options:
                    raise ValueError
                simulation.sleep(10.0)

        with LocalCluster({"a": [], "b": []}, token=TOKEN) as cluster:
            cluster.register(work)
            warm_up = Workflow([Step(f"s{i}", "work", (True,), node="b") for i in range(30)])
            cluster.run(warm_up)
            run = cluster.submit(Workflow([Step("s", "work", (False,), node="b", retries=3, **options)]))
            simulation.sleep(0.1)
            cluster.run(warm_up)  # Its calls count as brief again, so they need no connection.

            cluster.kill("a")
            assert run.join(PATIENCE_S)
            simulation.sleep(30.0)

            assert isinstance(run.exception, ConnectionLostError)
            assert started == [1]

    simulate(scenario)


def test_a_future_names_the_lost_result_that_an_earlier_call_of_its_open_run_could_still_use():
    def scenario(simulation: Simulation) -> None:
        with LocalCluster({"a": [], "b": []}, transport="ws", token=TOKEN) as cluster:
            on_b = cluster.options(node="b")
            text = on_b.submit(large)
            assert text.exception() is None

            with cluster.open_run("block"):
                assert on_b.submit(len, text).result() == 70_000
                cluster.kill("b")
                simulation.sleep(10.0)
                error = cluster.submit(len, text).exception()

            assert isinstance(error, NodeLostError)
            assert "was lost" in str(error)

    simulate(scenario)


@pytest.mark.parametrize("buffersize", [None, 1])
def test_an_open_run_is_released_after_a_map_in_it_has_raised_an_exception(buffersize: int | None):
    def failing_map(cluster: LocalCluster) -> weakref.ref[Any]:
        with cluster.open_run("block") as run, pytest.raises(ValueError, match="invalid literal"):
            list(cluster.map(int, ["x", "1", "2", "3"], buffersize=buffersize))
        return weakref.ref(run)

    def scenario(simulation: Simulation) -> None:
        with LocalCluster({"a": []}, token=TOKEN) as cluster:
            run = failing_map(cluster)
            cluster.runs.clear()
            simulation.sleep(10.0)
            gc.collect()

            assert run() is None

    simulate(scenario)


def test_an_open_run_is_released_after_a_future_has_raised_the_loss_of_its_node():
    def losing_call(simulation: Simulation, cluster: LocalCluster) -> weakref.ref[Any]:
        with cluster.open_run("block") as run:
            future = cluster.options(node="b").submit("after_a_second")
            simulation.sleep(0.5)
            cluster.kill("b")
            with pytest.raises(NodeLostError):
                future.result()
        return weakref.ref(run)

    def scenario(simulation: Simulation) -> None:
        with LocalCluster({"a": [], "b": []}, token=TOKEN) as cluster:
            cluster.register(after_a_second)
            run = losing_call(simulation, cluster)
            cluster.runs.clear()
            simulation.sleep(10.0)
            gc.collect()

            assert run() is None

    simulate(scenario)


@pytest.mark.parametrize("deleted", [["first"], ["first", "second"]], ids=["one result", "the whole run"])
@pytest.mark.parametrize("cut_from", ["b", CLIENT])
@pytest.mark.weekly
def test_results_that_are_released_while_a_link_is_cut_leave_their_node_when_it_returns(cut_from, deleted):
    def scenario(simulation: Simulation) -> None:
        with LocalCluster({"a": [], "b": [], "c": []}, transport="ws", token=TOKEN) as cluster:
            futures = {tag: cluster.options(node="b").submit(large_value, tag) for tag in ("first", "second")}
            assert [future.exception() for future in futures.values()] == [None, None]
            simulation.sleep(5.0)
            assert leftovers(cluster).keys() == futures.keys()

            cluster.faults.cut("a", cut_from, silent=True)
            cluster.runs.clear()
            for tag in deleted:
                del futures[tag]
            gc.collect()
            simulation.sleep(1.0)
            cluster.faults.heal()
            simulation.sleep(1.0)
            assert cluster.submit(abs, -1).result() == 1  # An idle client reconnects when it is used.
            simulation.sleep(40.0)

            assert leftovers(cluster).keys() == futures.keys()
            assert all(future.result() == large_value(tag) for tag, future in futures.items())

    simulate(scenario)


def test_an_open_run_is_released_although_its_client_has_reconnected_in_its_block():
    def reconnecting(simulation: Simulation, cluster: LocalCluster) -> weakref.ref[Any]:
        cluster.faults.cut("a", CLIENT)
        cluster.faults.heal()
        simulation.sleep(1.0)
        with cluster.open_run("block") as run:
            assert cluster.submit(abs, -1).result() == 1
        return weakref.ref(run)

    def scenario(simulation: Simulation) -> None:
        with LocalCluster({"a": []}, token=TOKEN) as cluster:
            assert cluster.call("echo", 1) == 1
            run = reconnecting(simulation, cluster)
            cluster.runs.clear()
            simulation.sleep(10.0)
            gc.collect()

            assert run() is None

    simulate(scenario)


def test_calls_that_were_given_up_on_a_stalled_link_count_for_their_rate_when_they_arrive():
    starts_s: list[float] = []

    def scenario(simulation: Simulation) -> None:
        def ask() -> None:
            starts_s.append(runtime.monotonic())

        with LocalCluster({"a": [], "b": []}, transport="ws", token=TOKEN) as cluster:
            cluster.register(ask)
            cluster.run(Workflow([Step("warm", "echo", (1,), node="b")]))
            cluster.faults.delay("a", "b", 1.5)
            late = cluster.submit(Workflow([Step(f"late{i}", "ask", node="b", rate=2) for i in range(2)]))
            simulation.sleep(0.6)
            late.cancel()
            cluster.run(Workflow([Step(f"near{i}", "ask", node="a", rate=2) for i in range(6)]))

    simulate(scenario)
    assert len(starts_s) == 8
    assert min(third - first for first, third in zip(starts_s, starts_s[2:], strict=False)) >= 1 - 1e-5
