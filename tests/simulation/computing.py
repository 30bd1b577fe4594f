"""The functions that programs call, and their results in plain Python.

They are sent to nodes, so they refer to nothing of the simulation. They report to it through its event loop.
"""

from __future__ import annotations

import asyncio
from typing import Any
from zlib import crc32

from mpreg_lab import runtime

MARK = "<large value of a program>"
LARGE_BYTES = 70_000
"""Too large to be sent with the end of a step, so it stays on its node until it is requested."""

Task = tuple[str, float, bool, bool]
"""The tag of a call, its duration in seconds, whether it fails, and whether its result is large."""


class PlannedError(Exception):
    """The exception of a call that fails on purpose. Its argument is the tag of the call."""


def large_value(tag: str) -> str:
    return f"{MARK}{tag}".ljust(LARGE_BYTES, ".")


def result_of(task: Task, inputs: tuple[Any, ...], named: dict[str, Any]) -> dict[str, Any]:
    """Return the result of a call. It depends on the value and position of every argument."""
    tag, _, _, large = task
    digest = crc32(repr((inputs, sorted(named.items()))).encode())
    return {"tag": tag, "digest": digest, "bulk": large_value(tag) if large else ""}


def compute(task: Task, *inputs: Any, **named: Any) -> dict[str, Any]:
    _report("starts", task)
    if task[1]:
        runtime.sleep(task[1])
    return _end(task, inputs, named)


async def compute_async(task: Task, *inputs: Any, **named: Any) -> dict[str, Any]:
    _report("starts", task)
    await asyncio.sleep(task[1])
    return _end(task, inputs, named)


def sent(task: Task, *inputs: Any, **named: Any) -> dict[str, Any]:
    """Like `compute`, but not registered."""
    return compute(task, *inputs, **named)


def split(task: Task, tasks: list[Task], *inputs: Any) -> list[tuple[Task, dict[str, Any]]]:
    """Return the items of a fan-out."""
    result = compute(task, *inputs)
    return [(member, result) for member in tasks]


def _end(task: Task, inputs: tuple[Any, ...], named: dict[str, Any]) -> dict[str, Any]:
    if task[2]:
        raise PlannedError(task[0])
    if task[3]:
        _report("returns a large result", task)
    return result_of(task, inputs, named)


def _report(event: str, task: Task) -> None:
    runtime.loop.on_call(event, task[0])  # type: ignore[union-attr]
