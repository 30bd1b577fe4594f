"""Finds the array of which a result is a view, and makes the same view of the original in the notebook.

A node has a copy of an array, so a view of it arrives as a copy too. The node describes the view with a `Layout`. The
notebook uses that only if its array is laid out in the same way, and the new view has the data of the copy. With
another layout, it cannot even know whether Python would have made a view: `ravel` copies an array that has gaps.
"""

from __future__ import annotations

import array
import sys
from bisect import bisect_left
from collections.abc import Container, Iterable
from itertools import accumulate, product
from typing import Any, NamedTuple

from mpreg_lab.values.copies.class_rules import adapter, package_of
from mpreg_lab.values.copies.copying import ONE_PLACE
from mpreg_lab.values.inspection.libraries import imported

from .snapshots import CONTAINERS

_BUFFERS = (bytearray, array.array, memoryview)


class Layout(NamedTuple):
    """Where a view lies in the whole, in bytes. Cached iterations and the findings of steps store it.

    Attributes:
        block: The position of the whole among the arrays of a table. None: the whole is no part of a table.
    """

    whole_strides: tuple[int, ...]
    offset: int
    strides: tuple[int, ...]
    is_writable: bool = True
    block: int | None = None


class Span(NamedTuple):
    """The addresses of the first item of an array, of its lowest byte, and of the byte after its highest one."""

    address: int
    start: int
    end: int
    strides: tuple[int, ...]


class Memory:
    """The memory of the arrays, tensors, tables and buffers among some objects."""

    def __init__(self, objects: Iterable[Any]) -> None:
        self._wholes: list[tuple[Span, Any, int | None]] = []
        self._buffers: dict[int, Any] = {}
        for whole in objects:
            if type(whole) in CONTAINERS:
                continue
            if type(whole) in _BUFFERS:
                self._buffers[id(whole)] = whole
            blocks = _blocks_of(whole)
            for block, data in enumerate(blocks) if blocks else [(None, whole)]:
                if (span := span_of(data)) is not None:
                    self._wholes.append((span, whole, block))
        self._wholes.sort(key=lambda entry: entry[0].start)
        self._starts = [span.start for span, _, _ in self._wholes]
        self._ends = list(accumulate((span.end for span, _, _ in self._wholes), max))

    def __bool__(self) -> bool:
        return bool(self._wholes or self._buffers)

    def around(self, view: Any, without: Container[int] = ()) -> tuple[Any, Layout | None] | None:
        """Return the object whose memory a value shares. The layout is None if `view_like` cannot make such a view.

        Args:
            without: The addresses of the objects that do not count.
        """
        if type(view) is memoryview and id(view.obj) in self._buffers:
            return view.obj, None
        for block in _blocks_of(view):
            # A column can be the very array from which it was made, and no view of it.
            if (found := self._around_array(block, without)) is not None:
                return found[0], None
        return self._around_array(view, without) if may_be_view(view) else None

    def _around_array(self, view: Any, without: Container[int]) -> tuple[Any, Layout | None] | None:
        span = span_of(view)
        if span is None:
            return None
        is_writable = not _is_array(view) or view.flags.writeable
        can_be_made = type(view).__name__ == "Tensor" or (type(view).__name__ == "ndarray" and not view.dtype.hasobject)
        found = None
        position = bisect_left(self._starts, span.end) - 1
        while position >= 0 and self._ends[position] > span.start:
            outer, whole, block = self._wholes[position]
            position -= 1
            if id(whole) in without:
                continue
            # With copy-on-write, tables that share data behave as copies. What `to_numpy` returns is read-only.
            if outer.end <= span.start or (block is not None and is_writable and adapter("pandas").copies_on_write()):
                continue
            if can_be_made and outer.start <= span.start and span.end <= outer.end:
                return whole, Layout(outer.strides, span.address - outer.address, span.strides, is_writable, block)
            found = whole, None
        return found


def has_memory(kind: type) -> bool:
    """Whether `Memory` knows the objects of a class."""
    classes = (("numpy", "ndarray"), ("torch", "Tensor"), ("pandas", "DataFrame"), ("pandas", "Series"))
    return kind in _BUFFERS or any(issubclass(kind, getattr(sys.modules.get(of), name, ())) for of, name in classes)


def share_items(first: Any, second: Any) -> bool:
    """Whether two objects with memory have an item in common. NumPy must have been imported."""
    for one, other in product(_blocks_of(first) or [first], _blocks_of(second) or [second]):
        own, others = span_of(one), span_of(other)
        if own is not None and others is not None and own.start < others.end and others.start < own.end:
            try:
                if sys.modules["numpy"].shares_memory(_as_array(one), _as_array(other)):
                    return True
            except TypeError, RuntimeError:  # NumPy cannot read each tensor.
                return True
    return False


