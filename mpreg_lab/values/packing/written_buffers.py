"""Finds the large buffers of a result that are on disk already, so that they are not written again.

    net = load()       # writes the weights
    net.eval()         # writes a pickle that refers to the same place

The versions of a model or a table, and the variables of a statement, have most of their arrays in common. A sample only
finds a candidate. The digests of both whole buffers decide.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from weakref import WeakValueDictionary

from mpreg_lab.values.comparing.hashing import digest_of
from mpreg_lab.values.mappings import Region, place_of

_LEAST_BUFFER_BYTES = 64_000
"""Writing a smaller buffer takes hardly longer than looking for it."""
_LEAST_SAVED_BYTES = 1_000_000
"""Each region of a value needs a mapping of its own for each use."""
_MOST_REGIONS = 16
_LEAST_USED_SHARE = 0.5
"""A value keeps its regions on disk, so it must use this much of each."""
_SAMPLES = 64

_Key = tuple[int, bytes, int]
"""The length of a buffer, its sample, and how many buffers of its value with these come before it."""


class Place:
    """Where a buffer is in a file."""

    __slots__ = ("__weakref__", "_digest", "at", "region", "size_bytes")

    def __init__(self, region: Region, at: int, size_bytes: int) -> None:
        self.region = region
        self.at = at
        self.size_bytes = size_bytes
        self._digest: bytes | None = None

    def view_in(self, content: memoryview) -> memoryview:
        """Return the buffer, given the content of its region."""
        return content[self.at : self.at + self.size_bytes]

    def digest(self, contents: dict[Region, memoryview]) -> bytes:
        """Return the digest of the buffer. `contents` has the regions that the caller has read so far."""
        if self._digest is None:
            if self.region not in contents:
                contents[self.region] = self.region.read()
            self._digest = digest_of(self.view_in(contents[self.region]))
        return self._digest


class WrittenBuffers:
    """The buffers of the results that a process has on disk. It keeps none of them there."""

    def __init__(self) -> None:
        self._places: WeakValueDictionary[_Key, Place] = WeakValueDictionary()

    def find(self, buffers: Sequence[bytes | memoryview]) -> dict[int, Place]:
        """Return the places of those buffers of a value that need not be written, by their positions."""
        found: dict[int, Place] = {}
        unproven: set[int] = set()
        for number, key in _keys(buffers).items():
            known = self._places.get(key)
            mapped = place_of(buffers[number])
            if known is not None and mapped == (known.region, known.at):
                found[number] = known
            elif mapped is not None and mapped[0].name and not mapped[0].in_memory:
                found[number] = Place(*mapped, len(buffers[number]))
            elif known is not None:
                found[number] = known
                unproven.add(number)
        contents: dict[Region, memoryview] = {}
        equal = {
            number: place
            for number, place in _worthwhile(found).items()
            if number not in unproven or digest_of(buffers[number]) == place.digest(contents)
        }
        return _worthwhile(equal)

    def add(self, buffers: Sequence[bytes | memoryview], places: Sequence[Place]) -> None:
        """Note the places of all buffers of a value. They are known as long as the caller keeps them."""
        for number, key in _keys(buffers).items():
            self._places[key] = places[number]


def _keys(buffers: Sequence[bytes | memoryview]) -> dict[int, _Key]:
    keys = {}
    seen = Counter[tuple[int, bytes]]()
    for number, buffer in enumerate(buffers):
        if len(buffer) >= _LEAST_BUFFER_BYTES:
            # An odd stride meets all bytes of numbers. The lowest ones of round floats are zero.
            alike = len(buffer), bytes(buffer[:: len(buffer) // _SAMPLES | 1])
            keys[number] = *alike, seen[alike]
            seen[alike] += 1
    return keys


def _worthwhile(found: dict[int, Place]) -> dict[int, Place]:
    """Leave out the regions that save little, and second uses of a place: two equal arrays would become one."""
    numbers = {(place.region, place.at): number for number, place in found.items()}
    saved_bytes = Counter[Region]()
    for number in numbers.values():
        saved_bytes[found[number].region] += found[number].size_bytes
    regions = {
        region
        for region, size_bytes in saved_bytes.most_common(_MOST_REGIONS)
        if size_bytes >= max(_LEAST_SAVED_BYTES, _LEAST_USED_SHARE * region.size_bytes)
    }
    return {number: found[number] for number in numbers.values() if found[number].region in regions}
