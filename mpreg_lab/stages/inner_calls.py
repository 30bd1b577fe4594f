"""Makes steps of the calls of the notebook's functions inside arguments, as in `both(fit(1), fit(2))`.

The notation evaluates such arguments in the notebook, one after another. `leaving.py` says which calls may leave it.
So that no result changes, these steps are never cached, and only run on nodes that have the notebook's files. Like the
moved calls of a stage, they return to the notebook if they fail on a node, or draw from a generator that has a seed:
see `failures`. A later line that writes waits for them, since Python would not reach it after a failure.
Stored workflows name `run_inner_call`.
"""

from __future__ import annotations

import ast
from collections.abc import Callable, Iterator, Mapping
from functools import cached_property
from types import FunctionType
from typing import Any, NamedTuple

from msgspec.structs import replace

from mpreg_lab.cells.reading.effects import position_of
from mpreg_lab.cells.reading.library_calls import Act
from mpreg_lab.cells.reading.scopes import free_names
from mpreg_lab.cells.reading.trees import Comprehension, at, copied_tree, load
from mpreg_lab.cells.workflows.flow import Statement
from mpreg_lab.cells.workflows.notation import Script
from mpreg_lab.cells.workflows.process_state import has_own_setup, is_self_contained
from mpreg_lab.cells.workflows.rewriting import Written
from mpreg_lab.cells.workflows.set_orders import uses_order_of_set
from mpreg_lab.cells.workflows.statements import free_name
from mpreg_lab.cells.workflows.syntax import Line, Source
from mpreg_lab.cells.workflows.translation import Cell
from mpreg_lab.cells.workflows.uses import Uses
from mpreg_lab.earlier_cells import texts_of
from mpreg_lab.step_context import is_in_step
from mpreg_lab.types import StepName
from mpreg_lab.values.inspection.libraries import is_library
from mpreg_lab.workflow.cell_lines import FOR_INNER_CALL, CellLine
from mpreg_lab.workflow.model import SENT_FUNCTION, Ref, Step, Workflow
from mpreg_lab.workflow.plan import map_steps
from mpreg_lab.workflow.steps.blocks import DRAW, run_block, runs_block
from mpreg_lab.workflow.steps.findings import EVERYTHING

from .items import cost_of
from .leaving import Judge, Judgement
from .lifting import assignment_of, block_of, with_references
from .running import refusing_draws
from .seeds import seeded_in_notebook
from .split_cell import InnerSteps


@runs_block
def run_inner_call(body: FunctionType, output: str, /, **inputs: Any) -> Any:
    """Evaluate a call. It fails if it draws from one of the generators in DRAW, which its code has not shown."""
    generators = inputs.pop(DRAW, ())
    with refusing_draws(generators if is_in_step() else ()):
        return run_block(body, output, **inputs)


class _Lifted(NamedTuple):
    """The step of a call, with its code and its line."""

    step: Step
    code: str
    line: Line


