"""The graph has the main facts of a run and fits its page."""

import base64
import re

import pytest

from mpreg_lab.notebook.widgets.run_view import RunView
from mpreg_lab.view.drawing.graph import box_facts, page_scene
from mpreg_lab.view.reports.html import run_html, run_page
from mpreg_lab.view.summaries.incidents import incidents
from mpreg_lab.workflow.cell_lines import CellLine, CellLines
from mpreg_lab.workflow.record import Attempt, RunRecord
from tests.support.events import Opened, record_of
from tests.view import runs
from tests.view.test_large_runs import loop

TIMING = re.compile(r'<img class="mpreg-timing"[^>]*>|(?<=<span class="mpreg-timing">)[^<]*')
CODE = {
    "rows": "parse_csv(text)",
    "clean": "clean_rows(rows)",
    "features": "extract_features(clean.rows)",
    "parts": "split(features, seed=2007)",
    "forest": "train_forest(parts, seed=2007)",
    "needs": "importance(forest, parts, seed=2007)",
}


def chain() -> RunRecord:
    names = list(CODE)
    record = record_of([Opened(0.0, tuple(runs.plan(name, "f", *names[:i][-1:]) for i, name in enumerate(names)))])
    record.cell = CellLines({name: CellLine("line 1", name, code) for name, code in CODE.items()})
    return record


def retried_fan() -> RunRecord:
    record = runs.fan(36)
    record.table.earlier[5] = (Attempt(None, 0.02, 0.02, 0.03, runs.FAILURE),)
    record.table.attempts[5] = 2
    return record


@pytest.mark.parametrize(("page_px", "direction"), [(1060, "right"), (800, "right"), (400, "down")])
def test_no_text_is_cut_while_the_page_has_room(page_px, direction):
    scene = page_scene(chain(), page_px=page_px)

    assert scene.layout.direction == direction
    assert 0.7 * scene.width <= page_px
    assert ["".join(node.below).replace(" ", "") for node in scene.nodes] == [c.replace(" ", "") for c in CODE.values()]


def test_the_view_follows_the_width_of_its_page(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(RunView, "_last_page_px", 1000.0)
    view = RunView(chain())
    assert view.scene["width"] > 400

    view.fit(400)

    assert view.scene["width"] <= 400
    view.close()


def test_a_folded_fan_out_has_its_time_its_histogram_and_its_retries():
    record = retried_fan()
    steps = [record.steps[name] for name in record.groups[0].steps]
    scene = page_scene(record, page_px=800)

    (facts,) = box_facts(record, scene).values()

    assert facts.took_s == pytest.approx(max(s.ended_s for s in steps) - min(s.started_s for s in steps))
    assert sum(bar.count for bar in facts.bars) == 36
    assert (facts.each, facts.retried_tiles) == ("1 retried", (4,))
    exported = base64.b64decode(re.findall(r'base64,([^"]+)', run_page(record, {}))[0]).decode()
    assert f">{facts.took}</text>" in exported
    assert ">1 retried</text>" in exported


def test_the_time_of_a_large_loop_is_exact_although_its_histogram_is_of_a_sample():
    record = loop(20_000)

    (facts,) = box_facts(record, page_scene(record, page_px=800)).values()

    assert facts.took_s == pytest.approx(record.now_s)
    assert "sample of 2,000" in facts.title


def test_the_first_line_names_lost_nodes_and_retries_of_this_run():
    record = runs.pipeline()
    record.add_fault(runs.fault(-3.0, "kill", "old killed", "old"))

    assert incidents(record) == ""
    assert incidents(runs.faulty()) == "node process lost, 1 step retried"
    assert "node process lost, 1 step retried</span>" in run_html(runs.faulty(), {}).partition("<details")[0]
