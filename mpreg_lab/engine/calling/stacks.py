"""Finds the line that a running step is in, if its node is in this process or was started by it."""

from __future__ import annotations

import os
import traceback
from collections.abc import Iterable
from pathlib import Path
from typing import Protocol

from mpreg_lab.engine.output import with_cell_names
from mpreg_lab.support.weak_set import WeakSet
from mpreg_lab.system.machine import has_gil
from mpreg_lab.types import NodeName, RunId

Place = tuple[str, int, str]
"""The file, the line and the function of a frame."""

_PACKAGE = f"{Path(__file__).parents[2]}{os.sep}"
_EXAMPLES = f"{_PACKAGE}examples"
_MOST_FRAMES = 40
_MOST_TIMEOUTS = 20


class StackSource(Protocol):
    """Executes steps, or has started the processes that do."""

    def stacks_of(self, run: RunId, key: int, node: NodeName) -> list[list[Place]]:
        """Return the stack of a step, outermost frame first. Several if its thread is unknown, none if the step is."""


sources = WeakSet[StackSource]()


def stack_text(run: RunId, key: int, node: NodeName) -> str:
    """Return the stack of a running step like a traceback, without our frames. Empty if it cannot be read.

    It can block for some tenths of a second.
    """
    texts = dict.fromkeys([_text(stack) for source in sources for stack in source.stacks_of(run, key, node)])
    if len(texts) > 1:
        cause = "A thread of its node holds the GIL" if has_gil() else "Its node does not answer"
        return f"  {cause}. The step is in one of these places:\n" + "\n  or:\n".join(texts)
    return "".join(texts)


class TimeoutStacks:
    """Calls `stack_text` for the first timeouts of a run. Thousands of them would hold up its entry node."""

    def __init__(self, run: RunId) -> None:
        self._run = run
        self._count = 0

    def __call__(self, key: int, node: NodeName) -> str:
        self._count += 1
        return stack_text(self._run, key, node) if self._count <= _MOST_TIMEOUTS else ""


def is_ours(file: str) -> bool:
    """Return whether the frames of a file are hidden from users."""
    return file.startswith(_PACKAGE) and not file.startswith(_EXAMPLES)


def _text(stack: Iterable[Place]) -> str:
    # The generated function of a parallel loop has the file of its cell.
    frames = [traceback.FrameSummary(*place) for place in stack if not is_ours(place[0]) and place[2] != "<loop>"]
    lines = traceback.format_list(frames[-_MOST_FRAMES:])
    return with_cell_names("".join(lines).rstrip()) or "  (in code that is not written in Python)"
