"""Nodes make later calls of a cell, and the notebook takes a result only if Python would have computed the same."""

import pytest

from mpreg_lab import running_clusters

pytestmark = pytest.mark.usefixtures("fast_nodes")

MODELS = """
from sklearn.linear_model import LinearRegression, Ridge
X = np.arange(20.0).reshape(10, 2) ** 1.5; y = X.sum(axis=1) ** 0.5
"""

OVERLAPPING = {
    "two calls": ("", "a = slow(1)\nb = slow(2)\na + b", 1),
    "branches": ("", "a = slow(1)\nb = slow(2)\nc = slow(b)\nd = slow(c)\na + d", 3),
    "unpacking": ("def pair(x): return slow(x), x", "a, b = pair(1)\nc, (d) = pair(2)\ne = slow(d)", 2),
    "arguments": ("", "both = max(slow(1), slow(2))", 1),
    "printed": ("", "print(slow(1))\nprint('second', slow(2))", 1),
    "around a connection": (
        "import sqlite3; con = sqlite3.connect(':memory:'); con.execute('create table t(x)')",
        "a = slow(1)\ncon.execute('insert into t values (?)', (a,))\nb = slow(2)\n"
        "con.execute('select * from t').fetchall()",
        1,
    ),
    "prints in order": (
        "def loud(x):\n    print('at', x)\n    return slow(x)",
        "a = loud(1)\nprint('-')\nb = loud(2)",
        1,
    ),
    "reassigned name": ("", "x = slow(1)\na = x\nx = slow(2)\nb = x", 1),
    "function of the cell": ("", "def twice(x):\n    return 2 * slow(x)\na = twice(1)\nb = twice(2)", 1),
    "own seeds": (
        "def draw(seed): return slow(1) + np.random.default_rng(seed).random()",
        "a = draw(1)\nb = draw(2)",
        1,
    ),
    "file that stays": (
        "from pathlib import Path; Path('a.txt').write_text('abc')\n"
        "def size(): return slow(len(Path('a.txt').read_text()))",
        "a = slow(1)\nb = size()",
        1,
    ),
    "two queries": (
        "import contextlib, sqlite3\n"
        "def total(k):\n    with contextlib.closing(sqlite3.connect(':memory:')) as con:\n"
        "        return slow(con.execute('select 2 * ?', (k,)).fetchone()[0])",
        "a = total(1)\nb = total(2)",
        1,
    ),
    "result of a class": (
        "class Box:\n    def __init__(self, x): self.x = slow(x)\ndef box(x): return Box(x)",
        "a = box(1)\nb = box(2)\ntype(b) is Box",
        1,
    ),
}


@pytest.mark.parametrize(("setup", "cell", "saved"), OVERLAPPING.values(), ids=OVERLAPPING)
def test_nodes_make_later_calls(cells, setup, cell, saved):
    assert cells.compare(setup, cell).here >= saved


@pytest.mark.weekly
def test_model_is_fitted_in_place(cells):
    cell = "first.fit(X, y)\nsecond.fit(X, y)\nalias.coef_.round(6).tolist()"
    cells.compare(f"{MODELS}first, second = LinearRegression(), Ridge(); alias = second", cell)
    cells.run(cell, "-o run")
    assert cells.names["run"].frame()["node"].iloc[1] != "notebook"


# The reader of the code sees none of the changes in the first line: `hidden` calls a function that it looks up.
HIDDEN = """
import functools
def hidden():
    slow(0)
    return functools.reduce(lambda _, name: globals()[name](), ["chan" + "ge"], None)
"""

