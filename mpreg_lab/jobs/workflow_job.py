"""The record of a detached workflow file. Its run is in this process, so it needs no kernel."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING

from mpreg_lab.system import permissions
from mpreg_lab.view.formats.style import line
from mpreg_lab.view.reports.state import headline
from mpreg_lab.workflow.record import RunStatus

from .graphs import graph_of
from .records import Job, OwnRecord, Status

if TYPE_CHECKING:
    from mpreg_lab.client.runs.run import Run

_EVERY_S = 1.0


@contextmanager
def recorded(run: Run, file: Path, parameters: tuple[str, ...], on_start: Callable[[Job], None]) -> Iterator[None]:
    """Keep the record of a run while the caller waits for it, and cancel the run on request."""
    ended = threading.Event()

    def update(**changes: object) -> None:
        record = run.record.copy()
        with suppress(OSError):  # The log says so if the disk is full.
            if (graph := graph_of(record)) is not None:
                own.write_graph(graph)
        with suppress(OSError):
            own.update(**{"progress": line(headline(record), 500)} | changes)

    def follow() -> None:
        while not ended.wait(_EVERY_S):
            if own.is_cancel_requested:
                run.cancel()
            update()

    with closing(OwnRecord(file, None, parameters)) as own:
        with suppress(OSError):
            permissions.create_file(own.folder / "log.txt").close()
        on_start(own.job)
        thread = threading.Thread(target=follow, name="mpreg-job", daemon=True)
        thread.start()
        is_interrupted = False
        try:
            yield
        except KeyboardInterrupt:
            is_interrupted = True
            raise
        finally:
            ended.set()
            thread.join()
            if run.status is RunStatus.DONE:
                update(status=Status.PARTIAL if run.partial else Status.DONE)
            else:
                update(status=Status.CANCELLED if is_interrupted or own.is_cancel_requested else Status.FAILED)
