"""One shell with one cluster of processes for each file of tests."""

import pytest

from tests.notebook.parallel.comparing import open_notebook


@pytest.fixture(scope="module")
def notebook(tmp_path_factory):
    with open_notebook(tmp_path_factory.mktemp("cells"), "%mpreg start 2 --processes") as notebook:
        yield notebook
