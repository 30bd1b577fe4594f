"""Pack a value as a head (pickle protocol 5) and raw buffers, so that arrays and DataFrames are not copied."""

from __future__ import annotations

import io
import pickle
from typing import Any

from .blame import LEAVES, blame
from .code_pickling import code_pickler
from .error_pickling import reduce_contained_error
from .libraries import unimportable
from .reducers import reduce_exception, reducer_of
from .unpickling import Packed


def pack_value(value: Any) -> Packed:
    """Pickle a value. Raises CannotTravelError if a part of it cannot be pickled."""
    if type(value) in LEAVES:
        return pickle.dumps(value, 5), ()
    try:
        packed = _dump(value, ValuePickler)
        if max(map(packed[0].find, unimportable)) < 0:
            return packed
    except Exception:  # noqa: BLE001 - runs code of the value's class; it may be possible to send it as code
        pass
    return pack_by_value(value, code_pickler())


def pack_by_value(value: Any, pickler: Any) -> Packed:
    """Pickle functions and classes that other processes cannot import as code. This is slower."""
    try:
        return _dump(value, type("Pickler", (_WithTracebacks, pickler), {}))
    except Exception as exc:
        raise blame(value, "value") from exc


class _WithTracebacks:
    """Makes a pickler keep the tracebacks and causes of the exceptions in a value."""

    def reducer_override(self, obj: Any) -> Any:
        if issubclass(type(obj), BaseException) and reducer_of(type(obj)) is reduce_exception:
            return reduce_contained_error(obj)
        return super().reducer_override(obj)  # type: ignore[misc]  # the next base class is a pickler


class ValuePickler(pickle.Pickler):
    """Does what `_WithTracebacks` and `CarefulPickler` do, in one call for each object."""

    def reducer_override(self, obj: Any) -> Any:
        reducer = reducer_of(type(obj))
        if reducer is None:
            return NotImplemented
        return reduce_contained_error(obj) if reducer is reduce_exception else reducer(obj)


def _dump(value: Any, pickler: Any) -> tuple[bytes, tuple[memoryview, ...]]:
    file = io.BytesIO()
    buffers: list[pickle.PickleBuffer] = []
    pickler(file, 5, buffer_callback=buffers.append).dump(value)
    return file.getvalue(), tuple([buffer.raw() for buffer in buffers]) if buffers else ()
