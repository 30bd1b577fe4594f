"""The report of a notebook: its cells, and the reports of their runs."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from html import escape

from msgspec.structs import replace

from mpreg_lab.types import FunctionName, StepName
from mpreg_lab.view.reports.files import from_json, to_json
from mpreg_lab.view.reports.html import run_page
from mpreg_lab.view.summaries.statements import NOTEBOOK, shifted
from mpreg_lab.workflow.model import Group
from mpreg_lab.workflow.record import RunRecord, RunStatus, StepPlan, StepState, StepTable


@dataclass
class ReportedCell:
    """A code cell of a job.

    Attributes:
        code: Its first line.
        state: Its times count from the start of the job.
        runs: The reports of its runs, in the format of the job's report.
    """

    code: str
    state: StepState = field(default_factory=StepState)
    runs: list[str] = field(default_factory=list)


def report_text(
    name: str, cells: Sequence[ReportedCell], status: RunStatus, began_at: float, took_s: float, *, as_json: bool
) -> str:
    """Return the report in a format of `Run`. The notebook is a run whose steps are `cell 1`, `cell 2` and so on."""
    whole = _Whole(began_at)
    for number, cell in enumerate(cells, 1):
        needs = (StepName(f"cell {number - 1}"),) if number > 1 else ()
        whole.steps.append((StepPlan(StepName(f"cell {number}"), FunctionName(cell.code), needs), cell.state))
    if as_json:
        # If names collide, the last run keeps them, as its values would in the notebook.
        runs = [(number, text) for number, cell in enumerate(cells, 1) for text in cell.runs]
        for number, text in reversed(runs):
            whole.add(number, *from_json(text))
        return to_json(whole.record(name, status, took_s), whole.results)
    parts = [
        f"<hr><h1>Cell {number}: <code>{escape(cell.code)}</code></h1>{_body(text)}"
        for number, cell in enumerate(cells, 1)
        for text in cell.runs
    ]
    start, end, rest = run_page(whole.record(name, status, took_s), {}).rpartition("</html>")
    return "".join([start, *parts, end, rest])


def _body(page: str) -> str:
    """Return the report of a run without its frame and its title."""
    return "<header>" + page.partition("</h1>")[2].rpartition("</html>")[0]


class _Whole:
    """The steps of several runs, on one clock."""

    def __init__(self, began_at: float) -> None:
        self.steps: list[tuple[StepPlan, StepState]] = []
        self.results: dict[str, object] = {}
        self._began_at = began_at
        self._groups: list[Group] = []
        self._records: list[RunRecord] = []

    def add(self, cell: int, record: RunRecord, results: dict[str, object]) -> None:
        taken = {*(plan.name for plan, _ in self.steps), *(group.name for group in self._groups), *self.results}
        own = {*record.table.names, *(group.name for group in record.groups), *results}
        prefix, attempts = "", 0
        while any(prefix + name in taken for name in own):
            attempts += 1
            prefix = f"cell {cell}: " if attempts == 1 else f"cell {cell}.{attempts}: "

        def named(name: str) -> StepName:
            return StepName(prefix + name)

        offset_s = (record.began_at or self._began_at) - self._began_at
        for row in range(len(record.table)):
            plan, state = record.table.plan(row), shifted(record.table.state(row), offset_s)
            state.because = state.because and named(state.because)
            self.steps.append((replace(plan, name=named(plan.name), needs=tuple(map(named, plan.needs))), state))
        self._groups += [
            replace(each, name=named(each.name), steps=tuple(map(named, each.steps))) for each in record.groups
        ]
        self.results |= {prefix + name: value for name, value in results.items()}
        self._records.append(record)

    def record(self, name: str, status: RunStatus, took_s: float) -> RunRecord:
        table = StepTable.of([plan for plan, _ in self.steps])
        for row, (_, state) in enumerate(self.steps):
            table.set(row, state)
        nodes = dict.fromkeys([NOTEBOOK, *(node for each in self._records for node in each.nodes)])
        record = RunRecord(table, groups=tuple(self._groups), name=name, nodes=tuple(nodes), began_at=self._began_at)
        record.add_notices(notice for each in self._records for notice in each.notices)
        record.end(status, took_s)
        return record