CHANGED = {
    "variable": ("k = 1\ndef change():\n    global k; k = 5", "slow(k)"),
    "global of a function": ("k = 1\ndef f(): return slow(k)\ndef change():\n    global k; k = 5", "f()"),
    "list": ("ks = [1]\ndef change(): ks.append(2)", "slow(sum(ks))"),
    "array": ("ks = np.ones(5000)\ndef change(): ks[4321] = 7", "slow(ks.sum())"),
    "table": ("t = pd.DataFrame({'a': [1, 2]})\ndef change(): t.loc[0, 'a'] = 7", "slow(t.a.sum())"),
    "attribute": ("class C: k = 1\nc = C()\ndef change(): c.k = 5", "slow(c.k)"),
    "class": ("class C: k = 1\ndef f(): return slow(C.k)\ndef change(): C.k = 5", "f()"),
    "function": ("def f(): return slow(1)\ndef change():\n    global f; f = lambda: slow(2)", "f()"),
    "default": ("def f(ks=[1]): return slow(sum(ks))\ndef change(): f.__defaults__[0].append(3)", "f()"),
    "new name": ("def f(): return slow(k)\ndef change():\n    global k; k = 5", "f()"),
    "built-in": ("def f(): return slow(abs(-3))\ndef change():\n    global abs; abs = lambda x: 1", "f()"),
    "environment": (
        "os.environ['K_OF_TEST'] = '1'\ndef f(): return slow(int(os.environ['K_OF_TEST']))\n"
        "def change(): os.environ['K_OF_TEST'] = '5'",
        "f()",
    ),
    "file": (
        "def write(text):\n    with open('k.txt', 'w') as out: out.write(text)\nwrite('1')\n"
        "def f():\n    with open('k.txt') as text: return slow(int(text.read()))\ndef change(): write('5')",
        "f()",
    ),
    "new file": (
        "def f(): return slow(1 + os.path.exists('k.txt'))\ndef change(): open('k.txt', 'w').close()",
        "f()",
    ),
    "folder": ("def f(): return slow(len(os.listdir('.')))\ndef change(): open('k.txt', 'w').close()", "f()"),
    "option": (
        "np.set_printoptions(precision=8)\ndef f(): return str(np.array([slow(1)]))\n"
        "def change(): np.set_printoptions(precision=2)",
        "f()",
    ),
    "seed": ("np.random.seed(1)\ndef f(): return slow(1) + np.random.rand()\ndef change(): np.random.seed(2)", "f()"),
    "draw": ("random.seed(1)\ndef f(): return slow(1) + random.random()\ndef change(): random.random()", "f()"),
    "generator": (
        "rng = np.random.default_rng(1)\ndef f(): return slow(1) + rng.random()\ndef change(): rng.random()",
        "f()",
    ),
}


@pytest.mark.parametrize(("setup", "call"), CHANGED.values(), ids=CHANGED)
@pytest.mark.parametrize("line", ["hidden()", "slow(0), change()"])
def test_change_between_sending_and_turn(cells, setup, call, line):
    try:
        cells.compare(f"{HIDDEN}{setup}", f"a = {line}\nb = {call}\nc = slow(len(str(b)))\nb")
    finally:
        cells.plain("os.environ.pop('K_OF_TEST', None); np.set_printoptions(precision=8)")


