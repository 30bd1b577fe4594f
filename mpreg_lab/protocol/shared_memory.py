"""Pass large frames between processes of one machine through shared memory (on Linux).

The sender writes a frame to memory that has no name in the file system. The receiver opens it through the file
descriptors of the sender. The system releases the memory when no process uses it any more, in whatever way they end.

New memory takes longer to allocate than to write, so the sender uses it again when it is free. A receiver locks it. The
system releases the lock when neither the receiver nor its forks refer to the memory any more.

Each use of a value maps its arrays again. They are only copied where they are modified. Arrays that are already in
shared memory are not written again: the receiver opens that memory too.
"""

from __future__ import annotations

import os
import weakref
from collections.abc import Iterator, Sequence
from contextlib import closing
from pathlib import Path

from mpreg_lab.errors import ProtocolError

from .mappings import Region, places_of

_PREFIX = "mpreg-"
_PIECE_BYTES = 4 << 20
SHARED_BYTES = 16_000_000
"""A larger value moves to shared memory when it is used a second time. That takes as long as two copies."""
_PARTS_AT_ONCE = 512
_MOST_FRAMES = 1024
"""Further frames are copied, because each one needs an open file."""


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
        import fcntl  # Does not exist on Windows.

        path = Path(f"/proc/{process}/fd/{descriptor}")
        try:
            # A process in another container can have the same id.
            if str(path.readlink()).removesuffix(" (deleted)") != f"/memfd:{_PREFIX}{name}":
                raise OSError(f"{path} is something else")
            super().__init__(os.open(path, os.O_RDONLY), size_bytes)
        except OSError as exc:
            raise ProtocolError(f"the shared memory of a frame is not accessible: {exc}") from exc
        self._may_stay = len(_sizes) < _most_frames()
        _sizes[self.descriptor] = size_bytes
        weakref.finalize(self, _close, self.descriptor).atexit = False
        fcntl.flock(self.descriptor, fcntl.LOCK_SH)
        self.u, self.name = u, name

    def read(self) -> memoryview:
        """Return the frame. Raises ProtocolError if it is not complete."""
        if os.fstat(self.descriptor).st_size != self.size_bytes:
            raise ProtocolError("a frame in shared memory is not complete")
        return super().read() if self._may_stay else self.copy()


def _close(descriptor: int) -> None:
    del _sizes[descriptor]
    os.close(descriptor)


_sizes: dict[int, int] = {}
"""The sizes of the frames by their descriptors."""


def written(parts: Sequence[bytes | memoryview]) -> Region:
    """Copy parts to new shared memory, which this process and others can map. Raises OSError if that is impossible."""
    if not available() or len(_sizes) >= _most_frames() // 2:
        raise OSError("there is no shared memory for further values")
    with closing(OutgoingMemory(os.urandom(8).hex())) as memory:
        size_bytes = max(memory.write(parts))
        try:
            return IncomingFrame("", memory.name, os.getpid(), memory.descriptor, size_bytes)
        except ProtocolError as error:
            raise OSError(str(error)) from None


def shared_places(buffers: Sequence[bytes | memoryview]) -> dict[int, tuple[IncomingFrame, int]]:
    """Return the memory and the offset of each buffer that other processes can map, by its position."""
    return {
        number: (region, at) for number, (region, at) in places_of(buffers).items() if type(region) is IncomingFrame
    }


def held_bytes() -> int:
    """Return the size of the shared memory that this process keeps alive."""
    return sum(_sizes.copy().values())


def _most_frames() -> int:
    """Return how many frames may stay open. They use at most a quarter of the allowed open files."""
    return min(_MOST_FRAMES, os.sysconf("SC_OPEN_MAX") // 4)
