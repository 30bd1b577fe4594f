"""A snapshot of a value that many calls need. It is in shared memory if there is any, so they carry only its place."""

from __future__ import annotations

import os
from collections.abc import Callable
from typing import Any

from mpreg_lab.values import shared_memory
from mpreg_lab.values.inspection.libraries import unimportable
from mpreg_lab.values.packing.moved_values import MovedValue, NoRoomError
from mpreg_lab.values.payload import Packed, Payload


class PackedOnce:
    """Pickles a value. Raises CannotTravelError if that is not possible.

    Attributes:
        token: Lets a node recognize the value.
    """

    def __init__(self, value: Any) -> None:
        self.token = os.urandom(16)
        self._pack(value)

    def _pack(self, value: Any) -> None:
        as_code = len(unimportable)
        head, buffers = Payload(value).pack()
        self._read: Callable[[], Packed]
        try:
            self._read = MovedValue([head], buffers, None, shared_memory.written).read
        except NoRoomError:
            copied = head, tuple([memoryview(bytearray(buffer)) for buffer in buffers])  # The program can modify them.
            self._read = lambda: copied
        self._as_code = as_code

    def packed(self) -> Packed:
        """Return the pickle."""
        if self._as_code != len(unimportable):  # A node lacks a module of the user, to which the pickle may refer.
            self._pack(Payload.packed(*self._read()).value())
        return self._read()
