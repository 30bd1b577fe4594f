"""The Python side of the run widget. The browser side is tested in tests/browser."""

import ast
import json
import math
import threading
from pathlib import Path
from queue import SimpleQueue
from typing import Any

import msgspec
import pandas as pd
import pytest
from ipywidgets import Widget

from mpreg_lab.notebook.widgets import run_view, script
from mpreg_lab.notebook.widgets.run_view import RunView
from mpreg_lab.types import StepName
from mpreg_lab.view.formats.values import rendered
from mpreg_lab.view.summaries.step_states import step_columns
from mpreg_lab.workflow.model import Ref, Step, Workflow
from mpreg_lab.workflow.plan import validate
from mpreg_lab.workflow.record import RunRecord, StepStatus
from tests.support.events import record_of, write
from tests.view import runs

FILES = Path(__file__).parents[3] / "mpreg_lab" / "notebook" / "widgets"


def test_a_view_has_the_state_of_its_record():
    view = RunView(runs.pipeline(), runs.RESULTS)

    assert view.state["headline"] == "4 steps: 4 done"
    assert [result["name"] for result in view.detail["results"]] == ["report", "summary"]
    assert repr(view) == "RunView(4 steps)"


def test_a_change_is_sent_although_another_thread_is_sending_the_code(monkeypatch):
    view = RunView(RunRecord())
    sent, has_changed, has_sent_code = set(), threading.Event(), threading.Event()

    def update():
        with view.hold_sync():
            view.alerts = [{"text": "late"}]
            has_changed.set()
            assert has_sent_code.wait(60)

    def send_state(key):
        sent.update(keys := {key} if isinstance(key, str) else set(key))
        if "_esm" in keys and updater.ident is None:
            updater.start()
            has_changed.wait(0.2)  # It may have to wait for this thread.

    updater = threading.Thread(target=update)
    view._own_code = "export default {}", ""
    monkeypatch.setattr(view, "send_state", send_state)

    view.receive_early({"kind": "code"})
    has_sent_code.set()
    updater.join()

    assert "alerts" in sent


def test_the_scene_is_set_once_and_only_when_there_are_steps():
    view = RunView(RunRecord())
    assert view.scene == {}
    seen: list[object] = []
    view.observe(seen.append, "scene")

    for length in (3, 5, 8):
        view.update(record_of(runs.pipeline_events()[:length]))

    assert len(seen) == 1


def test_a_graph_that_grows_is_sent_with_the_states_of_its_steps(monkeypatch: pytest.MonkeyPatch):
    view = RunView(runs.fan(3))
    sent: list[dict[str, Any]] = []
    monkeypatch.setattr(view, "_send", lambda content, **_: sent.append(content["state"]))
    monkeypatch.setattr(type(view.comm), "kernel", True, raising=False)  # Without one, ipywidgets 7 sends nothing.

    view.update(runs.fan(5))

    assert [{"scene", "state", "detail"} <= traits.keys() for traits in sent] == [True]


def test_a_view_may_be_updated_from_another_thread():
    view = RunView()

    thread = threading.Thread(target=view.update, args=(runs.pipeline(),), daemon=True)
    thread.start()
    thread.join()

    assert view.state["status"] == "done"


