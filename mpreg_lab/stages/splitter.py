"""Decides for each loop of a cell whether it gets its stages, once the values of its variables are known."""

from __future__ import annotations

import ast
import builtins
import dataclasses
from collections.abc import Callable, Mapping
from typing import Any

from msgspec.structs import replace

from mpreg_lab.cells.loop_reasons import Cause, Reason, StaysWhole
from mpreg_lab.cells.reading.library_calls import Act
from mpreg_lab.cells.reading.scopes import free_names, root_of
from mpreg_lab.cells.reading.survey import Surveyor
from mpreg_lab.cells.reading.trees import at, copied_tree
from mpreg_lab.cells.workflows.loops.division import Stage
from mpreg_lab.cells.workflows.loops.verdicts import Loop, Verdict, verdicts_of
from mpreg_lab.cells.workflows.notation import Draft, Script
from mpreg_lab.cells.workflows.rewriting import with_options
from mpreg_lab.cells.workflows.statements import free_name
from mpreg_lab.cells.workflows.syntax import Assignment, Line
from mpreg_lab.errors import WorkflowError
from mpreg_lab.support.remarks import Note
from mpreg_lab.types import StepName
from mpreg_lab.workflow.cell_lines import CellLine
from mpreg_lab.workflow.model import Keep, Ref
from mpreg_lab.workflow.steps.blocks import GENERATORS, VALUE
from mpreg_lab.workflow.steps.containers import TemporaryList
from mpreg_lab.workflow.steps.keywords import COSTS

from .code import function_of, listing_code
from .fan_outs import StagePlan, shared_names
from .inner_calls import InnerCalls
from .items import (
    STEP_S,
    Costs,
    NoItems,
    budget_for,
    cost_of,
    list_items,
    options_need_stages,
)
from .lifting import (
    enclosing,
    has_state,
    is_moved,
    is_only_joined,
    moved_argument,
    with_lifted_arguments,
    with_references,
    without_call,
)
from .seeds import has_draws_beside, may_be_overtaken, seeded_in_notebook, waiting_for_draws
from .split_cell import InnerSteps, SplitCell

IS_ENABLED = True
"""False: only loops with options get stages. The tests compare each split statement with the whole one."""
_FEW, _FEW_SLOW = 8, 32
"""So many items get their stages without a step that first looks at the size of the results that they share."""


@dataclasses.dataclass
class Nodes:
    """What decides whether work can move from the notebook to the nodes. These are asked only if there is such work.

    Attributes:
        cannot_receive: Whether a value cannot be sent.
        places: Whether the cluster decides where a function of this name runs, or has another one under that name.
        share_files: Whether they see the files of the notebook.
    """

    cannot_receive: Callable[[object], bool]
    places: Callable[[str], bool]
    share_files: Callable[[], bool]


