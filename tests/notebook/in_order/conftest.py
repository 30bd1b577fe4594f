"""One shell with the automatic cluster for each file of tests."""

import pytest

from tests.notebook.in_order.cells import Cells
from tests.notebook.parallel.comparing import open_notebook
from tests.support.fast_nodes import send_all_calls


@pytest.fixture(scope="module")
def notebook(tmp_path_factory):
    with open_notebook(tmp_path_factory.mktemp("cells")) as notebook:
        yield notebook


@pytest.fixture
def cells(notebook):
    return Cells(notebook)


@pytest.fixture
def fast_nodes(monkeypatch):
    send_all_calls(monkeypatch.setattr)
