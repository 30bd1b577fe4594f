"""Views of loops that are read by ranges. They must say what reading each row would say."""

import json
from array import array
from itertools import accumulate

import pytest

from mpreg_lab.notebook.widgets.run_view import RunView
from mpreg_lab.types import FunctionName, NodeName
from mpreg_lab.view.drawing.bars import MOST_BARS, Window
from mpreg_lab.view.drawing.charts import WHOLE, timeline
from mpreg_lab.view.drawing.latency import latency
from mpreg_lab.view.reports.state import Wanted, estimate
from mpreg_lab.view.summaries.step_pages import StepQuery, step_page
from mpreg_lab.view.summaries.step_states import MOST_LISTED
from mpreg_lab.view.summaries.tables import event_rows, last_events
from mpreg_lab.workflow.columns import fill, write
from mpreg_lab.workflow.model import Step
from mpreg_lab.workflow.ranges import ItemNames, Times
from mpreg_lab.workflow.record import Failure, RunRecord, StepStatus, StepTable, Usage

from . import runs

SLOW, FAILED, LARGE = 123, 301, 555
ITEM_S = 1 / 1024


def loop(count: int, queued: int = 0, slow: int = SLOW) -> RunRecord:
    """Return a loop whose batches have kept two nodes busy."""
    table = StepTable.growing(has_ranges=True)
    record = RunRecord(table)
    record.items = ItemNames("parse", range(count + queued))
    table.add_items(record.items, FunctionName("parse"), ())
    fill(table.status, range(len(table)), StepStatus.QUEUED)
    fill(table.ready_s, range(len(table)), 0.0)
    free_s = {NodeName("a"): 0.0, NodeName("b"): 0.0}
    for first in range(0, count, 250):
        keys = range(first, min(count, first + 250))
        node = min(free_s, key=free_s.__getitem__)
        edges = Times(free_s[node], array("f", [0, *accumulate(1.0 if key == slow else ITEM_S for key in keys)]))
        write(table.started_s, keys, edges[:-1])
        write(table.ended_s, keys, edges[1:])
        write(table.known_s, keys, edges[1:])
        fill(table.sent_s, keys, edges[0])
        fill(table.node, keys, node)
        fill(table.attempts, keys, 1)
        fill(table.status, keys, StepStatus.DONE)
        free_s[node] = edges[-1]
    table.status[FAILED], table.failure[FAILED] = StepStatus.FAILED, Failure("KeyError", "price")
    table.status[LARGE], table.usage[LARGE] = StepStatus.DONE, Usage(memory_bytes=10**9)
    record.now_s = max(free_s.values())
    return record


def bars_of(record: RunRecord, window: Window = WHOLE):
    return [bar for lane in timeline(record, window).lanes for bar in lane.bars]


def test_a_queue_adds_nothing_to_the_time_of_the_slots():
    (share,) = latency(loop(5000)).by_function
    assert share.total_s == share.running_s == pytest.approx(1 + 4999 * ITEM_S)

    fan = runs.fan(300, nodes=3, slots=2)
    share = latency(fan).by_function[1]
    assert 0.9 * share.total_s < share.running_s <= share.total_s <= 6 * fan.now_s


def test_an_outlier_keeps_its_bar():
    (function,) = latency(loop(5000)).functions

    assert (function.count, function.p99_s, function.max_s) == (5000, ITEM_S, 1.0)
    assert [(bar.count, bar.failed) for bar in function.bars] == [(4999, 1), (1, 0)]


def test_merged_bars_count_all_items_and_keep_slow_and_failed_ones_apart():
    bars = bars_of(loop(20_000))

    assert len(bars) <= MOST_BARS
    assert sum(bar.count for bar in bars) == 20_000
    assert sum(bar.ran_s for bar in bars) == pytest.approx(1 + 19_999 * ITEM_S)
    assert {bar.key for bar in bars if bar.count == 1} == {SLOW, FAILED}


