"""Loads what a function binds for each call, without the global variables of its code."""

from __future__ import annotations

import os
from collections.abc import Sequence
from functools import cached_property
from types import FunctionType, ModuleType
from typing import Any
from weakref import WeakValueDictionary

from mpreg_lab.engine.lent_values import in_global_variables, parts_of_values, take_bound
from mpreg_lab.values.comparing.fingerprint import CONSTANTS, only_references
from mpreg_lab.values.comparing.hashing import digest_of
from mpreg_lab.values.copies.class_rules import rules_of
from mpreg_lab.values.copies.originals import IsShared, needs_no_copy
from mpreg_lab.values.packing.moved_values import LocalPickle
from mpreg_lab.values.payload import Payload
from mpreg_lab.workflow.steps.wrappers import user_function

_Buffers = Sequence[bytes | memoryview]


class BoundValues:
    """A loaded function, packed again so that its code stays in memory. Raises any exception if that is not possible.

    Args:
        sent: The payload from which it was loaded.

    Attributes:
        payload: Each load gives a copy of the function, as long as this object exists.
    """

    def __init__(self, function: Any, is_shared: IsShared, sent: Payload) -> None:
        closures: list[Any] = []

        def is_copied(part: Any) -> bool:
            # An array only stays in memory if it maps a file, which each of its copies would map too.
            if needs_no_copy(part) or rules_of(type(part)).is_container or is_shared(part):
                return False
            if type(part) is not FunctionType:
                raise TypeError("only loading it again gives a separate copy")
            closures.append(part)
            return True

        # The second list is complete by the time that it is pickled.
        pickled = LocalPickle([function, closures], is_copied)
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


class SharedFunctions:
    """The functions that belong to the node although a callable binds them: its own code, and global variables."""

    def __init__(self, function: Any) -> None:
        self._function = function

    def has(self, function: Any) -> bool:
        """Whether a function is one of them."""
        return function is user_function(self._function) or id(function) in self._in_variables

    @cached_property
    def _in_variables(self) -> set[int]:
        return set(in_global_variables([self._function]))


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
