"""Runs the lines that are steps in a cell that runs in order. `OrderedCell` asks for them at each statement.

    sales = pd.read_sql(query, con)                  # in the notebook: it needs the connection
    risk = [rate(n) @ "gpu" for n in sales.amount]   # a stretch of two lines, which are one run
    report = summarize(sales, risk)
    report.to_sql("report", con)                     # in the notebook

A stretch is translated as a cell of its own, with empty lines in place of the others, when the lines above it have
run. If its steps cannot make a value, or are doubted, it returns these lines to `OrderedCell`. A cell whose
lines were all steps continues in the same way: its run is the first stretch.
"""

from __future__ import annotations

import ast
import dataclasses
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from itertools import takewhile
from typing import Any

from mpreg_lab import terminal
from mpreg_lab.cells.reading.trees import copied_tree
from mpreg_lab.cells.workflows.dividing import has_work
from mpreg_lab.cells.workflows.early_values import Replacements
from mpreg_lab.cells.workflows.flow import Flow, Statement
from mpreg_lab.cells.workflows.resuming import Rest
from mpreg_lab.client.runs.run import start_rerun
from mpreg_lab.engine.program import program
from mpreg_lab.errors import MagicError, NotationError
from mpreg_lab.notebook.display.run_display import watch
from mpreg_lab.notebook.in_order.cell_text import CellText
from mpreg_lab.notebook.in_order.stretch import Stretch
from mpreg_lab.notebook.lineage.cell_names import cell_names
from mpreg_lab.notebook.lineage.executions import Execution
from mpreg_lab.notebook.output.placed_calls import watching_placed_calls
from mpreg_lab.notebook.output.resumption import without_repeating
from mpreg_lab.view.formats.style import listed
from mpreg_lab.workflow.steps.blocks import with_globals

from .building import build
from .division import CellDivision
from .reading import ReadCell, WorkflowCell, read_quietly, say_doubts
from .running import end_without_steps, run_steps
from .submitting import Submission


