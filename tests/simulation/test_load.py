"""Load tests of a cluster whose answers are known: two slots, and 50 ms for a call. In virtual time, they are exact."""

from __future__ import annotations

import math
import pickle
from collections.abc import Callable
from contextlib import nullcontext
from typing import Any, TypeVar

import pytest

from mpreg_lab import (
    Client,
    LocalCluster,
    Ref,
    RoutingError,
    RunStatus,
    Step,
    Workflow,
    load_test,
    parse_workflow,
    runtime,
)
from mpreg_lab.errors import LoadTestError
from mpreg_lab.load import generator
from mpreg_lab.load.plan import load_plan
from mpreg_lab.load.running import prepare, run_test
from mpreg_lab.testing.faults import Cut, Delay, Heal, Kill, Restart

from .network import SimulatedConnection
from .simulation import Simulation

T = TypeVar("T")

BETWEEN_ANSWERS_S = 1.02
"""If a level ended together with answers, rounding would decide which callers send once more."""
TWO_SLOTS = {"a": [], "b": []}
PIPELINE = {"front": ["cpu"], "gpu-1": ["gpu"], "gpu-2": ["gpu"]}
INFERENCE = Workflow(
    [
        Step("features", "extract", resources="cpu"),
        Step("label", "serve", (Ref("features"),), resources="gpu"),
    ]
)


@pytest.fixture(autouse=True)
def links_take_no_time(monkeypatch):
    monkeypatch.setattr(SimulatedConnection, "latency_s", lambda _: 1e-7)


def serve(*_: object, seconds: float = 0.05, fails: bool = False) -> None:
    runtime.sleep(seconds)
    if fails:
        raise ValueError("a bad row")


def extract() -> None:
    runtime.sleep(0.002)


def simulated(scenario: Callable[[LocalCluster], T], nodes: Any = TWO_SLOTS, slots: int = 1, **options: Any) -> T:
    found = []

    def run() -> None:
        with LocalCluster(nodes, slots=slots, token="t", **options) as cluster:
            cluster.register(serve)
            cluster.register(extract)
            found.append(scenario(cluster))

    simulation = Simulation(1)
    simulation.run(run)
    assert simulation.errors == []
    return found[0]


def load_of(work: Any = "serve", nodes: Any = TWO_SLOTS, slots: int = 1, over_socket: bool = False, **options: Any):
    def scenario(cluster):
        with Client(cluster.url, token="t") if over_socket else nullcontext(cluster) as target:
            return load_test(target, work, **options)

    return simulated(scenario, nodes, slots, transport="ws" if over_socket else "memory")


def failure_on(cluster: LocalCluster, work: Any, **options: Any) -> LoadTestError:
    with pytest.raises(LoadTestError) as raised:
        load_test(cluster, work, **options)
    return raised.value


def failure_of(work: Any = "serve", **options: Any) -> LoadTestError:
    return simulated(lambda cluster: failure_on(cluster, work, **options))


def about(expected):
    return pytest.approx(expected, rel=0.02)


# --- figures ---


@pytest.mark.parametrize("way", ["name", "function", "workflow", "socket"])
def test_callers_find_the_known_throughput_and_latency(way):
    work = {"function": serve, "workflow": Workflow([Step("s", "serve")])}.get(way, "serve")

    load = load_of(work, callers=(8, 1, 2), seconds=BETWEEN_ANSWERS_S, over_socket=way == "socket")

    frame = load.frame()
    assert list(frame["callers"]) == [1, 2, 8]
    assert list(frame["calls_per_s"]) == about([20, 40, 40])
    assert list(frame["p50_s"]) == about([0.05, 0.05, 0.2]) == list(frame["p95_s"])
    assert not frame["errors"].any()
    assert not frame["generator_limited"].any()
    assert load.finding == (
        "Throughput levels off at 40 per second from 2 callers. Requests wait for serve on a, b. "
        "The slots are 100% busy: add slots or nodes."
    )
    assert load.slowest.record.duration_s == about(0.2)
    assert (load.status, load.faults) == (RunStatus.DONE, ())


