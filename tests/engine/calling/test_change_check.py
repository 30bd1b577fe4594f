"""The check finds what code changes, and is silent about what it only reads."""

import importlib
import os
import random
import sqlite3
import subprocess
import sys
import warnings

import matplotlib as mpl
import numpy as np
import pandas as pd
import pytest

from mpreg_lab.engine.calling.change_check import Change, ChangeCheck

LAZY = """
import functools
class Corpus:
    _shared = None
    def __init__(self):
        self.words = ["b", "a"]
        self._index = None
    @functools.cached_property
    def longest(self):
        print(end="")
        return max(self.words)
    def find(self, word):
        Corpus._shared = 1
        self._index = self._order = sorted(self.words)
        return self._index.index(word)
"""
CHANGES = {
    "an item": ("x = {'a': [1]}", "x['a'].append(2)", "x"),
    "an array": ("import numpy as np\nx = np.zeros(3)", "x[1] = 1", "x"),
    "a table": ("import pandas as pd\nx = pd.DataFrame({'a': [1]})", "x['b'] = 2", "x"),
    "a generator": ("import numpy as np\nx = np.random.default_rng(0)", "x.random()", "x"),
    "a sampler": ("from scipy.stats import qmc\nx = qmc.Sobol(2, seed=0)", "x.random(2)", "x"),
    "a sparse matrix": ("from scipy.sparse import csr_matrix\nx = csr_matrix([[1, 2]])", "x[0, 1] = 3", "x"),
    "a new attribute": (LAZY + "x = Corpus()", "x.size = 2", "x"),
    "one of many objects": (LAZY + "x = [Corpus() for _ in range(40)]", "x[30].words.pop()", "x"),
    "one of many arrays": ("import numpy as np\nx = list(np.zeros((40, 4)))", "x[30][3] = 1", "x"),
    "the shape of one of many arrays": ("import numpy as np\nx = list(np.zeros((40, 4)))", "x[3].resize(2, 2)", "x"),
    "one of many scalars": ("import numpy as np\nx = list(np.zeros(40))", "x[30] = -x[30]", "x"),
    "one of many counters": (
        "from collections import Counter\nx = [Counter('ab') for _ in range(40)]",
        "x[30]['a'] += 1",
        "x",
    ),
    "the factory of one of many dicts": (
        "from collections import defaultdict\nx = [defaultdict(int) for _ in range(40)]",
        "x[30].default_factory = None",
        "x",
    ),
    "a private attribute that one of many objects has": (
        LAZY + "x = [Corpus() for _ in range(40)]\nx[30].find('a')",
        "x[30]._index.pop()",
        "x",
    ),
    "a private attribute with a value": (LAZY + "x = Corpus()\nx.find('a')", "x._index.pop()", "x"),
    "the cache of an own class": ("class A: pass\nx = A()\nx._cache = {}", "x._cache[1] = 2", "x"),
    "a slot": ("class A:\n    __slots__ = ('n',)\nx = A()", "x.n = 1", "x"),
    "a global list": ("seen = []\ndef note(): seen.append(1)\ndef x(): note()", "x()", "seen"),
    "a global that was None": ("table = None\ndef x():\n    global table\n    table = {}", "x()", "table"),
    "a new global": ("def x():\n    global made\n    made = 1", "x()", "made"),
    "a deleted global": ("old = 1\ndef x():\n    global old\n    del old", "x()", "old"),
    "a computed global": ("def x(name): globals()[name] = 1", "x('made')", "made"),
    "a closure": (
        "def make(n):\n    def f():\n        nonlocal n\n        n += 1\n    return f\nx = make(0)",
        "x()",
        "n",
    ),
    "a default": ("def x(seen=[]): seen.append(1)", "x()", "x"),
    "an attribute of a function": ("def x(): x.calls = 1", "x()", "x"),
    "a class": ("class A:\n    n = 0\n    def f(self): A.n += 1\nx = A()", "x.f()", "A.n"),
    "a new attribute of a class": ("class A: pass\nx = A()", "A.n = 1", "A.n"),
    "another lambda": ("x = [lambda: 1]", "x[0] = lambda: 2", "x"),
}
READS = {
    "lazy attributes": (LAZY + "x = Corpus()", "x.find('a'), x.longest"),
    "those of many objects": (LAZY + "x = [Corpus() for _ in range(40)]", "x[7].find('a'), x[9].longest"),
    "the first of many": ("class A: pass\nx = [A() for _ in range(40)]", "x[3]._seen = True"),
    "lru_cache": ("import functools\n@functools.lru_cache\ndef x(n): return [n]", "x(1)"),
    "singledispatch": ("import functools\n@functools.singledispatch\ndef x(n): return n", "x(1)"),
    "an equal value": ("n = [1]\ndef x():\n    global n\n    n = [1]", "x()"),
    "groups": ("import pandas as pd\nx = pd.DataFrame({'a': [1, 1], 'b': [2, 3]}).groupby('a')", "x.sum(), x.groups"),
    "blocks": (
        "import pandas as pd\nx = pd.DataFrame({'a': [1]})\nx['b'] = 2",
        "x.values, x.loc[0], x.T, x.describe()",
    ),
    "neighbours": ("from sklearn.neighbors import BallTree\nx = BallTree([[0], [1]])", "x.query([[0.2]])"),
    "unsorted rows": ("from scipy import sparse\nx = sparse.csr_array(([1, 2, 3], [1, 0, 1], [0, 3]))", "x.power(2)"),
    "unsorted entries": ("from scipy import sparse\nx = sparse.coo_array(([1, 2], ([1, 0], [0, 0])))", "x.max()"),
    "a graph": ("import networkx\nx = networkx.path_graph(3)", "x.edges, x.degree, networkx.shortest_path(x, 0, 2)"),
    "a colormap": ("from matplotlib.colors import ListedColormap\nx = ListedColormap(['k', 'y'])", "x(1.0)"),
    "a figure": ("from matplotlib.figure import Figure\nx = Figure()\nx.subplots().plot([1])", "x.axes"),
}


