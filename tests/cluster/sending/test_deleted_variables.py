"""A large variable leaves the memory of the program and of the nodes when the program lets go of it."""

import os
import sys
import weakref
from types import ModuleType

import numpy as np
import pytest

from mpreg_lab import Client, LocalCluster
from mpreg_lab.cluster.sending import deleted_variables
from tests.support.waiting import until

CELL = """
big = np.ones(2_000_000)
def helper(x):
    sys.seen_array = weakref.ref(big)
    return x * int(big[x])
def scaled(x):
    return helper(x)
"""


@pytest.fixture(scope="module")
def cluster():
    with LocalCluster(1, processes=True, slots=2) as cluster:
        yield cluster


@pytest.fixture
def notebook(cluster, monkeypatch):
    program = ModuleType("__main__")
    monkeypatch.setitem(sys.modules, "__main__", program)
    monkeypatch.setattr(deleted_variables, "_CHECK_S", 0.01)
    vars(program).update(np=np, os=os, sys=sys, weakref=weakref, cluster=cluster, until=until)
    exec(CELL, vars(program))
    yield vars(program)
    cluster.unregister("scaled")


@pytest.mark.parametrize(
    ("use", "release"),
    [
        ("list(cluster.map(scaled, range(50)))", "del big"),
        ("list(cluster.options(cache=True).map(scaled, range(50)))", "del big"),
        ("cluster.submit(scaled, 1).result()", "big = np.ones(3)"),
        ("cluster.call('scaled', 1)", "big = None"),
    ],
)
def test_a_variable_of_a_named_function_is_freed_and_the_function_can_be_used_again(cluster, notebook, use, release):
    array = weakref.ref(notebook["big"])
    exec(use, notebook)

    exec(release, notebook)

    until(lambda: array() is None)
    until(lambda: cluster.submit(lambda: vars(sys)["seen_array"]() is None).result())
    notebook["big"] = np.full(2_000_000, 3)
    assert list(cluster.map(notebook["scaled"], [1, 2])) == [3, 6]


def test_submitted_calls_keep_a_deleted_variable(cluster, notebook, tmp_path):
    exec("def late(x, gate):\n until(lambda: os.path.exists(gate))\n return int(big[x])", notebook)
    array = weakref.ref(notebook["big"])
    cluster.submit(notebook["scaled"], 1).result()
    results = cluster.map(notebook["late"], range(9), [str(tmp_path / "gate")] * 9)

    del notebook["big"]
    until(lambda: "scaled" not in cluster._registry.placed)
    (tmp_path / "gate").touch()

    assert list(results) == [1] * 9
    until(lambda: array() is None)


def test_a_registered_function_keeps_a_deleted_variable_for_other_clients(cluster, notebook):
    exec("def served(x): return int(big[x])\ncluster.register(served)\ncluster.call('scaled', 1)", notebook)

    del notebook["big"]
    until(lambda: "scaled" not in cluster._registry.placed)

    with Client(cluster.url) as other:
        assert other.call("served", 1) == 1
    cluster.unregister("served")


def test_a_node_lets_go_of_the_old_value_when_a_function_is_sent_with_a_new_one(cluster, notebook, monkeypatch):
    monkeypatch.setattr(deleted_variables, "_CHECK_S", 0.3)
    cluster.submit(notebook["scaled"], 1).result()
    cluster.submit(lambda: vars(sys).update(old_array=vars(sys)["seen_array"])).result()

    notebook["big"] = np.full(2_000_000, 3)

    assert cluster.submit(notebook["scaled"], 1).result() == 3
    until(lambda: cluster.submit(lambda: vars(sys)["old_array"]() is None).result())
