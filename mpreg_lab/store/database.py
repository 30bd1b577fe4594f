"""The SQLite database of a store: its formats, their migrations, and its errors."""

from __future__ import annotations

import errno
import logging
import os
import sqlite3
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import msgspec

from mpreg_lab.errors import StoreError
from mpreg_lab.system.permissions import create_file

from .files import files_in, make_private
from .locks import exclusive

FILE_NAME = "runs.sqlite3"
MIGRATIONS = {
    1: """
    CREATE TABLE run (
        number INTEGER PRIMARY KEY AUTOINCREMENT,
        id TEXT NOT NULL UNIQUE,
        writer TEXT NOT NULL,
        began_s REAL NOT NULL,
        timeout_s REAL,
        name TEXT NOT NULL,
        status TEXT NOT NULL,
        steps INTEGER NOT NULL,
        size_bytes INTEGER NOT NULL,
        plan BLOB NOT NULL,
        state BLOB NOT NULL
    );
    CREATE TABLE step (
        run INTEGER NOT NULL REFERENCES run ON DELETE CASCADE,
        step INTEGER NOT NULL,
        state BLOB NOT NULL,
        PRIMARY KEY (run, step)
    ) WITHOUT ROWID;
    CREATE TABLE value (
        run INTEGER NOT NULL REFERENCES run ON DELETE CASCADE,
        step INTEGER NOT NULL,
        lengths BLOB NOT NULL,
        content BLOB,
        PRIMARY KEY (run, step)
    );
    """,
    # The version of Python that has saved a run. NULL: unknown.
    2: "ALTER TABLE run ADD COLUMN python TEXT",
    # Equal values are saved once, and pickles name modules that earlier versions do not have. A value with a digest is
    # in a file if its content is NULL, and otherwise in the table `shared`. `head`: see `LargeValue`.
    3: """
    ALTER TABLE value ADD COLUMN head BLOB;
    ALTER TABLE value ADD COLUMN digest TEXT;
    ALTER TABLE value ADD COLUMN shared_bytes INTEGER;
    CREATE INDEX by_digest ON value (digest, shared_bytes) WHERE digest IS NOT NULL;
    CREATE TABLE shared (digest TEXT PRIMARY KEY, content BLOB NOT NULL);
    """,
    # The run of a loop has ranges of steps. They are applied in the order of their numbers, and before single steps.
    4: """
    CREATE TABLE step_range (
        number INTEGER PRIMARY KEY,
        run INTEGER NOT NULL REFERENCES run ON DELETE CASCADE,
        state BLOB NOT NULL
    );
    CREATE INDEX by_run ON step_range (run);
    """,
    # The tables are the same, but pickles name modules that earlier versions do not have.
    5: "",
    # Pickled steps have the fields of `after`, and can name the functions of stages.
    6: "",
    # Runs have notices, and steps their processors and overhead. Pickled steps can name further functions of stages.
    7: "",
}
"""The statements that lead to each format from the previous one. A new one needs a fixture in tests/stored."""
FORMAT = max(MIGRATIONS)

_logger = logging.getLogger(__name__)


class BrokenStoreError(StoreError):
    """The database is damaged, has a newer format, or has no space left. `Store.clear` deletes it."""


class BusyStoreError(StoreError):
    """The store is locked, or too many files are open. A later attempt may succeed."""


def connect(folder: Path, timeout_s: float) -> sqlite3.Connection:
    """Open the database of a store. Create it if it does not exist, and migrate it if it has an older format."""
    make_private(folder)
    path = folder / FILE_NAME
    # Only SQLite may open an existing database. Closing the file releases all locks that SQLite holds in this process,
    # and other programs then delete the write-ahead log that is in use.
    if not path.exists():
        with exclusive(folder, timeout_s), suppress(FileExistsError):
            create_file(path, exclusive=True).close()
    db = sqlite3.connect(path, timeout=timeout_s, isolation_level=None)
    try:
        db.execute("PRAGMA foreign_keys = ON")
        if _format(db, folder) < FORMAT:
            # SQLite does not wait for its own locks when it changes the journal mode.
            with exclusive(folder, timeout_s):
                _migrate(db, folder)
        db.execute("PRAGMA synchronous = NORMAL")
    except BaseException:
        db.close()
        raise
    return db


