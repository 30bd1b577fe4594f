"""Example programs that only use the public API of mpreg_lab.

Each module defines `FUNCTIONS`, a mapping from resources to functions ("" for any node), `nodes()`, the nodes for
`LocalCluster`, `workflow()`, and `main()`, which runs the example and prints its output:
`python -m mpreg_lab.examples.basic`. `mpreg-lab demo --list` lists all examples.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from importlib import import_module
from types import ModuleType
from typing import TYPE_CHECKING, Any, NamedTuple

if TYPE_CHECKING:
    from mpreg_lab import DaskCluster, LocalCluster

Functions = Mapping[str, tuple[Callable[..., Any], ...]]
"""The functions that require each resource; "" for any node."""


class Example(NamedTuple):
    """The description of an example.

    Attributes:
        summary: A summary on one line.
        tells: Whether `main()` does more than one run of `workflow()`.
        processes: Whether the nodes should run in separate processes.
        needs: Additional libraries: `pip install ".[examples]"` in a clone of the repository.
    """

    summary: str
    tells: bool = False
    processes: bool = False
    needs: tuple[str, ...] = ()


EXAMPLES: dict[str, Example] = {
    "basic": Example("positional, keyword and variadic arguments, async functions", tells=True),
    "workflows": Example("chains, parallel steps, and steps with several inputs"),
    "distributed": Example("select the node of a step by resource or by name", tells=True),
    "concurrency": Example("many clients and many concurrent calls", tells=True),
    "error-handling": Example("timeouts, retries, skipped steps, and partial results", tells=True),
    "performance": Example("latency and throughput, relative to baselines", tells=True),
    "bootstrap": Example("confidence intervals from 90,000 samples, on all processors", processes=True),
    "data-pipeline": Example("turn a messy CSV file into a report, on three nodes"),
    "ml-inference": Example("three models on three nodes, combined and explained", tells=True, needs=("sklearn",)),
    "order-processing": Example("orders in SQLite databases, processed while nodes are killed", tells=True),
    "monitoring": Example("detect a memory leak, and slow, hanging and dead nodes", tells=True),
}
"""The examples by name, the simplest ones first."""


def load(name: str) -> ModuleType:
    """Import the module of an example.

    Raises:
        LookupError: If there is no example of that name.
        ModuleNotFoundError: If a library that it needs is not installed.
    """
    if name not in EXAMPLES:
        raise LookupError(f"unknown example {name!r}. Examples: {', '.join(EXAMPLES)}")
    return import_module(f"{__name__}.{name.replace('-', '_')}")


def offer(cluster: LocalCluster | DaskCluster, functions: Functions) -> None:
    """Register the functions of an example on a cluster."""
    for resource, offered in functions.items():
        for function in offered:
            cluster.register(function, resources=[resource] if resource else [])
