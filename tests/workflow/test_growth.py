"""Expressions with results are steps, and fan-outs over results grow: see also client/calls/test_growing_run.py."""

from __future__ import annotations

from typing import Any

import numpy as np
import pytest

from mpreg_lab.errors import NotationError, ReferenceValueError, WorkflowError
from mpreg_lab.workflow.growth import NO_ITEMS, Growth, sketch
from mpreg_lab.workflow.model import Group, GrowingWorkflow, Ref, Workflow
from mpreg_lab.workflow.notation import parse_workflow
from mpreg_lab.workflow.plan import SENT_FUNCTION, validate


def parsed(text: str, **names: object) -> Workflow:
    return parse_workflow(text, names).workflow


def growth_of(text: str, **names: object) -> Growth:
    workflow = parsed(text, **names)
    assert isinstance(workflow, GrowingWorkflow)
    return Growth(workflow)


def grown(growth: Growth, length: int | None = None) -> list[Any]:
    """Return the steps that can be added to the run when all lists have this length. None: no length is known."""
    growth.expand(lambda _: None if length is None else (length, {}))
    return growth.take()


def taken(growth: Growth, length: int | None = None) -> list[str]:
    return [str(step.name) for step in grown(growth, length)]


@pytest.mark.parametrize(
    ("expression", "args"),
    [
        ("a + 1", [Ref("a")]),
        ("a.mean()", [Ref("a")]),
        ('a["x"].mean() * b', [Ref("a"), Ref("b")]),
        ("a[a > low]", [Ref("a"), 3]),
        ("-a", [Ref("a")]),
        ("s[0] + max(s)", [[Ref("s[0]"), Ref("s[1]")], max]),
        ("{key: len(value) for key, value in a.items()}", [len, Ref("a")]),
        ("f'{a:.2f}'", [Ref("a")]),
        ("a @ b", [Ref("a"), Ref("b")]),
        ("a | b", [Ref("a"), Ref("b")]),
        ("g(a).total", [None, Ref("a")]),
        ("a[['x', 'y']]", [Ref("a")]),
        ("a[names]", [Ref("a"), ["x", "y"]]),
        ("a[rows]", [Ref("a"), np.array([0, 1])]),
        ("b.iloc[:low, names]", [Ref("b"), 3, ["x", "y"]]),
        ("a['x'][names]", [Ref("a"), ["x", "y"]]),
    ],
)
def test_an_expression_with_results_is_a_step(expression, args):
    lines = f"x = ({expression}) @ 'gpu' | retry(2) | on('n')\ny = h({expression})"
    workflow = parsed(
        f"a = f()\nb = f()\ns = [f(i) for i in (1, 2)]\n{lines}", low=3, g=None, names=["x", "y"], rows=np.array([0, 1])
    )
    step, argument = workflow.step("x"), workflow.step(expression)

    for each in (step, argument):
        assert each.function == SENT_FUNCTION
        assert sorted(map(repr, each.args[1:])) == sorted(map(repr, args))
    assert (set(step.resources), step.retries, str(step.node)) == ({"gpu"}, 2, "n")
    assert workflow.step("y").args == (Ref(expression),)


def test_a_call_with_results_in_an_argument_is_a_step():
    workflow = parsed("a = f()\nx = g(1, h(k(a), b=2), c=[h(a, **more)])", more={"d": 1})

    assert workflow.step("x").args == (1, Ref("h(k(a), b=2)"))
    assert workflow.step("x").kwargs == {"c": [Ref("h(a, **more)")]}
    assert workflow.step("h(k(a), b=2)").args == (Ref("k(a)"),)
    assert workflow.step("h(k(a), b=2)").kwargs == {"b": 2}
    assert (workflow.step("k(a)").function, workflow.step("k(a)").args) == ("k", (Ref("a"),))
    assert workflow.step("h(a, **more)").kwargs == {"d": 1}


