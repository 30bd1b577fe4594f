"""Locks of files. They belong to an open file, so they also work between threads, and end with the process.

The library filelock is not used, because it has no shared locks, with which readers see whether a writer is alive.
"""

from __future__ import annotations

import os
import sys
from pathlib import Path

from mpreg_lab.errors import MissingLibraryError

if sys.platform == "win32":
    from .windows import files as windows
else:
    try:
        import fcntl
    except ImportError:
        raise MissingLibraryError("a store needs file locks, which this system does not have") from None


class LockFile:
    """An open file that can be locked. Others can remove it meanwhile.

    Args:
        create: Whether to create the file if it is missing. Otherwise, only a shared lock can be acquired.
    """

    def __init__(self, path: Path, *, create: bool = True) -> None:
        if sys.platform == "win32":
            self._descriptor = windows.open_or_create(path) if create else windows.open_to_read(path)
        else:
            self._descriptor = os.open(path, os.O_WRONLY | os.O_CREAT if create else os.O_RDONLY, 0o600)

    def acquire(self, *, shared: bool = False, wait: bool = False) -> bool:
        """Lock the file. Return False if another lock prevents that."""
        if sys.platform == "win32":
            return windows.lock(self._descriptor, shared=shared, wait=wait)
        else:  # noqa: RET505 - mypy skips only this branch on Windows
            kind = (fcntl.LOCK_SH if shared else fcntl.LOCK_EX) | (0 if wait else fcntl.LOCK_NB)
            try:
                fcntl.flock(self._descriptor, kind)
            except BlockingIOError:
                return False
            return True

    def close(self) -> None:
        """Release the lock, if it is held, and close the file."""
        try:
            if sys.platform == "win32":
                windows.unlock(self._descriptor)
            else:
                fcntl.flock(self._descriptor, fcntl.LOCK_UN)  # A fork may have the file open too.
        finally:
            os.close(self._descriptor)
