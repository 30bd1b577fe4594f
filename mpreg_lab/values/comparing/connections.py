"""Tells whether the SQLite connections of two processes would return the same rows. No fingerprint shows that."""

from __future__ import annotations

import sys
import zlib
from contextlib import closing, suppress
from typing import TYPE_CHECKING

from .fingerprint import with_objects
from .parts import Parts

if TYPE_CHECKING:
    from sqlite3 import Connection


def database_states(parts: Parts) -> tuple[str, ...]:
    """Return a text for each connection in some parts that all threads can use. Others raise in a step."""
    values = [part.value for part in parts.found if part.fingerprint.unknown]
    if not values or (sqlite3 := sys.modules.get("sqlite3")) is None:
        return ()
    connections = with_objects(values, lambda kind: issubclass(kind, sqlite3.Connection))[1]
    return tuple(filter(None, map(_state_of, connections)))


def _state_of(connection: Connection) -> str:
    import sqlite3

    try:
        with closing(sqlite3.Cursor(connection)) as cursor:
            files = {name: file for _, name, file in cursor.execute("PRAGMA database_list")}
            state: list[object] = []
            if files.pop("temp", None) is not None and cursor.execute("SELECT 1 FROM sqlite_temp_master").fetchall():
                state.append(zlib.crc32(connection.serialize(name="temp")))
            paths = list(files.values())
            if not paths[0]:
                state.append(cursor.execute("PRAGMA schema_version").fetchone())
            if not all(paths) or any(_has_uncommitted_rows(connection, name) for name in files):
                state.append(connection.total_changes)  # Only this connection has these rows.
            return repr((paths, state))
    except sqlite3.Error:  # It is closed, or belongs to another thread.
        return ""


def _has_uncommitted_rows(connection: Connection, name: str) -> bool:
    import sqlite3

    if connection.autocommit is not False:
        return connection.in_transaction
    # A transaction is always open. Python only shows that it has written through a backup, which SQLite then refuses.
    statuses = []

    def stop(status: int, *_: int) -> None:
        statuses.append(status)
        raise StopIteration

    with closing(sqlite3.connect(":memory:")) as copy, suppress(StopIteration):
        connection.backup(copy, pages=1, progress=stop, name=name)
    return sqlite3.SQLITE_BUSY in statuses
