"""The loads, their functions, and the interface that contenders implement.

This module and `contenders` import libraries only when they use them: each peer has an environment of its own.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from contextlib import AbstractContextManager
from functools import cache, partial
from importlib import import_module
from typing import Any, NamedTuple

NODES = 3


def increment(value: int) -> int:
    return value + 1


def add(a: int, b: int) -> int:
    return (a + b) % 1_000_003


@cache
def array(size_bytes: int) -> Any:
    """An array. It is created once, so that only its transfer takes time."""
    return import_module("numpy").ones(size_bytes // 8)


def total(values: Any) -> int:
    """Return the sum of an array."""
    return int(values.sum())


def fit(seed: int) -> bool:
    """Train a model on one half of scikit-learn's breast cancer data, and check its accuracy on the other."""
    # This model does not use OpenMP, whose threads wait for each other for seconds if the machine is busy.
    from sklearn.datasets import load_breast_cancer
    from sklearn.ensemble import RandomForestClassifier

    data, expected = load_breast_cancer(return_X_y=True)
    model = RandomForestClassifier(20, random_state=seed).fit(data[::2], expected[::2])
    return bool(model.score(data[1::2], expected[1::2]) > 0.8)


class Task(NamedTuple):
    """A step of a workflow. It receives the results of earlier tasks, or `value` if it has no inputs."""

    function: Callable[..., Any]
    inputs: tuple[int, ...]
    """The positions of the earlier tasks."""
    node: int
    """The number of the node that runs it, in workflows with pinned steps."""
    value: int = 1


def chain(steps: int) -> list[Task]:
    """Each step uses the result of the previous one."""
    return [Task(increment, (i - 1,) if i else (), i % NODES) for i in range(steps)]


def fan_out(steps: int) -> list[Task]:
    """All other steps use the result of the first one."""
    return [Task(increment, (0,) if i else (), i % NODES) for i in range(steps)]


