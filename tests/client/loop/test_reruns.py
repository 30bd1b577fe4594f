"""The rerun of a loop uses the latest function, whatever has wrapped it."""

import sys
import warnings
from functools import partial, wraps
from types import ModuleType

import numpy as np
import pandas as pd
import pytest

from mpreg_lab import LocalCluster

TABLE = pd.DataFrame({"a": [1, 2], "b": [3, 4]})
LOOPS = [
    "cluster.apply(table['a'], score, extra=1)",
    "cluster.apply(table, score, axis=1, args=(1,))",
    "cluster.apply(table, score)",
    "cluster.apply(table.groupby('a')['b'], score)",
    "cluster.apply(table.groupby('a')[['b']], score, 1)",
    "cluster.apply(table, lambda column: score(column))",
    "cluster.options(star=True).apply(table, score, axis=1)",
    "list(cluster.map(partial(score, extra=1), [1, 2]))",
]


@pytest.fixture(
    scope="module", params=[pytest.param(False, marks=pytest.mark.weekly), True], ids=["threads", "processes"]
)
def cluster(request):
    with LocalCluster(1, processes=request.param) as cluster:
        yield cluster


@pytest.fixture
def cell(cluster, monkeypatch):
    """Runs code as a notebook does."""
    notebook = ModuleType("__main__")
    vars(notebook).update(cluster=cluster, table=TABLE, partial=partial, wraps=wraps, np=np)
    monkeypatch.setitem(sys.modules, "__main__", notebook)
    return lambda code: exec(code, vars(notebook))


def results_of(run):
    return [run[name] for name in run.record.steps]


@pytest.mark.parametrize("size", [1, 100_000], ids=["small variable", "large variable"])
@pytest.mark.parametrize("loop", LOOPS)
def test_a_rerun_has_the_latest_code_and_variables(cluster, cell, loop, size):
    cell(f"weights = np.ones({size})\ndef score(item, extra=0): return int(weights[0])\n{loop}")
    run = cluster.runs[-1].wait()
    with warnings.catch_warnings(action="error"):
        assert results_of(run.rerun(from_failed=True)) == [1, 1]

    cell("weights = weights * 2")
    assert results_of(run.rerun()) == [2, 2]

    cell("def score(item, extra=0): return -int(weights[0])")
    assert results_of(run.rerun()) == [-2, -2]
    with pytest.warns(UserWarning, match="`score` changed"):
        run.rerun(from_failed=True)


@pytest.mark.parametrize(
    "code",
    [
        "def one(x): return 1\nchosen = wraps(one)(lambda x: one(x) + 1)",
        "for k in (2, 3):\n def nth(x, k=k): return k\n if k == 2: chosen = nth",
    ],
    ids=["decorated", "defined in a loop"],
)
def test_another_function_with_the_same_name_is_no_later_version(cluster, cell, code):
    cell(f"{code}\ncluster.apply(table, chosen)")

    assert results_of(cluster.runs[-1].wait().rerun()) == [2, 2]


TIMES = "def times(k):\n return lambda function: lambda item: k * function(item)\n"


@pytest.mark.parametrize(
    "loop",
    ["list(cluster.map(score, [1, 2]))", "cluster.apply(table, score)", "cluster.apply(table, lambda x: score(x))"],
)
def test_a_rerun_sees_through_a_decorator_without_wraps(cluster, cell, loop):
    cell(f"{TIMES}@times(10)\ndef score(item): return 1\n{loop}")
    run = cluster.runs[-1].wait()

    cell("@times(100)\ndef score(item): return 2")

    with warnings.catch_warnings(action="error"):
        assert results_of(run.rerun()) == [200, 200]


@pytest.mark.parametrize(
    ("definition", "function", "name"),
    [
        ("def score(item): return {}", "times(1)(score)", "score"),
        ("class Model:\n def score(self, item): return {}", "Model().score", "Model.score"),
    ],
    ids=["closure", "object"],
)
def test_a_rerun_names_earlier_code_that_it_cannot_replace(cluster, cell, definition, function, name):
    cell(f"{TIMES}{definition.format(1)}\ncluster.apply(table, {function})")
    run = cluster.runs[-1].wait()
    cell(definition.format(1))
    with warnings.catch_warnings(action="error"):
        run.rerun().wait()

    cell(definition.format(2))

    with pytest.warns(UserWarning, match=f"earlier version of `{name}`"):
        assert results_of(run.rerun()) == [1, 1]


def test_a_rerun_keeps_the_settings_of_a_closure(cluster, cell):
    cell(f"{TIMES}def score(item): return 1\ncluster.apply(table, times(2)(score))\nscore = times(3)(score)")

    assert results_of(cluster.runs[-1].wait().rerun()) == [2, 2]