class InnerCalls:
    """The calls inside the arguments of one cell.

    Args:
        taken: The names of its steps. It receives the new ones.
        can_send: Whether the nodes can have the variable of this name, and would use it as the notebook does.
    """

    def __init__(
        self,
        source: Source,
        cell: Cell,
        namespace: Mapping[str, object],
        taken: set[str],
        can_send: Callable[[str, object], bool],
    ) -> None:
        self._source = source
        self._taken = taken
        self._can_send = can_send
        self._judgements, self._printing, self._writing_lines = _judge_calls(cell, namespace)
        self._brief_count = sum(each.is_brief for each in self._judgements.values())
        self._costs: dict[int, tuple[object, float]] = {}
        self._keep_order_of_prints(cell, namespace)
        self._lifted: list[_Lifted] = []
        self._generators = seeded_in_notebook(cell.flow)

    @property
    def made(self) -> InnerSteps:
        """The steps so far."""
        lines = {str(each.step.name): each.line.statement.lineno for each in self._lifted}
        return InnerSteps(lines, self._generators if lines else ())

    @cached_property
    def _outside_lists(self) -> set[object]:
        """The positions of the calls that are arguments themselves, and not items of one."""
        return {position_of(argument) for call in _calls_in(self._source.tree()) for argument in _direct_calls(call)}

    def has_calls(self, line: Line) -> bool:
        """Whether a line has a call that may become a step."""
        return any(position_of(call) in self._judgements for call in line.whole_arguments)

    def lift(self, line: Line, variables: Mapping[str, Any]) -> dict[str, object]:
        """Let a line refer to the steps of its calls. Return the further variables that its code needs."""
        calls = [call for call in line.whole_arguments if call in line.local_calls and self._can_leave(call, variables)]
        references: dict[ast.expr, object] = {call: self._add(call, line, variables) for call in calls}
        return with_references(line, references) if references else {}

    def add_to(self, script: Script, lines: dict[str, CellLine]) -> Script:
        """Return a script that has the steps, each before that of its line. `lines` receives their descriptions."""
        if not self._lifted:
            return script
        before: dict[tuple[int, int | None], list[Step]] = {}
        numbers = dict(script.lines)
        groups = script.outcome.uses.groups
        for step, code, line in self._lifted:
            number = numbers[step.name] = line.statement.lineno
            before.setdefault((number, line.group), []).append(step)
            lines[step.name] = CellLine(f"line {number}", code, is_code=True, watched=EVERYTHING, is_stage=True)
            assert line.group is not None
            groups[step.name] = line.group
            script.outcome.uses.inner_calls.add(step.name)
        steps: list[Step] = []
        for step in script.workflow.steps:
            steps += [*before.pop((numbers[step.name], groups.get(step.name)), ()), step]
        workflow = replace(script.workflow, steps=tuple(steps))
        return replace(script, workflow=self._with_waits(workflow, script.outcome.uses, lines), lines=numbers)

    def _with_waits(self, workflow: Workflow, uses: Uses, lines: dict[str, CellLine]) -> Workflow:
        """Return a workflow whose lines that write wait for the calls above them."""
        writers = {use.group: use.line for use in reversed(uses.statements) if use.line in self._writing_lines}
        lifted = {each.step.name: each.line for each in self._lifted}

        def waiting(step: Step) -> Step:
            group = uses.group_of(step.name)
            if group not in writers or step.name in lifted:
                return step
            above = [name for name, line in lifted.items() if line.statement.lineno < writers[group]]
            above = [name for name in above if lifted[name].group != group]
            if not above:
                return step
            if step.name in lines:
                lines[step.name] = replace(lines[step.name], waits=(*lines[step.name].waits, FOR_INNER_CALL))
            outdates = bool(step.after) and step.outdated_by_after
            return replace(step, after=(*step.after, *above), outdated_by_after=outdates)

        return map_steps(workflow, waiting) if writers else workflow

    def _keep_order_of_prints(self, cell: Cell, namespace: Mapping[str, object]) -> None:
        """Keep a call that prints in the notebook if a later one prints there, which happens before the run."""
        if len(self._printing) < 2:
            return
        whole = [call for line in cell.lines.values() for call in line.whole_arguments if call in self._printing]
        leaving = {position_of(part) for call in whole if self._can_leave(call, namespace) for part in _calls_in(call)}
        last = max((_start(call) for call in self._printing if position_of(call) not in leaving), default=(0, 0))
        for call in self._printing:
            if _start(call) < last:
                self._judgements.pop(position_of(call), None)

    def _can_leave(self, call: ast.Call, variables: Mapping[str, Any]) -> bool:
        judgement = self._judgements.get(position_of(call))
        if judgement is None:
            return False
        if self._source.may_be_cached and position_of(call) not in self._outside_lists:
            return False  # A reference inside a list would give the step another cache key.
        used = {name: variables[name] for name in sorted(judgement.facts.reads & variables.keys())}
        statement = Statement(0, Written(at(call, ast.Expr(call))), judgement.facts.effects)
        if not all(self._can_send(name, value) for name, value in used.items()):
            return False
        if not judgement.is_worth_steps(used, self._brief_count, self._cost_of):
            return False
        # A node can have another order than the notebook.
        return is_self_contained(statement, used) and not uses_order_of_set(statement.node, used)

    def _cost_of(self, value: object) -> float:
        """Like `cost_of`, which reads all of a value. Many calls can use the same one."""
        if id(value) not in self._costs:
            self._costs[id(value)] = value, cost_of(value)
        return self._costs[id(value)][1]

    def _add(self, call: ast.Call, line: Line, variables: Mapping[str, Any]) -> Ref:
        """Add the step of a call, after those of the calls that are its arguments."""
        inputs: dict[str, Ref] = {}
        replaced: dict[ast.AST, ast.AST] = {}
        for argument in _direct_calls(call):
            if position_of(argument) in self._judgements:
                keyword = f"<argument {len(inputs)}>"
                inputs[keyword] = self._add(argument, line, variables)
                replaced[argument] = at(argument, load(keyword))
        expression = copied_tree(call, replaced)
        code = self._source.segment(call)
        name = StepName(free_name(code, self._taken))
        self._taken.add(name)
        body = assignment_of(at(call, ast.Pass()), expression)
        names = [each.id for each in free_names(expression)]
        function, given = block_of(self._source, code, body, names, variables, run_inner_call)
        given |= {DRAW: self._generators} if self._generators else {}
        step = Step(name, SENT_FUNCTION, (function,), given | inputs, cache=False, always_run=True)
        self._lifted.append(_Lifted(step, code, line))
        return Ref(name)


