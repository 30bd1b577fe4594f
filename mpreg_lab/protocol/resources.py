"""Recognize objects that stand for something outside themselves, such as a file. A copy would not be equivalent."""

from __future__ import annotations

import mmap
import sys
import weakref
from pathlib import Path
from types import FunctionType
from typing import Any

from .shared_memory import is_frame


def is_resource_class(kind: type) -> bool:
    """Whether objects of a class belong to something outside, or release it when they are deleted."""
    # Classes such as io.StringIO have a `__del__` too, which only releases their own memory.
    has_destructor = type(getattr(kind, "__del__", None)) is FunctionType
    return has_destructor or _inherits(kind, "multiprocessing.managers", "BaseProxy")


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
            return not is_frame(array) and getattr(user, "mode", None) != "c"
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