def layers(steps: int) -> list[Task]:
    """Layers of 20 steps, or two layers. Each step uses two results of the previous layer."""
    width = min(20, steps // 2)
    tasks = [Task(increment, (), i % NODES) for i in range(width)]
    for i in range(width, steps):
        first = (i // width - 1) * width
        tasks.append(Task(add, (first + i % width, first + (i + 7) % width), (i + i // width) % NODES))
    return tasks


def transfer(size_bytes: int) -> list[Task]:
    """One node creates an array, and another one reads it."""
    return [Task(array, (), 0, size_bytes), Task(total, (0,), 1)]


def ends(tasks: list[Task]) -> list[int]:
    """The positions of the tasks whose results no other task uses. These are the results of the workflow."""
    used = {i for task in tasks for i in task.inputs}
    return [i for i in range(len(tasks)) if i not in used]


def in_plain_python(tasks: list[Task]) -> list[Any]:
    """Run a workflow in a loop, and return its results."""
    results: list[Any] = []
    for task in tasks:
        results.append(task.function(*[results[i] for i in task.inputs] or [task.value]))
    return [results[i] for i in ends(tasks)]


class Contender:
    """A way to call functions and run workflows.

    `cluster` and `submit` suffice. The other methods are overridden where there is a better way. A load is left out if
    a method raises NotImplementedError.
    """

    title = ""
    package = ""
    """The package to install and to import as `library`. Empty if none is needed."""
    most_nodes = NODES
    most_steps = 1_000
    """Loads of 1,000 calls or steps are reduced to this. Larger ones are left out."""
    pins = False
    """Whether steps can be pinned to nodes."""
    passes_futures = False
    """Whether futures can be arguments. Otherwise, the caller waits for results and passes them on."""

    def __init__(self) -> None:
        self.library: Any = import_module(self.package) if self.package else None

    def cluster(self, nodes: int) -> AbstractContextManager[None]:
        """Start the nodes, and stop them at the end of the `with` statement."""
        raise NotImplementedError

    def submit(self, function: Callable[..., Any], *arguments: Any, node: int | None = None) -> Any:
        """Start a call, on this node if it is not None. Returns a future."""
        raise NotImplementedError

    def results(self, futures: list[Any]) -> list[Any]:
        return [future.result() for future in futures]

    def call(self, value: int) -> int:
        """Call `increment` and wait for the result."""
        return int(self.results([self.submit(increment, value)])[0])

    async def call_async(self, value: int) -> int:
        """Call `increment` from an event loop."""
        future = self.submit(increment, value)
        if not isinstance(future, Future):
            raise NotImplementedError
        return int(await asyncio.wrap_future(future))

    def map(self, function: Callable[[int], Any], values: Sequence[int]) -> list[Any]:
        """Call a function for each value, all at once."""
        return self.results([self.submit(function, value) for value in values])

    def workflow(self, tasks: list[Task], pinned: bool) -> Callable[[], list[Any]]:
        """Prepare a workflow. The returned function runs it and returns the results of its `ends`."""
        wanted = ends(tasks)

        def run() -> list[Any]:
            futures: list[Any] = []
            for task in tasks:
                inputs = [futures[i] for i in task.inputs]
                arguments = (inputs if self.passes_futures else self.results(inputs)) or [task.value]
                futures.append(self.submit(task.function, *arguments, node=task.node if pinned else None))
            return self.results([futures[i] for i in wanted])

        return run


Prepared = tuple[Callable[[], Any], Any]
"""The function to measure, and the result that it must return."""


def _call(contender: Contender, _: int) -> Prepared:
    return lambda: contender.call(1), 2


def _call_async(contender: Contender, count: int) -> Prepared:
    async def calls() -> list[int]:
        return [await contender.call_async(i) for i in range(count)]

    return lambda: asyncio.run(calls()), list(range(1, count + 1))


def _futures(contender: Contender, count: int) -> Prepared:
    return lambda: Contender.map(contender, increment, range(count)), list(range(1, count + 1))


def _map(contender: Contender, count: int) -> Prepared:
    return lambda: contender.map(increment, range(count)), list(range(1, count + 1))


def _fits(contender: Contender, count: int) -> Prepared:
    return lambda: contender.map(fit, range(count)), [True] * count


def _workflow(shape: Callable[[int], list[Task]], pinned: bool, contender: Contender, count: int) -> Prepared:
    if pinned and not contender.pins:
        raise NotImplementedError
    tasks = shape(count)
    return contender.workflow(tasks, pinned), in_plain_python(tasks)


class Load(NamedTuple):
    """A load to measure."""

    title: str
    unit: str
    """µs: the time per call or step. ms: the time of the whole load. CPU s: its processor time, in all processes."""
    size: int
    prepare: Callable[[Contender, int], Prepared] | None
    """Prepares the load. None: measure how long it takes to start this number of nodes and get a first answer."""


SHAPES = {"chain": chain, "fan-out": fan_out, "layers": layers}
LOADS = {
    "call": Load("blocking call", "µs", 1, _call),
    "async": Load("async call", "µs", 100, _call_async),
    "futures": Load("1,000 futures in flight", "µs", 1_000, _futures),
    "map": Load("map over 1,000 items", "µs", 1_000, _map),
    **{
        f"{name} {steps}": Load(f"{name} of {steps:,} steps", "µs", steps, partial(_workflow, shape, False))
        for name, shape in SHAPES.items()
        for steps in (10, 1_000, 20_000, 100_000)
    },
    **{
        f"pinned {name}": Load(f"{name} of 1,000, across nodes", "µs", 1_000, partial(_workflow, shape, True))
        for name, shape in SHAPES.items()
    },
    "start": Load(f"start {NODES} nodes, first answer", "ms", NODES, None),
    "start 50": Load("start 50 nodes, first answer", "ms", 50, None),
    "transfer": Load("100 MB from node to node", "ms", 100_000_000, partial(_workflow, transfer, True)),
    "fits": Load("33 scikit-learn fits", "CPU s", 33, _fits),
}