def _as_array(value: Any) -> Any:
    return sys.modules["numpy"].asarray(value.detach() if _is_tensor(value) else value)


def may_share_memory(value: Any) -> bool:
    """Whether `Memory.around` can find anything for a value. That needs the address of each array."""
    if _is_array(value) and type(value.base) is bytearray:  # So is that of each small array that was unpickled.
        return sys.getrefcount(value.base) > ONE_PLACE
    return may_be_view(value) or bool(_blocks_of(value))


def may_be_view(value: Any) -> bool:
    """Whether a value is an array that may not own its memory. A map of a file is sent as such, and needs no search."""
    if _is_array(value):
        return value.base is not None and type(value).__name__ != "memmap"
    return type(value) is memoryview or (_is_tensor(value) and not value.requires_grad)


def view_like(copy: Any, whole: Any, layout: Layout) -> Any | None:
    """Return the view of an object that a copy stands for. None: its layout or its data is different."""
    try:
        data = whole if layout.block is None else _blocks_of(whole)[layout.block]
        span = span_of(data)
        if span is None or not _are_alike(span.strides, layout.whole_strides, getattr(data, "shape", (2,))):
            return None
        view = _tensor_view(copy, data, layout) if _is_tensor(copy) else _array_view(copy, data, layout)
        return view if _bytes_of(view) == _bytes_of(copy) else None
    except LookupError, TypeError, ValueError, RuntimeError:  # The libraries refuse a view that does not fit.
        return None


def _are_alike(first: tuple[int, ...], second: tuple[int, ...], shape: tuple[int, ...]) -> bool:
    """The stride of an axis with one item has no meaning, and can differ between copies."""
    return all(one == other or length == 1 for one, other, length in zip(first, second, shape, strict=True))


def _array_view(copy: Any, whole: Any, layout: Layout) -> Any:
    numpy = sys.modules["numpy"]
    whole = _as_array(whole)
    dense = whole if whole.flags.c_contiguous else whole.T
    view = numpy.ndarray(copy.shape, copy.dtype, dense, layout.offset, layout.strides)
    if not layout.is_writable:
        view.flags.writeable = False
    return view


def _tensor_view(copy: Any, whole: Any, layout: Layout) -> Any:
    if not _is_tensor(whole):
        return sys.modules["torch"].from_numpy(_array_view(copy.numpy(), whole, layout))
    size = whole.element_size()
    strides = [stride // size for stride in layout.strides]
    view = whole.detach().as_strided(copy.shape, strides, whole.storage_offset() + layout.offset // size)
    return view.view(copy.dtype)


def _bytes_of(view: Any) -> Any:
    if _is_tensor(view):
        dense = view.cpu().clone(memory_format=sys.modules["torch"].contiguous_format)
        return view.shape, dense.reshape(-1).view(sys.modules["torch"].uint8).numpy().tobytes()
    return view.tobytes()


def span_of(value: Any) -> Span | None:
    """Return None for an object without items, and for one that is no array."""
    if type(value) in _BUFFERS and (numpy := imported("numpy")) is not None:
        try:
            value = numpy.asarray(memoryview(value))
        except ValueError:  # It has been released.
            return None
    if _is_array(value):
        address, strides, item_bytes = value.__array_interface__["data"][0], value.strides, value.itemsize
    elif _is_tensor(value):
        try:
            address, item_bytes = value.data_ptr(), value.element_size()
            strides = tuple([stride * item_bytes for stride in value.stride()])
        except RuntimeError, ValueError:  # A sparse or lazy tensor has no such memory.
            return None
    else:
        return None
    if not address or 0 in value.shape:
        return None
    extents = [(length - 1) * stride for length, stride in zip(value.shape, strides, strict=True)]
    start = address + sum(extent for extent in extents if extent < 0)
    return Span(address, start, address + sum(extent for extent in extents if extent > 0) + item_bytes, strides)


def _blocks_of(value: Any) -> list[Any]:
    is_table = type(value).__name__ in ("DataFrame", "Series") and package_of(type(value)) == "pandas"
    return adapter("pandas").blocks_of(value) if is_table else []


def _is_array(value: Any) -> bool:
    return issubclass(type(value), getattr(sys.modules.get("numpy"), "ndarray", ()))


def _is_tensor(value: Any) -> bool:
    return issubclass(type(value), getattr(sys.modules.get("torch"), "Tensor", ()))
