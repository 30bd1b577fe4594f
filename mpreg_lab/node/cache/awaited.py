"""Which cached results are too old for a step, because a step that it waits for has run since.

Such a step changes something that no cache key has, such as a table of a database.
"""

from __future__ import annotations

from typing import NamedTuple

from mpreg_lab.workflow.cell_lines import CellLines
from mpreg_lab.workflow.record import StepStatus, StepTable
from mpreg_lab.workflow.scheduling.rows import Rows
from mpreg_lab.workflow.steps.names import line_of

AFTER_ALL = 1e18
"""Later than any result. JSON has no infinity."""


class LastRun(NamedTuple):
    """When a step has last run, in seconds since 1970, and what a message calls it."""

    at: float = 0.0
    step: str = ""


class AwaitedRuns:
    """Knows when the steps that others wait for have last run. Ask only for a step that is ready."""

    def __init__(self, table: StepTable, rows: Rows, cell: CellLines | None) -> None:
        self._table, self._rows, self._cell = table, rows, cell
        self._of_gates: dict[int, LastRun] = {}

    def before(self, key: int) -> LastRun:
        """Return the latest run among the steps in the `after` of a step, if they outdate it."""
        step = self._rows.steps[key]
        awaited = self._rows.awaited.get(key, ()) if step.outdated_by_after else ()
        return max((self._of(need, step.cache_only) for need in awaited), default=LastRun())

    def _of(self, key: int, only_looks_up: bool) -> LastRun:
        table, name = self._table, self._table.names[key]
        if self._cell is not None and self._cell.is_part(name):  # It stands for those that it waits for.
            if key not in self._of_gates:
                self._of_gates[key] = self.before(key)
            return self._of_gates[key]
        if table.status[key] is StepStatus.CACHED and key in table.cache:
            # It can have run in a run that has not reached the waiting step.
            return LastRun(table.cache[key].computed_at or 0.0, line_of(name))
        # In a lookup, steps without the cache only stand for earlier results.
        return LastRun() if only_looks_up else LastRun(AFTER_ALL, line_of(name))
