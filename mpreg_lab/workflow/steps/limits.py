"""Limits on the size of workflows. Iterables are read only up to the limit, because they can be endless."""

from __future__ import annotations

import sys
from collections.abc import Iterable, Sequence, Sized
from itertools import islice
from typing import Any, TypeVar

from mpreg_lab.errors import MpregError, WorkflowError

T = TypeVar("T")

MAX_STEPS = 100_000
"""The maximum number of steps of a workflow, and of a fan-out."""
MAX_MAPPED = 5_000_000
"""The maximum number of calls that `map` takes from iterables without a length."""
MAX_COUNTED = 1_000_000_000
"""The same for those with a length. The list of more results would not fit into memory."""


def limited(items: Iterable[T], what: str, error: type[MpregError] = WorkflowError) -> tuple[T, ...]:
    """Return the items as a tuple. Lists and other collections, which are in memory already, can have any length.

    Args:
        what: What the items are, such as "steps in a workflow".
        error: Raised if a range or an iterator has more than MAX_STEPS items.
    """
    if type(items) in (tuple, list):
        return tuple(items)
    most = MAX_STEPS
    if not isinstance(items, range):
        most = max(most, length_of(items) or 0)
    found = tuple(islice(items, most + 1))
    if len(found) > most:
        raise error(f"there are more than {most:,} {what}. Check that the iterable ends, or split it")
    return found


def most_mapped(iterables: Sequence[Iterable[Any]]) -> int:
    """Return how many calls `map` takes from these iterables. A further item shows that they may be endless.

    Raises:
        WorkflowError: If their lengths say that there are too many.
    """
    count = length_of_shortest(iterables)
    if count is None or count > MAX_COUNTED:
        if all(length_of(items) is not None for items in iterables) and iterables:
            raise too_many_calls(MAX_COUNTED)
        return MAX_MAPPED
    # The length can be an estimate, such as the `total` of tqdm.
    return max(count, MAX_MAPPED)


def too_many_calls(most: int) -> WorkflowError:
    """Return the error for a `map` that would read more items than this."""
    return WorkflowError(
        f"map() would make more than {most:,} calls. It reads all items before the first call, so the iterables "
        "must end. To read them as the results are used, pass buffersize=100"
    )


def length_of(items: object) -> int | None:
    """Return the length of an iterable. None if it has none: tqdm and data loaders have `__len__` in any case."""
    if not isinstance(items, Sized):
        return None
    try:
        return len(items)
    except TypeError, NotImplementedError:
        return None
    except OverflowError:
        return sys.maxsize


def length_of_shortest(iterables: Iterable[object]) -> int | None:
    """Return the least length of the iterables that have one. None: none has."""
    lengths = [length for length in map(length_of, iterables) if length is not None]
    return min(lengths, default=None)