def test_latency_grows_at_a_rate_above_the_capacity():
    load = load_of(rate=(20, 60), seconds=3)

    frame, requests = load.frame(), load.requests()
    assert list(frame["calls"]) == [60, 180]
    assert list(frame["calls_per_s"]) == about([20, 40])
    # Request n is due at n / 60 s, and answered at about n / 40 s + 50 ms.
    assert list(frame["p50_s"]) == about([0.05, 0.79])
    assert list(frame["p95_s"]) == about([0.05, 1.46])
    overloaded = requests[requests["rate"] == 60]
    assert overloaded["latency_s"].iloc[::2].is_monotonic_increasing
    assert list(overloaded["began_s"]) == pytest.approx([3 + number / 60 for number in range(180)], abs=1e-3)
    (times,) = load._measured.levels[1].steps.values()
    assert (times.queued_s + times.ran_s) / times.calls == pytest.approx(overloaded["latency_s"].mean(), rel=1e-3)
    assert load.finding.startswith("Throughput keeps up with 20 per second, but reaches only 40 of 60 per second.")


def test_a_stall_of_one_second_in_ten_shows_in_p95_only_with_a_rate():
    def stalling(number):
        return {"seconds": 1 if number == 100 else 0.025}

    by_rate, by_caller = (
        load_of(nodes=1, kwargs=stalling, seconds=10, **level).frame().iloc[0]
        for level in ({"rate": 20}, {"callers": 1})
    )

    assert (by_rate["p50_s"], by_rate["p95_s"], by_rate["max_s"]) == about((0.025, 0.75, 1))
    assert (by_caller["p95_s"], by_caller["max_s"]) == about((0.025, 1))


@pytest.mark.parametrize("level", [{"callers": 8}, {"rate": 5}])
def test_slow_work_has_its_true_throughput(level):
    frame = load_of(slots=8, kwargs={"seconds": 1.6}, seconds=2, **level).frame()

    assert frame["calls_per_s"][0] == about(5)


def test_a_straggler_does_not_lower_the_throughput():
    load = load_of(kwargs=lambda n: {"seconds": 5 if n == 79 else 0.05}, callers=2, seconds=2, warm_up=0)

    assert load.frame()["calls_per_s"][0] == pytest.approx(40, abs=1.6)
    assert load.frame()["max_s"][0] == about(5)


def test_without_options_the_callers_double_for_ten_seconds():
    load = load_of()

    assert list(load.frame()["callers"]) == [1, 2, 4, 8, 16]
    assert 10 <= load.requests().eval("began_s + latency_s").max() <= 11


def test_without_options_slow_work_gets_fewer_levels():
    load = load_of(kwargs={"seconds": 3})

    assert list(load.frame()["callers"]) == [1, 2, 4]
    assert "the levels from 8 callers on were left out" in load.finding


def test_the_warm_up_reaches_each_node_and_is_left_out():
    cold = {"a", "b"}

    def warming():
        from mpreg_lab import current_step

        runtime.sleep(2 if current_step().node in cold else 0.05)
        cold.discard(current_step().node)

    assert load_of(warming, callers=2, seconds=1).frame()["max_s"][0] == about(0.05)


@pytest.mark.parametrize("work", ["serve", Workflow([Step("s", "serve", cache=True, ttl=60)])])
def test_the_cache_is_not_used(work):
    load = simulated(lambda cluster: load_test(cluster, work, callers=1, seconds=1), cache=True)

    assert load.frame()["p50_s"][0] == about(0.05)


def test_percentiles_with_too_few_requests_are_marked():
    load = load_of(rate=(4, 5, 19, 20, 99, 100), seconds=1, slots=8)

    assert list(load.frame()["too_few"]) == ["p50 p95 p99", "p95 p99", "p95 p99", "p99", "p99", ""]
    assert repr(load).count("ms*") == 9


