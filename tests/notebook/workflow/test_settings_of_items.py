"""A setting that one of many brief items changes is noticed, although it ends with that item."""

import decimal

import numpy as np
import pytest
import sklearn

from tests.notebook.magics.test_magics import run
from tests.notebook.output import test_cell_findings
from tests.notebook.output.test_cell_findings import on_processes, said

shell = test_cell_findings.shell
notebook = test_cell_findings.notebook

WORK = """
import decimal, sklearn
def work(item):
    if np.sum(item) == 150:
        exec({!r})
    return 1
"""
CHANGES = {
    "decimal.getcontext().prec = 3": "decimal",
    "decimal.getcontext().traps[decimal.Inexact] = True": "decimal",
    "decimal.setcontext(decimal.Context(5))": "decimal",
    "np.seterr(all='raise')": "numpy errors",
    "sklearn.set_config(assume_finite=True)": "sklearn",
    "decimal.Decimal(1) / 3": None,
    "with decimal.localcontext(prec=3), np.errstate(all='raise'): pass": None,
}


@pytest.mark.weekly
@on_processes
def test_a_change_in_the_middle_of_a_batch_lets_the_notebook_run_the_line(notebook):
    run(notebook, "rows = [np.array([n]) for n in range(300)]")
    for change, library in CHANGES.items():
        run(notebook, WORK.format(change))
        for items in ("range(300)", "rows"):
            # The notebook makes the change, and later tests must not have it.
            with decimal.localcontext(), np.errstate(), sklearn.config_context():
                lines = said(notebook, f"ones = [work(x) for x in {items}]")
            lines = [line for line in lines if "settings of" in line]

            assert [f"settings of {library}" in line for line in lines] == [True] * bool(library), (change, items)
