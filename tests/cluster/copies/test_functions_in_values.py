"""A function in a copy refers to the parts of that copy, and not to those of the original."""

from types import SimpleNamespace

import pytest

from mpreg_lab import LocalCluster
from mpreg_lab.values.copies.copying import copied, copied_arguments

CELL = """
import collections, functools, threading, types
import numpy as np

class Holder:
    def __init__(self, make, large=None):
        self.seen, self.large = {}, large
        self.size = make(self)
    def count(self, key): return len(self.seen)
    def __call__(self, item):
        self.seen[item] = 1
        found = self.size
        while not callable(found): found = found[-1]
        return found(item)

def closure(owner): return lambda key: len(owner.seen)
def default(owner): return lambda key, *, seen=owner.seen: len(seen)
def built_in(owner): return owner.seen.get
def cached_method(owner): return functools.lru_cache(owner.count)
def cached_closure(owner): return functools.cache(closure(owner))
def bound(owner): return functools.partial(lambda get, key: get(key), owner.seen.get)
def in_long_list(owner): return [len] * 50 + [((owner.seen.get,),)]
def as_method(owner): return types.MethodType(lambda _, key: len(owner.seen), 1)
def factory(owner): return collections.defaultdict(lambda: owner.seen.get)
def decorated(owner):
    inner = closure(owner)
    return functools.wraps(inner)(lambda key: inner(key))
def recursive(owner):
    def size(key, again=True): return size(key, False) if again else len(owner.seen)
    return size

def numbering():
    numbers = collections.defaultdict(lambda: len(numbers))
    return numbers
def counting():
    count = 0
    def add():
        nonlocal count
        count += 1
        return count
    return add

def call(item, value): return value(item)
def in_item(item): return item[1](item[0])
def number(item, numbers): return numbers[item], numbers[-1 - item], numbers[item]
def store(item, get, data): return data.update({item: 1}) or get(item)

class Marker: pass
MISSING, AUTO = object(), Marker()
def is_missing(item, value): return value is MISSING
def is_auto(item, value): return value is AUTO

class Guarded:
    def __init__(self): self.seen, self.lock = [], threading.Lock()
    def __getstate__(self):
        state = self.__dict__.copy()
        del state["lock"]
        return state
    def add(self, item): return self.seen.append(item) or len(self.seen)
class Restored(Guarded):
    def __setstate__(self, state): vars(self).update(state, lock=threading.Lock())
    def add(self, item):
        with self.lock: return super().add(item)
"""
MAKERS = (
    *("closure", "default", "built_in", "cached_method", "cached_closure", "bound", "in_long_list", "as_method"),
    *("factory", "decorated", "recursive"),
)
ITEMS = range(12)


@pytest.fixture(scope="module", params=["threads", "processes"])
def node(request):
    with LocalCluster(1, processes=request.param == "processes", slots=1) as cluster:
        yield cluster


def evaluate(expression):
    names = {"__name__": "__main__"}
    exec(CELL, names)
    return eval(expression, names)


@pytest.mark.parametrize("make", MAKERS)
def test_a_function_in_an_argument_sees_what_the_call_does_to_it(node, make):
    for large in ("None", "bytes(100_000)"):
        holder, call, in_item, partial = evaluate(f"Holder({make}, {large}), call, in_item, functools.partial")

        found = {
            "self": node.map(holder, ITEMS),
            "bound": node.map(partial(call, value=holder), ITEMS),
            "repeated": node.map(in_item, [(item, holder) for item in ITEMS]),
            "submitted": [node.submit(call, item, holder).result() for item in range(3)],
            "submitted self": [node.submit(holder, item).result() for item in range(3)],
        }

        assert {way: set(results) for way, results in found.items()} == {way: {1} for way in found}, large
        assert holder.seen == {}


def test_a_dict_that_numbers_its_keys_counts_those_of_its_copy(node):
    work = evaluate("functools.partial(number, numbers=numbering())")

    assert set(node.map(work, ITEMS)) == {(0, 1, 0)}
    assert node.submit(work.func, 1, work.keywords["numbers"]).result() == (0, 1, 0)
    assert not work.keywords["numbers"]


def test_a_method_of_another_argument_belongs_to_the_copy_of_that_argument(node):
    store, partial = evaluate("store, functools.partial")
    data = {}

    assert set(node.map(partial(store, get=data.get, data=data), ITEMS)) == {1}
    assert node.submit(store, 1, data.get, data).result() == 1
    assert node.submit(store, 1, get=data.get, data=data).result() == 1


def test_a_bound_closure_has_its_own_variables_in_each_call_on_a_node_process(node):
    work = evaluate("functools.partial(lambda item, add: add(), add=counting())")

    found = list(node.map(work, ITEMS))

    # On threads, it is the function of the program, as in Python.
    assert found in ([1] * len(ITEMS), [item + 1 for item in ITEMS])
    assert (found[-1] == 1) == (work.keywords["add"]() == 1)


def test_a_bound_plain_marker_is_the_global_one(node):
    assert all(node.map(evaluate("functools.partial(is_missing, value=MISSING)"), ITEMS))


@pytest.mark.parametrize("kind", ["Guarded", "Restored"])
def test_an_object_that_leaves_out_its_lock_can_be_bound(node, kind):
    guarded, call, partial = evaluate(f"{kind}(), call, functools.partial")

    assert set(node.map(guarded.add, ITEMS)) == {1}
    assert set(node.map(partial(call, value=guarded.add), ITEMS)) == {1}
    assert node.submit(guarded.add, 1).result() == 1


def test_a_bound_instance_that_is_compared_with_the_global_one_causes_a_warning(node):
    with pytest.warns(UserWarning, match="compares a value with the object AUTO"):
        list(node.map(evaluate("functools.partial(is_auto, value=AUTO)"), ITEMS))


def test_a_callback_keeps_writing_to_the_variables_of_the_program():
    settings = {"rate": 1}
    log = [settings]

    def report():
        log.append(settings)

    (made, method, function), _ = copied_arguments((settings, log.append, report), {})
    method(1)
    function()

    assert log[1] == 1
    assert log[2] is made is not settings


@pytest.mark.parametrize("count", [2, 100])
def test_a_callback_in_items_writes_to_the_object_that_holds_another_argument(count):
    study = SimpleNamespace(settings={"rate": 1}, history=[])
    items = [{"settings": study.settings, "n": n, "report": lambda n: study.history.append(n)} for n in range(count)]

    with LocalCluster(2) as cluster:
        list(cluster.map(lambda item: item["report"](item["n"]), items))

    assert sorted(study.history) == list(range(count))


def test_the_function_that_a_step_calls_keeps_its_variables():
    data = []

    def work(_):
        return data

    assert copied_arguments((work, data), {})[0][0] is work


def test_copied_functions_keep_a_variable_in_common():
    def pair(value):
        def put(new):
            nonlocal value
            value = new

        return [put, lambda: value, value]

    original = pair([])
    put, get, value = copied(original)

    assert get() is value
    put(1)
    assert (get(), original[1]()) == (1, [])
