"""Estimate how much memory a value occupies, without visiting all of it."""

from __future__ import annotations

import gc
import sys
from collections.abc import Collection
from functools import partial
from itertools import islice
from types import BuiltinFunctionType, FunctionType, ModuleType
from typing import Any

from mpreg_lab.types import SCALARS

from .class_rules import rules_of

_FLAT = SCALARS | {complex, str, bytes, bytearray}
_SHARED = (type, ModuleType, FunctionType, BuiltinFunctionType)
_SAMPLE = 16
"""The number of items that stand for all items of a container."""
_MOST_VISITS = 400
_DEEPEST = 12


def estimated_bytes(value: Any) -> int:
    """Return the approximate size of a value and its parts. Takes at most about a millisecond."""
    if type(value) in _FLAT:
        return sys.getsizeof(value)
    if type(value) in (tuple, list) and len(value) <= _SAMPLE and SCALARS.issuperset(map(type, value)):
        return 64 + 40 * len(value)
    try:
        return _size(value, set(), _DEEPEST)
    except Exception:  # noqa: BLE001 - `__sizeof__` and `nbytes` are code of the value's class
        return 0


def _size(value: Any, seen: set[int], depth: int) -> int:
    kind = type(value)
    if kind in SCALARS:
        return 32
    if id(value) in seen:
        return 0
    seen.add(id(value))
    if kind in _FLAT:
        return sys.getsizeof(value)
    if kind is list or kind is tuple or kind is set or kind is frozenset:
        return sys.getsizeof(value) + _of_items(value, seen, depth)
    if kind is dict:
        return sys.getsizeof(value) + _of_items(value, seen, depth) + _of_items(value.values(), seen, depth)
    if issubclass(kind, _SHARED):
        return 0
    of_items = partial(_of_items, seen=seen, depth=depth)
    if (size := rules_of(kind).size) is not None and (size_bytes := size(value, of_items)) is not None:
        return size_bytes
    if hasattr(kind, "nbytes") and (kind is memoryview or hasattr(kind, "__dlpack__")):  # an array of any library
        return int(value.nbytes)
    return sys.getsizeof(value) + of_items(gc.get_referents(value))


def _of_items(items: Collection[Any], seen: set[int], depth: int) -> int:
    count = len(items)
    if not count or not depth:
        return 0
    if len(seen) > _MOST_VISITS:
        sample = [next(iter(items))]
    elif count <= 4 * _SAMPLE:  # The items of small containers often differ in kind.
        sample = list(items)
    elif isinstance(items, (list, tuple)):
        sample = list(items[:: count // _SAMPLE])
    else:
        sample = list(islice(items, _SAMPLE))
    return sum([_size(item, seen, depth - 1) for item in sample]) * count // len(sample)
