"""The items of a loop whose results have not been yielded. It cancels them, also those behind a failed item.

The ranges are in the order of the items. The caller's thread adds and removes them, while cancellations can run on the
client's event loop, and therefore go through a copy. A failure never cancels an earlier item: as in a plain loop, the
exception of the first item that fails is the one that is raised.
"""

from __future__ import annotations

import weakref
from collections import deque
from functools import partial

from mpreg_lab.client.aio import RunOwner
from mpreg_lab.client.runs.rows import RowRun
from mpreg_lab.types import RunId

from .loop_runs import is_own


class PendingItems:
    """The pending items of one loop.

    Args:
        stops_at_failure: Whether a failed item without a fallback cancels the later ones.

    Attributes:
        ranges: Their keys, each with its run.
        watched: The runs that report their failures. Empty until the first result is asked for.
        stopped_after: The key of the first failed item in each run that has one. The later items were cancelled.
    """

    def __init__(self, owner: RunOwner, *, stops_at_failure: bool) -> None:
        self._owner = owner
        self.stops_at_failure = stops_at_failure
        self.ranges: deque[tuple[RowRun, range]] = deque()
        self.watched = weakref.WeakSet[RowRun]()
        self.stopped_after: dict[RunId, int] = {}

    def cancel(self) -> None:
        """Cancel the calls that have not ended."""
        ranges, self.ranges = self.ranges, deque()
        for run, keys in ranges:
            if is_own(run):
                run.cancel()
            else:
                run.queue.drop(keys)

    def watch(self, run: RowRun) -> None:
        """Let the failures in a run cancel the later items, including the failures that have already arrived."""
        if run in self.watched or not self.stops_at_failure:
            return
        self.watched.add(run)
        run.on_failure.append(self._on_failure)
        # The row of a step that has not ended may still get its fallback.
        for key in filter(run.queue.has_ended, sorted((*run.table.failure, *run.table.because))):
            self._on_failure(run, key)

    def stop_watching(self) -> None:
        """Remove the callbacks from the runs, which can outlive the loop."""
        for run in self.watched:
            run.on_failure.remove(self._on_failure)

    def _on_failure(self, run: RowRun, key: int) -> None:
        if key not in run.table.fallback:
            self._owner.call_soon(partial(self._stop_after, run, key))

    def _stop_after(self, failed_in: RowRun, key: int) -> None:
        """Cancel the items after a failed one. Those before it go on, because one of them may fail too."""
        if self.stopped_after.get(failed_in.id, key) < key:
            return
        is_later = False
        for run, keys in tuple(self.ranges):
            later = keys
            if run is failed_in and key in keys:
                later = range(key + 1, keys.stop)
                is_later = True
                self.stopped_after[run.id] = key
            if not is_later:
                continue
            if is_own(run):
                run.stop_at(later.start)
            else:
                run.queue.drop([at for at in later if not run.queue.has_ended(at)])
