"""What this package has told the cell that is executing: its doubts about results, and whether it has given advice.

A *doubt* is a warning about what the user has asked for, such as calls on copies. The header of the cell's view counts
them. *Advice* is about speed, and a cell gives one piece of it. Outside of cells, advice is not limited.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar

WORTH_ADVICE_S = 3.0
"""Advice is only given if following it could save so much time."""
_MOST_DOUBTS = 20

doubts: list[str] | None = None
"""Receives the doubts. None: no cell is executing."""
_has_advised: bool | None = None
_of_submission: ContextVar[list[str] | None] = ContextVar("mpreg_doubts", default=None)


class Advice(str):
    """A message about speed, in a list of doubts."""

    __slots__ = ()


class Note(str):
    """A message in such a list that concerns neither results nor speed."""

    __slots__ = ()


def begin_cell() -> None:
    """Note that a cell starts."""
    global doubts, _has_advised  # A kernel runs one cell at a time.
    doubts = []
    _has_advised = False


def end_cell() -> None:
    """Note that a cell has ended."""
    global doubts, _has_advised
    doubts = _has_advised = None


@contextmanager
def noting_doubts(found: list[str]) -> Iterator[None]:
    """Add the doubts in this context to the list of a run, which may be that of an earlier cell."""
    global doubts
    before, doubts = doubts, found
    try:
        yield
    finally:
        if doubts is found:  # A line of the user can run another cell.
            doubts = before


@contextmanager
def doubts_of_submission() -> Iterator[list[str]]:
    """Collect the doubts of this thread and of the tasks that it starts, also outside of cells."""
    found = _of_submission.get()
    if found is None:  # A lookup before a run can be the first to send its functions.
        found = []
    token = _of_submission.set(found)
    try:
        yield found
    finally:
        _of_submission.reset(token)


def note_doubt(text: str) -> None:
    """Keep a doubt that is being shown."""
    for found in (doubts, _of_submission.get()):
        if found is not None and text not in found and len(found) < _MOST_DOUBTS:
            found.append(text)


def may_advise() -> bool:
    """Return whether advice on speed may follow. If so, it is the last of its cell."""
    global _has_advised
    if _has_advised is None:
        return True
    is_first, _has_advised = not _has_advised, True
    return is_first
