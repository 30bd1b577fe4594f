"""Save runs in a store. The files of a run are written first, and then one transaction makes them a part of it."""

from __future__ import annotations

import logging
import sqlite3
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from typing import Any, NamedTuple

import msgspec

from mpreg_lab import runtime
from mpreg_lab.system.permissions import make_folder
from mpreg_lab.types import RunId
from mpreg_lab.values.comparing.hashing import digest_of
from mpreg_lab.values.payload import Packed
from mpreg_lab.view.formats.values import encodable
from mpreg_lab.workflow.record import RangeState, RecordChanges
from mpreg_lab.workflow.steps.text import whole

from .database import store_errors, transaction
from .files import LARGE_BYTES
from .foreign_code import PYTHON
from .known_steps import KnownSteps
from .locks import WriterLock
from .runs import Store, remove_unused_rows
from .shared import LargeValue

_WAIT_S = 5.0
"""How long one attempt waits for a store that another program has locked."""
_SHARED_BYTES = 1 << 10
"""Each run has its own copy of a smaller value."""

_logger = logging.getLogger(__name__)


class SavedChanges(NamedTuple):
    """What has changed in a run since it was last saved.

    Attributes:
        steps: What is known about the steps. None: unchanged.
        values: Results, exceptions and other values by key. The values are produced while they are saved.
        ended: Whether there will be no further changes.
    """

    id: RunId
    steps: KnownSteps | None
    changes: RecordChanges
    values: Iterable[tuple[int, Packed]]
    timeout_s: float | None
    ended: bool


class _Value(NamedTuple):
    """A row of the table `value`, and its size.

    Attributes:
        content: None: it is in a file.
        shared_bytes: How much of it is on the disk once for all values with this digest.
    """

    size_bytes: int
    key: int
    lengths: bytes
    content: bytes | None
    head: bytes | None = None
    digest: str | None = None
    shared_bytes: int = 0


