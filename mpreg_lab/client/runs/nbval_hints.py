"""What a kernel under nbval tells `testing.saved_outputs` about the run of a cell, in the metadata of its output."""

from __future__ import annotations

from typing import Any

from mpreg_lab.support.timed_output import is_in_nbval
from mpreg_lab.workflow.record import RunRecord, RunStatus

HINTS = "mpreg_lab_run"


def with_hints(data: object, record: RunRecord) -> Any:
    """Return the data of an output for IPython. Under nbval, that of a cell is a pair with its metadata."""
    cell = record.cell
    if data is None or cell is None or not is_in_nbval():
        return data
    own = {name: line for name, line in cell.lines.items() if not (line.is_stage or line.is_temporary)}
    hints = {
        "lines": [*own, *(line.title for line in own.values())],
        "has_stages": len(own) < len(cell.lines),
        "has_failed": record.status is not RunStatus.DONE,
    }
    return data, {HINTS: hints}
