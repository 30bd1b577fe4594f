"""What the digests of a call's values do not show: which of their places hold one object, or the same memory.

    def save(self):
        self.best = self.weights.copy()    # If `best` was `weights`, the digest of `self` stays the same.

Each call pays for this, so it only sees the outer objects. It does not enter those of libraries, which have caches.
"""

from __future__ import annotations

import sys
from collections import deque
from types import FunctionType, ModuleType, SimpleNamespace
from typing import Any

from mpreg_lab.cells.reading.objects import is_array
from mpreg_lab.values.comparing.object_parts import parts_of
from mpreg_lab.values.comparing.sharing import can_change, kinds_without_parts
from mpreg_lab.values.inspection.libraries import is_library, module_of

_MOST_OBJECTS = 200
_ENTERED = (dict, list, tuple, deque, SimpleNamespace)
_NOT_ENTERED = (type, FunctionType, ModuleType, set, frozenset)
"""Code has parts of its own, and a set has another order in each process."""


def outer_objects(values: list[Any]) -> list[Any]:
    """Return the objects with a state in some values, level by level, once for each place that holds them."""
    leaves = kinds_without_parts()
    found = [each for each in values if type(each) not in leaves]
    entered: set[int] = set()
    for each in found:
        if len(found) >= _MOST_OBJECTS:
            break
        kind = type(each)
        if id(each) in entered or issubclass(kind, _NOT_ENTERED):
            continue
        if issubclass(kind, _ENTERED) or not is_library(module_of(kind)):
            if kind is not tuple:  # Python shares equal tuples as it likes.
                entered.add(id(each))
            found += [part for _, part in parts_of(each, most=_MOST_OBJECTS - len(found), skipped=leaves)]
    return list(filter(can_change, found))


def aliases_in(objects: list[Any]) -> str:
    """Return a text that tells which of some objects are the same. Empty: none are."""
    first: dict[int, int] = {}
    positions = [first.setdefault(id(each), position) for position, each in enumerate(objects)]
    return "" if len(first) == len(objects) else str(positions)


def has_own_view(value: Any) -> bool:
    """Whether two arrays in a value have items in common, so that a change of one shows in the other."""
    by_owner: dict[int, list[Any]] = {}
    for array in filter(is_array, outer_objects([value])):
        if array.flags.writeable:
            by_owner.setdefault(id(array if array.base is None else array.base), []).append(array)
    for arrays in by_owner.values():
        largest = max(arrays, key=lambda each: each.size)
        if any(each is not largest and sys.modules["numpy"].shares_memory(each, largest) for each in arrays):
            return True
    return False
