"""Clusters of Dask in this process, for tests that look inside their scheduler and workers."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import distributed

LARGE = 200_000


@contextmanager
def dask_cluster(workers: int, *, processes: bool = False, **options: Any) -> Iterator[Any]:
    """Start workers with one thread each. By default they are in this process, but all values reach them as bytes."""
    options = {"protocol": "tcp://", "host": "127.0.0.1", "silence_logs": 50, "dashboard_address": None} | options
    options["scheduler_kwargs"] = {"dashboard": False, "dashboard_address": "127.0.0.1:0"}
    with distributed.LocalCluster(n_workers=workers, threads_per_worker=1, processes=processes, **options) as dask:
        yield dask


def crash(dask: Any, name: str) -> None:
    """End a worker without moving its results."""
    worker = next(worker for worker in dask.workers.values() if str(worker.name) == name)
    asyncio.run_coroutine_threadsafe(worker.close(executor_wait=False), dask.loop.asyncio_loop).result()


def tasks(dask: Any) -> list[Any]:
    """Return the keys of all tasks and values. Earlier versions of Dask also list a key for each session."""
    return [key for key in dict(dask.scheduler.tasks) if key[0] != "session"]


def stored(dask: Any) -> list[Any]:
    return [key for key, task in dict(dask.scheduler.tasks).items() if task.who_has]
