"""A snapshot of a value that many calls need. It is in shared memory if there is any, so they carry only its place."""

from __future__ import annotations

import os
from collections.abc import Callable
from typing import Any

from mpreg_lab.values.inspection.libraries import unimportable
from mpreg_lab.values.mappings import place_of
from mpreg_lab.values.payload import Packed, Payload

from .shared_buffers import in_shared_memory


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
        head, *shared = in_shared_memory((head, *buffers), 0)
        # The program can modify those for which there was no room.
        packed = head, tuple([each if place_of(each) else memoryview(bytearray(each)) for each in shared])
        # A function hides them from estimates of size, which would move them to shared memory once more.
        self._read: Callable[[], Packed] = lambda: packed
        self._as_code = as_code

    def packed(self) -> Packed:
        """Return the pickle."""
        if self._as_code != len(unimportable):  # A node lacks a module of the user, to which the pickle may refer.
            self._pack(Payload.packed(*self._read()).value())
        return self._read()
