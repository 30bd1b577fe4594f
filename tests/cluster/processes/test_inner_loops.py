"""A loop that a step has started on a node process ends with that step."""

import os
import time
from pathlib import Path

import pytest

from mpreg_lab import LocalCluster, parallel_map
from tests.support.waiting import until


@pytest.fixture(scope="module")
def cluster():
    with LocalCluster(1, processes=True) as cluster:
        yield cluster


def start_inner_loop(cluster, path: Path, seconds: float):
    def inner(name):
        Path(name).touch()
        end_s = time.monotonic() + seconds
        while time.monotonic() < end_s:
            time.sleep(0.01)

    call = cluster.submit(lambda name: parallel_map(inner, [name]), str(path))
    until(path.exists)
    return call


def test_cancelling_a_step_ends_the_process_in_which_its_inner_loop_still_runs(cluster, tmp_path):
    before = cluster.submit(os.getpid).result()
    call = start_inner_loop(cluster, tmp_path / "began", seconds=1000)

    call.cancel()

    until(lambda: cluster.submit(os.getpid).result() != before)


def test_an_inner_loop_that_ends_by_itself_costs_no_restart(cluster, tmp_path):
    before = cluster.submit(os.getpid).result()

    assert start_inner_loop(cluster, tmp_path / "began", seconds=0).result() == [None]
    assert cluster.submit(os.getpid).result() == before
