"""Admits the jobs of a node that need amounts of its resources, in the order of their arrival.

An entry node only sends what fits. Jobs wait here if several entry nodes use the node, or if a function that was given
up has not stopped yet.
"""

from __future__ import annotations

from mpreg_lab.engine.settings.caller_context import lenders_of
from mpreg_lab.workflow.scheduling.amounts import Hold, Stock
from mpreg_lab.workflow.steps.resources import Units, units_in

from .jobs import Job


class Admission:
    """The holds of the jobs of one node. Each such job has a single call. The caller holds the lock."""

    def __init__(self) -> None:
        self.stock = Stock({})
        self.held: dict[Job, Hold] = {}
        self.waiting: dict[Job, None] = {}

    def admit(self, job: Job) -> bool:
        """Return whether a job has its amounts now. If not, it waits until `next_admitted` returns it."""
        if job in self.held:
            return True
        units, key = _units_of(job), job.calls[0].key
        if self.stock.lacks(units, map(_units_of, self.waiting), lenders_of(job.run, key, job.settings)) is not None:
            self.waiting[job] = None
            return False
        self.held[job] = self.stock.take(units, (job.run, key))
        return True

    def free(self, job: Job) -> None:
        """Free the amounts of a job, if it has them."""
        if (hold := self.held.pop(job, None)) is not None:
            self.stock.free(hold)

    def next_admitted(self) -> list[Job]:
        """Return the jobs that no longer wait: those that have their amounts now, and those that were cancelled."""
        waiting, self.waiting = self.waiting, {}
        return [job for job in waiting if job.dropped or self.admit(job)]


def _units_of(job: Job) -> Units:
    return units_in(job.calls[0].amounts)
