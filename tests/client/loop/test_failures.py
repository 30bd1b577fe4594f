"""A failed item stops the later ones at once, and the loop raises the exception of the first one in order."""

from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pandas as pd
import pytest

from mpreg_lab import LocalCluster
from mpreg_lab.workflow.record import RunStatus, StepStatus
from tests.support.waiting import until


@pytest.fixture(scope="module")
def cluster():
    with LocalCluster(2, slots=1) as cluster:
        yield cluster


def call_service(folder, number):
    until((folder / "sent").exists)  # An item that was never sent is not cancelled.
    if number and not (folder / "failed").exists():
        (folder / "failed").touch()
        raise KeyError("a later item")
    until((folder / "go").exists)
    raise ValueError(f"item {number}")


def in_open_run(cluster, function):
    with cluster.open_run():
        return list(cluster.map(function, range(30)))


LOOPS = {
    "map": lambda cluster, function: list(cluster.map(function, range(30))),
    "long": lambda cluster, function: list(cluster.map(function, range(2_000_000))),
    "buffer": lambda cluster, function: list(cluster.map(function, range(900), buffersize=30)),
    "limit": lambda cluster, function: list(cluster.options(limit=2).map(function, range(30))),
    # The future is not the last item: that one could start first and be the one that fails, with none after it.
    "futures": lambda cluster, function: list(cluster.map(function, [cluster.submit(int, "0"), *range(1, 30)])),
    "apply": lambda cluster, function: cluster.options(n_jobs=2).apply(pd.Series(range(30)), function),
    "open run": in_open_run,
}


@pytest.mark.parametrize("loop", LOOPS)
def test_later_items_are_cancelled_while_an_earlier_one_runs(tmp_path, loop):
    def statuses():
        # A future can get a run of its own, also later than the loop.
        return next((each for run in cluster.runs if len(each := run.record.table.status) >= 30), None)

    with LocalCluster(2, slots=1) as cluster, ThreadPoolExecutor(1) as threads:
        ended = threads.submit(LOOPS[loop], cluster, partial(call_service, tmp_path))
        try:
            status = until(statuses)
            (tmp_path / "sent").touch()
            until(lambda: status[len(status) - 1] is StepStatus.CANCELLED)
        finally:
            (tmp_path / "sent").touch()
            (tmp_path / "go").touch()

        with pytest.raises(ValueError, match="item 0"):
            ended.result()


def test_a_map_whose_results_are_not_used_makes_all_calls(cluster):
    cluster.map(int, ["x", *"123456789"])

    run = cluster.runs[-1]
    run.join()

    assert (run.record.status, run["int[9]"]) == (RunStatus.FAILED, 9)
