"""Tells whether the SQLite connections of two processes would return the same rows. No fingerprint shows that."""

from __future__ import annotations

import sys
from contextlib import closing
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
            files = [row[2] for row in cursor.execute("PRAGMA database_list") if row[1] != "temp"]
            if all(files) and not connection.in_transaction:
                return repr(files)
            # Only this connection has the rows.
            version = None if files[0] else cursor.execute("PRAGMA schema_version").fetchone()
            return repr((files, version, connection.total_changes))
    except sqlite3.Error:  # It is closed, or belongs to another thread.
        return ""
