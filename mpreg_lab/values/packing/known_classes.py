"""Pickles a class of the notebook once for many small values, and loads it once.

Each value still contains those bytes, so a store or another node can load it alone. Pickles name `class_in`.
"""

from __future__ import annotations

import functools
from collections.abc import Callable
from contextvars import ContextVar
from typing import Any
from weakref import WeakValueDictionary

from mpreg_lab.values.comparing.hashing import digest_of
from mpreg_lab.values.inspection.libraries import is_always_code, module_of
from mpreg_lab.values.unpickling import Packed, loads

from .code_pickling import code_pickler
from .pickling import pack_by_value, pack_value

_loaded: WeakValueDictionary[bytes, type] = WeakValueDictionary()
_reduce_class: ContextVar[Callable[[type], Any]] = ContextVar("mpreg_reduce_class")


class KnownClasses:
    """Packs the results of one batch. Their classes stay as they were when each was first packed."""

    def __init__(self) -> None:
        self._has_code = False
        self._reduced: dict[int, tuple[type, Any]] = {}

    def pack(self, value: Any, inline_bytes: int) -> Packed:
        """Same as `pack_value`."""
        if not self._has_code:  # The pickler for code is slower, and most results do not need it.
            packed = pack_value(value, inline_bytes)
            self._has_code = b"_made_class" in packed[0]
            return packed
        token = _reduce_class.set(self._reduce)
        try:
            return pack_by_value(value, _pickler(), inline_bytes)
        finally:
            _reduce_class.reset(token)

    def _reduce(self, kind: type) -> Any:
        if id(kind) not in self._reduced:
            head, buffers = pack_by_value(kind, code_pickler())
            self._reduced[id(kind)] = kind, None if buffers else (class_in, (digest_of(head), head))
        return self._reduced[id(kind)][1]


@functools.cache
def _pickler() -> type:
    class Pickler(code_pickler()):  # type: ignore[misc]
        def reducer_override(self, obj: Any) -> Any:
            # A class that a function defines can share variables with its objects, so both belong in one pickle.
            if issubclass(type(obj), type) and is_always_code(module_of(obj)) and "<locals>" not in obj.__qualname__:
                return _reduce_class.get()(obj) or super().reducer_override(obj)
            return super().reducer_override(obj)

    return Pickler


def class_in(digest: bytes, head: bytes) -> type:
    """Return the class in a pickle, without loading the same one again."""
    kind = _loaded.get(digest)
    if kind is None:
        kind = _loaded[digest] = loads((head, ()))
    return kind