@pytest.mark.parametrize("level", [{"callers": 2}, {"rate": 200}])
def test_a_slow_generator_is_named(level):
    class Slow:
        """Blocks the loop of the generator for 50 ms. Here, the nodes share that loop."""

        def __call__(self, _):
            runtime.loop.now_s += 0.05
            return ()

    load = load_of(args=Slow(), seconds=1, slots=16, **level)

    assert load.frame()["generator_limited"][0]
    assert "the load generator was the limit" in load.finding
    assert ("not sent" in load.errors) == ("rate" in level)


# --- where requests wait ---


def test_the_finding_names_the_step_and_the_nodes_where_requests_wait():
    load = load_of(INFERENCE, PIPELINE, callers=(1, 4), seconds=1)

    assert "Requests wait for serve on gpu-1, gpu-2." in load.finding
    assert set(load.slowest.record.steps) == {"features", "label"}


def test_a_brief_step_in_the_queue_is_not_blamed_for_the_slots_of_another():
    shared = Workflow([Step("features", "extract"), Step("label", "serve", (Ref("features"),))])

    assert "Requests wait for serve on a, b." in load_of(shared, callers=8, seconds=1).finding


def test_without_a_queue_the_finding_names_the_longest_step_or_a_slow_link():
    quick = load_of(INFERENCE, PIPELINE, callers=2, seconds=1)
    delays = [(0, Delay("front", node, 0.1)) for node in ("gpu-1", "gpu-2")]
    far = load_of(INFERENCE, PIPELINE, callers=1, seconds=2, faults=delays)

    assert "spend most time in serve on gpu-1, gpu-2" in quick.finding
    assert "in transit to and from serve" in far.finding


def test_requests_take_workflows_in_turn_also_those_that_grow():
    texts = ["xs = echo([1, 2, 3])\nys = [serve(x) for x in xs]", "y = serve(seconds=0.01)"]

    def scenario(cluster):
        load = load_test(cluster, [parse_workflow(text, {}).workflow for text in texts], callers=1, seconds=1)
        return load, len(cluster.runs)

    load, runs = simulated(scenario)

    assert {(each.number % 2, round(each.latency_s, 2)) for each in load.requests().itertuples()} == {
        (0, 0.1),
        (1, 0.01),
    }
    assert runs == 0


# --- failures ---


@pytest.mark.parametrize("transport", ["memory", "socket"])
def test_quick_errors_do_not_improve_a_percentile(transport):
    def every_third_fails(number):
        return {"seconds": 0, "fails": True} if number % 3 == 1 else {}

    load = load_of(kwargs=every_third_fails, rate=30, seconds=2, over_socket=transport == "socket")

    level = load.frame().iloc[0]
    assert (level["calls"], level["errors"], level["calls_per_s"]) == about((60, 20, 20))
    assert (level["p50_s"], level["p95_s"]) == about((0.05, math.inf))
    assert load.errors == {"ValueError": 20}
    assert "33.3% of the requests failed: 20 ValueError." in load.finding
    (step,) = load.first_errors["ValueError"].record.failed
    assert (step.failure.message, step.node in "ab") == ("a bad row", True)
    assert "raise ValueError" in step.failure.traceback


@pytest.mark.parametrize("is_workflow", [False, True])
def test_timeouts_are_counted_and_miss_a_limit_above_the_timeout(is_workflow):
    def one_in_ten_hangs(number):
        return {"seconds": 0.5 if number % 10 == 5 else 0.01}

    work = {"kwargs": one_in_ten_hangs}
    if is_workflow:
        work = {"work": [Workflow([Step("s", "serve", (), one_in_ten_hangs(number))]) for number in range(10)]}
    load = failure_of(**work, rate=10, seconds=4, timeout=0.1, expect="p95<200ms").load

    assert load.errors == {"timeout": 4}
    assert list(load.frame()[["timeouts", "p95_s"]].iloc[0]) == [4, math.inf]
    assert load.first_errors["timeout"].status is RunStatus.CANCELLED


