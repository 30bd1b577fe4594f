"""The buttons of a run view, tested on a real cluster without a browser."""

import asyncio
import threading
from collections.abc import Iterator
from queue import SimpleQueue
from typing import Any

import pytest
from IPython.core.interactiveshell import InteractiveShell
from ipywidgets import Widget
from matplotlib.figure import Figure

from mpreg_lab import LocalCluster, Ref, Step, Workflow
from mpreg_lab.notebook.clusters import Notebook
from mpreg_lab.notebook.display.run_display import (
    RunDisplay,
    WorkflowPreview,
    _CallsOfLibrary,
    run_of_cell,
    shown_if_slow,
    watch,
)
from mpreg_lab.workflow.record import RunStatus


@pytest.fixture
def cluster() -> Iterator[LocalCluster]:
    with LocalCluster(2) as cluster:
        yield cluster


@pytest.fixture(autouse=True)
def no_widgets_left() -> Iterator[None]:
    yield
    Widget.close_all()


def ask(live: RunDisplay, what: str, step: int) -> dict[str, Any]:
    heard: SimpleQueue[dict[str, Any]] = SimpleQueue()
    live.view.send = lambda content, buffers=None: heard.put(content)
    live.view._handle(live.view, {"kind": "ask", "id": 7, "what": what, "step": step}, [])
    return heard.get(timeout=30)


def test_calls_of_libraries_are_in_a_new_run_after_an_interrupt(cluster: LocalCluster, monkeypatch: pytest.MonkeyPatch):
    def interrupt(_: threading.Timer) -> None:
        raise KeyboardInterrupt

    shell, client = InteractiveShell(), cluster._client
    with monkeypatch.context() as patched:
        patched.setattr(threading.Timer, "start", interrupt)
        with pytest.raises(KeyboardInterrupt):
            run_of_cell(client, "fit", shell)
    runs = []
    for _ in range(2):
        runs.append(run_of_cell(client, "fit", shell))
        shell.events.trigger("post_run_cell", None)

    assert runs[0] is not runs[1]
    assert all(run is not None and run.done for run in runs)


def test_the_result_of_an_inner_step_comes_from_its_node(cluster: LocalCluster):
    cluster.register(lambda rows: sum(rows), name="total")
    steps = [Step("rows", "echo", ([1, 2, 3],)), Step("sum", "total", (Ref("rows"),))]
    run = cluster.run(Workflow(steps))
    live = RunDisplay(run)
    assert live.wait(30)

    answer = ask(live, "result", 0)

    assert "rows" not in run.results
    assert answer["result"]["preview"]["text"] == "[1, 2, 3]"


def test_a_figure_is_drawn_correctly_for_the_view_and_the_saved_output_at_once(cluster: LocalCluster):
    figure = Figure()
    figure.subplots().bar(["a", "b"], [1, 2])
    run = cluster.run(Workflow([Step("plot", "echo", (figure,))]))
    live = RunDisplay(run)
    assert live.wait(30)
    image = ask(live, "result", 0)["result"]["image"]
    saved: list[str] = []
    threads = [threading.Thread(target=lambda: saved.append(run._repr_mimebundle_()[0]["text/html"])) for _ in range(5)]
    for thread in threads:
        thread.start()

    live_images = [ask(live, "result", 0)["result"]["image"] for _ in threads]

    for thread in threads:
        thread.join()
    assert live_images == [image] * 5
    assert all(image in html for html in saved)


def test_a_step_that_has_no_result_yet_is_reported(cluster: LocalCluster):
    go = threading.Event()
    cluster.register(lambda: go.wait(30), name="wait")
    run = cluster.submit(Workflow([Step("a", "wait")]))
    live = RunDisplay(run)

    answer = ask(live, "result", 0)

    assert answer["error"].startswith("StepNotFinishedError: step 'a' is ")
    go.set()
    run.wait(30)
    assert live.wait(30)


