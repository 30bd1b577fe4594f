"""Store: a folder that keeps runs after the program has ended.

A SQLite database contains the records and small values. Each larger value has its own file.
"""

from __future__ import annotations

import errno
import logging
import mmap
import os
import shutil
import sqlite3
import stat
from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from itertools import accumulate
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol

import msgspec

from mpreg_lab import runtime
from mpreg_lab.errors import MissingLibraryError, MpregError, StoreError
from mpreg_lab.protocol.payload import Packed, Payload
from mpreg_lab.types import FunctionName, Resource, RunId, StepName
from mpreg_lab.view.style import counted
from mpreg_lab.view.tables import data_frame
from mpreg_lab.view.values import encodable
from mpreg_lab.workflow.model import Group
from mpreg_lab.workflow.record import RecordChanges, RunRecord, RunStatus, StepState, StepTable
from mpreg_lab.workflow.text import whole

try:
    import fcntl
except ImportError:
    raise MissingLibraryError("a store needs Linux or macOS, because it uses file locks") from None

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

_FORMAT = 1
_LARGE_BYTES = 64 << 10
"""Values of at least this size have their own file."""
_READ_S = 2.0
_WRITE_S = 5.0
"""How long to wait for a database that another program has locked."""
_SCHEMA = """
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
"""

_logger = logging.getLogger(__name__)


