"""The loads, their functions, and the interface that contenders implement.

This module and `contenders` import libraries only when they use them: each peer has an environment of its own.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from functools import cache, partial
from importlib import import_module
from typing import Any, NamedTuple

NODES = 3


def increment(value: int) -> int:
    return value + 1


@cache
def array(size_bytes: int) -> Any:
    """An array. It is created once, so that only its transfer takes time."""
    return import_module("numpy").ones(size_bytes // 8)


def total(values: Any) -> int:
    """Return the sum of an array."""
    return int(values.sum())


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
    most_steps = 1_000
    """Loads of 1,000 calls or steps are reduced to this."""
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


def _futures(contender: Contender, count: int) -> Prepared:
    return lambda: Contender.map(contender, increment, range(count)), list(range(1, count + 1))


def _map(contender: Contender, count: int) -> Prepared:
    return lambda: contender.map(increment, range(count)), list(range(1, count + 1))


def _workflow(shape: Callable[[int], list[Task]], pinned: bool, contender: Contender, count: int) -> Prepared:
    if pinned and not contender.pins:
        raise NotImplementedError
    tasks = shape(count)
    return contender.workflow(tasks, pinned), in_plain_python(tasks)


class Load(NamedTuple):
    """A load to measure."""

    title: str
    unit: str
    """µs: the time per call or step. ms: the time of the whole load."""
    size: int
    prepare: Callable[[Contender, int], Prepared] | None
    """Prepares the load. None: measure how long it takes to start this number of nodes and get a first answer."""


LOADS = {
    "call": Load("blocking call", "µs", 1, _call),
    "futures": Load("1,000 futures in flight", "µs", 1_000, _futures),
    "map": Load("map over 1,000 items", "µs", 1_000, _map),
    "chain": Load("chain of 1,000 steps", "µs", 1_000, partial(_workflow, chain, False)),
    "fan-out": Load("fan-out of 1,000 steps", "µs", 1_000, partial(_workflow, fan_out, False)),
    "start": Load(f"start {NODES} nodes, first answer", "ms", NODES, None),
    "transfer": Load("100 MB from node to node", "ms", 100_000_000, partial(_workflow, transfer, True)),
}
