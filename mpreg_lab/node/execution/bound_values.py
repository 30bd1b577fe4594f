"""Loads what a function binds for each call, without the global variables of its code."""

from __future__ import annotations

import os
from collections.abc import Sequence
from types import FunctionType, ModuleType
from typing import Any
from weakref import WeakValueDictionary

from mpreg_lab.engine.lent_values import parts_of_values, take_bound
from mpreg_lab.values.comparing.fingerprint import CONSTANTS, only_references
from mpreg_lab.values.comparing.hashing import digest_of
from mpreg_lab.values.packing.moved_values import LocalPickle
from mpreg_lab.values.payload import Payload

_Buffers = Sequence[bytes | memoryview]


class BoundValues:
    """A loaded function, packed again so that its code stays in memory. Raises any exception if that is not possible.

    Args:
        code: The function of the user that it calls.
        sent: The payload from which it was loaded.

    Attributes:
        payload: Each load gives a copy of the function, as long as this object exists.
    """

    def __init__(self, function: Any, code: object, sent: Payload) -> None:
        pickled = LocalPickle([function], shared=code)
        self._kept = pickled.kept
        self._packed = b"".join(pickled.head), _as_sent(pickled.buffers, sent.pack()[1])
        self._token = os.urandom(16)
        _by_token[self._token] = self
        self.payload = Payload.packed(Payload(self).pack()[0])
        self.payload.copy()  # Not every object that was unpickled survives it a second time.

    def __reduce__(self) -> tuple[Any, ...]:
        return _copy, (self._token,)


_by_token: WeakValueDictionary[bytes, BoundValues] = WeakValueDictionary()


def _copy(token: bytes) -> Any:
    return take_bound(token, _by_token[token]._packed)


def has_variables(function: Any) -> bool:
    """Whether a function has arrived with variables other than code and constants."""
    parts = parts_of_values([function], only_references)
    values = [part.value for part in parts.found if part.is_variable and not part.attribute.startswith("__")]
    kinds = set(map(type, values)) - CONSTANTS
    return bool(parts.assigned) or not all(issubclass(kind, FunctionType | ModuleType | type) for kind in kinds)


def _as_sent(buffers: _Buffers, sent: _Buffers) -> tuple[bytes | memoryview, ...]:
    """Return equal buffers that no call can modify. Those that were sent are in shared memory, and can be mapped."""
    lengths = set(map(len, buffers))
    known = {digest_of(buffer): buffer for buffer in sent if len(buffer) in lengths}
    return tuple([known.get(digest_of(buffer)) or bytes(buffer) for buffer in buffers])
