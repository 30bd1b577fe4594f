"""An adaptive SLURMCluster of dask-jobqueue, with scripts in place of `sbatch` and `scancel`."""

from __future__ import annotations

import os
import signal
import time
from contextlib import ExitStack, contextmanager

import distributed
import pytest

from mpreg_lab import DaskCluster
from tests.cluster.dask_clusters import dask_cluster, tasks
from tests.cluster.ledger import Ledger, first_hangs
from tests.support.waiting import until

pytestmark = [pytest.mark.dask, pytest.mark.slow]


@contextmanager
def job_queue(folder):
    """Yield a cluster whose jobs wait forever, and the ledgers of the submitted and the cancelled jobs."""
    folder.mkdir()
    for command in ("sbatch", "scancel"):
        (folder / command).write_text(f'#!/bin/sh\necho $$ >> "$0.calls"\necho {command} job $$\n')
        (folder / command).chmod(0o700)
    # Its import makes Ctrl-C exit the process, which would fail all later tests of interrupts.
    on_interrupt = signal.getsignal(signal.SIGINT)
    from dask_jobqueue import SLURMCluster

    signal.signal(signal.SIGINT, on_interrupt)
    scheduler = {"host": "127.0.0.1", "dashboard": False, "dashboard_address": "127.0.0.1:0"}
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PATH", str(folder), prepend=os.pathsep)
        with SLURMCluster(cores=8, processes=8, memory="8GB", scheduler_options=scheduler) as jobs:
            yield jobs, Ledger(folder / "sbatch.calls"), Ledger(folder / "scancel.calls")


def adapt(jobs, adaptive):
    """Let Dask decide often enough to cancel a job that it finds superfluous."""
    for _ in range(2 * adaptive.wait_count):
        jobs.sync(adaptive.adapt)


def test_waiting_items_ask_for_as_many_jobs_as_with_plain_dask_and_keep_them(tmp_path):
    counts = []
    for connect in (distributed.Client, DaskCluster):
        with job_queue(tmp_path / connect.__name__) as (jobs, submitted, cancelled), ExitStack() as closing:
            adaptive = jobs.adapt(minimum=0, maximum_jobs=10, interval="1h")
            client = connect(jobs)
            closing.callback(client.stop if connect is DaskCluster else client.close)
            waiting = client.map(time.sleep, range(600, 1600))
            until(lambda: len(tasks(jobs)) >= 1000)
            adapt(jobs, adaptive)
            counts.append((submitted.starts, cancelled.starts))
            del waiting
    assert counts == [(10, 0), (10, 0)]


def test_an_adaptive_cluster_sees_the_items_behind_a_slow_first_one(tmp_path):
    ledger = Ledger(tmp_path / "ledger")
    work = first_hangs(ledger)
    with dask_cluster(1) as dask, DaskCluster(dask) as cluster:
        dask.adapt(minimum=1, maximum=1)
        waiting = cluster.map(lambda _: work(), range(1000))
        until(lambda: len(tasks(dask)) >= 1000)
        assert ledger.starts == 1
        cluster.stop()
        ledger.gate.touch()
        del waiting


def test_a_job_is_only_ended_when_none_of_its_workers_is_busy(tmp_path):
    ledger = Ledger(tmp_path / "ledger")
    with job_queue(tmp_path / "queue") as (jobs, submitted, cancelled), DaskCluster(jobs) as cluster:

        async def start(name):
            options = {"nthreads": 1, "host": "127.0.0.1", "dashboard_address": "127.0.0.1:0", "memory_limit": "1TB"}
            return await distributed.Worker(jobs.scheduler_address, name=name, **options)

        jobs.scale(jobs=1)
        until(lambda: submitted.starts)
        workers = [jobs.sync(start, name) for name in sorted(jobs.plan)]
        try:
            future = cluster.submit(first_hangs(ledger))
            until(lambda: ledger.starts)
            adaptive = jobs.adapt(minimum=0, maximum_jobs=1, interval="1h")
            adapt(jobs, adaptive)
            assert not cancelled.starts

            ledger.gate.touch()
            assert future.result() == 1
            until(lambda: adapt(jobs, adaptive) or cancelled.starts)
        finally:
            ledger.gate.touch()
            for worker in workers:
                jobs.sync(worker.close)
