"""Runs a cell in three parts: lines in the notebook, steps, and lines in the notebook again.

Each part is read and built as a cell of its own, with empty lines in place of the others.
"""

from __future__ import annotations

import ast
import dataclasses
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager

from mpreg_lab import terminal
from mpreg_lab.cells.workflows.dividing import Division, has_work, may_divide
from mpreg_lab.cells.workflows.early_values import EarlyValues
from mpreg_lab.cells.workflows.flow import Flow, Statement
from mpreg_lab.cells.workflows.process_state import has_own_setup
from mpreg_lab.cells.workflows.rewriting import statements_of
from mpreg_lab.cells.workflows.set_orders import SetOrders
from mpreg_lab.cells.workflows.syntax import Source
from mpreg_lab.earlier_cells import texts_of
from mpreg_lab.errors import MagicError, NotationError
from mpreg_lab.notebook.display.run_display import displays_of, show_end
from mpreg_lab.notebook.lineage.cell_names import BuiltCell, cell_names
from mpreg_lab.notebook.output import outlets
from mpreg_lab.stages.leaving import Judge, Judgement
from mpreg_lab.support.remarks import Advice, Note
from mpreg_lab.view.formats.style import listed
from mpreg_lab.workflow.model import Workflow
from mpreg_lab.workflow.steps.blocks import with_globals

from .building import BuiltWorkflow, build
from .reading import ReadCell, WorkflowCell, read_quietly, say_doubts, with_all_lines_here
from .submitting import record_cell

RunSteps = Callable[[ReadCell], object]
"""Builds, submits and shows a cell, and returns its value."""


def read_or_divide(cell: WorkflowCell) -> ReadCell | DividedCell | None:
    """Read a cell, and divide it if its steps are above a line that needs the notebook. None: it has no statements."""
    if cell.continues is not None or cell.options.is_dry or cell.options.detach:
        return read_quietly(cell)
    try:
        read = read_quietly(cell)
    except NotationError:
        if (divided := _divided_around_options(cell)) is None:
            raise
        return divided
    if read is None:
        return None
    return (_divided_around_options(cell) if read.flow.rules.refused else _divided(read, set())) or read


def _divided_around_options(cell: WorkflowCell) -> DividedCell | None:
    """Divide a cell that is refused because a line with options is above one that needs the notebook."""
    try:
        written = statements_of(Source(cell.text, cell.variables), cell.variables)
        with_options = {each.node.lineno for each in written if each.options or each.inner_options}
        probe = cell.part(cell.options, cell.text[1:])
        probe.ignores_options = True
        read = read_quietly(probe) if with_options else None
    except (NotationError, SyntaxError, RecursionError, MemoryError):  # The caller reports its own error.
        return None
    return None if read is None else _divided(read._replace(cell=cell), with_options)


def _divided(read: ReadCell, with_options: set[int]) -> DividedCell | None:
    flow = read.flow
    if not flow.rules.here:
        return None
    namespace = {**read.cell.variables, **read.earlier}
    if not may_divide(flow, namespace, is_refused=bool(with_options)):
        return None
    try:
        whole = with_all_lines_here(read, flow.rules.reason)
    except NotationError:  # The notebook cannot run the lines below.
        return None
    judge = Judge(namespace, is_seeded=bool(flow.rules.seeded), is_cached=flow.rules.may_be_cached)
    judgements = {each: judge.read(each.node) for each in whole.flow.here}
    division = Division(
        flow,
        whole.flow.here,
        with_options,
        with_work=[each.node.lineno for each, judgement in judgements.items() if judgement.is_work],
        staying=[each.node.lineno for each, judgement in judgements.items() if judgement.must_stay],
        has_own_setup=has_own_setup(texts_of(namespace)),
    )
    for each in flow.here[: flow.rules.here]:
        if each.node.lineno not in division.reasons and has_work(each.node):
            read.cell.plain_lines.update(range(each.node.lineno, (each.node.end_lineno or 0) + 1))
    stretch = division.stretch()
    if not stretch or stretch[0].node.lineno > flow.here[flow.rules.here - 1].node.lineno:
        return None
    return DividedCell(whole, whole.flow, division, judgements)


