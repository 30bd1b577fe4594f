"""Pass large frames between processes of one machine through shared memory, if the system has it.

New memory takes longer to allocate than to write, so the sender uses it again when it is free.

Each use of a value maps its arrays again. They are only copied where they are modified. Arrays that are already in
shared memory, or in a file of results, are not written again: the receiver opens that memory or file too.
"""

from __future__ import annotations

import os
import weakref
from collections.abc import Iterator, Sequence
from contextlib import closing

from mpreg_lab.errors import ProtocolError
from mpreg_lab.system import shared_memory as system
from mpreg_lab.system.shared_files import open_shared, read_shared

from .mappings import Region, places_of

_PIECE_BYTES = 4 << 20
SHARED_BYTES = 16_000_000
"""A larger value moves to shared memory when it is used a second time. That takes as long as two copies."""
_PARTS_AT_ONCE = 512
_MOST_FRAMES = 1024
"""Further frames are copied, because each one needs an open file."""


def available() -> bool:
    """Return whether this system has the necessary functions."""
    return system.available()


# --- sender -------------------------------------------------------------------------------------------------------


class OutgoingMemory(system.Writer):
    """Memory for a frame that another process reads, and then for the next one."""

    def write(self, parts: Sequence[bytes | memoryview]) -> Iterator[int]:
        """Write a frame, and yield the number of bytes written so far after each piece. Raises OSError if there is not
        enough memory.
        """
        self.reserve(sum(map(len, parts)))
        written_bytes = 0
        for piece in pieces(parts, _PIECE_BYTES):
            self.write_at(piece, written_bytes)
            written_bytes += sum(map(len, piece))
            yield written_bytes


def pieces(parts: Sequence[bytes | memoryview], size_bytes: int) -> Iterator[list[memoryview]]:
    """Group small parts of a frame and split large ones, so that no piece has more than `size_bytes`."""
    piece: list[memoryview] = []
    room = size_bytes
    for part in parts:
        view = memoryview(part)
        while len(view):
            piece.append(view[:room])
            room -= len(piece[-1])
            view = view[len(piece[-1]) :]
            if not room or len(piece) == _PARTS_AT_ONCE:
                yield piece
                piece, room = [], size_bytes
    if piece:
        yield piece


# --- receiver -----------------------------------------------------------------------------------------------------


class IncomingFrame(Region):
    """A frame that another process writes.

    Args:
        u: The id of the frame.
        name: The name of the memory.
        process: The id of the sender's process.
        descriptor: The file descriptor of the memory in that process.

    Raises:
        ProtocolError: If the memory is not accessible.
    """

    def __init__(self, u: str, name: str, process: int, descriptor: int, size_bytes: int) -> None:
        try:
            self._reader = system.Reader(name, process, descriptor, size_bytes)
        except OSError as exc:
            raise ProtocolError(f"the shared memory of a frame is not accessible: {exc}") from exc
        super().__init__(self._reader.descriptor, size_bytes)
        self._may_stay = _open_count() < system.most_readers(_MOST_FRAMES)
        _sizes[self.descriptor] = size_bytes
        weakref.finalize(self, _close, self._reader).atexit = False
        self.u, self.name = u, name

    def read(self) -> memoryview:
        """Return the frame. Raises ProtocolError if it is not complete."""
        if not self._reader.is_complete:
            raise ProtocolError("a frame in shared memory is not complete")
        return super().read() if self._may_stay else self.copy()

    def start(self, size_bytes: int) -> bytes:
        """Return the first bytes of the frame."""
        content = memoryview(bytearray(size_bytes))
        return bytes(content[: self.read_into(content, 0)])

    def read_into(self, buffer: memoryview, offset: int) -> int:
        return self._reader.read_into(buffer, offset)

    def map(self) -> int | None:
        return self._reader.map()


def _close(reader: system.Reader) -> None:
    del _sizes[reader.descriptor]
    reader.close()


_sizes: dict[int, int] = {}
"""The sizes of the frames by their descriptors."""


class IncomingFilePart(Region):
    """A result that another process has written to disk. It stays readable when that process ends.

    Args:
        name, process, descriptor: As for IncomingFrame, those of the file.

    Raises:
        ProtocolError: If the file is not accessible, or is too short.
    """

    in_memory = False

    def __init__(self, name: str, process: int, descriptor: int, size_bytes: int, offset: int) -> None:
        try:
            file = _files.get(name) or _OpenFile(name, process, descriptor)
            file_bytes = os.fstat(file.descriptor).st_size
        except OSError as exc:
            raise ProtocolError(f"the file of a result is not accessible: {exc}") from exc
        if file_bytes < offset + size_bytes:  # Using the mapping would crash this process.
            raise ProtocolError("a result in a file is not complete")
        super().__init__(file.descriptor, size_bytes, offset)
        self._file = file
        self.name = name

    def read(self) -> memoryview:
        return super().read() if self._file.may_stay else self.copy()

    def read_into(self, buffer: memoryview, offset: int) -> int:
        return read_shared(self.descriptor, buffer, offset)


class _OpenFile:
    """A file of another process. All results in it share one descriptor."""

    def __init__(self, name: str, process: int, descriptor: int) -> None:
        self.descriptor = open_shared(name, process, descriptor)
        weakref.finalize(self, os.close, self.descriptor).atexit = False
        self.may_stay = _open_count() < system.most_readers(_MOST_FRAMES)
        _files[name] = self


_files: weakref.WeakValueDictionary[str, _OpenFile] = weakref.WeakValueDictionary()


def _open_count() -> int:
    return len(_sizes) + len(_files)


def written(parts: Sequence[bytes | memoryview]) -> Region:
    """Copy parts to new shared memory, which this process and others can map. Raises OSError if that is impossible."""
    if not available() or _open_count() >= system.most_readers(_MOST_FRAMES) // 2:
        raise OSError("there is no shared memory for further values")
    with closing(OutgoingMemory(os.urandom(8).hex())) as memory:
        size_bytes = max(memory.write(parts))
        try:
            return IncomingFrame("", memory.name, os.getpid(), memory.descriptor, size_bytes)
        except ProtocolError as error:
            raise OSError(str(error)) from None


def shared_places(buffers: Sequence[bytes | memoryview]) -> dict[int, tuple[Region, int]]:
    """Return the region and the offset of each buffer that other processes can map, by its position."""
    return {number: (region, at) for number, (region, at) in places_of(buffers).items() if region.name}


def held_bytes() -> int:
    """Return the size of the shared memory that this process keeps alive."""
    return sum(_sizes.copy().values())
