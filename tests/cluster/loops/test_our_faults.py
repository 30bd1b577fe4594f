"""`on_error` replaces the failures that a plain loop has too, and never those of the machinery around the function."""

import sys
import threading

import pytest

from mpreg_lab import LocalCluster, Ref, Step, Workflow
from mpreg_lab.errors import UnserialisableResultError

ITEMS = 300
"""Enough for batches."""


@pytest.fixture(scope="module")
def cluster():
    with LocalCluster(2, processes=True) as cluster:
        yield cluster


class Unloadable:
    def __reduce__(self):
        return int, ("no number",)


@pytest.mark.parametrize("cache", [False, True])
@pytest.mark.parametrize("position", [0, ITEMS - 50])
def test_an_argument_that_a_node_cannot_load_is_not_replaced(cluster, position, cache):
    items = [*range(ITEMS)]
    items[position] = Unloadable()

    with pytest.raises(UnserialisableResultError, match="no number"):
        list(cluster.options(on_error=None, cache=cache).map(lambda item: 1, items))
    with pytest.raises(UnserialisableResultError, match="no number"):
        list(cluster.options(cache=cache).map(lambda item: 1, items, return_exceptions=True))


@pytest.mark.parametrize("position", [0, ITEMS - 50])
def test_a_result_that_cannot_be_sent_is_not_replaced(cluster, position):
    def lock_for(item):
        return threading.Lock() if item == position else item

    with pytest.raises(UnserialisableResultError, match="lock"):
        list(cluster.options(on_error=None).map(lock_for, range(ITEMS)))

    found = list(cluster.map(lock_for, range(ITEMS), return_exceptions=True))

    error = found.pop(position)
    assert (type(error), error.step) == (UnserialisableResultError, f"lock_for[{position}]")
    assert found == [item for item in range(ITEMS) if item != position]


@pytest.mark.parametrize("cache", [False, True])
def test_the_same_exception_is_replaced_if_the_function_raises_it(cluster, cache):
    def even(item):
        if item % 2:
            raise UnserialisableResultError("odd")
        return item

    found = list(cluster.options(on_error=None, cache=cache).map(even, range(ITEMS)))

    assert found == [None if item % 2 else item for item in range(ITEMS)]


def test_a_missing_item_of_a_result_is_replaced(cluster):
    cluster.register(lambda value: value, name="same")
    steps = [Step("row", "same", ({"a": 1},)), Step("b", "same", (Ref("row")["b"],), on_error=0)]

    assert cluster.run(Workflow(steps))["b"] == 0


@pytest.mark.weekly
def test_rows_of_itertuples_are_cached_on_nodes_that_have_not_imported_pandas():
    import pandas as pd

    orders = pd.DataFrame({"price": range(4), "sold": range(5, 9)})

    def revenue(order):
        import random

        return order.price * order.sold, random.random()

    with LocalCluster(1, processes=True) as cluster:
        cached = cluster.options(cache=True)
        first = list(cached.map(revenue, orders.itertuples()))
        had_pandas = cluster.submit(lambda: "pandas" in sys.modules).result()
        cluster.submit(lambda: __import__("pandas").__name__).result()
        again = list(cached.map(revenue, orders.itertuples()))

    assert not had_pandas
    assert [amount for amount, _ in first] == [0, 6, 14, 24]
    assert again == first
