"""The progress line of a loop whose steps can have several iterations, and some of whose iterations run in the cell.

It reads the log of the loop, and never changes it. The count stays below the total until the loop has ended, because
results that have arrived may still have to be replayed or repeated.
"""

from __future__ import annotations

from msgspec.structs import replace

from mpreg_lab import runtime
from mpreg_lab.client.calls.progress import Progress, is_wanted
from mpreg_lab.client.frontend import frontend
from mpreg_lab.view.summaries.iterations import total_of
from mpreg_lab.view.summaries.progress import Counts, ProgressLine
from mpreg_lab.workflow.loop_log import LoopLog

WORTH_WIDGETS_S = 3.0
"""Importing the widgets takes up to a tenth of this time. A briefer loop only does that while it waits for nodes."""


class LoopProgress(Progress):
    """Counts iterations instead of steps, from the beginning of the loop to its end.

    Attributes:
        steps: The number of steps whose results the notebook has.
    """

    loop: LoopLog

    def __init__(self, log: LoopLog) -> None:
        super().__init__(log.title, grows=True)
        self.loop = log
        self.steps = 0
        self.is_over = False
        self._is_shown = False

    def show_if_slow(self) -> None:
        """Show the line although the notebook does not wait for the nodes, but runs an iteration itself."""
        if not self._is_shown and runtime.time() - self.loop.began_at >= WORTH_WIDGETS_S:
            self._is_shown = True
            if is_wanted() and frontend().has_widgets():
                frontend().show_progress(self)

    @property
    def is_idle(self) -> bool:
        return self.loop.status != "running"

    def line(self) -> ProgressLine:
        return replace(super().line(), has_bar=not self.loop.has_own_bar, can_cancel=not self.is_over)

    def _waited(self) -> tuple[float, int]:
        return self.loop.took_s or runtime.time() - self.loop.began_at, self.loop.cached

    def _summary(self) -> tuple[Counts, bool]:
        log = self.loop
        done = log.done
        if self.is_idle:
            failed = int(log.failure is not None)
            cancelled = max(total_of(log) - done - failed, int(log.status == "cancelled"))
            return Counts(done, failed, cancelled, cached=min(done, log.cached)), False
        if not self.is_over:  # A step that has ended before its turn has at least one iteration.
            done += max(0, super()._summary()[0].done - self.steps)
        if log.total is not None:
            done = min(done, log.total - 1)  # The loop has not ended.
        return Counts(done, left=max(1, (log.total or 0) - done), cached=min(done, log.cached)), log.total is None
