"""Memory that a child process writes, and that its parent can still read after the child has crashed."""

from __future__ import annotations

import mmap
import os
import sys
import tempfile
from pathlib import Path

from .memory_files import file_in_memory


class CrashMemory:
    """The parent's end. The memory is filled with zeros.

    Attributes:
        name: What the child passes to `attach`, until `hide` is called.

    Raises:
        OSError: If the system has no such memory left.
    """

    def __init__(self, size_bytes: int) -> None:
        self._descriptor: int | None = None
        self._path: Path | None = None
        if sys.platform == "win32":
            self.name = f"mpreg-{os.urandom(16).hex()}"
            self.memory = mmap.mmap(-1, size_bytes, tagname=self.name)
            return
        try:
            self._descriptor, self.name = file_in_memory("mpreg-journal")
        except OSError:
            self._descriptor, self.name = tempfile.mkstemp(prefix="mpreg-")
            self._path = Path(self.name)
        try:
            os.ftruncate(self._descriptor, size_bytes)
            self.memory = mmap.mmap(self._descriptor, size_bytes)
        except OSError:
            self.hide()
            raise

    def hide(self) -> None:
        """Remove the name, so that the memory ends with its processes."""
        descriptor, self._descriptor = self._descriptor, None
        if descriptor is not None:
            os.close(descriptor)
            if self._path is not None:
                self._path.unlink(missing_ok=True)

    def close(self) -> None:
        """Release the memory in this process."""
        self.hide()
        self.memory.close()


def attach(name: str, size_bytes: int) -> mmap.mmap:
    """Return the child's end. Raises OSError if it cannot be opened."""
    if sys.platform == "win32":
        return mmap.mmap(-1, size_bytes, tagname=name)
    with Path(name).open("r+b") as file:
        return mmap.mmap(file.fileno(), size_bytes)
