"""Workflows exported as Python scripts. Running the script creates an equal workflow."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from mpreg_lab.cells.workflows.export import python_script
from mpreg_lab.errors import WorkflowError
from mpreg_lab.workflow import model
from mpreg_lab.workflow.notation import parse_workflow

untyped: Any = model
Attr, Group, Ref, Step, Workflow = untyped.Attr, untyped.Group, untyped.Ref, untyped.Step, untyped.Workflow


def again(workflow: Any) -> Any:
    names: dict[str, Any] = {"__name__": "script"}
    exec(python_script(workflow), names)
    return names["workflow"]


def test_every_field_of_a_workflow_comes_back():
    workflow = Workflow(
        [
            Step("a b", "pkg.f", (1, "x\n'\"", [Ref("c")[0].attr("total")["k"]]), {"k": {"r": Ref("c")}}),
            Step("c", "g", resources=["gpu", "big"], retries=2, backoff_s=0.5, timeout_s=5.0, node="n", wait_for_s=3),
            Step("d", "g", (Ref("c", ("x", 0), "otherwise"),)),
        ],
        returns=["c"],
        groups=[Group("all", ["a b", "c"]), Group("none", [])],
        name='"""name"""\\',
    )

    assert again(workflow) == workflow


leaves = st.none() | st.booleans() | st.integers() | st.floats(allow_nan=False) | st.text() | st.binary()
hashable = st.recursive(leaves, lambda inner: st.tuples(inner, inner) | st.frozensets(inner, max_size=3), max_leaves=5)
values = st.recursive(
    hashable | st.sets(hashable, max_size=3),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(hashable, inner, max_size=3) | st.tuples(inner),
    max_leaves=10,
)


@given(values)
def test_every_literal_comes_back(value: object):
    (step,) = again(Workflow([Step("s", "f", (value,), {"k": value})])).steps

    assert type(step.args[0]) is type(value)
    assert step.args[0] == step.kwargs["k"] == value


def test_nan_comes_back():
    (step,) = again(Workflow([Step("s", "f", (float("nan"), -float("inf")))])).steps

    assert step.args[0] != step.args[0]
    assert step.args[1] == -float("inf")


@pytest.mark.parametrize(
    ("step", "said"),
    [
        (Step("s", "f", (1, object())), "step 's': argument 2 of f contains a value of type object"),
        (Step("s", "f", (), {"k": [range(3)]}), "step 's': argument 'k' of f contains a value of type range"),
    ],
)
def test_an_argument_without_a_literal_is_an_error_that_names_it(step: Any, said: str):
    with pytest.raises(WorkflowError, match=said.replace("(", r"\(")):
        python_script(Workflow([step]))


def test_an_argument_that_contains_itself_has_no_literal():
    ring: list[Any] = []
    ring.append(ring)

    with pytest.raises(WorkflowError, match="contains a circular reference"):
        python_script(Workflow([Step("s", "f", (ring,))]))


def test_fan_outs_over_results_are_written_in_the_notation():
    text = """
split = split(3)
base = (sum(split) + k) | retries(2)
wide = [train(p * 2, [1, i], z=p.x) @ 'gpu' for i, p in enumerate(split) if len(p) > k]
more = [add(x, base) for x in [1, 2]]
last = [f(w, w + 1) for w in wide]
last, more
"""
    workflow = parse_workflow(text, {"k": 1}).workflow
    script = python_script(workflow)

    assert text in script
    assert "parse_workflow(text, {'k': 1})" in script
    assert python_script(again(workflow)) == script


@pytest.mark.parametrize(
    "text",
    [
        "a = f()\nb = g(a[0] + 1, k(a))\nc = (b * n) @ 'gpu'\n",
        "a = f()\nc = h(k(a))\nb = [g(x, k(x, a)) for x in a]\n",
        "xs = [f(x0) for x0 in [1, 2]]\na = f()\nys = [g(x0) for x0 in xs]\nb = [g(x) for x in a]\n",
    ],
)
def test_expressions_and_calls_in_arguments_are_written_as_in_the_notation(text: str):
    workflow = parse_workflow(text, {"n": 3}).workflow
    script = python_script(workflow)

    assert f'"""\n{text}"""' in script
    assert python_script(again(workflow)) == script


def test_a_fan_out_over_a_result_with_a_function_of_the_notebook_cannot_be_written():
    workflow = parse_workflow("a = f()\nb = [g(x) for x in a if keep(x)]", {"keep": bool.__call__}).workflow

    with pytest.raises(WorkflowError, match="'keep' of its function contains a value of type"):
        python_script(workflow)
