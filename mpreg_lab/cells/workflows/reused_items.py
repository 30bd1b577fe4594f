"""Notices a generator that changes an item after it has yielded it, as in `yield batch; batch.clear()`.

A plain loop has finished with the item by then. A fan-out reads all items first, so its steps would get other values.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import chain, islice
from typing import Any

from mpreg_lab.cells.reading.objects import is_array
from mpreg_lab.support.user_warnings import warn_caller

_COMPARED = 1000
"""Only so many parts of an item are compared, so that a large one costs no time."""


def warning_of_reuse(calls: Iterable[Any], line: int, doubts: list[str]) -> Iterator[Any]:
    """Yield the calls of a fan-out, as `Line.code` gives them, and warn if its first item changes meanwhile.

    It is no error, because the function may not read the part that has changed. `doubts` receives the warning.
    """
    watched: list[tuple[Any, object]] = []
    changed = []
    for position, call in enumerate(calls):
        if position == 0:
            values, (args, mappings, _) = call
            # With `f(list(item))`, the step has a copy.
            passed = {id(each) for each in chain(args, *(each.values() for each in mappings if type(each) is dict))}
            watched = [(value, _contents(value)) for value in values if id(value) in passed]
        elif position == 1:  # By the end, a generator may have restored it.
            changed = _changed(watched)
        yield call
    if changed := changed or _changed(watched):
        message = (
            f"line {line}: the loop changes its first item, of type {type(changed[0]).__name__}, while it makes the "
            "others, so the steps get other values than in Python. Make the iterator yield copies, as in `yield "
            "item.copy()`"
        )
        doubts.append(message)
        warn_caller(message, RuntimeWarning)


def _changed(watched: list[tuple[Any, object]]) -> list[Any]:
    return [value for value, before in watched if _contents(value) != before]


def _contents(value: Any) -> object:
    """Return something that differs after most changes of a built-in container or an array. None for other values."""
    kind = type(value)
    # The bytes of texts and records differ between equal copies.
    if is_array(value) and value.dtype.kind in "biufc":
        return value.shape, value.flat[:_COMPARED].tobytes()
    if kind is dict:
        return len(value), [(id(key), id(part)) for key, part in islice(value.items(), _COMPARED)]
    if kind in (list, set, bytearray):
        return len(value), list(map(id, islice(value, _COMPARED)))
    return None
