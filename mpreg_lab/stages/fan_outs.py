"""Adds the steps of stages to the workflow of a cell, and turns the steps of their statements into rests."""

from __future__ import annotations

import ast
import contextlib
import dataclasses
from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import dataclass, field
from types import FunctionType, ModuleType
from typing import Any, Literal

from msgspec.structs import replace

from mpreg_lab.cells.reading.scopes import free_names
from mpreg_lab.cells.reading.trees import copied_tree
from mpreg_lab.cells.workflows.export import described_cell
from mpreg_lab.cells.workflows.loops.division import Head, Piece, Reduction, Stage
from mpreg_lab.cells.workflows.loops.verdicts import Loop, Verdict
from mpreg_lab.cells.workflows.notation import Script
from mpreg_lab.cells.workflows.statements import free_name
from mpreg_lab.cells.workflows.syntax import Line, Source
from mpreg_lab.errors import InvalidStepError
from mpreg_lab.types import StepName
from mpreg_lab.values.comparing.fingerprint import CONSTANTS
from mpreg_lab.workflow.cell_lines import LEFT_OUT, CellLine
from mpreg_lab.workflow.growth import step_after
from mpreg_lab.workflow.model import (
    EACH,
    SENT_FUNCTION,
    FanOut,
    Group,
    GrowingWorkflow,
    Ref,
    Step,
    Workflow,
    references,
)
from mpreg_lab.workflow.parameters import parameters_of_stage
from mpreg_lab.workflow.plan import function_name
from mpreg_lab.workflow.steps.blocks import (
    ALIASES,
    DRAW,
    LINKED_STAGES,
    PASSED_ON,
    STAGES,
    VALUE,
    WHOLE,
    body_of,
    is_detached,
)
from mpreg_lab.workflow.steps.findings import EVERYTHING, FILES, PROCESS
from mpreg_lab.workflow.steps.keywords import COSTS
from mpreg_lab.workflow.steps.step_options import SKIP
from mpreg_lab.workflow.steps.whole_calls import whole_call

from .arguments import run_argument
from .code import brief_lines, function_of, listing_code, rest_code, stage_code
from .items import Costs, list_items
from .lifting import assignment_of, block_of
from .running import Hints, Terms, run_rest, run_stage

_NO_COSTS = Costs(0.0, {}, None)
_LONGEST_CODE = 200

Shape = Literal["line", "arguments", "whole"]
"""The rest of a loop is the step of its line, or that of an argument of the line. Or the line has no stages."""


@dataclass(eq=False)
class StagePlan:
    """A loop that gets its stages.

    Attributes:
        variables: The values of the names of its line. Those of results are references.
        items: See `list_items`. None: a step lists them.
        awaited: The results that its first stages receive only in order to wait for them.
        names: The name of the fan-out of each stage.
        options: For each stage, the options of all its steps, or those of each step.
        is_moved: See `lifting`.
        waits: Whether its cell waits for the run, and so can continue it: see `failures`.
        argument: The name and the code of the step for the argument that has a comprehension. None: it has no step.
        is_assembled: Whether that argument has more than the results of stages and plain values: see `arguments`.
        draws: For each stage, see `draws`.
        generators: The global generators whose seeds its calls would follow: see `seeds`.
    """

    verdict: Verdict
    loop: Loop
    line: Line
    variables: dict[str, Any]
    costs: Costs = _NO_COSTS
    items: list[Any] | None = None
    awaited: set[str] = field(default_factory=set)
    names: dict[Stage, StepName] = field(default_factory=dict)
    options: dict[Stage, list[dict[str, Any]]] = field(default_factory=dict)
    is_moved: bool = False
    waits: bool = False
    argument: tuple[StepName, ast.expr] | None = None
    is_assembled: bool = False
    draws: dict[Stage, int] = field(default_factory=dict)
    generators: tuple[str, ...] = ()

    @property
    def has_fallback(self) -> bool:
        """Whether the notebook can still make its calls."""
        return self.is_moved and self.waits

    @property
    def is_repeatable(self) -> bool:
        """Whether a further run of its rest would cost little, and leave nothing behind."""
        division = self.loop.division
        return not (division.is_asked_for or division.rest_has_work or self.loop.logs)

    def rest(self, shape: Shape) -> StepName:
        """Return the step that runs the loop."""
        return self.line.name if shape == "line" or self.argument is None else self.argument[0]

    def without_excerpts(self) -> StagePlan:
        """Return a plan whose rest receives the whole results of its stages."""
        division = self.loop.division
        stages = [stage for stage in division.stages if type(stage) is not Reduction]
        loop = dataclasses.replace(self.loop, division=dataclasses.replace(division, stages=stages))
        return dataclasses.replace(self, loop=loop, names={stage: self.names[stage] for stage in stages})

    def rows(self) -> list[dict[str, Any]]:
        """Return the loop variables of each item."""
        names = self.loop.division.variables
        return [dict(zip(names, item if len(names) > 1 else [item], strict=True)) for item in self.items or ()]

    def shared_by(self, stage: Stage) -> set[str]:
        """Return the variables that a stage reads, and that are the same for all items."""
        is_first = not stage.needs and self.items is not None
        return shared_names([stage, *brief_lines(stage)]) | (self.awaited if is_first else set())


