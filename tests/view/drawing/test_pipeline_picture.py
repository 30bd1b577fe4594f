"""The picture of a pipeline: it fits the page, and shows which steps run without relying on colours."""

import base64
import re
from xml.etree import ElementTree

import pytest

from mpreg_lab.notebook.widgets.run_view import RunView
from mpreg_lab.types import NodeName
from mpreg_lab.view.drawing.graph import page_scene, svg
from mpreg_lab.view.drawing.legend import LOOKS, tally
from mpreg_lab.view.reports.html import run_html
from mpreg_lab.view.reports.state import headline
from mpreg_lab.view.summaries.outlook import Freshness, Outlook
from mpreg_lab.workflow.cache_notes import CacheNote, Reason, ReasonKind
from mpreg_lab.workflow.model import Group
from mpreg_lab.workflow.record import FaultKind, FaultNote, Progress, RunRecord, RunStatus, StepStatus
from tests.support.events import Opened, record_of
from tests.view.runs import plan

SVG = "{http://www.w3.org/2000/svg}"
STAGES = {"raw": "load", "tidy": "clean", "feats": "features"}


def pipeline(files: int = 40, lines: int = 7, shift: int = 0) -> RunRecord:
    """Three fan-outs over files, followed by a chain. With a shift, they do not follow each other item by item."""
    plans, groups = [], []
    for before, (name, function) in zip([None, *STAGES], STAGES.items(), strict=False):
        groups.append(Group(name, tuple(f"{name}[{i}]" for i in range(files))))
        inputs = [[f"{before}[{(i + shift) % files}]"] if before else [] for i in range(files)]
        plans += [plan(f"{name}[{i}]", function, *inputs[i]) for i in range(files)]
    needs = groups[-1].steps
    for name, function in [("table", "combine"), ("model", "fit_model"), ("scores", "evaluate"), ("rep", "report")]:
        plans.append(plan(name, function, *needs))
        needs = (name,)
    return record_of([Opened(0.0, tuple(plans[: 3 * files + lines - 3]), tuple(groups))])


def texts(picture: str) -> list[str]:
    return [element.text or "" for element in ElementTree.fromstring(picture).iter(f"{SVG}text")]


@pytest.mark.parametrize("files", [3, 40, 60])
def test_a_pipeline_of_seven_lines_fits_the_width_of_a_cell(files: int):
    scene = page_scene(pipeline(files))

    assert scene.layout.direction == "right"
    assert scene.width <= 1066
    assert scene.height <= 410
    assert not any("…" in text for node in scene.nodes for text in (*node.label, *node.below))


def test_a_graph_that_has_grown_too_wide_is_laid_out_again_when_the_run_ends():
    view, whole = RunView(pipeline(lines=3, shift=1)), pipeline(shift=1)
    view.update(whole)
    grown = view.scene["width"]
    whole.end(RunStatus.DONE, 1.0)

    view.update(whole)

    assert view.scene["width"] <= 1066 < grown
    view.close()


def test_names_are_not_broken_within_words_and_source_code_is_whole_or_left_out():
    expression = "sum(predictions) / len(predictions) * weight_of_the_sample"
    plans = plan("hyperparameters", "f"), plan("share", "sum(preds) / len(preds)"), plan("more", expression)

    first, second, third = page_scene(record_of([Opened(0.0, plans)])).nodes

    assert first.label == ("hyperparameters",)
    assert second.below == ("sum(preds) / len(preds)",)
    assert third.below == ("expression",)
    loop = "for name, g in table.groupby('name') if len(g) >= MIN_ROWS"
    (node,) = page_scene(record_of([Opened(0.0, (plan(loop, loop),))])).nodes
    assert (node.label, node.below, node.name) == (("for name, g",), (), loop)


def test_backticks_in_the_name_of_a_file_stay_text():
    record = pipeline(2, lines=3)
    reasons = Reason(ReasonKind.FILE, "Tom`s and Ann`s `x`.csv changed"), Reason(ReasonKind.CODE, "`load` changed")
    record.table.cache[0] = CacheNote(reasons=reasons)

    assert "Tom`s and Ann`s `x`.csv changed; <code>load</code> changed" in run_html(record, {})


def test_the_headline_names_the_set_up_and_the_restart_that_a_run_waits_for():
    record = pipeline(2, lines=3)
    record.table.progress |= {
        0: Progress(text="set-up of model()", is_set_up=True),
        1: Progress(text="set-up of fold 3"),
    }
    record.add_fault(FaultNote(0.0, FaultKind.RENEW, "b restarts", (NodeName("b"),)))

    assert headline(record).endswith(" done, waiting for the set-up of model(), waiting for the restart of b")


def test_parameters_are_broken_between_each_other():
    (node,) = page_scene(record_of([Opened(0.0, (plan("C=1 gamma=0.001 fold=1"),))])).nodes

    assert node.label == ("C=1 gamma=0.001", "fold=1")


def test_cached_and_computed_steps_differ_in_shape_and_are_counted_and_explained():
    record = pipeline()
    record.table.status[:] = [StepStatus.CACHED] * 39 + [StepStatus.DONE] * 85

    picture = svg(page_scene(record), record)

    assert {"1 done, 39 cached", "done: computed in this run", "cached: did not run"} <= set(texts(picture))
    assert 'class="cached-h"' in picture
    assert 'class="done-h"' not in picture


def test_all_states_have_their_own_symbols_and_those_of_a_dry_run_their_own_shapes():
    assert len({look.mark for look in LOOKS.values()}) == len(LOOKS)
    assert len({LOOKS[state].shape for state in Freshness}) == 3


def test_a_tally_that_is_too_wide_keeps_the_failed_steps():
    counts = {StepStatus.DONE: 1000, StepStatus.CACHED: 20, StepStatus.FAILED: 3000}

    assert tally(counts, 300, 11) == "1,000 done, 20 cached, 3,000 failed"
    assert tally(counts, 80, 11) == "3,000 failed"
    assert tally({StepStatus.DONE: 5}, 300, 11) == ""


def test_a_dry_run_shows_the_state_of_each_step_and_each_reason_once():
    record = pipeline()
    states = [Freshness.CURRENT] * 40 + [Freshness.OUTDATED] * 40 + [Freshness.DEPENDENT] * 44
    reasons = [""] * 40 + ["<clean> changed"] * 40 + [""] * 44

    html = run_html(record, {}, begun=False, outlook=Outlook("84 of 124 steps will run", states, reasons))

    picture = base64.b64decode(re.search(r'base64,([^"]+)', html)[1]).decode()
    assert {LOOKS[state].text for state in Freshness} <= set(texts(picture))
    assert "<b>84 of 124 steps will run</b>" in html
    assert "<b>tidy (40 steps)</b>: &lt;clean&gt; changed" in html
    assert "raw[0] current" in html
    assert ">Node<" not in html


def test_an_outdated_result_of_an_earlier_run_is_drawn_as_outdated_with_its_reason():
    record = pipeline(files=1)
    record.table.status[:] = [StepStatus.REUSED] + [StepStatus.DONE] * 6
    record.table.cache[0] = CacheNote(reasons=(Reason(ReasonKind.CODE, "`load` changed", "- a\n+ b"),))

    view = RunView(record)

    assert "outdated result of an earlier run" in texts(svg(page_scene(record), record))
    assert "<code>load</code> changed" in run_html(record, {})
    assert view.state["outdated"] == [0]
    assert "`load` changed" in view.detail["reasons"]
    assert view.detail["steps"]["0"]["changes"].endswith("- a\n+ b")
    view.close()
