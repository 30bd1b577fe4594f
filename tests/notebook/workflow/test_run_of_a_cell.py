"""The variable of `-o` has the results and the notices of its own cell."""

import pytest
from IPython.utils.capture import capture_output

from mpreg_lab import LocalCluster
from mpreg_lab.errors import WorkflowError
from tests.notebook.magics.test_magics import run
from tests.notebook.output import test_cell_findings
from tests.notebook.output.test_cell_findings import on_processes, said

shell = test_cell_findings.shell
notebook = test_cell_findings.notebook

HOLDER = """
import sqlite3
class Model:
    def predict(self, x): return 3 * x
def triple(x): return 3 * x
def query(x): return app.db.execute("select 3 * ?", [x]).fetchone()[0]
def bound_to(db): return lambda x: db.execute("select 3 * ?", [x]).fetchone()[0]
def second(_, x): return 3 * x
app = types.SimpleNamespace(db=sqlite3.connect(":memory:"), triple=triple, model=Model(), second=second)
other = types.SimpleNamespace(db=app.db, query=query)
third = types.SimpleNamespace(db=app.db, query=bound_to(app.db))
"""


def test_a_cell_shows_each_notice_once_and_the_store_has_them(notebook, tmp_path):
    run(notebook, f"import mpreg_lab\nsaving = mpreg_lab.LocalCluster(1, store={str(tmp_path)!r})\nm = 0")

    lines = said(notebook, "a = load()\nm = count(a)", "-o run --no-assign --cluster saving")

    notices = notebook.user_ns["run"].notices
    assert [notice.kind for notice in notices] == ["assignment"]
    assert [notice.text for notice in notices] == lines
    notebook.user_ns["saving"].stop()
    with LocalCluster(1, store=tmp_path) as later:
        assert later.runs[-1].notices == notices


@on_processes
def test_a_parallel_loop_whose_results_are_views_of_masked_arrays_has_no_warning(notebook):
    run(notebook, "items = [masked, masked.copy()]\ndef head(item): return item[:1]")

    with capture_output():
        notebook.run_cell("%%mpreg_parallel --always\nrows = [head(item) for item in items]").raise_error()

    assert run(notebook, "list(map(np.shares_memory, rows, items))") == [True, True]
    assert notebook.user_ns["cluster"].runs[-1].notices == ()


@on_processes
def test_a_function_in_an_object_with_a_connection_runs_on_nodes_unless_it_needs_that(notebook):
    run(notebook, HOLDER)
    calls = {"app.triple(x)": 2, "app.model.predict(x)": 2}
    calls |= dict.fromkeys(["app.second(app, x)", "other.query(x)", "third.query(x)"], 0)

    for last, (call, steps) in enumerate(calls.items()):
        said(notebook, f"values = [{call} for x in (1, {last})]", "-o run")

        kept = notebook.user_ns["run"].wait()
        on_nodes = sum(step.node != "notebook" for step in kept.record.steps.values())
        assert (kept["values"], on_nodes) == ([3, 3 * last], steps), call
    run(notebook, "app.db.close()")


def test_a_cell_without_steps_replaces_the_earlier_run(notebook):
    cells = {"import os\nn = 5": {"n": 5}, "n = [count(x) for x in []]": {"n": []}, "# nothing": {}}
    for text, results in cells.items():
        said(notebook, "n = count(old)", "-o run --assign")

        said(notebook, text, "-o run --assign")

        kept = notebook.user_ns["run"]
        assert (kept.results, kept.status, len(kept.frame())) == (results, "done", 0), text
        assert kept.from_json(kept.to_json()).status == "done"
        assert "0 steps" in kept.to_html()
        assert text in kept.to_html()
        with pytest.raises(WorkflowError, match="Run the cell again"):
            kept.rerun(from_step="n")


def test_a_discarded_result_leaves_no_old_value(notebook):
    run(notebook, "a = 'old'")

    said(notebook, "a = load()\nm = count(a)", "--keep returned")

    assert notebook.user_ns.keys() & {"a", "m"} == {"m"}
