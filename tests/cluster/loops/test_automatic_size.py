"""`n_jobs` and `threads=True` hold for one loop of the automatic cluster, and not for later ones."""

import asyncio
import os
import time

import pytest

import mpreg_lab
from mpreg_lab import find_cluster, parallel_map, running_clusters
from mpreg_lab.cluster import automatic_cluster, automatic_size

from .test_on_threads import draw

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def two_processors(monkeypatch):
    monkeypatch.setattr(automatic_cluster, "usable_processors", lambda: 2)
    monkeypatch.setattr(automatic_size, "IDLE_S", 3600)
    monkeypatch.setattr(automatic_size, "_LOOK_S", 0.02)
    for cluster in running_clusters():
        cluster.stop()
    yield
    for cluster in running_clusters():
        cluster.stop()


def process_of(_):
    time.sleep(0.05)
    return os.getpid()


@pytest.mark.weekly
def test_each_loop_uses_its_own_number_of_processes_and_the_surplus_ends_when_idle(monkeypatch):
    used = [len(set(parallel_map(process_of, range(12), n_jobs=n_jobs))) for n_jobs in (1, 4, None, 3, -1, -2)]

    assert used == [1, 4, 2, 3, 2, 1]
    assert len(find_cluster().nodes) == 4
    monkeypatch.setattr(automatic_size, "IDLE_S", 0)
    while len(find_cluster().nodes) > 2:
        time.sleep(0.02)
    assert len(set(parallel_map(process_of, range(12)))) == 2


@pytest.mark.weekly
def test_the_size_that_the_user_has_given_stays():
    parallel_map(abs, [1])
    for nodes in (3, 1):
        find_cluster().scale(nodes)

        assert len(set(parallel_map(process_of, range(9)))) == nodes


def test_n_jobs_starts_no_processes_for_an_async_function():
    assert list(mpreg_lab.options(n_jobs=6).map(asyncio.sleep, [0] * 6, range(6))) == list(range(6))
    assert len(find_cluster().nodes) == 2


def test_threads_start_no_processes_and_keep_their_cache_when_a_later_loop_does():
    first = parallel_map(draw, range(3), threads=True, cache=True)
    assert [node.process for node in find_cluster().nodes.values()] == [None]

    assert os.getpid() not in parallel_map(process_of, range(2))
    assert parallel_map(draw, range(3), threads=True, cache=True) == first
    assert [run.record.name for run in find_cluster().runs] == ["process_of", "draw"]
