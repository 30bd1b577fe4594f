"""A cluster and a notebook with different minor versions of Python. `.ci/run` installs the second one."""

import pytest

from mpreg_lab import Client, LocalCluster, Step, Workflow
from mpreg_lab.errors import MpregError
from mpreg_lab.values.unpickling import PYTHON
from tests.cluster.remote.terminal import terminal_node
from tests.notebook.magics.test_connect import Cells, cells, shell  # noqa: F401
from tests.support.other_python import other_python
from tests.support.waiting import until

pytestmark = pytest.mark.slow

TASKS = """
import os

def total(numbers):
    print("adding")
    return {"sum": sum(numbers), "process": os.getpid()}

def fail(text):
    raise KeyError(text)

def scaler(factor):
    return lambda x: factor * x
"""


@pytest.fixture(scope="module")
def other(tmp_path_factory):
    return other_python(tmp_path_factory.mktemp("python")) or pytest.skip("needs a second version of Python")


@pytest.fixture(scope="module")
def url(other, tmp_path_factory):
    with terminal_node(tmp_path_factory.mktemp("node"), functions=TASKS, python=other[0]) as url:
        yield url


def names_both(text, other):
    return f"Python {other[1]}" in str(text) and f"Python {PYTHON}" in str(text)


def test_cells_call_functions_by_name_and_no_code_crosses(cells: Cells, url, other):  # noqa: F811
    cells(f"%mpreg connect {url}")
    assert f"Python {other[1]}, and the notebook has {PYTHON}" in cells.said
    process = cells("cluster.call('total', [1])")["process"]
    cells("import mpreg_lab\ndef square(n):\n    return sum(n for _ in range(n))\nclass Row:\n    def f(self): pass")

    for cell in (
        "%%mpreg_workflow\ns = square(3)",
        "%%mpreg_workflow\ns = echo(Row())",
        "%%mpreg_workflow\ns = [square(n) for n in range(50)]",
        "mpreg_lab.parallel_map(square, range(50))",
        "cluster.submit(lambda: 1).result()",
        "list(cluster.map('echo', [Row()] * 50))",
        "cluster.call('scaler', 2)",
    ):
        assert names_both(cells.error(cell) + cells.said, other), (cell, cells.said)

    run = cells("%%mpreg_workflow\nsums = [total([n, 2]) for n in range(3)]")
    assert run["sums"] == [{"sum": n + 2, "process": process} for n in range(3)]
    assert "adding" in cells.said
    assert cells("list(cluster.map('echo', range(500)))") == list(range(500))
    assert cells.error("cluster.call('fail', 'tea')") == "'tea'"


def test_a_client_sends_no_code_either(url, other):
    with Client(url) as client:
        assert names_both(client.submit(lambda: [n for n in range(3)]).exception(), other)  # noqa: C416
        assert client.submit(divmod, 7, 2).result() == (3, 1)


@pytest.mark.filterwarnings("ignore:.*does not run on node")
def test_no_code_crosses_between_a_cluster_and_a_node_that_has_joined(other, tmp_path):
    with LocalCluster(1) as cluster:
        words = "--join", cluster.url, "--name", "far"
        with terminal_node(tmp_path, *words, functions=TASKS, python=other[0]):
            until(lambda: "far" in cluster.nodes)

            assert names_both(cluster.options(node="far").submit(lambda: 1).exception(), other)
            with pytest.raises(MpregError) as caught:
                cluster.run(Workflow([Step("s", "scaler", (2,))]))["s"]
            assert names_both(caught.value, other)
            assert cluster.call("total", [1, 2])["sum"] == 3
