"""A cached step runs again if anything that it can reach has changed, and only then."""

import decimal
import sys
import threading
from types import ModuleType

import pytest

from mpreg_lab import LocalCluster, Ref, Step, Workflow, parse_workflow
from tests.cluster.launching import ON_DASK, launched

ANSWER = Workflow([Step("a", "answer", cache=True)])


@pytest.fixture(scope="module", params=[pytest.param("memory", marks=pytest.mark.weekly), "processes", ON_DASK])
def cluster(request):
    with launched({"a": [], "b": []}, request.param) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def threads():
    with LocalCluster(2) as cluster:
        yield cluster


@pytest.fixture
def cell(monkeypatch, request):
    """Runs a cell in a new main program, and returns its variables."""
    program = ModuleType("__main__")
    monkeypatch.setitem(sys.modules, "__main__", program)
    for name in {"cluster", "threads"} & {*request.fixturenames}:
        cluster = request.getfixturevalue(name)
        cluster.clear_cache()
        for function in cluster.nodes[next(iter(cluster.nodes))].functions:
            if function.name not in ("echo", "echos"):
                cluster.unregister(function.name)

    def run(text):
        exec(compile(text, "<cell>", "exec", dont_inherit=True), vars(program))
        return vars(program)

    return run


def statuses(run):
    return [str(step.status) for step in run.record.steps.values()]


EDITS = {
    "a table with text": (
        "import pandas as pd\nT = pd.DataFrame({'shop': [f's{i}' for i in range(20_000)], 'n': 1})\n"
        "def answer(): return int(T.n.sum())",
        "T.loc[12_345, 'n'] = 9",
    ),
    "a method that modifies nothing": (
        "import pandas as pd\nnet = pd.Series([1])\ndef answer(): return int(net.add(1).sum())",
        "net = pd.Series([5])",
    ),
    "a built-in method": ("get = {1: 1}.get\ndef answer(): return get(1)", "get = {1: 2}.get"),
    "a private class attribute": (
        "class C:\n  _rates = [1]\n  def f(s): return s._rates[0]\ndef answer(): return C().f()",
        "C._rates[0] = 2",
    ),
    "a default of a named tuple": (
        "from typing import NamedTuple\nclass S(NamedTuple): n: int = 1\ndef answer(): return S().n",
        "class S(NamedTuple): n: int = 2",
    ),
    "a default of a model": (
        "import pydantic\nclass S(pydantic.BaseModel): n: int = 1\ndef answer(): return S().n",
        "class S(pydantic.BaseModel): n: int = 2",
    ),
    "a variant": (
        "import functools\n@functools.singledispatch\ndef size(x): return 0\ndef answer(): return size('a')",
        "size.register(str, len)",
    ),
    "a context manager": (
        "from contextlib import contextmanager\nK = 1\n@contextmanager\ndef given(): yield K\n"
        "def answer():\n  with given() as k: return k",
        "K = 2",
    ),
    "a name in a text": ("def dose(x): return x\ndef answer(): return eval('dose(1)')", "def dose(x): return 4 * x"),
    "a name in a variable": (
        "import pandas as pd\nQ, N = 'n > @N', 0\ndef answer(): return len(pd.DataFrame({'n': [1, 2]}).query(Q))",
        "N = 1",
    ),
    "a name in a list of queries": (
        "import pandas as pd\nQ, N = ['n > @N'], 0\ndef answer(): return len(pd.DataFrame({'n': [1, 2]}).query(Q[0]))",
        "N = 1",
    ),
    "the environment through a helper": (
        "import os\ndef setting(name): return os.getenv(name)\ndef answer(): return setting('MPREG_TEST')",
        "os.environ['MPREG_TEST'] = 'c'",
    ),
    "a deleted class attribute": (
        "class A: r = 1\nclass B(A):\n  r = 2\n  def f(s): return s.r\ndef answer(): return B().f()",
        "del B.r",
    ),
    "an annotation": (
        "import typing\ndef g(x: int): pass\ndef answer(): return repr(typing.get_type_hints(g)['x'](3))",
        "def g(x: float): pass",
    ),
    "a marker": ("A, B = object(), object()\nMODE = A\ndef answer(): return [MODE is A, MODE is B]", "MODE = B"),
    "the environment": ("import os\ndef answer(): return os.environ['MPREG_TEST']", "os.environ['MPREG_TEST'] = 'b'"),
}


@pytest.mark.weekly
def test_a_step_runs_again_after_an_edit_and_is_cached_without_one(cluster, cell, monkeypatch):
    monkeypatch.setenv("MPREG_TEST", "a")
    for name, cells in EDITS.items():
        results = []
        for text in cells:
            expected = cell(text)["answer"]()
            first, second = cluster.run(ANSWER), cluster.run(ANSWER)
            results.append(expected)

            assert (first["a"], second["a"]) == (expected, expected), name
            assert statuses(first) + statuses(second) == ["done", "cached"], name
        assert results[0] != results[1], name