def shared_names(pieces: Iterable[Piece]) -> set[str]:
    """Return the variables from outside of their loop that some pieces read."""
    return {name for piece in pieces for name in piece.reads - piece.inputs.keys() if name.isidentifier()}


def keywords_of(plan: StagePlan) -> dict[Stage, str]:
    """Return the argument in which a stage receives the result of each other one."""
    return {stage: f"<{name.removeprefix('each ')}>" for stage, name in plan.names.items()}


def _loop_variables(stage: Stage) -> set[str]:
    inputs = [pair for piece in (stage, *brief_lines(stage)) for pair in piece.inputs.items()]
    return {name for name, piece in inputs if isinstance(piece, Head)}


class StagedScript:
    """Builds a script with stages from one without them.

    Args:
        lines: What each step is in the cell. It receives the stages.
        is_cached: Whether each rest also caches its result under the key of the step that it replaces.
    """

    def __init__(self, script: Script, lines: dict[str, CellLine], source: Source, *, is_cached: bool) -> None:
        self._script, self._lines, self._source = script, lines, source
        self._is_cached = is_cached
        self._rests: dict[StagePlan, StepName] = {}
        workflow = script.workflow
        self._steps = {step.name: step for step in workflow.steps}
        self._added: dict[StepName, list[Step]] = {}
        """The new steps, by the step that follows them."""
        self._groups = list(workflow.groups)
        self._fan_outs = list(workflow.fan_outs) if isinstance(workflow, GrowingWorkflow) else []
        self._numbers = dict(script.lines)
        self._linked: dict[StagePlan, bool] = {}

    def add(self, plans: Sequence[StagePlan], shape: Shape) -> None:
        """Add the stages of the loops of one line."""
        line = plans[0].line
        self._rests |= {plan: plan.rest(shape) for plan in plans}
        if shape == "line" and plans[0].verdict.form == "line":
            self._drop_arguments(line)
        for name in dict.fromkeys(self._rests[plan] for plan in plans):
            of_rest = [plan for plan in plans if self._rests[plan] == name]
            whole = self._steps.get(name)
            body = self._as_block(of_rest[0], name) if of_rest[0].verdict.form == "line" else line.body
            replays = [self._add_stages(plan) for plan in of_rest]
            if not line.is_group:
                self._make_rest(name, body, of_rest, replays)
            has_own_key = all(name == plan.rest("whole") and not plan.is_moved for plan in of_rest)
            if whole is not None and self._is_cached and has_own_key and not self._uses_dropped(whole):
                self._describe_whole(whole, of_rest)

    def script(self) -> Script:
        """Return the script with the stages that were added."""
        steps = tuple([step for name in self._order() for step in (*self._added.get(name, ()), self._steps[name])])
        returns, groups = self._script.workflow.returns, tuple(self._groups)
        workflow = Workflow(steps, returns, groups)
        if self._fan_outs:
            workflow = GrowingWorkflow(steps, returns, groups, fan_outs=tuple(self._fan_outs))
        return replace(self._script, workflow=workflow, lines=self._numbers)

    def _order(self) -> list[StepName]:
        """Return the steps that are no stages. A new step for an argument comes before that of its line."""
        written = dict.fromkeys(step.name for step in self._script.workflow.steps)
        before: dict[StepName, dict[StepName, None]] = {}
        for plan, name in self._rests.items():
            if name not in written and not plan.line.is_group:
                before.setdefault(plan.line.name, {})[name] = None
        return [each for name in written if name in self._steps for each in (*before.get(name, ()), name)]

    def _owner(self, plan: StagePlan) -> Step:
        """Return the step of the statement, or the first one of its fan-out."""
        return self._steps[StepName(f"{plan.line.name}[0]") if plan.line.is_group else self._rests[plan]]

    # --- stages ---

    def _add_stages(self, plan: StagePlan) -> dict[str, Any]:
        """Add the fan-outs of a loop, and return the arguments of its `Replay`."""
        division = plan.loop.division
        if _can_decline(plan):
            self._script.outcome.uses.ordered_stages.update(plan.names.values())
        variables = division.variables
        rows = plan.rows()
        items: Any = None
        if plan.items is None:
            items = Ref(self._add_listing(plan))
            item = Ref(items.step, (EACH,))
            rows = [{name: item[at] if len(variables) > 1 else item for at, name in enumerate(variables)}]
        parameters = parameters_of_stage({name: [row[name] for row in rows] for name in variables}, self._groups)
        results: dict[int, Any] = {}
        last: dict[int, Ref] = {}
        for index, stage in enumerate(division.stages):
            name = plan.names[stage]
            steps = self._steps_of(plan, stage, rows)
            follows = _last_stage(plan) if plan.verdict.statement.in_turn else None
            if plan.items is None:
                loops = f"for {', '.join(variables)} in items"
                self._fan_outs.append(FanOut(steps[0], items.step, loops, follows=follows))
            else:
                for at in range(1, len(steps)) if follows else ():
                    steps[at] = step_after(steps[at], StepName(f"{follows}[{at - 1}]"))
                self._added.setdefault(self._owner(plan).name, []).extend(steps)
                self._groups.append(Group(name, [step.name for step in steps], parameters))
            if stage.is_needed and not division.reduces(stage):
                results[index] = Ref(name) if plan.items is None else [Ref(step.name) for step in steps]
            elif stage.is_final:
                final = Ref(name, (-1,), otherwise="") if plan.items is None else Ref(steps[-1].name)
                last[index + division.reduces(stage)] = final
            self._note(plan, name, self._line_of(plan, stage), steps)
        read = {name for stage in division.stages for name in _loop_variables(stage)}
        if plan.items is not None:
            read = {name for name in read if type(rows[0][name]) is not Ref}
            listed = [tuple([row[name] if name in read else None for name in variables]) for row in rows]
            items = listed if len(variables) > 1 else [item for (item,) in listed]
        return {
            "head": _head_of(plan),
            "items": items,
            "variables": len(variables),
            "compared": [position for position, name in enumerate(variables) if name in read],
            "sizes": [len(stage.outputs) for stage in division.stages],
            "results": results,
            "last": last,
        }

    def _add_listing(self, plan: StagePlan) -> StepName:
        division = plan.loop.division
        name = free_name(_head_of(plan) + ":", self._lines)
        names = shared_names(division.listing) | plan.costs.readers.keys() | plan.awaited
        function, inputs = self._call(plan, list_items, name, listing_code(division), names)
        step = self._step(plan, name, function, inputs | {COSTS: plan.costs}, {}, waits=True)
        self._added.setdefault(self._owner(plan).name, []).append(step)
        watched: tuple[str, ...] = EVERYTHING if self._is_linked(plan) else (PROCESS,)
        watched += self._file_watch(plan)
        place = f"line {plan.loop.written.lineno}"
        line = CellLine(place, name, is_helper=True, is_code=True, watched=watched, lists_for=self._rests[plan])
        self._note(plan, name, line, [step])
        return name

    def _steps_of(self, plan: StagePlan, stage: Stage, rows: Sequence[dict[str, Any]]) -> list[Step]:
        """Return the step of each item, or the one that stands for all if they are not known yet."""
        keywords = keywords_of(plan)
        code = stage_code(stage, keywords)
        function, shared = self._call(plan, run_stage, _title_of(stage), code, plan.shared_by(stage))
        if draw := plan.draws.get(stage):
            shared[DRAW] = draw
        if plan.generators:  # A result that was computed without this watch may have drawn.
            shared[DRAW] = draw or 0, *plan.generators
        read = sorted(_loop_variables(stage))
        options = [each | {"on_error": LEFT_OUT} if _skips(each) else each for each in plan.options[stage]]
        terms = {is_last: self._terms(plan, stage, keywords, is_last=is_last) for is_last in (False, True)}
        steps = []
        for position, row in enumerate(rows):
            suffix, path = ("", (EACH,)) if plan.items is None else (f"[{position}]", ())
            inputs = shared | {name: row[name] for name in read}
            inputs |= {keywords[need]: Ref(plan.names[need] + suffix, path) for need in stage.needs}
            inputs[STAGES] = terms[row is rows[-1]]
            name = plan.names[stage] + suffix
            waits = not stage.needs and plan.items is not None
            try:
                steps.append(self._step(plan, name, function, inputs, options[position % len(options)], waits=waits))
            except InvalidStepError as error:
                raise self._source.error(stage.options[0][1], str(error), step=name) from error
        return steps

    def _terms(self, plan: StagePlan, stage: Stage, keywords: dict[Stage, str], *, is_last: bool) -> Hints:
        stages = plan.loop.division.stages
        changed = [stage.inputs.get(name) for name in stage.changed]
        unchecked = []
        for need in stage.needs:
            if need in changed or not (need.readers > 1 or need.is_needed or (need.is_final and is_last)):
                unchecked.append(keywords[need])
        is_counted = stage.is_needed and not stage.is_kept
        shared, reduces = tuple(sorted(plan.shared_by(stage))), type(stage) is Reduction
        terms = Terms(plan.names[stages[0]], tuple(unchecked), not stage.needs, is_counted, _can_decline(plan))
        terms = terms._replace(is_moved=plan.has_fallback, shared=shared, reduces=reduces, generators=plan.generators)
        return Hints(terms)

    def _step(
        self,
        plan: StagePlan,
        name: str,
        function: object,
        inputs: dict[str, Any],
        options: dict[str, Any],
        *,
        waits: bool,
    ) -> Step:
        owner = self._owner(plan)
        if waits and owner.after:
            options = options | {"after": owner.after}
        if "retries" not in options and "retries" not in plan.line.options:  # Those of `%mpreg config`.
            options = {"retries": owner.retries, "backoff_s": owner.backoff_s} | options
        if options.get("cache") is False:
            options = options | {"always_run": True}
        return Step(name, SENT_FUNCTION, (function,), inputs, **options)

    def _call(
        self, plan: StagePlan, runner: Callable[..., Any], title: str, body: list[ast.stmt], names: Collection[str]
    ) -> tuple[Callable[..., Any], dict[str, Any]]:
        """Return a function that runs statements, and its arguments. They get their variables as the rest does."""
        owner = self._owner(plan)
        block = None if plan.line.is_group else body_of(owner.args[0])
        if block is None:
            given = {name: plan.variables[name] for name in plan.verdict.statement.inputs if name in plan.variables}
            definitions = {name: value for name, value in given.items() if type(value) is ModuleType}
        else:
            given, definitions = owner.kwargs | owner.kwargs.get(ALIASES, {}), block.__globals__
        definitions = {name: definitions[name] for name in sorted(names) if name in definitions}
        inputs = {name: given[name] for name in sorted(names) if name in given and name not in definitions}
        like = self._source.compiled([]) if block is None else block.__code__
        function = function_of(runner, title, body, VALUE, like, definitions)
        self._complete(function.args[0], plan, block, inputs.values())
        return function, inputs

    def _complete(
        self, body: FunctionType, plan: StagePlan, block: FunctionType | None, inputs: Iterable[object]
    ) -> None:
        """Give the code of a step the text of its cell, and the names by which a node imports submodules."""
        named = sorted(plan.verdict.statement.inputs.keys() & plan.variables.keys() - plan.line.uses.keys())
        body.__doc__ = (block and block.__doc__) or described_cell(
            self._source.text, {n: plan.variables[n] for n in named}
        )
        detached: list[Any] = list(filter(is_detached, (*inputs, *body.__globals__.values())))
        attributes = sorted({name for function in detached for name in function.__code__.co_names})
        body.__code__ = body.__code__.replace(co_names=(*body.__code__.co_names, *attributes))

    def _line_of(self, plan: StagePlan, stage: Stage) -> CellLine:
        # A stage that can decline or fall back compares its inputs itself. The node notices draws and links.
        watched: tuple[str, ...] = (PROCESS,) if self._script.outcome.uses.seeded else ()
        if self._is_linked(plan) or not (_can_decline(plan) or plan.has_fallback):
            watched = EVERYTHING
        if type(stage) is not Reduction:
            watched += self._file_watch(plan)
        label = ", ".join(stage.outputs) if stage.expression is None else plan.names[stage]
        is_brief = stage.expression is not None and not stage.is_work
        return CellLine(
            f"line {stage.statements[0].lineno}",
            label,
            _code_of(stage.needs[0] if type(stage) is Reduction else stage, self._source),
            is_helper=is_brief and not stage.is_kept,
            owner=plan.names[stage.needs[0]] if is_brief and stage.is_kept and stage.needs else "",
            is_code=True,
            watched=watched,
            is_stage=not plan.line.is_group,
            is_temporary=plan.line.is_group or not stage.is_needed,
            is_reduced=plan.loop.division.reduces(stage),
            is_brief=is_brief,
        )

    def _file_watch(self, plan: StagePlan) -> tuple[str, ...]:
        """Return what nodes must watch of the files of a loop's steps."""
        uses = self._script.outcome.uses
        group = plan.line.group
        if group is None:
            return ()
        of_line = self._lines[plan.line.name].watched
        has_items_in_order = _can_decline(plan) and uses.with_files.get(group, False)
        return uses.file_watch(group) if has_items_in_order or FILES in of_line else ()

    def _note(self, plan: StagePlan, name: StepName, line: CellLine, steps: Sequence[Step]) -> None:
        reasons = tuple([wait.reason for wait in plan.line.waits])
        self._lines[name] = replace(line, waits=reasons) if steps[0].after else line
        number = self._numbers[self._owner(plan).name]
        self._numbers |= dict.fromkeys([step.name for step in steps], number)
        if plan.line.group is not None:
            self._script.outcome.uses.groups[name] = plan.line.group

    def _is_linked(self, plan: StagePlan) -> bool:
        """Whether the variables that the cell assigns may share objects with others through the results of stages."""
        if plan not in self._linked:
            self._linked[plan] = self._may_share(plan)
        return self._linked[plan]

    def _may_share(self, plan: StagePlan) -> bool:
        if not self._script.outcome.uses.assigns:
            return False
        rows = plan.rows()
        for stage in plan.loop.division.stages:
            values = [plan.variables.get(name) for name in plan.shared_by(stage)]
            values += [row[name] for name in _loop_variables(stage) for row in rows]
            has_data = any(type(each) not in (*CONSTANTS, FunctionType, ModuleType, type) for each in values)
            if stage.shares and (has_data or plan.items is None):
                return True
        return plan.loop.division.has_aliases

    # --- the rest ---

    def _drop_arguments(self, line: Line) -> None:
        """Remove the steps for the arguments of a line, whose own step will evaluate them."""
        for name in [name for name, each in self._lines.items() if each.owner == line.name]:
            del self._lines[name], self._steps[StepName(name)], self._numbers[StepName(name)]
            self._script.outcome.uses.groups.pop(name, None)

    def _uses_dropped(self, step: Step) -> bool:
        dropped = self._script.lines.keys() - self._numbers.keys()
        return any(ref.run is None and ref.step in dropped for ref in references(step))

    def _as_block(self, plan: StagePlan, name: StepName) -> list[ast.stmt]:
        """Let Python evaluate a line or an argument on a node, so that it can be a rest. Return its code."""
        line, statement = plan.line, plan.verdict.statement
        if plan.argument is None or name == line.name:
            expression, title, names = vars(statement.node)["value"], line.text, set(statement.inputs)
        else:
            expression, title = plan.argument[1], str(name)
            names = {each.id for each in free_names(expression)} | plan.awaited
            self._note_argument(line, name)
        body = assignment_of(statement.node, expression)
        function, inputs = block_of(self._source, title, body, names, plan.variables)
        step = self._steps.get(name) or replace(self._steps[line.name], name=name, always_run=False)
        self._steps[name] = replace(step, function=SENT_FUNCTION, args=(function,), kwargs=inputs)
        self._lines[name] = replace(self._lines[name], is_code=True, arguments={})
        return body

    def _note_argument(self, line: Line, name: StepName) -> None:
        """Describe the step for an argument. Views show its stages instead."""
        owner = self._lines[line.name]
        self._lines[name] = CellLine(
            owner.place, name, is_helper=True, owner=line.name, watched=owner.watched, waits=owner.waits
        )
        self._numbers[name] = self._numbers[line.name]
        if line.group is not None:
            self._script.outcome.uses.groups[name] = line.group

    def _describe_whole(self, whole: Step, plans: Sequence[StagePlan]) -> None:
        """Tell a rest which call it replaces."""
        rest = self._steps[whole.name]
        if whole.function == SENT_FUNCTION and not any(plan.loop.division.is_asked_for for plan in plans):
            described = whole_call(whole.args, whole.kwargs, rest.kwargs)
            self._steps[whole.name] = replace(rest, kwargs=rest.kwargs | {WHOLE: described})

    def _make_rest(
        self, name: StepName, code: list[ast.stmt], plans: Sequence[StagePlan], replays: list[dict[str, Any]]
    ) -> None:
        step = self._steps[name]
        block, outputs = step.args[0].args
        body = copied_tree(code, {plan.loop.written: rest_code(plan.loop, at) for at, plan in enumerate(plans)})
        definitions = {name: value for name, value in block.__globals__.copy().items() if not name.startswith("__")}
        is_argument = name != plans[0].line.name
        if is_argument and plans[0].waits:
            step = replace(step, kwargs=step.kwargs | {PASSED_ON: True})
        is_assembled = is_argument and any(plan.is_assembled for plan in plans)
        if is_assembled and plans[0].generators:
            step = replace(step, kwargs=step.kwargs | {DRAW: plans[0].generators})
        runner = run_argument if is_assembled else run_rest
        function = function_of(runner, function_name(step), body, outputs, block.__code__, definitions)
        self._complete(function.args[0], plans[0], block, step.kwargs.values())
        keyword = LINKED_STAGES if any(map(self._is_linked, plans)) else STAGES
        self._steps[name] = replace(step, args=(function,), kwargs=step.kwargs | {keyword: replays})
        stages = tuple([tuple(plan.names.values()) for plan in plans])
        has_work = any(plan.loop.division.rest_has_work for plan in plans)
        of_files = [each for plan in plans for each in self._file_watch(plan)]
        watched = tuple(dict.fromkeys((*self._lines[name].watched, *of_files)))
        self._lines[name] = replace(self._lines[name], stages=stages, has_serial_work=has_work, watched=watched)


