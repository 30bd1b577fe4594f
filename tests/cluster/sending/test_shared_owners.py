"""Methods of one object that are registered on one node share it, on processes as on threads."""

import functools
from collections import deque

import pytest

from mpreg_lab import DaskCluster, LocalCluster


class Inventory:
    def __init__(self):
        self.stock = 5

    def __call__(self):
        return self.stock

    def reserve(self, count=1):
        self.stock -= count

    def remaining(self):
        return self.stock


LAUNCHES = {
    "threads": LocalCluster,
    "processes": functools.partial(LocalCluster, processes=True),
    "dask": DaskCluster,
}


@pytest.fixture(scope="module", params=["threads", "processes", pytest.param("dask", marks=pytest.mark.dask)])
def cluster(request):
    with LAUNCHES[request.param]({"store": ["stock"]}) as started:
        yield started


@pytest.fixture
def inventory(cluster):
    made = Inventory()
    cluster.register(made.reserve, resources="stock")
    cluster.register(made.remaining, resources="stock")
    return made


def test_a_method_sees_what_another_has_changed(cluster, inventory):
    for _ in range(3):
        cluster.call("reserve")

    assert cluster.call("remaining") == 2


def test_a_method_that_is_registered_later_joins_the_object_as_it_is_on_the_node(cluster, inventory):
    cluster.call("reserve")

    cluster.register(functools.partial(inventory.reserve, 2), name="reserve_two")
    cluster.register(inventory, name="stock")
    cluster.register(inventory.remaining, resources="stock")
    cluster.call("reserve_two")

    assert (cluster.call("remaining"), cluster.call("stock")) == (2, 2)


def test_a_change_in_the_program_reaches_all_methods(cluster, inventory):
    for stock in (10, 5):
        cluster.call("reserve")
        inventory.stock = stock
        cluster.call("reserve")

        assert cluster.call("remaining") == stock - 1


def test_an_equal_object_stays_apart(cluster, inventory):
    cluster.register(Inventory().remaining, name="other")

    cluster.call("reserve")

    assert (cluster.call("remaining"), cluster.call("other")) == (4, 5)


def test_built_in_methods_share_their_object(cluster):
    queue = deque()
    cluster.register(queue.append, name="put")
    cluster.register(queue.popleft, name="get")

    cluster.call("put", "first")

    assert cluster.call("get") == "first"


def test_they_share_it_after_a_restart(cluster, inventory):
    cluster.restart("store")

    cluster.call("reserve")

    assert cluster.call("remaining") == 4
