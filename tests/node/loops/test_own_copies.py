"""Each call of a loop has what is bound or repeated to itself, also if that is hard to copy."""

import os
from functools import partial

import pytest

from mpreg_lab import LocalCluster
from mpreg_lab.node.loops.copy_costs import notice_of_copies

pytestmark = pytest.mark.slow

COUNT = 200
CELL = """
import functools, os, threading
import numpy as np

class Model:
    def __getstate__(self): return {"load": None}
    def __setstate__(self, state): self.load = os.urandom(8)

model = Model()

class Counter:
    def __init__(self, large=None): self.seen, self.large = [], large
    def __call__(self):
        self.seen.append(1)
        return len(self.seen)

class Locks(Counter):
    def __setstate__(self, state):
        vars(self).update(state)
        if os.getpid() != notebook: self.lock = threading.Lock()

class LoadsOnce(Counter):
    def __setstate__(self, state):
        assert "is_loaded" not in state
        vars(self).update(state)
        if os.getpid() != notebook: self.is_loaded = True

class Generates(Counter):
    def __setstate__(self, state):
        vars(self).update(state)
        if os.getpid() != notebook: self.numbers = (n for n in range(1, 1000))
    def __call__(self): return next(self.numbers)

class Finalizes(Counter):
    def __del__(self): pass

class Holder:
    def __init__(self, make, large=None):
        self.seen, self.large = [], large
        self.add = make(self)
    def __call__(self): return self.add(1) or len(self.seen)

def closure(owner): return lambda x: owner.seen.append(x)
def default(owner): return lambda x, seen=owner.seen: seen.append(x)
def built_in(owner): return owner.seen.append
def counting(owner):
    count = 0
    def add(x):
        nonlocal count
        count += x
        return count
    return add

def bound(item, value): return value(), model.load
def in_item(item): return item[1]()
"""
UNCOPYABLE = ["Locks({})", "LoadsOnce({})", "Generates({})", "Finalizes({})"]
WITH_FUNCTIONS = ["Holder(closure, {})", "Holder(default, {})", "Holder(built_in, {})", "Holder(counting, {})"]


@pytest.fixture(scope="module")
def node():
    with LocalCluster(1, processes=True, slots=1) as cluster:
        yield cluster


def evaluate(expression, source=""):
    names = {"__name__": "__main__", "notebook": os.getpid()}
    exec(CELL + source, names)
    return eval(expression, names)


@pytest.mark.parametrize("large", ["None", "bytes(100_000)"])
@pytest.mark.parametrize("value", UNCOPYABLE)
def test_a_bound_value_that_a_node_cannot_copy_is_loaded_for_each_call(node, value, large):
    work = evaluate(f"functools.partial(bound, value={value.format(large)})")

    assert {count for count, _ in node.map(work, range(20))} == {1}


@pytest.mark.parametrize("large", ["None", "np.ones(600_000)"])
@pytest.mark.parametrize("value", WITH_FUNCTIONS)
def test_functions_in_a_bound_object_are_copied_without_the_global_variables(node, value, large):
    work = evaluate(f"functools.partial(bound, value={value.format(large)})")

    found = list(node.map(work, range(COUNT if large == "None" else 12)))

    assert set(found) == {(1, found[0][1])}


@pytest.mark.parametrize("large", ["None", "bytes(10_000)"])
@pytest.mark.parametrize("value", UNCOPYABLE + WITH_FUNCTIONS)
def test_each_call_has_its_own_copy_of_what_items_repeat(node, value, large):
    work, repeated = evaluate(f"in_item, {value.format(large)}")
    items = [(n, repeated) for n in range(40)]

    if large == "None" and value in UNCOPYABLE and "Finalizes" not in value:
        # Only the node finds out that it cannot copy them, when they have arrived as one object.
        with pytest.warns(UserWarning, match=f"{type(repeated).__name__} cannot be copied"):
            list(node.map(work, items))
    else:
        assert set(node.map(work, items)) == {1}


@pytest.mark.parametrize("large", ["None", "bytes(100_000)"])
def test_closures_of_items_have_their_own_variables_and_the_global_ones_of_the_node(node, large):
    source = """
def tasks(large):
    seen = [large]
    return [lambda n=n: (seen.append(n) or len(seen), model.load) for n in range(40)]
"""
    work, items = evaluate(f"lambda task: task(), tasks({large})", source)

    found = list(node.map(work, items))

    assert set(found) == {(2, found[0][1])}


