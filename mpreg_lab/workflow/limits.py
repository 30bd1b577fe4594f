"""Limits on the size of workflows. Iterables are read only up to the limit, because they can be endless."""

from __future__ import annotations

from collections.abc import Iterable, Sequence, Sized
from itertools import chain, islice
from typing import Any, TypeVar

from mpreg_lab.errors import MpregError, WorkflowError

T = TypeVar("T")

MAX_STEPS = 100_000
"""The maximum number of steps of a workflow, and of a fan-out."""
MAX_MAPPED = 5_000_000
"""The maximum number of calls that `map` takes from ranges and iterators."""


def limited(items: Iterable[T], what: str, error: type[MpregError] = WorkflowError) -> tuple[T, ...]:
    """Return the items as a tuple. Lists and other collections, which are in memory already, can have any length.

    Args:
        what: What the items are, such as "steps in a workflow".
        error: Raised if a range or an iterator has more than MAX_STEPS items.
    """
    if type(items) in (tuple, list) or _is_in_memory(items):
        return tuple(items)
    found = tuple(islice(items, MAX_STEPS + 1))
    if len(found) > MAX_STEPS:
        raise error(f"there are more than {MAX_STEPS:,} {what}. Check that the iterable ends, or split it")
    return found


def mapped_arguments(iterables: Sequence[Iterable[Any]]) -> list[Any]:
    """Return the arguments of all calls of `map` in one list. Raises WorkflowError beyond MAX_MAPPED calls."""
    found = iterables[0] if len(iterables) == 1 else chain.from_iterable(zip(*iterables, strict=False))
    if not iterables or any(map(_is_in_memory, iterables)):
        return list(iter(found))
    if not all(isinstance(items, range) and items[MAX_MAPPED:] for items in iterables):
        most = MAX_MAPPED * len(iterables)
        values = list(islice(found, most + 1))
        if len(values) <= most:
            return values
        values.clear()  # The traceback keeps this frame.
    raise WorkflowError(
        f"map() would make more than {MAX_MAPPED:,} calls. It reads all items before the first call, so the iterables "
        "must end. To read them as the results are used, pass buffersize=100"
    )


def _is_in_memory(items: object) -> bool:
    return isinstance(items, Sized) and not isinstance(items, range)
