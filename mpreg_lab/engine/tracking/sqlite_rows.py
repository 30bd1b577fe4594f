"""Digests what a SQLite database holds. Its bytes differ after each write, even if the same rows were written."""

from __future__ import annotations

import hashlib
from contextlib import closing
from functools import lru_cache
from pathlib import Path

from mpreg_lab.protocol.file_states import Stamp

from .digests import content_of, stamp_of
from .states import FILE, kind_of, status_of

_MOST_BYTES = 32 << 20
"""Writers wait while a database is read, and by default give up after 5 s."""
_ROWS_AT_ONCE = 1000


def digest_of_rows(path: str, written_at: float) -> str:
    """Return a digest of the tables of a database, as a step has left them at some time.

    For a file whose rows cannot be read, its bytes count. Empty: it has changed since, or is too large.
    """
    found = [status for status in map(status_of, (path, f"{path}-wal")) if status is not None and status.st_size]
    if not found or sum(status.st_size for status in found) > _MOST_BYTES:
        return ""
    if any(status.st_mtime > written_at for status in found):
        return ""
    if kind_of(status_of(path)) != FILE:
        return ""
    # SQLite takes any file of one byte for an empty database.
    rows = _digest(Path(path).absolute(), written_at, *map(stamp_of, found)) if found[0].st_size > 1 else ""
    if rows or any(status_of(path + log) for log in ("-wal", ".wal")):
        return rows
    return content_of(path, found[0], wait=True)[0]


@lru_cache(64)  # All items of a fan-out ask.
def _digest(path: Path, _written_at: float, *_stamps: Stamp) -> str:
    import sqlite3

    digest = hashlib.sha256()
    try:
        # A connection that may only read would leave the files of a write-ahead log behind.
        with closing(sqlite3.connect(f"{path.as_uri()}?mode=rw", uri=True, timeout=0)) as database:
            database.execute("BEGIN")
            schema = database.execute("SELECT type, name, sql FROM sqlite_master ORDER BY type, name").fetchall()
            version = database.execute("PRAGMA user_version").fetchall()
            digest.update(ascii((schema, version)).encode())
            for table in [name.replace('"', '""') for kind, name, _ in schema if kind == "table"]:
                digest.update(ascii(table).encode())
                cursor = database.execute(f'SELECT * FROM "{table}"')
                while rows := cursor.fetchmany(_ROWS_AT_ONCE):
                    digest.update(ascii(rows).encode())
    except sqlite3.Error:
        return ""
    return digest.hexdigest()
