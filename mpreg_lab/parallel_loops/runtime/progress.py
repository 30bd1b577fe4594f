"""The progress line of a loop whose steps can have several iterations, and some of whose iterations ran in the cell."""

from __future__ import annotations

from mpreg_lab.client.calls.progress import Progress
from mpreg_lab.view.summaries.progress import Counts


class LoopProgress(Progress):
    """Counts iterations instead of steps.

    Args:
        before: The number of iterations that ran in the notebook before these.

    Attributes:
        total: The number of all iterations. None: it is not known yet.
        replayed: The iterations whose results the notebook has, and `steps` the number of their steps.
    """

    def __init__(self, name: str, before: int, total: int | None) -> None:
        super().__init__(name, grows=True)
        self.before = before
        self.total = total
        self.replayed = 0
        self.steps = 0
        self.is_over = False

    @property
    def is_idle(self) -> bool:
        return self.is_over and super().is_idle

    def _summary(self) -> tuple[Counts, bool]:
        counts, _ = super()._summary()
        done = self.before + self.replayed
        if not self.is_over:  # A step that has ended before its turn has at least one iteration.
            done += max(0, counts.done - self.steps)
        failed = min(counts.failed, 1)
        rest = max(0, (self.total or 0) - done - failed)
        if self.is_over:
            rest *= counts.cancelled > 0 or counts.failed > 0  # Otherwise, the notebook runs them.
            return Counts(done, failed, cancelled=rest, cached=min(done, counts.cached)), False
        return Counts(done, failed, left=max(1, rest), cached=counts.cached), self.total is None
