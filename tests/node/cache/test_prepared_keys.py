"""The calls of a run share the parts of their keys. Each still has the key that it would have on its own."""

import itertools
import os

import pytest

from mpreg_lab.node.cache.call_keys import key_of
from mpreg_lab.protocol.messages import Caching, Call
from mpreg_lab.values.payload import Payload

SOURCE = """
import os
RATE, NAMES, LIMIT = 2, ["a"], 5
class Model:
    size = 1
def helper(x, factors=[1]):
    return x
def other(x, factors=[1]):
    return -x
def with_cell():
    def inner():
        return late
    def fill():
        nonlocal late
        late = 1
    return inner, fill
    late = 0
inner, fill = with_cell()
def f(x):
    return helper(x) * RATE, NAMES, Model, inner, MISSING
def g(x):
    return os.environ.get("MPREG_TEST_MODE")
"""
_runs = itertools.count()


def key_in(run, function, argument=1):
    call = Call(0, "step", "function", Payload(((argument,), {})), caching=Caching())
    return key_of(f"prepared {run}", call, function, {}, "", shared=False)


@pytest.fixture
def names():
    found = {"__name__": "__main__"}
    exec(SOURCE, found)
    return found


@pytest.mark.parametrize(
    "change",
    [
        "RATE = 3",
        "NAMES.append('b')",
        "del RATE",
        "MISSING = 1",
        "helper = other",
        "helper.__code__ = other.__code__",
        "helper.__defaults__ = ([2],)",
        "helper.__defaults__[0].append(2)",
        "helper.note = 1",
        "Model.size = 2",
        "Model.more = 2",
        "fill()",
    ],
)
def test_a_change_between_two_calls_of_a_run_is_noticed(names, change):
    run = next(_runs)
    before = key_in(run, names["f"])
    assert key_in(run, names["f"], 2).parts is before.parts

    exec(change, names)

    after = key_in(run, names["f"]).key
    assert after != before.key
    assert after == key_in(next(_runs), names["f"]).key


def test_a_new_environment_variable_is_noticed(names, monkeypatch):
    run = next(_runs)
    before = key_in(run, names["g"]).key

    monkeypatch.setitem(os.environ, "MPREG_TEST_MODE", "fast")

    assert key_in(run, names["g"]).key != before


def test_arguments_that_bring_further_parts_have_their_own_keys(names):
    import decimal
    import fractions

    arguments = [1, 2, "text", "x > @LIMIT", "text", names["Model"](), names["other"], fractions.Fraction(1, 2)]
    arguments += [decimal.Decimal(1), [1], None]
    run = next(_runs)

    shared = [key_in(run, names["f"], argument).key for argument in arguments]

    assert shared == [key_in(next(_runs), names["f"], argument).key for argument in arguments]
