"""The notebook evaluates some arguments before the run. A change that a step makes to them is never lost."""

import pytest

from mpreg_lab.errors import RunError
from tests.notebook.magics import test_magics
from tests.notebook.workflow.everyday_cells import define, execute, in_plain_python

shell = test_magics.shell

SETUP = """
rows = [{"n": 1}, {"n": 2}]
def next_of(n): return n + 1
def take(row): return row.pop("n")
def each_row(): yield from rows
stream = each_row()
"""


@pytest.fixture
def notebook(shell):
    define(shell, "%mpreg start 1")
    return shell


def test_the_notebook_has_the_changes(notebook):
    for cell in (
        "out = [next_of(row.pop('n')) | retries(1) for row in rows]",
        "out = [(next_of(row.pop('n')) + 1) | retries(1) for row in rows]",
        "out = [take(row) for row in stream]",
        "out = take(next(stream))",
    ):
        define(notebook, SETUP)

        execute(notebook, cell)

        plain, _ = in_plain_python(SETUP, cell)
        assert notebook.ev("out, rows") == (plain["out"], plain["rows"]), cell


def test_a_line_with_options_raises_if_its_step_has_changed_a_copy(notebook):
    for cell in ("out = take(rows[0]) | retries(1)", "out = [take(row) | retries(1) for row in rows]"):
        define(notebook, SETUP)

        with pytest.raises(RunError, match="changed a copy of 'rows'"):
            execute(notebook, cell)

        assert "out" not in notebook.user_ns, cell
