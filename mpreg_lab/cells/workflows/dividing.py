"""Finds the lines of a cell that can be steps although a line below them needs the notebook.

    sales = pd.read_sql(query, engine)    # in the notebook, before the run
    report = summarize(sales)             # a step
    report.to_sql("report", engine)       # in the notebook, after the run

Lines without options become steps only by the rule of `stages/leaving.py`. The brief lines between them go along.
Consecutive steps are one *stretch*, which has one run. It is chosen when the lines above it have run, because only
their values tell which lines need the notebook too.
"""

from __future__ import annotations

import ast
from collections.abc import Collection, Iterable, Mapping, Sequence
from functools import cache, reduce
from itertools import pairwise, takewhile
from types import FunctionType, ModuleType

from mpreg_lab.cells.reading.library_calls import Act
from mpreg_lab.cells.reading.objects import Trait
from mpreg_lab.cells.reading.scopes import free_names
from mpreg_lab.values.packing.blame import is_plain, is_serialisable

from .brief_code import is_brief
from .flow import Flow, Statement
from .process_state import is_self_contained
from .rewriting import call_place
from .uses import accumulates

_STAYS_ON_NODE = frozenset((Trait.LOCAL, Trait.ITERATOR, Trait.ADVANCED, Trait.FIGURE, Trait.WIDGET))
_OF_PROCESS = frozenset((Act.PLOTS, Act.RUNS_ALONE))
"""The current figure and the clock are those of one process."""
_Definition = ast.Import | ast.ImportFrom | ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef


def has_work(node: ast.stmt) -> bool:
    """Whether a statement is more than an import, a definition or a constant."""
    return not isinstance(node, _Definition) and any(True for _ in free_names(node))


def may_divide(flow: Flow, namespace: Mapping[str, object]) -> bool:
    """Whether a cell has lines in the notebook, and its steps below them are so brief that they could run there too."""
    rules = flow.rules
    if not rules.here or rules.stated:
        return False
    if any(each.written.options or each.written.inner_options for each in (*flow.here, *flow.steps)):
        return False
    return is_brief([each.node for each in flow.steps], namespace)


