"""Values that nothing modifies, and of which each call of a loop gets a copy. They are examined only once for this."""

from __future__ import annotations

import gc
import sys
from itertools import compress, islice
from logging import Logger
from types import BuiltinFunctionType, FunctionType, MethodType, ModuleType
from typing import Any

from .class_rules import package_of, rules_of
from .copying import IMMUTABLE, Memo, are_immutable, is_handle_class
from .handles import has_finalizer, is_resource_class
from .sizes import estimated_bytes

_CONTAINERS = frozenset((dict, list, set))
_WITHOUT_PARTS = IMMUTABLE - {FunctionType, BuiltinFunctionType}
_MOST_PAIRS = 50
_MANY = 100
"""Searching a smaller container for mutable items takes no time."""
_REPEATED_BYTES = 4 << 10
"""A smaller value costs little if each item has its own."""


def repeated_in(first: tuple[Any, ...], second: tuple[Any, ...]) -> list[Any]:
    """Return the large values that the arguments of two calls have in common, such as the table in `(key, table)`."""
    found = []
    pairs = list(zip(first, second, strict=False))
    for one, other in islice(pairs, _MOST_PAIRS):
        if type(one) in IMMUTABLE or issubclass(type(one), type):
            continue
        if one is not other:
            if _is_opaque(type(one)):  # Slices of one table refer to it, but are copied without it.
                continue
            pairs += islice(zip(gc.get_referents(one), gc.get_referents(other), strict=False), _MOST_PAIRS)
        elif estimated_bytes(one) >= _REPEATED_BYTES:
            found.append(one)
    return found


class Originals:
    """Examines some values, which must not change afterwards.

    Args:
        shared: A function whose variables the calls may share.

    Attributes:
        are_separable: Whether `copied` separates them as well as unpickling does. It shares closures, built-in
            methods such as `[].append`, and objects that release something when they are deleted.
        have_own_loading: Whether a copy runs code of a class that may take any time, such as that of a model.
    """

    def __init__(self, values: list[Any], shared: object = None) -> None:
        self.are_separable = True
        self.have_own_loading = False
        self._flat: list[Any] = []
        seen = {id(shared): shared}
        todo = list(values)
        while todo:
            value = todo.pop()
            if id(value) not in seen:
                seen[id(value)] = value
                parts = self._parts_of(value)
                kinds = set(map(type, parts)) - _WITHOUT_PARTS
                todo += compress(parts, map(kinds.__contains__, map(type, parts)))

    def _parts_of(self, value: Any) -> list[Any]:
        kind = type(value)
        if kind in _CONTAINERS or kind is tuple:
            parts = gc.get_referents(value)
            if set(map(type, parts)) == {tuple} and are_immutable(inner := gc.get_referents(*parts)):
                parts = inner  # Rows of constants need no copies either.
            if kind is not tuple and len(value) >= _MANY and are_immutable(parts):
                self._flat.append(value)
            return parts
        if kind is MethodType:
            return [value.__self__]
        if kind is FunctionType:
            self.are_separable &= value.__closure__ is None
        elif kind is BuiltinFunctionType:
            self.are_separable &= isinstance(value.__self__, ModuleType | type | None)
        elif is_resource_class(kind) or has_finalizer(value):
            self.are_separable = False
        elif not _is_opaque(kind):
            self.have_own_loading |= _has_own_loading(kind)
            return gc.get_referents(value)
        return []

    def begin_copy(self, memo: Memo) -> None:
        """Copy their large containers of constants into a memo. Searching these again would take ten times as long."""
        for container in self._flat:
            memo[id(container)] = container.copy()


def _is_opaque(kind: type) -> bool:
    """Whether the objects of a class are not copied, or by the rules of their library."""
    return issubclass(kind, type | ModuleType | Logger) or is_handle_class(kind) or rules_of(kind).copy is not None


def _has_own_loading(kind: Any) -> bool:
    is_reduced = kind.__reduce__ is not object.__reduce__ or kind.__reduce_ex__ is not object.__reduce_ex__
    return (is_reduced or hasattr(kind, "__setstate__")) and package_of(kind) not in sys.stdlib_module_names
