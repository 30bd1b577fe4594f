"""NumPy. Its pickles lose the file of a memory map, the byte order of dates, and the attributes of subclasses."""

from __future__ import annotations

import copyreg
import gc
import mmap
import os
import sys
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from contextvars import Context
from functools import cache, partial
from pathlib import Path
from typing import Any
from weakref import WeakKeyDictionary, WeakValueDictionary, getweakrefcount

from mpreg_lab.system.mappings import is_mapped_at
from mpreg_lab.values.comparing.snapshots import LEAVES
from mpreg_lab.values.copies.class_rules import Outline, Rules, package_of
from mpreg_lab.values.copies.copying import (
    ONE_PLACE,
    Memo,
    SubmittedMemo,
    are_constant,
    copied,
    copy_item,
    copy_object,
    share,
)
from mpreg_lab.values.copies.handles import is_mapped, is_packed_for_later, owner_of, reduce_resource
from mpreg_lab.values.copies.reducers import PICKLING, attributes_of, overrides, set_attributes
from mpreg_lab.values.inspection.libraries import changed_options
from mpreg_lab.values.mappings import place_of, writable
from mpreg_lab.values.shared_memory import SHARED_BYTES, written

_SAMPLE = 16
_INLINE_BYTES = 512
"""A smaller array becomes part of the pickle. A buffer of its own takes three times as long to send and to load."""


def rules_for(kind: type) -> Rules | None:
    """Return the rules for arrays, their subclasses and scalars."""
    numpy, is_own = sys.modules["numpy"], package_of(kind) == "numpy"
    is_flat = _has_no_objects if is_own else Rules().is_flat
    if any(base.__module__ == "numpy.random._generator" for base in kind.__mro__):
        return Rules(is_flat=is_flat, is_reliable=is_own, generator_state=lambda each: each.bit_generator.state)
    if is_own and kind.__name__ == "Generator" and numpy.__version__.startswith("1."):
        # Its pickle contains only the state of its bit generator, which is then not seen as an object.
        return Rules(generator_state=lambda generator: generator.bit_generator.state, is_reliable=True)
    if not issubclass(kind, numpy.ndarray):
        is_constant = issubclass(kind, numpy.generic) and not issubclass(kind, numpy.void)
        copy, is_container = share if is_constant else None, hasattr(kind, "__len__")
        if kind.__name__ == "VoidDType":
            return Rules(copy=_copy_fields, is_flat=is_flat, is_container=is_container, is_reliable=True)
        if not is_own:
            return None
        reduce = _reduce_number if kind in (numpy.float64, numpy.float32, numpy.int64, numpy.int32) else None
        return Rules(reduce=reduce, copy=copy, is_flat=is_flat, is_container=is_container, is_reliable=True)
    masked = next((base for base in kind.__mro__ if base.__name__ == "MaskedArray"), None)
    has_own_pickling = overrides(kind, masked or numpy.ndarray, PICKLING) or kind in copyreg.dispatch_table
    return Rules(
        reduce=None if has_own_pickling else _reduce_array,
        copy=_copy_array,
        is_sole_owner=_owns_memory,
        lasting=_masked_contents if kind is masked else None,
        size=_size,
        is_flat=is_flat,
        is_container=is_own,
        loses_attributes=not has_own_pickling,
        is_reliable=is_own,
        outline=_outline if kind is numpy.ndarray else None,
        is_mapped=lambda array: not has_own_pickling and _has_no_objects(array),
    )


def _outline(array: Any) -> Outline | None:
    if array.dtype.kind not in "biufcSU" or not array.flags.forc:
        return None
    address = array.ctypes.data
    memory = range(address, address + array.nbytes)
    state = memory, array.dtype, array.shape, array.strides, array.flags.writeable
    return Outline(state, (), memory, lambda: array.ravel("K").view("u1"))


@cache
def leaves() -> frozenset[type]:
    """Return `LEAVES` with NumPy's numbers, which have no parts either. Loops often collect thousands of them."""
    return LEAVES.union([sys.modules["numpy"].dtype(code).type for code in "?bhilqBHILQefdFD"])


def _has_no_objects(value: Any) -> bool:
    return not getattr(getattr(value, "dtype", None), "hasobject", True)


