"""A loop, the peers and mpreg_lab, each with two workers and its default options, as its documentation shows it."""

from __future__ import annotations

import multiprocessing
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from functools import partial, reduce
from typing import Any

import joblib

WORKERS = 2
Function = Callable[[Any], Any]


def through(functions: Sequence[Function], value: Any) -> Any:
    for function in functions:
        value = function(value)
    return value


class Tool:
    """The ways to write a job. A job is left out if its method raises NotImplementedError."""

    def map(self, function: Function, items: Sequence[Any]) -> list[Any]:
        """Pass all items at once."""
        raise NotImplementedError

    def submit(self, function: Function, items: Sequence[Any]) -> list[Any]:
        """Pass the items one by one."""
        return self.map(function, items)

    def stages(self, functions: Sequence[Function], items: Sequence[Any], *, keeps: bool) -> list[Any]:
        """Pass each item through all functions. Only mpreg_lab can keep the intermediate results."""
        if keeps:
            raise NotImplementedError
        return self.map(partial(through, functions), items)

    def backend(self) -> AbstractContextManager[object]:
        """Let code that uses joblib run on the workers."""
        raise NotImplementedError

    def apply_to_rows(self, function: Function, table: Any) -> Any:
        raise NotImplementedError

    def stop(self) -> None:
        pass


class Loop(Tool):
    def map(self, function: Function, items: Sequence[Any]) -> list[Any]:
        return [function(item) for item in items]

    def backend(self) -> AbstractContextManager[object]:
        return joblib.parallel_config("sequential")

    def apply_to_rows(self, function: Function, table: Any) -> Any:
        return table.apply(function, axis=1)


class Pool(Tool):
    """Each job has a new pool, as in `with Pool() as pool:`. Where that forks, its workers inherit all variables."""

    def map(self, function: Function, items: Sequence[Any]) -> list[Any]:
        with multiprocessing.Pool(WORKERS) as pool:
            return pool.map(function, items)

    def submit(self, function: Function, items: Sequence[Any]) -> list[Any]:
        with multiprocessing.Pool(WORKERS) as pool:
            calls = [pool.apply_async(function, (item,)) for item in items]
            return [call.get() for call in calls]


class Joblib(Tool):
    def map(self, function: Function, items: Sequence[Any]) -> list[Any]:
        return joblib.Parallel(WORKERS)(map(joblib.delayed(function), items))

    def backend(self) -> AbstractContextManager[object]:
        return joblib.parallel_config("loky", n_jobs=WORKERS)


class Dask(Tool):
    MOST_TASKS = 5_000
    """More items go into a bag, which has a task for each of its partitions."""

    def __init__(self) -> None:
        from distributed import Client

        self.client = Client(n_workers=WORKERS, threads_per_worker=1, host="127.0.0.1", dashboard_address=None)

    def map(self, function: Function, items: Sequence[Any]) -> list[Any]:
        import dask.bag

        if len(items) > self.MOST_TASKS:
            return dask.bag.from_sequence(items).map(function).compute()
        return self.client.gather(self.client.map(function, items, pure=False))

    def submit(self, function: Function, items: Sequence[Any]) -> list[Any]:
        return self.client.gather([self.client.submit(function, item, pure=False) for item in items])

    def stages(self, functions: Sequence[Function], items: Sequence[Any], *, keeps: bool) -> list[Any]:
        import dask

        if keeps:
            raise NotImplementedError
        return list(dask.compute(*reduce(lambda tasks, function: map(dask.delayed(function), tasks), functions, items)))

    def backend(self) -> AbstractContextManager[object]:
        return joblib.parallel_config("dask", n_jobs=WORKERS)

    def stop(self) -> None:
        self.client.shutdown()


class MpregLab(Tool):
    def __init__(self) -> None:
        from mpreg_lab import LocalCluster

        self.cluster = LocalCluster(WORKERS, processes=True)

    def map(self, function: Function, items: Sequence[Any]) -> list[Any]:
        return list(self.cluster.map(function, items))

    def submit(self, function: Function, items: Sequence[Any]) -> list[Any]:
        futures = [self.cluster.submit(function, item) for item in items]
        return [future.result() for future in futures]

    def stages(self, functions: Sequence[Function], items: Sequence[Any], *, keeps: bool) -> list[Any]:
        from mpreg_lab import parse_workflow

        lines, previous = [], "items"
        for function in functions:
            self.cluster.register(function)
            lines.append(f"after_{function.__name__} = [{function.__name__}(item) for item in {previous}]")
            previous = f"after_{function.__name__}"
        workflow = parse_workflow("\n".join(lines), {"items": items}).workflow
        return list(self.cluster.run(workflow, keep=None if keeps else "returned")[previous])

    def backend(self) -> AbstractContextManager[object]:
        return joblib.parallel_config("mpreg", n_jobs=WORKERS)

    def apply_to_rows(self, function: Function, table: Any) -> Any:
        return self.cluster.apply(table, function, axis=1)

    def stop(self) -> None:
        self.cluster.stop()


LOOP, DASK, OURS = "loop", "Dask", "mpreg_lab"
TOOLS: dict[str, type[Tool]] = {
    LOOP: Loop,
    "Pool": Pool,
    "joblib": Joblib,
    DASK: Dask,
    OURS: MpregLab,
}