@pytest.mark.parametrize(
    "expression",
    [
        'data["x"].copy()',
        "data['x'][0].hex()",
        "g(data).pop()",
        "[1, 2].pop()",
        "g(1)()",
        "g(1).copy()[:2]",
        "data['x'][0]",
        "data['x'] == 1",
        "data.copy()['x'] > 0",
    ],
)
def test_the_call_of_a_method_of_a_value_is_a_step(expression):
    lines = f"a = {expression}\nb = [{expression} for i in (1, 2)]\nc = [i.bit_count() for i in (1, 2)]"
    workflow = parsed(lines, data={"x": [1]}, g=len)

    assert [str(step.name) for step in workflow.steps] == ["a", "b[0]", "b[1]", "c[0]", "c[1]"]
    assert {step.function for step in workflow.steps} == {SENT_FUNCTION}


def test_a_generator_expression_becomes_a_list():
    step = parsed("a = f()\nx = max(r + 1 for r in a)").step("(r + 1 for r in a)")

    assert step.args[0]([1, 2]) == [2, 3]


def test_a_list_that_only_selects_items_is_one_step():
    workflow = parsed("a = f()\nx = [v for k, v in a.items() if k > 1]\ny = g(x)")

    assert [str(step.name) for step in workflow.steps] == ["a", "x", "y"]
    assert workflow.step("x").args[0]({1: 5, 2: 6}) == [6]


def test_equal_expressions_are_different_steps():
    workflow = parsed("a = f()\nx = g(a.sample(), a.sample())\ny = [g(a.sample(), i) for i in (1, 2)]")

    assert workflow.step("x").args == (Ref("a.sample()"), Ref("a.sample() (2)"))
    assert workflow.step("y[1]").args == (Ref("a.sample() (3)[1]"), 2)
    assert workflow.groups == (
        Group("y", ("y[0]", "y[1]"), {"i": (1, 2)}),
        Group("a.sample() (3)", ("a.sample() (3)[0]", "a.sample() (3)[1]"), {"i": (1, 2)}),
    )


def test_loops_can_combine_steps_and_values():
    workflow = parsed(
        "s = [f(i) for i in (1, 2)]\n"
        "x = [g(r, h, h.upper(), r + 1) @ h for r, h in zip(s, 'ab')]\n"
        "y = [g(r) for i, r in enumerate(s) if i]\n"
        "z = [g(r) for r in s[1:]]"
    )

    assert workflow.step("x[1]").args == (Ref("s[1]"), "b", "B", Ref("r + 1[1]"))
    assert workflow.step("x[1]").resources == {"b"}
    assert workflow.step("y[0]").args == workflow.step("z[0]").args == (Ref("s[1]"),)


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("x = [g(r) @ r for r, h in zip(s, 'ab')]", "r uses the result of a step, which exists only when"),
        ("x = [g(r) for r, h in zip(s, 'ab') if r]", "r uses the result of a step, which exists only when"),
        ("x = [g(r) @ r for r in a]", "'r' is a step: its result exists only when the workflow runs"),
        ("x = [g(r) for r in (i for i in x)]", "step 'x' refers to itself"),
        ("x = a + b @ 'gpu'", "@ binds tighter than other operators. Write name = (expression) @ 'gpu'"),
        ("x = a + unknown", "this raised NameError: name 'unknown' is not defined"),
    ],
)
def test_wrong_uses_of_results_are_errors(line, message):
    with pytest.raises(NotationError) as caught:
        parsed(f"a = f()\ns = [f(i) for i in (1, 2)]\n{line}")

    assert str(caught.value).startswith(message)


def test_a_fan_out_over_a_result_starts_when_its_length_is_known():
    growth = growth_of("a = f()\nx = [g(r, n) | retry(2) for r in a]\ntotal = sum(x)\nlater = h(x[1].y, total)", n=5)

    assert taken(growth) == ["a", "for r in a"]
    assert taken(growth) == []
    assert growth.left
    ready = grown(growth, 2)

    assert [step.name for step in ready] == ["total", "later", "x[0]", "x[1]"]
    steps = {str(step.name): step for step in ready}
    assert (steps["x[1]"].args, steps["x[1]"].retries) == ((Ref("for r in a")[1], 5), 2)
    assert steps["total"].args == ([Ref("x[0]"), Ref("x[1]")],)
    assert steps["later"].args == (Ref("x[1]").attr("y"), Ref("total"))
    assert not growth.left