class _Judged(NamedTuple):
    """What the rule of stages says of the calls inside the arguments of a cell.

    Attributes:
        leaving: The calls of the notebook's functions that may leave it, by position.
        printing: All calls that may print.
    """

    leaving: dict[object, Judgement]
    printing: list[ast.Call]
    writing_lines: set[int]


def _judge_calls(cell: Cell, namespace: Mapping[str, object]) -> _Judged:
    flow = cell.flow
    lines = [line for line in cell.lines.values() if line.group is not None]
    own = [call for line in lines for whole in line.whole_arguments for call in _own_calls(whole, namespace)]
    if not own or has_own_setup(texts_of(namespace)):
        return _Judged({}, [], set())
    is_seeded = bool(seeded_in_notebook(flow))
    if is_seeded and any(Act.DRAWS in each.effects.acts for each in flow.steps):
        return _Judged({}, [], set())  # If a call drew too, the notebook could not make up for it in its turn.
    judge = Judge(namespace, is_seeded=is_seeded, is_cached=False)
    calls = sorted((call for line in lines for call in line.local_calls), key=_start, reverse=True)
    judgements: dict[ast.Call, Judgement] = {}
    writing_lines = set()
    for statement in sorted((*flow.here, *flow.steps), key=lambda each: each.position):
        while calls and calls[-1].lineno <= (statement.node.end_lineno or 0):
            call = calls.pop()
            judgements[call] = judge.peek(call)
        if judge.read(statement.node).writes or flow.calls_registered(statement):
            writing_lines.add(statement.node.lineno)
    # The notebook makes the other calls before the run. None may do anything that a call above it must not see.
    last = max((_start(call) for call, each in judgements.items() if _has_effects(each)), default=(0, 0))
    leaving: dict[object, Judgement] = {
        position_of(call): judgements[call]
        for call in own
        if call in judgements and not judgements[call].must_stay and _start(call) > last
    }
    printing = [call for call, each in judgements.items() if Act.PRINTS in each.facts.effects.acts]
    return _Judged(leaving, printing, writing_lines)


def _has_effects(judgement: Judgement) -> bool:
    facts = judgement.facts
    return judgement.must_stay and bool(facts.changes or facts.side_effects or facts.carries)


def _start(call: ast.Call) -> tuple[int, int]:
    return call.lineno, call.col_offset


def _own_calls(call: ast.Call, namespace: Mapping[str, object]) -> Iterator[ast.Call]:
    """Yield a call of a function of the notebook, and those among its arguments. Loops have their own stages."""
    function = namespace.get(getattr(call.func, "id", ""))
    if type(function) is not FunctionType or is_library(function.__module__):
        return
    if not any(isinstance(part, Comprehension | ast.NamedExpr) for part in ast.walk(call)):
        yield call
        for argument in _direct_calls(call):
            yield from _own_calls(argument, namespace)


def _calls_in(node: ast.AST) -> list[ast.Call]:
    return [part for part in ast.walk(node) if isinstance(part, ast.Call)]


def _direct_calls(call: ast.Call) -> list[ast.Call]:
    arguments = [*call.args, *(keyword.value for keyword in call.keywords if keyword.arg)]
    return [each for each in arguments if isinstance(each, ast.Call)]
