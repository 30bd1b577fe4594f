"""Values that nothing modifies, and of which each call of a loop gets a copy. They are examined only once for this."""

from __future__ import annotations

import gc
import sys
from collections.abc import Callable
from functools import partial
from itertools import compress
from logging import Logger
from types import BuiltinFunctionType, FunctionType, MethodType, ModuleType
from typing import Any

from .class_rules import package_of, rules_of
from .copying import IMMUTABLE, Memo, are_immutable, is_handle_class
from .handles import has_finalizer, is_resource_class

_CONTAINERS = frozenset((dict, list, set))
_WITHOUT_PARTS = IMMUTABLE - {FunctionType, BuiltinFunctionType}


class Originals:
    """Examines some values, which must not change afterwards.

    Args:
        shared: A function whose variables the calls may share.

    Attributes:
        are_separable: Whether `copied` separates them as well as unpickling does. It shares closures, built-in
            methods such as `[].append`, and objects that release something when they are deleted.
        have_own_loading: Whether a copy runs code of a class that may take any time, such as that of a model.
        object_count: The number of their parts that `copied` takes apart one by one.
    """

    def __init__(self, values: list[Any], shared: object = None) -> None:
        self.are_separable = True
        self.have_own_loading = False
        self.object_count = 0
        self._makers: dict[int, Callable[[Memo], Any]] = {}
        """What copies each container of plain data, by its address. Those of its parts come before it."""
        seen = {id(shared): shared}
        todo = list(values)
        while todo:
            value = todo.pop()
            if id(value) not in seen:
                seen[id(value)] = value
                parts = self._parts_of(value)
                kinds = set(map(type, parts)) - _WITHOUT_PARTS
                todo += compress(parts, map(kinds.__contains__, map(type, parts)))
        for value in reversed(seen.values()):
            if (maker := self._maker_of(value)) is not None:
                self._makers[id(value)] = maker

    def _maker_of(self, value: Any) -> Callable[[Memo], Any] | None:
        """Return what copies a value whose parts are constants or have makers. None: it has other parts."""
        kind = type(value)
        # `vars` would give it an empty `__dict__`, which changes its cache key.
        if kind is partial and type(value.func) is FunctionType and not value.__reduce__()[2][3]:
            parts = [part for part in (*value.args, value.keywords) if type(part) not in IMMUTABLE]
            return partial(_new_partial, value) if all(id(part) in self._makers for part in parts) else None
        if kind not in _CONTAINERS or (kind is not list and not _are_constants(value)):
            return None
        places = {}
        if kind is not set and not _are_constants(value.values() if kind is dict else value):
            pairs = value.items() if kind is dict else enumerate(value)
            places = {place: id(part) for place, part in pairs if not _are_constants((part,))}
        if not all(map(self._makers.__contains__, places.values())):
            return None
        return partial(_new_container, value, tuple(places.items()))

    def _parts_of(self, value: Any) -> list[Any]:
        kind = type(value)
        if kind in _CONTAINERS or kind is tuple:
            parts = gc.get_referents(value)
            return gc.get_referents(*parts) if set(map(type, parts)) == {tuple} else parts
        if kind is MethodType:
            return [value.__self__]
        if kind is FunctionType:
            self.are_separable &= value.__closure__ is None
        elif kind is BuiltinFunctionType:
            self.are_separable &= isinstance(value.__self__, ModuleType | type | None)
        elif is_resource_class(kind) or has_finalizer(value):
            self.are_separable = False
        elif not is_opaque(kind):
            self.have_own_loading |= _has_own_loading(kind)
            self.object_count += 1
            return gc.get_referents(value)
        return []

    def begin_copy(self, memo: Memo) -> None:
        """Copy their plain data into a memo. Searching it again would take ten times as long."""
        for address, make in self._makers.items():
            memo[address] = make(memo)


def _are_constants(values: Any) -> bool:
    """Whether the values are immutable, or all are rows of immutable values."""
    kinds = set(map(type, values))
    return kinds <= IMMUTABLE or (kinds == {tuple} and are_immutable(gc.get_referents(*values)))


def _new_container(original: Any, places: tuple[tuple[Any, int], ...], memo: Memo) -> Any:
    made = original.copy()
    for place, address in places:
        made[place] = memo[address]
    return made


def _new_partial(original: partial[Any], memo: Memo) -> partial[Any]:
    args = map(memo.get, map(id, original.args), original.args)
    return partial(original.func, *args, **memo[id(original.keywords)])


def is_opaque(kind: type) -> bool:
    """Whether the objects of a class are not copied, or by the rules of their library."""
    return issubclass(kind, type | ModuleType | Logger) or is_handle_class(kind) or rules_of(kind).copy is not None


def _has_own_loading(kind: Any) -> bool:
    is_reduced = kind.__reduce__ is not object.__reduce__ or kind.__reduce_ex__ is not object.__reduce_ex__
    return (is_reduced or hasattr(kind, "__setstate__")) and package_of(kind) not in sys.stdlib_module_names
