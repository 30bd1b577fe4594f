"""Makes copies that never run a finalizer. What it would clean up, such as a folder, belongs to the original.

Python calls `__del__` at most once for each object. A new copy uses up that call while it has a class in which the
method does nothing. It then gets its own class back, and is freed as usual. Pickles name `new_without_destructor`.
"""

from __future__ import annotations

import ctypes
import gc
import sys
import weakref
from collections.abc import Callable
from types import FunctionType
from typing import Any

from mpreg_lab.values.inspection.libraries import is_library

_MAKE_COPIES = ("__reduce_ex__", "__reduce__", "__setstate__")


class _Inert:
    """Has the layout of the classes without slots or a built-in base."""

    def __del__(self) -> None:
        """Without this method, Python would not note the call."""


def has_destructor(kind: type) -> bool:
    """Whether a class has a `__del__` in Python. Others, such as that of io.StringIO, only release their own memory."""
    return type(getattr(kind, "__del__", None)) is FunctionType


def may_register_finalizer(kind: type) -> bool:
    """Whether the user's own way of pickling can pass a copy to `weakref.finalize`, as by calling the constructor."""
    members = [vars(base).copy() for base in kind.__mro__[:-1] if not is_library(base.__module__)]
    if not any(name in each for each in members for name in _MAKE_COPIES):
        return False
    methods = [member for each in members for member in each.values() if type(member) is FunctionType]
    return any("finalize" in method.__code__.co_names for method in methods)


def without_destructor(reduced: Any) -> Any:
    """Change a result of `__reduce_ex__`, so that the copy does not run `__del__`."""
    return reduced if isinstance(reduced, str) else (new_without_destructor, reduced[:2], *reduced[2:])


def new_without_destructor(make: Callable[..., Any], args: tuple[Any, ...]) -> Any:
    """Create a copy. Its `__del__` does not run even if the rest of the pickle cannot be loaded."""
    made = make(*args)
    alone = object()
    was_looked_up = not isinstance(make, type) and sys.getrefcount(made) > sys.getrefcount(alone)
    if has_destructor(type(made)) and not was_looked_up and not gc.is_finalized(made):
        _use_up_destructor(made)
    return made


def _use_up_destructor(value: Any) -> None:
    kind: Any = type(value)
    set_class = vars(object)["__class__"].__set__  # The class can have its own `__setattr__`.
    try:
        set_class(value, _Inert)
    except TypeError:  # A subclass has any layout, but its base can observe it.
        set_class(value, type(kind)(kind.__name__, (kind,), {"__slots__": (), "__del__": _Inert.__del__}))
    try:
        ctypes.PYFUNCTYPE(None, ctypes.py_object)(("PyObject_CallFinalizer", ctypes.pythonapi))(value)
    finally:
        set_class(value, kind)


def detach_finalizers(value: Any) -> None:
    """Cancel the calls that `weakref.finalize` has registered for a copy."""
    for reference in weakref.getweakrefs(value):
        if type(reference) is weakref.ref and type(reference.__callback__) is weakref.finalize:
            reference.__callback__.detach()