class DividedCell:
    """A cell whose parts have not run.

    Args:
        read: The cell with all its statements in the notebook. Messages and the lineage use it, and it is never built.

    Attributes:
        outcome: The variables and the last value of the whole cell, after `run`.
    """

    def __init__(
        self, read: ReadCell, flow: Flow, division: Division, judgements: Mapping[Statement, Judgement]
    ) -> None:
        self._judgements = judgements
        self._read = read
        self._cell = read.cell
        self._flow = flow
        self._statements = flow.here
        self._division = division
        self._options = dataclasses.replace(read.cell.options, assign=True, no_assign=False)
        self._variables = read.cell.variables if read.cell.options.assign else dict(read.cell.variables)
        self._done = 0
        """The number of statements that have run."""
        self.outcome = dataclasses.replace(read.draft.translation()[1].outcome, ran_here=True)

    def run(self, run_steps: RunSteps) -> object:
        """Run all parts, and return the value of the cell."""
        self._begin()
        try:
            stretch, steps = self._run_until_steps()
            self._say_where(stretch)
            noted = record_cell(BuiltWorkflow(self._read, Workflow(()), None, self.outcome, [], 0.0, EarlyValues(), {}))
            shown = None if steps is None else self._run_stretch(stretch, steps, noted, run_steps)
            has_last_line = self._done < len(self._statements)
            last = self._run_rest()
            self._end(noted, last)
        finally:
            self._release_variables()
        if self._cell.parts.run is None:
            return last if has_last_line else shown
        if last is not None:
            outlets.show(last)
        return shown

    def _begin(self) -> None:
        read, variables = self._read, self._variables
        variables.update(read.earlier)
        if self._cell.options.assign:
            taken = {name: source for name, source in read.origins.items() if name in read.earlier}
            cell_names(variables).lineage.note_assigned(taken)
            return
        for name in {name for each in self._statements for name in each.detached} - self._flow.made_here.keys():
            variables[name] = with_globals(variables[name], variables)

    def _run_until_steps(self) -> tuple[Sequence[Statement], ReadCell | None]:
        """Run statements in the notebook, up to the first ones that can be steps. Return these, also as a cell."""
        while stretch := self._division.stretch(self._statements[self._done].node.lineno):
            self._run_here(stretch[0].position)
            if costly := [each for each in stretch if not self._is_worth_steps(each, stretch)]:
                self._division.reject(costly)
                continue
            try:
                steps = read_quietly(self._part(stretch[-1].position + 1))
            except NotationError:  # The notebook reports it, after the lines above it have run.
                steps = None
            if steps is None or self._loses_order_of_set(steps):
                self._division.reject(stretch)
            elif self._division.accepts(stretch, steps.flow, self._variables):
                return stretch, steps
        return [], None

    def _is_worth_steps(self, statement: Statement, stretch: Sequence[Statement]) -> bool:
        if self._division.is_forced(statement.node.lineno) or not has_work(statement.node):
            return True
        # The notebook may still have their values of an earlier execution.
        assigned = {name for each in stretch if each.position < statement.position for name in each.effects.assigns}
        values = {name: value for name, value in self._variables.items() if name not in assigned}
        return self._judgements[statement].is_worth_steps(values)

    def _loses_order_of_set(self, steps: ReadCell) -> bool:
        cell = steps.draft.translation()[1]
        return not self._division.has_options and bool(
            SetOrders(cell.groups, cell.lines.values(), self._variables).warnings
        )

    def _part(self, end: int, stays: str = "") -> WorkflowCell:
        """Return the statements that have not run, up to a position, as a cell."""
        first = self._statements[self._done - 1].node.end_lineno if self._done else 1
        last = self._statements[end - 1].node.end_lineno
        assert first is not None
        text = "\n" * (first - 1) + "\n".join(self._cell.text.split("\n")[first:last])
        if end < len(self._statements):
            text += "\npass"  # Only the last line of the whole cell shows its value.
        part = self._cell.part(self._options, text, stays)
        part.variables = self._variables
        return part

    def _run_here(self, end: int) -> object:
        """Run statements in the notebook up to a position. Return the value of the last one, if it ends the cell."""
        if end == self._done:
            return None
        part = self._part(end, self._flow.rules.reason)
        self._done = end
        with self._cell.without_traceback():
            read = read_quietly(part)
            assert read is not None
            outcome = build(read).outcome
        return outcome.last if outcome.has_value else None

    def _say_where(self, stretch: Sequence[Statement]) -> None:
        for doubt in self._read.splitter.doubts:
            if not isinstance(doubt, Note | Advice):
                terminal.warn(doubt)
        reason = self._flow.rules.reason
        if not stretch:
            terminal.say(
                f"{reason}, so the cell runs in the notebook up to line {self._statements[-1].node.end_lineno}"
            )
            return
        lines = [each.node.lineno for each in self._statements if each not in stretch and has_work(each.node)]
        reason = min(self._division.reasons.items(), default=(0, reason))[1]
        terminal.say(f"{reason}, so the notebook runs {_lines(lines)} itself")

    def _run_stretch(self, stretch: Sequence[Statement], steps: ReadCell, noted: BuiltCell, run: RunSteps) -> object:
        below = self._statements[stretch[-1].position + 1 :]
        steps.cell.continues = noted
        steps.cell.left_out = _lines([each.node.lineno for each in below if has_work(each.node)])
        steps.cell.needed = self._division.used_below(stretch) | _assigned_by_name(stretch)
        self._cell.parts.expect(each.node for each in below)
        say_doubts(steps)
        with self._passing_on_changes(steps):
            shown = run(steps)
        self._done = stretch[-1].position + 1
        if lost := sorted(self._cell.parts.unassigned & self._division.used_below(stretch)):
            # The variable may still have its value of an earlier execution.
            raise MagicError(
                f"the notebook has not run {steps.cell.left_out}, because {listed(map(repr, lost), 8)} has not come "
                "back from its node. Run the cell without the magic"
            )
        return shown

    @contextmanager
    def _passing_on_changes(self, steps: ReadCell) -> Iterator[None]:
        """Give the notebook the objects that steps have changed, as if it had run `table["x"] = rate(table)` itself."""
        flow = steps.flow
        changed = {name for each in flow.steps for name in each.changed}
        changed -= {name for each in (*flow.here, *flow.steps) for name in each.effects.assigns}
        notebook, own = self._cell.variables, self._variables
        originals = {name: own[name] for name in changed & own.keys() if own is not notebook}
        try:
            yield
        finally:
            copies = {id(original): own.get(name, original) for name, original in originals.items()}
            for name in [name for name, value in notebook.items() if id(value) in copies] if copies else ():
                notebook[name] = copies[id(notebook[name])]
            self.outcome.names |= {name: flow.latest[name].maker.node.lineno for name in originals}

    def _run_rest(self) -> object:
        parts = self._cell.parts
        # The results of the steps lack what the lines below them change in place.
        changed = {name for each in self._statements[self._done :] for name in self._judgements[each].changed}
        changed &= {name for each in self._statements[: self._done] for name in self._names_of(each)}
        parts.add_values({name: self._variables[name] for name in changed & self._variables.keys()})
        try:
            return self._run_here(len(self._statements))
        except BaseException:
            parts.show()
            if parts.run is not None and not self._options.notebook.silent:
                show_end(parts.run, next(iter(displays_of(parts.run)), None))
            raise

    def _names_of(self, statement: Statement) -> set[str]:
        return {*statement.effects.assigns, *self._judgements[statement].changed}

    def _end(self, noted: BuiltCell, last: object) -> None:
        """Pass the variables on to later cells, and to the run."""
        outcome, made = self.outcome, self._flow.made_here
        outcome.last = last
        outcome.values = {name: self._variables[name] for name in outcome.names if name in self._variables}
        outcome.imported = {name for name in outcome.values if name in made and _is_import(made[name])}
        names = cell_names(self._cell.variables)
        names.add_values(noted, self._cell.parts.run)
        names.update()
        self._cell.parts.show()

    def _release_variables(self) -> None:
        """Functions of the cell keep its variables alive. With all those of the notebook, they would keep old runs."""
        if not self._cell.options.assign:
            for name in self._variables.keys() - {"__name__", "__builtins__", *self._flow.needed}:
                del self._variables[name]


def _assigned_by_name(statements: Sequence[Statement]) -> set[str]:
    """Return the variables that later cells are likely to use. Those inside of loops are not worth a repetition."""
    assignments = [each for each in statements if isinstance(each.node, ast.Assign | ast.AnnAssign)]
    return {name for each in assignments for name in each.effects.assigns}


def _is_import(statement: Statement) -> bool:
    return isinstance(statement.node, ast.Import | ast.ImportFrom)


def _lines(numbers: Sequence[int]) -> str:
    numbers = list(dict.fromkeys(numbers))
    return f"line{'s' * (len(numbers) > 1)} {listed(map(str, numbers), 8)}" if numbers else ""