class StoreWriter:
    """Saves runs. All methods must be called on the same thread, and raise a StoreError if the store cannot be used."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self.id = runtime.token_hex(8)
        self._lock: WriterLock | None = None
        self._db: sqlite3.Connection | None = None
        self._sizes: dict[RunId, int] = {}
        """The runs that are in the database and in progress, and their sizes."""
        self._limit_reported = False
        self.values_written = 0
        """Increases while a long `save` makes progress. Any thread may read it."""

    def save(self, runs: Sequence[SavedChanges]) -> None:
        """Save the changes of all these runs, or of none."""
        try:
            with store_errors(self._store.folder):
                db = self._opened()
                # Before the transaction, so that other programs can use the database in the meantime.
                values = [list(self._written(run)) for run in runs]
                with transaction(db):
                    sizes = {run.id: self._save(db, run, value) for run, value in zip(runs, values, strict=True)}
                    removed = self._remove_oldest(db, [run.id for run in runs[-1:]])
        except Exception:
            self._disconnect()
            self._store.remove_values(run.id for run in runs if run.id not in self._sizes)
            raise
        self._store.remove_values(removed)
        for run in runs:
            self._sizes[run.id] = self._sizes.get(run.id, 0) + sizes[run.id]
            if run.ended:
                del self._sizes[run.id]

    def close(self) -> None:
        """Close the database. Runs that are still in progress count as interrupted."""
        self._disconnect()
        lock, self._lock = self._lock, None
        if lock is not None:
            lock.release()

    def _written(self, run: SavedChanges) -> Iterator[_Value]:
        """Write large values to files. Yield the row of each value."""
        total_bytes = self._sizes.get(run.id, 0)
        for key, (head, buffers) in run.values:
            self.values_written += 1
            parts = (head, *buffers)
            size_bytes = sum(map(len, parts))
            if total_bytes + size_bytes > self._store.max_bytes:
                self._report_limit()
                continue
            total_bytes += size_bytes
            lengths = msgspec.json.encode(list(map(len, parts)))
            if size_bytes < _SHARED_BYTES:
                yield _Value(size_bytes, key, lengths, b"".join(parts))
            elif size_bytes < LARGE_BYTES:
                content = b"".join(parts)
                yield _Value(size_bytes, key, lengths, content, None, digest_of(content).hex(), size_bytes)
            else:
                path, value = self._store._file(run.id, key), LargeValue([head], buffers)
                for folder in (path.parents[1], path.parent):
                    make_folder(folder)
                shared_bytes = value.size_bytes if self._store._shared.save(value, path) else 0
                yield _Value(size_bytes, key, lengths, None, value.head, value.digest, shared_bytes)

    def _report_limit(self) -> None:
        if not self._limit_reported:
            self._limit_reported = True
            _logger.warning(
                "the results of a run exceed the size limit of the store %r, so not all of them are saved. Use "
                "Store(%r, max_bytes=...)",
                *(str(self._store.folder),) * 2,
            )

    def _save(self, db: sqlite3.Connection, run: SavedChanges, values: Sequence[_Value]) -> int:
        """Save the changes of a run. Return their size."""
        state = _encoded(msgspec.structs.replace(run.changes, since=0, version=1, rows={}, ranges=()))
        size_bytes = sum(value.size_bytes for value in values)
        if run.id not in self._sizes:
            db.execute(
                "INSERT INTO run (id, writer, python, began_s, timeout_s, name, status, steps, size_bytes, plan, "
                "state) VALUES (?, ?, ?, ?, ?, '', '', 0, 0, '', '')",
                (run.id, self.id, PYTHON, runtime.time() - run.changes.now_s, run.timeout_s),
            )
        found = db.execute("SELECT number, length(plan) FROM run WHERE id = ?", (run.id,)).fetchone()
        if found is None:
            return 0  # The store was deleted in the meantime.
        number, plan_bytes = found
        if run.steps is not None:
            plan = _encoded(run.steps)
            size_bytes += len(plan) - plan_bytes
            db.execute(
                "UPDATE run SET name = ?, steps = ?, plan = ? WHERE number = ?",
                (whole(run.steps.name), run.steps.count, plan, number),
            )
        for rows_of_range in run.changes.ranges:
            size_bytes += _save_range(db, number, rows_of_range)
        rows = [(number, key, _encoded(row)) for key, row in run.changes.rows.items()]
        size_bytes += sum(len(row[2]) for row in rows)
        if run.id in self._sizes:  # The row of a step that prints is replaced ten times per second.
            replaced = "SELECT total(length(state)) FROM step WHERE run = ? AND step = ?"
            size_bytes -= sum(int(db.execute(replaced, row[:2]).fetchone()[0]) for row in rows)
        db.executemany("INSERT OR REPLACE INTO step VALUES (?, ?, ?)", rows)
        shared = [(value.digest, value.content) for value in values if value.digest and value.content]
        db.executemany("INSERT OR IGNORE INTO shared VALUES (?, ?)", shared)
        own = [value._replace(content=b"") if value.digest and value.content else value for value in values]
        db.executemany("INSERT OR REPLACE INTO value VALUES (?, ?, ?, ?, ?, ?, ?)", [(number, *row[1:]) for row in own])
        db.execute(
            "UPDATE run SET state = ?, status = ?, size_bytes = size_bytes + ? WHERE number = ?",
            (state, run.changes.status.value, size_bytes, number),
        )
        return size_bytes

    def _remove_oldest(self, db: sqlite3.Connection, newest: Iterable[RunId]) -> list[RunId]:
        """Remove older runs from the database until it is within its limit. Return them."""
        removed: list[RunId] = []
        (total_bytes,) = db.execute("SELECT total(size_bytes) FROM run").fetchone()
        if total_bytes <= self._store.max_bytes:
            return removed
        query = "SELECT digest, shared_bytes, count() FROM value WHERE digest IS NOT NULL GROUP BY digest, shared_bytes"
        owners = Counter({(digest, size): count for digest, size, count in db.execute(query)})
        total_bytes -= sum(size * (count - 1) for (_, size), count in owners.items())
        kept = {*newest, *self._store._in_progress(db)}
        for number, id, size_bytes in db.execute("SELECT number, id, size_bytes FROM run ORDER BY number").fetchall():
            if total_bytes > self._store.max_bytes and id not in kept:
                query = "SELECT digest, shared_bytes FROM value WHERE run = ? AND digest IS NOT NULL"
                for shared in db.execute(query, (number,)).fetchall():
                    owners[shared] -= 1
                    total_bytes += shared[1] if owners[shared] else 0
                db.execute("DELETE FROM run WHERE id = ?", (id,))
                removed.append(id)
                total_bytes -= size_bytes
        if removed:
            remove_unused_rows(db)
        return removed

    def _opened(self) -> sqlite3.Connection:
        if self._db is None:
            self._db = self._store.connect(_WAIT_S)
        if self._lock is None:
            self._lock = WriterLock(self._store.folder, self.id, _WAIT_S)
            with suppress(OSError):  # The next writer tries again.
                self._store.remove_remains(self._db, self.id)
        return self._db

    def _disconnect(self) -> None:
        db, self._db = self._db, None
        if db is not None:
            with suppress(sqlite3.Error):
                db.close()


def _save_range(db: sqlite3.Connection, run: int, rows: RangeState) -> int:
    """Save consecutive rows, in place of those that were saved singly. Return by how much the run has grown."""
    which = "FROM step WHERE run = ? AND step >= ? AND step < ?"
    bounds = run, rows.first, rows.first + rows.count
    (replaced_bytes,) = db.execute(f"SELECT total(length(state)) {which}", bounds).fetchone()
    db.execute(f"DELETE {which}", bounds)
    state = _encoded(rows)
    db.execute("INSERT INTO step_range (run, state) VALUES (?, ?)", (run, state))
    return len(state) - int(replaced_bytes)


def _encoded(value: Any) -> bytes:
    try:
        return msgspec.json.encode(value)
    except UnicodeEncodeError:
        return msgspec.json.encode(encodable(msgspec.to_builtins(value)))
