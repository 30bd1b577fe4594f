"""List, load and remove the runs of a store."""

from __future__ import annotations

import logging
import os
import re
import shutil
import sqlite3
from collections.abc import Collection, Iterable, Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol

import msgspec

from mpreg_lab.errors import StoreError
from mpreg_lab.support.public import public_dir
from mpreg_lab.system.files import remove
from mpreg_lab.types import RunId
from mpreg_lab.values.payload import Packed, Payload
from mpreg_lab.view.formats.style import counted
from mpreg_lab.view.summaries.tables import data_frame
from mpreg_lab.workflow.record import RangeState, RecordChanges, RunRecord, RunStatus, StepState

from .cache import CacheFolder
from .database import FILE_NAME, BrokenStoreError, connect, store_errors, transaction
from .files import content_of, files_in, split
from .foreign_code import without_foreign_code
from .known_steps import KnownSteps
from .locks import exclusive, is_alive, remove_dead_writers, writers
from .range_results import RESULTS, result_at, unpack_results
from .shared import SharedFiles, size_once

if TYPE_CHECKING:
    from pandas import DataFrame

MAX_BYTES = 10 << 30
"""The default size limit of a store."""
WORKFLOW = -1
"""The key of the workflow among the values of a run. The results and exceptions of steps have the key of the step."""
CAUSE = -2
"""The key of the exception that ended the whole run, such as a RunTimeoutError."""
ADDED = -3
"""The base key for steps that are added to a growing run. A batch that starts at step n has the key ADDED - n."""
ARGUMENTS = -(1 << 40)
"""The key of the first large argument of such steps. Further ones have lower keys."""
VERSIONS = ARGUMENTS + 1
"""The key of the versions of the functions of a run. Runs of earlier releases have none."""

_WAIT_S = 10.0
"""How long to wait for a store that another program has locked."""
_RUN_ID = re.compile("[0-9a-f]{32}")
_SIZE_WITH_SHARED_ROWS_ONCE = """
SELECT (SELECT total(size_bytes) FROM run) + (SELECT total(length(content)) FROM shared)
    - (SELECT total(shared_bytes) FROM value JOIN shared USING (digest))
"""
_VALUE = """
SELECT lengths, coalesce(shared.content, value.content), head, digest FROM value LEFT JOIN shared USING (digest)
WHERE run = ? AND step = ?
"""
_RANGE = "SELECT min(step) FROM value WHERE run = ? AND step BETWEEN ? AND ?"
"""Finds the last range of results that starts at a step or before it."""

_logger = logging.getLogger(__name__)


class StoreEntry(msgspec.Struct, frozen=True):
    """An entry in the list of a store.

    Attributes:
        id: The id of the run.
        name: The name of the workflow. May be empty.
        began_s: When the run began, in seconds since 1970.
        steps: The number of steps.
        size_bytes: The size of the arguments, results and records, including those that it shares with others.
        status: The status of the run. A run whose program ended before the run did has failed.
    """

    id: RunId
    name: str
    began_s: float
    steps: int
    size_bytes: int
    status: RunStatus


class HasId(Protocol):
    """A run: `Run` or `StoreEntry`."""

    @property
    def id(self) -> RunId:
        """The id of the run."""


class LoadedRun(NamedTuple):
    """A run from a store.

    Attributes:
        interrupted: Whether the program that ran it ended before the run did. The record is then the last saved one.
    """

    id: RunId
    record: RunRecord
    interrupted: bool
    timeout_s: float | None


