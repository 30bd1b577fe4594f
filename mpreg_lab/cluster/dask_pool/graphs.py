"""Computes a graph of Dask with one future for each task, so that intermediate results stay on the workers."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from concurrent.futures import Executor, Future
from typing import Any
from weakref import WeakSet

import dask.core
import dask.order
from dask.optimization import cull
from dask.utils import key_split

from mpreg_lab.errors import ClusterError


def compute(cluster: Executor, graph: Any, keys: Any, *, on_one_machine: bool) -> Any:
    """Return the results of a key or of nested lists of keys, as the schedulers of Dask do.

    Raises:
        ClusterError: If the graph shuffles through files, and the workers may not share them.
    """
    wanted = {*dask.core.flatten([keys])}  # type: ignore[no-untyped-call]  # it has no hints
    tasks, needs = cull(dict(graph if isinstance(graph, Mapping) else graph.__dask_graph__()), [*wanted])  # type: ignore[no-untyped-call]
    if not on_one_machine and any(key_split(key) in ("partd", "zpartd") for key in tasks):
        raise ClusterError(
            "this graph shuffles through local files, which workers on other machines do not see. Before you build it, "
            'call dask.config.set({"dataframe.shuffle.method": "tasks"})'
        )
    users = Counter(need for each in needs.values() for need in each)
    futures: dict[Any, Future[Any]] = {}
    submitted = WeakSet[Future[Any]]()
    try:
        for key in sorted(tasks, key=dask.order.order(tasks).__getitem__):
            inputs = [*needs[key]]
            futures[key] = cluster.submit(_Task(key, tasks[key], inputs), *[futures[need] for need in inputs])
            submitted.add(futures[key])
            users.subtract(inputs)
            for need in {need for need in inputs if not users[need]} - wanted:
                del futures[need]  # It would keep its result.
        return _results(keys, futures)
    finally:
        for future in list(submitted):
            future.cancel()


def _results(keys: Any, futures: Mapping[Any, Future[Any]]) -> Any:
    return tuple([_results(each, futures) for each in keys]) if isinstance(keys, list) else futures[keys].result()


class _Task:
    """A task of a graph, as a function of its inputs."""

    def __init__(self, key: Any, task: Any, needs: list[Any]) -> None:
        self.__name__ = key_split(key)
        self._key, self._task, self._needs = key, task, needs

    def __call__(self, *inputs: Any) -> Any:
        return dask.core.get({self._key: self._task}, [self._key], dict(zip(self._needs, inputs, strict=True)))[0]
