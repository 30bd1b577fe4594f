"""The processors are divided among the steps that can run at the same time."""

import itertools
import random
import sys

import pytest

from mpreg_lab import parse_workflow
from mpreg_lab.workflow.model import GrowingWorkflow
from mpreg_lab.workflow.plan import validate
from mpreg_lab.workflow.shares import Work, shares_of
from mpreg_lab.workflow.work_graph import graph_of_growing, graph_of_items, graph_of_plan

PROCESSORS = (1, 2, 16, 64)


def fit(*_):
    return []


def shares_in(text, processors, **lengths):
    workflow = parse_workflow(text, {"fit": fit}).workflow
    if isinstance(workflow, GrowingWorkflow):
        return shares_of(graph_of_growing(workflow, processors, lengths), processors)
    return shares_of(graph_of_plan(validate(workflow), processors), processors)


def count_of(shares, step):
    return shares[step].processors if step in shares else 1


@pytest.mark.parametrize("processors", PROCESSORS)
@pytest.mark.parametrize(
    ("text", "widths"),
    [
        ("a = fit()\nb = fit(a)", {"a": 1, "b": 1}),
        ("a = fit()\nb = fit(a)\nc = fit(a)\nd = fit(b, c)", {"a": 1, "b": 2, "c": 2, "d": 1}),
        ("a = fit()\nb = fit(a)\nc = fit(b)\nd = fit()", {"a": 2, "c": 2, "d": 2}),
        ("a = fit()\nb = fit() | after(a)", {"a": 1, "b": 1}),
        ("a = fit()\nprint(a.shape)\nrows = len(a)\nb = fit(a)", {"a": 1, "b": 1}),
        ("a = fit()\nprint(fit(a))\nb = fit(a)", {"b": 2}),
        ("a = fit()\nc = a @ a\nb = fit(a)", {"b": 2, "c": 2}),
        ("a = fit()\nc = a.transform(fit)\nb = fit(a)", {"b": 2}),
        ("a = [fit(n) for n in range(3)]\nb = fit(a)", {"a[0]": 3, "a[2]": 3, "b": 1}),
        ("a = [fit(n) for n in range(3)]\nb = [fit(x) for x in a]", {"a[0]": 3, "b[1]": 3}),
        ("a = [fit(n) for n in range(3)]\nb = fit()", {"a[0]": 4, "b": 4}),
        ("a = [fit(n) for n in range(3)]\nb = fit(a[0])", {"b": 3}),
        ("z = fit()\na = [fit(z, n) for n in range(99)]\nb = fit(a)", {"z": 1, "a[0]": 99, "a[7]": 99, "b": 1}),
        ("a = [fit(n) for n in range(99)]\nb = fit(a[0])", {"b": 99}),
        ("a = [fit(n) for n in range(99)]\nb = fit(a[49])", {"b": 99}),
    ],
)
def test_the_steps_that_can_overlap_divide_the_processors(text, widths, processors):
    shares = shares_in(text, processors)

    assert {step: count_of(shares, step) for step in widths} == {
        step: max(1, processors // width) for step, width in widths.items()
    }
    lone = {step for step in widths if step in shares and shares[step].is_lone}
    assert lone == {step for step, width in widths.items() if width == 1}


@pytest.mark.parametrize("processors", PROCESSORS)
def test_the_items_of_a_loop_divide_the_processors(processors):
    for items in (1, 2, 3, 8, 9, 32, 33, 10**9):
        shares = shares_of(graph_of_items("f", items, processors), processors)

        assert count_of(shares, f"f[{items - 1}]") == max(1, processors // items), items


def test_a_fan_out_over_a_result_has_any_width_until_its_length_is_known():
    text = "a = fit()\nb = [fit(x) for x in a]\nc = fit(a)\nd = fit(b, c)"

    unknown = shares_in(text, 16)
    known = shares_in(text, 16, b=3)

    assert [count_of(unknown, step) for step in ("a", "b[0]", "c", "d")] == [16, 1, 1, 16]
    assert count_of(known, "b[2]") == 4


def test_steps_that_can_overlap_never_get_more_than_there_is():
    for seed in range(200):
        draw = random.Random(seed)
        graph, before = {}, {}
        for name in "abcdefgh":
            needs = tuple(other for other in graph if draw.random() < 0.3)
            graph[name] = Work(needs, is_brief=draw.random() < 0.2)
            before[name] = set(needs).union(*map(before.get, needs))
        shares = shares_of(graph, 64)
        slow = [name for name, work in graph.items() if not work.is_brief]

        for size in range(1, len(slow) + 1):
            for steps in itertools.combinations(slow, size):
                if all(before[step].isdisjoint(steps) for step in steps):
                    assert sum(count_of(shares, step) for step in steps) <= 64, (seed, steps)


@pytest.mark.parametrize("branches", [1, 3, 10_000])
def test_the_cost_is_linear_in_the_steps(branches):
    def calls_for(count):
        graph = {str(n): Work((str(n - branches),) if n >= branches else ()) for n in range(count)}
        calls = []
        sys.setprofile(lambda *_: calls.append(None))
        try:
            shares_of(graph, 16)
        finally:
            sys.setprofile(None)
        return len(calls)

    assert calls_for(1000) < 11 * calls_for(100)
