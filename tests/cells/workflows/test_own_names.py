"""An option is refused if the user has written a function of its name, because the line can mean both."""

import functools
import random
import warnings

import pytest

from mpreg_lab import LocalCluster, NotationError, parse_workflow


def defaults():
    return {"sort": "date"}


def own(*args, **kwargs):
    return {"own": [*args, *kwargs.values()]}


def parsed(line, **names):
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        workflow = parse_workflow(f"base = defaults()\nquery = {line}", names).workflow
    return workflow, [str(each.message) for each in caught]


@pytest.mark.parametrize("name", ["limit", "timeout", "retry"])
def test_an_option_that_may_mean_a_function_is_refused(name):
    for left in ("defaults()", "base", "base.copy()", "{**base}", 'base.copy() @ "gpu"', "defaults() | seed(1)"):
        with pytest.raises(NotationError, match=f"{name!r} is an option.*Rename"):
            parsed(f"{left} | {name}(10)", **{name: own})


def test_a_call_that_cannot_be_the_option_is_refused():
    with pytest.raises(NotationError, match="expected limit"):
        parsed("{**base} | limit(rows=10)", limit=own)


def test_a_renamed_function_is_called():
    with LocalCluster(1) as cluster:
        cluster.register(defaults)
        workflow, messages = parsed("base | limited(10)", limited=own)

        assert (cluster.run(workflow)["query"], messages) == ({"sort": "date", "own": [10]}, [])


def test_a_variable_or_a_function_of_a_library_needs_no_message():
    names = {"limit": 10, "cache": functools.cache, "seed": random.seed}

    workflow, messages = parsed("base.copy() | limit(limit) | cache() | seed(1)", **names)

    step = workflow.step("query")
    assert (step.limit, step.cache, step.seed, messages) == (10, True, 1, [])
