"""What the tests of stages have in common: functions for their cells, and the comparison with plain Python."""

import textwrap

import pytest

from mpreg_lab.notebook.clusters import Notebook
from tests.notebook.parallel.comparing import loops_as_steps, open_notebook

SETUP = """
import collections, contextlib, itertools, json, sqlite3, time
from pathlib import Path
months = [1, 2, 3]
def load(n):
    return pd.DataFrame({"shop": list("aba"), "sold": [n, None, 2 * n]})
def clean(table):
    return table.dropna()
def fill(table):
    table["sold"] = table["sold"].fillna(0)
    return table
def total(table):
    return float(table["sold"].sum())
def score(a, b=1):
    return slow(a) + b
def loud(n):
    print("at", n)
    return n + 1
def pair(n):
    return n, -n
"""


@pytest.fixture(scope="module", params=[pytest.param("threads", marks=pytest.mark.weekly), "processes"])
def notebook(request, tmp_path_factory):
    start = "%mpreg start 2" + (" --processes" if request.param == "processes" else "")
    with open_notebook(tmp_path_factory.mktemp("stages"), start) as opened, loops_as_steps():
        yield opened


def last_run(notebook):
    """Return the last of `%mpreg runs`, which also has the cells that have continued in order."""
    return Notebook(notebook.shell.user_ns).runs(None)[-1]


def last_steps(notebook):
    """Return the last run of steps, although its cell may have continued in order."""
    return notebook.shell.user_ns["cluster"].runs[-1]


def fan_outs(run):
    """Return the number of steps of each fan-out that the graph shows."""
    return {group.name: len(group.steps) for group in run._drawn.groups if group.steps}


def reasons(run):
    return " ".join(line.why_whole for line in run.record.cell.lines.values()).strip()


def compare(notebook, cell, setup=""):
    """Return the run of a cell, which must leave and print what plain Python does."""
    plain, seen = notebook.both_as_workflow(SETUP + textwrap.dedent(setup), cell)
    assert plain.error is None
    assert not seen.differences(plain), (seen.differences(plain), seen.said)
    return last_run(notebook)


def run_cell(notebook, cell, flags=""):
    seen = notebook.run(f"%%mpreg_workflow {flags}\n{cell}")
    assert seen.error is None, repr(seen.error)
    return last_run(notebook)
