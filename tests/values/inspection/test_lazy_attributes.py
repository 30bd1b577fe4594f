"""Reading an attribute that an object fills on first use does not change its fingerprint. Anything else does."""

import importlib
import sys
from functools import cached_property
from pathlib import Path

import numpy as np
import pytest

from mpreg_lab import LocalCluster, Step, Workflow
from mpreg_lab.values.comparing import fingerprint as fingerprints
from mpreg_lab.values.comparing.fingerprint import fingerprint

CALLS = []
GRAPHS = """
from functools import cached_property

class Edges:
    def __init__(self, graph): self.graph, self.pairs = graph, graph.pairs

class Graph:
    def __init__(self, pairs): self.pairs = pairs
    @cached_property
    def edges(self): return Edges(self)
"""


class Sales:
    def __init__(self, *prices):
        self.prices = list(prices)

    @cached_property
    def total(self):
        return sum(self.prices)

    @cached_property
    def shares(self):
        return np.array(self.prices) / self.total

    @cached_property
    def fetched(self):
        CALLS.append("fetched")
        return 1

    @cached_property
    def indirect(self):
        return self.fetched


def digest(value):
    return fingerprint(value).digest


def test_reading_is_no_change_but_assigned_and_outdated_attributes_count():
    read, assigned, outdated = Sales(1, 3), Sales(1, 3), Sales(1)
    assert (read.shares.tolist(), outdated.total) == ([0.25, 0.75], 1)
    assigned.total = 5
    outdated.prices.append(3)

    assert digest(read) == digest(Sales(1, 3))
    assert len({digest(read), digest(assigned), digest(outdated)}) == 3
    assert vars(outdated) == {"prices": [1, 3], "total": 1}


def test_code_that_can_have_effects_does_not_run_again():
    CALLS.clear()
    sales = Sales(1)
    assert sales.indirect == 1

    assert digest(sales) != digest(Sales(1))
    assert CALLS == ["fetched"]


def test_a_view_of_a_library_counts_only_if_it_shows_something_else(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    (folder := tmp_path / "site-packages").mkdir()
    (folder / "lazy_graphs.py").write_text(GRAPHS)
    monkeypatch.syspath_prepend(folder)
    make = importlib.import_module("lazy_graphs").Graph
    read, other = make([(0, 1)]), make([(0, 1)])
    assert read.edges.pairs == [(0, 1)]
    other.edges = make([(0, 2)]).edges

    assert digest(make([(0, 1)])) == digest(read) != digest(other)
    del sys.modules["lazy_graphs"]


def count(sales):
    return len(sales.prices)


def test_a_result_whose_key_includes_a_filled_attribute_is_still_found(monkeypatch: pytest.MonkeyPatch):
    sales = Sales(1, 3)
    assert sales.total == 4
    workflow = Workflow([Step("a", "count", (sales,), cache=True)])
    with LocalCluster(1) as cluster:
        cluster.register(count)
        with monkeypatch.context() as as_released:
            as_released.setattr(fingerprints, "without_derived", lambda _value, state, _read: state)
            cluster.run(workflow)

        assert repr(cluster.run(workflow)) == "Run(1 step: 1 cached)"
