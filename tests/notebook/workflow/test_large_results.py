"""The versions of a large value are written once, and stay readable. Small values are made where it is."""

import sys

import pytest

from tests.notebook.magics import test_magics
from tests.notebook.magics.test_magics import run

pytestmark = [pytest.mark.slow, pytest.mark.skipif(sys.platform != "linux", reason="only Linux shares the files")]

shell = test_magics.shell

NOTEBOOK = """
import numpy as np, pandas as pd, psutil
def written_mb():
    own = psutil.Process()
    return sum(each.io_counters().write_chars for each in [own, *own.children(recursive=True)]) / 1e6
class Net:
    def __init__(self, seed):
        self.layers = [np.arange(1_700_000.0) + 10 * seed + number for number in range(10)]
        self.training = True
    def eval(self):
        self.training = False
        return self
    def train(self):
        self.layers[3][5] = -1.0
        return self
class Unloadable(Net):
    def __setstate__(self, state):
        raise RuntimeError("it cannot be loaded")
def load(seed=0):
    return pd.DataFrame(np.random.default_rng(seed).random((400_000, 4)), columns=list("abcd"))
"""


@pytest.mark.weekly
def test_large_values_are_written_once_and_do_not_move_for_small_ones(shell):
    run(shell, f"%mpreg start 2 --processes\n{NOTEBOOK}")

    def written_mb(cell):
        before_mb = shell.ev("written_mb()")
        run(shell, f"%%mpreg_workflow --assign -o run\n{cell}")
        return shell.ev("written_mb()") - before_mb

    assert written_mb("net = Net(0)\nnet.eval()\nnet.train()\ntotal = net.layers[3][:6].sum()") < 136 + 14 + 5
    versions = [shell.ev(f"run[{name!r}]") for name in ("net (1)", "net (2)", "net.eval()", "net.train()", "net")]
    facts = [(each.training, each.layers[3][5]) for each in versions]
    assert facts == [(True, 8), (False, 8), (False, 8), (False, -1), (False, -1)]
    assert shell.ev("total") == 3 + 4 + 5 + 6 + 7 - 1

    # The variable shares its file with the other versions, but none of its changes.
    run(shell, "net.layers[0][0] = 99")
    assert [each.layers[0][0] for each in versions[:3]] == [0, 0, 0]

    # Its node keeps a result whose pickle does not load.
    run(shell, "%%mpreg_workflow -o run\nbroken = Unloadable(1)\ncount = len(broken.layers)")
    assert shell.ev("run['count']") == 10

    written_mb("df = load()\nprint(df.shape)\ndf.insert(0, 'e', 1.0)\ndf.tail()\nfitted = np.cov(df.T)")
    received = shell.ev("run.frame()['in_bytes'].fillna(0)")
    assert shell.ev("fitted.shape") == (5, 5)
    assert received.filter(regex="^(print|df.tail|df.insert|df$)").max() < 10_000

    # Independent lines run on the same nodes each time, however many steps these have had.
    cell = "first = load(1)\nsecond = load(2)\nfirst['e'] = 1.0\nrows = len(first) + len(second)"
    nodes = []
    for _ in range(2):
        written_mb(cell)
        nodes.append(shell.ev("[run.record.steps[name].node for name in ('first (1)', 'second')]"))
    assert nodes == [["node-1", "node-2"]] * 2
