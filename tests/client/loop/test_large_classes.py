"""A class of the notebook travels with the variables that its methods use. A loop sends these once."""

import os
import time
from collections import Counter, defaultdict, deque
from types import SimpleNamespace

import numpy as np
import pytest
from joblib import Parallel, delayed

from mpreg_lab import LocalCluster
from mpreg_lab.values.blocks import BLOCK_BYTES, LARGEST_BYTES
from mpreg_lab.values.shared_memory import SHARED_BYTES

COUNT = 60
CELL = """
MISSING = object()

class Order:
    def __init__(self, number, tags):
        self.number, self.tags, self.note = number, tags, MISSING

    def describe(self):
        self.tags.append("seen")
        return self.number, len(WORDS.text), len(self.tags), self.note is MISSING

def size():
    return len(WORDS.text)
"""


@pytest.fixture(scope="module")
def cluster():
    with LocalCluster(1, processes=True, slots=1) as cluster:
        yield cluster


class Words:
    """Notes each time that it is loaded or pickled on a node."""

    def __init__(self, log, size_bytes):
        self.log, self.text, self.owner = log, np.zeros(size_bytes, "u1"), os.getpid()

    def note(self, event):
        if os.getpid() != self.owner:
            with self.log.open("a") as file:
                print(event, file=file)

    def __getstate__(self):
        self.note("pickled")
        return vars(self)

    def __setstate__(self, state):
        vars(self).update(state)
        self.note("loaded")


def notebook(log, size_bytes):
    names = {"__name__": "__main__", "WORDS": Words(log, size_bytes)}
    exec(CELL, names)
    return SimpleNamespace(**names)


@pytest.mark.parametrize("size_bytes", [BLOCK_BYTES, 2 * LARGEST_BYTES, 2 * SHARED_BYTES])
@pytest.mark.parametrize("chunksize", [1, 20])
@pytest.mark.parametrize("shares_tags", [False, True])
def test_the_class_of_the_items_is_loaded_once(cluster, tmp_path, size_bytes, chunksize, shares_tags):
    cell = notebook(tmp_path / "log", size_bytes)
    tags = []
    orders = [cell.Order(number, tags if shares_tags else []) for number in range(COUNT)]

    found = list(cluster.map(lambda order: order.describe(), orders, chunksize=chunksize))

    assert found == [(number, size_bytes, 1, True) for number in range(COUNT)]
    assert cell.WORDS.log.read_text().count("loaded") == 1


def test_a_function_in_late_items_is_loaded_once(cluster, tmp_path):
    cell = notebook(tmp_path / "log", 2 * LARGEST_BYTES)

    found = list(cluster.map(lambda function: function(), [int] * COUNT + [cell.size] * COUNT))

    assert found == [0] * COUNT + [2 * LARGEST_BYTES] * COUNT
    assert cell.WORDS.log.read_text().count("loaded") == 1


def test_more_batches_do_not_pack_the_class_of_their_results_more_often(cluster, tmp_path):
    def times_pickled(chunksize):
        cell = notebook(tmp_path / str(chunksize), 10)
        kind = cell.Order
        orders = cluster.map(lambda number: kind(number, []), range(COUNT), chunksize=chunksize)
        assert [(type(order), order.number) for order in orders] == [(kind, number) for number in range(COUNT)]
        return cell.WORDS.log.read_text().count("pickled")

    batches = COUNT // 2
    assert times_pickled(2) < times_pickled(COUNT) + batches // 2


CONTAINERS = {
    "Counter": (lambda part: Counter(part=part), lambda item: item["part"]),
    "defaultdict": (lambda part: defaultdict(list, part=part), lambda item: item["part"]),
    "deque": (lambda part: deque([part]), lambda item: item[0]),
    "SimpleNamespace": (lambda part: SimpleNamespace(part=part), lambda item: item.part),
}


@pytest.mark.parametrize("kind", CONTAINERS)
def test_calls_do_not_share_the_common_part_of_containers(cluster, kind):
    make, part_of = CONTAINERS[kind]
    common = []
    items = [make(common if number in (30, 40) else []) for number in range(COUNT)]

    def tag(item):
        part_of(item).append("seen")
        return len(part_of(item))

    assert list(cluster.map(tag, items, chunksize=COUNT)) == [1] * COUNT


def test_joblib_loads_a_class_and_a_repeated_value_once_for_each_of_its_batches(tmp_path, recwarn):
    cell = notebook(tmp_path / "log", BLOCK_BYTES)
    tags = ["tag"] * BLOCK_BYTES
    describe = delayed(lambda order: order.describe())

    with LocalCluster(1, processes=True, slots=2):
        parallel = Parallel(2, backend="mpreg", batch_size=COUNT // 2, pre_dispatch="all")
        found = parallel(describe(cell.Order(n, tags)) for n in range(COUNT))

    assert found == [(number, BLOCK_BYTES, len(tags) + 1, True) for number in range(COUNT)]
    assert cell.WORDS.log.read_text().count("loaded") == 2
    assert not [each for each in recwarn if "share_values" in str(each.message)]


class SlowToSend:
    def __getstate__(self):
        until_s = time.thread_time() + 0.02
        while time.thread_time() < until_s:
            pass

    def __call__(self, number):
        return number


def test_joblib_does_not_take_the_time_for_sending_for_that_of_the_tasks():
    def next_size_after(function, duration_s):
        with Parallel(2, backend="mpreg") as parallel:
            assert parallel([delayed(function)(1)]) == [1]
            parallel._backend.batch_completed(1, duration_s)
            return parallel._backend.compute_batch_size()

    with LocalCluster(2):
        assert next_size_after(SlowToSend(), 0.3) == 2
        assert next_size_after(SlowToSend(), 0.6) == 1
