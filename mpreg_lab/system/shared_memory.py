"""Memory that one process writes and others map. The system releases it when no process uses it, however they end.

On Linux, it has no name in the file system. A reader opens it through the file descriptors of the writer, and locks it.
The lock lasts as long as the reader or one of its forks refers to the memory.

On Windows, it is a named section of a fixed size, which is used once. Other systems have no such memory.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Sequence
from pathlib import Path

from .mappings import map_file
from .memory_files import file_in_memory, has_files_in_memory

_PREFIX = "mpreg-"


def available() -> bool:
    """Return whether this system has such memory."""
    return sys.platform == "win32" or has_files_in_memory()


if sys.platform == "win32":
    from .windows import memory as windows
    from .windows.api import close_handle

    def most_readers(wanted: int) -> int:
        """Return how many of the wanted readers may be open at once."""
        return wanted

    class Writer:
        """See the class for Linux."""

        is_reusable = False
        free = False

        def __init__(self, name: str) -> None:
            self.name = name
            self.descriptor = 0

        def reserve(self, size_bytes: int) -> None:
            if not self.descriptor:
                self.descriptor = windows.create_section(_PREFIX + self.name, size_bytes)

        def write_at(self, parts: Sequence[memoryview], offset: int) -> None:
            with windows.viewed(self.descriptor, windows.WRITE, sum(map(len, parts)), offset) as view:
                at = 0
                for part in parts:
                    view[at : at + len(part)] = part.cast("B")
                    at += len(part)

        def close(self) -> None:
            if self.descriptor:
                close_handle(self.descriptor)

    class Reader:
        """See the class for Linux."""

        is_complete = True

        def __init__(self, name: str, process: int, descriptor: int, size_bytes: int) -> None:
            self.descriptor, self._size_bytes = windows.open_section(_PREFIX + name), size_bytes
            try:
                self.read_into(memoryview(bytearray(1)), size_bytes - 1)  # It may be smaller than announced.
            except OSError:
                self.close()
                raise

        def map(self) -> int | None:
            try:
                return windows.map_section(self.descriptor, windows.COPY, self._size_bytes)
            except OSError:
                return None

        def read_into(self, buffer: memoryview, offset: int) -> int:
            count = min(len(buffer), self._size_bytes - offset)
            if count > 0:
                with windows.viewed(self.descriptor, windows.READ, count, offset) as view:
                    buffer[:count] = view
            return max(0, count)

        def close(self) -> None:
            close_handle(self.descriptor)

else:

    def most_readers(wanted: int) -> int:
        """Return how many of the wanted readers may be open at once. They get a quarter of the allowed open files."""
        return min(wanted, os.sysconf("SC_OPEN_MAX") // 4)

    class Writer:
        """Creates memory and writes to it. All methods raise OSError if there is not enough, or too many open files.

        Args:
            name: A unique name.

        Attributes:
            descriptor: What a reader needs besides the name, the size and the id of this process.
        """

        is_reusable = True
        """Whether the memory can become free."""

        def __init__(self, name: str) -> None:
            self.name = name
            self.descriptor, _ = file_in_memory(_PREFIX + name)

        @property
        def free(self) -> bool:
            """Whether the memory can be written again, because no reader uses it any more."""
            import fcntl  # A browser tab may lack it.

            try:
                fcntl.flock(self.descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except OSError:
                return False
            fcntl.flock(self.descriptor, fcntl.LOCK_UN)
            return True

        def reserve(self, size_bytes: int) -> None:
            """Set the size of the next content. Readers can open the memory from now on."""
            os.ftruncate(self.descriptor, size_bytes)

        def write_at(self, parts: Sequence[memoryview], offset: int) -> None:
            try:
                if os.pwritev(self.descriptor, parts, offset) < sum(map(len, parts)):
                    raise OSError("there is not enough shared memory")
            except OSError:
                # Free the memory, which a reader may have open. Truncating it later would crash the reader.
                os.ftruncate(self.descriptor, 0)
                raise

        def close(self) -> None:
            """Leave the memory to its readers."""
            os.close(self.descriptor)

    class Reader:
        """Opens the memory of a writer or of another reader. Raises OSError if it is not accessible.

        Args:
            process: The id of the other process.
            descriptor: The descriptor of the memory in that process.
        """

        def __init__(self, name: str, process: int, descriptor: int, size_bytes: int) -> None:
            import fcntl  # A browser tab may lack it.

            path = Path(f"/proc/{process}/fd/{descriptor}")
            # A process in another container can have the same id.
            if str(path.readlink()).removesuffix(" (deleted)") != f"/memfd:{_PREFIX}{name}":
                raise OSError(f"{path} is something else")
            self.descriptor, self._size_bytes = os.open(path, os.O_RDONLY), size_bytes
            fcntl.flock(self.descriptor, fcntl.LOCK_SH)

        @property
        def is_complete(self) -> bool:
            """Whether the memory has the announced size. Otherwise, using a mapping would crash this process."""
            return os.fstat(self.descriptor).st_size == self._size_bytes

        def map(self) -> int | None:
            """Map all of the memory copy-on-write, and return its address. None if the system refuses."""
            return map_file(self.descriptor, self._size_bytes, copy_on_write=True)

        def read_into(self, buffer: memoryview, offset: int) -> int:
            """Copy from the memory, and return the number of bytes."""
            return os.preadv(self.descriptor, [buffer], offset)

        def close(self) -> None:
            os.close(self.descriptor)
