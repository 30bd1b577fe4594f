"""Causes that only a comparison of levels, nodes or times can show, and what a short test cannot tell."""

import asyncio
import itertools

import pytest

from mpreg_lab import Ref, Step, Workflow, current_step, load_test, runtime

from .planted import pool_of, varying
from .test_load import failure_of, load_of, serve, simulated
from .test_load import links_take_no_time as links_take_no_time
from .test_load_verdicts import step

THREE = {"a": [], "b": [], "c": []}


@pytest.mark.weekly_except("1-16-0.5-search")
@pytest.mark.parametrize("load", [{"callers": (1, 4, 16), "seconds": 2}, {"rate": "auto"}], ids=["callers", "search"])
@pytest.mark.parametrize(("size", "slots", "spread"), [(1, 2, 0), (1, 16, 0.5), (3, 3, 0.2)])
def test_a_lock_or_a_pool_is_not_taken_for_slots(load, size, slots, spread):
    seconds = pool_of(size, 0.05, spread)

    found = load_of(lambda: runtime.sleep(seconds()), slots=slots, **load)

    assert (found.bottleneck.cause, found.bottleneck.others) == ("lock", ()), found.finding
    assert "add slots" not in found.finding
    assert found.capacity is None or found.capacity == pytest.approx(20 * size, rel=0.1)


def test_a_pool_in_an_async_function_is_named():
    seconds = pool_of(2, 0.05)

    async def query():
        await asyncio.sleep(seconds())

    def scenario(cluster):
        cluster.register(query)
        return load_test(cluster, "query", callers=(1, 16), seconds=2)

    assert simulated(scenario).bottleneck.cause == "lock"


@pytest.mark.weekly
@pytest.mark.parametrize("spread", [0, 0.9])
def test_slots_stay_slots_with_several_levels(spread):
    found = load_of(slots=2, kwargs=lambda _: {"seconds": varying(0.05, spread)}, callers=(1, 2, 4, 16), seconds=2)

    assert (found.bottleneck.cause, found.bottleneck.others) == ("slots", ())
    assert "lock" not in found.finding


def test_one_level_says_that_it_cannot_show_a_lock():
    assert "A lock inside it would look the same" in load_of(callers=8, seconds=1).finding


@pytest.mark.parametrize(
    ("slots", "load"), [(2, {"callers": 8}), (16, {"callers": 8}), (2, {"callers": (8, 16)}), (16, {"rate": 30})]
)
def test_a_lock_without_a_calm_level_gets_no_other_name(slots, load):
    seconds = pool_of(1, 0.05, 0.3)

    found = load_of(lambda: runtime.sleep(seconds()), slots=slots, seconds=3, **load).bottleneck

    assert (found.cause, "Add a level with 1 caller" in found.text) == ("none", True), found


def test_uneven_calls_at_one_level_are_no_sign_of_a_lock():
    found = load_of(slots=2, kwargs=lambda _: {"seconds": varying(0.05, 0.9)}, callers=12, seconds=3).bottleneck

    assert found.cause == "slots"


def test_the_node_that_gets_the_successful_retry_does_not_make_the_others_failing():
    def third_time():
        serve(fails=current_step().attempt < 3)

    def scenario(cluster):
        cluster.register(third_time)
        return load_test(cluster, Workflow([Step("y", "third_time", retries=2)]), callers=1, requests=40)

    assert simulated(scenario, THREE).bottleneck.cause == "retries"


def test_a_pool_of_slow_calls_has_no_capacity_above_its_own():
    seconds = pool_of(2, 1.0)

    assert 1.85 <= load_of(lambda: runtime.sleep(seconds()), slots=4, rate="auto").capacity <= 2.04


@pytest.mark.weekly
@pytest.mark.parametrize(
    ("seconds", "limit", "said"), [(0.2, "p99<300ms", "No rate is kept"), (4, "p99<60s", "too few requests to tell")]
)
def test_a_capacity_needs_enough_requests_for_its_limits(seconds, limit, said):
    def every_fortieth(number):
        return {"seconds": 0.9 if number % 40 == 39 else seconds}

    error = failure_of(kwargs=every_fortieth, rate="auto", seconds=1, expect=limit)

    assert (error.load.capacity, said in error.load.finding) == (None, True), error.load.finding