class StoreEntry(msgspec.Struct, frozen=True):
    """An entry in the list of a store.

    Attributes:
        id: The id of the run.
        name: The name of the workflow. May be empty.
        began_s: When the run began, in seconds since 1970.
        steps: The number of steps.
        size_bytes: The size of the arguments, results and records.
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


class KnownSteps(msgspec.Struct, frozen=True):
    """What is known about the steps of a run before they begin. The fields are columns, as in StepTable."""

    name: str
    groups: tuple[Group, ...]
    names: tuple[StepName, ...]
    functions: tuple[FunctionName, ...]
    needs: tuple[tuple[int, ...], ...]
    resources: tuple[tuple[Resource, ...], ...]
    began_at: float | None = None

    @classmethod
    def of(cls, record: RunRecord) -> KnownSteps:
        table = record.table
        resources = tuple([tuple(sorted(each)) for each in table.resources])
        needs = tuple(map(tuple, table.needs))
        names, functions = tuple(table.names), tuple(table.functions)
        return cls(record.name, record.groups, names, functions, needs, resources, record.began_at)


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

    def __init__(self, folder: str | os.PathLike[str], *, max_bytes: int = MAX_BYTES) -> None:
        self.folder = Path(folder).expanduser().absolute()
        self.max_bytes = max_bytes
        self.cache = CacheFolder(self.folder / "cache", max_bytes)
        """The results of steps with `cache`."""

    @property
    def runs(self) -> tuple[StoreEntry, ...]:
        """The runs in the store, the newest last.

        Raises:
            StoreError: If the store cannot be read. All other methods raise it too.
        """
        with self._reading() as db:
            if db is None:
                return ()
            alive = self._live_writers()
            return tuple(
                StoreEntry(
                    *(id, name, began_s, steps, size_bytes),
                    status=RunStatus.FAILED if status == "running" and writer not in alive else RunStatus(status),
                )
                for id, name, began_s, steps, size_bytes, status, writer in db.execute(
                    "SELECT id, name, began_s, steps, size_bytes, status, writer FROM run ORDER BY number"
                )
            )

    @property
    def size_bytes(self) -> int:
        """The size of all runs and cached results."""
        return sum(run.size_bytes for run in self.runs) + self.cache.size_bytes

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
            StoreError: If the run is in progress.
        """
        with self._database(_READ_S) as db:
            found = db.execute("SELECT writer, status FROM run WHERE id = ?", (run.id,)).fetchone()
            if found is not None and self._in_progress(*found):
                raise StoreError("the run is in progress. Wait for its end, or cancel it: run.cancel()")
            self._remove(db, (run.id,))

    def clear(self) -> None:
        """Remove all cached results, and all runs that are not in progress.

        A store that is damaged or of another version is deleted.
        """
        if not self.folder.exists():
            return
        self.cache.clear()
        try:
            with self._database(_READ_S) as db:
                rows = db.execute("SELECT id, writer, status FROM run").fetchall()
                self._remove(db, [RunId(id) for id, *state in rows if not self._in_progress(*state)])
                db.execute("VACUUM")
        except BrokenStoreError:
            for name in ("runs.sqlite3", "runs.sqlite3-wal", "runs.sqlite3-shm"):
                (self.folder / name).unlink(missing_ok=True)
            shutil.rmtree(self.folder / "values", ignore_errors=True)

    def __repr__(self) -> str:
        try:
            runs = self.runs
        except StoreError as exc:
            return f"Store({str(self.folder)!r}: {exc})"
        size_mb = sum(run.size_bytes for run in runs) / 1e6
        return f"Store({str(self.folder)!r}: {counted(len(runs), 'run')}, {size_mb:,.1f} MB)"

    # --- loading ---

    def load(self, run: RunId) -> LoadedRun | None:
        """Return a run without its values. None if it is not in the store."""
        with self._reading() as db:
            found = () if db is None else self._loaded(db, "WHERE id = ?", run)
            return next(iter(found), None)

    def last(self, most_runs: int, most_steps: int, *, writer: str = "") -> list[LoadedRun]:
        """Return the last runs that are not in progress, the newest last.

        Args:
            most_steps: The maximum number of steps of all runs. It does not apply to the newest run.
            writer: The runs of this writer are omitted.
        """
        with self._reading() as db:
            found: list[LoadedRun] = []
            if db is not None:
                for run in self._loaded(db, "WHERE writer <> ? ORDER BY number DESC LIMIT ?", writer, most_runs):
                    most_steps -= len(run.record.table)
                    if found and most_steps < 0:
                        break
                    found.append(run)
            return found[::-1]

    def _loaded(self, db: sqlite3.Connection, which: str, *values: object) -> Iterator[LoadedRun]:
        alive = self._live_writers()
        query = f"SELECT number, id, writer, timeout_s, plan, state FROM run {which}"
        for number, id, writer, timeout_s, plan, state in db.execute(query, values):
            changes = msgspec.json.decode(state, type=RecordChanges)
            running = changes.status is RunStatus.RUNNING
            if running and writer in alive:
                continue
            rows = db.execute("SELECT step, state FROM step WHERE run = ?", (number,))
            states = {key: msgspec.json.decode(row, type=StepState) for key, row in rows}
            known = msgspec.json.decode(plan, type=KnownSteps)
            table = StepTable(known.names, known.functions, known.needs, known.resources)
            record = RunRecord(table, groups=known.groups, name=known.name, began_at=known.began_at)
            record.apply(msgspec.structs.replace(changes, rows=states))
            yield LoadedRun(RunId(id), record, running, timeout_s)

    def value(self, run: RunId, key: int) -> Payload | None:
        """Return a result, an exception, or another value of a run. None if it is not in the store."""
        return self.values(run, (key,)).get(key)

    def values(self, run: RunId, keys: Iterable[int]) -> dict[int, Payload]:
        """Return the requested values of a run that are in the store. Large ones are read when they are used."""
        found: dict[int, Payload] = {}
        with self._reading() as db:
            if db is None:
                return found
            (number,) = db.execute("SELECT number FROM run WHERE id = ?", (run,)).fetchone() or (None,)
            for key in keys:
                row = db.execute(
                    "SELECT lengths, content FROM value WHERE run = ? AND step = ?", (number, key)
                ).fetchone()
                if row is None:
                    continue
                lengths = msgspec.json.decode(row[0], type=list[int])
                content = memoryview(_mapped(self._file(run, key)) if row[1] is None else row[1])
                if (payload := _split(content, lengths)) is not None:
                    found[key] = payload
        return found

    # --- files ---

    def _file(self, run: RunId, key: int) -> Path:
        return self.folder / "values" / run / str(key)

    @contextmanager
    def _reading(self) -> Iterator[sqlite3.Connection | None]:
        """Open the database. None if nothing has been saved yet."""
        if not (self.folder / "runs.sqlite3").exists():
            yield None
            return
        with self._database(_READ_S) as db:
            yield db

    @contextmanager
    def _database(self, timeout_s: float) -> Iterator[sqlite3.Connection]:
        with self._errors(), closing(self.connect(timeout_s)) as db:
            yield db

    @contextmanager
    def _errors(self) -> Iterator[None]:
        """Raise a StoreError instead of the exceptions of SQLite and the file system."""
        try:
            yield
        except (sqlite3.Error, OSError, msgspec.MsgspecError) as exc:
            raise self._explained(exc) from exc

    def _explained(self, exc: Exception) -> StoreError:
        where, clear = f"the store {str(self.folder)!r}", f"Store({str(self.folder)!r}).clear()"
        code = getattr(exc, "sqlite_errorcode", 0) & 0xFF
        if code in (sqlite3.SQLITE_BUSY, sqlite3.SQLITE_LOCKED):
            return StoreError(f"{where} is locked by another program. Close that program, or use another folder")
        if code == sqlite3.SQLITE_FULL or getattr(exc, "errno", None) in (errno.ENOSPC, errno.EDQUOT):
            return BrokenStoreError(f"there is no space left for {where}. Free some space, or remove its runs: {clear}")
        if code == sqlite3.SQLITE_IOERR:
            return BrokenStoreError(f"{where} cannot be used: {exc}. Is the disk full? Remove its runs: {clear}")
        if isinstance(exc, msgspec.MsgspecError) or code in (sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB):
            return BrokenStoreError(f"{where} is damaged: {exc}. Use another folder, or remove its runs: {clear}")
        return StoreError(f"{where} cannot be used: {exc}. Use another folder")

    def connect(self, timeout_s: float) -> sqlite3.Connection:
        """Open the database, and create it if it does not exist.

        Args:
            timeout_s: How long to wait while another program has locked it.
        """
        make_private(self.folder)
        path = self.folder / "runs.sqlite3"
        os.close(os.open(path, os.O_CREAT | os.O_RDWR, 0o600))
        db = sqlite3.connect(path, timeout=timeout_s, isolation_level=None)
        try:
            db.execute("PRAGMA foreign_keys = ON")
            (version,) = db.execute("PRAGMA user_version").fetchone()
            if not version:
                self._create(db)
            elif version != _FORMAT:
                raise BrokenStoreError(
                    f"the store {str(self.folder)!r} has format {version}, and this version of mpreg_lab needs format "
                    f"{_FORMAT}. Use another folder, or remove its runs: Store({str(self.folder)!r}).clear()"
                )
            db.execute("PRAGMA synchronous = NORMAL")
        except BaseException:
            db.close()
            raise
        return db

    def _create(self, db: sqlite3.Connection) -> None:
        db.execute("PRAGMA auto_vacuum = FULL")
        db.execute("PRAGMA journal_mode = WAL")
        with transaction(db):
            # Another program may have been faster.
            if db.execute("PRAGMA user_version").fetchone() == (0,):
                for statement in _SCHEMA.split(";"):
                    db.execute(statement)
                db.execute(f"PRAGMA user_version = {_FORMAT}")

    def _remove(self, db: sqlite3.Connection, runs: Sequence[RunId]) -> None:
        # Files first, because changing the database needs some space too.
        self.remove_values(runs)
        with transaction(db):
            db.executemany("DELETE FROM run WHERE id = ?", [(run,) for run in runs])

    def remove_values(self, runs: Iterable[RunId]) -> None:
        """Remove the large values of runs."""
        for run in runs:
            shutil.rmtree(self.folder / "values" / run, ignore_errors=True)

    def remove_remains(self, db: sqlite3.Connection) -> None:
        """Remove the files of programs that were killed."""
        alive = self._live_writers()
        for lock in self.folder.glob("*.lock"):
            if lock.stem not in alive:
                lock.unlink(missing_ok=True)
        if len(alive) == 1:  # Others could be writing the values of a run that is not in the database yet.
            known = {id for (id,) in db.execute("SELECT id FROM run")}
            for values in (self.folder / "values").glob("*"):
                if values.name not in known:
                    shutil.rmtree(values, ignore_errors=True)

    # --- programs that write to the store ---

    def _in_progress(self, writer: str, status: str) -> bool:
        return status == RunStatus.RUNNING and writer in self._live_writers()

    def _live_writers(self) -> set[str]:
        """Return the writers that have not ended. Each holds a lock, which the system releases when it exits."""
        return {path.stem for path in self.folder.glob("*.lock") if _is_locked(path)}


