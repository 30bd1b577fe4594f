"""The distribution of a function's calls: its axis, its bars, the calls of a bar, and the split by node."""

from collections.abc import Sequence

import pytest
from hypothesis import given
from hypothesis import strategies as st

from mpreg_lab.notebook.widgets.run_view import RunView
from mpreg_lab.view.drawing.histograms import scale_for
from mpreg_lab.view.drawing.latency import HISTOGRAM_FROM, latency
from mpreg_lab.view.drawing.latency_svg import latency_svg
from mpreg_lab.view.reports.state import Wanted, detail
from mpreg_lab.view.reports.text import run_text
from mpreg_lab.view.summaries.call_times import CallRange, slowest_calls
from mpreg_lab.workflow.model import Group, Ref, Step
from mpreg_lab.workflow.record import RunRecord
from tests.support.events import Opened, record_of
from tests.view import runs
from tests.view.test_large_runs import FAILED, ITEM_S, SLOW, loop

SLOW_TAIL = [1.5 if i % 20 == 0 else 0.3 for i in range(500)]


def calls(durations_s: Sequence[float], nodes: str = "a") -> RunRecord:
    """Return a fan-out whose steps take turns on the nodes."""
    names = [f"found[{i}]" for i in range(len(durations_s))]
    ends = [runs.finished(names[i], nodes[i % len(nodes)], 0.0, took_s) for i, took_s in enumerate(durations_s)]
    group = Group("found", tuple(names), {"i": tuple(range(len(names)))})
    return record_of([Opened(0.0, tuple(runs.plan(name, "lookup") for name in names), (group,)), *ends])


def test_a_slow_tail_is_a_bar_with_its_count_that_can_be_seen():
    record = calls(SLOW_TAIL)

    (function,) = latency(record).functions

    *usual, tail = function.bars
    assert (sum(bar.count for bar in usual), tail.count) == (475, 25)
    assert tail.height > 0.2
    assert [mark.text for mark in function.marks] == ["p50", "p90", "p99"]
    assert function.marks[2].at == pytest.approx(function.scale.place(1.5))
    assert all(f">{text}</text>" in latency_svg(record) for text in ("25", "p50", "p99", "1.5 s"))
    assert "█" in run_text(record, {}).splitlines()[-1]


def test_a_few_calls_stay_dots():
    (few,), (many,) = (latency(calls([0.1] * count)).functions for count in (HISTOGRAM_FROM - 1, HISTOGRAM_FROM))

    assert (len(few.dots), few.bars) == (HISTOGRAM_FROM - 1, ())
    assert len({dot.level for dot in few.dots}) == 5
    assert (many.dots, sum(bar.count for bar in many.bars)) == ((), HISTOGRAM_FROM)


def test_the_axis_is_logarithmic_only_if_a_linear_one_would_crowd_the_short_calls():
    assert not scale_for([0.1] * 9 + [1.9], 40).is_log
    assert scale_for([0.1] * 9 + [2.1], 40).is_log
    assert [label.text for label in scale_for([0.001] * 9 + [12], 40).labels] == [
        *("1 ms", "10 ms", "100 ms", "1 s", "10 s")
    ]


@given(st.lists(st.floats(0, 1e6) | st.sampled_from([0, 1e-6, 0.001, 0.3, 1, 60]), min_size=1), st.integers(20, 60))
def test_each_duration_is_in_a_bar_of_a_readable_axis(durations_s, bars):
    durations_s.sort()

    scale = scale_for(durations_s, bars)

    assert sum(scale.counts(durations_s)) == len(durations_s)
    assert list(scale.edges_s) == sorted(set(scale.edges_s))
    assert len(scale.edges_s) < 1.3 * bars + 6
    assert 2 <= len({label.text for label in scale.labels}) == len(scale.labels) <= 8
    assert all(0 <= scale.place(each_s) <= 1 for each_s in durations_s)


def test_failed_attempts_are_told_apart():
    clean = latency(runs.faulty()).functions[1]

    assert [(dot.call.node, dot.call.failed) for dot in clean.dots] == [("process", True), ("output", False)]
    assert clean.notes == ("1 failed attempt",)


@pytest.mark.parametrize(("slow_s", "notes"), [(0.14, ()), (0.16, ("node c is 1.6 times as slow",))])
def test_a_slow_node_stands_out_and_splits_the_figure(slow_s, notes):
    record = calls([0.1, 0.1, slow_s] * 20, "abc")

    (function,) = latency(record).functions

    assert function.notes == notes
    assert [(node.node, node.count) for node in function.nodes] == [("a", 20), ("b", 20), ("c", 20)]
    assert ("<title>a</title>" in latency_svg(record)) == bool(notes)
    assert "<title>a</title>" in latency_svg(record, by_node=True)


def test_a_node_that_has_got_some_long_items_is_not_called_slow():
    pairs = zip([0.1, 0.1, 0.1, 0.3, 0.3], [0.1, 0.1, 0.3, 0.3, 0.3], strict=True)

    (function,) = latency(calls([each_s for pair in pairs for each_s in pair], "ab")).functions

    assert function.notes == ()


def test_functions_follow_the_pipeline_although_a_fan_out_has_got_its_rows_later():
    plans = runs.plan("table", "DataFrame", "fit"), runs.plan("rows", "load"), runs.plan("fit", "fit", "rows")

    found = latency(record_of([Opened(0.0, plans), *(runs.finished(plan.name, "a", 0.0, 0.1) for plan in plans)]))

    assert [f.function for f in found.functions] == [bar.name for bar in found.bars] == ["load", "fit", "DataFrame"]


def test_each_bar_lists_exactly_its_calls():
    record = calls([0.001 * 1.07**i for i in range(120)], "ab")
    (function,) = latency(record).functions
    edges_s = 0.0, *function.scale.edges_s[1:]

    for row in (function, *function.nodes):
        for bar in row.bars:
            chosen = CallRange("lookup", edges_s[bar.index], edges_s[bar.index + 1], row.node)
            assert len(slowest_calls(record, 500, chosen)) == bar.count, chosen


def test_the_kernel_lists_a_bar_of_a_large_loop_with_the_values_of_its_items():
    view = RunView(loop(5000), step_at=lambda row: Step("item", "parse", (f"text {row}",)))

    view.look("page", Wanted(frozenset(["Latency"]), calls=CallRange("parse", 0.5, 2.0)))
    assert [(call["row"], call["value"]) for call in view.detail["chosen_calls"]] == [(SLOW, f"'text {SLOW}'")]

    view.look("page", Wanted(frozenset(["Latency"]), calls=CallRange("parse", 0.0, 0.5, limit=10**6)))
    listed = view.detail["chosen_calls"]
    assert (len(listed), {call["ran_s"] for call in listed}) == (500, {ITEM_S})
    assert [call["row"] for call in listed if call["failed"]] == [FAILED]
    view.close()


def test_results_of_other_steps_are_not_shown_as_inputs():
    record = runs.fan(3)
    step = Step("best", "best_of", ([Ref("scores[0]"), Ref("scores[1]")],), {"top": 3})

    assert {call["value"] for call in detail(record, {}, step_at=lambda _: step)["slowest"]} == {"top=3"}