def changes_of(setup: str, code: str) -> list[Change]:
    names: dict[str, object] = {"__name__": "__main__"}
    exec(setup, names)
    check = ChangeCheck({"x": names["x"]})
    assert check.incomparable == ()
    assert check.changes() == []
    exec(code, names)
    assert check.changes() == check.changes()
    return check.changes()


@pytest.mark.parametrize("case", CHANGES)
def test_a_change_is_named(case):
    setup, code, name = CHANGES[case]

    assert changes_of(setup, code) == [Change(name, "value")]


@pytest.mark.parametrize("case", READS)
def test_reading_is_no_change(case):
    assert changes_of(*READS[case]) == []


def test_variables_of_own_modules_count(tmp_path, monkeypatch):
    (tmp_path / "tally_of_check.py").write_text("seen = []\ndef note():\n    global last\n    seen.append(last := 1)")
    monkeypatch.syspath_prepend(tmp_path)
    importlib.invalidate_caches()

    found = changes_of("import tally_of_check\ndef x(): tally_of_check.note()", "x()")

    del sys.modules["tally_of_check"]
    assert [change.name for change in found] == ["tally_of_check.seen", "tally_of_check.last"]


def test_what_cannot_be_compared_is_listed_and_its_other_parts_count():
    class Broken:
        def __reduce_ex__(self, protocol):
            raise OSError

    connection = sqlite3.connect(":memory:")
    job = {"connection": connection, "rows": []}
    check = ChangeCheck({"job": job, "items": (n for n in range(2)), "broken": Broken(), "size": 3})

    job["rows"].append(1)

    assert check.incomparable == ("job", "items", "broken")
    assert check.changes() == [Change("job", "value")]
    connection.close()


def test_the_file_of_a_memory_map_is_shared_and_not_read(tmp_path):
    mapped = np.memmap(tmp_path / "numbers", mode="w+", shape=4)
    private = np.memmap(tmp_path / "numbers", mode="c")
    check = ChangeCheck({"mapped": mapped, "private": private})

    private[0] = 2
    mapped[1] = 1

    assert check.changes() == [Change("private", "value")]


def test_changes_of_the_process_are_named(monkeypatch, tmp_path):
    def silence():
        warnings.simplefilter("ignore", BytesWarning)

    with mpl.rc_context(), pd.option_context("display.width", 80), np.printoptions(), warnings.catch_warnings():
        for change, name, kind in [
            (random.random, "random", "generator"),
            (np.random.rand, "numpy.random", "generator"),
            (lambda: mpl.rc("lines", linewidth=7), "rcParams", "setting"),
            (lambda: pd.set_option("display.width", 33), "pandas options", "setting"),
            (lambda: np.set_printoptions(precision=2), "the settings of numpy printing", "setting"),
            (lambda: monkeypatch.setenv("REGION_OF_CHECK", "north"), "os.environ", "setting"),
            (lambda: monkeypatch.chdir(tmp_path), "the working directory", "setting"),
            (silence, "warnings.filters", "setting"),
        ]:
            check = ChangeCheck({"silence": silence})
            only_values = ChangeCheck({}, process=False)

            change()

            assert check.changes() == [Change(name, kind)]
            assert only_values.changes() == []


def test_an_import_is_no_change_but_the_first_use_of_its_library_is():
    program = """
from mpreg_lab.engine.calling.change_check import ChangeCheck
check = ChangeCheck({})
import numpy.random, matplotlib.pyplot as plt
print(check.changes())
numpy.random.rand(), plt.plot([1]), plt.rc("font", size=3)
print(*[change.name for change in check.changes()])
check = ChangeCheck({})
plt.title("Sales")
print(*[change.kind for change in check.changes()])
"""
    environment = os.environ | {"MPLBACKEND": "agg"}

    ended = subprocess.run([sys.executable, "-c", program], env=environment, capture_output=True, text=True, check=True)

    assert ended.stdout.splitlines() == ["[]", "numpy.random rcParams figure", "figure"]


@pytest.mark.parametrize("count", [1, 100])
def test_a_strict_check_notices_an_attribute_that_is_set_on_one_of_some_tables(count):
    tables = [pd.DataFrame({"x": [n]}) for n in range(count)]
    check = ChangeCheck({"tables": tables}, process=False, is_strict=True)
    assert check.changes() == []

    tables[count // 2].weight = 10

    assert check.changes() == [Change("tables", "value")]


def test_a_check_leaves_no_outdated_order_in_a_sparse_matrix():
    from scipy import sparse

    matrix = sparse.csr_array(([1, 2], [0, 1], [0, 2]))
    attributes = set(vars(matrix))
    ChangeCheck({"x": matrix})

    assert set(vars(matrix)) == attributes
    matrix.indices[:] = 1
    assert matrix.max() == 3
