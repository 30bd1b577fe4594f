"""Pack a value as a head (pickle protocol 5) and raw buffers, so that arrays and DataFrames are not copied."""

from __future__ import annotations

import functools
import io
import pickle
from collections.abc import Callable, Mapping, Sequence
from types import FunctionType, ModuleType
from typing import Any
from weakref import getweakrefcount

from mpreg_lab.values.copies.handles import has_finalizer, reduce_resource
from mpreg_lab.values.copies.reducers import reduce_exception, reducer_of
from mpreg_lab.values.inspection.libraries import is_always_code, module_of, unimportable
from mpreg_lab.values.pickle_buffers import view_of
from mpreg_lab.values.unpickling import Packed

from .blame import LEAVES, blame
from .code_pickling import code_pickler
from .error_pickling import reduce_contained_error
from .nans import KeepsNans, dump_plain, has_nan, with_names

NumberOf = Callable[[Any], int | None]
_SMALL_ARRAY_BYTES = 64_000
"""Pickling an array a second time takes as long as copying this much. Fitted models have hundreds of smaller ones."""


def pack_value(value: Any, inline_bytes: int = 0, number_of: NumberOf | None = None) -> Packed:
    """Pickle a value. Raises CannotTravelError if a part of it cannot be pickled.

    Args:
        inline_bytes: Buffers up to this size become part of the head.
        number_of: Is called with each part. A number takes the place of that part: see `load_with`.
    """
    if type(value) in LEAVES:
        return dump_plain(value), ()
    try:
        packed = _dump(value, _ByName, inline_bytes, number_of)
        if max(map(packed[0].find, unimportable)) < 0:
            return packed
    except Exception:  # noqa: BLE001 - runs code of the value's class; it may be possible to send it as code
        pass
    return pack_by_value(value, code_pickler(), inline_bytes, number_of)


def pack_by_value(value: Any, pickler: Any, inline_bytes: int = 0, number_of: NumberOf | None = None) -> Packed:
    """Pickle functions and classes that other processes cannot import as code. This is slower."""
    try:
        return _dump(value, _extended(_WithTracebacks, pickler), inline_bytes, number_of)
    except Exception as exc:
        raise blame(value, "value") from exc


def snapshot(value: Any) -> Packed | None:
    """Pickle a value so that the pickle can take its place, and later changes of the value do not reach it.

    Returns:
        None if it mainly consists of large arrays, or if something outside lasts only as long as the object does.

    Raises:
        CannotTravelError: If a part of it cannot be pickled.
    """
    try:
        found = pack_replacement(value)
    except Exception as exc:
        raise blame(value, "value") from exc
    if found is None or has_large_arrays(found[0]):
        return None
    head, buffers = found[0]
    return head, tuple(map(bytes, buffers))


def pack_replacement(value: Any, mixin: type | None = None, *, by_value: bool = False) -> tuple[Packed, bool] | None:
    """Return a pickle that can take the place of a value, and whether it may include code. Raises any exception.

    Args:
        mixin: Extends the pickler.
        by_value: Whether to skip the attempt without code.

    Returns:
        None if something outside lasts only as long as the object does.
    """

    def dump(pickler: type) -> tuple[bytes, tuple[memoryview, ...]]:
        checking = _extended(_ForSnapshot, pickler)
        return _dump(value, checking if mixin is None else _extended(mixin, checking))

    try:
        if not by_value:
            packed = dump(_ByName)
            if max(map(packed[0].find, unimportable)) < 0:
                return packed, False
    except _NeedsOriginalError:
        return None
    except Exception:  # noqa: BLE001 - as in pack_value
        pass
    try:
        return dump(_extended(_WithTracebacks, code_pickler())), True
    except _NeedsOriginalError:
        return None


def has_large_arrays(packed: Packed) -> bool:
    """Whether a value mainly consists of large arrays, so that pickling it again is faster than copying them."""
    head, buffers = packed
    return sum(map(len, buffers)) > _SMALL_ARRAY_BYTES * len(buffers) and are_mainly_buffers([head], buffers)


def are_mainly_buffers(head: Sequence[bytes | memoryview], buffers: Sequence[bytes | memoryview]) -> bool:
    """Whether most of a pickle, which can be in parts, is arrays."""
    return sum(map(len, buffers)) > 8 * sum(map(len, head))


@functools.cache
def _extended(mixin: type, pickler: type) -> type:
    return type("Pickler", (mixin, pickler), {})


class _NeedsOriginalError(Exception):
    pass


