"""Moves the arrays in the variables of functions and modules to shared memory, so that all nodes map one copy.

A connection passes on the place of a buffer that is in shared memory. It would write any other buffer for each node.
"""

from __future__ import annotations

from contextlib import suppress
from weakref import WeakValueDictionary

from mpreg_lab.values import shared_memory
from mpreg_lab.values.packing.moved_values import MovedValue, NoRoomError
from mpreg_lab.values.shared_memory import SHARED_BYTES
from mpreg_lab.values.unpickling import Packed

_LEAST_BYTES = 1 << 20
"""Less is not worth an open file in each process."""
_KEY_BYTES = 256

_large: WeakValueDictionary[tuple[int, bytes], memoryview] = WeakValueDictionary()
"""The large buffers that are in use, by their length and their start. Another function may have the same variable."""


def with_shared_buffers(packed: Packed) -> Packed:
    """Return a packed value with its buffers in shared memory. They stay where they are if there is no room.

    As long as the result is kept, other values use its large buffers if they have equal ones.
    """
    head, given = packed
    buffers = list(given)
    small = [number for number, buffer in enumerate(given) if len(buffer) < SHARED_BYTES]
    with suppress(NoRoomError):
        for number, buffer in enumerate(given):
            if len(buffer) >= SHARED_BYTES:
                buffers[number] = _shared(memoryview(buffer), buffers)
        if sum(len(given[number]) for number in small) >= _LEAST_BYTES:
            for number, moved in zip(small, _written([given[number] for number in small]), strict=True):
                buffers[number] = moved
    return head, tuple(buffers)


def _shared(buffer: memoryview, others: list[bytes | memoryview]) -> memoryview:
    """Return an equal buffer in shared memory that is none of the other buffers of its value."""
    key = len(buffer), bytes(buffer[:_KEY_BYTES])
    known = _large.get(key)
    # A node maps the memory once for a value. Two arrays at one place would see each other's changes.
    if known is not None and not any(known is other for other in others) and _are_equal(known, buffer):
        return known
    (moved,) = _written([buffer])
    assert isinstance(moved, memoryview)
    _large[key] = moved
    return moved


def _written(buffers: list[bytes | memoryview]) -> tuple[bytes | memoryview, ...]:
    return MovedValue([], buffers, None, shared_memory.written).read()[1]


def _are_equal(one: memoryview, other: memoryview) -> bool:
    # Views are compared item by item, so words are eight times as fast as bytes.
    end = len(one) - len(one) % 8
    return one[:end].cast("Q") == other[:end].cast("Q") and one[end:] == other[end:]
