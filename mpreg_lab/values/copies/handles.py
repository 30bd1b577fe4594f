"""Recognize objects that stand for something outside themselves, such as a file. A copy would not be equivalent."""

from __future__ import annotations

import mmap
import re
import weakref
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any, Literal

from mpreg_lab.values.inspection.libraries import is_library

from .finalizers import has_destructor, without_destructor

_kept_for: ContextVar[str | None] = ContextVar("mpreg_kept_for", default=None)
_MAPPED = re.compile(b"mapped_array")


@contextmanager
def packing_for(place: Literal["cache", "file"]) -> Iterator[None]:
    """Pack values that are loaded much later, when the things outside may have changed.

    Memory maps are packed with their items. For the cache, objects that need their original cannot be packed.
    """
    token = _kept_for.set(place)
    try:
        yield
    finally:
        _kept_for.reset(token)


def is_packed_for_later() -> bool:
    """Whether `packing_for` is in effect."""
    return _kept_for.get() is not None


def may_name_files(head: bytes | memoryview) -> bool:
    """Whether a pickle may contain a memory map without its items."""
    return _MAPPED.search(head) is not None


def reduce_resource(value: Any) -> Any:
    """Take apart an object so that only the original runs `__del__`. It cannot be packed for the cache."""
    if _kept_for.get() == "cache":
        raise TypeError("it stands for something outside itself")
    return without_destructor(value.__reduce_ex__(5)) if has_destructor(type(value)) else NotImplemented


def is_resource_class(kind: type) -> bool:
    """Whether objects of a class belong to something outside, or release it when they are deleted."""
    if _inherits(kind, "multiprocessing.managers", "BaseProxy"):
        return True
    if not has_destructor(kind):
        return False
    # The models of libraries such as XGBoost only release their memory. They define their pickles, and expect copies.
    owners = [base for base in kind.__mro__[:-1] if vars(base).keys() & {"__getstate__", "__reduce__", "__reduce_ex__"}]
    is_prepared = any(is_library(base.__module__) for base in owners)
    return not (is_prepared and is_library(kind.__del__.__module__))  # type: ignore[attr-defined]


def is_connection_class(kind: type) -> bool:
    """Whether objects of a class are the ends of a `multiprocessing.Pipe`."""
    return _inherits(kind, "multiprocessing.connection", "_ConnectionBase")


def _inherits(kind: type, module: str, name: str) -> bool:
    return any(base.__name__ == name and base.__module__ == module for base in kind.__mro__)


def has_finalizer(value: Any) -> bool:
    """Whether a function is called when the object is deleted, as for a TemporaryDirectory."""
    return bool(weakref.getweakrefcount(value)) and any(
        type(reference) is weakref.ref and type(reference.__callback__).__name__ in ("finalize", "Finalize")
        for reference in weakref.getweakrefs(value)
    )


def is_shared_ctypes(value: Any) -> bool:
    """Whether an object of ctypes is a `RawArray` or `RawValue` of multiprocessing."""
    return type(getattr(value, "_wrapper", None)).__module__ == "multiprocessing.heap"


def is_mapped(array: Any) -> bool:
    """Whether the items of an array are in a file or in memory that other processes can see."""
    while array is not None:
        user, array = array, owner_of(array)
        if isinstance(array, mmap.mmap):
            return getattr(user, "mode", None) != "c"
        if is_shared_ctypes(array):
            return True
    return False


def owner_of(view: Any) -> Any:
    """Return the object whose memory an array or a memoryview uses. None: it has its own."""
    return view.obj if type(view) is memoryview else getattr(view, "base", None)
