"""File locks for the programs that share a store. The system releases them when a program ends, in whatever way.

Unlike the locks of SQLite, they belong to an open file, not to a process. So they also work between threads.
"""

from __future__ import annotations

import errno
import os
import re
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from mpreg_lab import runtime
from mpreg_lab.errors import MissingLibraryError

from .files import files_in

try:
    import fcntl
except ImportError:
    raise MissingLibraryError("a store needs Linux or macOS, because it uses file locks") from None

_POLL_S = 0.002
_WRITER_LOCK = re.compile(r"[0-9a-f]{16}\.lock")
"""The folder may contain files of the user too, such as uv.lock."""


@contextmanager
def exclusive(folder: Path, timeout_s: float) -> Iterator[None]:
    """Lock a store briefly, to create, migrate or delete its database, or to add or remove a writer.

    Raises:
        BlockingIOError: If it is still locked after the timeout.
    """
    until_s = runtime.monotonic() + timeout_s
    descriptor = os.open(folder / "lock", os.O_WRONLY | os.O_CREAT, 0o600)
    try:
        while not _acquired(descriptor, fcntl.LOCK_EX):
            if runtime.monotonic() > until_s:
                raise BlockingIOError(errno.EWOULDBLOCK, "the store is locked")
            runtime.sleep(_POLL_S)
        yield
    finally:
        fcntl.flock(descriptor, fcntl.LOCK_UN)  # A fork may have the file open too.
        os.close(descriptor)


class WriterLock:
    """Tells other programs that a writer is alive. It is held while the writer has runs in progress."""

    def __init__(self, folder: Path, writer: str, timeout_s: float) -> None:
        self._path = folder / f"{writer}.lock"
        with exclusive(folder, timeout_s):
            self._descriptor = os.open(self._path, os.O_WRONLY | os.O_CREAT, 0o600)
            fcntl.flock(self._descriptor, fcntl.LOCK_EX)

    def release(self) -> None:
        with suppress(OSError):
            self._path.unlink()
        os.close(self._descriptor)


def writers(folder: Path) -> list[str]:
    """Return the writers that have a lock file. Those that were killed have left theirs behind."""
    return [path.stem for path in files_in(folder) if _WRITER_LOCK.fullmatch(path.name)]


def is_alive(folder: Path, writer: str) -> bool:
    """Return whether a writer holds its lock."""
    try:
        with (folder / f"{writer}.lock").open("rb") as file:
            return not _acquired(file.fileno(), fcntl.LOCK_SH)
    except FileNotFoundError:
        return False


def remove_dead_writers(folder: Path, timeout_s: float) -> None:
    """Remove the lock files that no writer holds."""
    with exclusive(folder, timeout_s):  # Otherwise, a writer could take its lock between the check and the removal.
        for writer in writers(folder):
            if not is_alive(folder, writer):
                (folder / f"{writer}.lock").unlink(missing_ok=True)


def _acquired(descriptor: int, kind: int) -> bool:
    try:
        fcntl.flock(descriptor, kind | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True