class Store:
    """A folder that keeps runs after the program has ended: `LocalCluster(store="runs")`.

    Loading a run executes code in it. Therefore, the folder must belong to you, and others must not be able to write to
    it. A missing folder is created when the first run is saved.

    Args:
        folder: The path of the folder.
        max_bytes: When the store exceeds this size, the oldest runs are removed.
    """

    __dir__ = public_dir

    def __init__(self, folder: str | os.PathLike[str], *, max_bytes: int = MAX_BYTES) -> None:
        self.folder = Path(folder).expanduser().absolute()
        self.max_bytes = max_bytes
        self.cache = CacheFolder(self.folder / "cache", max_bytes)
        """The results of steps with `cache`."""
        self._shared = SharedFiles(self.folder)

    @property
    def runs(self) -> tuple[StoreEntry, ...]:
        """The runs in the store, the newest last.

        Raises:
            StoreError: If the store cannot be read. All other methods raise it too.
        """
        with self._existing() as db:
            if db is None:
                return ()
            interrupted = self._interrupted(db)
            query = "SELECT id, name, began_s, steps, size_bytes, status FROM run ORDER BY number"
            return tuple(
                StoreEntry(id, name, began_s, steps, size_bytes, RunStatus("failed" if id in interrupted else status))
                for id, name, began_s, steps, size_bytes, status in db.execute(query)
            )

    @property
    def size_bytes(self) -> int:
        """The space that all runs and cached results take. A value that several of them share counts once."""
        size_bytes, files = 0, [status for _, status in self.cache.files()]
        with self._existing() as db:
            if db is not None:
                db.execute("BEGIN")
                size_bytes = db.execute(_SIZE_WITH_SHARED_ROWS_ONCE).fetchone()[0]
                query = "SELECT id, step, lengths, head FROM value JOIN run ON run = number WHERE content IS NULL"
                for run, key, lengths, head in db.execute(query).fetchall():
                    size_bytes -= sum(msgspec.json.decode(lengths, type=list[int])[head is not None :])
                    with suppress(FileNotFoundError):
                        files.append(self._file(run, key).stat())
        return int(size_bytes) + size_once(files)

    def frame(self) -> DataFrame:
        """Return a table of the runs: id, name, began, status, steps, size_bytes."""
        return data_frame(
            ((r.id, r.name, int(r.began_s * 1e9), r.status.value, r.steps, r.size_bytes) for r in self.runs),
            id="string",
            name="string",
            began="datetime64[ns]",
            status=RunStatus,
            steps="int64",
            size_bytes="int64",
        )

    def remove(self, run: HasId) -> None:
        """Remove one run. Nothing happens if it is not in the store.

        Raises:
            StoreError: If the run is in progress, or only its record is left.
            TypeError: If it is no run.
        """
        if not hasattr(run, "id"):
            if not hasattr(run, "record"):
                raise TypeError(f"remove() needs a run, such as cluster.runs[0] or store.runs[0], not {run!r:.60}")
            raise StoreError(
                "only the record of this run is left: it is not in the store, or cannot be loaded. To remove a saved "
                "run, take it from store.runs"
            )
        with self._existing() as db:
            if db is not None:
                if run.id in self._in_progress(db):
                    raise StoreError("the run is in progress. Wait for its end, or cancel it: run.cancel()")
                self._remove(db, (run.id,))

    def clear(self) -> None:
        """Remove all cached results, and all runs that are not in progress.

        A store that is damaged or has a newer format is deleted, unless a program is saving runs in it.
        """
        if not self.folder.exists():
            return
        self.cache.clear()
        try:
            with store_errors(self.folder), closing(self.connect(_WAIT_S)) as db:
                runs = {id for (id,) in db.execute("SELECT id FROM run")}  # First, because further runs may begin.
                self._remove(db, runs - self._in_progress(db))
                self.remove_remains(db)
        except BrokenStoreError as exc:
            with store_errors(self.folder), exclusive(self.folder, _WAIT_S):
                if any(is_alive(self.folder, writer) for writer in writers(self.folder)):
                    raise StoreError(
                        f"the store {str(self.folder)!r} cannot be deleted while a program saves runs in it. Wait for "
                        "the end of its runs, or cancel them"
                    ) from exc
                for suffix in ("-wal", "-shm", ""):
                    (self.folder / f"{FILE_NAME}{suffix}").unlink(missing_ok=True)
                shutil.rmtree(self.folder / "values", ignore_errors=True)
        self._shared.remove_unused()

    def __repr__(self) -> str:
        try:
            runs, size_mb = self.runs, self.size_bytes / 1e6
        except StoreError as exc:
            return f"Store({str(self.folder)!r}: {exc})"
        return f"Store({str(self.folder)!r}: {counted(len(runs), 'run')}, {size_mb:,.1f} MB)"

    # --- loading ---

    def load(self, run: RunId) -> LoadedRun | None:
        """Return a run without its values. None if it is not in the store."""
        with self._existing() as db:
            found = () if db is None else self._loaded(db, "WHERE id = ?", run)
            return next(iter(found), None)

    def last(self, most_runs: int, most_steps: int, *, writer: str = "") -> list[LoadedRun]:
        """Return the last runs that are not in progress, the newest last.

        Args:
            most_steps: The maximum number of steps of all runs. It does not apply to the newest run.
            writer: The runs of this writer are omitted.
        """
        with self._existing() as db:
            found: list[LoadedRun] = []
            if db is not None:
                for run in self._loaded(db, "WHERE writer <> ? ORDER BY number DESC LIMIT ?", writer, most_runs):
                    most_steps -= run.record.table.weight
                    if found and most_steps < 0:
                        break
                    found.append(run)
            return found[::-1]

    def _loaded(self, db: sqlite3.Connection, which: str, *values: object) -> Iterator[LoadedRun]:
        interrupted = self._interrupted(db)
        db.execute("BEGIN")  # A run and its steps are read as they were at one moment.
        query = f"SELECT number, id, timeout_s, plan, state FROM run {which}"
        for number, id, timeout_s, plan, state in db.execute(query, values):
            changes = msgspec.json.decode(state, type=RecordChanges)
            running = changes.status is RunStatus.RUNNING
            if running and id not in interrupted:
                continue
            rows = db.execute("SELECT step, state FROM step WHERE run = ?", (number,))
            states = {key: msgspec.json.decode(row, type=StepState) for key, row in rows}
            rows = db.execute("SELECT state FROM step_range WHERE run = ? ORDER BY number", (number,))
            ranges = tuple([msgspec.json.decode(row, type=RangeState) for (row,) in rows])
            record = msgspec.json.decode(plan, type=KnownSteps).record()
            record.apply(msgspec.structs.replace(changes, rows=states, ranges=ranges))
            yield LoadedRun(RunId(id), record, running, timeout_s)

    def value(self, run: RunId, key: int) -> Payload | None:
        """Return a result, an exception, or another value of a run. None if it is not in the store."""
        return self.values(run, (key,)).get(key)

    def values(self, run: RunId, keys: Iterable[int], *, omit_foreign: bool = False) -> dict[int, Payload]:
        """Return the requested values of a run that are in the store. Large ones are read when they are used.

        Args:
            omit_foreign: Whether to omit values with code of another Python. Otherwise, loading them raises an error.
        """
        found: dict[int, Payload] = {}
        damaged = 0
        with self._existing() as db:
            if db is None:
                return found
            db.execute("BEGIN")  # Another program can remove the run between two queries.
            about = "SELECT number, python FROM run WHERE id = ?"
            number, python = db.execute(about, (run,)).fetchone() or (None, None)
            ranges: dict[int, list[Any] | None] = {}
            for key in keys:
                if (row := db.execute(_VALUE, (number, key)).fetchone()) is not None:
                    packed = self._packed(run, key, *row)
                elif key < 0 or (start := db.execute(_RANGE, (number, RESULTS - key, RESULTS)).fetchone()[0]) is None:
                    continue
                else:
                    if start not in ranges:
                        whole = self._packed(run, start, *db.execute(_VALUE, (number, start)).fetchone())
                        ranges[start] = None if whole is None else unpack_results(whole)
                    briefs = ranges[start]
                    packed = None if briefs is None else result_at(briefs, key - (RESULTS - start))
                    if packed is None and briefs is not None:
                        continue
                if packed is None:
                    damaged += 1
                elif (safe := without_foreign_code(packed, python)) is packed or not omit_foreign:
                    found[key] = Payload.packed(*safe)
            db.execute("COMMIT")
            if damaged and db.execute(about, (run,)).fetchone():
                _logger.warning(
                    "the files of %s in %r are missing or incomplete. Run their steps again",
                    *(counted(damaged, "value"), str(self.folder / "values" / run)),
                )
        return found

    def _packed(
        self, run: RunId, key: int, lengths: bytes, content: bytes | None, head: bytes | None, digest: str | None
    ) -> Packed | None:
        """Return the value of a row. None if its file is missing or incomplete."""
        sizes = msgspec.json.decode(lengths, type=list[int])
        if content is not None:
            return split(memoryview(content), sizes)
        if digest is None:  # It was saved in an older format.
            return split(content_of(self._file(run, key)), sizes)
        return self._shared.read(self._file(run, key), digest, head, sizes)

    # --- files ---

    def _file(self, run: RunId, key: int) -> Path:
        return self.folder / "values" / run / str(key)

    @contextmanager
    def _existing(self) -> Iterator[sqlite3.Connection | None]:
        """Open the database. None if nothing has been saved yet."""
        with store_errors(self.folder):
            if not (self.folder / FILE_NAME).exists():
                yield None
                return
            with closing(self.connect(_WAIT_S)) as db:
                yield db

    def connect(self, timeout_s: float) -> sqlite3.Connection:
        """Open the database. Create it if it does not exist, and migrate it if it has an older format.

        Args:
            timeout_s: How long to wait while another program has locked it.
        """
        return connect(self.folder, timeout_s)

    def _remove(self, db: sqlite3.Connection, runs: Collection[RunId]) -> None:
        """Remove runs. Their files are removed last, so that a kill leaves no run without its values."""

        def remove_rows() -> None:
            with store_errors(self.folder), transaction(db):
                db.executemany("DELETE FROM run WHERE id = ?", [(run,) for run in runs])
                remove_unused_rows(db)

        try:
            remove_rows()
        except BrokenStoreError:  # Changing the database needs some space too.
            self.remove_values(runs)
            remove_rows()
        self.remove_values(runs)

    def remove_values(self, runs: Iterable[RunId]) -> None:
        """Remove the large values of runs."""
        folders = [folder for run in runs if (folder := self.folder / "values" / run).exists()]
        for folder in folders:
            shutil.rmtree(folder, ignore_errors=True)
        if folders:
            self._shared.remove_unused()

    def remove_remains(self, db: sqlite3.Connection, own_writer: str = "") -> None:
        """Remove the files of programs that were killed."""
        # A writer saves the files of a run before its row. The order of these three steps matters: if a folder exists,
        # and then its writer is gone, and then there is no row, there will never be one.
        folders = [folder for folder in files_in(self.folder / "values") if _RUN_ID.fullmatch(folder.name)]
        alive = [is_alive(self.folder, writer) for writer in writers(self.folder) if writer != own_writer]
        if not any(alive):
            known = {id for (id,) in db.execute("SELECT id FROM run")}
            self.remove_values(RunId(folder.name) for folder in folders if folder.name not in known)
        if not all(alive):
            query = "SELECT step FROM value JOIN run ON run = number WHERE id = ?"
            for run in self._interrupted(db):
                saved = {self._file(run, key) for (key,) in db.execute(query, (run,))}
                for file in set(files_in(self.folder / "values" / run)) - saved:
                    remove(file)
            self._shared.remove_unused()
            remove_dead_writers(self.folder, _WAIT_S)

    # --- runs that have not ended ---

    def _in_progress(self, db: sqlite3.Connection) -> set[RunId]:
        """Return the runs that a program is still saving."""
        return self._running(db, alive=True)

    def _interrupted(self, db: sqlite3.Connection) -> set[RunId]:
        """Return the runs whose program ended before they did. Must be called outside of a transaction."""
        # Twice, because a writer may save the end of its run and leave between the query and the look at its lock.
        found = self._running(db, alive=False)
        return found and found & self._running(db, alive=False)

    def _running(self, db: sqlite3.Connection, *, alive: bool) -> set[RunId]:
        rows = db.execute("SELECT id, writer FROM run WHERE status = 'running'").fetchall()
        wanted = {writer for writer in {writer for _, writer in rows} if is_alive(self.folder, writer) == alive}
        return {id for id, writer in rows if writer in wanted}


def remove_unused_rows(db: sqlite3.Connection) -> None:
    """Remove the shared values of the database that belong to no run."""
    db.execute("DELETE FROM shared WHERE NOT EXISTS (SELECT 1 FROM value WHERE value.digest = shared.digest)")
