"""Moves the arrays in the variables of functions and modules to shared memory, so that all nodes map one copy.

A connection passes on the place of a buffer that is in shared memory. It would write any other buffer for each node.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from weakref import WeakValueDictionary

from mpreg_lab.values import shared_memory
from mpreg_lab.values.mappings import place_of, places_of
from mpreg_lab.values.packing.moved_values import MovedValue, NoRoomError
from mpreg_lab.values.shared_memory import SHARED_BYTES
from mpreg_lab.values.unpickling import Packed

_LEAST_BYTES = 1 << 20
"""Less is not worth an open file in each process."""
_KNOWN_BYTES = 1 << 18
"""The layers of a small model are larger than this."""
_KEY_BYTES = 256

_Buffer = bytes | memoryview
_known: WeakValueDictionary[tuple[int, bytes], memoryview] = WeakValueDictionary()
"""The large buffers that are in use, by their length and their start. Another function may have the same variable."""


def with_shared_buffers(packed: Packed) -> Packed:
    """Return a packed value with its buffers in shared memory. They stay where they are if there is no room."""
    return packed[0], tuple(in_shared_memory(packed[1], _LEAST_BYTES))


def in_shared_memory(given: Sequence[_Buffer], least_bytes: int) -> list[_Buffer]:
    """Return equal buffers in shared memory, as far as there is room.

    As long as the result is kept, other values use its large buffers if they have equal ones.

    Args:
        least_bytes: The small buffers stay where they are if they have less in all.
    """
    buffers = _with_known(given)
    placed = places_of(buffers)
    new = [number for number in range(len(buffers)) if number not in placed]
    groups = [[number] for number in new if len(given[number]) >= SHARED_BYTES]
    small = [number for number in new if len(given[number]) < SHARED_BYTES]
    # The known ones count too, so that it does not depend on other values whether this one is shared.
    small_bytes = sum(len(buffer) for buffer in given if len(buffer) < SHARED_BYTES)
    if small and small_bytes >= least_bytes:
        groups.append(small)
    with suppress(NoRoomError):
        for group in groups:
            moved = MovedValue([], [given[number] for number in group], None, shared_memory.written).read()[1]
            for number, buffer in zip(group, moved, strict=True):
                buffers[number] = buffer
                if len(buffer) >= _KNOWN_BYTES and type(buffer) is memoryview and place_of(buffer) is not None:
                    _known[_key_of(buffer)] = buffer
    return buffers


def _with_known(given: Sequence[_Buffer]) -> list[_Buffer]:
    """Replace the buffers of which shared memory has equal ones."""
    buffers = list(given)
    used = set(map(place_of, given))
    for number, buffer in enumerate(given):
        known = _known.get(_key_of(buffer)) if len(buffer) >= _KNOWN_BYTES and place_of(buffer) is None else None
        # A node maps the memory once for a value. Two arrays at one place would see each other's changes.
        if known is not None and place_of(known) not in used and _are_equal(known, memoryview(buffer)):
            buffers[number] = known
            used.add(place_of(known))
    return buffers


def _key_of(buffer: _Buffer) -> tuple[int, bytes]:
    return len(buffer), bytes(buffer[:_KEY_BYTES])


def _are_equal(one: memoryview, other: memoryview) -> bool:
    # Views are compared item by item, so words are eight times as fast as bytes.
    end = len(one) - len(one) % 8
    return one[:end].cast("Q") == other[:end].cast("Q") and one[end:] == other[end:]