def _can_decline(plan: StagePlan) -> bool:
    return not plan.line.is_group and not plan.loop.division.is_asked_for


def _skips(options: dict[str, Any]) -> bool:
    return type(options.get("on_error")) is str and options["on_error"] == SKIP


def _last_stage(plan: StagePlan) -> StepName | None:
    """Return the last stage with options. Only such stages have side effects, and they keep their order."""
    return next((plan.names[stage] for stage in reversed(plan.loop.division.stages) if stage.options), None)


def _head_of(plan: StagePlan) -> str:
    head = plan.loop.division.listing[0].statements[0]
    return free_name(ast.unparse(head).partition("\n")[0].removesuffix(":"), ())


def _code_of(stage: Stage, source: Source) -> str:
    """Return what a stage computes, such as `clean(df)`."""
    nodes = [line.value if isinstance(line, ast.Assign | ast.Expr) else line for line in stage.statements]
    return "; ".join(_as_written(node, source) for node in nodes)[:_LONGEST_CODE]


def _as_written(node: ast.stmt | ast.expr, source: Source) -> str:
    """Return code with the quotes of its author, unless it was rewritten, as the calls of `map` are."""
    code, written = ast.unparse(node), source.segment(node)
    with contextlib.suppress(SyntaxError):
        if ast.unparse(ast.parse(written)) == code:
            return written
    return " ".join(code.split())


def _title_of(stage: Stage) -> str:
    """Return what views call the function of a stage: that of its call, if it is one."""
    values = [getattr(line, "value", line) for line in stage.statements]
    texts = [ast.unparse(value.func if isinstance(value, ast.Call) else value).partition("\n")[0] for value in values]
    return free_name(", ".join(texts), ())
