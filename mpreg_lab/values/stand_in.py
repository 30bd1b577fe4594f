"""Objects that take the place of a value until it is pickled."""

from __future__ import annotations

from pickle import PickleBuffer
from typing import Any

from .pickle_buffers import buffer_of
from .unpickling import Packed


class StandIn:
    """Unpickling it gives the value. It cannot be modified.

    Attributes:
        code: The functions, classes and modules that the value refers to. Its fingerprint consists of these.
    """

    code: tuple[Any, ...]

    def load(self) -> Any:
        """Return a copy of the value."""
        raise NotImplementedError


def as_buffers(packed: Packed) -> list[PickleBuffer]:
    """Return the head and the buffers of a packed value so that another pickle refers to them without copies."""
    return list(map(buffer_of, (packed[0], *packed[1])))
