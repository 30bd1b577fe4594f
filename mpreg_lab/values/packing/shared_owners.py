"""Lets the methods of one object share it in another process, although each is pickled on its own and at its own time.

The sender gives the same token to all methods of one state of an object. The receiver binds a method to the object of
an earlier one with that token, if it still has one. What its calls have done to that object is kept.
"""

from __future__ import annotations

import weakref
from contextlib import suppress
from functools import partial
from types import BuiltinMethodType, FunctionType, MethodType, ModuleType
from typing import Any

_loaded: dict[str, list[weakref.ref[Any]]] = {}
"""The functions that this process has received, by token. Their users keep them alive."""


def shared_owner(function: Any) -> Any:
    """Return the object of a method, or a callable object itself, also behind `partial`. None: there is none."""
    while type(function) is partial:
        function = function.func
    owner = function.__self__ if type(function) in (MethodType, BuiltinMethodType) else function
    # Classes and modules exist once in a process anyway.
    return None if issubclass(type(owner), FunctionType | type | ModuleType) else owner


class WithSharedOwner:
    """Is unpickled as its function, whose object is that of the other functions with the same token."""

    def __init__(self, function: Any, token: str) -> None:
        self.function = function
        self.token = token

    def __reduce__(self) -> tuple[Any, ...]:
        return _shared, (self.function, self.token)


def _shared(function: Any, token: str) -> Any:
    for known, references in tuple(_loaded.items()):
        if all(reference() is None for reference in references):
            _loaded.pop(known, None)
    earlier = [each for reference in _loaded.get(token, ()) if (each := reference()) is not None]
    if earlier:
        function = _bound(function, shared_owner(earlier[0]))
    with suppress(TypeError):  # A callable object with `__slots__` has no weak references.
        _loaded[token] = [*map(weakref.ref, (*earlier, function))]
    return function


def _bound(function: Any, owner: Any) -> Any:
    """Return the same function for another object."""
    kind = type(function)
    if kind is partial:
        made = partial(_bound(function.func, owner), *function.args, **function.keywords)
        vars(made).update(vars(function))
        return made
    if kind is MethodType:
        return MethodType(function.__func__, owner)
    return getattr(owner, function.__name__) if kind is BuiltinMethodType else owner
