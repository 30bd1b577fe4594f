"""Pass large frames between processes of one machine through shared memory (on Linux).

The sender writes a frame to memory that has no name in the file system. The receiver opens it through the file
descriptors of the sender. The system releases the memory when no process uses it any more, in whatever way they end.

New memory takes longer to allocate than to write, so the sender uses it again when it is free. A receiver locks it. The
system releases the lock when neither the receiver nor its forks refer to the memory any more.

Each use of a value maps its arrays again. They are only copied where they are modified.
"""

from __future__ import annotations

import mmap
import os
import weakref
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path

from mpreg_lab.errors import ProtocolError

_PREFIX = "mpreg-"
_PIECE_BYTES = 4 << 20
_PARTS_AT_ONCE = 512
_MOST_MAPPINGS = 128
"""The maximum number of mappings of this process, each of which needs two open files."""
_SMALL = 8
"""A buffer that is this many times smaller than its frame is copied, so that it does not keep the frame in memory."""


def available() -> bool:
    """Return whether this system has the necessary functions."""
    return hasattr(os, "memfd_create")


# --- sender -------------------------------------------------------------------------------------------------------


class OutgoingMemory:
    """Memory for a frame that another process reads, and then for the next one.

    Args:
        name: A unique name.

    Raises:
        OSError: If there are too many open files.
    """

    def __init__(self, name: str) -> None:
        self.name = name
        self.descriptor = os.memfd_create(_PREFIX + name)

    @property
    def free(self) -> bool:
        """Whether no other process uses the memory any more."""
        import fcntl  # Does not exist on Windows.

        try:
            fcntl.flock(self.descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError:
            return False
        fcntl.flock(self.descriptor, fcntl.LOCK_UN)
        return True

    def write(self, parts: Sequence[bytes | memoryview]) -> Iterator[int]:
        """Write a frame, and yield the number of bytes written so far after each piece. Raises OSError if there is not
        enough memory.
        """
        os.ftruncate(self.descriptor, sum(map(len, parts)))
        written_bytes = 0
        for piece in pieces(parts, _PIECE_BYTES):
            piece_bytes = sum(map(len, piece))
            try:
                if os.pwritev(self.descriptor, piece, written_bytes) < piece_bytes:
                    raise OSError("there is not enough shared memory")
            except OSError:
                # Free the memory, which the receiver may have open. Truncating it later would crash a reader.
                os.ftruncate(self.descriptor, 0)
                raise
            written_bytes += piece_bytes
            yield written_bytes

    def close(self) -> None:
        """Leave the memory to its receiver."""
        os.close(self.descriptor)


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


class IncomingFrame:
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
        import fcntl  # Does not exist on Windows.

        path = Path(f"/proc/{process}/fd/{descriptor}")
        try:
            # A process in another container can have the same id.
            if str(path.readlink()).removesuffix(" (deleted)") != f"/memfd:{_PREFIX}{name}":
                raise OSError(f"{path} is something else")
            self._descriptor = os.open(path, os.O_RDONLY)
        except OSError as exc:
            raise ProtocolError(f"the shared memory of a frame is not accessible: {exc}") from exc
        weakref.finalize(self, os.close, self._descriptor)
        fcntl.flock(self._descriptor, fcntl.LOCK_SH)
        self.u = u
        self.size_bytes = size_bytes

    def read(self) -> memoryview:
        """Return the frame. Raises ProtocolError if it is not complete."""
        if os.fstat(self._descriptor).st_size != self.size_bytes:
            raise ProtocolError("a frame in shared memory is not complete")
        if _may_map():
            with suppress(OSError):  # There are too many open files.
                mapping = _Mapping(self._descriptor, self.size_bytes, access=mmap.ACCESS_COPY)
                mapping.frame = self
                _mappings.add(mapping)
                return memoryview(mapping)
        frame = memoryview(bytearray(self.size_bytes))
        at = 0
        while count := os.preadv(self._descriptor, [frame[at:]], at):
            at += count
        return frame


class _Mapping(mmap.mmap):
    """The memory of a frame. Changes are not visible to others."""

    frame: IncomingFrame


_mappings: weakref.WeakSet[_Mapping] = weakref.WeakSet()


def is_frame(mapping: mmap.mmap) -> bool:
    """Whether a memory map holds a received frame. Its arrays are ordinary values."""
    return type(mapping) is _Mapping


def _may_map() -> bool:
    """Return whether there is room for another mapping. Mappings use at most a quarter of the allowed open files."""
    return len(_mappings) < min(_MOST_MAPPINGS, os.sysconf("SC_OPEN_MAX") // 8)


def writable(buffers: Sequence[bytes | memoryview]) -> list[bytearray | memoryview]:
    """Return copies of buffers that the caller may modify."""
    again: dict[int, memoryview] = {}
    copies: list[bytearray | memoryview] = []
    for buffer in buffers:
        original = buffer.obj if type(buffer) is memoryview else None
        if type(original) is not _Mapping or _SMALL * len(buffer) < len(original) or not _may_map():
            copies.append(bytearray(buffer))
            continue
        if id(original) not in again:
            again[id(original)] = original.frame.read()
        at = _address(buffer) - _address(original)
        copies.append(again[id(original)][at : at + len(buffer)])
    return copies


def _address(buffer: bytes | memoryview | mmap.mmap) -> int:
    import ctypes

    return ctypes.addressof(ctypes.c_char.from_buffer(buffer))
