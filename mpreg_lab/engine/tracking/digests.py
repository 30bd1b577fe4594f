"""The digests of files. A file is read again only if its stamp has changed.

The stamp includes the time of the last status change, which programs cannot set. File systems round that time, so a
stamp proves nothing while the file can be changed again within the same tick.
"""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path

from mpreg_lab import runtime
from mpreg_lab.protocol.file_states import Stamp
from mpreg_lab.system import files
from mpreg_lab.system.permissions import make_folder
from mpreg_lab.values.comparing.hashing import digest_of, new_hash

BY_STAMP = "stamp "
"""Starts the value of a file that is compared by its stamp alone."""

_TICK_NS, _COARSE_TICK_NS = 20_000_000, 2_100_000_000
_CHUNK_BYTES = 1 << 20
_MOST_DIGESTS = 200_000
_MOST_LOGS = 4
_LINE_BYTES = 66
_DATABASES = (".db", ".db3", ".sqlite", ".sqlite3", ".duckdb", ".ddb", ".gpkg", ".wal", "-wal", "-shm")

databases: set[int] = set()
"""The inodes of the files that steps have opened as databases."""
_known: dict[str, str] = {}
"""The digests of contents, by the digest of a path and a stamp."""
_locks = [runtime.Lock() for _ in range(64)]


class SharedLog:
    """A private file to which several processes append lines. It is emptied when it is full. Errors are ignored."""

    def __init__(self, path: Path, most_bytes: int) -> None:
        self._path, self._most_bytes = path, most_bytes
        self._read_bytes = 0

    def new_lines(self) -> list[str]:
        """Return the lines that were added since the last time."""
        with suppress(OSError):
            size_bytes = self._path.stat().st_size
            if size_bytes != self._read_bytes:
                with self._path.open("rb") as file:
                    file.seek(self._read_bytes if size_bytes > self._read_bytes else 0)
                    lines, self._read_bytes = file.read().decode("latin-1").splitlines(), file.tell()
                return lines
        return []

    def add(self, line: str) -> None:
        """Append a line."""
        with suppress(OSError):
            make_folder(self._path.parent)
            with os.fdopen(os.open(self._path, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600), "ab") as file:
                if file.tell() > self._most_bytes:
                    file.truncate(0)
                file.write(f"{line}\n".encode())


_logs: dict[str, SharedLog] = {}
"""For each store, a log with one line for each item of `_known`."""


def keep_digests_in(folder: Path) -> None:
    """Save the digests that this process computes in a folder of a store, and use those that are there."""
    name = os.path.normcase(f"{folder.absolute()}{os.sep}")
    path = folder.absolute() / "file_digests_1"
    _logs[name] = _logs.pop(name, SharedLog(path, _MOST_DIGESTS * _LINE_BYTES // 2))
    for oldest in [*_logs][:-_MOST_LOGS]:
        _logs.pop(oldest, None)


def is_in_store(absolute: str) -> bool:
    """Return whether a path belongs to the cache itself."""
    return os.path.normcase(absolute).startswith(tuple(_logs))


def stamp_of(status: os.stat_result) -> Stamp:
    """Return the stamp of a file."""
    return status.st_size, status.st_mtime_ns, status.st_ctime_ns, status.st_ino


def content_of(path: str, status: os.stat_result, *, wait: bool, by_stamp: bool = False) -> tuple[str, Stamp | None]:
    """Return the digest of a regular file, and the stamp that proves it, if there is one.

    Args:
        wait: Whether to wait up to 20 ms for a file that has just been changed, so that its stamp can be trusted.
        by_stamp: Whether the stamp takes the place of the digest.
    """
    stamp = stamp_of(status)
    is_log = path.endswith("-wal")  # SQLite sets its owner, and so its status, for each reader.
    changed_ns = status.st_mtime_ns if is_log else status.st_ctime_ns
    left_ns = changed_ns + (_TICK_NS if changed_ns % 10_000_000 else _COARSE_TICK_NS) - runtime.time_ns()
    if 0 < left_ns <= _TICK_NS and (wait or status.st_size >= _CHUNK_BYTES):
        runtime.sleep(left_ns / 1e9)
        left_ns = 0
    trusted = stamp if left_ns <= 0 else None
    if by_stamp or path.endswith(_DATABASES) or status.st_ino in databases:
        # Closing a file releases all locks that the process has on it, and a database relies on these.
        value = f"{status.st_size} {changed_ns} {status.st_ino}" if trusted else runtime.token_hex(8)
        return BY_STAMP + value, None if is_log else trusted
    key = _key(path, stamp)
    with _locks[hash(key) % len(_locks)]:  # Steps that start together read a file once.
        if (digest := known_digest(path, stamp)) is not None:
            return digest, stamp
        try:
            digest, after = _read(path) if status.st_size else (digest_of(b"").hex(), stamp)
        except OSError:
            return "unreadable", None
        if after != stamp or trusted is None:
            return digest, None
        if len(_known) > _MOST_DIGESTS:
            _known.clear()
        _known[key] = digest
        for log in tuple(_logs.values()):
            log.add(f"{key} {digest}")
    return digest, stamp


def known_digest(path: str, stamp: Stamp | str) -> str | None:
    """Return the digest that a file had with a stamp. None if it was not read then."""
    key = _key(path, stamp)
    if key not in _known:
        for log in tuple(_logs.values()):
            _known.update((line[:32], line[33:]) for line in log.new_lines() if len(line) == _LINE_BYTES - 1)
    return _known.get(key)


def note_output(writer: str, path: str) -> None:
    """Remember that a step writes a path that it names. The logs have this as a line whose digest is its key."""
    if not is_output(writer, path):
        key = _key(path, writer)
        _known[key] = key
        for log in tuple(_logs.values()):
            log.add(f"{key} {key}")


def is_output(writer: str, path: str) -> bool:
    """Return whether `note_output` was called with these values, in this process or in one with the same store."""
    return known_digest(path, writer) is not None


def _key(path: str, stamp: Stamp | str) -> str:
    return digest_of(os.fsencode(f"{stamp} {os.path.abspath(path)}")).hex()


def _read(path: str) -> tuple[str, Stamp]:
    found = new_hash()
    with files.open_to_read(path) as file:
        while chunk := file.read(_CHUNK_BYTES):
            found.update(chunk)
        return found.hexdigest(), stamp_of(files.status(file.fileno()))
