"""Reads the arguments of `map` from its iterables."""

from __future__ import annotations

import itertools
from collections import OrderedDict
from collections.abc import Iterable, Iterator, Sequence, Sized
from typing import Any

from mpreg_lab.values.copying import IMMUTABLE, SubmittedMemo, copied
from mpreg_lab.values.fingerprint import fingerprint

from .futures import CallFuture, futures_in

_REPEATED = 16
"""How many of the last objects are recognised if an iterator yields them again."""
_FEW_ITEMS = 50


def steady(iterables: Sequence[Iterable[Any]]) -> list[Iterable[Any]]:
    """Return iterables whose items do not change when later ones are read.

    A generator can yield one list again and again, and change it in between. Its items are therefore copied.
    """
    return [items if isinstance(items, Sized | itertools.repeat) else _Copies().of(iter(items)) for items in iterables]


class _Copies:
    """Copies items. An object that occurs again and has not changed gets the same copy, so that it is sent once."""

    def __init__(self) -> None:
        self._last: OrderedDict[int, tuple[Any, Any]] = OrderedDict()

    def of(self, items: Iterator[Any]) -> Iterator[Any]:
        for item in items:
            yield item if type(item) in IMMUTABLE else self._copy(item)

    def _copy(self, value: Any) -> Any:
        if type(value) in IMMUTABLE or type(value) is CallFuture:
            return value
        if type(value) is tuple and len(value) <= _FEW_ITEMS:  # Such as `(table, i)`.
            return tuple(map(self._copy, value))
        if futures_in((value,)):
            return value.copy() if type(value) in (list, dict, set) else value
        if (known := self._last.get(id(value))) is not None:
            now = fingerprint(value)
            if not now.unknown and now.digest == fingerprint(known[1]).digest:
                self._last.move_to_end(id(value))
                return known[1]
        copy = copied(value, SubmittedMemo())
        self._last[id(value)] = value, copy  # The original, so that no other object gets its id.
        if len(self._last) > _REPEATED:
            self._last.popitem(last=False)
        return copy
