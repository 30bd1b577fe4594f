"""On threads, calls change the caller's objects with `share_values=True`, or a warning says that they have not."""

import queue
import threading
from concurrent.futures import Future
from dataclasses import dataclass, field
from functools import cached_property, partial
from itertools import islice

import numpy as np
import pandas as pd
import pytest

from mpreg_lab import LocalCluster, parallel_map
from mpreg_lab.values.comparing.fingerprint import fingerprint
from mpreg_lab.values.copies.reducers import CopyWarning
from mpreg_lab.values.inspection.lazy_attributes import were_left_out
from mpreg_lab.values.shared_memory import SHARED_BYTES

SHARING = {"threads": True, "share_values": True}
reads = []


@pytest.fixture(scope="module")
def cluster():
    with LocalCluster(1) as started:
        yield started


@pytest.fixture
def sharing(cluster):
    return cluster.options(threads=True, n_jobs=3, share_values=True)


@pytest.fixture
def copying(cluster):
    return cluster.options(threads=True, n_jobs=3)


def mark(record):
    record["done"] = True


async def mark_async(record):
    record["done"] = True


@dataclass
class Collector:
    seen: list = field(default_factory=list)
    sums: np.ndarray = field(default_factory=lambda: np.zeros(1))

    def add(self, number):
        self.seen.append(number)
        self.sums[0] = 1

    __call__ = add


class Catalogue:
    """It counts how often it is read as a whole."""

    def __init__(self):
        self.prices = {number: [number] for number in range(3000)}

    def __reduce__(self):
        reads.append(1)
        return Catalogue, (), vars(self)


@dataclass
class Basket:
    prices: list

    @cached_property
    def total(self):
        return sum(self.prices)


def price(catalogue, number):
    return catalogue.prices[number][0]


@pytest.mark.weekly
def test_calls_get_the_items_themselves_from_any_iterable(sharing):
    for function in (mark, mark_async):
        for given, how in ((list, {}), (iter, {}), (lambda each: (x for x in each), {}), (tuple, {"chunksize": 50})):
            for buffer in ({}, {"buffersize": 1}, {"buffersize": 8}):
                records = [{"number": number} for number in range(40)]

                list(sharing.map(function, given(records), **how, **buffer))

                assert all("done" in record for record in records), (function, given, buffer)


