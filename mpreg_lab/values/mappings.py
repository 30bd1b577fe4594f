"""Map parts of files into memory, copy-on-write. All users of a value share its arrays until they modify them."""

from __future__ import annotations

import ctypes
import sys
import weakref
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Sequence
from typing import Any, NamedTuple

from mpreg_lab.system.mappings import map_file, unmap

_MOST_MAPPINGS = 20_000
"""Linux allows a process 65,530 mappings, and needs them to allocate memory too."""
_SMALL = 8
"""Buffers that are this many times smaller than their region are copied, so that they do not keep it alive."""


class Region(ABC):
    """A part of an open file that no longer changes. Its mappings keep this object alive.

    Args:
        offset: A multiple of `mmap.ALLOCATIONGRANULARITY`.
    """

    in_memory = True
    """Whether the file occupies memory, and not a disk."""
    name = ""
    """The name by which other processes of the machine open the file. Empty: they cannot."""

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

    @abstractmethod
    def read_into(self, buffer: memoryview, offset: int) -> int:
        """Read from the file, and return the number of bytes."""

    def map(self) -> int | None:
        """Map the region copy-on-write, and return its address. None if the system refuses."""
        return map_file(self.descriptor, self.size_bytes, self.offset, copy_on_write=True)


class _Mapping(NamedTuple):
    region: Region
    address: int
    is_original: bool
    """Whether it certainly equals the file. Others belong to values that may have been modified."""


_mappings: dict[int, _Mapping] = {}
"""By the id of the object that exports the memory."""


def place_of(buffer: bytes | memoryview) -> tuple[Region, int] | None:
    """Return the region and the position of a part of what `Region.read` has returned. None for other buffers."""
    if type(buffer) is not memoryview or not len(buffer) or buffer.readonly:
        return None
    found = _mapping_of(buffer)
    if found is None or not found.is_original:
        return None
    return found.region, _address(buffer) - found.address


def is_private_view(view: Any) -> bool:
    """Whether an array or a memoryview is a part of a mapping that `writable` has made for one value."""
    found = _mapping_of(view)
    return found is not None and not found.is_original


def _mapping_of(view: Any) -> _Mapping | None:
    owner = view
    views = memoryview, getattr(sys.modules.get("numpy"), "ndarray", None)
    while type(owner) in views:
        owner = owner.obj if type(owner) is memoryview else owner.base
    return _mappings.get(id(owner))


def mapped_ranges() -> list[range]:
    """Return the addresses of all mappings, in order."""
    found = sorted([(each.address, each.region.size_bytes) for each in _mappings.copy().values()])
    return [range(address, address + size_bytes) for address, size_bytes in found]


def is_same_memory(first: bytes | memoryview, second: bytes | memoryview) -> bool:
    """Return whether two buffers are certainly views of the same bytes."""
    if len(first) != len(second) or not len(first):
        return len(first) == len(second)
    if type(first) is not memoryview or type(second) is not memoryview or first.readonly or second.readonly:
        return False
    return _address(first) == _address(second)


def _address(buffer: memoryview) -> int:
    return ctypes.addressof(ctypes.c_char.from_buffer(buffer))


def places_of(buffers: Sequence[bytes | memoryview]) -> dict[int, tuple[Region, int]]:
    """Return the places of buffers by their positions, except of those that are only a small part of their region."""
    if not _mappings:
        return {}
    places = {number: place for number, buffer in enumerate(buffers) if (place := place_of(buffer)) is not None}
    used_bytes = Counter[Region]()
    for number, (region, _) in places.items():
        used_bytes[region] += len(buffers[number])
    return {n: (region, at) for n, (region, at) in places.items() if _SMALL * used_bytes[region] >= region.size_bytes}


def writable(buffers: Sequence[bytes | memoryview]) -> list[bytearray | memoryview]:
    """Return copies of buffers that the caller may modify."""
    if not (places := places_of(buffers)):
        return list(map(bytearray, buffers))
    again = {region: _mapped(region) for region in {region for region, _ in places.values()}}
    copies: list[bytearray | memoryview] = []
    for number, buffer in enumerate(buffers):
        whole = again[places[number][0]] if number in places else None
        copies.append(bytearray(buffer) if whole is None else whole[places[number][1] :][: len(buffer)])
    return copies


def _mapped(region: Region, *, is_original: bool = False) -> memoryview | None:
    """Map a region. None if the system refuses."""
    if len(_mappings) >= _MOST_MAPPINGS or (address := region.map()) is None:
        return None
    memory = (ctypes.c_ubyte * region.size_bytes).from_address(address)
    _mappings[id(memory)] = _Mapping(region, address, is_original)
    # Not at exit, when values may still be in use.
    weakref.finalize(memory, _unmap, id(memory)).atexit = False
    return memoryview(memory).cast("B")


def _unmap(memory_id: int) -> None:
    mapping = _mappings.pop(memory_id)
    unmap(mapping.address, mapping.region.size_bytes)