def test_a_run_from_a_step_on_takes_the_place_of_the_first(cluster: LocalCluster):
    calls: list[str] = []

    @cluster.function(name="note")
    def note(name: str, *_: object) -> int:
        calls.append(name)
        return len(calls)

    steps = [Step("one", "note", ("one",)), Step("two", "note", ("two", Ref("one")))]
    first = cluster.run(Workflow(steps))
    names = {"run": first}
    live = RunDisplay(first, "run", names)
    assert live.wait(30)

    assert ask(live, "rerun", 1) == {"kind": "answer", "id": 7}
    assert live.wait(30)

    assert calls == ["one", "two", "two"]
    assert live.view.state["steps"]["status"] == ["reused", "done"]
    assert live.view.reruns == {"count": 1, "text": "Re-run from two. The variable 'run' holds the new run."}
    assert names["run"].results == {"two": 3}
    assert first.results == {"two": 2}


def test_the_failed_steps_run_again_from_the_view(cluster: LocalCluster):
    calls: list[int] = []

    @cluster.function
    def flaky(item: int) -> int:
        calls.append(item)
        if item % 2 and calls.count(item) == 1:
            raise OSError("busy")
        return item

    steps = [Step(f"s{i}", "flaky", (i,)) for i in range(4)]
    steps.append(Step("all", "echo", ([Ref(step.name) for step in steps],)))
    names = {"run": cluster.submit(Workflow(steps))}
    live = RunDisplay(names["run"], "run", names)
    assert live.wait(30)
    assert [tuple(group["steps"]) for group in live.view.detail["failures"]] == [(1, 3)]

    assert ask(live, "rerun_failed", 0) == {"kind": "answer", "id": 7}
    assert live.wait(30)

    assert sorted(calls) == [0, 1, 1, 2, 3, 3]
    assert names["run"]["all"] == [0, 1, 2, 3]
    assert live.view.detail["failures"] == []


