"""What a cell shows when it has ended, if it prints a lot or calls `clear_output`."""

import nbformat
import pytest
from nbclient import NotebookClient
from nbformat.v4 import new_code_cell, new_notebook

pytestmark = pytest.mark.slow

SETUP = """
%load_ext mpreg_lab
%mpreg start 2 --processes
import os, time
from mpreg_lab.notebook.kernel import current_cell
from IPython.display import clear_output
os.environ["MPREG_PROGRESS"] = "on"
def step(x):
    time.sleep(0.3 + 0.6 * (x == 103))
    return x + 1
"""
IN_ORDER = "%%mpreg_parallel\nx = 0\nfor _ in range(7):\n    x = step(x)\n"
PARALLEL = "%%mpreg_parallel --always --jobs 1\nprint('head')\nfor k in range(100, 105):\n    x = step(k)\n"
CELLS = {
    "clear first": IN_ORDER + "    clear_output(wait=True)\n    print(x)",
    "clear last": IN_ORDER + "    print(x)\n    clear_output(wait=True)",
    "clear all": IN_ORDER + "    clear_output()",
    "warning": IN_ORDER.replace("\n", " --retries 1\n", 1) + "    clear_output(wait=True)\n    print(x)",
    # nbclient sends no id of the cell, as JupyterLab does.
    "prints": PARALLEL.replace("\n", "\ncurrent_cell.cell_id = 'a'\n", 1) + "    print(x)",
    "no id": PARALLEL + "    print(x)",
    "open line": PARALLEL.replace("'head'", "'head', end=' '") + "    print(x, end=' ')",
    "line": PARALLEL + "    print(x)\n    clear_output(wait=True)",
    "brief": "%%mpreg_parallel\nx = 1",
    "brief print": "%%mpreg_parallel\nprint(1)",
    "workflow": "%%mpreg_workflow\ny = step(103)\nz = step(y - 1)",
}


@pytest.fixture(scope="module")
def shown(tmp_path_factory):
    """The texts of the outputs of each cell."""
    notebook = new_notebook(cells=[new_code_cell(cell.strip()) for cell in (SETUP, *CELLS.values())])
    NotebookClient(notebook, timeout=120, resources={"metadata": {"path": tmp_path_factory.mktemp("kept")}}).execute()
    nbformat.validate(notebook)
    return {
        name: [output.get("text") or output["data"].get("text/plain", "") for output in cell.outputs]
        for name, cell in zip(CELLS, notebook.cells[1:], strict=True)
    }


@pytest.mark.parametrize(
    ("name", "printed"), [("clear first", "7\n"), ("clear last", "7\n"), ("clear all", ""), ("warning", "7\n")]
)
def test_a_message_stays_once_above_the_last_output(shown, name, printed):
    message, *rest = filter(None, shown[name])

    assert "needs 'x' from the iteration before" in message
    assert "".join(rest) == printed


def test_the_progress_line_is_above_all_prints(shown):
    _, line, *rest = shown["prints"]

    assert line.startswith("5 iterations")
    assert "".join(rest).startswith("head\n101\n102\n103\n104\n105\n")


@pytest.mark.parametrize(("name", "end"), [("no id", "\n"), ("open line", " ")])
def test_a_program_that_executes_the_notebook_gets_the_line_below_all_prints(shown, name, end):
    widget = shown[name].index("")

    assert "".join(shown[name][:widget]).startswith(end.join(["head", "101", "102", "103", "104", "105", ""]))
    assert shown[name][widget + 1].startswith("5 iterations")


def test_the_progress_line_survives_a_clear_and_erases_nothing(shown):
    _, line, printed = shown["line"]

    assert line.startswith("5 iterations")
    assert printed == "105\n"


def test_a_cell_that_prints_nothing_has_no_output(shown):
    assert shown["brief"] == []


def test_no_output_is_left_empty(shown):
    _widget, *others = shown["workflow"]

    assert others == ["Run(2 steps: 2 done)"]
    assert shown["brief print"] == ["1\n"]
