"""The time of a step is that of its function. Copies and checks are recorded beside it."""

import time
from functools import partial

import pytest

from mpreg_lab import LocalCluster, Ref, Step, Workflow
from mpreg_lab.engine import inline
from mpreg_lab.engine.calling.overhead import overhead_of
from mpreg_lab.engine.stopwatch import Stopwatch, read_counters
from mpreg_lab.view.drawing.charts import timeline, timeline_svg
from mpreg_lab.view.summaries.slot_times import shares
from mpreg_lab.workflow.record import Overhead, RunRecord, RunStatus, StepState, StepStatus, StepTable, Usage

PAUSE_S = 0.004


class SlowToCopy:
    def __reduce__(self):
        return rebuilt, ()


def rebuilt():
    time.sleep(1.5 * PAUSE_S)
    return SlowToCopy()


def make():
    return SlowToCopy()


def use(value, item=None):
    time.sleep(1.5 * PAUSE_S)


async def use_async(value):
    use(value)


def fail(value):
    use(value)
    raise ValueError


@pytest.fixture(scope="module")
def cluster():
    with LocalCluster(1) as started:
        for function in (make, use, use_async, fail):
            started.register(function)
        yield started


@pytest.mark.parametrize("function", ["use", "use_async", "fail"])
def test_the_copy_of_an_argument_lies_before_the_function(cluster, function):
    run = cluster.submit(Workflow([Step("a", "make"), Step("b", function, (Ref("a"),))]))
    run.join()

    step = run.record.steps["b"]
    assert step.usage.overhead.before_s >= PAUSE_S
    assert step.ran_s >= PAUSE_S
    assert step.started_s - step.sent_s >= PAUSE_S


def test_each_item_of_a_loop_has_the_time_of_its_copies(cluster):
    list(cluster.map(partial(use, SlowToCopy()), range(40)))

    steps = cluster.runs[-1].record.steps.values()
    assert [step.name for step in steps if min(step.usage.overhead.before_s, step.ran_s) < PAUSE_S] == []


async def test_a_pause_after_the_end_of_an_inline_step_is_not_taken_from_its_function(monkeypatch):
    leave_step = inline.leave_step
    monkeypatch.setattr(inline, "leave_step", lambda: time.sleep(10 * PAUSE_S) or leave_step())

    records = [record async for record in inline.InlineEngine({"use": use}).run(Workflow([Step("a", "use", (1,))]))]

    assert records[-1].steps["a"].ran_s >= PAUSE_S


def marked(started_s, stopped_s):
    stopwatch = Stopwatch()
    stopwatch.cover(started_s, stopped_s)
    return stopwatch


def test_only_a_notable_overhead_of_this_step_is_recorded():
    assert overhead_of(marked(11, 13), 10, 16, packing_s=4) == Overhead(1, 3, 4)
    assert overhead_of(marked(10.0011, 13), 10, 13).total_s == pytest.approx(0.0011)
    assert overhead_of(marked(10.0009, 13), 10, 13) is None
    assert overhead_of(marked(8, 9), 10, 16) is None


def test_imports_and_the_wait_for_a_turn_are_no_overhead():
    stopwatch = marked(13, 16)
    assert overhead_of(stopwatch, 10, 17, excluded_s=2) == Overhead(1, 1)

    now = read_counters()
    stopwatch.at_start = now._replace(import_s=now.import_s - 2)  # The function has made these imports.
    assert overhead_of(stopwatch, 10, 17, excluded_s=2).before_s == pytest.approx(3)

    stopwatch.takes_turns = True
    assert overhead_of(stopwatch, 10, 17) == Overhead(0, 1)


def test_the_record_and_its_charts_count_each_second_once():
    table = StepTable(["a"], ["work"], [()], [()])
    times = {"ready_s": 0, "sent_s": 0, "started_s": 3, "ended_s": 12, "known_s": 18}
    table.set(0, StepState(status=StepStatus.DONE, node="n", attempts=1, **times))
    table.set_usage(0, Usage(4, overhead=Overhead(2, 3, 5)))
    record = RunRecord(table)
    record.end(RunStatus.DONE, 18)

    step = record.steps["a"]
    assert (step.queued_s, step.ran_s, step.travel_s) == (2, 4, 2)
    phases = {name: phase_s for name, phase_s in shares(record)[0].phases.items() if phase_s}
    assert phases == {"queued": 2, "in transit": 2, "copies and checks": 10, "computing": 4}
    spans = [(span.kind, span.end_s) for span in timeline(record).lanes[0].bars[0].spans]
    assert spans[2:] == [("overhead", 5), ("running", 9), ("overhead", 17), ("travelling", 18)]
    assert "copies and checks" in timeline_svg(record)
