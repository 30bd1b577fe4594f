"""A large value that the items of a loop repeat is packed and loaded once, and each call still has its own copy."""

import math
import os
from dataclasses import dataclass
from itertools import product, repeat
from pathlib import Path

import numpy as np
import pytest

from mpreg_lab import Client, LocalCluster, current_step
from mpreg_lab.client.calls import item_packer
from mpreg_lab.client.calls.inputs import steady
from mpreg_lab.client.calls.submitter import Submitter
from mpreg_lab.errors import UnserialisableArgumentError, UnserialisableResultError
from mpreg_lab.values.blocks import LARGEST_BYTES, size_of
from mpreg_lab.values.items import FlatArguments
from mpreg_lab.values.shared_memory import SHARED_BYTES
from mpreg_lab.workflow.model import Step
from mpreg_lab.workflow.plan import SENT_FUNCTION

COUNT = 30
NUMBERS = list(range(COUNT))


@pytest.fixture(scope="module")
def processes():
    with LocalCluster(1, processes=True, slots=1) as cluster:
        yield cluster


@pytest.fixture(scope="module", params=["threads", "processes", "remote"])
def cluster(request, processes):
    if request.param == "processes":
        yield processes
    elif request.param == "remote":
        with Client(processes.url, token=processes.token) as client:
            yield client
    else:
        with LocalCluster(1, slots=1) as threads:
            yield threads


@pytest.fixture
def no_rows(monkeypatch):
    monkeypatch.delattr(Submitter, "add_plan")