METHODS = {
    "closure": (
        "def make(data):\n"
        "  class Tool:\n    def first(self): return data[0]\n    def last(self): return data[-1]\n"
        "  return Tool()"
    ),
    "decorator": (
        "def logged(f):\n  def call(self): return f(self)\n  return call\n"
        "class Tool:\n  @logged\n  def first(self): return self.data[0]\n"
        "  @logged\n  def last(self): return self.data[-1]\n"
        "def make(data):\n  tool = Tool()\n  tool.data = data\n  return tool"
    ),
    "closure with itself": (
        "def make(data):\n"
        "  class Tool:\n    def first(self): return again and data[0]\n    def last(self): return data[-1]\n"
        "  tool = Tool()\n  again = tool.first\n  return tool"
    ),
}


@pytest.mark.parametrize("kind", METHODS)
@pytest.mark.parametrize("size", [2, 100_000], ids=["small", "large"])
def test_a_method_with_outer_variables_is_computed_once_although_its_class_arrives_again(cluster, cell, kind, size):
    make = cell(METHODS[kind])["make"]
    tool = make(b"a" * size + b"b")
    changed = make(b"c" * size + b"b")

    for method in (tool.first, tool.last, changed.first):
        cached = []
        for _ in range(4):
            future = cluster.options(cache=True).submit(method)
            assert future.result() == method()
            cached.append(statuses(future.run) == ["cached"])

        assert cached == [False, True, True, True]


def test_a_cached_instance_belongs_to_the_class_that_the_program_has_now(cluster, cell):
    text = "import dataclasses\n@dataclasses.dataclass\nclass P: x: int\ndef answer(): return [P(1)]"
    cell(text)
    cluster.run(ANSWER)
    names = cell(text)

    run = cluster.run(ANSWER)

    assert (statuses(run), run["a"]) == (["cached"], [names["P"](1)])


def test_an_unchanged_pipeline_of_tables_computes_nothing(cluster, cell):
    names = cell(
        "import pandas as pd\n"
        "def load(): return pd.DataFrame({'shop': ['a', None, 'b'] * 9000, 'price': 1.5, 'tags': [['x']] * 27_000})\n"
        "def clean(table): return table.dropna()\n"
        "def total(table): return table.assign(double=2 * table.price).groupby('shop').double.sum()"
    )
    workflow = parse_workflow("a = load() | cache()\nb = clean(a)\nc = total(b) | cache()\nd = c * 2 | cache()", names)

    runs = [cluster.run(workflow.workflow) for _ in range(3)]

    assert [statuses(run) for run in runs[1:]] == [["cached", "done", "cached", "cached"]] * 2
    assert runs[2]["d"].to_dict() == {"a": 54_000, "b": 54_000}


def test_a_rerun_from_a_cached_step_calls_it_and_replaces_its_result(cluster, cell, tmp_path):
    path = tmp_path / "number"
    cell("def read(path, _=0): return int(path.read_text())\ndef items(n): return [n]")
    growing = "n = items(1)\nx = [read(path, i) | cache() for i in n]"
    for text, expected in (("x = read(path) | cache()", 2), (growing, [2])):
        workflow = parse_workflow(text, {"path": path}).workflow
        path.write_text("1")
        run = cluster.run(workflow)
        path.write_text("2")

        again = run.rerun(from_step="x")
        later = again.rerun()

        assert (again["x"], later["x"]) == (expected, expected)
        assert statuses(later)[-1] == "cached"


def test_a_variable_that_cannot_be_compared_is_named_and_the_step_runs(threads, cell):
    names = cell(
        "import sqlite3\ndb = sqlite3.connect(':memory:', check_same_thread=False)\ndb.execute('create table t(x)')\n"
        "def answer(): return db.execute('select count(*) from t').fetchone()[0]"
    )
    first = threads.run(ANSWER)
    cell("db.execute('insert into t values (1)')")
    second = threads.run(ANSWER)
    names["db"].close()

    assert (first["a"], second["a"]) == (0, 1)
    assert "not cached: 'db' cannot be compared" in second.record.steps["a"].printed


def test_on_threads_code_that_is_not_named_counts_too(threads, cell, monkeypatch):
    monkeypatch.setattr("pandas.Series.own", None, raising=False)
    edits = {
        "import pandas as pd\nclass C: filters = ['n > @N']\nN = 0\n"
        "def answer(): return len(pd.DataFrame({'n': [1, 2]}).query(C.filters[0]))": "N = 1",
        "class Rule: pass\ndef answer(): return len(Rule.__subclasses__())": "class Late(Rule): pass",
        "pd.Series.own = lambda s: 1\ndef answer(): return pd.Series([]).own()": "pd.Series.own = lambda s: 2",
    }
    for first, edit in edits.items():
        cell(first)
        before = threads.run(ANSWER)["a"]
        expected = cell(edit)["answer"]()

        assert before != threads.run(ANSWER)["a"] == expected, edit


