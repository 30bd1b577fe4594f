"""Gives the items of a `map` their run and their names, so that views and the history show them as one fan-out.

The item at position 7 of a loop over `f` is the step `f[7]`. Positions count through all runs of the loop, and each
further run names the first one as the run that it continues.
"""

from __future__ import annotations

from mpreg_lab.client.calls.progress import Progress
from mpreg_lab.client.runs.rows import RowRun
from mpreg_lab.types import StepName
from mpreg_lab.workflow.shares import Share

from .loop_runs import LoopRuns


class FanOut:
    """The steps of one loop.

    Attributes:
        name: The name of the loop's own runs.
        group: The name of the fan-out. It differs from `name` if the user's open run has a step of that name.
        open_run: The user's run that takes the items. None: the loop has runs of its own.
        count: The number of items so far, which is the position of the next one.
        first_in_run: The position of the first item of the current run.
    """

    def __init__(self, name: str, runs: LoopRuns, progress: Progress) -> None:
        self.name = name
        self.group = StepName(name)
        self.runs = runs
        self.progress = progress
        self.open_run = runs.client.open_run()
        self.count = 0
        self._has_name_in_open_run = False
        self._first_run = None if self.open_run is None else self.open_run.id
        self.first_in_run = 0
        self._shares: dict[str, Share] = {}

    def expect(self, items: int | None, n_jobs: int | None) -> None:
        """Let the items divide the processors if their number is known. Call it before the first one is added."""
        processors = self.runs.client.aio._processors
        if processors is not None and items is not None:
            self._shares = processors.for_items(self.group, items, n_jobs)

    def next_run(self) -> RowRun:
        """Return the run for further items."""
        if self.open_run is None:
            return self.runs.own_run(self.name, self._show)
        if not self._has_name_in_open_run:
            self._has_name_in_open_run = True
            self.group = self.open_run.queue.unique(self.name)
        return self.open_run

    def leave_run(self) -> None:
        """Let the next items begin a new run, because the current one accepts no more."""
        self.runs.current = self.open_run = None

    def _show(self, run: RowRun) -> None:
        """Add a new run of the loop to the history and to the progress line."""
        run.queue.unique(self.group)  # The step for a future among the items could otherwise take the name.
        self.first_in_run = self.count
        run._shares |= self._shares
        run.continues, self._first_run = self._first_run, self._first_run or run.id
        self.runs.client.aio.runs.add(run)
        self.progress.add(run)
