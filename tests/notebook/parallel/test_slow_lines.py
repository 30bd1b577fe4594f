"""A slow cell that has gained nothing says where its time went, and what would help."""

import itertools
import threading
from types import SimpleNamespace

import pytest

from mpreg_lab.notebook.parallel import report, sampling
from mpreg_lab.parallel_loops.runtime import loop
from mpreg_lab.parallel_loops.runtime.entry_points import site
from tests.notebook.parallel.comparing import open_notebook

SETUP = """
from scipy import optimize
def load(x):
    return _take_a_second() or 1.0
def walk():
    x = 0
    while x < 3:
        x += load(x)
        yield x
"""


@pytest.fixture(scope="module")
def notebook(tmp_path_factory):
    with open_notebook(tmp_path_factory.mktemp("cells")) as notebook:
        yield notebook


@pytest.fixture
def said(notebook, monkeypatch):
    """Runs a cell on a clock that only moves in `load`, by one second, which the real sampler then sees."""
    clock = SimpleNamespace(now_s=0.0, busy=1.0)
    sampled = threading.Semaphore(0)
    due = threading.Semaphore(0)

    class Stopped(threading.Event):
        def __init__(self):
            super().__init__()
            self.waits = itertools.count()

        def wait(self, timeout):
            if next(self.waits):
                sampled.release()
            due.acquire()
            return self.is_set()

        def set(self):
            super().set()
            due.release()

    def take_a_second():
        clock.now_s += 1
        due.release()
        assert sampled.acquire(timeout=60)

    times = {"monotonic": lambda: clock.now_s, "process_time": lambda: clock.now_s * clock.busy}
    fake = SimpleNamespace(**{**vars(sampling.runtime), **times, "Event": Stopped})
    for module in ("sampling", "report", "magic"):
        monkeypatch.setattr(f"{report.__package__}.{module}.runtime", fake)
    monkeypatch.setattr(site, "runtime", fake)
    monkeypatch.setattr(loop, "SLOW_S", 1.0)

    def said(cell, busy=1.0):
        clock.busy = busy
        notebook.begin(SETUP)
        notebook.shell.user_ns["_take_a_second"] = take_a_second
        earlier = threading.enumerate()
        seen = notebook.run(f"%%mpreg_parallel\n{cell}")
        for thread in set(threading.enumerate()).difference(earlier):
            if thread.name == "mpreg-sampler":
                thread.join(60)
        assert seen.error is None
        return seen.said

    return said


def test_sampling_ends_if_the_cell_reloads_the_extension(notebook):
    earlier = threading.enumerate()

    seen = notebook.run("%%mpreg_parallel\nimport threading\nduring = threading.enumerate()\n%reload_ext mpreg_lab")

    assert seen.error is None
    [sampler] = [
        each for each in notebook.shell.user_ns["during"] if each.name == "mpreg-sampler" and each not in earlier
    ]
    sampler.join(10)
    assert not sampler.is_alive()


def test_a_brief_cell_says_nothing(said):
    assert said("a = load(1)") == ""


def test_statements_are_not_called_independent(said):
    text = said("np.save('a', load(1))\nb = load(np.load('a.npy'))")

    assert "took 1.0 s of 2.0 s in load()" in text
    assert "independent" not in text


def test_a_loop_with_too_few_items_is_not_called_unreachable(said):
    assert "line 2: the loop took 2.0 s of 2.0 s in the notebook" in said("for n in [1]:\n  a = load(load(n))")


def test_the_slow_line_is_named_with_its_reason(said):
    solving = "optimize.differential_evolution(load, [(0, 1)], maxiter=0, popsize=5, polish=False)"
    for code, busy, words in [
        ("list(walk())", 1, "the loop in walk() has run in order"),
        ("sorted([1, 2], key=load)", 1, "sorted() calls its function in order"),
        ("np.apply_along_axis(load, 0, np.eye(2))", 1, "apply_along_axis() calls its function in order"),
        ("list(map(load, [1, 2]))", 1, "map() calls its function in order"),
        ("pd.Series([1, 2]).groupby([0, 1]).transform(load)", 1, "transform() calls its function in order"),
        (solving, 1, "workers=cluster.map to differential_evolution()"),
        (solving, 1, "what they store in variables is lost"),
        ("load(load(1))", 0.11, "in load(), and has no loop"),
        ("load(load(1))", 0.09, "mostly waited"),
        ("load(load(1))", 1.49, "in load(), and has no loop"),
        ("load(load(1))", 1.51, "parallel already"),
    ]:
        text = said(f"quick = sum(range(9))\nfound = {code}", busy)

        assert text.startswith("line 3 took"), code
        assert words in text, code


def test_a_loop_that_has_stayed_in_the_notebook_is_not_blamed_on_its_function(said):
    text = said("def twice(xs):\n  for x in xs:\n    load(x) + load(x)\nload(0)\ntwice([1])")

    assert "the loop in twice() has run in order, because nodes were not expected to save time" in text