@pytest.mark.parametrize("options", [{}, {"retries": 3}, {"on_error": None}])
@pytest.mark.parametrize(("broken", "share"), [("b", 1), ("bc", 1), ("c", 0.5)])
def test_failing_nodes_are_named(options, broken, share):
    def predict():
        serve(seconds=0.001 if (fails := current_step().node in broken and runtime.random() < share) else 0.05)
        if fails:
            raise FileNotFoundError

    def scenario(cluster):
        cluster.register(predict)
        return load_test(cluster, Workflow([Step("y", "predict", **options)]), callers=8, requests=150)

    found = simulated(scenario, THREE, 2).bottleneck

    assert (found.cause, found.nodes) == ("node", tuple(broken)), found


def test_failures_on_all_nodes_blame_none():
    found = load_of(nodes=THREE, kwargs=lambda _: {"fails": runtime.random() < 0.3}, callers=8, seconds=2).bottleneck

    assert found.cause == "slots"


@pytest.mark.parametrize("callers", [3, (1, 12)])
def test_a_majority_of_slow_nodes_is_named(callers):
    def predict():
        serve(seconds=0.05 if current_step().node == "a" else 0.25)

    found = load_of(predict, nodes=THREE, callers=callers, seconds=3).bottleneck

    assert (found.cause, found.nodes) == ("node", ("b", "c"))
    assert "b, c are slow: predict takes 5.0 times as long" in found.text


@pytest.mark.parametrize("load", [{"callers": 2}, {"callers": (1, 2, 8), "seconds": 3}, {"rate": 10}, {"rate": 60}])
def test_a_function_that_slows_down_is_named(load):
    calls = itertools.count()

    found = load_of(lambda: serve(seconds=varying(0.03 + 0.0005 * next(calls), 0.2)), **load).bottleneck

    assert found.cause == "drift", found
    assert "lock" not in [each.cause for each in found.others]


def test_two_limits_that_allow_the_same_are_both_named():
    label = Step("label", "classify", (Ref("row"),), {"seconds": 0.1}, limit=2)

    def scenario(cluster):
        cluster.register(serve, name="classify")
        work = Workflow([step("row", 0.05, limit=1), label, Step("log", "echo", (Ref("label"),))])
        return load_test(cluster, work, callers=16, seconds=2).bottleneck

    found = simulated(scenario, slots=16)

    assert {(each.cause, each.step) for each in (found, *found.others)} == {("limit", "row"), ("limit", "label")}


def test_a_capacity_is_a_rate_that_the_last_probe_has_kept():
    calls = itertools.count()

    load = load_of(lambda: serve(seconds=min(0.13, 0.05 + 0.002 * max(0, next(calls) - 80))), rate="auto", seconds=1)

    assert load.capacity == pytest.approx(2 / 0.13, rel=0.1)
    assert load.frame()[["rate", "keeps_up"]].values.tolist()[-1] == [load.capacity, True]


@pytest.mark.weekly
def test_a_cluster_that_never_stops_slowing_down_has_no_capacity_above_its_last():
    calls, seconds = itertools.count(), []

    load = load_of(lambda: seconds.append(0.02 * 1.004 ** next(calls)) or serve(seconds=seconds[-1]), rate="auto")

    assert (load.capacity or 0) <= 1.2 * 2 / seconds[-1], load.finding


@pytest.mark.parametrize(("rate", "said"), [(3.5, "reaches only"), (1, "too short to tell"), ("auto", "too short")])
def test_a_short_test_of_slow_work_claims_no_capacity(rate, said):
    load = load_of(kwargs={"seconds": 1}, rate=rate, seconds=1)

    assert (load.capacity, load.frame()["keeps_up"].any()) == (None, False)
    assert said in load.finding
