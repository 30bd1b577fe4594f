"""The cells of a notebook as the steps of a record, so that the graph of a run can draw them."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from typing import Literal, NamedTuple

from mpreg_lab.types import FunctionName, StepName
from mpreg_lab.view.formats.style import counted, line, listed
from mpreg_lab.workflow.cache_notes import CacheNote, Reason, ReasonKind
from mpreg_lab.workflow.cell_lines import CellLine, CellLines
from mpreg_lab.workflow.record import RunRecord, RunStatus, StepStatus, StepTable
from mpreg_lab.workflow.steps.output_codec import as_error

from .alerts import doubts_of
from .cell_lines import LinesRecord

_MOST_NAMES = 3
_MOST_NUMBERS = 40

CellKind = Literal["workflow", "parallel", "load", "plain"]


class Todo(NamedTuple):
    """The numbers of the cells that must run again.

    Attributes:
        ordered: These make the graph current, in this order.
        others: Further cells that have used old values, but pass nothing on.
        is_incomplete: Whether the notebook has had more cells than are followed.
        may_be_deleted: Whether the front end does not report the deletion of cells.
        undefined: The variables that no cell defines any more.
        to_edit: The cells that use them, and would therefore fail after a restart.
    """

    ordered: Sequence[int]
    others: Sequence[int]
    is_incomplete: bool = False
    may_be_deleted: bool = False
    undefined: Sequence[str] = ()
    to_edit: Sequence[int] = ()

    def texts(self) -> list[str]:
        """Return a line for each list that has cells, and one if they may lack some."""
        lists = {"Run in this order": self.ordered, "Old output in": self.others}
        if self.undefined:
            lists = {f"No cell defines {line(listed(self.undefined, 8), 200)} any more. Edit": self.to_edit} | lists
        texts = [
            f"{label}: {listed([f'[{number}]' for number in numbers], _MOST_NUMBERS)}"
            for label, numbers in lists.items()
            if numbers
        ]
        if texts and self.may_be_deleted:
            texts.append("If you have deleted one of them: %mpreg graph --forget NUMBER")
        if self.is_incomplete:
            texts.append("Too many cells: the oldest ones are not followed")
        return texts


class CellSummary(NamedTuple):
    """A cell of the graph.

    Attributes:
        number: What the notebook shows beside it.
        name: The name of its workflow. May be empty.
        names: Those that it assigns.
        uses: Its inputs, each with the position of the cell from which it comes.
        record: None if it has no steps.
        outdated: Why it is outdated. Empty: it is not.
        took_s, has_failed: The outcome of a cell that is no workflow. Its time may be unknown.
        unknown: Why it may not be current. Empty: there is no such reason.
        differs: Whether that reason is known to hold, so that its box is not green.
    """

    number: int | None
    name: str
    names: Sequence[str]
    uses: Sequence[tuple[str, int]]
    record: RunRecord | None
    outdated: str
    kind: CellKind
    took_s: float | None = None
    has_failed: bool = False
    unknown: str = ""
    differs: bool = False

    @property
    def status(self) -> StepStatus:
        """That of its run, as if it were a step."""
        if self.record is None:
            return StepStatus.FAILED if self.has_failed else StepStatus.DONE
        record = self.record
        is_cached = record.count(StepStatus.CACHED) and not record.count(StepStatus.DONE)
        return StepStatus.CACHED if is_cached and record.status is RunStatus.DONE else StepStatus(record.status)

    @property
    def uses_text(self) -> str:
        """Such as `uses X, y`. May be empty."""
        names = listed(dict.fromkeys(name for name, _ in self.uses), 2 * _MOST_NAMES)
        return names and f"uses {line(names, 200)}"

    @property
    def is_minor(self) -> bool:
        """Whether its box is pale. A plain cell only stands out if it needs attention."""
        return self.kind != "workflow" and self.state == "done"

    @property
    def state(self) -> str:
        """Its status, `outdated` or `uncertain`."""
        if self.status.succeeded and (self.outdated or self.differs):
            return "outdated" if self.outdated else "uncertain"
        return self.status.value


class NotebookRecord(LinesRecord):
    """A step for each cell.

    Args:
        now: The time in seconds since 1970.

    Attributes:
        titles: The text in the box of each cell.
    """

    noun = "cell"

    def __init__(self, cells: Sequence[CellSummary], todo: Todo, now: float) -> None:
        self.cells = cells
        self.todo = todo
        self.titles = [_title(cells, position) for position in range(len(cells))]
        names = [StepName(f"cell {position + 1}") for position in range(len(cells))]
        needs = [tuple(sorted({source for _, source in cell.uses})) for cell in cells]
        # Each has a function of its own, because the graph would fold similar steps.
        table = StepTable(names, [FunctionName(name) for name in names], needs, [()] * len(cells))
        lines = {
            str(name): CellLine(title, title, cell.uses_text, title)
            for name, title, cell in zip(names, self.titles, cells, strict=True)
        }
        super().__init__(table, cell=CellLines(lines))
        self.now_s = max([0.0, *(_took_s(cell, now) for cell in cells)])
        for row, cell in enumerate(cells):
            self._fill(row, cell, now)
        states = [status for status in (RunStatus.RUNNING, RunStatus.FAILED) if StepStatus(status) in table.status]
        self.status = states[0] if states else RunStatus.DONE

    def _fill(self, row: int, cell: CellSummary, now: float) -> None:
        table = self.table
        table.status[row] = cell.status
        if cell.kind == "workflow" or cell.took_s is not None:
            table.started_s[row] = self.now_s - _took_s(cell, now)
        if cell.status.ended:
            table.ended_s[row] = table.known_s[row] = self.now_s
        if cell.outdated:
            table.cache[row] = CacheNote(reasons=(Reason(ReasonKind.INPUT, f"outdated: {cell.outdated}"),))
        elif cell.unknown:
            table.cache[row] = CacheNote(reasons=(Reason(ReasonKind.INPUT, cell.unknown),))
        if cell.state in ("outdated", "uncertain"):
            table.status[row] = StepStatus.REUSED  # As for an outdated result of an earlier run.
        if cell.record is not None and (doubts := doubts_of(cell.record)):
            table.printed[row] = as_error(f"Warning: {doubts[0]}\n")  # As for a step that has warned.
        if cell.status is StepStatus.FAILED and cell.record is not None:
            failures = [step.failure for step in cell.record.failed if step.failure and step.fallback is None]
            if failures:
                table.failure[row] = failures[0]

    @property
    def summary(self) -> str:
        counts = Counter(cell.state for cell in self.cells)
        states = ", ".join(f"{count:,} {state}" for state, count in counts.items())
        return f"{counted(len(self.cells), 'cell')}: {states}"

    def text(self) -> str:
        """Return the summary, and a line for each cell."""
        lines = [self.summary]
        for title, cell in zip(self.titles, self.cells, strict=True):
            uses = cell.uses_text and f", {cell.uses_text}"
            kind = "" if cell.kind == "workflow" else f" ({cell.kind})"
            why = cell.outdated or cell.unknown
            lines.append(f"  {title}{kind}{uses}: {cell.state}{why and f' ({why})'}")
        return "\n".join([*lines, *self.todo.texts()])


def _title(cells: Sequence[CellSummary], position: int) -> str:
    """Name a cell after its number, and what other cells take from it, or else what it assigns last."""
    cell = cells[position]
    passed = {name: None for other in cells for name, source in other.uses if source == position}
    names = listed(passed or reversed(cell.names), _MOST_NAMES)
    if not names and cell.record is not None and cell.record.cell is not None:
        names = next((each.label for each in reversed(cell.record.cell.lines.values()) if not each.is_helper), "")
    number = "" if cell.number is None else f"[{cell.number}] "
    nameless = {"workflow": "no steps", "load": "load test"}.get(cell.kind, "no names")
    return line(number + (": ".join(filter(None, (cell.name, names))) or nameless), 200)


def _took_s(cell: CellSummary, now: float) -> float:
    record = cell.record
    if record is None:
        return cell.took_s or 0.0
    running_s = max(0.0, now - (record.began_at or now))
    return record.start_s + (running_s if record.duration_s is None else record.duration_s)
