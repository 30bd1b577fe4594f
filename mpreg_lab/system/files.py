"""Read, replace and remove files that other processes use at the same time, and temporary files."""

from __future__ import annotations

import io
import os
import shutil
import sys
import tempfile
from contextlib import suppress
from pathlib import Path

from mpreg_lab import runtime

if sys.platform == "win32":
    from .windows import files as windows

_MOST_BYTES = 1 << 30
"""The limit for one read or write."""


def open_to_read(path: str | Path) -> io.FileIO:
    """Open a file without a buffer. Others can write, replace and remove it meanwhile."""
    if sys.platform == "win32":
        return io.FileIO(windows.open_to_read(path))
    return io.FileIO(path)


def replace(source: str | Path, target: str | Path) -> None:
    """Rename a file. Processes that have opened or mapped the target keep its content."""
    if sys.platform == "win32":
        windows.replace(Path(source), Path(target))
    else:
        os.replace(source, target)


def remove(path: Path) -> None:
    """Remove a file, if it exists. On Windows, one that is mapped stays in its folder under another name."""
    if sys.platform == "win32":
        windows.remove(path)
    else:
        path.unlink(missing_ok=True)


def remove_folder(folder: Path) -> None:
    """Remove a folder of files as far as that is possible. See `remove`."""
    shutil.rmtree(folder, ignore_errors=True)
    if sys.platform == "win32" and not os.path.islink(folder):
        with suppress(OSError):
            for path in [path for path in folder.iterdir() if path.is_file()]:
                with suppress(OSError):
                    remove(path)


def status(file: str | int) -> os.stat_result:
    """Like `os.stat`. On all systems, `st_ctime_ns` of a file is its last change, which `os.utime` cannot set."""
    if sys.platform == "win32":
        return windows.status(file)
    return os.stat(file)


def path_limit() -> int | None:
    """Return how many characters a path can have. None: at least a thousand."""
    return 259 if sys.platform == "win32" and not windows.has_long_paths() else None


class TemporaryFile:
    """A file that others cannot open. The system removes it when it is closed or the process ends. Thread-safe."""

    def __init__(self, folder: Path) -> None:
        if sys.platform == "win32":
            self._file = io.FileIO(windows.create_temporary(folder), "r+")
        else:
            self._file = tempfile.TemporaryFile(buffering=0, prefix="mpreg-", dir=folder)  # noqa: SIM115 - see `close`
        self.descriptor = self._file.fileno()
        self._lock = runtime.Lock()

    def write_at(self, data: memoryview, offset: int) -> int:
        """Write the start of the data or all of it, and return the number of bytes."""
        if sys.platform != "win32" and hasattr(os, "pwrite"):  # Forks share the position in the file.
            return os.pwrite(self.descriptor, data[:_MOST_BYTES], offset)
        with self._lock:
            self._file.seek(offset)
            return self._file.write(data[:_MOST_BYTES])

    def read_into(self, buffer: memoryview, offset: int) -> int:
        """Fill the start of the buffer or all of it, and return the number of bytes."""
        if sys.platform != "win32" and hasattr(os, "preadv"):
            return os.preadv(self.descriptor, [buffer[:_MOST_BYTES]], offset)
        with self._lock:
            self._file.seek(offset)
            return self._file.readinto(buffer[:_MOST_BYTES]) or 0

    def shorten(self, size_bytes: int) -> None:
        """Release the space after this size, if possible. Windows refuses while a part of the file is mapped."""
        with self._lock, suppress(OSError):
            self._file.truncate(size_bytes)

    def close(self) -> None:
        self._file.close()


def temporary_folders() -> list[Path]:
    """Return the folders for large temporary files, the best one first. Some may not exist."""
    folders = []
    with suppress(OSError, RuntimeError):
        folders.append(Path(tempfile.gettempdir()))
        if sys.platform != "win32":
            folders.append(Path("/var/tmp"))
        folders.append(Path.home())
    return folders
