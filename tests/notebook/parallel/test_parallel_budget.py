"""All loops of a cell share one budget for our own time, and a slow loop does not depend on it."""

import os
from itertools import pairwise
from unittest import mock

import pytest

from mpreg_lab.parallel_loops.analysis.rewriting import CLOCK
from mpreg_lab.parallel_loops.runtime import loop
from mpreg_lab.parallel_loops.runtime.entry_points import callees, site
from mpreg_lab.parallel_loops.runtime.planning import planner
from mpreg_lab.parallel_loops.runtime.reporting import logbook

SETUP = """
def brief(i):
    return abs(i)
def each(function, count):
    found = []
    for i in range(count):
        found.append(function(i))
    return found
def later():
    return [slow(i) for i in range(40)]
"""
BRIEF_LOOPS = "t = 0\nfor k in range(30):\n  t = t + sum(each(brief, 2 + t % 2))\n"


@pytest.fixture
def costing(notebook, clock, monkeypatch):
    """Lets each call of one of our methods take 0.12 s, as one of `slow` does. Returns the list of its calls."""
    clock.step_s = 0.12
    monkeypatch.setattr(site, "runtime", clock)
    notebook.begin(SETUP)
    notebook.run("%%mpreg_parallel\neach(slow, 8), each(brief, 2)")  # Imports are not charged.
    notebook.begin(SETUP)
    monkeypatch.setitem(notebook.shell.user_ns, CLOCK, clock.monotonic)

    def make_costly(owner, name):
        calls = []
        original = getattr(owner, name)

        def costly(*args, **kwargs):
            calls.append(os.times())  # This moves the clock.
            return original(*args, **kwargs)

        monkeypatch.setattr(owner, name, costly)
        return calls

    return make_costly


def test_the_preparations_of_different_brief_loops_share_the_budget(notebook, costing):
    prepared = costing(planner.Planner, "_prepare")

    seen = notebook.run("%%mpreg_parallel\n" + "".join(f"[brief(i + {n}) for i in range(3)]\n" for n in range(30)))

    assert seen.error is None
    assert 2 <= len(prepared) <= 10


@pytest.mark.parametrize(("flags", "is_limited"), [("", True), ("--always", False)])
def test_rewriting_is_charged_to_the_budget_unless_a_flag_asks_for_nodes(notebook, costing, flags, is_limited):
    notebook.run("def f0(): pass\n" + "".join(f"def f{n + 1}(): f{n}()\n" for n in range(20)))
    rewritten = costing(callees.Callees, "_rewritten")

    notebook.run(f"%%mpreg_parallel {flags}\nf20()")

    assert len(rewritten) < 6 if is_limited else len(rewritten) == 21


@pytest.mark.parametrize(("is_spent", "expected"), [(False, 7), (True, 2)])
def test_a_brief_loop_is_watched_less_often_when_the_budget_is_spent(notebook, costing, is_spent, expected):
    if is_spent:
        costing(planner.Planner, "__init__")

    with mock.patch.object(site.Site, "begin", autospec=True, side_effect=site.Site.begin) as begin:
        notebook.run(f"%%mpreg_parallel\n{BRIEF_LOOPS}")

    assert begin.call_count - 1 == expected


@pytest.mark.parametrize("line", ["[slow(i) for i in range(40)]", "each(slow, 40)", "later()", "[later(), t][0]"])
def test_a_slow_loop_becomes_parallel_after_brief_loops_have_spent_the_budget(notebook, costing, line):
    costing(planner.Planner, "__init__")

    with mock.patch.object(
        loop.LoopExecution, "begin_run", autospec=True, side_effect=loop.LoopExecution.begin_run
    ) as begin_run:
        seen = notebook.run(f"%%mpreg_parallel\n{BRIEF_LOOPS * 3}found = {line}")

    assert notebook.shell.user_ns["found"] == [i * 37 % 11 / 7 for i in range(40)]
    assert begin_run.call_args.args[0].has_used_nodes
    assert seen.here < 30


@pytest.mark.parametrize(("step_s", "are_all_logged"), [(0.009, False), (0.011, True)])
def test_a_loop_that_stays_stops_logging_brief_iterations(notebook, clock, step_s, are_all_logged):
    clock.step_s = step_s
    notebook.begin()

    with (
        mock.patch.object(planner.Planner, "goes_parallel", return_value=False),
        mock.patch.object(logbook.Logbook, "begin", autospec=True, side_effect=logbook.Logbook.begin) as begin,
    ):
        notebook.run("%%mpreg_parallel\nfound = [slow(i) for i in range(1000)]")

    assert begin.call_count == 1000 if are_all_logged else 200 <= begin.call_count < 210


@pytest.mark.parametrize(("is_prepared", "longest"), [(False, 16), (True, 3)])
def test_a_loop_that_stays_is_judged_less_often_unless_it_waits_for_its_nodes(notebook, clock, is_prepared, longest):
    clock.step_s = 0.003
    notebook.begin()
    judged_after = []

    def stay(self, _item):
        if is_prepared and self.prepared is None:
            assert self._prepare()
        judged_after.append(self.done)
        return False

    with mock.patch.object(planner.Planner, "goes_parallel", stay):
        notebook.run("%%mpreg_parallel\nfound = [slow(i) for i in range(1000)]")

    sizes = [after - before for before, after in pairwise(judged_after)]
    assert sizes[:10] == [3] * 10
    assert max(sizes) == longest
    assert notebook.shell.user_ns["found"] == [i * 37 % 11 / 7 for i in range(1000)]


@pytest.mark.parametrize(("result", "stays"), [("slow(i)", False), ("pd.Series([slow(i), 1.0])", True)])
def test_series_that_apply_returns_count_as_a_cost(notebook, clock, result, stays):
    clock.step_s = 0.0003

    seen = notebook.compare(f"def f(i):\n  return {result}", "found = pd.Series(range(2500)).apply(f)", "")

    assert (seen.here == 2500) is stays


@pytest.mark.parametrize(("step_s", "logged"), [(0.009, 20), (0.011, 20 + 9 * 19)])
def test_an_inner_loop_that_has_stayed_does_not_log_brief_iterations_again(
    notebook, clock, monkeypatch, step_s, logged
):
    clock.step_s = step_s
    monkeypatch.setattr(site, "runtime", clock)
    notebook.begin()

    with (
        mock.patch.object(planner.Planner, "begins_in_parallel", return_value=False),
        mock.patch.object(planner.Planner, "goes_parallel", return_value=False),
        mock.patch.object(logbook.Logbook, "begin", autospec=True, side_effect=logbook.Logbook.begin) as begin,
    ):
        notebook.run("%%mpreg_parallel\nt = k = 0\nwhile (k := k + 1) <= 10:\n  t += sum([slow(i) for i in range(20)])")

    assert begin.call_count == logged