class Splitter:
    """Adds the stages to one workflow. Pass `prepare` to `Draft.build`, and its result to `finish`.

    Args:
        needs_options: Whether only loops with options on their lines get stages.

    Raises:
        NotationError: If a line has options, but cannot be a stage.
    """

    def __init__(
        self, draft: Draft, namespace: Mapping[str, object], nodes: Nodes, *, needs_options: bool = False
    ) -> None:
        self._needs_options = needs_options
        self._source, self._cell = draft.translation()
        self._nodes = nodes
        self._can_continue = False
        self._verdicts: dict[str, list[Verdict]] = {}
        self._plans: list[StagePlan] = []
        self._draft = draft
        self._names: set[str] = set(draft.names)
        self._namespace = namespace
        self._inner_calls: InnerCalls | None = None
        cell, flow = self._cell, self._cell.flow
        verdicts = verdicts_of(flow, namespace, cell.groups, cell.lines.values())
        for verdict in verdicts:
            self._verdicts.setdefault(verdict.step, []).append(verdict)
            for options in verdict.statement.written.inner_options.values() if verdict.way == "whole" else ():
                reason = verdict.why_whole or flow.rules.reason or Cause.NO_WORK.value
                raise self._source.error(options[0][1], options_need_stages(reason))
        self.lines_with_stages = {each.statement.node.lineno for each in verdicts if each.way == "stages"}
        with_work = [each for each in verdicts if any(loop.division.rest_has_work for loop in each.loops)]
        self.lines_with_work_in_rest = {each.statement.node.lineno for each in with_work}
        divided = tuple(f"line {line}: the items " for line in self.lines_with_stages)
        self.doubts = [doubt for doubt in draft.doubts if not doubt.startswith(divided)]
        """Those of the draft, except the reasons for which items that have stages would be one step."""
        self.doubts += [Note(verdict.note) for verdict in verdicts if verdict.note]

    def reads(self, name: str) -> bool:
        """Return whether the items of a loop, or the options of its stages, need a variable in the notebook."""
        divisions = [loop.division for found in self._verdicts.values() for each in found for loop in each.loops]
        if any(name in shared_names(division.listing) for division in divisions):
            return True
        operands = [operand for division in divisions for stage in division.stages for _, operand in stage.options]
        return any(each.id == name for operand in operands for each in free_names(operand))

    def prepare(
        self,
        line: Line,
        variables: Callable[[], dict[str, Any]],
        *,
        keep: Keep,
        waits: bool = False,
        is_dry: bool = False,
    ) -> Mapping[str, object]:
        """See `notation.Prepare`.

        Args:
            waits: Whether the cell waits for the end of its run.
            is_dry: Whether the workflow only shows what a cell that waits would do.
        """
        self._can_continue = waits or is_dry
        # A dry run needs the value of an argument to look for the call around it in the cache.
        lifts_calls = waits or (is_dry and not self._source.may_be_cached)
        if line.whole_arguments and line.name not in self._verdicts and lifts_calls:
            return self._lift_inner_calls(line, variables)
        plans = []
        for verdict in self._verdicts.get(line.name, ()):
            if verdict.way != "stages":
                continue
            is_shown = Act.PRINTS in verdict.statement.effects.acts and not verdict.statement.written.inner_options
            if keep == "returned" and is_shown:  # See `failures`, which needs the results.
                verdict.reason = Reason(Cause.LOSES_OUTPUT)
                continue
            if (self._needs_options or not IS_ENABLED) and not verdict.statement.written.inner_options:
                continue
            known = variables()
            for loop in verdict.loops:
                try:
                    plans.append(self._plan(verdict, loop, line, known))
                except StaysWhole as refusal:
                    verdict.reason = refusal.reason
                except WorkflowError as error:
                    raise self._source.error(loop.written, str(error)) from error
        for plan in plans:
            plan.waits = waits
        self._plans += plans
        if not plans or plans[0].verdict.form == "block":
            return {}
        if plans[0].verdict.form == "fan-out":
            calls = {stage.expression: name for stage, name in plans[0].names.items() if stage.expression}
            return with_lifted_arguments(line, calls)
        return self._without_moved(line, [plan for plan in plans if plan.is_moved])

    def finish(self, script: Script, lines: dict[str, CellLine]) -> SplitCell:
        """Return the script with the plans for its stages. `lines` receives the reasons of whole loops."""
        for step, verdicts in self._verdicts.items():
            reason = next((each.why_whole for each in verdicts if each.why_whole), "")
            if reason and step in lines:
                lines[step] = replace(lines[step], why_whole=reason)
        plans, self._plans = self._plans, []  # They have all variables of the notebook.
        inner_calls, self._inner_calls = self._inner_calls, None
        self._namespace = {}
        if inner_calls is not None:
            script = inner_calls.add_to(script, lines)
        arguments = {each.line.name: each.arguments for each in script.evaluated}
        for plan in plans:
            if plan.verdict.form == "line" and not plan.is_moved:
                argument = self._step_of_argument(plan, arguments[plan.line.name])
                plan.is_assembled = argument is not None and not _is_only_joined(argument[1], [plan])
                if argument is not None and (not plan.is_assembled or self._can_be_checked(plan, argument[1])):
                    plan.argument = argument
        for plan in plans:
            for step in self._drawing_later(plan, script):
                script = waiting_for_draws(script, plan.line, step)
                reason = f"line {plan.verdict.statement.node.lineno} may draw random numbers"
                lines[step] = replace(lines[step], waits=(*lines[step].waits, reason))
        inner = InnerSteps() if inner_calls is None else inner_calls.made
        last_draw = max((script.outcome.uses.drawn_here.last_line(name) for name in inner.generators), default=0)
        overtaken = self._overtaken(plans, script) | {line for line in inner.lines.values() if line <= last_draw}
        return SplitCell(script, lines, self._source, plans, overtaken, inner)

    def _lift_inner_calls(self, line: Line, variables: Callable[[], dict[str, Any]]) -> Mapping[str, object]:
        def can_send(name: str, value: object) -> bool:
            is_run = type(value).__module__.startswith("mpreg_lab.")
            return not (is_run or self._nodes.cannot_receive(value) or (callable(value) and self._nodes.places(name)))

        if self._needs_options or not IS_ENABLED:
            return {}
        if self._inner_calls is None:
            self._inner_calls = InnerCalls(self._source, self._cell, self._namespace, self._names, can_send)
        if not self._inner_calls.has_calls(line) or not self._nodes.share_files():
            return {}
        return self._inner_calls.lift(line, variables())

    def _drawing_later(self, plan: StagePlan, script: Script) -> dict[StepName, int]:
        """Return the steps, with their groups, that continue a seed below moved calls and do not wait for them."""
        uses = script.outcome.uses
        own = plan.line.group
        if not plan.generators or own is None:
            return {}
        above = {use.group for use in uses.statements if use.line <= plan.verdict.statement.node.lineno}
        seeded = {step.name: uses.groups[step.name] for step in script.workflow.steps if step.kwargs.get(GENERATORS)}
        return {
            step: group
            for step, group in seeded.items()
            if group not in above and uses.may_overtake(group, own) and uses.may_overtake(own, group)
        }

    def _overtaken(self, plans: list[StagePlan], script: Script) -> frozenset[int]:
        """Return the lines whose moved calls would draw out of turn if the notebook made them after all."""
        flow, drawn_here = self._cell.flow, script.outcome.uses.drawn_here
        found = set()
        for plan in plans:
            statement = plan.verdict.statement
            last_draw = max((drawn_here.last_line(name) for name in plan.generators), default=0)
            if not plan.generators:
                continue
            groups = self._drawing_later(plan, script).values()
            ordered = [
                each
                for each, use in zip(flow.steps, script.outcome.uses.statements, strict=True)
                if use.group in groups
            ]
            if last_draw >= statement.node.lineno or has_draws_beside(statement, flow, ordered):
                found.add(statement.node.lineno)
        return frozenset(found)

    def _can_be_checked(self, plan: StagePlan, argument: ast.expr) -> bool:
        """Whether the line of an assembled argument can still become one rest, which evaluates it once more."""
        if not self._can_continue or len(plan.verdict.loops) > 1:
            return False
        variables = plan.variables
        if argument is plan.loop.written:
            # Its verdict has covered the results of other lines. A reference would count as an unknown library.
            variables = {name: value for name, value in variables.items() if name not in plan.line.uses}
        facts = Surveyor(variables).peek(at(argument, ast.Expr(ast.Tuple([argument], ast.Load()))))
        return not facts.side_effects and Act.PLOTS not in facts.effects.acts

    def _without_moved(self, line: Line, plans: list[StagePlan]) -> dict[str, object]:
        """Keep the notebook from evaluating the comprehensions that get stages."""
        if not plans:
            return {}
        verdict = plans[0].verdict
        value = vars(verdict.statement.node)["value"]
        found = [moved_argument(line, value, vars(plan.loop)["written"], _length(plan)) for plan in plans]
        arguments = [argument for argument in found if argument is not None]
        # A function of the user stays a step of its own, whose cache key has only the value of its argument.
        if not verdict.calls_own or len(arguments) < len(plans):
            return without_call(line)
        for plan, argument in zip(plans, arguments, strict=True):
            plan.is_assembled = not _is_only_joined(argument, plans)
            if plan.is_assembled and not self._can_be_checked(plan, argument):
                return without_call(line)
        names: dict[ast.expr, StepName] = {}
        references: dict[ast.expr, object] = {}
        for plan, argument in zip(plans, arguments, strict=True):
            expression = argument.value if isinstance(argument, ast.Starred) else argument
            if expression not in names:
                names[expression] = free_name(ast.unparse(expression), self._names)
                self._names.add(names[expression])
            whole = Ref(names[expression])
            references[expression] = whole if expression is argument else [whole[at] for at in range(len(plan.rows()))]
            plan.argument = names[expression], expression
        return with_references(line, references)

    def _step_of_argument(self, plan: StagePlan, codes: Mapping[str, str]) -> tuple[StepName, ast.expr] | None:
        """Return the step that the notation has made for an argument with a comprehension and results."""
        value = vars(plan.verdict.statement.node)["value"]
        for node in reversed(enclosing(value, vars(plan.loop)["written"])):
            names = [name for name, code in codes.items() if code == self._source.segment(node)]
            if names:
                is_comprehension = node is plan.loop.written and not isinstance(node, ast.GeneratorExp | ast.Call)
                return (StepName(names[0]), node) if len(names) == 1 and is_comprehension else None
        return None

    def _plan(self, verdict: Verdict, loop: Loop, line: Line, variables: dict[str, Any]) -> StagePlan:
        division = loop.division
        plan = StagePlan(verdict, loop, line, variables)
        if verdict.form != "block":
            self._check_move(verdict, loop, variables)
            value = vars(verdict.statement.node)["value"]
            plan.is_moved = line.is_group or is_moved(line, value, vars(loop)["written"])
        if plan.is_moved:
            _check_state(plan)
            self._check_seeds(plan)
        results = line.uses.keys()
        # The step does not wait for a line that writes a file if it uses a result of that line anyway.
        if verdict.follows_effects and (division.reads_files or division.is_asked_for):
            plan.awaited = set(results)
        plan.costs = self._costs(plan)
        of_heads = results & shared_names(division.listing)
        lists_later = division.lists_files and (verdict.follows_effects or not self._nodes.share_files())
        if not lists_later and all(_is_only_iterated(name, plan) for name in of_heads):
            items = self._items(plan)
            if isinstance(items, NoItems) and not of_heads:
                raise StaysWhole(Reason(Cause.LISTING, items.reason))
            is_few = len(items) <= (_FEW_SLOW if division.is_slow else _FEW)
            if not isinstance(items, NoItems) and (is_few or not plan.costs.readers):
                plan.items = items
        if plan.items == [] or (plan.items is None and verdict.form == "fan-out"):
            raise StaysWhole(Reason(Cause.NO_WORK))
        for stage in division.stages:
            plan.names[stage] = self._free_name(stage)
            plan.options[stage] = self._options(plan, stage)
        return plan

    def _check_seeds(self, plan: StagePlan) -> None:
        """Note the generators of a moved loop. Raise StaysWhole if a draw could not be noticed and made up for."""
        flow, verdict = self._cell.flow, plan.verdict
        plan.generators = seeded_in_notebook(flow)
        if not plan.generators:
            return
        loops = [loop.written for found in self._verdicts.values() for each in found for loop in each.loops]
        calls = [call for line in self._cell.lines.values() for call in line.local_calls]
        staying = [call for call in calls if not any(_overlap(call, loop) for loop in loops)]
        is_overtaken = may_be_overtaken(verdict.statement, flow, staying, plan.variables)
        # The notebook could only make the calls after all steps, and so after another seed.
        is_overtaken |= any(Act.SEEDS in each.effects.own_acts for each in flow.steps)
        if not self._can_continue or is_overtaken or not self._has_watched_argument(plan):
            raise StaysWhole(Reason(Cause.MAY_DRAW))

    def _has_watched_argument(self, plan: StagePlan) -> bool:
        """Whether the code around a moved comprehension, which moves with it, is watched too or cannot draw."""
        if plan.line.is_group:
            return True
        value, written = vars(plan.verdict.statement.node)["value"], vars(plan.loop)["written"]
        argument = moved_argument(plan.line, value, written, None)
        outermost = argument or next(iter(enclosing(value, written)), written)
        loops = plan.verdict.loops
        items = {name: () for loop in loops for name in loop.division.variables}
        if is_only_joined(outermost, loops, plan.variables, items):
            return True
        return argument is not None and plan.verdict.calls_own and self._can_be_checked(plan, argument)

    def _check_move(self, verdict: Verdict, loop: Loop, variables: Mapping[str, Any]) -> None:
        """Raise StaysWhole if a comprehension that the notebook would evaluate cannot move to the nodes."""
        statement = verdict.statement
        if loop.division.reads_files and not self._nodes.share_files():
            raise StaysWhole(Reason(Cause.LOCAL_FILES))
        for name in sorted((statement.inputs.keys() | statement.late) & variables.keys()):
            is_run = type(variables[name]).__module__.startswith("mpreg_lab.client.")
            if not statement.inputs.get(name) and (is_run or self._nodes.cannot_receive(variables[name])):
                raise StaysWhole(Reason(Cause.LOCAL_VARIABLE, name))
        for call in ast.walk(statement.node):
            if not isinstance(call, ast.Call) or not isinstance(root_of(call.func), ast.Name):
                continue
            is_around = any(node is loop.written for node in ast.walk(call))
            if is_around and self._nodes.places(ast.unparse(call.func)):
                raise StaysWhole(Reason(Cause.CALL_OF_CLUSTER))
        # The notebook reports such a name before anything runs, and knows what to write instead.
        for name in shared_names(loop.division.stages):
            if name not in variables and not hasattr(builtins, name):
                raise StaysWhole(Reason(Cause.UNDEFINED))

    def _costs(self, plan: StagePlan) -> Costs:
        division = plan.loop.division
        if division.is_asked_for:
            return Costs(0.0, {}, None)
        item_s = STEP_S * division.call_count
        readers: dict[str, int] = {}
        for stage in division.stages:
            for name in sorted(plan.shared_by(stage) & plan.variables.keys()):
                readers[name] = readers.get(name, 0) + 1
        for name in [name for name in readers if name not in plan.line.uses]:
            item_s += readers.pop(name) * cost_of(plan.variables[name])
        budget_s = budget_for(is_slow=division.is_slow, may_be_slow=division.may_be_slow)
        return Costs(item_s, readers, budget_s)

    def _items(self, plan: StagePlan) -> list[Any]:
        """List the items in the notebook. Those that are results of a fan-out are references."""
        division = plan.loop.division
        function = function_of(list_items, "", listing_code(division), VALUE, self._source.compiled([]), {})
        inputs = {name: plan.variables[name] for name in shared_names(division.listing) & plan.variables.keys()}
        items: list[Any] = function(**inputs, **{COSTS: dataclasses.replace(plan.costs, readers={})})
        return items

    def _options(self, plan: StagePlan, stage: Stage) -> list[dict[str, Any]]:
        """Return the fields of `Step` that the options of a stage give: for all items, or for each."""
        if not stage.options:
            return [{}]
        first = stage.statements[0]
        call = with_options(at(first, ast.Call(ast.Name("stage", ast.Load()), [], [])), copied_tree(stage.options))
        kinds: dict[str, Any] = dict.fromkeys(self._cell.flow.latest, "step")
        variables = plan.loop.division.variables
        if plan.items is not None:
            kinds |= dict.fromkeys(variables, "value")
        line = Line(self._source, kinds, set())
        line.read(plan.names[stage], Assignment(at(first, ast.Assign([ast.Name(VALUE, ast.Store())], call))), "step")
        named = {name.id for _, operand in stage.options for name in free_names(operand)}
        rows = [{}] if named.isdisjoint(variables) else plan.rows()
        return [eval(line.code, plan.variables | row)[2] for row in rows]  # noqa: S307  # The user has written them.

    def _free_name(self, stage: Stage) -> StepName:
        # The variable itself has the value of the last item.
        text = ast.unparse(stage.expression) if stage.expression else f"each {', '.join(stage.outputs)}"
        name = free_name(f"({text})" if text.endswith("]") else text, self._names | self._draft.taken)
        self._names.add(name)
        self._draft.taken.add(name)
        return name


