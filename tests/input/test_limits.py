"""Endless and huge iterables are refused after a bounded number of items."""

import itertools

import pytest

from mpreg_lab import Group, LocalCluster, Step, Workflow, parse_workflow
from mpreg_lab.cells.workflows import notation, syntax
from mpreg_lab.errors import MpregError, NotationError, WorkflowError
from mpreg_lab.workflow.steps import limits
from tests.support.each import each

STEP = Step("a", "echo")


def endless(item):
    """Fail the test, instead of filling the memory, if the limit is ignored."""
    yield from itertools.repeat(item, 2 * limits.MAX_STEPS)
    pytest.fail("the iterable was read past the limit")


@pytest.fixture(scope="module")
def cluster():
    with LocalCluster(1) as cluster:
        yield cluster


def test_every_iterable_of_the_api_is_limited(cluster):
    for make in (
        lambda: Workflow(endless(STEP)),
        lambda: Workflow([STEP], returns=endless("a")),
        lambda: Workflow([STEP], groups=endless(Group("g", ["a"]))),
        lambda: Group("g", endless("a")),
        lambda: Group("g", ["a"], {"x": endless(1)}),
        lambda: Step("a", "echo", endless(1)),
        lambda: Step("a", "echo", resources=endless("gpu")),
        lambda: cluster.add("b", endless("gpu")),
        lambda: cluster.faults.play(endless((0, None))),
        lambda: cluster._client.request(endless(None)),
    ):
        with pytest.raises(MpregError, match="more than 100,000"):
            make()


@each(
    "loops", ["for x in range(n)", "for x, y in zip(range(n), endless(0))", "for y in [1, 2] for x in endless(n) if x"]
)
def test_a_fan_out_over_an_endless_result_is_refused(cluster, loops):
    workflow = parse_workflow(f"n = echo(10**6)\na = [echo(x) {loops}]", {"endless": endless}).workflow

    with pytest.raises(WorkflowError, match="'a' would have more than 100,000 steps"):
        cluster.run(workflow)


def test_fan_outs_that_are_too_large_together_are_refused_before_the_others_are_built(monkeypatch):
    monkeypatch.setattr(notation, "MAX_STEPS", 5)

    with pytest.raises(NotationError, match="with 'b', the workflow has more than 5 steps"):
        parse_workflow("a = [f(x) for x in 'abc']\nb = [f(x) for x in 'abc']\nc = f(1 / 0)", {})


def test_too_many_lines_are_refused_before_they_are_parsed(monkeypatch):
    monkeypatch.setattr(syntax, "MAX_STEPS", 2)

    assert len(parse_workflow("# two\n\na = f(\n1,\n2)\nb = f()\na, b\n", {}).workflow.steps) == 2
    with pytest.raises(NotationError, match="more than 2 steps"):
        parse_workflow("not Python at all\n" * 5, {})


def test_map_refuses_endless_iterables_but_takes_lists_of_any_length(cluster, monkeypatch):
    with pytest.raises(WorkflowError, match="more than 1,000,000,000 calls"):
        cluster.map(abs, range(10**30))
    monkeypatch.setattr(limits, "MAX_MAPPED", 3)
    with pytest.raises(WorkflowError, match="more than 3 calls"):
        cluster.map(pow, endless(1), iter(range(4)))

    assert list(cluster.map(pow, range(3), endless(2))) == [0, 1, 4]
    assert list(cluster.map(pow, [1, 2, 3, 4], endless(2))) == [1, 4, 9, 16]
