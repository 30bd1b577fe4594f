"""Lets `cache_clear()` empty the copies of a function with `functools.cache` on the nodes.

The program's own function is usually empty all along, because only nodes call it, so its statistics show nothing. When
it is sent, it therefore gets an attribute that hides the method and counts the calls. Functions that the program has
not cleared keep their values, which can be models that load slowly.
"""

from __future__ import annotations

import functools
import sys
import weakref
from collections.abc import Iterable, Mapping
from inspect import getattr_static
from itertools import count
from typing import Any

_CACHED = functools._lru_cache_wrapper
_numbers = count(1)
_cleared: dict[str, int] = {}
"""The number of the latest call for each function, by its module and name."""


class _Clear:
    """The `cache_clear` of one function."""

    __slots__ = ("_function",)

    def __init__(self, function: Any) -> None:
        self._function = weakref.ref(function)

    def __call__(self) -> None:
        if (function := self._function()) is not None:
            _CACHED.cache_clear(function)
            _cleared[_name_of(function)] = next(_numbers)

    def __reduce__(self) -> tuple[Any, ...]:
        return getattr, (self._function(), "cache_clear")


def watch_clearing(function: Any) -> None:
    """Notice from now on when the program clears a function."""
    known = vars(function).get("cache_clear")
    # `functools.wraps` copies the attribute of an inner function.
    if known is None or (type(known) is _Clear and known._function() is not function):
        function.cache_clear = _Clear(function)


def read() -> dict[str, int]:
    """Return the state for `follow`."""
    return _cleared.copy()


def follow(wanted: Mapping[str, int], before: Mapping[str, int], received: Iterable[Any]) -> None:
    """Empty the functions that the program has cleared between two states, given those that have come as code."""
    names = {name for name, number in wanted.items() if before.get(name) != number}
    for function in (*received, *map(_imported, names)) if names else ():
        if type(function) is _CACHED and _name_of(function) in names:
            _CACHED.cache_clear(function)


def _name_of(function: Any) -> str:
    return f"{function.__module__}:{getattr(function, '__qualname__', '')}"


def _imported(name: str) -> Any:
    module, _, path = name.partition(":")
    found: Any = sys.modules.get(module)
    for attribute in path.split("."):
        found = getattr_static(found, attribute, None)
    return getattr(found, "__func__", found)