def test_bars_are_only_merged_if_there_are_too_many():
    assert len(bars_of(loop(MOST_BARS))) == MOST_BARS
    assert len(bars_of(loop(MOST_BARS + 1))) < MOST_BARS


def test_a_window_has_a_bar_for_each_item_in_it():
    record = loop(5000)
    table = record.table

    bars = bars_of(record, Window(0.5, 0.6))

    times = enumerate(zip(table.started_s, table.ended_s, strict=True))
    assert sorted(bar.key for bar in bars) == [key for key, (a, b) in times if a and b and a <= 0.6 and b >= 0.5]
    assert [(bar.busy, bar.ran_s) for bar in bars if bar.key == SLOW] == [(pytest.approx((0, 0.1)), 1.0)]
    assert bars_of(record, Window(99, 100)) == bars_of(record, Window(record.now_s, 0))


def test_the_last_events_are_the_end_of_all():
    for record in (loop(1500, queued=100), runs.failed(), runs.fan(200)):
        every = event_rows(record)
        assert last_events(record, 50)[:2] == (every[-50:], len(every[:-50]))


def test_the_estimate_counts_each_queued_item():
    found = estimate(loop(5000, queued=5000))

    assert found is not None
    assert 5000 * ITEM_S / 2 <= found.left_s <= 5000 * ITEM_S


def test_steps_are_filtered_and_sorted():
    record = loop(3000, queued=10)
    for query, rows, matching in [
        (StepQuery(limit=2), [0, 1], 3010),
        (StepQuery(descending=True, limit=2), [3009, 3008], 3010),
        (StepQuery(order="Ran", descending=True, limit=2), [SLOW, 0], 3010),
        (StepQuery(order="Memory", limit=2), [LARGE, 0], 3010),
        (StepQuery(order="Queued", limit=3), [0, 250, 1], 3010),
        (StepQuery("keyerror PRICE"), [FAILED], 1),
        (StepQuery("done 123]", "Ran"), [1123, 2123, SLOW], 3),
        (StepQuery("queued 123]"), [], 0),
    ]:
        page = step_page(record, query)
        assert (page.rows, page.matching) == (rows, matching), query


def test_a_page_has_all_steps_only_up_to_a_size():
    assert len(RunView(loop(MOST_LISTED)).scene["steps"]) == MOST_LISTED
    assert RunView(loop(MOST_LISTED + 1)).scene["steps"] == []


def test_no_tab_names_or_sends_all_items(monkeypatch: pytest.MonkeyPatch):
    record = loop(50_000, queued=1000)
    monkeypatch.setattr(ItemNames, "__iter__", lambda _: pytest.fail("all items were named"))
    view = RunView(record.copy(), step_at=lambda row: Step("item", "parse", (f"<b>{row}",)))

    for tab in ("Results", "Timeline", "Steps", "Events", "Latency"):
        view.look("page", Wanted(frozenset([tab]), frozenset([40_000])))
        assert len(json.dumps([view.scene, view.state, view.detail])) < 400_000, tab
        assert set(map(int, view.detail["plans"])) <= set(view.state["steps"]["row"]), tab

    slowest = {"row": SLOW, "name": "parse[123]", "value": "'<b>123'", "ran_s": 1.0, "node": "a", "failed": False}
    assert view.detail["slowest"][0] == slowest
    assert view.detail["plans"]["40000"]["name"] == "parse[40000] ('<b>40000')"
    assert {(SLOW, "done", 1.0), (FAILED, "failed", round(ITEM_S, 6))} <= set(view.state["squares"]["0"])


def test_an_opened_step_of_a_large_workflow_has_its_neighbours():
    view = RunView(runs.fan(MOST_LISTED))

    view.look("page", Wanted(steps=frozenset([777])))

    plans = view.detail["plans"]
    assert (plans["777"]["box"], plans["777"]["needs"]) == (1, (0,))
    assert 777 in plans[str(MOST_LISTED + 1)]["needs"]