def large(size_bytes=2 * LARGEST_BYTES):
    return np.zeros(size_bytes // 8)


@dataclass
class Job:
    number: int
    table: object


def add(number, table):
    table[0] += number
    return int(table[0])


def add_pair(pair):
    return add(*pair)


async def add_async(pair):
    return add(*pair)


def add_at_second_attempt(pair):
    total = add(*pair)
    assert current_step().attempt == 2
    return total


def pairs(table):
    return [(number, table) for number in NUMBERS]


LOOPS = {
    "tuples": lambda on, table: on.map(add_pair, pairs(table), chunksize=10),
    "repeat": lambda on, table: on.map(add, NUMBERS, repeat(table)),
    "product": lambda on, table: on.options(star=True).map(add, product(NUMBERS, [table])),
    "dicts": lambda on, table: on.map(lambda job: add(**job), [{"number": n, "table": table} for n in NUMBERS]),
    "objects": lambda on, table: on.map(lambda job: add(job.number, job.table), [Job(n, table) for n in NUMBERS]),
    "async": lambda on, table: on.map(add_async, pairs(table)),
    "buffer": lambda on, table: on.map(add_pair, pairs(table), buffersize=2, chunksize=5),
    "retry": lambda on, table: on.options(retries=1).map(add_at_second_attempt, pairs(table)),
}


@pytest.mark.parametrize("loop", LOOPS)
@pytest.mark.parametrize("make", [large, lambda: dict.fromkeys(range(500), 0)], ids=["array", "dict"])
def test_each_call_has_a_copy_and_the_items_stay_in_blocks(cluster, no_rows, loop, make):
    table = make()
    assert list(LOOPS[loop](cluster, table)) == NUMBERS
    assert table[0] == 0


@pytest.mark.parametrize("size_bytes", [SHARED_BYTES // 4, SHARED_BYTES])
def test_the_calls_have_the_value_as_it_was_when_the_loop_began(cluster, no_rows, size_bytes):
    table = large(size_bytes)
    results = cluster.map(add_pair, pairs(table), chunksize=10)
    table[0] = 100
    assert list(results) == NUMBERS


def test_with_share_values_all_calls_of_a_node_have_one_object(cluster, no_rows):
    results = cluster.options(share_values=True).map(add_pair, [(1, table) for table in [large()] * COUNT])
    assert sorted(results) == [number + 1 for number in NUMBERS]


def test_several_values_can_alternate_and_begin_late(cluster, no_rows):
    tables = [large() + 1000, large() + 2000, [3000] * 1000]
    items = [*[(number, [0]) for number in range(200)], *product(NUMBERS, tables)]
    assert list(cluster.map(add_pair, items)) == [number + table[0] for number, table in items]


class Vertex:
    pass


@pytest.mark.parametrize("count", [60, 200])
def test_a_part_of_the_value_is_still_a_part_of_it(cluster, no_rows, count):
    graph = {Vertex(): number for number in range(count)} | {math.nan: count}
    results = cluster.map(lambda pair: pair[1].pop(pair[0]) + len(pair[1]), [(vertex, graph) for vertex in graph])
    assert list(results) == list(range(count, 2 * count + 1))


def test_a_closure_in_the_value_is_separate_in_other_processes(processes, no_rows):
    seen = []
    model = {"weights": large(), "note": lambda number: seen.append(number) or len(seen)}
    assert list(processes.map(lambda pair: pair[1]["note"](pair[0]), pairs(model), chunksize=10)) == [1] * COUNT


@pytest.mark.parametrize("value", [large(), "x" * 2 * LARGEST_BYTES, (0.5,) * 100_000], ids=["array", "text", "tuple"])
def test_the_blocks_leave_the_value_out(processes, value):
    calls = FlatArguments([(number, value) for number in range(10_000)], 1)
    packed = processes.submitter.pack_items(Step("s", SENT_FUNCTION, (len,)), calls)
    assert sum(map(size_of, packed.blocks)) < 20 * len(calls)
    assert LARGEST_BYTES < packed.repeated.size_bytes < 3 * LARGEST_BYTES


@pytest.mark.parametrize(("uses", "most_bytes", "are_rows"), [(2, 1e9, True), (3, 1e9, False), (3, 2e6, True)])
def test_not_every_node_gets_the_values_that_few_items_have(processes, monkeypatch, uses, most_bytes, are_rows):
    monkeypatch.setattr(item_packer, "_OF_SOME_BYTES", most_bytes)
    calls = FlatArguments(list(product([large(), large(), large()], range(uses))), 1)
    packed = processes.submitter.pack_items(Step("s", SENT_FUNCTION, (len,)), calls)
    assert (packed is None) == are_rows


def test_zip_and_enumerate_need_copies_only_around_a_generator():
    row = [0]

    def refilled():
        for row[0] in range(2):
            yield row

    of_lists, of_generator = steady(
        [enumerate(zip(range(2), repeat(row))), enumerate(zip(range(2), refilled(), strict=True))], is_pickled=True
    )

    assert [item[1][1] is row for item in of_lists] == [True, True]
    assert list(of_generator) == [(0, (0, [0])), (1, (1, [1]))]


def test_a_future_in_the_value_is_replaced(cluster):
    table = [cluster.submit(abs, -5), *range(1000)]
    assert list(cluster.map(add_pair, pairs(table))) == [number + 5 for number in NUMBERS]


def test_a_value_that_cannot_be_sent_is_named(cluster):
    with pytest.raises(UnserialisableArgumentError, match="generator"):
        list(cluster.map(add_pair, pairs([large(), (number for number in NUMBERS)])))


class Unloadable:
    def __reduce__(self):
        return int, ("no number",)


def test_a_value_that_cannot_be_loaded_ends_the_loop_with_the_reason(processes, no_rows):
    with pytest.raises(UnserialisableResultError, match="no number"):
        list(processes.map(len, pairs([large(), Unloadable()]), chunksize=10))


@pytest.mark.weekly
@pytest.mark.parametrize("in_processes", [False, True])
def test_a_stored_run_has_the_value_once_and_its_keys_are_those_of_rows(tmp_path, monkeypatch, in_processes):
    table = large()
    with LocalCluster(1, processes=in_processes, store=tmp_path) as first:
        assert list(first.options(cache=True).map(add_pair, pairs(table))) == NUMBERS
        table[0] = 100
    assert sum(path.stat().st_size for path in tmp_path.rglob("*")) < 4 * table.nbytes
    with LocalCluster(1, processes=in_processes, store=tmp_path) as second:
        run = second.runs[-1]
        assert len({id(step.args[-1][1]) for step in run.workflow.steps}) == 1
        monkeypatch.setattr(Submitter, "pack_items", lambda *_, **__: None)
        assert list(second.options(cache=True).map(add_pair, pairs(large()))) == NUMBERS
        assert {step.status for step in second.runs[-1].wait().record.steps.values()} == {"cached"}
        again = run.rerun()
        assert [again[name] for name in again.record.steps] == NUMBERS


def add_or_crash(number, table, marker):
    if number == COUNT // 2 and not Path(marker).exists():
        Path(marker).touch()
        os._exit(1)
    return add(number, table)


def test_the_node_that_replaces_a_lost_one_receives_the_value(processes, no_rows, tmp_path):
    marker = str(tmp_path / "crashed")
    loop = processes.options(retries=1)
    assert list(loop.map(add_or_crash, NUMBERS, repeat(large()), repeat(marker), chunksize=10)) == NUMBERS
