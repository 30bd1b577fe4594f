"""Shows the calls as skipped that `on_error("skip")` has left out of a loop.

Their steps succeed, because they pass on `LEFT_OUT` to the rest of the loop. But they call nothing.
"""

from __future__ import annotations

from mpreg_lab.workflow.cell_lines import LEFT_OUT
from mpreg_lab.workflow.record import Fallback, RunRecord, StepStatus


def leaves_out_item(fallback: Fallback) -> bool:
    """Whether a fallback is that of a stage with `on_error("skip")`."""
    return type(fallback.value) is str and fallback.value == LEFT_OUT


def with_skipped_calls(record: RunRecord) -> RunRecord:
    """Return a record in which these steps have no node and no time. Without any, it is the given one."""
    cell = record.cell
    if cell is None:
        return record
    fallbacks = record.table.fallback.copy()
    failed = [row for row, fallback in fallbacks.items() if leaves_out_item(fallback)]
    if not failed:
        return record
    shown = record.copy()
    table = shown.table
    causes = {row: table.names[row] for row in failed}
    for row in range(min(failed), len(table)):  # A stage follows those that it reads.
        awaited = table.after.get(row, ())
        cause = next((causes[need] for need in table.needs[row] if need in causes and need not in awaited), None)
        line = None if cause is None else cell.of(table.names[row])
        if cause is None or line is None or not line.is_stage or not table.status[row].succeeded:
            continue
        causes[row] = table.because[row] = cause
        table.status[row] = StepStatus.SKIPPED
        table.node[row] = table.sent_s[row] = table.started_s[row] = table.ended_s[row] = None
        table.attempts[row] = 0
        table.usage.pop(row, None)
        table.cache.pop(row, None)
    return shown
