"""File locks for the programs that share a store. The system releases them when a program ends, in whatever way.

Unlike the locks of SQLite, they belong to an open file, not to a process. So they also work between threads.
"""

from __future__ import annotations

import errno
import re
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path

from mpreg_lab import runtime
from mpreg_lab.system.locks import LockFile

from .files import files_in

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
    with closing(LockFile(folder / "lock")) as file:
        while not file.acquire():
            if runtime.monotonic() > until_s:
                raise BlockingIOError(errno.EWOULDBLOCK, "the store is locked")
            runtime.sleep(_POLL_S)
        yield


class WriterLock:
    """Tells other programs that a writer is alive. It is held while the writer has runs in progress."""

    def __init__(self, folder: Path, writer: str, timeout_s: float) -> None:
        self._path = folder / f"{writer}.lock"
        with exclusive(folder, timeout_s):
            self._file = LockFile(self._path)
            self._file.acquire(wait=True)

    def release(self) -> None:
        with suppress(OSError):
            self._path.unlink()
        self._file.close()


def writers(folder: Path) -> list[str]:
    """Return the writers that have a lock file. Those that were killed have left theirs behind."""
    return [path.stem for path in files_in(folder) if _WRITER_LOCK.fullmatch(path.name)]


def is_alive(folder: Path, writer: str) -> bool:
    """Return whether a writer holds its lock."""
    try:
        with closing(LockFile(folder / f"{writer}.lock", create=False)) as file:
            return not file.acquire(shared=True)
    except FileNotFoundError:
        return False


def remove_dead_writers(folder: Path, timeout_s: float) -> None:
    """Remove the lock files that no writer holds."""
    with exclusive(folder, timeout_s):  # Otherwise, a writer could take its lock between the check and the removal.
        for writer in writers(folder):
            if not is_alive(folder, writer):
                (folder / f"{writer}.lock").unlink(missing_ok=True)