@pytest.mark.parametrize("retries", [0, 1])
@pytest.mark.parametrize("large", ["None", "bytes(100_000)"])
@pytest.mark.parametrize("task", ["functools.partial(describe, first, own)", "lambda f=first: describe(f, own)"])
def test_a_decorated_global_function_in_items_is_the_one_in_the_global_variables(node, task, large, retries):
    source = f"""
first, second = counting({large}), counting(None)
NAMES = {{first: "first", second: "second"}}
def describe(function, own): return NAMES[function], function is first, own(1)
def tasks(own): return [{task} for _ in range(40)]
"""
    work, items = evaluate("lambda task: task(), tasks(counting(None))", source)

    assert set(node.options(retries=retries).map(work, items)) == {("first", True, 1)}


def test_an_item_that_is_a_closure_has_its_own_state(node):
    work, add = evaluate("lambda add: add(1), counting(None)")

    assert set(node.map(work, [add] * 40)) == {1}
    assert set(node.map(work, [add] * 2 + [abs] * 20 + [add] * 2)) == {1}


@pytest.mark.parametrize("retries", [0, 1])
@pytest.mark.parametrize("value", UNCOPYABLE + WITH_FUNCTIONS)
def test_separate_items_that_are_hard_to_copy_arrive_intact(node, value, retries):
    work, items = evaluate(f"in_item, [(n, {value.format(None)}) for n in range(40)]")

    assert set(node.options(retries=retries).map(work, items)) == {1}


def test_a_bound_closure_that_is_a_global_variable_stays_that_function(node):
    source = "add = counting(None)\nclass Asks(Counter):\n    def ask(self, item): return self.large is add"

    assert all(node.map(evaluate("Asks(add).ask", source), range(COUNT)))


@pytest.mark.parametrize("value", ["Locks()", "Finalizes()", "Holder(counting)"])
def test_each_call_has_its_own_objects_in_a_bound_array(node, value):
    work = evaluate(f"functools.partial(lambda item, array: array[0](), array=np.array([{value}]))")

    assert set(node.map(work, range(20))) == {1}


def test_pairs_of_repeated_values_keep_the_parts_that_they_have_in_common(node):
    def add(pair):
        pair[0]["seen"].append(1)
        return len(pair[1]["seen"])

    common = []
    values = [{"seen": seen, "data": os.urandom(10_000)} for seen in (common, common, [], [])]
    pairs = [(one, other) for one in values for other in values] * 3

    assert list(node.map(add, pairs)) == [int(one["seen"] is other["seen"]) for one, other in pairs]


def test_one_late_draw_from_a_bound_generator_causes_a_warning(node):
    work = evaluate("functools.partial(lambda item, rng: item == 187 and rng.random(), rng=np.random.default_rng(0))")

    with pytest.warns(UserWarning, match="same random numbers"):
        list(node.map(work, range(COUNT)))


def test_the_notice_names_the_object_of_a_bound_built_in_method():
    assert "the dict 'key'" in notice_of_copies(partial(sorted, key={"a": 1}.get), []).text


def test_a_closure_that_was_made_a_method_is_copied_with_its_object(node):
    source = """
import types
def as_method(owner):
    seen = []
    return types.MethodType(lambda self, x: seen.append(x) or len(seen), owner)
"""
    for large in ("None", "np.ones(600_000)"):
        work = evaluate(f"functools.partial(bound, value=Holder(as_method, {large}))", source)

        assert {count for count, _ in node.map(work, range(12))} == {1}, large


def test_a_bound_partial_function_is_copied(node):
    source = """
def change(function, item):
    found = function()
    function.keywords["a"] = item + 10
    return found["a"]
"""
    work = evaluate("functools.partial(change, functools.partial(dict, a=1))", source)

    assert set(node.map(work, range(12))) == {1}


def test_items_do_not_share_the_defaults_of_a_large_function(node):
    source = "LARGE = bytes(200_000)\ndef count(seen=[]): return seen.append(LARGE) or len(seen)"
    work, items = evaluate("in_item, [(n, count) for n in range(5)]", source)

    assert set(node.map(work, items)) == {1}


def test_a_large_constant_that_items_repeat_is_not_read_for_each_item(node):
    words = frozenset(map(str, range(200_000)))
    items = [(n, words) for n in range(3000)]

    # Reading it for each item takes so long that a notice about copies would be issued.
    found = node.options(retries=1).map(lambda item: str(item[0]) in item[1], items)

    assert all(found)