def _size(array: Any, of_items: Callable[[Collection[Any]], int]) -> int:
    items = array.flat[:: max(1, array.size // _SAMPLE)].tolist() if array.dtype.kind == "O" else ()
    return int(array.nbytes + of_items(items) * array.size // max(1, len(items)))


def _reduce_number(number: Any) -> Any:
    """NumPy's own way imports a module for each number, and loops collect many thousands of them."""
    item = float(number) if number.dtype.kind == "f" else int(number)
    # A conversion can change the bits of a NaN.
    return (type(number), (item,)) if item == item else NotImplemented


def _reduce_array(array: Any) -> Any:
    """Keep the file of a memory map, the byte order, and the attributes of subclasses. The result is writable."""
    numpy = sys.modules["numpy"]
    kind = type(array)
    base = array.base
    # These tests spare the rows of an array, and unpickled arrays, the search for a file.
    is_in_memory = base is None or type(base) is bytearray or (type(base) is numpy.ndarray and base.base is None)
    if not is_in_memory and kind in (numpy.ndarray, numpy.memmap) and (mapped := _reduce_mapped(array)):
        return mapped
    is_small = kind is numpy.ndarray and 0 < array.nbytes <= _INLINE_BYTES and array.dtype.kind in "biufc"
    if is_small and (array.ndim == 1 or array.flags.c_contiguous):
        return kind, (array.shape, array.dtype, bytearray(array.tobytes()))
    if kind is not numpy.ndarray:
        attributes = ({}, {}) if kind is numpy.memmap else attributes_of(array)
        return array_as, (numpy.ndarray.view(array, numpy.ndarray), kind), attributes, None, None, set_attributes
    # NumPy would also copy times into the pickle itself, which is then searched for NaN and for names.
    if array.dtype.kind in "mM" and (array.nbytes >= _LARGE or not array.dtype.isnative):
        return array_as, (array.view("i8"), array.dtype)
    return (array if array.flags.writeable and array.flags.forc else array.copy(order="K")).__reduce_ex__(5)


def array_as(array: Any, kind: Any) -> Any:
    """Return a view of an array with another class or dtype."""
    return array.view(kind)


def _copy_array(value: Any, memo: Memo) -> Any:
    if type(value) is not sys.modules["numpy"].ndarray:
        return value if is_mapped(value) else copy_object(value, memo)
    if value.base is not None and is_mapped(value):
        return value
    dtype = value.dtype
    if dtype.hasobject or dtype.names:
        # The names of the fields can be changed, and belong to the dtype.
        made = memo[id(value)] = value.copy(order="K").view(copied(dtype)) if dtype.names else value.copy(order="K")
        _copy_objects(made, memo)
        return made
    if value.nbytes < _LARGE or not value.flags.forc:
        return value.copy(order="K")
    if value.base is not None and place_of(_bytes_of(value)) is not None:  # It is the copy of submitted calls.
        return value if type(memo) is SubmittedMemo else _like(value, writable([_bytes_of(value)])[0])
    if type(memo) is not SubmittedMemo:
        return value.copy(order="K")
    known = _submitted.get(id(value))
    if known is None or not _same_content(known, value):
        known = _submitted[id(value)] = value.copy(order="K")
    elif known.base is None and known.nbytes >= SHARED_BYTES:
        with suppress(OSError):  # From the second call on, steps and other processes map the copy.
            known = _submitted[id(value)] = _like(known, written([_bytes_of(known)]).read())
    return known


def _copy_fields(dtype: Any, memo: Memo) -> Any:
    """Copy a structured dtype. Rebuilding it would be most of the time for copying a tree of scikit-learn."""
    if dtype.names and dtype.metadata is None:
        fields = [field[0] for field in dtype.fields.values()]
        if all(field.kind in "biufc" and field.metadata is None for field in fields):
            return dtype.newbyteorder("|")  # It keeps the order, and returns a new object.
    return copy_object(dtype, memo)


def _bytes_of(array: Any) -> memoryview:
    return memoryview(array.ravel("K").view("u1"))


def _like(array: Any, content: bytearray | memoryview) -> Any:
    return sys.modules["numpy"].ndarray(array.shape, array.dtype, content, strides=array.strides)


def _copy_objects(array: Any, memo: Memo) -> None:
    """Replace the objects in a new array by their copies."""
    for name in array.dtype.names or ():
        _copy_objects(array[name], memo)
    if array.dtype.kind == "O" and not are_constant(array.ravel("K")):
        # The results of a ufunc for objects are stored as they are, even lists and arrays.
        sys.modules["numpy"].frompyfunc(partial(copy_item, memo), 1, 1)(array, out=array)


_LARGE = 1 << 18
_submitted: WeakValueDictionary[object, Any] = WeakValueDictionary()
"""The copies of large arrays in arguments of waiting calls, by the addresses of their originals."""


def _same_content(one: Any, other: Any) -> bool:
    if one.dtype != other.dtype or one.shape != other.shape or one.strides != other.strides:
        return False
    left, right = (array.ravel("K").view("u1") for array in (one, other))
    # In parts, because a comparison allocates memory.
    return all((left[i : i + _LARGE] == right[i : i + _LARGE]).all() for i in range(0, left.size, _LARGE))


def _masked_contents(array: Any) -> tuple[Any, ...]:
    """Reading the fill value of a masked array replaces None with the default."""
    return array.data, sys.modules["numpy"].ma.getmaskarray(array), array.view().fill_value


def _owns_memory(array: Any) -> bool:
    numpy = sys.modules["numpy"]
    if type(array) is not numpy.ndarray or array.dtype.names or not array.flags.writeable:
        return False
    if array.dtype.hasobject and not are_constant(array.ravel("K")):
        return False
    holder = array
    while type(holder) is numpy.ndarray:
        if holder.base is None:
            return bool(holder.flags.owndata)
        if sys.getrefcount(holder.base) > ONE_PLACE or getweakrefcount(holder.base):
            return False
        holder = holder.base
    return type(holder) is bytearray or (type(holder) is memoryview and _owns_bytes(holder))


def _owns_bytes(view: memoryview) -> bool:
    """Whether nothing else can reach the bytes behind a view. An unpickled array has such a view."""
    if type(view.obj) is not bytearray or sys.getrefcount(view.obj) > ONE_PLACE:
        return False
    # Views that are made from each other share one buffer, and so one reference to the bytes.
    buffers = gc.get_referents(view)
    return len(buffers) == 1 and sys.getrefcount(buffers[0]) <= ONE_PLACE + 1


# --- memory maps ----------------------------------------------------------------------------------------------------


def _reduce_mapped(array: Any) -> tuple[Any, ...] | None:
    """Pickle a `numpy.memmap`, or a view of one, as its place in its file. None if there is no such file."""
    numpy, whole = sys.modules["numpy"], array
    while whole is not None and not isinstance(owner_of(whole), mmap.mmap):
        whole = owner_of(whole)
    if not isinstance(whole, numpy.memmap) or whole.filename is None or whole.mode == "c" or not array.size:
        return None
    if is_packed_for_later():
        if array.flags.writeable:
            reduce_resource(array)  # Later steps may write to the file.
        return None
    try:
        found = Path(whole.filename).stat()
        if found.st_size != whole.base.size() or not _maps_file(whole, found):
            return None  # The file was replaced.
    except OSError, ValueError:
        return None
    offset = whole.offset + array.ctypes.data - whole.ctypes.data
    layout = array.shape, array.dtype, offset, array.strides
    return mapped_array, (str(whole.filename), found.st_ino, array.flags.writeable, type(array), layout)


_checked_maps: WeakKeyDictionary[mmap.mmap, tuple[int, int]] = WeakKeyDictionary()
"""The file that each map is known to show. A loop can send thousands of its views."""


def _maps_file(whole: Any, found: os.stat_result) -> bool:
    identity = found.st_dev, found.st_ino
    if whole.base not in _checked_maps and is_mapped_at(whole.ctypes.data, str(whole.filename)):
        _checked_maps[whole.base] = identity
    return _checked_maps.get(whole.base) == identity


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


# --- settings -------------------------------------------------------------------------------------------------------


def settings() -> dict[str, Mapping[str, Any]]:
    """Return the settings in the current context variables that differ from their defaults, by their kinds."""
    numpy = sys.modules["numpy"]
    readers = ("numpy errors", numpy.geterr), ("numpy printing", numpy.get_printoptions)
    return {name: changed_options(read(), _defaults(read)) for name, read in readers}


def use_settings(wanted: Mapping[str, Mapping[str, Any]]) -> None:
    """Apply the result of `settings` to the current context variables."""
    numpy = sys.modules["numpy"]
    for name, use in (("numpy errors", numpy.seterr), ("numpy printing", numpy.set_printoptions)):
        if name in wanted:
            use(**wanted[name])


@cache
def _defaults(read: Callable[[], Mapping[str, Any]]) -> Mapping[str, Any]:
    return Context().run(read)
