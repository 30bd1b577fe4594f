"""The results of a batch share a pickler and their classes, and each still arrives as it was returned."""

import math
import mmap
import threading

import msgspec
import numpy as np
import pytest

from mpreg_lab.node.execution.journal import SIZE_BYTES, Crash, Journal, tag_of
from mpreg_lab.store.range_results import ELSEWHERE, pack_results, result_at, unpack_results
from mpreg_lab.values.items import load_results, payload_of, small_result_of, with_classes_once, with_classes_shared
from mpreg_lab.values.packing import known_classes
from mpreg_lab.values.packing.known_classes import KnownClasses
from mpreg_lab.values.unpickling import loads

CELL = """
import collections, enum
Point = collections.namedtuple("Point", "x y")
Side = enum.Enum("Side", "left right")
class Answer:
    def __init__(self, item): self.item = item
    def word(self): return WORDS[self.item]
def twice(x): return 2 * x
"""


@pytest.fixture
def cell():
    names = {"__name__": "__main__", "WORDS": "a word " * 10_000}
    exec(CELL, names)
    return names


def packed(values):
    classes = KnownClasses()
    return [small_result_of(value, classes, 100_000) for value in values]


def test_a_message_has_the_classes_of_its_results_once(cell):
    answer, point, side = cell["Answer"], cell["Point"], cell["Side"]
    others = [None, {"at": [point(1, side.left)]}, "__main__", ["__main__"]] * 3
    results = packed([*others, *map(answer, range(50)), answer(cell["twice"])])

    sent = msgspec.msgpack.encode(with_classes_once(results))
    arrived = list(load_results(with_classes_shared(msgspec.msgpack.decode(sent))))

    assert sent.count(cell["WORDS"].encode()) == 1
    assert arrived.pop().item(4) == 8
    assert arrived[:12] == others
    assert [(type(each), each.item) for each in arrived[12:]] == [(answer, item) for item in range(50)]


def test_a_saved_range_has_its_classes_once_and_each_result_can_be_read_alone(cell):
    saved = pack_results([ELSEWHERE, *packed(map(cell["Answer"], range(5)))])

    alone = result_at(unpack_results(saved), 4)

    assert saved[0].count(cell["WORDS"].encode()) == alone[0].count(cell["WORDS"].encode()) == 1
    assert loads(alone).item == 3
    assert result_at(unpack_results(saved), 0) is None


def test_pairs_without_their_classes_are_no_results():
    written = [[1, b""], [b"classes"], [b"classes", 1], [[], b""], [-1, b""]]

    assert with_classes_shared(written) == written


def test_a_result_whose_class_is_too_large_is_not_small(cell):
    for spare_bytes, is_small in ((20_000, True), (0, False)):
        cell["WORDS"] = "x" * (known_classes.MOST_CLASS_BYTES - spare_bytes)

        assert (packed([cell["Answer"](0)]) != [...]) == is_small


def test_the_journal_has_the_classes_of_its_latest_results_wherever_its_ring_ends(cell):
    memory = mmap.mmap(-1, SIZE_BYTES)
    journal = Journal(memory)
    for key, result in enumerate(packed([cell["Answer"]((key, "x" * 90_000)) for key in range(200)])):
        journal.returned(tag_of("run"), key, 0.0, result)
        if key % 25 == 24:
            latest = set(range(key + 1)[-50:])
            found = {each.key: each.value.copy().item[0] for each in Crash(memory[:]).outcomes("run", latest)}

            assert found == {key: key for key in latest}


@pytest.mark.parametrize("size", [known_classes._SEARCHED_BYTES, known_classes._SEARCHED_BYTES + 1])
def test_an_object_that_is_returned_again_arrives_as_it_was_each_time(size):
    value = {"array": np.zeros(size, "uint8")}
    extras = [None, np.nan, math.nan, None, threading.Lock(), None, np.nan]

    def returned():
        for extra in extras:
            value["array"] += 1
            value["extra"] = extra
            yield value

    results = dict(enumerate(packed(returned())))

    assert results.pop(4) is ...
    for position, result in results.items():
        found = payload_of(result).copy()
        found["array"] -= 1
        assert set(found["array"]) == {position}
        assert found["extra"] is extras[position]
