"""The notebook runs iterations while nodes start and import libraries, and they take over in the middle of one."""

import os
import sys
import time
from itertools import count

import numpy as np
import psutil
import pytest

from mpreg_lab import running_clusters
from mpreg_lab.parallel_loops import policy
from mpreg_lab.parallel_loops.runtime.preparing import nodes
from mpreg_lab.parallel_loops.runtime.reading.prefetch import Prefetcher
from tests.notebook.parallel.comparing import open_notebook

GATE = """
import os, time
def sign(name):
    os.mkdir(os.path.join(os.path.dirname(__file__), name))
def wait_for(name):
    until = time.time() + 100
    while not os.access(os.path.join(os.path.dirname(__file__), name), os.F_OK):
        assert time.time() < until, name
        time.sleep(0.01)
def meet(i):
    if is_notebook and i == 0:
        sign("begun")
        wait_for("node 1")
    elif not is_notebook:
        sign(f"node {i}")
    return is_notebook
is_notebook = os.getpid() == NOTEBOOK
if not is_notebook:
    wait_for("begun")
"""
"""A library that nodes can only import once the first iteration has begun, which only ends when one has the second."""
_numbers = count()


@pytest.fixture(autouse=True)
def two_processors(monkeypatch):
    monkeypatch.setattr(nodes, "usable_processors", lambda: 2)


@pytest.fixture
def gate(tmp_path, monkeypatch):
    name = f"gate_{next(_numbers)}"
    folder = tmp_path / "site-packages"
    folder.mkdir()
    (folder / f"{name}.py").write_text(GATE.replace("NOTEBOOK", str(os.getpid())))
    monkeypatch.syspath_prepend(folder)
    yield f"import {name} as gate\nout = []\n"
    sys.modules.pop(name, None)


def test_a_long_first_iteration_starts_a_cluster_whose_nodes_draw_different_numbers(tmp_path_factory, gate):
    with open_notebook(tmp_path_factory.mktemp("cells")) as notebook:
        notebook.begin(gate + "def f(i):\n  print(i)\n  return gate.meet(i), np.random.rand()")
        np.random.set_bit_generator(np.random.MT19937())

        seen = notebook.run("%%mpreg_parallel --jobs 2\nout = [f(i) for i in range(4)]")

        places, numbers = zip(*notebook.shell.user_ns["out"], strict=True)
    assert (seen.error, seen.printed.split()[:4]) == (None, ["0", "1", "2", "3"])
    assert places == (True, False, False, False)
    assert len({*numbers}) == 4


def test_a_brief_loop_starts_no_process(tmp_path, clock):
    before = {*psutil.Process().children()}

    with open_notebook(tmp_path) as notebook:
        seen = notebook.compare("", "out = [slow(i) for i in range(3)]", "")

        assert (seen.here, running_clusters()) == (3, ())
        assert {*psutil.Process().children()} <= before


class TestWithRunningNodes:
    @pytest.fixture(scope="class")
    @staticmethod
    def notebook(tmp_path_factory):
        with open_notebook(tmp_path_factory.mktemp("cells"), "%mpreg start 2 --processes") as notebook:
            yield notebook

    def test_the_draws_keep_their_order(self, notebook, gate):
        notebook.begin(gate + "rng = np.random.default_rng(1)\ndef f(i, x):\n  return gate.meet(i), x")

        notebook.run("%%mpreg_parallel\nfor i in range(3):\n  x = rng.random()\n  out.append(f(i, x))")

        names = notebook.shell.user_ns
        *numbers, following = np.random.default_rng(1).random(4)
        assert names["out"] == list(zip((True, False, False), numbers, strict=True))
        assert names["rng"].random() == following

    @pytest.mark.parametrize(("paused", "read_first"), [({1}, 4), ({1, 2}, 3)], ids=["one pause", "slow items"])
    def test_only_repeated_pauses_end_the_reading_ahead(self, notebook, gate, monkeypatch, paused, read_first):
        complete = Prefetcher._complete
        places = []

        def with_pause(reader, iteration):
            if iteration.variables["i"] in paused:
                time.sleep(2 * policy.FIRST_BATCH_S)
            places.append(len(reader.waiting))
            complete(reader, iteration)

        monkeypatch.setattr(Prefetcher, "_complete", with_pause)
        monkeypatch.setattr(policy, "FIRST_BATCH_S", 0.5)  # Above the pauses that the machine adds.
        notebook.begin(gate + "def f(i):\n  return gate.meet(i)")

        notebook.run(f"%%mpreg_parallel\nout = [(f(i), {read_first}) for i in range(4)]")

        assert notebook.shell.user_ns["out"] == [(i == 0, read_first) for i in range(4)]
        # An item was read before the first iteration if all earlier ones were still waiting.
        assert sum(place == i for i, place in enumerate(places)) == read_first

    def test_a_failure_of_the_first_iteration_undoes_only_the_later_draws(self, notebook, gate):
        notebook.begin(gate + "rng = np.random.default_rng(1)\ndef f(i, x):\n  return gate.meet(i) / i")

        seen = notebook.run("%%mpreg_parallel\nfor i in range(3):\n  x = rng.random()\n  out.append(f(i, x))")

        assert type(seen.error) is ZeroDivisionError
        assert notebook.shell.user_ns["rng"].random() == np.random.default_rng(1).random(2)[1]

    @pytest.mark.parametrize(
        ("change", "read", "named"),
        [
            ("getattr(state, 'append')(1)", "len(state)", "'state'"),
            ("getattr(file, 'write_text')('1')", "int(file.read_text())", "'n.txt'"),
        ],
    )
    def test_a_late_change_by_the_first_iteration_discards_the_results(self, notebook, gate, change, read, named):
        setup = "import pathlib\nstate, file = [], pathlib.Path('n.txt')\nfile.write_text('0')\n"
        notebook.begin(f"{gate}{setup}def f(i):\n  n = {read}\n  gate.meet(i)\n  if not i:\n    {change}\n  return n")

        seen = notebook.run("%%mpreg_parallel\nout = [f(i) for i in range(2)]")

        assert notebook.shell.user_ns["out"] == [0, 1]
        assert named in seen.said

    def test_a_hidden_draw_of_the_first_iteration_moves_the_later_ones_on(self, notebook, gate):
        hidden = "getattr(np.random, 'rand')()"
        notebook.begin(f"{gate}np.random.seed(1)\ndef f(i, x):\n  gate.meet(i)\n  return x, i or {hidden}")

        notebook.run("%%mpreg_parallel\nfor i in range(2):\n  x = np.random.rand()\n  out.append(f(i, x))")

        first, second, third = np.random.RandomState(1).rand(3)
        assert notebook.shell.user_ns["out"] == [(first, second), (third, 1)]