def test_large_items_and_a_large_self_are_changed_in_place(sharing):
    arrays = [np.zeros(SHARED_BYTES // 8 + 1) for _ in range(2)]
    collector = Collector(sums=np.zeros(SHARED_BYTES // 8 + 1))

    list(sharing.map(lambda array: array.fill(1), arrays * 2))
    list(sharing.map(collector.add, range(30)))

    assert [array[-1] for array in arrays] == [1, 1]
    assert (sorted(collector.seen), collector.sums[0]) == (list(range(30)), 1)


def test_items_beside_a_future_are_changed_too(sharing, copying):
    records = [{}, {}]
    future: Future = copying.submit(abs, -1)

    list(sharing.map(lambda record, value: record.update(value=value), records, [future, 2]))

    assert records == [{"value": 1}, {"value": 2}]


def test_a_store_saves_the_items_as_they_were_before_the_calls(tmp_path):
    records = [{"number": number} for number in range(5)]
    with LocalCluster(1, store=tmp_path) as cluster:
        list(cluster.options(threads=True, share_values=True).map(mark, records))

    assert all("done" in record for record in records)
    with LocalCluster(1, store=tmp_path) as cluster:
        assert cluster.runs[-1].workflow.steps[0].args[-1] == {"number": 0}


def test_a_call_that_changes_its_item_is_not_cached(sharing, capsys):
    for _ in range(2):
        records = [{"number": number} for number in range(5)]
        list(sharing.options(cache=True).map(mark, records))
        assert all("done" in record for record in records)

    assert capsys.readouterr().out.count("not cached: the call has changed an argument") == 2


def test_without_the_option_one_warning_names_the_lost_change(copying):
    collector = Collector()
    for function, items, changed in (
        (mark, [{"number": number} for number in range(20)], "argument `record`"),
        (mark_async, [{}], "argument `record`"),
        (collector.add, range(20), "`self`"),
        (collector, range(20), "`self`"),
        (partial(list.append, []), range(20), "the list"),
    ):
        with pytest.warns(CopyWarning, match=f"{changed}.*share_values=True") as warned:
            list(copying.map(function, items))
        assert len(warned) == 1
    with pytest.warns(CopyWarning, match="`self`"):
        copying.apply(pd.Series([1, 2]), collector.add)
    assert collector.seen == []


def test_changes_that_are_not_lost_cause_no_warning(cluster, copying):
    def returned(record):
        mark(record)
        return record

    answers = queue.Queue()

    assert list(copying.map(returned, [{}])) == [{"done": True}]
    list(copying.map(answers.put, range(3)))
    list(cluster.map(mark, [{}]))
    assert answers.qsize() == 3


@pytest.mark.parametrize("has_earlier_keys", [False, True])
def test_a_shared_value_is_not_read_for_each_item(cluster, sharing, has_earlier_keys):
    cluster.clear_cache()
    if has_earlier_keys:  # After any value with a filled lazy attribute, each miss also asks for its key of 0.2.0.
        basket = Basket([1, 2])
        assert basket.total == 3
        fingerprint(basket)
        assert were_left_out()

    def count_reads(loop, count):
        reads.clear()
        assert list(loop(Catalogue(), range(count))) == list(range(count))
        return len(reads)

    cached = sharing.options(cache=True)
    for loop in (
        lambda value, numbers: cached.map(partial(price, value), numbers),
        lambda value, numbers: cached.map(price, [value] * len(numbers), numbers),
        lambda value, numbers: cached.options(star=True).map(price, ((value, number) for number in numbers)),
        lambda value, numbers: sharing.map(
            lambda item: price(**item), ({"catalogue": value, "number": n} for n in numbers)
        ),
    ):
        assert count_reads(loop, 100) < 30


def test_a_change_of_a_shared_value_between_two_loops_outdates_the_results(sharing):
    catalogue = Catalogue()
    loop = partial(sharing.options(cache=True).map, partial(price, catalogue), [7, 8])
    list(loop())

    catalogue.prices[8][0] = 0

    assert list(loop()) == [7, 0]


def test_a_generator_may_fill_one_buffer_again_and_again(sharing):
    def batches(first_change):
        buffer = [0]
        for number in range(10):
            if number >= first_change:
                buffer[0] = number
            yield {"buffer": buffer}

    def first(batch):
        return batch["buffer"][0]

    for first_change in (0, 5, 9):
        expected = list(map(first, batches(first_change)))
        for buffer in ({}, {"buffersize": 2}, {"buffersize": 20}):
            assert list(sharing.map(first, batches(first_change), **buffer)) == expected
            assert list(sharing.map(first, (batch for batch in batches(first_change)), **buffer)) == expected


def test_an_expression_may_change_what_it_has_yielded(sharing):
    seen = []

    assert list(sharing.map(len, (seen.append(number) or seen for number in range(6)))) == [1, 2, 3, 4, 5, 6]


@pytest.mark.parametrize("buffer", [{}, {"buffersize": 1}, {"buffersize": 3}, {"buffersize": 2, "chunksize": 2}])
def test_a_generator_gives_its_own_objects_except_for_those_that_it_changes(sharing, buffer):
    def jobs(records, log):
        state = [0]
        for number, record in enumerate(records):
            state[0] = max(0, number - 5)
            yield {"record": record}, state, log

    def work(job):
        wrapper, state, log = job
        mark(wrapper["record"])
        log.append(id(wrapper["record"]))
        return state

    records, log = [{} for _ in range(11)], []

    states = list(sharing.map(work, jobs(records, log), **buffer))

    assert states == [[max(0, number - 5)] for number in range(11)]
    assert records == [{"done": True}] * 11
    assert sorted(log) == sorted(map(id, records))


def test_calls_with_the_objects_of_a_generator_run_together_and_within_the_buffer(sharing):
    together = threading.Barrier(3)
    made = []

    def endless():
        while True:
            made.append({})
            yield made[-1]

    def work(record):
        together.wait(60)
        mark(record)

    results = sharing.map(work, islice(endless(), 9), buffersize=3)

    for used, _ in enumerate(results, 1):
        assert made[used - 1] == {"done": True}
        assert len(made) <= used + 3
    assert len(made) == 9


@pytest.mark.parametrize("make", [str, lambda number: {"parts": [number]}, lambda number: (number, [])])
def test_a_generator_that_keeps_no_item_is_read_while_calls_run(sharing, make):
    is_read = threading.Event()

    def items():
        yield from map(make, range(2))
        is_read.set()
        yield make(2)

    def work(item):
        return item != make(1) or is_read.wait(60)

    assert list(sharing.map(work, items(), buffersize=2)) == [True] * 3


def test_one_warning_names_the_changes_of_calls_to_an_object_that_the_generator_reuses(sharing):
    def reusing():
        record = {}
        for number in range(8):
            record["number"] = number
            yield record

    for buffersize in (None, 2, 20):
        with pytest.warns(CopyWarning, match="Yield a new object") as warned:
            list(sharing.map(mark, reusing(), buffersize=buffersize))
        assert len(warned) == 1


def test_a_warning_tells_of_a_lost_change_if_the_generator_changes_only_a_late_item(sharing):
    def linked(records):
        for number, record in enumerate(records):
            if number == 7:
                records[6]["next"] = 7
            yield record

    for call in (lambda items: list(sharing.map(mark, items)), lambda items: parallel_map(mark, items, **SHARING)):
        records = [{} for _ in range(9)]

        with pytest.warns(CopyWarning, match="Yield a new object"):
            call(linked(records))

        assert ["done" in record for record in records] == [number != 6 for number in range(9)]


def test_the_exception_of_a_generator_follows_the_items_before_it(sharing):
    def failing():
        yield {}
        raise KeyError

    results = sharing.map(len, failing(), buffersize=5)

    assert next(results) == 0
    with pytest.raises(KeyError):
        next(results)
