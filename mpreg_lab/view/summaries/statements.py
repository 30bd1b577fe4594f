"""The record of a `%%mpreg_parallel --graph` cell, in the form of a workflow's.

Each statement is a step on the node `notebook`. A loop that has used nodes is a stage of its statement.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from msgspec.structs import replace

from mpreg_lab.types import FunctionName, NodeName, StepName
from mpreg_lab.workflow.cell_lines import CellLine, CellLines
from mpreg_lab.workflow.loop_log import Cells
from mpreg_lab.workflow.model import Group
from mpreg_lab.workflow.record import StepState, StepTable

from .cell_lines import LinesRecord
from .iterations import IterationsRecord

NOTEBOOK = NodeName("notebook")


class Statement(NamedTuple):
    """What the text of a cell says about one of its statements.

    Attributes:
        name: The name of its step. That is its variable if it assigns only one, which no later line writes.
        needs: The positions of the statements whose variables it uses.
        writes: The variables that it may assign or change, except modules, functions and classes.
        is_loop: Whether it is a loop, or has one as its value.
    """

    name: StepName
    caption: CellLine
    needs: tuple[int, ...]
    writes: tuple[str, ...]
    is_loop: bool

    @property
    def code(self) -> str:
        """Its code as one short line."""
        return self.caption.title or f"{self.caption.label} = {self.caption.below}"


class ObservedLoop(NamedTuple):
    """The latest execution of a loop that has used nodes.

    Attributes:
        statement: The position of the statement that has run it.
        code: The work for each item.
        executions: How often that statement has run it on nodes.
    """

    statement: int
    code: str
    iterations: IterationsRecord
    executions: int


class ObservedRecord(LinesRecord):
    """The statements of a cell, followed by the iterations of its loops. It has no values of the user.

    Attributes:
        loops: The iterations of each fan-out.
        writers: For each variable, the row of the last statement that has begun and writes it.
    """

    def __init__(
        self,
        statements: Sequence[Statement],
        states: Sequence[StepState],
        loops: Sequence[ObservedLoop],
        began_at: float,
    ) -> None:
        self._lines: dict[str, CellLine] = {each.name: each.caption for each in statements}
        super().__init__(StepTable.growing(), nodes=(NOTEBOOK,), began_at=began_at, cell=CellLines(self._lines))
        self.loops: dict[str, IterationsRecord] = {}
        self.item_results: dict[str, Cells] = {}
        self.writers: dict[str, int] = {}
        for statement, state in zip(statements, states, strict=True):
            row = self.table.append(statement.name, FunctionName(statement.code), statement.needs, ())
            self.table.set(row, state)
            for name in statement.writes:
                if state.started_s is not None or name not in self.writers:
                    self.writers[name] = row
        for loop in loops:
            if loop.iterations.logged:
                self._add_loop(loop, statements[loop.statement], loop.iterations.log.began_at - began_at)

    def variables_of(self, row: int) -> list[str]:
        """Return the variables that still have the value which a statement has given them."""
        return [name for name, writer in self.writers.items() if writer == row]

    def is_statement(self, row: int) -> bool:
        """Whether a step is a statement, and no iteration."""
        return self.table.names[row] in self._lines

    def lacks_result(self, row: int) -> bool:
        """Whether a step is a statement that has left no variable."""
        return self.is_statement(row) and not self.variables_of(row)

    def small_results(self) -> dict[str, object]:
        """Return what the logs of the loops have of the results of their items, by fan-out."""
        found: dict[str, object] = {}
        for name, iterations in self.loops.items():
            rows = [iteration.results or {} for _, iteration in iterations.logged]
            is_single = all(cells.keys() <= {"result"} for cells in rows)
            found[name] = [cells.get("result") for cells in rows] if is_single else rows
        return found

    def _add_loop(self, loop: ObservedLoop, statement: Statement, offset_s: float) -> None:
        table = self.table
        iterations = loop.iterations
        name = iterations.log.title
        if name in self._lines:  # Several lines call the function that has the loop, or one line has several loops.
            name = f"{name} ({len(self.loops) + 1})"
        self.loops[name] = iterations
        steps = tuple([StepName(f"{name}[{number}]") for number, _ in iterations.logged])
        for step, (_, iteration) in zip(steps, iterations.logged, strict=True):
            self.item_results[step] = iteration.results or {}
        count = len(steps)
        rows = range(len(table), len(table) + count)
        table.extend(steps, [FunctionName(loop.code)] * count, [statement.needs] * count, [()] * count)
        _copy_rows(iterations.table, table, rows.start, offset_s)
        needs = list(table.needs)
        needs[loop.statement] = (*needs[loop.statement], *rows)
        table.needs = needs
        self.add_groups([Group(name, steps, iterations.groups[0].parameters)])

        rest = self._lines[statement.name]
        below = "; ".join(filter(None, (rest.below, _what_table_lacks(loop))))
        self._lines[statement.name] = replace(rest, below=below, stages=(*rest.stages, (name,)))
        label = statement.writes[0] if statement.writes else loop.code
        self._lines[name] = CellLine(rest.place, label, loop.code, loop.code, is_stage=True)


def _copy_rows(source: StepTable, table: StepTable, first: int, offset_s: float) -> None:
    """Fill the last rows of a table with iterations, whose times count from the start of their loop."""

    def shifted(at_s: float | None) -> float | None:
        return None if at_s is None else at_s + offset_s

    for name in ("status", "node", "attempts"):
        getattr(table, name)[first:] = getattr(source, name)
    for name in ("ready_s", "sent_s", "started_s", "ended_s", "known_s"):
        getattr(table, name)[first:] = map(shifted, getattr(source, name))
    for name in ("failure", "usage", "cache", "waits_for"):
        getattr(table, name).update((first + row, value) for row, value in getattr(source, name).items())
    for row, attempts in source.earlier.items():
        table.earlier[first + row] = tuple(
            replace(
                each, sent_s=each.sent_s + offset_s, started_s=shifted(each.started_s), ended_s=each.ended_s + offset_s
            )
            for each in attempts
        )


def _what_table_lacks(loop: ObservedLoop) -> str:
    iterations = loop.iterations
    parts = []
    if iterations.log.status != "running" and len(iterations.logged) < iterations.total:
        parts.append(f"{len(iterations.logged):,} of {iterations.total:,} items")
    if loop.executions > 1:
        parts.append(f"the last of {loop.executions:,} loops")
    return f"shown: {' of '.join(parts)}" if parts else ""
