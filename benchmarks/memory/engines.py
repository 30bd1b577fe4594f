"""The ways to run a load: a plain loop, and the interfaces of mpreg_lab and Dask. Each cluster has two workers."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import partial
from operator import getitem
from typing import Any, Literal

from benchmarks.memory import steps

WORKERS = 2
Function = Callable[..., Any]
Form = Literal["workflow", "futures", "dask.compute"]
"""The interface that a load uses. Each contender has an engine for each form."""


class Engine:
    """Calls each function at once. In subclasses, a call returns a handle, which can be an argument of other calls."""

    def call(self, function: Function, *args: Any) -> Any:
        return function(*args)

    def result(self, handle: Any) -> Any:
        return handle

    def results(self, handles: list[Any]) -> list[Any]:
        return [self.result(handle) for handle in handles]

    def items(self, handle: Any, count: int) -> list[Any]:
        """Return handles for the items of a list."""
        return [self.call(getitem, handle, position) for position in range(count)]

    def share(self, value: Any) -> Any:
        """Prepare an argument that many calls have."""
        return value

    def map(self, function: Function, *columns: Iterable[Any]) -> Iterable[Any]:
        return map(function, *columns)

    def map_in_chunks(self, function: Function, values: Iterator[Any], chunk: int) -> Iterable[Any]:
        return map(function, values)

    def cell(self, text: str, variables: Mapping[str, Any], calls: Callable[[], float]) -> float:
        """Return the step `result` of a workflow cell. An engine without the notation makes the same calls instead."""
        return calls()

    def close(self) -> None:
        """Stop the workers."""


# --- mpreg_lab ---


class Futures(Engine):
    def __init__(self, launch: Callable[[], Any]) -> None:
        self.cluster = launch()

    def call(self, function: Function, *args: Any) -> Any:
        return self.cluster.submit(function, *args)

    def result(self, handle: Any) -> Any:
        return handle.result()

    def map(self, function: Function, *columns: Iterable[Any]) -> Iterable[Any]:
        return self.cluster.map(function, *columns)  # type: ignore[no-any-return]

    def map_in_chunks(self, function: Function, values: Iterator[Any], chunk: int) -> Iterable[Any]:
        return self.cluster.map(function, values, chunksize=chunk)  # type: ignore[no-any-return]

    def close(self) -> None:
        self.cluster.stop()


class Workflows(Futures):
    """Collects calls as steps. Like a variable in a notebook, `run` keeps a run until the next one has ended."""

    def __init__(self, launch: Callable[[], Any]) -> None:
        super().__init__(launch)
        self.steps: list[Any] = []
        self.functions = dict(inspect.getmembers(steps, lambda f: getattr(f, "__module__", "") == steps.__name__))
        for function in self.functions.values():
            self.cluster.register(function)

    def call(self, function: Function, *args: Any) -> Any:
        from mpreg_lab import Ref, Step

        name = f"{function.__name__}_{len(self.steps)}"
        self.steps.append(Step(name, function.__name__, args))
        return Ref(name)

    def items(self, handle: Any, count: int) -> list[Any]:
        return [handle[position] for position in range(count)]

    def result(self, handle: Any) -> Any:
        from mpreg_lab import Workflow

        workflow, self.steps = Workflow(self.steps), []
        self.run = self.cluster.run(workflow)
        return self.run[handle.step]

    def cell(self, text: str, variables: Mapping[str, Any], calls: Callable[[], float]) -> float:
        from mpreg_lab import parse_workflow

        self.run = self.cluster.run(parse_workflow(text, {**self.functions, **variables}).workflow)
        return float(self.run["result"])


class DaskGraphs(Futures):
    """Dask's graphs on a cluster of mpreg_lab."""

    def __init__(self, launch: Callable[[], Any]) -> None:
        from dask.delayed import delayed

        super().__init__(launch)
        self.delayed = delayed

    def call(self, function: Function, *args: Any) -> Any:
        return self.delayed(function)(*args)

    def result(self, handle: Any) -> Any:
        return handle.compute(scheduler=self.cluster)


def _local_cluster() -> Any:
    from mpreg_lab import LocalCluster

    return LocalCluster(WORKERS, processes=True, slots=1, store="")


# --- Dask ---


def _dask() -> Any:
    import distributed

    return distributed.LocalCluster(
        n_workers=WORKERS,
        threads_per_worker=1,
        host="127.0.0.1",
        dashboard_address="127.0.0.1:0",
        worker_dashboard_address="127.0.0.1:0",
        scheduler_kwargs={"dashboard": False},
    )


def _dask_cluster() -> Any:
    from mpreg_lab import DaskCluster

    return DaskCluster(_dask(), store="")


class DaskFutures(Engine):
    def __init__(self) -> None:
        import distributed

        self.cluster = _dask()
        self.client = distributed.Client(self.cluster)

    def call(self, function: Function, *args: Any) -> Any:
        return self.client.submit(function, *args, pure=False)

    def result(self, handle: Any) -> Any:
        return handle.result()

    def results(self, handles: list[Any]) -> list[Any]:
        return list(self.client.gather(handles))

    def share(self, value: Any) -> Any:
        return self.client.scatter(value, hash=False)

    def map(self, function: Function, *columns: Iterable[Any]) -> Iterable[Any]:
        return self.results(self.client.map(function, *columns, pure=False))

    def map_in_chunks(self, function: Function, values: Iterator[Any], chunk: int) -> Iterable[Any]:
        # `Client.map` makes a task of each item, which would take minutes.
        from dask import bag

        return list(bag.from_sequence(values, partition_size=chunk).map(function).compute())

    def close(self) -> None:
        self.client.close()
        self.cluster.close()


class DaskDelayed(DaskFutures):
    def call(self, function: Function, *args: Any) -> Any:
        from dask.delayed import delayed

        return delayed(function)(*args)

    def result(self, handle: Any) -> Any:
        return handle.compute()


Contender = Mapping[Form, Callable[[], Engine]]


def on_cluster(launch: Callable[[], Any]) -> Contender:
    """Return the engines for a kind of cluster of mpreg_lab."""
    return {
        "workflow": partial(Workflows, launch),
        "futures": partial(Futures, launch),
        "dask.compute": partial(DaskGraphs, launch),
    }


LOOP, ON_DASK, PEER = "loop", "DaskCluster", "Dask"
CONTENDERS: dict[str, Contender] = {
    LOOP: {"workflow": Engine, "futures": Engine, "dask.compute": Engine},
    "mpreg_lab": on_cluster(_local_cluster),
    ON_DASK: on_cluster(_dask_cluster),
    PEER: {"workflow": DaskDelayed, "futures": DaskFutures, "dask.compute": DaskDelayed},
}
"""The loop computes the expected results. All others get columns, with their ratios to the peer."""
