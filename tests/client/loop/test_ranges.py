"""The unit of a loop is a range: a plain success costs the caller no object, and its row is computed on request."""

import gc
import re
import sys
import time
import tracemalloc
from dataclasses import dataclass
from pathlib import Path

import numpy as np
import pandas as pd
import pytest

from mpreg_lab import Client, LocalCluster, current_step
from mpreg_lab.errors import StepNotFinishedError, StepTimeoutError
from mpreg_lab.values import blocks
from tests.support.waiting import until

MANY = 120_000
"""More than the scheduler of the tests checks row by row."""


@dataclass
class Basket:
    fruits: list


@pytest.fixture(scope="module")
def cluster():
    with LocalCluster(2, processes=True, slots=1) as cluster:
        yield cluster


def kept_blocks(work):
    """Return the number of memory blocks that remain after some work."""
    gc.collect()
    before = sys.getallocatedblocks()
    work()
    gc.collect()
    return sys.getallocatedblocks() - before


@pytest.mark.parametrize("options", [{}, {"retries": 1, "on_error": None, "max_failures": 3, "timeout": 200}], ids=str)
def test_a_plain_success_leaves_no_object_in_the_caller(cluster, options):
    pixels = [(x, x, x) for x in range(MANY)]
    executor = cluster.options(**options)
    list(executor.map(len, pixels[:10]))

    assert kept_blocks(lambda: sum(executor.map(len, pixels, chunksize=10_000))) < MANY / 10

    run = cluster.runs[-1].wait()
    assert (run.record.summary, run[f"len[{MANY - 1}]"]) == ("120,000 steps: 120,000 done", 3)


def test_a_loop_needs_little_more_memory_than_the_list_of_its_results(cluster):
    list(cluster.map(bool, range(10)))
    tracemalloc.start()
    try:
        found = list(cluster.map(bool, range(MANY), chunksize=4000))
        peak_bytes = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()

    assert found == [False] + [True] * (MANY - 1)
    assert peak_bytes < 100 * MANY


