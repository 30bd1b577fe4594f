"""What the header of a run says about a cached cell."""

from mpreg_lab.view.summaries.reasons import reasons_line
from tests.notebook.magics.test_magics import run, shell

__all__ = ["shell"]


def test_the_header_names_the_cause_and_not_the_variable_of_a_loop(shell):
    cell = "%%mpreg_workflow --cache\nrows = source()\nsizes = [size(part) for name, part in rows.items()]"
    run(shell, "%mpreg start 1")
    run(shell, "def size(part): return len(part)\ndef source(): return {'a': [1], 'b': [2]}")
    run(shell, cell)
    run(shell, "def source(): return {'a': [3], 'b': [4]}")

    assert reasons_line(run(shell, cell).record) == "`source` changed"
