"""What the kernel of a job tells its runner, and the graph that other programs draw from it. Nothing is pickled."""

from __future__ import annotations

import msgspec

from mpreg_lab.view.formats.values import encodable
from mpreg_lab.view.reports.files import from_json, to_json
from mpreg_lab.view.summaries.cell_lines import LinesRecord, by_lines
from mpreg_lab.workflow.cell_lines import CellLines
from mpreg_lab.workflow.record import RunRecord, RunStatus, StepStatus

MESSAGE_TYPE = "mpreg_job"
"""The type of the kernel's messages with `News`."""
MOST_STEPS = 20_000
"""A larger run has only its headline, because encoding it would hold up the job."""


class Graph(msgspec.Struct, frozen=True):
    """A run at one moment, without its results.

    Attributes:
        run: The text of `to_json`.
        cell: The captions of its steps, which that format lacks.
    """

    run: str
    cell: CellLines | None = None

    def record(self, *, is_running: bool) -> RunRecord:
        """Return a record for views.

        Args:
            is_running: Whether the job still runs. Otherwise, what had not ended shows as cancelled.

        Raises:
            ValueError: If the text is no run.
        """
        record = LinesRecord()
        vars(record).update(vars(from_json(self.run)[0]), cell=self.cell)
        if record.status is RunStatus.RUNNING and not is_running:
            for row in range(len(record.table)):
                if not (state := record.table.state(row)).status.ended:
                    state.status = StepStatus.CANCELLED
                    record.table.set(row, state)
            record.end(RunStatus.CANCELLED, record.now_s)
        return record


class News(msgspec.Struct, frozen=True):
    """A message of the kernel about its current cell.

    Attributes:
        headline: The progress of the cell's latest run. Empty: it has none.
        graph: None: it has no new one.
        is_partial: Whether a run has gone on after failures.
        reports: After the end of the cell, the reports of its runs, if the job writes one.
        problem: Why one of these is missing. Empty: none is.
    """

    headline: str = ""
    graph: Graph | None = None
    is_partial: bool = False
    reports: tuple[str, ...] = ()
    problem: str = ""


def graph_of(record: RunRecord) -> Graph | None:
    """Return the graph of a record that does not change meanwhile. None: it is too large."""
    if len(record.table) > MOST_STEPS:
        return None
    drawn = by_lines(record)
    cell = msgspec.convert(encodable(msgspec.to_builtins(drawn.cell)), CellLines) if drawn.cell is not None else None
    return Graph(to_json(drawn, {}), cell)