def test_a_failure_cancels_the_rest_of_a_loop_without_a_row_for_each(cluster):
    def fail():
        with pytest.raises(ZeroDivisionError):
            # Any number of items can end before the failure is known. As small integers, their results take no blocks.
            list(cluster.map(lambda x: 1 // (x - 50), range(5_000_000)))

    assert kept_blocks(fail) < 500_000  # Some batches have ended, or are on their way.

    record = cluster.runs[-1].record
    assert cluster.runs[-1].join(30)
    assert (record.count("failed"), record.count("done") + record.count("cancelled")) == (1, 4_999_999)


def test_items_are_ranges_unless_they_are_large_or_wait_for_other_calls(cluster):
    def own_rows(items):
        assert list(cluster.map(len, items)) == [
            len(item.result() if hasattr(item, "result") else item) for item in items
        ]
        return len(cluster.runs[-1].queue.keys)

    typical, largest = blocks.TYPICAL_BYTES, blocks.LARGEST_BYTES
    tables = [pd.DataFrame({"x": range(rows)}) for rows in range(30)]

    assert own_rows(tables) <= 2  # the names of the loop and of the shared function
    assert own_rows([bytes(typical - 100 - x) for x in range(200)]) <= 2
    assert own_rows([bytes(2 * typical + x) for x in range(200)]) >= 200
    assert own_rows([b""] * 500 + [bytes(largest - 100)] + [b""] * 500) <= 2
    assert own_rows([b""] * 50 + [bytes(largest + 100)]) >= 51
    assert own_rows(["text", cluster.submit(str, 12)]) > 2


def test_an_item_has_its_own_copy_of_what_it_shares_with_others_as_it_was_when_map_began(cluster):
    def add(basket, array):
        basket.fruits.append("fig")
        array += 1
        return basket.fruits, array.tolist()

    fruits, array = ["pear"], np.zeros(2)
    found = cluster.map(add, [Basket(fruits) for _ in range(40)], [array] * 40, chunksize=20)
    fruits.clear()
    array[:] = 9

    assert list(found) == [(["pear", "fig"], [1, 1])] * 40


def test_large_results_of_a_range_are_released_when_they_were_yielded(cluster):
    assert list(map(len, cluster.map(bytes, [10, 2000] * 10, chunksize=20))) == [10, 2000] * 10

    run = cluster.runs[-1].wait()
    assert run["bytes[4]"] == bytes(10)
    with pytest.raises(StepNotFinishedError, match="released"):
        run["bytes[5]"]


def test_the_rest_of_a_range_that_has_become_slow_is_shared_among_the_nodes(cluster, tmp_path):
    def work(x, folder):
        # Each of the slow items is too brief to be noticed. They remain slow until both nodes have had one.
        if x >= 100 and len(list(Path(folder).iterdir())) < 2:
            Path(folder, current_step().node).touch()
            time.sleep(0.02)
        return x

    assert list(cluster.map(work, range(3000), [str(tmp_path)] * 3000, chunksize=3000)) == list(range(3000))
    assert len(list(tmp_path.iterdir())) == 2


def test_few_items_start_after_one_failure_too_many(cluster, tmp_path):
    def work(x, folder):
        Path(folder, str(x)).touch()
        raise ValueError(x)

    executor = cluster.options(on_error=None, max_failures=2)
    with pytest.raises(ValueError, match="max_failures=2"):
        list(executor.map(work, range(1000), [str(tmp_path)] * 1000, chunksize=500))

    assert cluster.runs[-1].join(30)
    assert len(list(tmp_path.iterdir())) < 20


@pytest.mark.weekly
@pytest.mark.slow
def test_an_item_that_holds_the_gil_times_out_alone_and_no_other_runs_twice(tmp_path):
    def work(x, path):
        with open(path, "a") as file:  # noqa: PTH123
            file.write(f"{x}\n")
        if x == 12:
            re.fullmatch(r"(\w+\s?)+\.", "x" * 80)
        return x

    starts = tmp_path / "starts"
    with LocalCluster(1, processes=True, slots=1) as cluster:
        found = list(
            cluster.options(timeout=2).map(work, range(30), [str(starts)] * 30, chunksize=30, return_exceptions=True)
        )

    assert {x: type(each) for x, each in enumerate(found) if each != x} == {12: StepTimeoutError}
    assert sorted(map(int, starts.read_text().split())) == list(range(30))


def test_a_store_and_another_program_have_the_rows_and_results_of_ranges(tmp_path):
    def rows(run):
        return [(step.name, step.status, step.node, step.attempts, step.printed) for step in run.record.steps.values()]

    def work(x):
        if x == 77:
            print("odd")  # noqa: T201
        return {"x": 100 // (x % 90)}

    expected = [{"x": 100 // (x % 90)} if x % 90 else None for x in range(200)]
    with LocalCluster(2, transport="ws", store=tmp_path) as cluster:
        with Client(cluster.url) as client:
            assert list(client.options(on_error=None).map(work, range(200), chunksize=30)) == expected
            until(lambda: cluster.other_runs[-1].done)
            assert rows(client.runs[-1].wait()) == rows(cluster.other_runs[-1])
        assert list(cluster.options(on_error=None).map(work, range(200), chunksize=30)) == expected
        first = cluster.runs[-1].wait()

    with LocalCluster(1, store=tmp_path) as cluster:
        loaded = cluster.runs[-1]
        assert (rows(loaded), loaded["work"], list(loaded.errors)) == (rows(first), expected, list(first.errors))
        assert loaded.record.steps["work[100]"].ran_s == first.record.steps["work[100]"].ran_s
        assert loaded.rerun(from_failed=True)["work"] == expected


def test_a_map_in_an_open_run_and_a_buffered_one_have_their_fan_outs(cluster):
    with cluster.open_run() as run:
        assert list(cluster.map(abs, range(-30, 0), chunksize=10)) == list(cluster.map(abs, range(30, 0, -1)))
    assert run["abs"] == run["abs 2"] == list(range(30, 0, -1))

    assert list(cluster.map(abs, iter(range(50)), chunksize=5, buffersize=2)) == list(range(50))
    assert cluster.runs[-1].wait()["abs"] == list(range(50))


def test_an_item_raises_the_exception_of_a_future_of_the_same_function(cluster):
    def invert(x):
        return 1 / x

    with pytest.raises(ZeroDivisionError):
        list(cluster.map(invert, [cluster.submit(invert, 0)]))


def test_small_arrays_arrive_as_ranges_also_from_calls_that_are_prepared_singly(cluster):
    count = 3000

    # With a seed, no call takes the short way.
    results = list(cluster.options(seed=1).map(lambda x: np.full(3, x), range(count), chunksize=500))

    assert [result.tolist() for result in results] == [[x] * 3 for x in range(count)]
    assert len(cluster.runs[-1].record.table.status.written_singly) < count / 10
