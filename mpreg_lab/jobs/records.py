"""The records of a user's jobs: a private folder for each, which any program of that user can read.

| file         | content                                                            |
| ------------ | ------------------------------------------------------------------ |
| `job.json`   | a `Job`. A folder without it is not a job yet                      |
| `graph.json` | a `Graph`: the latest state of the latest run                      |
| `log.txt`    | what the job has written to its terminal, or would have            |
| `lock`       | the runner locks it, and the system releases it when that has gone |
| `cancel`     | asks the runner to cancel the job                                  |

The lock tells whether a job is alive. A process id would not, because the system gives it to other processes later.
"""

from __future__ import annotations

import os
import shutil
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from enum import StrEnum
from functools import partial
from pathlib import Path
from typing import Any

import msgspec
import platformdirs
from msgspec.structs import replace

from mpreg_lab.support import files
from mpreg_lab.system import permissions, processes
from mpreg_lab.system.locks import LockFile
from mpreg_lab.system.whole_files import write_whole

from .errors import InvalidJobError, JobError
from .graphs import Graph

FORMAT = 1
"""The number of the format of all files in the folder of a job."""
MOST_KEPT = 100
"""The records of older jobs are deleted, once these have ended."""


class Status(StrEnum):
    """How a job stands."""

    RUNNING = "running"
    DONE = "done"
    PARTIAL = "partial"
    FAILED = "failed"
    CANCELLED = "cancelled"
    KILLED = "killed"
    UNREADABLE = "unreadable"


class _Title(msgspec.Struct):
    """What the records of all formats have in common."""

    format: int


class Job(msgspec.Struct, frozen=True, kw_only=True):
    """The state of a job at one moment.

    Attributes:
        file: The absolute path of its notebook or workflow.
        output: The path of its executed notebook. Empty: it writes none.
        parameters: The names that `--set` has changed. Their values can be secrets.
        began_at: In seconds since 1970.
        seen_at: When it has ended, or else when it has last reported its progress.
        progress: One line. For a job that has failed, it has the reason.
        pid: The id of the runner, which is only valid in `id_space` and while the job is running.
    """

    format: int = FORMAT
    number: int
    status: Status = Status.RUNNING
    file: str = ""
    output: str = ""
    parameters: tuple[str, ...] = ()
    began_at: float = 0.0
    seen_at: float = 0.0
    progress: str = ""
    pid: int = 0
    id_space: str = ""

    @property
    def is_running(self) -> bool:
        return self.status is Status.RUNNING

    @property
    def took_s(self) -> float:
        return max(0.0, (time.time() if self.is_running else self.seen_at) - self.began_at)

    @property
    def folder(self) -> Path:
        return jobs_folder() / str(self.number)


def jobs_folder() -> Path:
    """Return the folder with the records. It may not exist."""
    return platformdirs.user_state_path("mpreg_lab", appauthor=False) / "jobs"


def all_jobs() -> list[Job]:
    """Return the jobs, oldest first."""
    return [job for number in _numbers() if (job := read_job(number)) is not None]


def read_job(number: int) -> Job | None:
    """Return the present state of a job. None: there is no such job."""
    folder = jobs_folder() / str(number)
    try:
        job = _decoded(folder / "job.json", number)
        if job.is_running and not _is_locked(folder):
            job = _decoded(folder / "job.json", number)  # It may have ended in the meantime.
            return replace(job, status=Status.KILLED) if job.is_running else job
    except FileNotFoundError, NotADirectoryError:
        return None
    except (OSError, ValueError, RecursionError) as error:
        return Job(number=number, status=Status.UNREADABLE, progress=f"its record is damaged: {error}")
    return job


def find_job(word: str | None) -> Job:
    """Return a job by its number, or the latest job of a file. None: the latest of all.

    Raises:
        InvalidJobError: If there is no such job.
    """
    jobs = all_jobs()
    if word is not None:
        path = text_of(files.user_path(word).absolute())
        jobs = [job for job in jobs if word == str(job.number) or is_same_path(job.file, path)]
    if not jobs:
        raise InvalidJobError("no job has run yet" if word is None else f"there is no job {word!r}")
    return jobs[-1]


def read_graph(job: Job) -> Graph | None:
    """Return the latest graph of a job. None: it has none that can be read."""
    with suppress(OSError, ValueError):
        return msgspec.json.decode((job.folder / "graph.json").read_bytes(), type=Graph)
    return None


