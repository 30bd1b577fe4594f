"""Finds the user's function behind `functools.partial`, methods, joblib's wrappers and those of this package.

Names, warnings and the inspection for Dask concern that function. This package marks its own wrappers with `@wrapper`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from types import BuiltinMethodType, CodeType, FunctionType, MethodType, ModuleType
from typing import Any, TypeVar

from .attributes import attribute_of

W = TypeVar("W", bound=Callable[..., Any])

_MARK = "_wraps_user_function"
WRAPPER_CODE: set[CodeType] = set()
"""The code of the marked functions. Tracebacks leave their frames out."""
_OF_LIBRARIES = {
    ("joblib", "AsyncMemorizedFunc"): "func",
    ("joblib", "AsyncNotMemorizedFunc"): "func",
    ("joblib", "CallableObjectWrapper"): "_obj",
    ("joblib", "MemorizedFunc"): "func",
    ("joblib", "NotMemorizedFunc"): "func",
    ("sklearn", "_FuncWrapper"): "function",
}
"""The attribute that has the function, by package and class. No library is imported for this."""


def wrapper(definition: W) -> W:
    """Mark a function or class of this package as one that only calls a function of the user.

    A function takes that function as its first argument, and is used as `partial(marked, function, ...)`. Prefer this
    form, because copies and fingerprints look into a `partial`. The objects of a class have the attribute `wrapped`:
    a tuple of the function, and of the values that they pass to it.
    """
    setattr(definition, _MARK, True)
    if type(definition) is FunctionType:
        WRAPPER_CODE.add(definition.__code__)
    return definition


def user_function(function: Any) -> Any:
    """Return the callable inside all wrappers. For a method, this is the function of its class."""
    while type(function) is not FunctionType and (contents := contents_of(function)):
        function = contents[0]
    return function


def layers_of(function: Any) -> Iterator[Any]:
    """Yield a callable and those inside it. The last one is `user_function`."""
    yield function
    while contents := contents_of(function):
        function = contents[0]
        yield function


def owner_of(function: Any) -> Any:
    """Return the object of a method, also behind wrappers. None for other callables and for methods of classes."""
    methods = [layer for layer in layers_of(function) if type(layer) in (MethodType, BuiltinMethodType)]
    owner = methods[-1].__self__ if methods else None
    return None if issubclass(type(owner), type | ModuleType) else owner


def contents_of(function: Any) -> tuple[Any, ...]:
    """Return the callable that a wrapper calls, followed by the values that it passes. Empty: it is no wrapper."""
    kind = type(function)
    if issubclass(kind, partial):
        values = (*function.args, *function.keywords.values())
        if function.args and type(function.func) is FunctionType and _MARK in vars(function.func):
            return values
        return function.func, *values
    if kind is MethodType:
        return function.__func__, function.__self__
    if attribute_of(function, _MARK) is True and kind is not FunctionType and not issubclass(kind, type):
        return tuple(function.wrapped)
    package = str(kind.__module__).partition(".")[0]
    if (attribute := _OF_LIBRARIES.get((package, kind.__name__))) is None:
        return ()
    inner = attribute_of(function, attribute)
    return () if inner is None else (inner,)


def name_of(function: Any, default: str | None = None) -> str:
    """Return the name of the outermost layer of a callable that has one.

    Args:
        default: The result if none has a name. None: the name of the class of `user_function`.
    """
    for layer in layers_of(function):
        name = attribute_of(layer, "__name__")
        if isinstance(name, str) and name:
            return name
    return type(layer).__name__ if default is None else default


def parameter_names(function: Any, count: int) -> list[str]:
    """Return the names of the first positional arguments of a function in messages."""
    names: Sequence[str] = ()
    if type(function) is FunctionType:
        names = function.__code__.co_varnames[: function.__code__.co_argcount]
    return [f"argument `{names[i]}`" if i < len(names) else f"argument {i + 1}" for i in range(count)]
