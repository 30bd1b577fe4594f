"""mpreg_lab and the peers, each with the calls that its documentation recommends."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Executor, ProcessPoolExecutor, ThreadPoolExecutor
from contextlib import contextmanager
from functools import cache
from multiprocessing import get_context
from typing import Any

from benchmarks.speed.loads import NODES, Contender, Task, ends, increment

# --- mpreg_lab ---


class Memory(Contender):
    title = "mpreg_lab, threads"
    pins = True
    options: dict[str, Any] = {}  # noqa: RUF012

    @contextmanager
    def cluster(self, nodes: int) -> Iterator[None]:
        from mpreg_lab import LocalCluster

        with LocalCluster(nodes, **self.options) as self.nodes:
            self.nodes.register(increment)
            yield

    def submit(self, function: Callable[..., Any], *arguments: Any, node: int | None = None) -> Any:
        return self.nodes.submit(function, *arguments)

    def call(self, value: int) -> int:
        return int(self.nodes.call("increment", value))

    def map(self, function: Callable[[int], Any], values: Sequence[int]) -> list[Any]:
        return list(self.nodes.map(function, values))

    def workflow(self, tasks: list[Task], pinned: bool) -> Callable[[], list[Any]]:
        from mpreg_lab import Ref, Step, Workflow

        for function in {task.function for task in tasks}:
            self.nodes.register(function)
        nodes = list(self.nodes.nodes)
        steps = [
            Step(
                str(i),
                task.function.__name__,
                [Ref(str(used)) for used in task.inputs] or [task.value],
                node=nodes[task.node] if pinned else None,
            )
            for i, task in enumerate(tasks)
        ]
        workflow, names = Workflow(steps), [str(i) for i in ends(tasks)]

        def run() -> list[Any]:
            results = self.nodes.run(workflow).results
            return [results[name] for name in names]

        return run


class Processes(Memory):
    title = "mpreg_lab, processes"
    options = {"processes": True}  # noqa: RUF012


class OnDask(Memory):
    """The same workers as the peer Dask has."""

    title = "mpreg_lab, on Dask"
    most_steps = 200

    @contextmanager
    def cluster(self, nodes: int) -> Iterator[None]:
        from mpreg_lab import DaskCluster

        with DaskCluster(nodes, processes=True, slots=1) as self.nodes:
            self.nodes.register(increment)
            yield


# --- peers ---


class ThreadPool(Contender):
    title = "thread pool"

    @contextmanager
    def cluster(self, nodes: int) -> Iterator[None]:
        with self.executor(nodes) as self.pool:
            yield

    def executor(self, nodes: int) -> Executor:
        return ThreadPoolExecutor(nodes)

    def submit(self, function: Callable[..., Any], *arguments: Any, node: int | None = None) -> Any:
        return self.pool.submit(function, *arguments)


class ProcessPool(ThreadPool):
    title = "process pool"

    def executor(self, nodes: int) -> Executor:
        return ProcessPoolExecutor(nodes, get_context("spawn"))


class Joblib(Contender):
    """Each load is one `Parallel`, whose processes are reused."""

    title = "joblib"
    package = "joblib"

    @contextmanager
    def cluster(self, nodes: int) -> Iterator[None]:
        self.parallel = self.library.Parallel(n_jobs=nodes)
        yield
        self.library.externals.loky.get_reusable_executor().shutdown()

    def call(self, value: int) -> int:
        return int(self.map(increment, [value])[0])

    def map(self, function: Callable[[int], Any], values: Sequence[int]) -> list[Any]:
        return list(self.parallel(self.library.delayed(function)(value) for value in values))


class Dask(Contender):
    title = "Dask"
    package = "distributed"
    most_steps = 200
    pins = passes_futures = True

    @contextmanager
    def cluster(self, nodes: int) -> Iterator[None]:
        cluster = self.library.LocalCluster(n_workers=nodes, threads_per_worker=1, dashboard_address=None)
        with cluster, self.library.Client(cluster) as self.client:
            self.workers = list(self.client.scheduler_info(n_workers=-1)["workers"])
            yield

    def submit(self, function: Callable[..., Any], *arguments: Any, node: int | None = None) -> Any:
        workers = None if node is None else self.workers[node]
        return self.client.submit(function, *arguments, pure=False, workers=workers)

    def map(self, function: Callable[[int], Any], values: Sequence[int]) -> list[Any]:
        return self.results(self.client.map(function, values, pure=False))

    def results(self, futures: list[Any]) -> list[Any]:
        return list(self.client.gather(futures))


class Ray(Contender):
    """Calls are tasks. Pinned steps are calls of actors, one for each node."""

    title = "Ray"
    package = "ray"
    most_steps = 200
    pins = passes_futures = True

    @contextmanager
    def cluster(self, nodes: int) -> Iterator[None]:
        self.library.init(num_cpus=nodes, include_dashboard=False, log_to_driver=False)
        self.remote = cache(self.library.remote)
        self.actors: list[Any] = []
        yield
        self.library.shutdown()

    def submit(self, function: Callable[..., Any], *arguments: Any, node: int | None = None) -> Any:
        if node is None:
            return self.remote(function).remote(*arguments)
        if not self.actors:
            self.actors = [self.remote(_Actor).remote() for _ in range(NODES)]
        return self.actors[node].run.remote(function, *arguments)

    def results(self, futures: list[Any]) -> list[Any]:
        return list(self.library.get(futures))


class _Actor:
    def run(self, function: Callable[..., Any], *arguments: Any) -> Any:
        return function(*arguments)


class IPyParallel(Contender):
    title = "ipyparallel"
    package = "ipyparallel"
    most_steps = 200
    pins = True

    @contextmanager
    def cluster(self, nodes: int) -> Iterator[None]:
        with self.library.Cluster(n=nodes, log_level=40) as client:
            self.balanced = client.load_balanced_view()
            self.engines = [client[i] for i in client.ids]
            yield

    def submit(self, function: Callable[..., Any], *arguments: Any, node: int | None = None) -> Any:
        return (self.balanced if node is None else self.engines[node]).apply_async(function, *arguments)


CONTENDERS: dict[str, type[Contender]] = {
    contender.__name__: contender
    for contender in (Memory, Processes, OnDask, ThreadPool, ProcessPool, Joblib, Dask, Ray, IPyParallel)
}