def read_log(job: Job) -> str:
    """Return the log of a job, as far as it is written."""
    with suppress(FileNotFoundError):
        return (job.folder / "log.txt").read_text(encoding="utf-8", errors="replace")
    return ""


def request_cancel(job: Job) -> None:
    """Ask the runner of a job to cancel it. Raises OSError."""
    permissions.create_file(job.folder / "cancel").close()


def text_of(path: Path) -> str:
    """Return a path for a record. JSON cannot have the bytes of a name that is not UTF-8."""
    return os.fsencode(path).decode(errors="backslashreplace")


def is_same_path(first: str, second: str) -> bool:
    """Whether two paths of records lead to the same place. An empty one leads nowhere."""
    return bool(first and second) and os.path.realpath(first) == os.path.realpath(second)


class OwnRecord:
    """The record of the job that this process runs. The job counts as alive until `close`.

    Raises:
        JobError: If the record cannot be written.
        InvalidJobError: If a running job has the same output.
    """

    def __init__(self, file: Path | None, output: Path | None, parameters: tuple[str, ...]) -> None:
        now = time.time()
        self.job = Job(
            number=0,
            file="" if file is None else text_of(file),
            output="" if output is None else text_of(output),
            parameters=parameters,
            began_at=now,
            seen_at=now,
            progress="starting",
            pid=os.getpid(),
            id_space=processes.id_space(),
        )
        try:
            with _adding_alone():
                self._add()
        except OSError as error:
            raise JobError(f"cannot keep the record of the job in {jobs_folder()}: {error.strerror}") from error

    def _add(self) -> None:
        for other in all_jobs():
            if other.is_running and is_same_path(other.output, self.job.output):
                raise InvalidJobError(
                    f"job {other.number} is running, and writes {other.output}. Cancel it, or choose another --output"
                )
        numbers = _numbers()
        for number in numbers[: 1 - MOST_KEPT]:
            if not _is_locked(old := jobs_folder() / str(number)):
                shutil.rmtree(old, ignore_errors=True)
        self.job = replace(self.job, number=max(numbers, default=0) + 1)
        self.folder = self.job.folder
        permissions.make_folder(self.folder)
        self._lock = LockFile(self.folder / "lock")
        try:
            self._lock.acquire(wait=True)
            self.update()
        except OSError:
            self.close()
            shutil.rmtree(self.folder, ignore_errors=True)
            raise

    def update(self, **changes: Any) -> None:
        """Change fields of the job. Raises OSError."""
        self.job = replace(self.job, seen_at=time.time(), **changes)
        write = partial(write_whole, self.folder / "job.json", msgspec.json.encode(self.job), private=True)
        try:
            write()
        except OSError:
            if self.job.is_running:
                raise
            # On a full disk, this makes room. A job whose end is not written would be listed as killed.
            (self.folder / "graph.json").unlink(missing_ok=True)
            write()

    def write_graph(self, graph: Graph) -> None:
        """Replace the graph. Raises OSError."""
        write_whole(self.folder / "graph.json", msgspec.json.encode(graph), private=True)

    @property
    def is_cancel_requested(self) -> bool:
        return (self.folder / "cancel").exists()

    def close(self) -> None:
        """Release the lock."""
        self._lock.close()


@contextmanager
def _adding_alone() -> Iterator[None]:
    permissions.make_folder(jobs_folder(), parents=True)
    with closing(LockFile(jobs_folder() / "lock")) as lock:
        lock.acquire(wait=True)
        yield


def _numbers() -> list[int]:
    try:
        names = [path.name for path in jobs_folder().iterdir()]
    except FileNotFoundError, NotADirectoryError:
        return []
    except OSError as error:
        raise JobError(f"cannot read the records of jobs in {jobs_folder()}: {error.strerror}") from error
    return sorted(int(name) for name in names if name.isascii() and name.isdecimal())


def _decoded(path: Path, number: int) -> Job:
    data = path.read_bytes()
    if (found := msgspec.json.decode(data, type=_Title).format) > FORMAT:
        return Job(
            number=number, status=Status.UNREADABLE, progress=f"its record has format {found}. Upgrade mpreg_lab"
        )
    return replace(msgspec.json.decode(data, type=Job), number=number)


def _is_locked(folder: Path) -> bool:
    try:
        with closing(LockFile(folder / "lock", create=False)) as lock:
            return not lock.acquire(shared=True)
    except FileNotFoundError, NotADirectoryError:
        return False
