"""Weak references to any object. Python has none for lists, dicts, tuples and strings."""

from __future__ import annotations

import sys
import weakref
from typing import Any

from mpreg_lab import runtime


class Weak(weakref.ref[Any]):
    """A weak reference that cannot be mistaken for one of the user."""

    __slots__ = ()


class Watched:
    """Like `Weak`, but the object is released by the first `release_unused` at which nothing else refers to it."""

    __slots__ = ("__weakref__", "_value")

    def __init__(self, value: Any) -> None:
        self._value = value

    def __call__(self) -> Any:
        return self._value

    def references(self) -> int:
        """Return the reference count of the object. Versions of Python differ in what they add to it for this call."""
        return sys.getrefcount(self._value)


_ALONE = Watched([]).references()
_watched = weakref.WeakValueDictionary[int, Watched]()
"""By the id of the object. Two references to the same object would keep it alive."""
_lock = runtime.RLock()


def weak_reference(value: Any) -> Weak | Watched:
    """Return a function that returns an object, or None when nothing else refers to it any more."""
    if type(value).__weakrefoffset__:
        return Weak(value)
    with _lock:
        return _watched.setdefault(id(value), Watched(value))


def release_unused() -> None:
    """Release the objects that only a `Watched` refers to."""
    if not _watched:
        return
    with _lock:
        unused = [(key, each) for key, each in list(_watched.items()) if each.references() == _ALONE]
        values = [_watched.pop(key)() for key, _ in unused]
        for _, each in unused:
            each._value = None
    del values  # Without the lock, because this can run code of the user.
