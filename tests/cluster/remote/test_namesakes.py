"""Nodes from a terminal that have functions of the same names as the notebook, or as each other."""

import warnings

import pytest

from mpreg_lab import Client, Step, Workflow
from tests.cluster.remote.terminal import terminal_node
from tests.notebook.magics.test_connect import Cells, cells, shell  # noqa: F401
from tests.support.waiting import until

pytestmark = pytest.mark.slow

SCORE = "import time\ndef score(x):\n    time.sleep(0.02)\n    return {!r}\n"
SAME = "def same(x):\n    return x + 1\n"
FAN_OUT = "%%mpreg_workflow\nscores = [score(n) for n in range(12)]"


@pytest.fixture
def heard():
    with warnings.catch_warnings(record=True) as found:
        warnings.simplefilter("always")
        yield lambda: [str(each.message) for each in found if issubclass(each.category, RuntimeWarning)]


@pytest.mark.parametrize(("start", "has_run"), [("", False), ("--processes", True)])
def test_the_function_of_the_notebook_runs_and_a_warning_names_the_node(cells: Cells, heard, tmp_path, start, has_run):  # noqa: F811
    cells(f"%mpreg start 1 --slots 1 {start}\n{SCORE.format('mine')}{SAME}")
    cluster = cells.names["cluster"]
    if has_run:
        cells(FAN_OUT)
    words = "--join", cluster.url, "--name", "spare", "--resources", "gpu"
    functions = SCORE.format("theirs") + SAME + "def stub(x):\n    return 'theirs'\ndef max(x):\n    return 'theirs'\n"
    with terminal_node(tmp_path, *words, functions=functions):
        until(lambda: "spare" in cluster.nodes)
        cells("def stub(x):\n    return cluster.call('stub', x)")
        run = cells("%%mpreg_workflow\na = same(1)\nb = stub(1)")
        assert (run["a"], run["b"], heard()) == (2, "theirs", [])

        assert cells(FAN_OUT)["scores"] == ["mine"] * 12
        assert cells("list(cluster.map(score, range(12))), cluster.call('score', 1)") == (["mine"] * 12, "mine")
        assert cells("%%mpreg_workflow\nthere = score(1) | resources('gpu')")["there"] == "theirs"
        (warning,) = heard()
        assert "node 'spare' has its own function 'score', which differs" in warning

        assert cells("%%mpreg_workflow\nm = max(1)")["m"] == "theirs"
        assert "the cluster's function 'max'" in heard()[1]


def test_a_run_that_calls_two_versions_says_so_once(heard, tmp_path):
    def fan_out(function):
        return Workflow([Step(f"s{n}", function, (n,)) for n in range(12)])

    with (
        terminal_node(tmp_path / "a", "--name", "a", "--slots", "1", functions=SCORE.format("old") + SAME) as url,
        terminal_node(tmp_path / "b", "--name", "b", "--join", url, functions=SCORE.format("new") + SAME),
        Client(url) as client,
    ):
        assert {step.node for step in client.run(fan_out("same")).record.steps.values()} == {"a", "b"}
        assert heard() == []

        assert set(client.run(fan_out("score")).results.values()) == {"old", "new"}
        (warning,) = until(heard)
        assert set(client.map("score", range(12))) == {"old", "new"}

    assert all(word in warning for word in ("two versions of 'score'", "'a'", "'b'"))
    assert len(heard()) == 2