class _ForSnapshot:
    """Makes a pickler give up at an object that releases something when it is deleted.

    Attributes:
        definitions: The functions, classes and modules that it has met.
        kinds: The classes of the other objects, except numbers, texts and built-in containers.
    """

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.kinds: set[type] = set()
        self.definitions: list[Any] = []

    def reducer_override(self, obj: Any) -> Any:
        if type(obj) not in self.kinds or getweakrefcount(obj):
            if reducer_of(type(obj)) is reduce_resource or has_finalizer(obj):
                raise _NeedsOriginalError
            if issubclass(type(obj), (type, FunctionType, ModuleType)):
                self.definitions.append(obj)
            else:
                self.kinds.add(type(obj))
        return super().reducer_override(obj)  # type: ignore[misc]  # the next base class is a pickler


class _WithTracebacks:
    """Makes a pickler keep the tracebacks and causes of the exceptions in a value."""

    dispatch_table: Mapping[type, Any]
    _array: type | None = None
    _reduce_array: Callable[[Any], Any]

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self._ordinary: set[type] = set()
        """The classes of the objects that needed no reducer. Large values have many objects of a few classes."""

    def reducer_override(self, obj: Any) -> Any:
        kind = type(obj)
        if kind in self._ordinary:
            return obj.__reduce_ex__(5)  # Otherwise, the table is searched, which takes three times as long.
        if kind is self._array:
            return self._reduce_array(obj)
        if issubclass(kind, BaseException) and reducer_of(kind) is reduce_exception:
            return reduce_contained_error(obj)
        if kind is io.TextIOWrapper and (copy := _rest_of_text(obj)) is not None:
            return io.StringIO, (), copy.__getstate__()
        reduced = super().reducer_override(obj)  # type: ignore[misc]  # the next base class is a pickler
        is_ordinary = reduced is NotImplemented and not callable(obj) and module_of(kind) != "typing"
        if is_ordinary and reducer_of(kind) is None and kind not in self.dispatch_table:
            self._ordinary.add(kind)
        elif kind.__name__ == "ndarray" and (reducer := reducer_of(kind)) is not None:
            self._array, self._reduce_array = kind, reducer
        return reduced


def _rest_of_text(file: io.TextIOWrapper) -> io.StringIO | None:
    """Return a copy of a text file of which a part was read. cloudpickle takes its byte position for a character's."""
    try:
        position = file.tell()
        if not position or not file.readable():
            return None
        rest = file.read()
        file.seek(0)
        copy = io.StringIO(file.read(), newline="\n")
        file.seek(position)
    except OSError, ValueError:  # cloudpickle reports it.
        return None
    copy.seek(len(copy.getvalue()) - len(rest))
    copy.name = file.name
    return copy


class ValuePickler(pickle.Pickler):
    """Does what `_WithTracebacks` and `CarefulPickler` do, in one call for each object."""

    def reducer_override(self, obj: Any) -> Any:
        reducer = reducer_of(type(obj))
        if reducer is None:
            return NotImplemented
        return reduce_contained_error(obj) if reducer is reduce_exception else reducer(obj)


class _ByName(ValuePickler):
    """Gives up at the first class that must be sent as code, instead of pickling all of its objects in vain."""

    def reducer_override(self, obj: Any) -> Any:
        kind = type(obj)
        reducer = reducer_of(kind)
        if reducer is not None:
            return reduce_contained_error(obj) if reducer is reduce_exception else reducer(obj)
        if issubclass(kind, type) and is_always_code(module_of(obj)):
            raise pickle.PicklingError(obj)
        if kind is FunctionType and obj.__module__ is None:  # Pickle would name any module that has it.
            raise pickle.PicklingError(obj)
        return NotImplemented


class _WithNumbers(KeepsNans):
    """Makes a pickler write numbers in the place of some objects."""

    number_of: NumberOf

    def persistent_id(self, obj: Any) -> int | None:
        return super().persistent_id(obj) if type(obj) is float else self.number_of(obj)


def _dump(
    value: Any, pickler: Any, inline_bytes: int = 0, number_of: NumberOf | None = None
) -> tuple[bytes, tuple[memoryview, ...]]:
    file = io.BytesIO()
    buffers: list[pickle.PickleBuffer] = []
    take = functools.partial(is_inline, buffers, inline_bytes) if inline_bytes else buffers.append
    if number_of is not None:
        numbering = _extended(_WithNumbers, pickler)(file, 5, buffer_callback=take)
        numbering.number_of = number_of
        numbering.dump(value)
        return with_names(file.getvalue()), tuple(map(view_of, buffers))
    pickler(file, 5, buffer_callback=take).dump(value)
    head = file.getvalue()
    if has_nan(head):
        file = io.BytesIO()
        buffers.clear()
        _extended(KeepsNans, pickler)(file, 5, buffer_callback=take).dump(value)
        head = with_names(file.getvalue())
    return head, tuple(map(view_of, buffers)) if buffers else ()


def is_inline(buffers: list[pickle.PickleBuffer], inline_bytes: int, buffer: pickle.PickleBuffer) -> bool:
    """Whether a buffer becomes part of the head. Otherwise, add it to the list."""
    if buffer.raw().nbytes <= inline_bytes:
        return True
    buffers.append(buffer)
    return False