class CellSteps:
    """Implements `StepLines`.

    Args:
        variables: See `StepLines`.
        origin: Chooses the stretches. Or else a run of all lines that has left some to the notebook.
    """

    def __init__(
        self,
        cell: WorkflowCell,
        text: CellText,
        execution: Execution,
        variables: dict[str, Any],
        origin: CellDivision | Submission,
    ) -> None:
        self.variables = variables
        self.began_at = cell.began_at
        self._cell = cell
        self._text = text
        self._execution = execution
        self._division = origin if isinstance(origin, CellDivision) else None
        self._ended = None if isinstance(origin, CellDivision) else origin
        flow = origin.flow if isinstance(origin, CellDivision) else origin.built.read.flow
        self._needed_later = {"__name__", "__builtins__", "_mpreg_cell_names", *flow.needed, *text.variables}
        if variables is not cell.variables:
            _share_variables(flow, variables)
        # The view of the cell shows the steps, and its `Stopper` has the timeout.
        silent = cell.options.notebook._replace(silent=True)
        self._options = dataclasses.replace(cell.options, notebook=silent, assign=True, no_assign=False)
        self._options.out = None
        self._chosen: ReadCell | None = None
        self._stretches: list[Sequence[int]] = []
        self._rest: Rest | None = None
        self._replacements = Replacements()
        self._needed: Collection[str] = ()
        self._until_rest_ends = ExitStack()

    @contextmanager
    def running(self) -> Iterator[None]:
        cell = self._cell
        try:
            with watching_placed_calls(cell.options.placements(), cell.text, self.variables, self._code_here):
                yield
        finally:
            self._end_rest()
            if self.variables is not cell.variables:
                # Functions of the cell keep its variables alive. All those of the notebook would keep old runs.
                for name in self.variables.keys() - self._needed_later:
                    del self.variables[name]
            self._division = self._ended = self._chosen = None  # They refer to values.

    def _code_here(self) -> str:
        by_steps = {position for each in self._stretches for position in each}
        return "\n".join(ast.unparse(node) for at, node in enumerate(self._text.nodes) if at not in by_steps)

    # --- choosing ---

    def stretch_at(self, positions: Sequence[int]) -> Stretch | None:
        if self._ended is not None:
            return Stretch(list(positions))
        nodes = self._text.nodes
        line = nodes[positions[0]].lineno
        self._cell.held.write_above(line)
        if (rest := self._rest) is not None and line in rest.lines:
            left = (position for position in positions if nodes[position].lineno in rest.lines)
            if not (found := list(takewhile(lambda position: rest.has_step(nodes[position].lineno), left))):
                return None
            self._chosen = self._read(found)
            self._chosen.cell.needed = self._needed
            return Stretch(found)
        self._end_rest()
        return None if self._division is None else self._divide(self._division, positions)

    def _divide(self, division: CellDivision, positions: Sequence[int]) -> Stretch | None:
        choice = division.choice
        while stretch := choice.stretch_at(positions):
            found = [each.position for each in stretch]
            if costly := division.too_costly(stretch, self.variables):
                choice.reject(costly)
                continue
            is_required = all(map(choice.is_required, stretch))
            try:
                read = self._read(found)
            except NotationError:
                if is_required:
                    raise
                choice.reject(stretch)  # The notebook reports it, after the lines above it have run.
                continue
            if is_required or choice.accepts(stretch, read.flow, self.variables):
                below = [node.lineno for node in self._text.nodes[found[-1] + 1 :] if has_work(node)]
                read.cell.left_out = _lines(below)
                read.cell.needed = self._needed = choice.used_below(stretch) | _assigned_by_name(stretch)
                self._chosen = read
                return Stretch(found)
        return None

    def _read(self, positions: Sequence[int]) -> ReadCell:
        nodes = self._text.nodes
        wanted = {number for position in positions for number in _lines_of(nodes[position])}
        lines = [line if number in wanted else "" for number, line in enumerate(self._cell.text.split("\n"), 1)]
        if positions[-1] < len(nodes) - 1:
            lines.append("pass")  # Only the last line of the whole cell shows its value.
        part = self._cell.part(self._options, "\n".join(lines))
        part.variables, part.continues, part.replacements = self.variables, self._execution, self._replacements
        part.whole_lines = frozenset() if self._rest is None else self._rest.whole_lines
        with part.without_traceback():
            read = read_quietly(part)
        assert read is not None
        return read

    # --- running ---

    def run(self, stretch: Stretch) -> None:
        __tracebackhide__ = True
        if (ended := self._ended) is not None:
            self._ended = None
            self._follow(stretch, ended)
            self._leave_rest(stretch, ended)
            return
        read, self._chosen = self._chosen, None
        assert read is not None
        say_doubts(read)
        started: list[Submission] = []
        try:
            with self._passing_on_changes(read.flow):
                with read.cell.without_traceback():
                    built = build(read)
                if built.cluster is None:
                    stretch.value = end_without_steps(built)
                    return
                ended, _ = run_steps(built, built.cluster, lambda each: started.append(self._follow(stretch, each)))
                if ended.rest is not None:
                    self._leave_rest(stretch, ended)
                    return
        except NotationError as error:
            stretch.failed_line = error.line
            raise
        finally:
            for each in started:
                self._keep_run(stretch)
                if each.resumption is not None and each.resumption.error and each.resumption.damage:
                    stretch.failed_line = each.resumption.damage.line
        self._require(stretch, ended.noted.outcome.left_on_nodes | ended.noted.reported)

    def run_again(self, stretch: Stretch, failed: Stretch, *, from_outdated: bool) -> None:
        __tracebackhide__ = True
        first, names = failed.run(), cell_names(self._cell.variables)
        assert first is not None
        with program:
            again, _ = start_rerun(first, not from_outdated, None, from_outdated, None)
            names.add_rerun(first, again, is_whole_cell=True)
            stretch.run, stretch.lines = (lambda: again), failed.lines
            watch(self._options.notebook, again, None, cell=first.cell)
        outcome = names.outcome_of(again)
        self._require(stretch, () if outcome is None else outcome.left_on_nodes)

    def _follow(self, stretch: Stretch, submission: Submission) -> Submission:
        latest = submission.noted.execution.cell
        stretch.run = lambda: latest.run() or submission.run  # After a failure in a loop, another takes its place.
        self._stretches.append(stretch.positions)
        stretch.lines = submission.built.read.cell.above.lines_of_steps
        return submission

    def _keep_run(self, stretch: Stretch) -> None:
        run = stretch.run()
        stretch.run = lambda: run

    def _require(self, stretch: Stretch, unassigned: Collection[str]) -> None:
        """Raise if later lines need a variable that the steps have not assigned. It may have an old value."""
        below = range(stretch.positions[-1] + 1, len(self._text.nodes))
        needing = [at for at in below if not self._text.statements[at].reads.isdisjoint(unassigned)]
        if needing:
            lost = sorted(self._text.statements[needing[0]].reads.intersection(unassigned))
            raise MagicError(
                f"the notebook has not run line {self._text.nodes[needing[0]].lineno}, because "
                f"{listed(map(repr, lost), 8)} has not come back from its node. Run the cell without the magic"
            )

    @contextmanager
    def _passing_on_changes(self, flow: Flow) -> Iterator[None]:
        """Give the notebook the objects that steps have changed, as if it had run `table["x"] = rate(table)` itself."""
        changed = {name for each in flow.steps for name in each.changed}
        changed -= {name for each in (*flow.here, *flow.steps) for name in each.effects.assigns}
        notebook, own = self._cell.variables, self.variables
        originals = {name: own[name] for name in changed & own.keys() if own is not notebook}
        try:
            yield
        finally:
            copies = {id(original): own.get(name, original) for name, original in originals.items()}
            for name in [name for name, value in notebook.items() if id(value) in copies] if copies else ():
                notebook[name] = copies[id(notebook[name])]

    # --- the lines that steps have left ---

    def _leave_rest(self, stretch: Stretch, ended: Submission) -> None:
        """Assign what has succeeded, and prepare the other lines of a stretch for their turns."""
        rest, nodes, variables = ended.rest, self._text.nodes, self.variables
        assert rest is not None
        assert ended.resumption is not None
        self._keep_run(stretch)
        cell_names(variables).assign_finished(ended.run, rest, variables)
        stretch.positions[:] = [at for at in stretch.positions if nodes[at].lineno not in rest.lines]
        if stretch.positions[-1:] == [len(nodes) - 1]:
            stretch.value = ended.noted.outcome.value(ended.run.__getitem__)
        replacements, evaluated = ended.built.early.for_lines(rest.lines - rest.stale_lines)
        self._rest, self._replacements = rest, self._replacements.joined(replacements)
        variables.update(evaluated)
        for name in evaluated:
            self._until_rest_ends.callback(variables.pop, name, None)
        self._until_rest_ends.enter_context(without_repeating(ended.resumption.shown))
        if rest.reason:
            terminal.say(f"{rest.reason}, so the cell runs in the notebook up to line {rest.last_in_notebook}")

    def repetition(self, position: int) -> ast.stmt | None:
        node = self._text.nodes[position]
        if self._rest is None or node.lineno not in self._rest.lines:
            return None
        return self._replacements.apply(ast.Module([copied_tree(node)], [])).body[0]

    def _end_rest(self) -> None:
        self._until_rest_ends.close()
        if self._rest is not None:
            self._rest = None
            self._cell.held.write_above()


