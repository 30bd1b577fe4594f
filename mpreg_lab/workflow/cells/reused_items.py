"""Notices a generator that changes an item after it has yielded it, as in `yield batch; batch.clear()`.

A plain loop has finished with the item by then. A fan-out reads all items first, so its steps would get other values.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import chain, islice
from typing import Any

from .objects import is_array

_COMPARED = 1000
"""Only so many parts of an item are compared, so that a large one costs no time."""


class ReusedItemError(Exception):
    """The message is complete."""


def with_steady_items(calls: Iterable[Any]) -> Iterator[Any]:
    """Yield the calls of a fan-out, as `Line.code` gives them. Raises ReusedItemError if the first item changes."""
    watched: list[tuple[Any, object]] = []
    for position, call in enumerate(calls):
        if position == 0:
            values, (args, mappings, _) = call
            # With `f(list(item))`, the step has a copy.
            passed = {id(each) for each in chain(args, *(each.values() for each in mappings if type(each) is dict))}
            watched = [(value, _contents(value)) for value in values if id(value) in passed]
        elif position == 1:  # By the end, a generator may have restored it.
            _check(watched)
        yield call
    _check(watched)


def _check(watched: list[tuple[Any, object]]) -> None:
    for value, before in watched:
        if _contents(value) != before:
            raise ReusedItemError(
                f"the loop changes its first item, a {type(value).__name__}, while it makes the others, so the steps "
                "would get other values than in Python. Let its generator yield copies, as in `yield item.copy()`"
            )


def _contents(value: Any) -> object:
    """Return something that differs after most changes of a built-in container or an array. None for other values."""
    kind = type(value)
    if is_array(value):
        return value.shape, value.flat[:_COMPARED].tobytes()
    if kind is dict:
        return len(value), [(id(key), id(part)) for key, part in islice(value.items(), _COMPARED)]
    if kind in (list, set, bytearray):
        return len(value), list(map(id, islice(value, _COMPARED)))
    return None
