"""The one header of a cell that the notebook runs in order. It takes the place of the cell's progress line."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING

from mpreg_lab.client.runs.stuck import RunningStep
from mpreg_lab.client.view_guard import ViewGuard
from mpreg_lab.notebook.display.progress_display import store_hint
from mpreg_lab.notebook.kernel import job
from mpreg_lab.view.summaries.statements import NOTEBOOK, ObservedRecord

from .observer import Observer

if TYPE_CHECKING:
    from mpreg_lab.client.calls.progress import Progress
    from mpreg_lab.view.summaries.gain import Verdict


class CellHeader:
    """Adds the waits of a cell and its gain to what its observer knows. Implements `GraphHeader`.

    Args:
        stop: Ends the cell, also during a line in the notebook. None: only work on nodes can be cancelled.
    """

    def __init__(self, observer: Observer, guard: ViewGuard, stop: Callable[[], object] | None = None) -> None:
        self._stop = stop
        self._observer = observer
        self._guard = guard
        self._wait: Progress | None = None
        """The latest wait for `map` or for futures."""
        self._verdict: Verdict | None = None
        self._hint = ""
        if job.current is not None:
            job.current.record = self.record

    @property
    def is_shown(self) -> bool:
        return not self._guard.has_failed

    def follow(self, progress: Progress) -> None:
        if progress.loop is None:
            self._wait = progress
        self._hint = self._hint or store_hint(progress, progress.run)

    def conclude(self, verdict: Verdict, loops: Mapping[str, Progress]) -> None:
        self._verdict = verdict
        for progress in loops.values():
            self.follow(progress)

    @property
    def _progress(self) -> Progress | None:
        """The work on nodes that the cell is waiting for."""
        wait = self._wait
        return self._observer.progress() or (None if wait is None or wait.is_idle else wait)

    @property
    def can_cancel(self) -> bool:
        """Whether the view offers Cancel."""
        if self._stop is not None:
            return self._observer.is_running
        progress = self._progress
        return progress is not None and progress.line().can_cancel

    def cancel(self) -> None:
        """Cancel the work, which raises an exception in the cell."""
        if self._stop is not None:
            self._stop()
        elif (progress := self._progress) is not None:
            progress.cancel()

    def version(self) -> object:
        """Return a value that changes when a new record would show something else."""
        progress = self._progress
        return self._observer.version(), None if progress is None else progress.line()

    def record(self) -> ObservedRecord:
        """Return the state of the cell. Later changes do not affect it."""
        record = self._observer.record()
        progress = self._progress
        if record.duration_s is None:
            record.progress = self._observer.line_in_order() if progress is None else progress.line()
        record.verdict = self._verdict
        record.hint = self._hint
        return record

    def stack(self, record: ObservedRecord, row: int) -> str:
        """Return the stack of a running iteration."""
        batch = record.batches.get(row)
        progress = self._progress
        run = None if progress is None else progress.run
        if batch is None and record.table.node[row] not in (None, NOTEBOOK):
            return "  A node makes this call. Its stack is not available"
        if batch is None:
            return "  This runs in the notebook. Stop the cell to see the current line"
        if run is None or run.table is not batch.table:
            return "  This iteration has ended"
        return RunningStep(run, batch.key).stack()