def test_the_view_offers_to_run_the_steps_whose_function_has_changed(cluster: LocalCluster):
    cluster.register(lambda x: 6 // x, name="share")
    steps = [Step("good", "share", (2,)), Step("bad", "share", (0,))]
    names = {"run": cluster.run(Workflow(steps), check=False)}
    live = RunDisplay(names["run"], "run", names)
    assert live.wait(30)
    cluster.register(lambda x: 6 // (x + 1), name="share")

    assert ask(live, "rerun_failed", 0) == {"kind": "answer", "id": 7}
    assert live.wait(30)
    assert (names["run"].results, live.view.reruns["outdated"]) == ({"good": 3, "bad": 6}, True)
    assert "`good` is outdated" in live.view.detail["reasons"]

    assert ask(live, "rerun_outdated", 0) == {"kind": "answer", "id": 7}
    assert live.wait(30)
    assert (names["run"].results, "outdated" in live.view.reruns) == ({"good": 2, "bad": 6}, False)


def test_the_line_for_the_debugger_names_the_run_that_is_shown(cluster: LocalCluster):
    workflow = Workflow([Step("parts[0]", "echo", (1,))])
    names = {"run": cluster.run(workflow)}
    live, other = RunDisplay(names["run"], "run", names), RunDisplay(cluster.run(workflow))
    assert live.wait(30)
    assert other.wait(30)

    assert ask(live, "debug", 0)["command"] == "%mpreg debug 'parts[0]' run"
    assert ask(other, "debug", 0)["command"] == f"%mpreg debug 'parts[0]' 1 -c {cluster.name}"
    names["run"] = cluster.run(workflow)
    assert ask(live, "debug", 0)["command"] == f"%mpreg debug 'parts[0]' 0 -c {cluster.name}"
    cluster.runs.clear()
    assert "Keep it in a variable" in ask(live, "debug", 0)["error"]


def test_cancel_stops_the_run_that_is_shown(cluster: LocalCluster):
    @cluster.function
    async def forever() -> None:
        await asyncio.Event().wait()

    run = cluster.submit(Workflow([Step("a", "forever")]))
    live = RunDisplay(run)

    live.view._handle(live.view, {"kind": "cancel"}, [])

    assert run.join(30)
    assert live.wait(30)
    assert live.view.state["headline"] == "1 step: 1 cancelled"


def test_a_run_whose_library_cancelled_calls_does_not_look_successful(cluster: LocalCluster):
    run = _CallsOfLibrary(cluster._client, "joblib")
    with run.collecting():
        cluster.submit(int).result()
        late = cluster.submit(asyncio.sleep, 3600)

    late.cancel()
    run.close()

    assert run.join(30)
    assert run.status is RunStatus.CANCELLED
    assert repr(run) == "OpenRun(2 steps: 1 done, 1 cancelled)"


def test_rerunning_an_unfinished_run_is_an_error(cluster: LocalCluster):
    go = threading.Event()
    cluster.register(lambda: go.wait(30), name="wait")
    run = cluster.submit(Workflow([Step("a", "wait")]))
    live = RunDisplay(run)

    assert "RunNotFinishedError: the run is still in progress" in ask(live, "rerun", 0)["error"]
    go.set()
    run.wait(30)
    assert live.wait(30)


def test_a_workflow_is_shown_while_it_is_submitted(cluster: LocalCluster, monkeypatch: pytest.MonkeyPatch):
    displayed = threading.Event()
    monkeypatch.setattr(RunDisplay, "display", lambda _: displayed.set())
    workflow = Workflow([Step("a", "echo", (1,))])

    with shown_if_slow(Notebook({}, plain=False), WorkflowPreview(workflow), "run") as shown:
        assert displayed.wait(30)  # as if the nodes were still importing
        assert "receiving the functions" in shown[0].view.state["headline"]
        run = cluster.submit(workflow)
    shown[0].follow(run)

    assert shown[0].wait(30)
    assert shown[0].view.state["headline"] == "1 step: 1 done"


def test_stop_at_the_moment_in_which_a_run_starts_shows_its_end(cluster: LocalCluster, monkeypatch: pytest.MonkeyPatch):
    displayed, follow = threading.Event(), RunDisplay.follow
    monkeypatch.setattr(RunDisplay, "display", lambda _: displayed.set())
    workflow = Workflow([Step("a", "echo", (1,))])
    with shown_if_slow(Notebook({}, plain=False), WorkflowPreview(workflow), "run") as shown:
        assert displayed.wait(30)
        run = cluster.submit(workflow)

    def stop(*_: object) -> None:
        monkeypatch.setattr(RunDisplay, "follow", follow)
        raise KeyboardInterrupt

    monkeypatch.setattr(RunDisplay, "follow", stop)
    with pytest.raises(KeyboardInterrupt):
        watch(Notebook({}, plain=False), run, "run", shown=shown)

    assert shown[0].wait(30)
    assert "receiving the functions" not in shown[0].view.state["headline"]


def test_a_view_reads_a_record_that_does_not_change():
    with LocalCluster(1) as cluster:
        go = threading.Event()
        cluster.register(go.wait, name="wait")
        run = cluster.submit(Workflow([Step("a", "wait")]))
        live = RunDisplay(run)

        assert live.view._record is not run.record
        assert run._still is not run.record
        go.set()
        run.join()
        assert live.wait(30)
        assert run._still is run.record


def test_stop_cancels_a_run_whose_view_is_not_displayed_yet(monkeypatch: pytest.MonkeyPatch):
    def stop(_: RunDisplay) -> None:
        raise KeyboardInterrupt

    monkeypatch.setattr(RunDisplay, "display", stop)
    with LocalCluster(1, slots=1) as cluster:
        go = threading.Event()
        cluster.register(go.wait, name="wait")
        run = cluster.submit(Workflow([Step("a", "wait"), Step("b", "wait")]))
        with pytest.raises(KeyboardInterrupt):
            watch(Notebook({}, plain=False), run, "run")
        go.set()

        assert run.join(30)
        assert run.status is RunStatus.CANCELLED


def test_a_workflow_that_cannot_be_submitted_does_not_look_active(monkeypatch: pytest.MonkeyPatch):
    displayed = threading.Event()
    monkeypatch.setattr(RunDisplay, "display", lambda _: displayed.set())
    views: list[RunDisplay] = []

    def submit() -> None:
        with shown_if_slow(
            Notebook({}, plain=False), WorkflowPreview(Workflow([Step("a", "echo", (1,))])), "run"
        ) as shown:
            assert displayed.wait(30)
            views.extend(shown)
            raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        submit()

    assert views[0].view.state["headline"] == "1 step, not run"
