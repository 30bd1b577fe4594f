"""A cell that runs in order is still a workflow: it has a run, sweeps, a history and exports."""

import gc
import weakref

import pytest

from mpreg_lab import Ref, Step, running_clusters
from mpreg_lab.client.runs.run import Run
from mpreg_lab.errors import RunTimeoutError, SavedRunError, StepSkippedError, UnknownStepError


def test_brief_cell_starts_no_cluster(cells):
    cells.begin()
    seen = cells.run("a = slow(1)\nb = slow(2)\nsquares = [slow(x) for x in range(5)]\nlen(squares)")
    assert (seen.error, seen.value, seen.here) == (None, "int 5", 7)
    assert not running_clusters()


def test_run_keeps_its_values(cells):
    cells.begin()
    cells.run("x = [1]\nx = x + [2]\ny = len(x)", "-o run")
    cells.plain("x = y = None")
    run = cells.names["run"]
    assert (run["x"], run["y"], run.results, run.status.value) == ([1, 2], 2, {"y": 2}, "done")
    assert run[next(iter(run.record.steps))] == [1]
    with pytest.raises(UnknownStepError, match="'z'"):
        run["z"]


def test_version_that_was_changed_in_place_is_refused(cells):
    cells.begin()
    cells.run("x = [1]\nx.append(2)", "-o run")
    run = cells.names["run"]
    assert run["x"] == [1, 2]
    with pytest.raises(SavedRunError, match="changed it in place"):
        run[next(iter(run.record.steps))]


def test_failed_run(cells):
    cells.begin("b = 'old'")
    seen = cells.run("a = 1\nb = a / 0\nc = 3", "-o run")
    run = cells.names["run"]
    assert isinstance(seen.error, ZeroDivisionError)
    assert (run["a"], cells.names["b"], "c" in cells.names, list(run.errors)) == (1, "old", False, ["b"])
    with pytest.raises(ZeroDivisionError):
        run["b"]
    with pytest.raises(StepSkippedError):
        run["c"]


@pytest.mark.parametrize(
    "cell", ["big = Big()\nn = id(big)", "big = Big()\nbig.n = slow(1)\nboth = [big for _ in 'ab']\ndel both"]
)
def test_nothing_keeps_a_deleted_value_alive(cells, cell):
    cells.begin("class Big: pass")
    assert cells.run(cell).error is None
    alive = weakref.ref(cells.names["big"])
    cells.plain("del big")
    gc.collect()
    assert alive() is None


SWEEPS = {
    "comprehension": "scores = [slow(k) for k in range(4)]",
    "loop": "scores = []\nfor k in range(4):\n    scores.append(slow(k))",
    "dict": "scores = {k: slow(k) for k in range(4)}",
}


@pytest.mark.parametrize("cell", SWEEPS.values(), ids=SWEEPS)
def test_sweep_has_a_row_for_each_item(cells, cell):
    cells.begin()
    cells.run(cell, "-o run")
    run, slow = cells.names["run"], cells.names["slow"]
    table = run.frame("scores")
    assert table["k"].tolist() == [0, 1, 2, 3]
    assert table["result"].tolist() == [slow(k) for k in range(4)]
    assert run["scores", 2] == run["scores[2]"] == slow(2)


def test_nested_sweep_has_a_column_for_each_variable(cells):
    cells.begin()
    cells.run("scores = [slow(a * b) for a in (1, 2) for b in (3, 4, 5)]", "-o run")
    table = cells.names["run"].frame("scores")
    assert list(zip(table["a"], table["b"], strict=True)) == [(a, b) for a in (1, 2) for b in (3, 4, 5)]
    assert table["result"].tolist() == cells.names["scores"]


def test_timeout_stops_a_line_in_the_notebook(cells):
    cells.begin("import time")
    seen = cells.run("a = 1\ntime.sleep(600)\nb = 2", "--timeout 0.2 -o run")
    assert isinstance(seen.error, RunTimeoutError)
    assert "b" not in cells.names
    assert cells.names["run"]["a"] == 1


def test_exports(cells):
    cells.begin("def double(x): return 2 * x")
    cells.run("a = double(123_456)\nb = double(a)", "-o run")
    run = cells.names["run"]
    assert list(Run.from_json(run.to_json()).record.steps) == ["a", "b"]
    assert Run.from_json(run.to_json())["b"] == 493_824
    assert "493" in run.to_html()
    script = {"__name__": "script"}
    exec(run.to_python(), script)
    assert script["workflow"].steps == (Step("a", "double", (123_456,)), Step("b", "double", (Ref("a"),)))


def test_export_has_the_values_of_calls_inside_arguments(cells):
    cells.begin("def settings(k): return {'depth': k}\ndef train(config): return config['depth']")
    cells.run("scores = [train(settings(k)) for k in range(2)]", "-o run")
    script = {"__name__": "script"}
    exec(cells.names["run"].to_python(), script)
    assert [step.args for step in script["workflow"].steps] == [({"depth": 0},), ({"depth": 1},)]


def test_history_lists_the_cell(cells):
    cells.begin()
    cells.run("a = slow(1)", "first")
    assert "first" in cells.plain("print(repr(get_ipython().run_line_magic('mpreg', 'runs')))").printed


def test_outdated_input_is_reported(cells):
    cells.begin("k = 1")
    cells.run("a = slow(k)")
    cells.plain("k = 2")
    seen = cells.run("b = slow(a)", "-o run")
    assert "'a'" in " ".join(notice.text for notice in cells.names["run"].notices), seen