def test_requests_beyond_those_in_flight_are_counted_as_not_sent(monkeypatch):
    monkeypatch.setattr(generator, "MOST_IN_FLIGHT", 10)

    load = load_of(kwargs={"seconds": 2}, rate=25, seconds=1, slots=16)

    assert load.errors == {"not sent": 15}
    assert list(load.frame()[["calls", "not_sent", "p50_s", "generator_limited"]].iloc[0]) == [25, 15, math.inf, False]


def test_a_limit_holds_for_two_callers_and_fails_for_eight():
    passed = load_of(callers=2, seconds=1, expect=["p95<150ms", "errors<1%"])
    error = failure_of(callers=(1, 2, 8), seconds=1, expect=["p95<150ms", "errors<1%"])

    assert list(passed.frame()["meets_limits"]) == [True]
    assert list(error.load.frame()["meets_limits"]) == [True, True, False]
    assert error.load.finding.endswith("The highest level that meets p95<150ms and errors<1% is 2 callers.")
    assert (str(error), error.__notes__) == (
        "the load test has missed p95<150ms",
        ["8 callers: 200 ms misses p95<150ms"],
    )


# --- faults ---


def test_faults_of_a_plan_are_marked_once_at_their_times():
    script = [
        (1.01, Kill("gpu-2")),
        (2, Restart("gpu-2")),
        (2.5, Cut("gpu-1", "gpu-2")),
        (2.52, Heal()),
        (60, Kill("front")),
    ]

    def scenario(cluster):
        load = load_test(cluster, INFERENCE, callers=4, seconds=3, faults=script)
        runtime.sleep(100)
        return load, cluster.call("echo", "the rest of the plan has ended with the test")

    load, _ = simulated(scenario, PIPELINE)

    assert [(round(each.now_s, 2), each.text) for each in load.faults] == [
        (1.01, "gpu-2 killed"),
        (2, "gpu-2 restarted"),
        (2.5, "gpu-1-gpu-2 cut"),
        (2.52, "all links healed"),
    ]
    assert set(load.errors) == {"NodeLostError"}
    requests = load.requests()
    assert requests.query("1.4 < began_s < 1.7")["latency_s"].median() == pytest.approx(0.2, abs=0.01)


def test_a_client_marks_a_node_that_ends_unannounced():
    def scenario(cluster):
        with Client(cluster.url, token="t") as client:
            cluster.faults.play([(2, Kill("gpu-2"))])
            return load_test(client, INFERENCE, callers=2, seconds=4, warm_up=0)

    (mark,) = simulated(scenario, PIPELINE, transport="ws").faults

    assert (mark.nodes, mark.now_s) == (("gpu-2",), pytest.approx(2, abs=0.3))


def test_the_load_goes_on_when_its_entry_node_is_killed():
    load = load_of(callers=2, seconds=4, faults=[(1.01, Kill("a"))])

    assert [each.text for each in load.faults] == ["a killed"]
    assert set(load.requests().query("began_s > 3")["outcome"]) == {"ok"}


# --- the end ---


def test_work_that_only_fails_ends_before_any_load():
    numbers = []

    error = failure_of(kwargs=lambda number: numbers.append(number) or {"fails": True}, callers=100)

    assert "only fails" in str(error)
    assert "ValueError: a bad row" in str(error)
    assert numbers == list(range(20))
    assert (error.load.status, len(error.load.frame()), set(error.load.first_errors)) == ("failed", 0, {"ValueError"})


def test_work_that_fails_only_at_first_is_measured():
    load = load_of(kwargs=lambda number: {"fails": number < 19}, callers=1, seconds=1)

    assert (load.errors, load.first_errors) == ({}, {})


def test_work_that_hangs_ends_with_its_timeout():
    assert "no answer within 4.00 s" in str(failure_of(kwargs={"seconds": 20}, timeout=4))


@pytest.mark.parametrize("over_socket", [False, True])
def test_work_that_no_node_can_run_is_refused(over_socket):
    with pytest.raises(RoutingError, match="Did you mean 'serve'"):
        load_of("serv", over_socket=over_socket)