def _check_state(plan: StagePlan) -> None:
    """Raise StaysWhole if calls that the notebook would make may depend on those before them."""
    for name in sorted(shared_names(plan.loop.division.stages) & plan.variables.keys()):
        if has_state(plan.variables[name]):
            raise StaysWhole(Reason(Cause.HAS_STATE, name))


def _is_only_joined(argument: ast.expr, plans: list[StagePlan]) -> bool:
    items: dict[str, list[Any]] = {}
    for plan in plans:
        for row in plan.rows():
            for name, value in row.items():
                items.setdefault(name, []).append(value)
    are_known = all(plan.items is not None for plan in plans)
    return is_only_joined(argument, [plan.loop for plan in plans], plans[0].variables, items if are_known else {})


def _overlap(first: ast.expr | ast.stmt, second: ast.expr | ast.stmt) -> bool:
    """Whether one of two pieces of code contains the other."""
    start = max((node.lineno, node.col_offset) for node in (first, second))
    end = min((node.end_lineno or 0, node.end_col_offset or 0) for node in (first, second))
    return start < end


def _length(plan: StagePlan) -> int | None:
    return None if plan.items is None else len(plan.items)


def _is_only_iterated(name: str, plan: StagePlan) -> bool:
    """Whether a loop only goes through the results of a fan-out, so that each item can depend on one of its steps."""
    listing = plan.loop.division.listing
    if not isinstance(plan.variables[name], TemporaryList) or len(listing) > 1:
        return False
    head = listing[0].statements[0]
    assert isinstance(head, ast.For)

    def binds_whole(target: ast.expr, iterable: ast.expr) -> bool:
        match target, iterable:
            case ast.Name(), ast.Name():
                return True
            case ast.Tuple([_, second]), ast.Call(ast.Name("enumerate"), [inner] | [inner, ast.Constant()]):
                return binds_whole(second, inner)
            case ast.Tuple(targets), ast.Call(ast.Name("zip"), iterables) if len(targets) == len(iterables):
                return all(map(binds_whole, targets, iterables))
        return all(each.id != name for each in free_names(iterable))

    return binds_whole(head.target, head.iter)