class Division:
    """Chooses the stretches of a cell.

    Args:
        flow: That of the cell.
        statements: Its statements as they are written, from a flow that has them all in the notebook.
        required: The lines that must be steps.
        with_work: The lines with calls that are worth a step.
        staying: The lines that change, draw or write something.
        has_own_setup: See that function of `process_state.py`.

    Attributes:
        reasons: Why statements need the notebook, by their lines.
        is_possible: Whether none of the required lines needs it.
    """

    def __init__(
        self,
        flow: Flow,
        statements: Sequence[Statement],
        required: set[int],
        *,
        with_work: Collection[int],
        staying: Collection[int],
        has_own_setup: bool,
    ) -> None:
        self._has_own_setup = has_own_setup
        self._statements = statements
        self._required = required
        self._with_work = {*with_work, *required}
        self._in_notebook: set[int] = set()
        self.reasons: dict[int, str] = {}
        for above, below in pairwise(statements):
            if above.node.end_lineno == below.node.lineno:  # The text is divided between its lines.
                self._in_notebook |= {above.node.lineno, below.node.lineno}
        if flow.rules.here:
            self._in_notebook |= self._needs_of(flow)
        self.is_possible = required.isdisjoint(self._in_notebook)
        between = [range(above, below) for above, below in pairwise(sorted(required))]
        self._forced = required.union(*filter(self._in_notebook.isdisjoint, between))
        self._in_notebook.update(line for line in staying if line not in self._forced)

    def is_required(self, statement: Statement) -> bool:
        """Whether the notebook cannot run a statement."""
        return statement.node.lineno in self._required

    def is_forced(self, line: int) -> bool:
        """Whether a line is required, or is between two such lines. As a step, it lets them overlap."""
        return line in self._forced

    def has_steps_above(self, line: int) -> bool:
        """Whether a stretch may begin above a line."""
        return any(each < line and each not in self._in_notebook for each in self._with_work)

    def stretch_at(self, positions: Sequence[int]) -> Sequence[Statement]:
        """Return the stretch that begins with the first of the statements that are left. May be empty."""
        left = (self._statements[position] for position in positions)
        found = self._trimmed(list(takewhile(lambda each: each.node.lineno not in self._in_notebook, left)))
        return found if found and found[0].position == positions[0] else []

    def _trimmed(self, statements: Sequence[Statement]) -> Sequence[Statement]:
        """Return some statements from the first to the last one with work, and the constants directly above these."""
        positions = [at for at, each in enumerate(statements) if each.node.lineno in self._with_work]
        if not positions:
            return []
        first = positions[0]
        while first and not has_work(statements[first - 1].node):  # `out = []` belongs to its loop.
            first -= 1
        return statements[first : positions[-1] + 1]

    def reject(self, statements: Iterable[Statement]) -> None:
        """Keep some statements in the notebook, unless they are required."""
        self._in_notebook |= {each.node.lineno for each in statements} - self._required

    def accepts(self, stretch: Sequence[Statement], flow: Flow, values: Mapping[str, object]) -> bool:
        """Return whether the steps of a stretch do what the notebook would. If not, `stretch_at` chooses another.

        Args:
            flow: That of the stretch as a cell of its own.
            values: The variables after the lines above it.
        """
        if flow.rules.here:
            lines = self._needs_of(flow) - self._required
            self.reject([each for each in stretch if each.node.lineno in lines] or stretch)
            return False
        if (flow.remarks and not any(map(self.is_required, stretch))) or not flow.steps:
            self.reject(stretch)
            return False
        others = [each for each in self._statements if each not in stretch]
        shared_acts = _OF_PROCESS & {act for each in others for act in each.effects.acts}
        attached, used_below = self._attached(stretch[0]), self.used_below(stretch)

        @cache
        def can_send(name: str) -> bool:
            # Nodes on threads would share such a value, but a connection may belong to the notebook's thread.
            return isinstance(values[name], ModuleType) or is_serialisable(values[name])

        kept = self._of_unknown_state(stretch, flow, values)
        for step in [each for each in flow.steps if each.node.lineno not in self._required]:
            of_notebook = _taken_from(values, step)
            leaves_behind = any(
                not _STAYS_ON_NODE.isdisjoint(each.traits)
                for name in used_below & step.outputs.keys()
                for each in step.reached[name]
            )
            if (
                leaves_behind
                # If its value could not be sent, it would have to run again.
                or (accumulates(step) and any(map(str.isidentifier, step.outputs)))
                # If an item failed, the notebook's list would lack the items before it.
                or (step.written.loop is not None and not of_notebook.isdisjoint(step.changed))
                or flow.calls_async(step)
                or not shared_acts.isdisjoint(step.effects.acts)
                or any(_has_identity(values[name]) for name in of_notebook & attached)
                or not all(map(can_send, of_notebook))
                or _changes_original(step, flow, of_notebook, values)
                or not of_notebook.isdisjoint(_replaced_after_change(step, flow))
                or (step.node.lineno not in kept and _calls_missing(step.node, of_notebook, values))
            ):
                kept.add(step.node.lineno)
        if kept and not kept & {each.node.lineno for each in stretch} - self._required:
            self.reject(stretch)
        self._in_notebook |= kept - self._required
        return not kept

    def used_below(self, stretch: Sequence[Statement]) -> set[str]:
        """Return the variables that the lines below a stretch, or their functions, name."""
        below = self._statements[stretch[-1].position + 1 :]
        return {name for each in below for name in (*each.effects.reads, *each.late)}

    def _of_unknown_state(self, stretch: Sequence[Statement], flow: Flow, values: Mapping[str, object]) -> set[int]:
        """Return the lines that may depend on the notebook's process. Those between lines with options cannot stay."""
        lines = {each.node.lineno for each in stretch if not self.is_forced(each.node.lineno)}
        statements = [each for each in (*flow.here, *flow.steps) if each.node.lineno in lines]
        if not self._has_own_setup:
            statements = [
                each
                for each in statements
                if not is_self_contained(each, {name: values[name] for name in _taken_from(values, each)})
            ]
        return {each.node.lineno for each in statements}

    def _needs_of(self, flow: Flow) -> set[int]:
        """Return the lines that need the notebook, and note why."""
        last = flow.here[flow.rules.here - 1].node.lineno
        lines = {last}
        for line, need in flow.rules.needs.items():
            if line <= last:
                self.reasons.setdefault(line, need.reason)
                lines.update(range(line + 1) if need.takes_lines_above else [line])
        return lines

    def _attached(self, first: Statement) -> set[str]:
        """Return the variables that may come from a value which cannot be sent, as the rows of an ORM do."""
        names: set[str] = set()
        for each in self._statements[: first.position]:
            if each.node.lineno in self.reasons or not names.isdisjoint(each.effects.reads):
                names.update(each.effects.assigns)
        return names


def _taken_from(values: Mapping[str, object], statement: Statement) -> set[str]:
    """Return the variables of the notebook that a statement or its functions read."""
    names = (*statement.inputs, *statement.effects.reads, *statement.late)
    return {name for name in names if not statement.inputs.get(name)} & values.keys()


def _calls_missing(node: ast.stmt, names: Collection[str], values: Mapping[str, object]) -> bool:
    """Whether a line calls a misspelt method of these variables. A step would ask the cluster for such a function."""
    call = getattr(*call_place(node)) if isinstance(node, ast.Assign | ast.Expr) else None
    if not isinstance(call, ast.Call):
        return False
    first, *attributes = ast.unparse(call.func).split(".")
    if first not in names or not all(map(str.isidentifier, attributes)):
        return False
    try:
        reduce(getattr, attributes, values[first])
    except Exception:  # noqa: BLE001  # The notebook raises it again, at the user's line.
        return True
    return False


def _has_identity(value: object) -> bool:
    """Whether a copy of a value may behave differently, because it is neither data nor code."""
    return not isinstance(value, FunctionType | ModuleType | type) and not is_plain(value)


def _replaced_after_change(step: Statement, flow: Flow) -> set[str]:
    """Return the variables that a step changes, and that then get another object. The changed one would not return."""
    later = [each for each in flow.steps if each.position >= step.position]
    return {name for each in later for name in each.effects.assigns if name in step.changed}


def _changes_original(step: Statement, flow: Flow, names: Collection[str], values: Mapping[str, object]) -> bool:
    """Whether a step changes a variable of the notebook, and assigning a changed copy would not do."""
    if step.effects.unmentioned or any(flow.changes(step, name) for name in names if name not in step.changed):
        return True
    # A session may refer to the original. Nothing but variables refers to a model that is being fitted.
    changed = [values[name] for name in names if name in step.changed]
    return any(_has_identity(value) and not hasattr(type(value), "fit") for value in changed)
