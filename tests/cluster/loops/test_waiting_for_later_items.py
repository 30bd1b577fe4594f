"""With `share_values=True` and a buffer, a call may wait for a later item of a generator that keeps its items."""

import threading

import pytest

from mpreg_lab import LocalCluster
from mpreg_lab.values.copies.reducers import CopyWarning

COUNT = 100
TIMEOUT_S = 20


@pytest.fixture(scope="module")
def sharing():
    with LocalCluster(1) as cluster:
        yield cluster.options(threads=True, n_jobs=3, share_values=True)


@pytest.fixture
def wait_for_next():
    begun = [threading.Event() for _ in range(COUNT)]

    def wait(number):
        begun[number].set()
        assert number == COUNT - 1 or begun[number + 1].wait(TIMEOUT_S)

    return wait


def reusing(first_change):
    state = [0]
    for number in range(COUNT):
        if number >= first_change:
            state[0] = number
        yield number, {"state": state}


def test_calls_that_wait_for_the_next_one_change_the_objects_of_the_generator(sharing, wait_for_next):
    records, log = [{"number": number} for number in range(COUNT)], []

    def jobs():
        for record in records:
            yield {"record": record, "log": log}

    def work(job):
        number = job["record"]["number"]
        wait_for_next(number)
        job["record"]["done"] = True
        job["log"].append(number)
        return number

    assert list(sharing.map(work, jobs(), buffersize=2, timeout=TIMEOUT_S)) == list(range(COUNT))
    assert all(record["done"] for record in records)
    assert sorted(log) == list(range(COUNT))


def test_calls_that_wait_get_a_reused_object_as_it_was_yielded(sharing, wait_for_next):
    def work(job):
        wait_for_next(job[0])
        return job[1]["state"][0]

    assert list(sharing.map(work, reusing(0), buffersize=3, timeout=TIMEOUT_S)) == list(range(COUNT))


def test_a_warning_says_that_the_generator_changed_the_item_of_a_waiting_call(sharing, wait_for_next):
    with pytest.warns(CopyWarning, match="may be wrong.*Yield a new object") as warned:
        list(sharing.map(lambda job: wait_for_next(job[0]), reusing(7), buffersize=2, timeout=TIMEOUT_S))

    assert len(warned) == 1


def test_the_generator_pauses_again_after_one_call_has_waited(sharing):
    def work(job):
        if job[0] in (1, 2):
            wait_for_each_other.wait(TIMEOUT_S)
        return job[1]["state"][0]

    wait_for_each_other = threading.Barrier(2)

    found = list(sharing.map(work, reusing(50), buffersize=2, timeout=TIMEOUT_S))

    assert found == [0] * 50 + list(range(50, COUNT))