def make_private(folder: Path) -> None:
    """Create a folder, or check that other users cannot write to it, because loading values executes code.

    Raises:
        StoreError: If they can.
    """
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    state = folder.stat()
    if state.st_uid != os.getuid() or stat.S_IMODE(state.st_mode) & 0o022:
        raise StoreError(
            f"the store {str(folder)!r} is not used, because other users can write to it, and loading a run executes "
            "code. Use a folder that only you can write to: chmod 700"
        )


class BrokenStoreError(StoreError):
    """The database is damaged, has another format, or has no space left. `Store.clear` deletes it."""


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


class CacheFolder:
    """The cached results of a store, in one file each. All nodes on this machine use it, from any thread.

    Without the necessary space or permissions, nothing is cached.

    Args:
        max_bytes: When the files exceed this size, the least recently used ones are removed.
    """

    def __init__(self, folder: Path, max_bytes: int) -> None:
        self.folder, self.max_bytes = folder, max_bytes
        self._unchecked_bytes = max_bytes
        """How much was written since the size was last checked."""

    @property
    def size_bytes(self) -> int:
        return sum(state.st_size for _, state in self._files())

    def get(self, key: str, ttl_s: float | None) -> Payload | None:
        """Return a result, or None if there is none, it is older than `ttl_s`, or it cannot be loaded here."""
        path = self.folder / key
        try:
            make_private(self.folder.parent)
            state = path.stat()
            if ttl_s is not None and runtime.time() - state.st_mtime > ttl_s:
                return None
            os.utime(path, (runtime.time(), state.st_mtime))
        except (OSError, StoreError):
            return None
        content = memoryview(_mapped(path))
        count = min(int.from_bytes(content[:4]), len(content) // 8)  # The file may be damaged.
        lengths = [int.from_bytes(content[start : start + 8]) for start in range(4, 4 + 8 * count, 8)]
        found = _split(content[4 + 8 * count :], lengths)
        if found is not None:
            # The class of the result may have been changed or removed.
            with suppress(MpregError):
                found.value()
                return found
        return None

    def put(self, key: str, packed: Packed) -> None:
        head, buffers = packed
        parts = (head, *buffers)
        lengths = [len(parts).to_bytes(4), *(len(part).to_bytes(8) for part in parts)]
        with suppress(OSError, StoreError):
            make_private(self.folder.parent)
            self.folder.mkdir(mode=0o700, exist_ok=True)
            _write(self.folder / key, (b"".join(lengths), *parts))
            self._unchecked_bytes += sum(map(len, parts))
            if self._unchecked_bytes > self.max_bytes // 20:
                self._remove_oldest()

    def clear(self) -> None:
        shutil.rmtree(self.folder, ignore_errors=True)

    def _remove_oldest(self) -> None:
        self._unchecked_bytes = 0
        files = sorted(self._files(), key=lambda file: file[1].st_atime_ns)
        total_bytes = sum(state.st_size for _, state in files)
        for path, state in files:
            if total_bytes <= self.max_bytes:
                break
            path.unlink(missing_ok=True)
            total_bytes -= state.st_size

    def _files(self) -> list[tuple[Path, os.stat_result]]:
        found: list[tuple[Path, os.stat_result]] = []
        for path in self.folder.glob("*"):
            with suppress(OSError):  # Another node has removed it.
                found.append((path, path.stat()))
        return found


class StoreWriter:
    """Saves runs. All methods must be called on the same thread, and raise a StoreError if the store cannot be used."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self.id = runtime.token_hex(8)
        self._lock: int | None = None
        self._db: sqlite3.Connection | None = None
        self._sizes: dict[RunId, int] = {}
        """The runs that are in the database and in progress, and their sizes."""
        self._limit_reported = False

    def save(self, runs: Sequence[SavedChanges]) -> None:
        try:
            with self._store._errors():
                db = self._opened()
                # Before the transaction, so that other programs can use the database in the meantime.
                values = [list(self._written(run)) for run in runs]
                with transaction(db):
                    sizes = {run.id: self._save(db, run, value) for run, value in zip(runs, values, strict=True)}
                for run_id, size_bytes in sizes.items():
                    self._sizes[run_id] = self._sizes.get(run_id, 0) + size_bytes
                self._remove_oldest(db)
        except StoreError:
            self._disconnect()
            self._store.remove_values(run.id for run in runs if run.id not in self._sizes)
            raise
        for run in runs:
            if run.ended:
                self._sizes.pop(run.id, None)

    def close(self) -> None:
        """Close the database. Runs that are still in progress count as interrupted."""
        self._disconnect()
        if self._lock is not None:
            with suppress(OSError):
                (self._store.folder / f"{self.id}.lock").unlink()
            os.close(self._lock)
            self._lock = None

    def _written(self, run: SavedChanges) -> Iterator[tuple[int, bytes, bytes | None, int]]:
        """Write large values to files. Yield the columns of each value, and its size."""
        total_bytes = self._sizes.get(run.id, 0)
        for key, (head, buffers) in run.values:
            parts = (head, *buffers)
            size_bytes = sum(map(len, parts))
            if total_bytes + size_bytes > self._store.max_bytes:
                self._report_limit()
                continue
            total_bytes += size_bytes
            lengths = msgspec.json.encode(list(map(len, parts)))
            if size_bytes < _LARGE_BYTES:
                yield key, lengths, b"".join(parts), size_bytes
            else:
                path = self._store._file(run.id, key)
                for folder in (path.parents[1], path.parent):
                    folder.mkdir(mode=0o700, exist_ok=True)
                if not _linked(path, head, size_bytes):
                    _write(path, parts)
                yield key, lengths, None, size_bytes

    def _report_limit(self) -> None:
        if not self._limit_reported:
            self._limit_reported = True
            _logger.warning(
                "the results of a run exceed the size limit of the store %r, so not all of them are saved. Use "
                "Store(%r, max_bytes=...)",
                *(str(self._store.folder),) * 2,
            )

    def _save(
        self, db: sqlite3.Connection, run: SavedChanges, values: Sequence[tuple[int, bytes, bytes | None, int]]
    ) -> int:
        """Save the changes of a run. Return their size."""
        state = _encoded(msgspec.structs.replace(run.changes, since=0, version=1, rows={}))
        size_bytes = sum(value[3] for value in values)
        if run.id not in self._sizes:
            db.execute(
                "INSERT INTO run (id, writer, began_s, timeout_s, name, status, steps, size_bytes, plan, state) "
                "VALUES (?, ?, ?, ?, '', '', 0, 0, '', '')",
                (run.id, self.id, runtime.time() - run.changes.now_s, run.timeout_s),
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
                (whole(run.steps.name), len(run.steps.names), plan, number),
            )
        rows = [(number, key, _encoded(row)) for key, row in run.changes.rows.items()]
        size_bytes += sum(len(row[2]) for row in rows)
        db.executemany("INSERT OR REPLACE INTO step VALUES (?, ?, ?)", rows)
        db.executemany("INSERT OR REPLACE INTO value VALUES (?, ?, ?, ?)", [(number, *value[:3]) for value in values])
        db.execute(
            "UPDATE run SET state = ?, status = ?, size_bytes = size_bytes + ? WHERE number = ?",
            (state, run.changes.status.value, size_bytes, number),
        )
        return size_bytes

    def _remove_oldest(self, db: sqlite3.Connection) -> None:
        (total_bytes,) = db.execute("SELECT total(size_bytes) FROM run").fetchone()
        if total_bytes <= self._store.max_bytes:
            return
        removed: list[RunId] = []
        query = "SELECT id, size_bytes, writer, status FROM run ORDER BY number"
        for id, size_bytes, *state in db.execute(query).fetchall():
            if total_bytes <= self._store.max_bytes:
                break
            if not self._store._in_progress(*state):
                removed.append(RunId(id))
                total_bytes -= size_bytes
        self._store._remove(db, removed)

    def _opened(self) -> sqlite3.Connection:
        if self._db is None:
            self._db = self._store.connect(_WRITE_S)
            if self._lock is None:
                self._lock = _locked(self._store.folder / f"{self.id}.lock")
                self._store.remove_remains(self._db)
        return self._db

    def _disconnect(self) -> None:
        db, self._db = self._db, None
        if db is not None:
            with suppress(sqlite3.Error):
                db.close()


@contextmanager
def transaction(db: sqlite3.Connection) -> Iterator[None]:
    """Commit the changes at the end, or undo them if there is an exception."""
    with db:
        db.execute("BEGIN IMMEDIATE")
        yield


def _encoded(value: Any) -> bytes:
    try:
        return msgspec.json.encode(value)
    except UnicodeEncodeError:
        return msgspec.json.encode(encodable(msgspec.to_builtins(value)))


def _write(path: Path, parts: Sequence[bytes | memoryview]) -> None:
    # Another program may be reading the previous file.
    new = path.with_suffix(f".{runtime.token_hex(4)}")
    try:
        with os.fdopen(os.open(new, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "wb") as file:
            for part in parts:
                file.write(part)
        new.replace(path)
    except OSError:
        new.unlink(missing_ok=True)
        raise


def _split(content: memoryview, lengths: Sequence[int]) -> Payload | None:
    """Return the value that consists of parts of these lengths. None if the content is not complete."""
    if not lengths or len(content) != sum(lengths):
        return None  # The computer crashed while the file was being written.
    head, *buffers = (content[end - size : end] for end, size in zip(accumulate(lengths), lengths, strict=True))
    return Payload.packed(head, tuple(buffers))


class _MappedFile(mmap.mmap):
    """The content of a file, which is read when it is used."""

    path: Path


def _mapped(path: Path) -> _MappedFile | bytes:
    """Return the content of a file. Empty if there is no such file."""
    try:
        with path.open("rb") as file:
            content = _MappedFile(file.fileno(), 0, access=mmap.ACCESS_READ)
    except (OSError, ValueError):
        return b""
    content.path = path
    return content


def _linked(path: Path, head: bytes | memoryview, size_bytes: int) -> bool:
    """Save a value by a link to its file, if it was loaded from one. Return whether that was possible."""
    file = head.obj if isinstance(head, memoryview) else None
    if not isinstance(file, _MappedFile) or len(file) != size_bytes:
        return False
    try:
        path.hardlink_to(file.path)
    except OSError:
        return False
    return True


def _locked(path: Path) -> int:
    """Create a file with a lock that lasts until the file is closed, or this process ends."""
    new = path.with_suffix(".new")
    descriptor = os.open(new, os.O_WRONLY | os.O_CREAT, 0o600)
    fcntl.flock(descriptor, fcntl.LOCK_EX)
    new.replace(path)
    return descriptor


def _is_locked(path: Path) -> bool:
    try:
        with path.open("rb") as file:
            fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except BlockingIOError:
        return True
    except OSError:  # It has been removed.
        return False
    return False