def test_details_of_large_runs_are_sent_less_often_but_at_the_end(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(run_view, "_DETAIL_EVERY_S", math.inf)
    view = RunView(runs.fan(200, ended=False))
    before = view.detail

    view.update(runs.fan(200, ended=False))
    assert view.detail is before

    view.update(runs.fan(200))
    assert view.detail is not before


def test_a_large_run_sends_only_changed_rows_and_the_latest_traits_give_all():
    record = runs.fan(1000, ended=False)
    view = RunView(record.copy())
    bases = []
    view.observe(bases.append, "base")

    for row in range(600, 700):
        write(record, record.table.names[row], status=StepStatus.RUNNING, node="b", started_s=row / 7)
        view.update(record.copy())

        base, state = (json.loads(trait["json"]) for trait in view.get_state(("base", "state")).values())
        shown = {row[0]: row for rows in (base, state["steps"]) for row in zip(*[*rows.values()][:4], strict=True)}
        assert [*shown.values()] == [*zip(*msgspec.structs.astuple(step_columns(record.table))[:4], strict=True)]
        assert len(state["steps"]["row"]) < 50
    assert len(bases) == 2


def test_a_large_run_has_the_details_that_its_pages_show():
    workflow = Workflow([Step(f"s{i}", "echo", (i,)) for i in range(200)])
    record = validate(workflow).record()
    write(record, "s7", printed="seven")
    view = RunView(record, workflow=lambda: workflow)
    assert (view.detail["timeline"], view.detail["events"], view.detail["steps"]) == (None, None, {})

    view._handle(view, {"kind": "look", "view": "a", "parts": ["Events"], "steps": []}, [])
    view._handle(view, {"kind": "look", "view": "b", "parts": [], "steps": [7, 200, -1, "x"]}, [])

    assert (view.detail["timeline"], view.detail["events"][0]["text"]) == (None, "200 steps")
    assert (len(view.base.attempts), view.state["steps"]["row"]) == (200, [])
    assert view.detail["steps"] == {
        "7": {"printed": "seven", "arguments": ({"name": "1", "pieces": ({"text": "7"},)},)}
    }


def test_a_long_run_has_all_details_at_its_end_so_that_they_need_no_kernel():
    view = RunView(runs.fan(200))

    assert len(view.detail["timeline"]["lanes"]) == 3


def test_the_headline_of_a_growing_run_goes_on_while_its_graph_waits(monkeypatch: pytest.MonkeyPatch):
    view = RunView(runs.fan(200, ended=False))
    monkeypatch.setattr(view._placing, "due_s", math.inf)

    assert view.update(runs.fan(300, ended=False))
    assert (len(view.scene["steps"]), "of 302 done" in view.state["headline"]) == (202, True)

    assert not view.update(runs.fan(300))
    assert len(view.scene["steps"]) == 302


def test_a_closed_view_asks_for_no_steps():
    asked: list[int] = []
    view = RunView(step_at=asked.append)
    view.close()

    assert not view.update(runs.fan(5))
    assert asked == []


def test_messages_of_the_page_reach_the_callbacks():
    heard: list[str] = []
    view = RunView(runs.pipeline(), cancel=lambda: heard.append("cancel"))

    view._handle(view, {"kind": "cancel"}, [])

    assert heard == ["cancel"]


def test_messages_that_are_invalid_are_ignored():
    heard: list[str] = []
    view = RunView(runs.pipeline(), cancel=lambda: heard.append("cancel"), fetch=heard.append, rerun=heard.append)

    for content in (
        {"kind": "ask", "id": 1, "what": "result", "step": 99},
        {"kind": "ask", "id": 1, "what": "rerun", "step": -1},
        {"kind": "ask", "id": "x", "what": 5, "step": 1},
        {"kind": "fold", "names": "rows", "closed": True},
        {"kind": "x"},
        None,
        5,
    ):
        view._handle(view, content, [])

    assert heard == []


def answers(view: RunView, *questions: dict[str, Any]) -> list[dict[str, Any]]:
    """Send these questions as the page does, and return the answers in the same order."""
    heard: SimpleQueue[dict[str, Any]] = SimpleQueue()
    view.send = lambda content, buffers=None: heard.put(content)
    for number, question in enumerate(questions):
        view._handle(view, {"kind": "ask", "id": number, **question}, [])
    return sorted((heard.get(timeout=30) for _ in questions), key=lambda answer: answer["id"])


def test_a_result_is_fetched_when_the_page_asks_and_is_in_no_trait():
    view = RunView(runs.pipeline(), fetch=lambda step: rendered(pd.DataFrame({step: ["a secret of 26 characters."]})))

    (answer,) = answers(view, {"what": "result", "step": 1})

    assert "a secret of 26 characters." in answer["result"]["html"]
    assert (answer["kind"], answer["id"]) == ("answer", 0)
    assert "a secret of 26 characters." not in json.dumps(view.get_state(), default=str)
    assert view.actions == ["fetch"]


def test_errors_are_sent_as_answers():
    def lost(step: str) -> object:
        raise ConnectionError(f"the result of {step!r} is gone")

    none, _ = answers(RunView(runs.pipeline()), {"what": "result", "step": 1}, {"what": "alive", "step": 0})
    gone, other = answers(
        RunView(runs.pipeline(), fetch=lost), {"what": "result", "step": 1}, {"what": "\x1b[2J", "step": 1}
    )

    assert none["error"] == "This view cannot answer 'result'"
    assert gone["error"] == "ConnectionError: the result of 'clean' is gone"
    assert other["error"] == "This view cannot answer '\\\\x1b[2J'"


def test_a_slow_fetch_does_not_hold_up_other_questions():
    go = threading.Event()
    view = RunView(runs.failed(), fetch=lambda step: go.wait(30))
    heard: SimpleQueue[dict[str, Any]] = SimpleQueue()
    view.send = lambda content, buffers=None: heard.put(content)

    view._handle(view, {"kind": "ask", "id": 1, "what": "result", "step": 0}, [])
    view._handle(view, {"kind": "ask", "id": 2, "what": "printed", "step": 1}, [])

    assert heard.get(timeout=30) == {"kind": "answer", "id": 2, "printed": "row 17\n"}
    go.set()
    assert heard.get(timeout=30)["id"] == 1


def test_all_of_a_long_output_and_traceback_can_be_asked_for():
    record = runs.failed()
    step = record.steps[StepName("clean")]
    write(record, "clean", printed="x" * 60_000)
    assert step.failure is not None
    view = RunView(record)

    printed, trace = answers(view, {"what": "printed", "step": 1}, {"what": "trace", "step": 1})

    assert len(view.detail["steps"]["1"]["printed"]) == 20_000
    assert printed["printed"] == "x" * 60_000
    assert "".join(part["text"] for part in trace["trace"]) == step.failure.traceback


def test_folding_places_the_boxes_again_and_keeps_the_state():
    view = RunView(runs.fan(5, ended=False))
    assert view.state["folded"] == {}

    view._handle(view, {"kind": "fold", "names": ["scores", "no such fold", 5], "closed": True}, [])
    assert [node["steps"] for node in view.scene["nodes"]] == [(0,), (1, 2, 3, 4, 5), (6,)]
    assert view.state["folded"] == {"1": "running"}

    view.update(runs.fan(5))
    assert view.state["folded"] == {"1": "done"}

    view._handle(view, {"kind": "fold", "names": ["scores"], "closed": False}, [])
    assert len(view.scene["nodes"]) == 7
    assert view.state["folded"] == {}


def test_large_runs_begin_folded():
    view = RunView(runs.fan(200))

    assert [len(node["steps"]) for node in view.scene["nodes"]] == [1, 200, 1]
    view.fold({"scores"}, closed=False)
    assert len(view.scene["nodes"]) == 202


def test_the_page_never_gets_markup_from_a_text():
    text = script("run_view.js")

    for word in ("innerHTML", "outerHTML", "insertAdjacentHTML", "eval(", "http:", "https:", "import("):
        assert word not in text.replace("http://www.w3.org/2000/svg", ""), word


def test_widgets_know_no_client():
    tree = ast.parse((FILES / "run_view.py").read_text())
    modules = {node.module for node in ast.walk(tree) if isinstance(node, ast.ImportFrom)}

    assert not any("client" in (module or "") for module in modules)


def teardown_module() -> None:
    Widget.close_all()


def test_names_with_a_lone_surrogate_can_be_sent_to_the_page():
    steps = [Step("a\ud800", "echo", (1,)), Step("b", "echo", (Ref("a\ud800"),))]
    workflow = Workflow(steps, name="\udfff")
    view = RunView(validate(workflow).record(), workflow=lambda: workflow)

    for told in (view.scene, view.state, view.detail):
        json.dumps(told, ensure_ascii=False).encode()
    assert "a\\ud800" in json.dumps(view.scene).replace("\\\\", "\\")
