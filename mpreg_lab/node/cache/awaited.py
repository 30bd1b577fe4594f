"""Which cached results are too old for a step, because a step that it waits for has run since.

Such a step changes something that no cache key has, such as a table of a database.
"""

from __future__ import annotations

from typing import NamedTuple

from mpreg_lab.workflow.cell_lines import FOR_FILE, FOR_INNER_CALL, CellLines
from mpreg_lab.workflow.record import StepStatus, StepTable
from mpreg_lab.workflow.scheduling.rows import Rows
from mpreg_lab.workflow.steps.names import line_of

from .earlier_writes import AFTER_ALL, Disturbed, has_compared_writes


class LastRun(NamedTuple):
    """When a step has last run, in seconds since 1970, and what a message calls it."""

    at: float = 0.0
    step: str = ""


class AwaitedRuns:
    """Knows when the steps that others wait for have last run. Ask only for a step that is ready."""

    def __init__(self, table: StepTable, rows: Rows, cell: CellLines | None, disturbed: Disturbed) -> None:
        self._disturbed = disturbed
        self._table, self._rows, self._cell = table, rows, cell
        self._of_gates: dict[tuple[int, bool], LastRun] = {}

    def before(self, key: int) -> LastRun:
        """Return the latest run among the steps in the `after` of a step, if they outdate it."""
        line = None if self._cell is None else self._cell.lines.get(self._table.names[key])
        reasons = () if line is None else [each for each in line.waits if each != FOR_INNER_CALL]
        return self._before(key, for_files=bool(reasons) and all(each.endswith(FOR_FILE) for each in reasons))

    def _before(self, key: int, *, for_files: bool) -> LastRun:
        step = self._rows.steps[key]
        awaited = self._rows.awaited.get(key, ()) if step.outdated_by_after else ()
        return max((self._of(need, step.cache_only, for_files) for need in awaited), default=LastRun())

    def _of(self, key: int, only_looks_up: bool, for_files: bool) -> LastRun:
        table, name = self._table, self._table.names[key]
        if self._cell is not None and self._cell.is_inner_call(name):  # It runs each time, but changes nothing.
            return LastRun()
        if self._cell is not None and self._cell.is_part(name):  # It stands for those that it waits for.
            if (key, for_files) not in self._of_gates:
                self._of_gates[key, for_files] = self._before(key, for_files=for_files)
            return self._of_gates[key, for_files]
        if (
            for_files
            and key in table.cache
            and has_compared_writes(name, table.cache[key], self._disturbed.get(key, ()))
        ):
            return self._before(key, for_files=False)  # A cell omits the waits that follow from this one.
        if table.status[key] is StepStatus.CACHED and key in table.cache:
            # It can have run in a run that has not reached the waiting step.
            return LastRun(table.cache[key].computed_at or 0.0, line_of(name))
        # In a lookup, steps without the cache only stand for earlier results.
        return LastRun() if only_looks_up else LastRun(AFTER_ALL, line_of(name))
