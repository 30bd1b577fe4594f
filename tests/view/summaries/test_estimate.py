"""The estimated remaining time of a run, based on measured durations, the longest chain, and the slots in use."""

import threading

import pytest

from mpreg_lab import LocalCluster
from mpreg_lab.types import NodeName, StepName
from mpreg_lab.view.drawing.graph import picture
from mpreg_lab.view.reports.state import Estimate, estimate, most_at_once, time_left
from mpreg_lab.view.summaries.stretches import stretches
from mpreg_lab.workflow.ranges import Column
from mpreg_lab.workflow.record import RunRecord, RunStatus, StepPlan, StepState
from tests.support.events import Ended, Event, Finished, Opened, Started, record_of
from tests.view.runs import fan, pipeline, plan, running


def finished(step: str, started_s: float, ended_s: float) -> Finished:
    return Finished(ended_s, StepName(step), NodeName("a"), 1, 0.0, 0.0, started_s, ended_s)


def started(step: str, now_s: float) -> Started:
    return Started(now_s, StepName(step), NodeName("a"))


def record(plans: list[StepPlan], *events: Event) -> RunRecord:
    return record_of([Opened(0.0, tuple(plans)), *events])


def test_a_chain_takes_as_long_as_its_steps():
    plans = [plan("a", "f"), plan("b", "f", "a"), plan("c", "f", "b")]

    assert estimate(record(plans, finished("a", 0.0, 4.0))) == Estimate(8.0, at_least=False)


def test_steps_that_wait_for_a_rate_take_as_long_as_it_requires():
    paced = record([plan(name, "f") for name in "abcd"], finished("a", 0.0, 0.001))
    for key in (1, 2, 3):
        paced.table.set(key, StepState(waits_for="a rate, in any words", spacing_s=120))

    assert time_left(paced) == time_left(paced.copy()) == 360
    assert paced.table.state(1).spacing_s == 120


def test_a_step_that_runs_has_only_the_rest_of_its_time_left():
    plans = [plan("a", "f"), plan("b", "f", "a"), plan("c", "f", "b")]

    assert estimate(record(plans, finished("a", 0.0, 4.0), started("b", 4.0))) == Estimate(8.0, at_least=False)
    later = record(plans, finished("a", 0.0, 4.0), started("b", 4.0))
    later.now_s = 7.0
    assert estimate(later) == Estimate(5.0, at_least=False)


def test_a_step_that_exceeds_its_usual_duration_is_expected_to_end_now():
    plans = [plan("a", "f"), plan("b", "f")]
    late = record(plans, finished("a", 0.0, 1.0), started("b", 1.0))
    late.now_s = 9.0

    assert estimate(late) == Estimate(0.0, at_least=False)


def test_independent_steps_share_the_slots_that_were_used_so_far():
    plans = [plan(f"s{i}", "f") for i in range(10)]

    two_at_once = record(plans, finished("s0", 0.0, 3.0), finished("s1", 0.0, 3.0))

    assert estimate(two_at_once) == Estimate(12.0, at_least=False)


def test_the_estimate_is_a_lower_bound_if_steps_may_be_added():
    run = record([plan("a", "f"), plan("b", "f")], finished("a", 0.0, 4.0))
    run.can_grow = True

    assert estimate(run.copy()) == Estimate(4.0, at_least=True)


def test_the_estimate_is_a_lower_bound_if_a_function_has_no_measured_duration():
    plans = [plan("a", "f"), plan("b", "f", "a"), plan("c", "g", "b")]

    assert estimate(record(plans, finished("a", 0.0, 4.0))) == Estimate(4.0, at_least=True)


@pytest.mark.parametrize(
    "unknown",
    [
        RunRecord(),
        record([plan("a", "f")]),
        running(),
        pipeline(),
        record([plan("a", "f")], Ended(1.0, RunStatus.FAILED)),
    ],
    ids=["no steps", "nothing ended", "only new functions left", "over", "failed"],
)
def test_there_is_no_estimate_without_measured_durations(unknown: RunRecord):
    assert estimate(unknown) is None


def test_very_large_runs_are_estimated():
    record = fan(12_000, ended=False)

    assert time_left(record) == pytest.approx(record.now_s, rel=0.05)


def test_steps_that_wait_for_a_rate_limit_end_at_their_recent_pace():
    plans = [plan(f"s{i}", "f") for i in range(100)]

    limited = record(plans, *(finished(f"s{i}", i / 2, i / 2 + 0.01) for i in range(20)))

    assert time_left(limited) == pytest.approx(40.0)


def test_a_run_that_has_ended_has_no_time_left():
    assert time_left(pipeline()) == 0
    assert time_left(running()) is None


def test_how_many_ran_at_once():
    table = record(
        [plan(name, "f") for name in "abc"],
        finished("a", 0.0, 2.0),
        finished("b", 1.0, 3.0),
        started("c", 3.0),
    ).table

    assert most_at_once(list(stretches(table)), 4.0) == 2


def test_the_scheduler_gives_the_estimate_its_rate():
    with LocalCluster(1) as cluster:
        results = cluster.options(rate=1, rate_per=600).map(abs, range(4))
        next(results)
        table = cluster.runs[-1].record.table

        assert {table.state(key).spacing_s for key in (1, 2, 3)} == {600}
        results.close()


RELEASED = threading.Event()


def held_at_the_end(item):
    if item:
        RELEASED.wait(60)


def test_the_view_of_a_running_loop_does_not_search_for_each_item(monkeypatch):
    RELEASED.clear()
    with LocalCluster(1) as cluster:
        results = cluster.map(held_at_the_end, range(5000))
        next(results)
        running = cluster.runs[-1].record.copy()
        RELEASED.set()
        results.close()
    searches = []
    search = Column._span_at
    monkeypatch.setattr(Column, "_span_at", lambda column, key: searches.append(key) or search(column, key))

    assert estimate(running) is not None
    assert [box["count"] for box in picture(running)["nodes"]] == [5000]
    assert len(searches) < 100
