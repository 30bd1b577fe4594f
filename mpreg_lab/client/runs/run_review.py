"""Applies the review of a run: takes out invalid results, adds the notices once, and hands them out once."""

from __future__ import annotations

import math
from collections.abc import Callable
from contextlib import suppress

from mpreg_lab import runtime
from mpreg_lab.errors import RunError
from mpreg_lab.support.user_warnings import warn_caller
from mpreg_lab.workflow.review import Review
from mpreg_lab.workflow.steps.notices import Notice

from .saved_run import SavedRun


class RunReview:
    """The review of one run. Its methods can be called from any thread.

    The first thread that needs the notices makes them. The thread that ends a run may hold the lock of its node, and
    must not search the user's values.
    """

    def __init__(self, review: Review) -> None:
        self.shared = review
        self._lock = runtime.RLock()
        self._unshown: list[Notice] | None = None
        self._judged = 0.0
        """How much output the run had when it was last judged. Infinite: that was after its end."""
        self.is_left_to_cell = False

    def judge(self, run: SavedRun, *, has_ended: bool) -> None:
        """Take the invalid results out of a run, unless a cell that waits for it does that.

        Raises:
            RunError: If the run cannot be examined.
        """
        if self._judged == math.inf or self.shared.is_open:
            return
        with self._lock:
            progress = math.inf if has_ended else sum(map(len, run.record.table.printed.copy().values()))
            if progress != self._judged:
                _twice(self.shared.judge, run)
                self._judged = progress

    def leave_to_cell(self) -> None:
        """Note that the cell of the run has judged it."""
        self._judged = math.inf
        self.is_left_to_cell = True

    def complete(self, run: SavedRun) -> None:
        """Add the notices to the record, unless it has them."""
        with self._lock:
            if self._unshown is None:
                self._unshown = []
                with suppress(RunError):  # The run must still be saved. Reading a result raises it again.
                    self.judge(run, has_ended=True)
                    self._unshown = _twice(self.shared.find, run)
                run.record.add_notices(self._unshown)

    def take(self, run: SavedRun) -> list[Notice]:
        """Return the notices that have not been shown. The caller shows them."""
        with self._lock:
            self.complete(run)
            notices = self._unshown or []
            self._unshown = []
        return notices

    def warn(self, run: SavedRun) -> None:
        """Issue the notices as warnings at the user's line, unless a cell or a job shows them."""
        if not self.shared.is_displayed:
            for notice in self.take(run):
                warn_caller(notice.text, RuntimeWarning)


def _twice[T](search: Callable[[SavedRun], T], run: SavedRun) -> T:
    """Try a search again if it fails. It reads values of the user, which another thread may be changing."""
    with suppress(Exception):
        return search(run)
    try:
        return search(run)
    except Exception as error:
        raise RunError(f"the results of the run cannot be checked: {error!r}. Try again, or run it again") from error
