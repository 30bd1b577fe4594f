"""The copies of a function with `functools.cache` that a process receives use one cache."""

import sys

from mpreg_lab import LocalCluster

CELL = """
import functools, os

class Loader:
    def load(self, name): return os.urandom(8)

load = functools.cache(Loader().load)
work = lambda name: load(name)
"""


def test_a_global_cache_around_a_method_lasts_from_call_to_call(monkeypatch):
    names = {"__name__": "__main__"}
    exec(CELL, names)
    monkeypatch.setattr(sys.modules["__main__"], "load", names["load"], raising=False)

    with LocalCluster(1, processes=True, slots=1) as cluster:
        loaded = {cluster.submit(names["work"], "model").result() for _ in range(4)}

    assert len(loaded) == 1