def test_an_error_of_the_arguments_ends_the_test():
    with pytest.raises(IndexError):
        load_of(args=lambda number: ([0] * 50)[number : number + 1] or [][0], callers=4, seconds=100)


@pytest.mark.parametrize("level", [{"callers": (2, 50)}, {"rate": (20, 200)}])
def test_cancel_keeps_what_was_measured_and_leaves_nothing_running(level):
    calls = []

    def counted():
        calls.append(runtime.monotonic())
        runtime.sleep(0.05)

    def scenario(cluster):
        plan = load_plan(level.get("callers"), level.get("rate"), 2, 0, 30, ())
        test = prepare(cluster, counted, (), None, plan, (), "")
        runtime.loop.call_later(3, test.cancel)
        began_s = runtime.monotonic()
        load = run_test(test, None)
        took_s, count = runtime.monotonic() - began_s, len(calls)
        runtime.sleep(10)
        return load, took_s, len(calls) - count, len(cluster.submitter.aio._session), cluster._fault_log.listeners

    load, took_s, later_calls, in_flight, listeners = simulated(scenario)

    assert (took_s, later_calls, in_flight, listeners) == (pytest.approx(3, abs=0.11), 0, 0, [])
    assert (load.status, list(load.frame()["complete"])) == (RunStatus.CANCELLED, [True, False])
    assert load.frame()["calls_per_s"][1] == pytest.approx(40, abs=3)
    assert "are not counted" in repr(load)


def test_limits_do_not_pass_if_the_test_is_cancelled():
    def scenario(cluster):
        test = prepare(cluster, "serve", (), None, load_plan((1, 8), None, 2, 0, 30, "p95<150ms"), (), "")
        runtime.loop.call_later(2.2, test.cancel)
        run_test(test, None)

    with pytest.raises(LoadTestError, match="before all levels"):
        simulated(scenario)


def test_it_ends_when_the_cluster_is_stopped():
    def scenario(cluster):
        runtime.Thread(target=lambda: (runtime.sleep(2), cluster.stop()), daemon=True).start()
        return failure_on(cluster, "serve", callers=4, seconds=1000)

    error = simulated(scenario)

    assert "The cluster was stopped" in str(error)
    assert 50 < error.load.frame()["calls"][0] < 70


def test_it_ends_at_its_limit_of_requests(monkeypatch):
    monkeypatch.setattr(generator, "MOST_REQUESTS", 30)

    load = load_of(callers=1, seconds=1000)

    assert (len(load.requests()), load.status) == (30, RunStatus.DONE)
    assert "limit of 30 requests" in load.finding


def test_the_history_and_an_open_run_get_no_requests():
    def scenario(cluster):
        with cluster.open_run() as run:
            load_test(cluster, INFERENCE, callers=8, seconds=3)
        return list(cluster.runs) == [run], len(run.record.steps)

    assert simulated(scenario, PIPELINE) == (True, 0)


# --- the result ---


def test_two_results_are_drawn_together_and_need_no_cluster():
    def scenario(cluster):
        before = load_test(cluster, "serve", callers=(1, 8), seconds=BETWEEN_ANSWERS_S)
        cluster.scale(4)
        return before, load_test(cluster, "serve", callers=(1, 8), seconds=BETWEEN_ANSWERS_S)

    before, after = pickle.loads(pickle.dumps(simulated(scenario)))

    both = before.compare(after)
    assert list(both.frame()["calls_per_s"]) == about([20, 40, 20, 80])
    assert "from 40 to 80 per second, 2.00 times as much" in repr(both)
    assert list(both.frame()["test"]) == ["before", "before", "after", "after"]
    assert {"before", "after", "1 caller"} <= {text.get_text() for text in both.figure().axes[0].texts}
    assert {"requests per second", "p99", "answers per second"} <= {
        text.get_text() for text in after.figure().axes[0].texts
    }