AS_IN_PYTHON = {
    "changes its argument": ("ks = []\ndef f(to):\n    to.append(1)\n    return slow(1)", "a = slow(1)\nb = f(ks)"),
    "counts its calls": ("n = 0\ndef f():\n    global n; n += 1\n    return slow(n)", "a = f()\nb = f()\nc = f()"),
    "returns its argument": ("ks = [1]\ndef f(x):\n    slow(1)\n    return x", "a = slow(1)\nb = f(ks)\nb.append(2)"),
    "returns a part": ("d = {'k': [1]}\ndef f():\n    slow(1)\n    return d['k']", "a = slow(1)\nb = f()\nb.append(2)"),
    "returns a view": ("v = np.zeros(9)\ndef f():\n    slow(1)\n    return v[2:]", "a = slow(1)\nb = f()\nb[0] = 1"),
    "passes a result on": (
        "def make(): return [slow(1)]\ndef keep(x): return {'k': x, 's': slow(2)}",
        "a = slow(1)\nb = make()\nc = keep(b)\nb.append(2)",
    ),
    "changes a result": (
        "def make(): return [slow(1)]\ndef grow(x):\n    x.append(slow(2))\n    return len(x)",
        "a = slow(1)\nb = make()\nc = grow(b)\nd = grow(b)",
    ),
    "result is changed between": (
        "def make(): return [slow(1)]\ndef size(x): return slow(len(x))",
        "a = slow(1)\nb = make()\nb.append(3)\nc = size(b)",
    ),
    "returns a set": (
        "def f():\n    s = set(range(0, 4000, 40)); slow(1)\n    s -= set(range(400, 3600))\n    return s",
        "a = slow(1)\nb = f()\nlist(b)",
    ),
    "returns a generator": ("def f(): return (slow(x) for x in range(3))", "a = slow(1)\nb = f()\nlist(b)"),
    "returns a closure": ("k = 1\ndef f():\n    slow(1)\n    return lambda: k", "a = slow(1)\nb = f()\nk = 2\nb()"),
    "fails": ("def f(): return slow(1) / 0", "a = slow(1)\nb = f()\nc = slow(2)"),
    "below a failure": ("def f(): return slow(1) / 0", "a = f()\nb = slow(2)"),
    "writes below a failure": (
        "def f(): return slow(1) / 0\ndef save():\n    open('out.txt', 'w').close()\n    return slow(1)",
        "a = f()\nb = save()",
    ),
    "writes unseen below a failure": (
        HIDDEN + "def f(): return slow(1) / 0\ndef change(): open('out.txt', 'w').close()",
        "a = f()\nb = hidden()",
    ),
    "appends unseen": (
        HIDDEN + "def change():\n    with open('log.txt', 'a') as log: log.write('x')",
        "a = slow(1)\nb = hidden()\nc = hidden()",
    ),
    "remembers": (
        "import functools\n@functools.cache\ndef f(x): return [slow(x)]",
        "a = f(1)\nb = f(2)\nf(2) is b, f.cache_info().misses",
    ),
    "seeded stream": (
        "def f(): return slow(1) + np.random.rand()",
        "np.random.seed(1)\na = f()\nb = f()\nnp.random.rand()",
    ),
    "seeds itself": (
        "def f(s):\n    random.seed(s)\n    return slow(1) + random.random()",
        "a = f(1)\nb = f(2)\nrandom.random()",
    ),
    "shared generator": (
        "rng = np.random.default_rng(1)\ndef f(): return slow(1) + rng.random()",
        "a = f()\nb = f()\nc = f()",
    ),
    "iterator": ("it = iter(range(9))\ndef f(): return slow(next(it))", "a = f()\nb = f()\nnext(it)"),
    "not evaluated": (
        "def f():\n    print('called')\n    return slow(1)",
        "a = slow(1)\nb = a or f()\nc = f() if not a else 0",
    ),
    "deleted": ("", "a = slow(1)\ndel slow\nb = slow(2)"),
    "name further down": ("", "b = slow(a)\na = slow(1)"),
    "assignment expression": ("", "a = slow(1)\nb = slow(k := 3)\nk"),
    "semicolon": ("", "a = slow(1)\nslow(2);"),
    "magic": ("", "a = slow(1)\n%env K_OF_TEST=3\nb = slow(int(os.environ.pop('K_OF_TEST')))"),
    "exit": ("", "a = slow(1)\nraise SystemExit(3)\nb = slow(2)"),
    "annotations": ("", "a: float = slow(1)\nb: float = slow(2)\na, b"),
    "only a comment": ("", "# nothing"),
}


@pytest.mark.parametrize(("setup", "cell"), AS_IN_PYTHON.values(), ids=AS_IN_PYTHON)
def test_cell_does_what_python_does(cells, setup, cell):
    cells.compare(setup, cell)


def test_unseeded_calls_draw_different_numbers(cells):
    cells.begin("def draw(): return slow(1), np.random.rand(), random.random()")
    for _ in range(2):
        cells.run("a = draw()\nb = draw()\nc = draw()")
        for position in (1, 2):
            assert len({cells.names[name][position] for name in "abc"}) == 3


def test_graph_has_places_and_true_edges(cells):
    cells.begin()
    cells.run("a = slow(1)\nb = slow(2)\nc = a + b", "-o run")
    run = cells.names["run"]
    (cluster,) = running_clusters()
    places = run.frame()["node"].to_dict()
    assert places["a"] == "notebook"
    assert places["b"] in cluster.nodes
    assert {name: sorted(step.plan.needs) for name, step in run.record.steps.items()} == {
        "a": [],
        "b": [],
        "c": ["a", "b"],
    }


def test_the_record_says_why_each_line_has_run_where_it_has(cells):
    setup = "def save(x):\n    time.sleep(0.06)\n    open('x.txt', 'w').close()\ndef nap(x): time.sleep(0.06); return x"
    cell = "a = nap(slow(1))\nb = slow(2)\nsave(a)\nimport json\nc = nap(3)"
    cells.compare(f"import time\n{setup}", cell)

    cells.run(cell, "-o run")

    record = cells.names["run"].record
    reasons = [record.why_there(row) for row in (0, 1, 2, 4)]
    facts = ["no slow line above", "a node has made", "may write", "overtakes line 5"]
    assert [fact in reason for fact, reason in zip(facts, reasons, strict=True)] == [True] * 4, reasons
