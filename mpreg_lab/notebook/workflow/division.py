"""Finds out whether a cell that asks for steps must run in order, and which of its lines can still be steps."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from mpreg_lab.cells.workflows.dividing import Division, has_work, may_divide
from mpreg_lab.cells.workflows.flow import Flow, Statement
from mpreg_lab.cells.workflows.process_state import has_own_setup
from mpreg_lab.cells.workflows.rewriting import statements_of
from mpreg_lab.cells.workflows.syntax import Source
from mpreg_lab.earlier_cells import texts_of
from mpreg_lab.errors import NotationError
from mpreg_lab.stages.leaving import Judge, Judgement

from .reading import ReadCell, WorkflowCell, read_quietly, with_all_lines_here


@dataclass
class CellDivision:
    """A cell that has not begun.

    Attributes:
        flow: The data flow of the cell if all its statements run in the notebook.
        reason: Why it runs in order. Empty: its lines could all be steps.
    """

    flow: Flow
    choice: Division
    judgements: Sequence[Judgement]
    reason: str

    def too_costly(self, stretch: Sequence[Statement], variables: Mapping[str, Any]) -> list[Statement]:
        """Return the statements of a stretch whose steps and copies would cost more than they may save."""
        values = dict(variables)
        found = []
        for each in stretch:
            is_free = not self.choice.is_forced(each.node.lineno) and has_work(each.node)
            if is_free and not self.judgements[each.position].is_worth_steps(values):
                found.append(each)
            for name in each.effects.assigns:  # The notebook may still have its value of an earlier execution.
                values.pop(name, None)
        return found


def read_or_divide(cell: WorkflowCell) -> ReadCell | CellDivision | None:
    """Read a cell, and divide it if steps are above a line that needs the notebook. None: it has no statements."""
    try:
        read = read_quietly(cell)
    except NotationError:
        if (divided := _around_options(cell)) is None:
            raise
        return divided
    if read is None:
        return None
    if read.flow.rules.refused:
        return _around_options(cell) or read
    if not may_divide(read.flow, {**cell.variables, **read.earlier}):
        return read
    return _above_notebook(read, set()) or read


def divide(cell: WorkflowCell, staying: Collection[int] = ()) -> CellDivision | None:
    """Divide a cell in any case, and keep some lines in the notebook. None: the notebook cannot run its lines."""
    read, with_options = _without_options(cell)
    return None if read is None else _divided(read, with_options, staying)


def _around_options(cell: WorkflowCell) -> CellDivision | None:
    """Divide a cell that is refused because a line with options is above one that needs the notebook."""
    try:
        read, with_options = _without_options(cell)
    except NotationError, SyntaxError, RecursionError, MemoryError:  # The caller reports its own error.
        return None
    if read is None or not with_options or not read.flow.rules.here or read.flow.rules.stated:
        return None
    return _above_notebook(read, with_options)


def _without_options(cell: WorkflowCell) -> tuple[ReadCell | None, set[int]]:
    """Read a cell as if no line had options. Also return the lines that have some."""
    written = statements_of(Source(cell.text, cell.variables), cell.variables)
    probe = cell.part(cell.options, cell.text)
    probe.ignores_options = True
    read = read_quietly(probe)
    lines = {each.node.lineno for each in written if each.options or each.inner_options or each.after}
    return None if read is None else read._replace(cell=cell), lines


def _above_notebook(read: ReadCell, with_options: set[int]) -> CellDivision | None:
    """Divide a cell if that gives it steps above the last line that needs the notebook."""
    if (division := _divided(read, with_options, ())) is None:
        return None
    flow, choice = read.flow, division.choice
    return division if choice.has_steps_above(flow.here[flow.rules.here - 1].node.lineno) else None


def _divided(read: ReadCell, with_options: set[int], staying: Collection[int]) -> CellDivision | None:
    flow = read.flow
    try:
        whole = with_all_lines_here(read, flow.rules.reason or "it runs in order").flow
    except NotationError:
        return None
    namespace = {**read.cell.variables, **read.earlier}
    judge = Judge(namespace, is_seeded=bool(flow.rules.seeded), is_cached=flow.rules.may_be_cached)
    judgements = [judge.read(each.node) for each in whole.here]
    lines = [each.node.lineno for each in whole.here]
    only_steps = {each.node.lineno for each in flow.steps if flow.calls_async(each) or flow.calls_registered(each)}
    choice = Division(
        flow,
        whole.here,
        with_options | only_steps,
        with_work=[line for line, each in zip(lines, judgements, strict=True) if each.is_work],
        staying=[*staying, *(line for line, each in zip(lines, judgements, strict=True) if each.must_stay)],
        has_own_setup=has_own_setup(texts_of(namespace)),
    )
    reason = min(choice.reasons.items(), default=(0, flow.rules.reason))[1]
    return CellDivision(whole, choice, judgements, reason) if choice.is_possible else None
