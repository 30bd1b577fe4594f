"""Jobs as text, for a terminal and for a notebook."""

from __future__ import annotations

import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from mpreg_lab.view.formats.style import duration, line, text_table
from mpreg_lab.view.reports.text import run_text

from .records import Job, Status, read_graph

COLUMNS = ("job", "file", "status", "began", "time", "progress")
_CAN_CONTINUE = (Status.KILLED, Status.CANCELLED)


def row_of(job: Job) -> tuple[str, ...]:
    """Return the texts for COLUMNS."""
    if job.status is Status.UNREADABLE:
        return str(job.number), "", job.status, "", "", line(job.progress, 200)
    began = time.strftime("%Y-%m-%d %H:%M", time.localtime(job.began_at))
    name = name_of(job) + (f" (with {line(', '.join(job.parameters), 40)})" if job.parameters else "")
    return str(job.number), name, job.status, began, duration(job.took_s), line(job.progress, 200)


def table_text(jobs: Sequence[Job]) -> str:
    """Return a line for each job."""
    rows = [COLUMNS, *map(row_of, jobs)]
    return "\n".join(text_table(rows, [column in ("job", "time") for column in COLUMNS]))


def name_of(job: Job) -> str:
    """Return the file of a job, relative to the working directory if it lies there."""
    return shown_path(job.file) if job.file else "standard input"


def shown_path(text: str) -> str:
    """Return a path, relative to the working directory if it lies there."""
    path = Path(text)
    try:
        return line(str(path.relative_to(Path.cwd())), 200)
    except OSError, ValueError:
        return line(text, 200)


def state_text(job: Job) -> str:
    """Return how a job stands, such as `job 3, analysis.ipynb, running: cell 2 of 5`."""
    name = f", {name_of(job)}" if job.status is not Status.UNREADABLE else ""
    text = f"job {job.number}{name}, {job.status}: {line(job.progress, 500)}"
    return f"{text}. Run it again to continue from the cache" if job.status in _CAN_CONTINUE else text


def picture_text(job: Job, width: int = 100, *, colour: bool = False) -> str:
    """Return how a job stands, and the graph of its latest run."""
    with suppress(ValueError):  # Its kernel has a later version of this package.
        if (graph := read_graph(job)) is not None:
            return f"{state_text(job)}\n\n{run_text(graph.record(is_running=job.is_running), {}, width, colour=colour)}"
    return state_text(job)
