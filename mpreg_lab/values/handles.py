"""Recognize objects that stand for something outside themselves, such as a file. A copy would not be equivalent."""

from __future__ import annotations

import mmap
import re
import sys
import weakref
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from pathlib import Path
from types import FunctionType
from typing import Any, Literal

from .libraries import is_library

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


def may_name_files(head: bytes | memoryview) -> bool:
    """Whether a pickle may contain a memory map without its items."""
    return _MAPPED.search(head) is not None


def reduce_resource(_: Any) -> Any:
    """Leave an object to pickle, unless it is packed for the cache."""
    if _kept_for.get() == "cache":
        raise TypeError("it stands for something outside itself")
    return NotImplemented


def is_resource_class(kind: type) -> bool:
    """Whether objects of a class belong to something outside, or release it when they are deleted."""
    if _inherits(kind, "multiprocessing.managers", "BaseProxy"):
        return True
    # Classes such as io.StringIO have a `__del__` too, which only releases their own memory.
    destructor = getattr(kind, "__del__", None)
    if type(destructor) is not FunctionType:
        return False
    # So do the models of libraries such as XGBoost. They define how they are pickled, and expect copies.
    owners = [base for base in kind.__mro__[:-1] if vars(base).keys() & {"__getstate__", "__reduce__", "__reduce_ex__"}]
    is_prepared = any(is_library(base.__module__) for base in owners)
    return not (is_prepared and is_library(destructor.__module__))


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
        user, array = array, _owner(array)
        if isinstance(array, mmap.mmap):
            return getattr(user, "mode", None) != "c"
        if is_shared_ctypes(array):
            return True
    return False


def _owner(view: Any) -> Any:
    return view.obj if type(view) is memoryview else getattr(view, "base", None)


def reduce_mapped(array: Any) -> tuple[Any, ...] | None:
    """Pickle a `numpy.memmap`, or a view of one, as its place in its file. None if there is no such file."""
    numpy, whole = sys.modules["numpy"], array
    while whole is not None and not isinstance(_owner(whole), mmap.mmap):
        whole = _owner(whole)
    if not isinstance(whole, numpy.memmap) or whole.filename is None or whole.mode == "c" or not array.size:
        return None
    if _kept_for.get() is not None:
        if array.flags.writeable:
            reduce_resource(array)  # Later steps may write to the file.
        return None
    try:
        found = Path(whole.filename).stat()
        if found.st_size != whole.base.size():
            return None  # The file was replaced.
    except (OSError, ValueError):
        return None
    offset = whole.offset + array.ctypes.data - whole.ctypes.data
    layout = array.shape, array.dtype, offset, array.strides
    return mapped_array, (str(whole.filename), found.st_ino, array.flags.writeable, type(array), layout)


def mapped_array(path: str, inode: int, writable: bool, kind: type, layout: tuple[Any, Any, int, Any]) -> Any:
    """Map a part of a file again."""
    numpy = sys.modules["numpy"]  # It was imported for the dtype.
    if not Path(path).exists() or Path(path).stat().st_ino != inode:
        raise FileNotFoundError(
            f"the file {path!r} of a memory-mapped array was deleted or replaced, or is on another machine. To send "
            "the items instead, use numpy.array(values)"
        )
    shape, dtype, offset, strides = layout
    whole = numpy.memmap(path, mode="r+" if writable else "r")
    array = numpy.ndarray(shape, dtype, whole, offset, strides).view(kind)
    if isinstance(array, numpy.memmap):
        vars(array).update(vars(whole), offset=offset)
    return array