def own_variables(cell: WorkflowCell, own: dict[str, Any], earlier: Mapping[str, Any]) -> dict[str, Any]:
    """Return the variables that a cell assigns. With `--no-assign`, `own` gets those of the notebook that it lacks."""
    if cell.options.assign:
        return cell.variables
    for name, value in {**cell.variables, **earlier}.items():
        own.setdefault(name, value)
    return own


def _share_variables(flow: Flow, variables: dict[str, Any]) -> None:
    """Let the notebook's functions see the variables that only the cell has."""
    for name in {name for each in (*flow.here, *flow.steps) for name in each.detached} - flow.made_here.keys():
        variables[name] = with_globals(variables[name], variables)


def _lines_of(node: ast.stmt) -> range:
    first = min(each.lineno for each in (node, *getattr(node, "decorator_list", ())))
    return range(first, (node.end_lineno or first) + 1)


def _assigned_by_name(statements: Sequence[Statement]) -> set[str]:
    """Return the variables that later cells are likely to use. Those inside of loops are not worth a repetition."""
    assignments = [each for each in statements if isinstance(each.node, ast.Assign | ast.AnnAssign)]
    return {name for each in assignments for name in each.effects.assigns}


def _lines(numbers: Sequence[int]) -> str:
    numbers = list(dict.fromkeys(numbers))
    return f"line{'s' * (len(numbers) > 1)} {listed(map(str, numbers), 8)}" if numbers else ""
