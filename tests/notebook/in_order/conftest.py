"""One shell with the automatic cluster for each file of tests, on which the order of events is fixed."""

import time

import pytest

from mpreg_lab.notebook.in_order import policy
from mpreg_lab.notebook.in_order.ahead import CallsAhead
from mpreg_lab.parallel_loops.runtime.options import CellOptions
from tests.notebook.in_order.cells import Cells
from tests.notebook.parallel.comparing import open_notebook


@pytest.fixture(scope="module")
def notebook(tmp_path_factory):
    with open_notebook(tmp_path_factory.mktemp("cells")) as notebook:
        yield notebook


@pytest.fixture
def cells(notebook):
    return Cells(notebook)


@pytest.fixture
def fast_nodes(monkeypatch):
    """Every call is worth a node, and has ended there before the notebook begins the current line."""
    for name in ("LEAST_S", "START_S"):
        monkeypatch.setattr(policy, name, 0)
    monkeypatch.setattr(policy, "budget_s", lambda *_, **__: 3600)
    monkeypatch.setattr(CellOptions, "slots", lambda *_: 2)
    begin = CallsAhead.begin

    def begin_later(self, position):
        statement = begin(self, position)
        deadline = time.monotonic() + 100
        while _has_work(self):
            assert time.monotonic() < deadline
            time.sleep(0.002)
        return statement

    monkeypatch.setattr(CallsAhead, "begin", begin_later)


def _has_work(ahead):
    with ahead._lock:
        offers = ahead._offers.values()
        return any(each.is_running or (each.step is None and ahead._has_inputs(each)) for each in offers)
