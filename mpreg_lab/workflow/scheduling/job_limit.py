"""`n_jobs`: how many calls of a loop run at once.

A node makes the calls of a batch one after the other. So a batch counts as one job, like a single step, until the node
has none of its steps any more.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from mpreg_lab.workflow.columns import fill, read
from mpreg_lab.workflow.ranges import Column, Same
from mpreg_lab.workflow.record import StepTable

JOBS_KEY = "n_jobs "
"""Calls without a run of their own have a limit in place of `n_jobs`. Its key begins like this."""


class JobLimit:
    """The jobs that a run has on nodes. No method visits all jobs, because there can be hundreds on threads."""

    def __init__(self, most: int, table: StepTable) -> None:
        self.most = most
        self._table = table
        self._latest = 0
        self._job_of: list[int] | Column[int] = table.new_column()  # for each step. 0: it belongs to none
        self._sizes: dict[int, int] = {}  # how many steps of each job are still on its node

    def add_steps(self, count: int) -> None:
        """Add steps that belong to no job."""
        self._job_of.extend(self._table.repeated(0, count))

    def is_reached(self) -> bool:
        """Return whether no further job may be sent."""
        return len(self._sizes) >= self.most

    def begin(self, key: int) -> None:
        """Count a step that is sent."""
        self._latest += 1
        self._job_of[key] = self._latest
        self._sizes[self._latest] = 1

    def extend(self, keys: Sequence[int]) -> None:
        """Add the steps that are sent in a batch with the latest one."""
        fill(self._job_of, keys, self._latest)
        self._sizes[self._latest] += len(keys)

    def end(self, key: int) -> None:
        """Note that a step is no longer on its node."""
        self._shrink(self._job_of[key], 1)

    def end_batch(self, keys: Sequence[int]) -> None:
        """Same as `end`, for steps of any jobs."""
        if type(self._job_of) is Column and type(keys) is range:
            pieces = [jobs for _, jobs in self._job_of.pieces(keys)]
        else:
            pieces = [read(self._job_of, keys)]
        for jobs in pieces:
            counts = {jobs[0]: len(jobs)} if type(jobs) is Same else Counter(jobs)  # Items are not visited.
            for job, count in counts.items():
                self._shrink(job, count)

    def _shrink(self, job: int, count: int) -> None:
        left = self._sizes.pop(job, 0) - count
        if left > 0:
            self._sizes[job] = left
