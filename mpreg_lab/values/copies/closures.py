"""Copies of functions that have values of their own: a closure, defaults or attributes. Global variables are shared."""

from __future__ import annotations

import operator
from collections.abc import Callable
from contextlib import suppress
from types import BuiltinFunctionType, CellType, FunctionType, MethodType
from typing import Any

from mpreg_lab.values.inspection.annotations import ARE_DEFERRED
from mpreg_lab.values.inspection.libraries import is_importable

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
    name = "__annotate__" if ARE_DEFERRED and getattr(function, "__annotate__", None) else "__annotations__"
    setattr(made, name, getattr(function, name))
    return made


def _set_state(function: Any, state: FunctionState) -> None:
    contents, function.__defaults__, function.__kwdefaults__, attributes = state
    for position, value in contents.items():
        function.__closure__[position].cell_contents = value
    if attributes:
        vars(function).update(attributes)


def bound_to_copies(function: Any, memo: dict[int, Any]) -> Callable[..., Any]:
    """Return a function or built-in method that has the copies in a memo where this one has their originals."""
    result: Callable[..., Any] = function

    def copy_of(value: Any) -> Any:
        return memo.get(id(value), value)

    if type(function) is BuiltinFunctionType:
        owner = copy_of(function.__self__)
        # An override, or an owner that is still incomplete, must not run here.
        for kind in type(owner).__mro__ if owner is not function.__self__ else ():
            method: Any = vars(kind).get(function.__name__)
            if type(method) is type(list.append) and method.__get__(function.__self__) == function:
                result = method.__get__(owner)
        return result
    if not (function.__closure__ or function.__defaults__ or function.__kwdefaults__):
        return result
    contents, defaults, keywords, attributes = state_of(function)
    values = [*contents.values(), *(defaults or ()), *(keywords or {}).values()]
    if all(map(operator.is_, map(copy_of, values), values)) or is_importable(function):
        return result
    cells = list(function.__closure__ or ())
    for position, value in contents.items():
        if copy_of(value) is not value:
            # Functions that have one variable in common must keep it so.
            cells[position] = memo.setdefault(id(cells[position]), CellType(copy_of(value)))
    made = _with_cells(function, tuple(cells))
    defaults = defaults and tuple(map(copy_of, defaults))
    keywords = keywords and {name: copy_of(value) for name, value in keywords.items()}
    _set_state(made, ({}, defaults, keywords, attributes))
    return made


def has_own_function(method: MethodType) -> bool:
    """Whether the function of a method was bound to one object, and is no part of its class."""
    function = method.__func__
    owner = method.__self__
    kind = owner if isinstance(owner, type) else type(owner)
    return type(function) is FunctionType and not hasattr(kind, function.__name__)
