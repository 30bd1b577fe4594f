"""Generated cells that run in order give the results of plain Python. ahead.py tries more of them."""

import pytest

from tests.notebook.in_order.cells import Cells
from tests.notebook.parallel.comparing import open_notebook
from tests.oracle.ahead import compare
from tests.support.fast_nodes import send_all_calls


@pytest.mark.weekly
@pytest.mark.timeout(900)
@pytest.mark.filterwarnings("ignore:Output cache limit")  # One shell shows over 1,000 values.
@pytest.mark.parametrize("seeds", [range(40), pytest.param(range(40, 600), marks=pytest.mark.weekly)], ids=str)
def test_unseen_changes_cost_no_value(seeds, tmp_path, monkeypatch):
    send_all_calls(monkeypatch.setattr)
    monkeypatch.setenv("ORACLE_LEVEL", "")
    with open_notebook(tmp_path) as notebook:
        failures, saved = compare(Cells(notebook), seeds)

    assert not failures
    assert saved > len(seeds) / 2
