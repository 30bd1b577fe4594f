"""Map parts of files into memory, copy-on-write. All users of a value then share its arrays until they modify them.

`mmap.mmap` would keep a file open for each mapping before Python 3.13, and macOS allows 256 open files.
"""

from __future__ import annotations

import ctypes
import functools
import mmap
import os
import sys
import weakref
from collections import Counter
from collections.abc import Sequence
from typing import Any, NamedTuple

_MOST_MAPPINGS = 20_000
"""Linux allows a process 65,530 mappings, and needs them to allocate memory too."""
_SMALL = 8
"""Buffers that are this many times smaller than their region are copied, so that they do not keep it alive."""


class Region:
    """A part of an open file that no longer changes. Its mappings keep this object alive.

    Args:
        offset: A multiple of `mmap.ALLOCATIONGRANULARITY`.
    """

    in_memory = True
    """Whether the file occupies memory, and not a disk."""

    def __init__(self, descriptor: int, size_bytes: int, offset: int = 0) -> None:
        self.descriptor, self.size_bytes, self.offset = descriptor, size_bytes, offset

    def read(self) -> memoryview:
        """Return the content, which must not be modified. Raises MemoryError if there is no room for it."""
        return _mapped(self, is_original=True) or self.copy()

    def copy(self) -> memoryview:
        """Return the content in memory of this process."""
        content = memoryview(bytearray(self.size_bytes))
        at = 0
        while at < len(content) and (count := self.read_into(content[at:], self.offset + at)):
            at += count
        return content

    def read_into(self, buffer: memoryview, offset: int) -> int:
        """Read from the file, and return the number of bytes."""
        return os.preadv(self.descriptor, [buffer], offset)


class _Mapping(NamedTuple):
    region: Region
    address: int
    is_original: bool
    """Whether it certainly equals the file. Others belong to values that may have been modified."""


_mappings: dict[int, _Mapping] = {}
"""By the id of the object that exports the memory."""


def place_of(buffer: bytes | memoryview) -> tuple[Region, int] | None:
    """Return the region and the position of a part of what `Region.read` has returned. None for other buffers."""
    found = _mappings.get(id(buffer.obj)) if type(buffer) is memoryview and len(buffer) else None
    if found is None or not found.is_original or memoryview(buffer).readonly:
        return None
    return found.region, ctypes.addressof(ctypes.c_char.from_buffer(buffer)) - found.address


def writable(buffers: Sequence[bytes | memoryview]) -> list[bytearray | memoryview]:
    """Return copies of buffers that the caller may modify."""
    places = list(map(place_of, buffers)) if _mappings else ()
    if not any(places):
        return list(map(bytearray, buffers))
    used_bytes = Counter[Region]()
    for buffer, place in zip(buffers, places, strict=True):
        if place is not None:
            used_bytes[place[0]] += len(buffer)
    again = {region: _mapped(region) for region, used in used_bytes.items() if _SMALL * used >= region.size_bytes}
    return [
        whole[place[1] : place[1] + len(buffer)] if place and (whole := again.get(place[0])) else bytearray(buffer)
        for buffer, place in zip(buffers, places, strict=True)
    ]


def _mapped(region: Region, *, is_original: bool = False) -> memoryview | None:
    """Map a region. None if the system refuses."""
    if len(_mappings) >= _MOST_MAPPINGS or (libc := c_library()) is None:
        return None
    access = mmap.PROT_READ | mmap.PROT_WRITE
    address = libc.mmap(None, region.size_bytes, access, mmap.MAP_PRIVATE, region.descriptor, region.offset)
    if address == ctypes.c_void_p(-1).value:
        return None
    memory = (ctypes.c_ubyte * region.size_bytes).from_address(address)
    _mappings[id(memory)] = _Mapping(region, address, is_original)
    # Not at exit, when values may still be in use.
    weakref.finalize(memory, _unmap, id(memory)).atexit = False
    return memoryview(memory).cast("B")


def _unmap(memory_id: int) -> None:
    mapping = _mappings.pop(memory_id)
    c_library().munmap(mapping.address, mapping.region.size_bytes)


@functools.cache
def c_library() -> Any:
    """Return the C library. None on Windows and on 32-bit systems such as a browser tab, where offsets vary in type."""
    if sys.platform == "win32" or ctypes.sizeof(ctypes.c_long) != 8:
        return None
    libc = ctypes.CDLL(None)
    libc.mmap.argtypes = (ctypes.c_void_p, ctypes.c_size_t, ctypes.c_int, ctypes.c_int, ctypes.c_int, ctypes.c_long)
    libc.mmap.restype = ctypes.c_void_p
    libc.munmap.argtypes = (ctypes.c_void_p, ctypes.c_size_t)
    return libc
