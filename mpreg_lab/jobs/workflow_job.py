"""The record of a detached workflow file. Its run is in this process, so it needs no kernel."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path

from mpreg_lab.system import permissions
from mpreg_lab.view.formats.style import line
from mpreg_lab.view.reports.state import headline
from mpreg_lab.workflow.record import RunRecord, RunStatus

from .graphs import graph_of
from .records import Job, OwnRecord, Status

_EVERY_S = 1.0


@contextmanager
def recorded(
    state: Callable[[], RunRecord | None],
    cancel: Callable[[], object],
    file: Path,
    parameters: tuple[str, ...],
    on_start: Callable[[Job], None],
) -> Iterator[None]:
    """Keep the record of a run while the caller waits for it, and cancel the run on request.

    Args:
        state: Returns a record that does not change. None: no line has begun.
    """
    ended = threading.Event()

    def update(**changes: object) -> None:
        if (record := state()) is not None:
            changes["progress"] = line(headline(record), 500)
            with suppress(OSError):  # The log says so if the disk is full.
                if (graph := graph_of(record)) is not None:
                    own.write_graph(graph)
        with suppress(OSError):
            own.update(**changes)

    def follow() -> None:
        is_cancelled = False
        while not ended.wait(_EVERY_S):
            if own.is_cancel_requested and not is_cancelled:
                is_cancelled = True
                cancel()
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
            if (last := state()) is not None and last.status is RunStatus.DONE:
                update(status=Status.PARTIAL if last.partial else Status.DONE)
            else:
                update(status=Status.CANCELLED if is_interrupted or own.is_cancel_requested else Status.FAILED)
