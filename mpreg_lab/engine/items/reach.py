"""Finds the objects that two values share, as an optimizer shares the parameters of its model."""

from __future__ import annotations

import sys
from collections import deque
from collections.abc import Iterable
from contextlib import suppress
from enum import Enum
from types import BuiltinFunctionType, CodeType, FunctionType, GeneratorType, ModuleType
from typing import Any
from weakref import ProxyTypes

from mpreg_lab.cells.reading import kinds
from mpreg_lab.cells.reading.objects import is_array
from mpreg_lab.values.comparing.object_parts import all_parts_of, has_cells
from mpreg_lab.values.comparing.snapshots import LEAVES, addresses_of, plain_data
from mpreg_lab.values.comparing.walk import walk
from mpreg_lab.values.inspection.libraries import is_library, module_of

_CODE = (type, ModuleType, BuiltinFunctionType, CodeType, Enum)
_CALLING_ITERATORS = ("map", "filter", "callable_iterator", "starmap", "accumulate", "takewhile", "dropwhile")
_CONTAINERS = (list, dict, set, deque, bytearray)
_MANY = 100


class Reach:
    """The objects that can change, and that some values lead to.

    Attributes:
        addresses: Their addresses. An array also counts as the owner of its memory.
        generators: The generators among them, whose code runs when they are read.
        functions: The user's functions among them, and the `__next__` methods that are written in Python.
        identities: The addresses of those that equal only themselves, as far as code is likely to compare them.
        is_lazy: Whether there is a generator, or an iterator that is written in Python.
    """

    def __init__(self, values: Iterable[Any], *, is_deep: bool = True) -> None:
        self.addresses: set[int] = set()
        self.generators: list[Any] = []
        self.functions: list[FunctionType] = []
        self.identities: set[int] = set()
        self.is_lazy = False
        roots = list(values)
        for kind in [value for value in roots if isinstance(value, type) and not is_library(module_of(value))]:
            self.addresses.add(id(kind))
            roots += [part for name, part in vars(kind).copy().items() if is_deep and not name.startswith("__")]

        def visit_level(level: list[Any]) -> list[Any]:
            data = [value for value in level if not isinstance(value, _CODE)]
            return [part for value in data for part in self._visit(value, is_deep=is_deep)]

        # Even `isinstance` raises for a proxy whose object is gone.
        for _ in walk(roots, lambda kind: kind not in LEAVES and kind not in ProxyTypes, visit_level):
            pass

    def _visit(self, value: Any, *, is_deep: bool) -> list[Any]:
        kind = type(value)
        is_long = is_deep and kind in (list, dict) and len(value) >= _MANY
        if is_long and (data := plain_data(value)) is not None:  # Plain data is searched in bulk.
            self.addresses.update(addresses_of((value, *data.of_types(frozenset(_CONTAINERS)))))
            return []
        if kind is FunctionType:  # Its global variables count by their names.
            is_own = not is_library(value.__globals__.get("__name__"))
            if is_own:
                self.functions.append(value)
            return [value.__closure__, value.__defaults__, value.__kwdefaults__] if is_own and is_deep else []
        if is_array(value):
            self.addresses.add(id(value))
            if value.size and not is_array(value.base) and "torch" in sys.modules:  # A tensor can have this memory.
                self.addresses.add(value.__array_interface__["data"][0])
            cells = all_parts_of(value) if is_deep and has_cells(value) else []
            return [value.base, *cells] if is_array(value.base) else cells
        if kind is GeneratorType:
            self.generators.append(value)
            self.is_lazy |= not value.gi_code.co_qualname.startswith("DataFrame.")
        elif hasattr(kind, "__next__"):
            self.is_lazy |= type(kind.__next__) is FunctionType or kind.__name__ in _CALLING_ITERATORS
            if type(kind.__next__) is FunctionType:
                self.functions.append(kind.__next__)
        elif hasattr(kind, "untyped_storage"):
            with suppress(RuntimeError, ValueError):  # A sparse or lazy tensor has none.
                self.addresses.add(value.untyped_storage().data_ptr() or id(value))
        elif kind in (set, frozenset, dict):
            if not LEAVES.issuperset(map(type, value)):
                self.identities.update(map(id, filter(_is_found_by_identity, value)))
        elif has_identity(value):
            self.identities.add(id(value))
        package = kinds.package_of(value)
        # Tables copy their data when it is written to, and share an index that never changes.
        is_shared = package == "pandas" and not kinds.is_table(value) and hasattr(kind, "get_loc")
        if is_shared or (package == "numpy" and not kinds.is_generator(value)):
            return []
        if isinstance(value, _CONTAINERS) or hasattr(kind, "__next__") or _has_attributes(value):
            self.addresses.add(id(value))
        return all_parts_of(value) if is_deep and not kinds.is_table(value) else []


def _has_attributes(value: Any) -> bool:
    kind = type(value)
    return kind.__dictoffset__ != 0 or not is_library(module_of(kind)) or kinds.is_generator(value)


def has_identity(value: Any) -> bool:
    """Whether a value is an object of the user that is not equal to its copy. The member of an enum has no copies."""
    kind: Any = type(value)
    return kind.__eq__ is object.__eq__ and not issubclass(kind, Enum) and not is_library(module_of(kind))


def _is_found_by_identity(key: Any) -> bool:
    """Whether a set or a dict would not find the copy of a key. Code is sent by its name, or only once."""
    kind: Any = type(key)
    return kind.__eq__ is object.__eq__ and not callable(key) and not issubclass(kind, _CODE)
