"""Copies of functions that have values of their own: a closure, defaults or attributes. Global variables are shared."""

from __future__ import annotations

import functools
import gc
from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from types import BuiltinFunctionType, CellType, FunctionType, MethodType, MethodWrapperType, ModuleType
from typing import Any

from mpreg_lab.values.inspection.libraries import is_importable

CACHE_WRAPPER = functools._lru_cache_wrapper
FUNCTIONS = frozenset((FunctionType, BuiltinFunctionType, CACHE_WRAPPER))
_LINKS = FUNCTIONS | {CellType, MethodType, MethodWrapperType, functools.partial, tuple}
"""What leads from a function to its values, without being data that it could modify."""

FunctionState = tuple[dict[int, Any], tuple[Any, ...] | None, dict[str, Any] | None, dict[str, Any] | None]
"""The contents of the cells by their positions, the defaults, the defaults of keywords, and the attributes."""


def state_of(function: FunctionType) -> FunctionState:
    """Return the values that a function has, apart from its global variables."""
    contents = {}
    for position, cell in enumerate(function.__closure__ or ()):
        with suppress(ValueError):  # It is empty.
            contents[position] = cell.cell_contents
    return contents, function.__defaults__, function.__kwdefaults__, vars(function) or None


def reduce_function(function: FunctionType) -> tuple[Any, ...]:
    """Return what `__reduce__` would. Its first item refers to the function, and must not be copied."""

    def make() -> FunctionType:
        return _with_cells(function, tuple([CellType() for _ in function.__closure__ or ()]))

    return make, (), state_of(function), None, None, _set_state


def _with_cells(function: FunctionType, cells: tuple[CellType, ...]) -> FunctionType:
    made = FunctionType(function.__code__, function.__globals__, function.__name__, None, cells)
    made.__qualname__ = function.__qualname__
    made.__module__ = function.__module__
    made.__doc__ = function.__doc__
    # Deferred annotations can name something that does not exist.
    name = "__annotate__" if getattr(function, "__annotate__", None) else "__annotations__"
    setattr(made, name, getattr(function, name))
    return made


def _set_state(function: Any, state: FunctionState) -> None:
    contents, function.__defaults__, function.__kwdefaults__, attributes = state
    for position, value in contents.items():
        function.__closure__[position].cell_contents = value
    if attributes:
        vars(function).update(attributes)


def with_new_cache(wrapper: Any, function: Callable[..., Any]) -> Any:
    """Return a function with an empty cache like that of a wrapper of `functools.lru_cache`."""
    return functools.lru_cache(**wrapper.cache_parameters())(function)


def values_of(function: Any) -> tuple[Any, ...]:
    """Return the cells and other values that an object of FUNCTIONS has, unless it belongs to a module."""
    if type(function) is BuiltinFunctionType:
        owner = function.__self__
        return () if owner is None or issubclass(type(owner), (ModuleType, type)) else (owner,)
    if type(function) is CACHE_WRAPPER:
        return (function.__wrapped__,)
    named = *(function.__kwdefaults__ or {}).values(), *vars(function).copy().values()
    values = *(function.__closure__ or ()), *(function.__defaults__ or ()), *named
    return () if not values or is_importable(function) else values


def leading_to(is_copied: Callable[[int], bool], functions: Iterable[Any]) -> set[int]:
    """Return the addresses of the objects on all ways from some functions to a copied object, with both ends.

    No way leads through data. A callback must still write to an object of the program that happens to contain another
    argument, and reading all tables that a function can reach would take longer than its call.
    """
    holders: dict[int, list[int]] = defaultdict(list)
    seen: dict[int, Any] = {}
    todo = list(functions)
    ends = []
    while todo:
        value = todo.pop()
        kind = type(value)
        if id(value) in seen:
            continue
        seen[id(value)] = value
        if is_copied(id(value)):
            ends.append(id(value))
        elif kind in _LINKS:
            parts = values_of(value) if kind in FUNCTIONS else _parts_of_link(value)
            # A large tuple has few kinds of parts, and no Python code runs for each of them.
            if not _SCALARS.issuperset(map(type, parts)):
                for part in [part for part in parts if type(part) not in _SCALARS]:
                    holders[id(part)].append(id(value))
                    todo.append(part)
    found = set(ends)
    for address in ends:
        new = set(holders[address]) - found
        found |= new
        ends += new
    return found


def _parts_of_link(link: Any) -> Sequence[Any]:
    if type(link) is functools.partial:
        return link.func, *link.args, *link.keywords.values()
    return gc.get_referents(link)


_SCALARS = frozenset((type(None), bool, int, float, str, bytes, type, ModuleType))


def rebuilt(function: Any, copy: Callable[[Any], Any], memo: dict[int, Any]) -> Any:
    """Return the copy of an object of FUNCTIONS, with what `copy` returns for each of its values."""
    kind = type(function)
    if kind is BuiltinFunctionType:
        owner = copy(function.__self__)
        # An override, or an owner that is still incomplete, must not run here.
        for base in type(owner).__mro__:
            method: Any = vars(base).get(function.__name__)
            if type(method) is type(list.append) and method.__get__(function.__self__) == function:
                return method.__get__(owner)
        return function
    # The values can refer to the function, which then has a copy by the time that they have theirs.
    if kind is CACHE_WRAPPER:
        return memo.setdefault(id(function), with_new_cache(function, copy(function.__wrapped__)))
    made = _with_cells(function, tuple(map(copy, function.__closure__ or ())))
    if memo.setdefault(id(function), made) is made:
        made.__defaults__ = function.__defaults__ and tuple(map(copy, function.__defaults__))
        keywords = function.__kwdefaults__
        made.__kwdefaults__ = keywords and {name: copy(value) for name, value in keywords.items()}
        vars(made).update({name: copy(value) for name, value in vars(function).copy().items()})
    return memo[id(function)]


def has_own_function(method: MethodType) -> bool:
    """Whether the function of a method was bound to one object, and is no part of its class."""
    function = method.__func__
    owner = method.__self__
    kind = owner if isinstance(owner, type) else type(owner)
    return type(function) is FunctionType and not hasattr(kind, function.__name__)
