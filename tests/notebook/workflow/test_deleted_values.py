"""`del` frees a large value that the run of a workflow cell has assigned or read, and that run stays whole."""

import gc
import weakref

import numpy as np
import pytest
from IPython.core.interactiveshell import InteractiveShell
from IPython.utils.capture import capture_output

from mpreg_lab.engine import disk
from mpreg_lab.notebook import deletions

SETUP = """
import numpy as np, pandas as pd
SIZE = 1_000_000
def two():
    return np.ones(SIZE), np.zeros(SIZE)
def total(values, more=0):
    return values.sum() + more
def numbers():
    return [1, 2]
"""


class Notebook:
    def __init__(self):
        self.shell = InteractiveShell.instance()
        self.names = self.shell.user_ns

    def __call__(self, cell):
        with capture_output(display=True) as output:
            self.shell.run_cell(cell, store_history=True).raise_error()
        return output.stdout + output.stderr + "".join(each.data.get("text/plain", "") for each in output.outputs)

    def workflow(self, text, flags=""):
        """Run a cell, and return its run. Like `Out`, the caller is no variable of the notebook."""
        self(f"%%mpreg_workflow --assign {flags}\n{text}")
        return self.names["cluster"].runs[-1]

    def frees(self, expression, cell):
        value = weakref.ref(self.shell.ev(expression))
        self(cell)
        gc.collect()
        return value() is None


@pytest.fixture(scope="module")
def notebook():
    notebook = Notebook()
    notebook("%load_ext mpreg_lab\n%mpreg start 1 --processes")
    notebook(SETUP)
    yield notebook
    notebook("cluster.stop()\n%unload_ext mpreg_lab")
    InteractiveShell.clear_instance()


@pytest.mark.parametrize(
    ("text", "watched", "deletion"),
    [
        ("raw = np.ones(SIZE)\nmean = raw.mean()", "raw", "del raw"),
        ("raw = pd.Series(np.ones(SIZE))", "raw", "raw = None"),
        ("raw, other = two()", "raw", "%xdel raw"),
        ("raw = [np.ones(SIZE // 2) for _ in range(2)]", "raw[1]", "del raw"),
    ],
)
def test_a_deleted_result_is_freed_and_stays_readable(notebook, text, watched, deletion):
    run = notebook.workflow(text)

    assert notebook.frees(watched, deletion)
    assert np.sum(run["raw"]) == 1_000_000


def test_the_run_keeps_what_the_notebook_has_changed_and_knows_of_the_change(notebook):
    run = notebook.workflow("raw = np.ones(SIZE)\nsame = np.ones(SIZE) * 2")

    assert notebook.frees("raw", "raw[0] = 7\ndel raw, same")
    assert run["raw"][:2].tolist() == [7, 1]
    assert (run._is_modified("raw"), run._is_modified("same")) == (True, False)


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("found = total(data)", 1e6),
        ("found = data[:10].sum() + total(data)", 1e6 + 10),
        ("more = numbers()\nfound = [total(data, n) for n in more]", [1e6 + 1, 1e6 + 2]),
        (
            "out = {}\nfor n in (1, 2):\n    x = total(data, n)\n    out[n] = total(data, x)\nfound = out[2]",
            2e6 + 2,
        ),
    ],
)
def test_a_deleted_argument_is_freed_and_its_steps_can_run_again(notebook, text, expected):
    notebook("data = np.ones(SIZE)")
    run = notebook.workflow(text)

    assert notebook.frees("data", "del data")
    assert notebook.names["cluster"].run(run.template or run.workflow)["found"] == expected


def test_a_value_stays_while_a_variable_has_it_or_its_run(notebook):
    notebook.workflow("raw = np.ones(SIZE)", "-o run")

    assert not notebook.frees("raw", "alias = raw\ndel raw")
    assert notebook.names["run"]["raw"] is notebook.names["alias"]
    assert not notebook.frees("alias", "del alias")
    assert notebook.frees("run['raw']", "del run")


def test_a_value_that_cannot_move_stays_readable_and_is_named(notebook, monkeypatch):
    monkeypatch.setattr(deletions, "_NAMED_BYTES", 1_000_000)
    run = notebook.workflow("raw = np.ones(SIZE)\nsmall = np.ones(10)")
    monkeypatch.setattr(disk, "_RESERVE_BYTES", 1 << 62)

    assert notebook("del small") == ""
    assert "About 8 MB of the deleted or replaced values stay in memory" in notebook("del raw")
    assert run["raw"].sum() == 1_000_000


def test_the_variables_of_a_script_stay_the_same_objects(notebook, tmp_path):
    script = tmp_path / "script.py"
    script.write_text("import numpy\nTABLE = numpy.zeros(1_000_000)\nFIRST = TABLE[:1]\ndef first(): return TABLE[0]")
    notebook(f"%run {script}\ndel TABLE\ndef call(function): return function()")
    notebook.workflow("found = call(first)", "-o run")

    notebook("del run")
    notebook("FIRST[0] = 3")

    assert notebook.shell.ev("first()") == 3


@pytest.mark.parametrize("text", ["tables = [np.ones(SIZE) for _ in range(2)]", "tables = two()"])
def test_deleting_a_loop_variable_leaves_the_list_of_the_notebook_in_its_run(notebook, text):
    run = notebook.workflow(text)
    notebook("for table in tables:\n    table[0] = 7")

    notebook("del table")

    assert run["tables"] is notebook.names["tables"]
    assert notebook.frees("tables[1]", "del tables")
