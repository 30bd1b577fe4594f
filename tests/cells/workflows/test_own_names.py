"""A function of the notebook takes precedence over an option that 0.1.0 did not have."""

import warnings

import pytest

from mpreg_lab import LocalCluster, parse_workflow
from mpreg_lab.workflow.steps.step_options import FIRST_OPTIONS, STEP_OPTIONS


def defaults():
    return {"sort": "date"}


def own(*args, **kwargs):
    return {"own": [*args, *kwargs.values()]}


def parsed(line, **names):
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        workflow = parse_workflow(f"base = defaults()\nquery = {line}", names).workflow
    return workflow, [str(each.message) for each in caught]


def test_an_expression_calls_the_function_of_the_notebook():
    with LocalCluster(1) as cluster:
        cluster.register(defaults)
        for name in sorted(STEP_OPTIONS.keys() - FIRST_OPTIONS):
            for line in (f"base | {name}(10)", f"{{**base}} | {name}(rows=10)", f"base | {name}(10) | retry(1)"):
                workflow, messages = parsed(line, **{name: own})

                assert (cluster.run(workflow)["query"], messages) == ({"sort": "date", "own": [10]}, []), line


def test_a_line_that_can_be_read_in_both_ways_says_which_one_holds():
    expression, (calls,) = parsed("base.copy() | limit(10)", limit=own)
    call, (is_option,) = parsed("defaults() | limit(10)", limit=own)

    assert (expression.step("query").limit, call.step("query").limit) == (None, 10)
    assert "line 2: | limit(10) calls your function 'limit'" in calls
    assert "is the option, and not your function 'limit'" in is_option


@pytest.mark.parametrize(
    ("line", "limit"),
    [
        ("base.copy() | limit(limit)", 10),
        ("base.copy() | retry(1) | limit(10)", own),
        ('base.copy() @ "gpu" | limit(10)', own),
        ("defaults() | retry(1) | limit(10)", own),
    ],
)
def test_what_can_only_be_the_option_needs_no_message(line, limit):
    workflow, messages = parsed(line, limit=limit)

    assert (workflow.step("query").limit, messages) == (10, [])
