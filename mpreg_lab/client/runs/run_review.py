"""Adds the notices of a review to the record of a run, once, and hands them out to be shown, once."""

from __future__ import annotations

from contextlib import suppress

from mpreg_lab import runtime
from mpreg_lab.support.user_warnings import warn_caller
from mpreg_lab.workflow.review import Review
from mpreg_lab.workflow.steps.notices import Notice, NoticeKind

from .saved_run import SavedRun


class RunReview:
    """The review of one run. Its methods take the run after its end, and can be called from any thread.

    The first thread that needs the notices makes them. The thread that ends a run may hold the lock of its node, and
    must not search the user's values.
    """

    def __init__(self, review: Review) -> None:
        self.shared = review
        self._lock = runtime.RLock()
        self._unshown: list[Notice] | None = None

    def complete(self, run: SavedRun) -> None:
        """Add the notices to the record, unless it has them."""
        with self._lock:
            if self._unshown is None:
                self._unshown = self._find(run)
                run.record.add_notices(self._unshown)

    def _find(self, run: SavedRun) -> list[Notice]:
        # The search reads values of the user, which another thread may be changing.
        with suppress(Exception):
            return self.shared.find(run)
        try:
            return self.shared.find(run)
        except Exception as error:  # noqa: BLE001  # The run has its results, and must still be saved.
            text = f"the check for lost changes and shared files has failed with {error!r}, so warnings may be missing"
            return [Notice(NoticeKind.UNCHECKED, (), text)]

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