def test_a_fan_out_can_iterate_over_the_result_of_one_step_of_another():
    growth = growth_of("s = [f(i) for i in (1, 2)]\nx = [g(r) for r in s[1]['top']]")

    assert taken(growth) == ["s[0]", "s[1]", "for r in s[1]['top']"]
    assert [step.name for step in grown(growth, 2)] == ["x[0]", "x[1]"]


def test_conditions_and_several_loops_are_evaluated_on_the_cluster():
    growth = growth_of("a = f()\nx = [g(k, v + 1) for k, vs in a.items() if k > 1 for v in vs]")
    items = grown(growth)[1]
    function, *_ = items.args

    assert function({1: [1], 2: [5, 6]}) == [(2, [5, 6], 5), (2, [5, 6], 6)]
    ready = grown(growth, 1)
    assert [step.args[-1] for step in ready if step.name == "x[0]"] == [Ref("v + 1[0]")]


def test_a_fan_out_over_another_one_has_one_step_for_each_of_its_steps():
    growth = growth_of("a = f()\nx = [g(r) for r in a]\ny = [h(r, r.z) for r in x]")
    taken(growth)
    ready = grown(growth, 2)

    assert {str(step.name): step.args for step in ready if step.name[0] == "y"} == {
        "y[0]": (Ref("x[0]"), Ref("x[0]").attr("z")),
        "y[1]": (Ref("x[1]"), Ref("x[1]").attr("z")),
    }


def test_a_fan_out_over_a_list_without_a_value_becomes_one_step_that_needs_the_list():
    growth = growth_of("a = f()\nb = f()\nx = [g(r) for r in a]\ny = h(x)\nz = [g(r) for r in b]\nlast = h(z, x)")
    taken(growth)

    growth.expand(lambda fan_out: NO_ITEMS if fan_out.items == "for r in a" else (2, {}))

    steps = {str(step.name): step for step in growth.take()}
    assert sorted(steps) == ["last", "x", "y", "z[0]", "z[1]"]
    assert (set(steps["x"].args[1:]), steps["y"].args) == ({Ref("for r in a")}, (Ref("x"),))
    assert not growth.left


def test_a_list_can_be_empty_and_a_missing_item_is_an_error():
    growth = growth_of("a = f()\nx = [g(r) for r in a]\ny = h(x)")
    taken(growth)
    assert taken(growth, length=0) == ["y"]

    growth = growth_of("a = f()\nx = [g(r) for r in a]\ny = h(x[3])")
    taken(growth)
    with pytest.raises(ReferenceValueError, match=r"the reference x\[3\] has no value: 'x' has 2 steps"):
        taken(growth, 2)


def test_the_error_about_too_many_steps_counts_those_of_other_lines(monkeypatch):
    monkeypatch.setattr("mpreg_lab.workflow.growth.MAX_STEPS", 10)
    growth = growth_of("a = f()\nx = [g(r) for r in a]\ny = [g(r) for r in x]")
    taken(growth)

    with pytest.raises(WorkflowError, match=r"6 steps, beside 6 of other lines.* 10 for all"):
        taken(growth, length=6)


def test_too_many_steps_are_an_error():
    growth = growth_of("a = f()\nx = [g(r) for r in a]")
    taken(growth)

    with pytest.raises(WorkflowError, match="'x' would have 1,000,000 steps"):
        taken(growth, length=1_000_000)


def test_steps_can_use_any_member_of_a_fan_out_over_a_result():
    workflow = parsed("a = f()\nx = [g(r) for r in a]\ny = h(x[2], x[-1])")

    validate(sketch(workflow))
    growth = Growth(workflow)  # type: ignore[arg-type]
    taken(growth)
    assert grown(growth, 4)[0].args == (Ref("x[2]"), Ref("x[3]"))


def test_a_growing_workflow_can_be_checked_but_not_planned():
    workflow: Any = parsed("a = f()\nx = [g(r) for r in a]\ny = h(x)\nx, y")

    assert [str(step.name) for step in sketch(workflow).steps] == ["a", "for r in a", "y", "x[0]"]
    validate(sketch(workflow))
    with pytest.raises(WorkflowError, match="the number of steps of 'x' depends on a result"):
        validate(workflow)
