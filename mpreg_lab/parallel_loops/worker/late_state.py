"""Checks the state that the work creates on its first use, and that the check of the variables therefore lacks.

Each node would create its own. With a seeded generator, all of them would then draw the same numbers.
"""

from __future__ import annotations

import gc
import importlib.util
import sys
from collections import deque
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from enum import Enum
from functools import partial
from types import BuiltinMethodType, FunctionType, MethodType, ModuleType, SimpleNamespace
from typing import Any

from mpreg_lab.engine.calling.change_check import ChangeCheck
from mpreg_lab.support.patches import Patch, Patches
from mpreg_lab.values.comparing.walk import walk
from mpreg_lab.values.copies.reducers import is_generator_class, library_generators
from mpreg_lab.values.inspection.bytecode import mentions
from mpreg_lab.values.inspection.libraries import is_library, module_of

_VALUES = (type(None), int, float, str, bytes, tuple, frozenset)
_HOLDERS = (list, tuple, dict, deque, SimpleNamespace, partial, MethodType, BuiltinMethodType)


class LateState:
    """The modules that the work imports itself, and the values of its memoized functions and cached properties.

    Attributes:
        cached_objects: The objects in these values that can change, by their addresses, each with its function's name.
    """

    def __init__(self, check: ChangeCheck) -> None:
        self._check = check
        self._of_modules: list[ChangeCheck] = []
        self._imports = _missing_imports(check)
        self._misses: dict[int, int] = {}
        self._held = ExitStack()
        self.cached_objects: dict[int, tuple[str, Any]] = {}

    @contextmanager
    def watching(self) -> Iterator[None]:
        """In this context, note the state of each of these modules directly after its import."""
        with self._held:
            self._wait_for(list(self._imports))
            yield

    def _wait_for(self, modules: Iterable[str]) -> None:
        for name in modules:
            on_import = Patches({name: partial(self._note_module, name)})
            self._held.callback(on_import.release, self)
            on_import.hold(self)

    def _note_module(self, name: str, module: ModuleType) -> Iterable[Patch]:
        taken = self._imports.pop(name, None)
        if taken is None or is_library(name):
            return ()
        values = {f"{name}.{each}": vars(module).get(each, module) for each in sorted(taken)}
        check = ChangeCheck(values, process=False, is_strict=True)
        self._of_modules.append(check)
        further = _missing_imports(check)
        for other, names in further.items():
            self._imports.setdefault(other, set()).update(names)
        self._wait_for(further)
        return ()

    def changes(self) -> list[tuple[str, str]]:
        """Return the names and kinds, as in `BatchResult.changed`."""
        found: list[tuple[str, str]] = [
            (each.name, each.kind) for check in self._of_modules for each in check.changes()
        ]
        for check in (self._check, *self._of_modules):
            for name, values in self._cached(check):
                if _has_generator(values):
                    found.append((name, "kept generator"))
                kept = {address: entry for address, entry in self.cached_objects.items() if entry[0] != name}
                self.cached_objects = kept | {id(each): (name, each) for each in _changeable_in(values)}
        return found

    def _cached(self, check: ChangeCheck) -> Iterator[tuple[str, list[Any]]]:
        for address, function in check.memoized.items():
            misses = function.cache_info().misses
            if misses != self._misses.get(address, 0):
                self._misses[address] = misses
                # Only the garbage collector can list the contents of such a cache.
                parts = gc.get_referents(function)
                values = [part for part in parts if part is not vars(function) and part is not function.__wrapped__]
                yield getattr(function, "__qualname__", "a memoized function"), values
        for name, by_owner in check.cached_properties.items():
            yield name, list(by_owner.values())


def _missing_imports(check: ChangeCheck) -> dict[str, set[str]]:
    """Return the modules that the user's code has yet to import, with the names that it takes. "*" stands for all."""
    found: dict[str, set[str]] = {}
    for function in check.own_functions:
        for level, relative, taken in mentions(function.__code__).imports:
            with suppress(ImportError):  # The work gets this error too.
                name = importlib.util.resolve_name("." * level + relative, function.__globals__.get("__package__"))
                found.setdefault(name, set()).update(taken or "*")
                found |= {f"{name}.{each}": {"*"} for each in taken}  # It can be a submodule.
    return {name: taken for name, taken in found.items() if name not in sys.modules and not is_library(name)}


def _has_generator(values: list[Any]) -> bool:
    """Search containers and the user's objects. The model of a library often keeps a generator that it does not use."""
    closed = set(map(id, library_generators().values()))
    levels = walk(values, lambda kind: _is_generator(kind) or _is_searched(kind), _searched_parts, closed)
    return any(any(map(_is_generator, set(map(type, level)))) for level in levels)


def _changeable_in(values: list[Any]) -> Iterable[Any]:
    """Return the objects in some values for which it matters whether code has them or a copy."""
    levels = walk(values, lambda kind: _can_change(kind) or issubclass(kind, tuple), _searched_parts)
    return [each for level in levels for each in level if not isinstance(each, tuple)]


def _searched_parts(level: list[Any]) -> list[Any]:
    searched = set(filter(_is_searched, set(map(type, level))))
    return gc.get_referents(*(each for each in level if type(each) in searched))


def _is_generator(kind: type) -> bool:
    return hasattr(kind, "bit_generator") or is_generator_class(kind)


def _can_change(kind: Any) -> bool:
    """Whether the objects of a class are neither code, nor values that their content identifies."""
    is_code = kind is object or issubclass(kind, type | ModuleType | FunctionType | Enum)
    if is_code or issubclass(kind, _VALUES):
        return False
    # A class of the user often has a hash of its name or number, and other attributes that change.
    is_open = kind.__setattr__ is object.__setattr__ and not is_library(module_of(kind))
    return is_open or kind.__hash__ in (None, object.__hash__)


def _is_searched(kind: type) -> bool:
    return issubclass(kind, _HOLDERS) or not (is_library(module_of(kind)) or issubclass(kind, type | ModuleType))
