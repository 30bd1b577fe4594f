"""The latest version of a function that travels with its steps, such as the wrapped function of an `apply`."""

from __future__ import annotations

import sys
from contextlib import suppress
from functools import cache, partial
from types import FunctionType
from typing import Any

from .wrappers import contents_of

_FUNCTIONS = (FunctionType, type(cache(len)))


def latest_version(function: Any, *, is_wrapped: bool = False) -> Any:
    """Return a callable with the latest definitions of the functions in it. The same object if there are no others.

    Args:
        is_wrapped: Whether it only travels because of a wrapper. By itself, it would use the latest variables.
    """
    if type(function) is partial:
        return _latest_partial(function)
    if contents_of(function) and hasattr(type(function), "load"):  # Its large values are packed.
        loaded = function.load()
        latest = latest_version(loaded)
        return function if latest is loaded else latest
    if type(function) not in _FUNCTIONS:
        return function
    named = _namesake(function)
    if named is None:
        return _with_latest_helpers(function)
    is_redefined = _layers(named)[-1].__code__ is not _layers(function)[-1].__code__
    if is_redefined or (is_wrapped and hasattr(function, "__wrapped__")):
        return named
    if is_wrapped and function.__globals__ is not named.__globals__:
        return _with_variables(function, named.__globals__)  # A `def` in a loop has other defaults each time.
    return function


def _latest_partial(function: partial[Any]) -> partial[Any]:
    inner = contents_of(function)[0]
    latest = latest_version(inner, is_wrapped=True)
    if latest is inner:
        return function
    if inner is function.func:
        new = partial(latest, *function.args, **function.keywords)
    else:
        new = partial(function.func, latest, *function.args[1:], **function.keywords)
    vars(new).update(vars(function))
    return new


def _namesake(function: Any) -> Any:
    """Return what the last `def` with the name of a function has defined. None: there is none."""
    old = _layers(function)
    defined = old[-1] if _is_local(function) else function
    named: Any = getattr(sys.modules.get(defined.__module__), "__dict__", {}).get(_name_of(defined))
    if type(named) not in _FUNCTIONS or _name_of(named) != _name_of(function):
        return None
    new = _layers(named)
    if _is_local(function) and _name_of(new[-1]) != _name_of(defined):
        return None
    if type(old[-1]) is not FunctionType or type(new[-1]) is not FunctionType:
        return None
    # `patient = retry(fetch)` has the name of `fetch`, and must not lose its decorator.
    return named if len(new) >= len(old) else None


def _layers(function: Any) -> list[Any]:
    """Return a function, and those that it decorates."""
    layers = [function]
    while type(inner := _decorated_by(layers[-1])) in _FUNCTIONS and inner not in layers:
        layers.append(inner)
    return layers


def _decorated_by(function: Any) -> Any:
    """Without `functools.wraps`, that is the only function in the closure."""
    if hasattr(function, "__wrapped__") or not _is_local(function):
        return getattr(function, "__wrapped__", None)
    values = []
    for cell in function.__closure__ or ():
        with suppress(ValueError):  # It is empty.
            values.append(cell.cell_contents)
    functions = [value for value in values if type(value) in _FUNCTIONS and value is not function]
    return functions[0] if len(functions) == 1 else None


def _is_local(function: Any) -> bool:
    return "<locals>" in _name_of(function)


def _name_of(function: Any) -> str:
    return getattr(function, "__qualname__", "")


def _with_latest_helpers(function: Any) -> Any:
    """Let the copy of a lambda call the latest functions. Its other variables stay: a loop may have set them."""
    if type(function) is not FunctionType or "__spec__" in function.__globals__:  # It has the variables of a module.
        return function
    variables = function.__globals__
    helpers = {
        name: latest_version(value, is_wrapped=True)
        for name, value in variables.items()
        if type(value) in _FUNCTIONS and _namesake(value) is not None
    }
    if all(variables[name] is helper for name, helper in helpers.items()):
        return function
    return _with_variables(function, variables | helpers)


def _with_variables(function: FunctionType, variables: dict[str, Any]) -> FunctionType:
    new = FunctionType(function.__code__, variables, function.__name__, function.__defaults__, function.__closure__)
    new.__kwdefaults__ = function.__kwdefaults__
    vars(new).update(vars(function))
    return new