def _format(db: sqlite3.Connection, folder: Path) -> int:
    """Return the format of a database, 0 if it is new. Raises BrokenStoreError if it is unknown."""
    found: int = db.execute("PRAGMA user_version").fetchone()[0]
    if not 0 <= found <= FORMAT:
        raise BrokenStoreError(
            f"the store {str(folder)!r} has format {found}, and this version of mpreg_lab knows formats up to "
            f"{FORMAT}. Upgrade mpreg_lab, use another folder, or remove its runs: Store({str(folder)!r}).clear()"
        )
    return found


def _migrate(db: sqlite3.Connection, folder: Path) -> None:
    """Apply the missing migrations in one transaction, so that a kill leaves the previous format."""
    if not _format(db, folder):
        db.execute("PRAGMA auto_vacuum = FULL")
        db.execute("PRAGMA journal_mode = WAL").fetchall()  # It ends, and can fail, only after its row.
    with transaction(db):
        # Another program may have been faster.
        before = _format(db, folder)
        for number in range(before + 1, FORMAT + 1):
            for statement in MIGRATIONS[number].split(";"):
                db.execute(statement)
            db.execute(f"PRAGMA user_version = {number}")
    if 0 < before < 4 and files_in(folder / "cache"):
        _logger.warning(
            "the store %r was written by mpreg_lab 0.3.0 or earlier. What was cached through apply() or joblib is "
            "computed once more, because each row and task has its own entry now",
            str(folder),
        )


@contextmanager
def transaction(db: sqlite3.Connection) -> Iterator[None]:
    """Commit the changes at the end, or undo them if there is an exception."""
    with db:
        db.execute("BEGIN IMMEDIATE")
        yield


@contextmanager
def store_errors(folder: Path) -> Iterator[None]:
    """Raise a StoreError instead of the exceptions of SQLite and the file system."""
    try:
        yield
    except (sqlite3.Error, OSError, msgspec.MsgspecError) as exc:
        raise _explained(exc, folder) from exc


def _explained(exc: Exception, folder: Path) -> StoreError:
    where, clear = f"the store {str(folder)!r}", f"Store({str(folder)!r}).clear()"
    code, number = getattr(exc, "sqlite_errorcode", 0) & 0xFF, getattr(exc, "errno", None)
    if code in (sqlite3.SQLITE_BUSY, sqlite3.SQLITE_LOCKED, sqlite3.SQLITE_PROTOCOL) or number == errno.EWOULDBLOCK:
        return BusyStoreError(f"{where} is locked by another program. Close that program, or use another folder")
    if number in (errno.EMFILE, errno.ENFILE) or (code == sqlite3.SQLITE_CANTOPEN and _too_many_open_files()):
        return BusyStoreError(f"{where} cannot be used: too many open files. Close some, or raise the limit: ulimit -n")
    if code == sqlite3.SQLITE_FULL or number in (errno.ENOSPC, errno.EDQUOT):
        return BrokenStoreError(f"there is no space left for {where}. Free some space, or remove its runs: {clear}")
    if code == sqlite3.SQLITE_IOERR:
        return BrokenStoreError(f"{where} cannot be used: {exc}. Is the disk full? Remove its runs: {clear}")
    if isinstance(exc, msgspec.MsgspecError) or code in (sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB):
        return BrokenStoreError(f"{where} is damaged: {exc}. Use another folder, or remove its runs: {clear}")
    return StoreError(f"{where} cannot be used: {exc}. Use another folder")


def _too_many_open_files() -> bool:
    """Return whether this process cannot open the three files of a database. SQLite does not report the reason."""
    opened: list[int] = []
    try:
        while len(opened) < 3:
            opened.append(os.open(os.devnull, os.O_RDONLY))
    except OSError as exc:
        return exc.errno in (errno.EMFILE, errno.ENFILE)
    finally:
        for descriptor in opened:
            os.close(descriptor)
    return False