def test_variables_whose_names_are_computed_make_a_step_run(threads, cell):
    cell("rate_1 = 1\ndef answer(i=1): return globals()[f'rate_{i}']")
    threads.run(ANSWER)
    cell("rate_1 = 2")

    assert threads.run(ANSWER)["a"] == 2


def test_what_functions_count_themselves_is_no_change_but_what_the_notebook_assigns_is(threads, cell):
    names = cell(
        "calls, total = {'first': 0, 'second': 0, 'last': 0, 'factor': 1}, 0\n"
        "def first(i):\n  global total\n  total += 1\n  calls['first'] += 1\n  return i * calls['factor']\n"
        "def second(xs):\n  calls['second'] += 1\n  return sum(xs)\n"
        "def last(x):\n  calls['last'] += 1\n  return x"
    )
    text = "xs = [first(i) | cache() for i in range(20)]\ny = second(xs) | cache()\nz = last(y)"
    workflow = parse_workflow(text, names).workflow

    with pytest.warns(RuntimeWarning, match="has changed '(total|calls)'"):  # They race for the counters.
        results = [threads.run(workflow)["z"] for _ in range(3)]
    counted = dict(names["calls"])
    cell("calls['factor'] = 2")
    with pytest.warns(RuntimeWarning, match="has changed '(total|calls)'"):
        results.append(threads.run(workflow)["z"])

    assert counted == {"first": 20, "second": 1, "last": 3, "factor": 1}
    assert results == [190, 190, 190, 380]


def test_a_variable_that_an_earlier_step_changes_counts(threads, cell):
    cell("STATE = {}\ndef put(x): STATE['x'] = x\ndef answer(_):\n  STATE['seen'] = True\n  return STATE['x']")

    def result(x):
        return threads.run(Workflow([Step("p", "put", (x,)), Step("a", "answer", (Ref("p"),), cache=True)]))["a"]

    assert [result(1), result(2), result(2), result(1)] == [1, 2, 2, 1]


@pytest.mark.parametrize("change", ["RATES = {'vat': 2}", "RATES['vat'] = 2"])
def test_a_result_is_not_cached_if_the_notebook_changes_a_variable_while_its_step_runs(
    threads, cell, change, monkeypatch
):
    started, go_on = threading.Event(), threading.Event()
    monkeypatch.setattr(threading, "test_pause", lambda: (started.set(), go_on.wait()), raising=False)
    cell("import threading\nRATES = {'vat': 1}\ndef answer():\n  threading.test_pause()\n  return RATES['vat']")
    run = threads.submit(ANSWER)
    started.wait()
    cell(change)
    go_on.set()
    run.wait()
    cell("RATES = {'vat': 1}")

    assert "not cached: 'RATES' has changed while the step ran" in run.record.steps["a"].printed
    assert threads.run(ANSWER)["a"] == 1


def test_the_steps_of_a_run_do_not_each_read_a_large_variable(threads, cell, monkeypatch):
    reads = []
    monkeypatch.setattr(threading, "test_reads", reads, raising=False)
    names = cell(
        "import threading\n"
        "class Large:\n  def __getstate__(self):\n    threading.test_reads.append(1)\n    return bytes(2 << 20)\n"
        "LARGE = Large()\ndef answer(i): return i + bool(LARGE)"
    )
    workflow = parse_workflow("a = [answer(i) | cache() for i in range(100)]", names).workflow

    threads.run(workflow)
    computing = len(reads)
    run = threads.run(workflow)

    # The cache reads it twice. The first step of each slot also looks for lost changes in it.
    assert computing <= 2 + 3 * sum(node.slots for node in threads.nodes.values())
    assert len(reads) - computing == 1
    assert (set(statuses(run)), run["a"]) == ({"cached"}, list(range(1, 101)))


def test_a_step_runs_again_with_other_settings_of_its_caller(cluster, cell):
    cell("from decimal import Decimal\ndef answer(): return str(Decimal(1) / 3)")
    results = []
    for digits in (2, 4):
        with decimal.localcontext(prec=digits):
            results.append(cluster.run(ANSWER)["a"])

    assert results == ["0.33", "0.3333"]


def test_a_map_says_once_that_a_variable_cannot_be_compared(capsys: pytest.CaptureFixture[str]):
    numbers = (number for number in [1])
    with LocalCluster(2, cache=True) as cluster:
        assert list(cluster.map(lambda row: numbers and row, range(5))) == [*range(5)]
        notes = [step.cache for step in cluster.runs[-1].record.steps.values()]

    printed = capsys.readouterr().out
    assert printed.count("not cached: 'numbers' cannot be compared") == printed.count("per_node") == 1
    assert ["'numbers'" in note.problem for note in notes] == [True] * 5
