"""A class of the notebook travels with the variables that its methods use. A loop sends these once."""

import os
from collections import Counter, defaultdict, deque
from types import SimpleNamespace

import pytest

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
        self.log, self.text, self.owner = log, "x" * size_bytes, os.getpid()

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
