"""Attributes that an object fills when they are read: `functools.cached_property`. Reading does not change a value.

Such an attribute can also have been assigned, or filled before the object was modified. So it is only left out of a
fingerprint if computing it again gives the same. That is only done if the code cannot have other effects.
"""

from __future__ import annotations

import builtins
import copy
import functools
import weakref
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from types import FunctionType, ModuleType
from typing import Any

from .bytecode import mentions
from .libraries import is_library, module_of

Read = Callable[[Any, Mapping[str, Any]], Any]
"""Returns the Fingerprint of a value in which some objects count only by the given names."""

_BUILTINS = frozenset(
    (
        *("abs", "all", "any", "bool", "dict", "enumerate", "float", "frozenset", "int", "len", "list", "max", "min"),
        *("range", "reversed", "round", "set", "sorted", "str", "sum", "tuple", "zip"),
    )
)
_METHODS = frozenset(
    (
        *("array", "asarray", "astype", "columns", "copy", "count", "cumsum", "dot", "exp", "fsum", "get", "groupby"),
        *("index", "items", "join", "keys", "log", "lower", "mean", "median", "pi", "prod", "shape", "size", "split"),
        *("sqrt", "std", "strip", "tolist", "unique", "upper", "values", "var"),
    )
)
"""With these attributes of plain data, arrays and tables, and of `_MODULES`, code only computes."""
_MODULES = frozenset(("math", "statistics", "numpy"))
_DATA = frozenset(("builtins", "collections", "datetime", "numpy", "pandas"))
_VIEW_BYTES, _MOST_BYTES, _MOST_VERDICTS = 200, 32 << 20, 1024

_has_getters = weakref.WeakKeyDictionary[type, bool]()
_verdicts: dict[tuple[Any, ...], bool] = {}
_are_kept = ContextVar("mpreg_keeps_lazy_attributes", default=False)
_left_out: set[str] = set()


def were_left_out() -> bool:
    """Whether any fingerprint of this process has left out an attribute."""
    return bool(_left_out)


@contextmanager
def keeping_lazy_attributes() -> Iterator[None]:
    """Let fingerprints include all attributes, as those of 0.2.0 do."""
    token = _are_kept.set(True)
    try:
        yield
    finally:
        _are_kept.reset(token)


def without_derived(value: Any, state: dict[str, Any], read: Read) -> dict[str, Any]:
    """Return the state of an object without the attributes that reading them would fill in the same way."""
    getters = _getters_of(type(value))
    if not getters or getters.keys().isdisjoint(state) or _are_kept.get():
        return state
    own = {name: item for name, item in state.items() if name not in getters}
    derived = {name for name in getters.keys() & state.keys() if _is_derived(value, own, name, state[name], read)}
    _left_out.update(derived)
    return {name: item for name, item in state.items() if name not in derived} if derived else state


def _getters_of(kind: type) -> dict[str, FunctionType]:
    if _has_getters.get(kind) is False:
        return {}
    members = {name: member for base in reversed(kind.__mro__) for name, member in vars(base).copy().items()}
    lazy = {name: each.func for name, each in members.items() if type(each) is functools.cached_property}
    found = {name: getter for name, getter in lazy.items() if type(getter) is FunctionType and not getter.__closure__}
    _has_getters[kind] = bool(found)  # The functions would keep their class alive.
    return found


def _is_derived(value: Any, own: dict[str, Any], name: str, filled: Any, read: Read) -> bool:
    kind = type(value)
    getter = _getters_of(kind)[name]
    try:
        if hasattr(kind, "__del__"):
            return False
        if _makes_view(getter, own):
            found, other = read(filled, {**own, "": value}), _with_state(kind, own)
            is_view = not found.unknown and found.size_bytes < _VIEW_BYTES
            return is_view and read(getter(other), {**own, "": other}).digest == found.digest
        if not _only_computes(kind, name, own, ()):
            return False
        data, found = read(own, {}), read(filled, {})
        if data.references or data.unknown or data.has_files or data.size_bytes > _MOST_BYTES or data.libraries - _DATA:
            return False
        key = *[each.__code__ for each in _getters_of(kind).values()], name, data.digest, found.digest
        if (verdict := _verdicts.get(key)) is None:
            if len(_verdicts) > _MOST_VERDICTS:
                _verdicts.clear()
            _verdicts[key] = False  # It stays so if the getter raises an exception.
            verdict = _verdicts[key] = read(getter(_with_state(kind, copy.deepcopy(own))), {}).digest == found.digest
    except Exception:  # noqa: BLE001 - runs code of the value's class; the attribute then counts
        return False
    return verdict


def _with_state(kind: type, state: dict[str, Any]) -> Any:
    made: Any = object.__new__(kind)
    vars(made).update(state)
    return made


def _makes_view(getter: FunctionType, own: dict[str, Any]) -> bool:
    """Whether a library only wraps the object or its attributes in a class of its own: `return EdgeView(self)`."""
    package, names = module_of(getter).partition(".")[0], mentions(getter.__code__)
    kinds = [getter.__globals__.get(name) for name in names.variables]
    are_own = all(isinstance(kind, type) and module_of(kind).partition(".")[0] == package for kind in kinds)
    return bool(kinds) and are_own and is_library(package) and names.names <= names.variables.keys() | own.keys()


def _only_computes(kind: type, name: str, own: dict[str, Any], callers: tuple[str, ...]) -> bool:
    """Whether a getter uses only the data of its object, and functions that are known to have no effects."""
    getters = _getters_of(kind)
    names, known = mentions(getters[name].__code__), getters[name].__globals__
    for variable in names.variables:
        found = known.get(variable, vars(builtins).get(variable))
        is_module = type(found) is ModuleType and found.__name__ in _MODULES
        if variable in names.assigned or not (is_module or (variable in _BUILTINS and variable not in known)):
            return False
    for attribute in names.names - own.keys():
        if attribute in getters:
            if attribute in callers or not _only_computes(kind, attribute, own, (*callers, name)):
                return False
        elif hasattr(kind, attribute) or attribute not in _METHODS | _BUILTINS | names.variables.keys():
            return False
    return not names.imports and not hasattr(kind, "__getattr__")
