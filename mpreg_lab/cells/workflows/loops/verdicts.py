"""Gives each loop of a workflow cell its verdict: a fan-out, stages, or one step for the whole loop."""

from __future__ import annotations

import ast
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Literal, TypeVar

from mpreg_lab.cells.loop_reasons import Cause, Reason, StaysWhole
from mpreg_lab.cells.reading.effects import position_of
from mpreg_lab.cells.reading.library_calls import Act
from mpreg_lab.cells.reading.objects import reach, union
from mpreg_lab.cells.reading.scopes import assigned_names, free_names, names_in
from mpreg_lab.cells.reading.survey import FILES, Facts, Surveyor
from mpreg_lab.cells.reading.trees import Comprehension, as_loops, at, copied_tree, load, target_of
from mpreg_lab.cells.workflows.flow import Flow, Statement
from mpreg_lab.cells.workflows.rewriting import call_place, has_work, without_bar
from mpreg_lab.cells.workflows.syntax import Line
from mpreg_lab.libraries import conventions

from .division import Divider, Division, operands_of

N = TypeVar("N", bound=ast.AST)
Form = Literal["block", "line", "fan-out"]
"""What the translation has made of a statement: a call of `run_block`, another single step, or a fan-out."""

_JUMPS = {ast.Break: "break", ast.Try: "try", ast.TryStar: "try", ast.Raise: "raise", ast.Assert: "assert"}
_AROUND = {ast.If: "if", ast.With: "with", ast.Try: "try", ast.TryStar: "try", ast.Match: "match"}


@dataclass(eq=False)
class Loop:
    """A loop or a comprehension that has stages.

    Attributes:
        written: Its node in the statement.
        node: The same without progress bars, and with a generator in place of `map`. The division refers to this.
        logs: See `Facts`.
    """

    written: ast.For | ast.expr
    node: ast.For | Comprehension
    division: Division
    logs: bool


@dataclass(eq=False)
class Verdict:
    """What becomes of the loops of a statement. `stages` can still refuse them once it knows the values.

    Attributes:
        step: The name of its line of the notation. Empty: it cannot have stages.
        reason: Why a loop of it stays whole. None: none does.
        note: What its options let run apart, although a line may need the order. Empty: nothing.
        follows_effects: Whether a statement above it may write files or has other side effects.
        calls_own: Whether its value is a call of a function of the user.
    """

    statement: Statement
    form: Form
    step: str = ""
    loops: list[Loop] = field(default_factory=list)
    reason: Reason | None = None
    note: str = ""
    follows_effects: bool = False
    calls_own: bool = False

    @property
    def way(self) -> Literal["fan-out", "stages", "whole"]:
        """How its items run."""
        if self.loops:
            return "stages"
        return "fan-out" if self.form == "fan-out" else "whole"

    @property
    def why_whole(self) -> str:
        """What users are told. Empty: nothing."""
        return "" if self.reason is None or self.form == "fan-out" else self.reason.text


def verdicts_of(
    flow: Flow, namespace: Mapping[str, object], groups: Sequence[list[Statement]] = (), lines: Iterable[Line] = ()
) -> list[Verdict]:
    """Return the verdict of each `for` statement, and of each other statement that has a loop with work.

    It runs no code of the cell, and changes none of its arguments.

    Args:
        flow: The statements, with a comprehension in place of each loop that `collecting` offers as a fan-out. If
            that is refused, `collecting` restores the loop and asks again, so that it can still get stages.
        groups, lines: See `Cell`. Stages feed the step of their loop, so there are none before the cell has its lines.
    """
    of_group: dict[int | None, list[Line]] = {}
    for line in lines:
        of_group.setdefault(line.group, []).append(line)
    lines_of = {statement: of_group.get(number, []) for number, group in enumerate(groups) for statement in group}
    statements = (*flow.here, *flow.steps)
    offered: dict[ast.For, list[Statement]] = {}
    found: dict[Statement, Verdict] = {}
    for statement in statements:
        if statement.written.loop is not None:
            offered.setdefault(statement.written.loop, []).append(statement)
        elif verdict := _by_syntax(statement, lines_of.get(statement, [])):
            found[statement] = verdict
    for loop, replacements in offered.items():
        verdict = _of_offer(loop, replacements, lines_of)
        found[verdict.statement] = verdict
    if any(verdict.step for verdict in found.values()):  # Other cells lose no time.
        finder = _Finder(flow, groups, namespace)
        for statement in sorted(statements, key=lambda each: each.position):
            finder.read(statement, found.get(statement))
    return [found[statement] for statement in statements if statement in found]


def _of_offer(loop: ast.For, replacements: Sequence[Statement], lines_of: Mapping[Statement, list[Line]]) -> Verdict:
    """Judge the statements that replace a loop which only appends."""
    unfit = [each for each in replacements if _differs_from(loop, each)]
    if not unfit:
        [items] = [each for each in replacements if each.written.is_fan_out]
        if any(line.body for line in lines_of.get(items, ())):  # As below `random.seed(1)`, a line has joined it.
            return Verdict(items, "block", reason=Reason(Cause.NO_STEP))
        return Verdict(items, "fan-out")
    first = unfit[0]
    is_listed = sum(isinstance(each.node, ast.Assign) for each in replacements) > 1
    # The empty loop that assigns the last item would repeat a call, such as `glob.glob(pattern)`.
    repeats_call = len(unfit) == 1 and isinstance(first.node, ast.For) and isinstance(loop.iter, ast.Call)
    if repeats_call and not first.changed and not is_listed:
        # Only its author knows whether the items of a generator are still valid after it has ended.
        reason = Reason(Cause.LAST_ITEM if first.effects.called else Cause.REPEATS_CALL, ast.unparse(loop.iter))
    elif changed := [*first.changed, *first.changed_globals]:
        reason = Reason(Cause.ITEMS_CHANGE, changed[0])
    else:
        reason = Reason(Cause.ITEMS_DEPEND)
    return Verdict(first, "block", reason=reason)


def _differs_from(loop: ast.For, statement: Statement) -> bool:
    """Whether a statement that replaces a loop would not do the same."""
    effects = statement.effects
    if isinstance(statement.node, ast.For):  # It evaluates the iterable once more.
        return bool(statement.changed or effects.called or effects.acts or effects.accesses)
    if isinstance(statement.node, ast.If):  # It appends to a list, which the items may know by another name.
        return statement.is_here or len(statement.changed) > 1
    if statement.changed_globals or statement.joined:
        return True
    is_seen = not statement.late.isdisjoint(names_in(loop) - effects.reads.keys())  # As `x` in `def f(): return x`.
    return is_seen or statement.is_here or statement.is_block


def _by_syntax(statement: Statement, lines: Sequence[Line]) -> Verdict | None:
    """Return the verdict before any function is read. `_Finder` completes it if it has a step and no reason."""
    node = statement.node
    block = next((line for line in lines if line.body), None)
    if isinstance(node, ast.For):
        if block is None:
            return Verdict(statement, "block", reason=Reason(Cause.NO_STEP))
        return Verdict(statement, "block", block.name)
    if block is not None and (reason := _why_no_stages(node)):
        return Verdict(statement, "block", block.name, reason=reason)
    if not lines or not isinstance(node, ast.Assign | ast.AugAssign | ast.Expr) or not any(_comprehensions(node.value)):
        return None
    if block is not None:
        return Verdict(statement, "block", block.name)
    if statement.written.is_fan_out:  # In `[total(load(f)) for f in files]`, `load(f)` can become a stage.
        return Verdict(
            statement, "fan-out", next((each.name for each in lines if each.is_group and each.local_calls), "")
        )
    for line in lines:
        if position_of(line.statement.value) == position_of(node.value):
            return Verdict(statement, "line", line.name)
    return Verdict(statement, "line", reason=Reason(Cause.NO_STEP))


def _why_no_stages(node: ast.stmt) -> Reason | None:
    """Return why a statement other than `for` has a loop with work, but no stages. None: it has no such loop."""
    if isinstance(node, ast.While):
        return Reason(Cause.WHILE) if has_work(node) else None
    keyword = _AROUND.get(type(node))
    loops = [each for each in ast.walk(node) if isinstance(each, ast.For | ast.While | Comprehension)]
    return Reason(Cause.INSIDE, keyword) if keyword and any(map(has_work, loops)) else None


def _comprehensions(node: ast.expr, consumer: ast.Call | None = None) -> Iterator[tuple[ast.expr, ast.Call | None]]:
    """Yield the comprehensions and calls of `map` that Python evaluates once, each with the call that reads it."""
    match node:
        case ast.ListComp() | ast.SetComp() | ast.DictComp():
            if has_work(node):
                yield node, None
        case ast.GeneratorExp() | ast.Call(ast.Name("map"), [ast.Name() | ast.Attribute() | ast.Lambda(), _, *_], []):
            if consumer is not None and conventions.reads_all(_last_name(consumer)):
                yield node, consumer
        case _:
            for part in operands_of(node):
                is_first = isinstance(node, ast.Call) and node.args == [part, *node.args[1:]]
                yield from _comprehensions(part, node if isinstance(node, ast.Call) and is_first else None)


class _Finder:
    """Reads the statements of a cell in order, and divides the loops that may have stages."""

    def __init__(self, flow: Flow, groups: Sequence[list[Statement]], namespace: Mapping[str, object]) -> None:
        self._flow, self._namespace = flow, namespace
        self._groups = {statement: group for group in groups for statement in group}
        self._surveyor = Surveyor(namespace, may_be_cached=flow.rules.may_be_cached)
        self._facts: dict[Statement, Facts] = {}
        self._divided: list[Verdict] = []
        sets_seed = any(Act.SEEDS in each.effects.acts for each in (*self._flow.here, *self._flow.steps))
        options = [ast.unparse(option) for each in self._flow.steps for _, option in each.written.options]
        self._leaves_out = any(option.startswith("on_error") for option in options)
        self._is_seeded = sets_seed or bool(self._flow.rules.seeded)

    def read(self, statement: Statement, verdict: Verdict | None) -> None:
        """Read the next statement."""
        if verdict is not None and verdict.step and verdict.reason is None:
            verdict.follows_effects = any(facts.side_effects for facts in self._facts.values())
            value = vars(statement.node).get("value")
            verdict.calls_own = verdict.form == "line" and isinstance(value, ast.Call) and self._is_own(value)
            self._divide(verdict)
        facts = self._facts[statement] = self._surveyor.survey(statement.node)
        # After `out.append(wrapped(row))`, a later `rows[0]["n"] = 9` would miss the copy of that row.
        for each in self._divided:
            is_around = each is verdict and not isinstance(statement.node, ast.For)  # See `_of_comprehension`.
            changes = facts.effects.changes | facts.effects.hidden if is_around else facts.changes
            if any(not loop.division.fragile.isdisjoint(changes) for loop in each.loops):
                each.loops.clear()
                each.reason = Reason(Cause.SHARES_RESULTS, statement.node.lineno)

    def _divide(self, verdict: Verdict) -> None:
        node = verdict.statement.node
        loops: list[tuple[ast.For | ast.expr, ast.Call | None]]
        loops = [(node, None)] if isinstance(node, ast.For) else [*_comprehensions(vars(node)["value"])]
        for written, consumer in loops:
            try:
                if isinstance(written, ast.For):
                    verdict.loops.append(self._of_loop(verdict, written))
                else:
                    verdict.loops.append(self._of_comprehension(verdict, written, consumer))
            except StaysWhole as refusal:
                if not verdict.why_whole:
                    verdict.reason = refusal.reason
        self._divided.append(verdict)

    def _of_loop(self, verdict: Verdict, written: ast.For) -> Loop:
        statement = verdict.statement
        loop = self._without_bars(written, kept=statement.written.inner_options)
        options = statement.written.inner_options
        facts = self._surveyor.peek(loop)
        self._check(statement, facts, has_options=bool(options))
        if options:
            verdict.note = self._guess_beside_options(statement, loop, facts)
        for node in ast.walk(loop):
            if type(node) in _JUMPS:
                raise StaysWhole(Reason(Cause.JUMPS, _JUMPS[type(node)]))
        varying = self._made_in_step(statement)
        for name in facts.reads:
            if not facts.changes.isdisjoint(reach(self._surveyor.variable(name))):
                varying[name] = Reason(Cause.ITERATIONS_CHANGE, name)
        varying |= {name: Reason(Cause.CARRIED, name) for name in facts.effects.assigns}
        with self._surveyor.undone():
            division = Divider(
                self._surveyor, varying, options, may_write=bool(options) or _only_extracts(facts)
            ).divide(loop)
        return Loop(written, loop, division, facts.logs)

    def _of_comprehension(self, verdict: Verdict, written: ast.expr, consumer: ast.Call | None) -> Loop:
        statement = verdict.statement
        if consumer is not None and (
            self._is_own(consumer) or (isinstance(written, ast.Call) and self._is_own(written))
        ):
            raise StaysWhole(Reason(Cause.UNUSUAL_CALL))  # The user's own `mean` may not read all items.
        node = self._without_bars(_as_comprehension(written))
        is_fan_out = verdict.form == "fan-out"
        parts = [node.key, node.value] if isinstance(node, ast.DictComp) else [node.elt]
        if is_fan_out:
            parts = self._lifted_arguments(statement, parts[-1])
        loop = at(node, as_loops(node.generators, ast.Expr(ast.Tuple(parts, ast.Load()))))
        facts = self._surveyor.peek(loop)
        self._check(statement, facts, has_options=False)
        around = facts if is_fan_out else self._surveyor.peek(_as_read(vars(statement.node)["value"]))
        if any(isinstance(part, ast.NamedExpr) for part in ast.walk(statement.node)):
            raise StaysWhole(Reason(Cause.NAMED_EXPRESSION))
        # A lookup around the comprehension is made by the rest, which accepts no copy of an existing object.
        changes = around.effects.changes | around.effects.hidden | facts.effects.compared
        if not changes.isdisjoint(self._surveyor.objects_outside()) or around.carries:
            raise StaysWhole(Reason(Cause.CHANGES_SHARED))
        if verdict.form != "block":
            self._check_line(verdict)
        varying = self._made_in_step(statement)
        varying |= {name: Reason(Cause.READS_EARLY, name) for name in assigned_names(loop) if name in facts.late}
        with self._surveyor.undone():
            division = Divider(
                self._surveyor, varying, {}, nests=not is_fan_out, may_write=_only_extracts(facts)
            ).divide(loop)
        # In `save(1) + len([load(x) for x in xs])`, the stage would read the files before they are written.
        if around.side_effects and division.reads_files and not _is_first_call(written, statement.node):
            raise StaysWhole(around.side_effect)
        # The rest enters each item after the last `for` or `if`.
        if len(division.listing) != sum(1 + len(level.ifs) for level in node.generators):
            raise StaysWhole(Reason(Cause.CONDITION))
        # The notebook has the originals, and nodes report no links to the variables of a function that they receive.
        of_functions = reach(union(map(self._surveyor.variable, facts.late)))
        returns_part = any(not of_functions.isdisjoint(stage.value & stage.objects) for stage in division.stages)
        if returns_part and verdict.form == "line" and self._flow.rules.assigns:
            raise StaysWhole(Reason(Cause.RETURNS_PARTS))  # `row_at(x)` returns `rows[x]`.
        if is_fan_out and [stage.expression for stage in division.stages] != parts:
            raise StaysWhole(Reason(Cause.SOME_ARGUMENTS))
        for stage in division.stages:
            stage.is_kept = consumer is None or not conventions.keeps_no_items(_last_name(consumer))
        return Loop(written, node, division, around.logs)

    def _check(self, statement: Statement, facts: Facts, *, has_options: bool) -> None:
        """Raise StaysWhole if no call of a loop may run ahead."""
        if not facts.is_work and not has_options:
            has_inner_loop = sum(isinstance(node, ast.For | ast.While) for node in ast.walk(statement.node)) > 1
            raise StaysWhole(Reason(Cause.NO_KNOWN_WORK if facts.may_be_slow or has_inner_loop else Cause.NO_WORK))
        # Also if only the rest has them. An interrupt would lose all that it has saved after each iteration.
        if facts.side_effects and not has_options and not _only_extracts(facts):
            raise StaysWhole(facts.side_effect)
        if facts.carries and not (has_options and facts.carries.cause is Cause.CHANGES_SETTING):
            raise StaysWhole(facts.carries)
        if facts.pauses and not has_options:
            raise StaysWhole(Reason(Cause.PAUSES))
        acts = facts.effects.acts
        if Act.SEEDS in acts or (Act.DRAWS in acts and self._is_seeded):
            raise StaysWhole(Reason(Cause.SEEDED))
        if len(facts.effects.printing) > 1 and any("\r" in text for text in facts.effects.texts):
            raise StaysWhole(Reason(Cause.OVERWRITES))
        if self._leaves_out and any(map(statement.inputs.get, facts.reads)):
            raise StaysWhole(Reason(Cause.LEFT_OUT))
        group = self._groups[statement]
        for other in group[: group.index(statement)]:
            carried = self._facts[other].carries
            carries = carried and not (has_options and carried.cause is Cause.CHANGES_SETTING)
            if other in statement.waits or self._facts[other].side_effects or carries:
                raise StaysWhole(Reason(Cause.JOINED, other.node.lineno))
        is_fan_out = statement.written.is_fan_out and not statement.is_block and len(group) == 1
        if not is_fan_out and any(each.written.options for each in group):
            raise StaysWhole(Reason(Cause.OPTIONS_OF_STEP))

    def _guess_beside_options(self, statement: Statement, loop: ast.For, facts: Facts) -> str:
        """Return a note if a line without options may change a setting or a file. Empty: none does.

        Raises:
            StaysWhole: If a line is known to change a setting, which the stages would miss.
        """
        group = self._groups[statement]
        lines = {other.node: self._facts[other] for other in group[: group.index(statement)]}
        for node in ast.walk(loop) if facts.carries or FILES in facts.side_effects else ():
            if isinstance(node, ast.stmt) and not hasattr(node, "body") and node not in statement.written.inner_options:
                lines[node] = self._surveyor.peek(node)
        if any(each.changes_setting for each in lines.values()):
            raise StaysWhole(Reason(Cause.CHANGES_SETTING))
        for node, each in lines.items():
            if each.may_set:
                return (
                    f"line {node.lineno}: `{each.may_set}` may change a setting, which the lines with options do not "
                    "see, because they are steps of their own. If they need it, call it in their functions"
                )
            if each.may_write and not facts.extracts_apart:
                return (
                    f"line {node.lineno}: `{each.may_write}` may change a file, but the options let the items of the "
                    "loop run in parallel. If they share that file, remove the options"
                )
        return ""

    def _check_line(self, verdict: Verdict) -> None:
        """Raise StaysWhole if a line would do something else on a node than the notation does."""
        statement, flow = verdict.statement, self._flow
        later = (each for each in flow.steps if each.changed_early and each.position > statement.position)
        if any(not (statement.inputs.keys() | statement.late).isdisjoint(each.changed_early) for each in later):
            raise StaysWhole(Reason(Cause.CHANGES_ARGUMENT))
        if verdict.form == "fan-out":
            return
        if flow.calls_registered(statement) or flow.calls_async(statement):
            raise StaysWhole(Reason(Cause.CALL_OF_CLUSTER))
        top = getattr(*call_place(statement.node))  # type: ignore[arg-type]  # It is a line of the notation.
        for argument in list(operands_of(top))[1:] if isinstance(top, ast.Call) else ():
            if any(_comprehensions(argument, top)):
                continue
            of_argument = self._surveyor.peek(_as_read(argument))
            is_timed = not of_argument.effects.acts.isdisjoint((Act.DRAWS, Act.SEEDS, Act.NEEDS_FRONTEND))
            if of_argument.is_work or of_argument.side_effects or is_timed or _selects_field(argument, statement):
                raise StaysWhole(Reason(Cause.WORK_AROUND))  # `fit([load(x) for x in xs], search())`

    def _lifted_arguments(self, statement: Statement, item: ast.expr) -> list[ast.expr]:
        """Return the arguments in the item of a fan-out that call a function of the user for each item."""
        assert isinstance(statement.node, ast.Assign | ast.Expr)
        levels = vars(statement.node.value)["generators"]
        if not isinstance(item, ast.Call) or any(statement.uses_result(level) for level in levels):
            return []
        variables = {name for level in levels for name in assigned_names(level.target)}
        return [
            argument
            for argument in list(operands_of(item))[1:]
            if isinstance(argument, ast.Call)
            and not statement.uses_result(argument)
            and not variables.isdisjoint(name.id for name in free_names(argument))
            and self._is_worth_lifting(argument)
        ]

    def _is_worth_lifting(self, call: ast.Call) -> bool:
        is_class = _last_name(call)[:1].isupper()  # As in `fit(Model(n))`, it only describes the work.
        return not is_class and self._surveyor.peek(_as_read(call)).is_work

    def _made_in_step(self, statement: Statement) -> dict[str, Reason]:
        """Return the variables that statements of the same step give to a statement, each with that reason."""
        return {
            name: Reason(Cause.JOINED, candidate.maker.node.lineno)
            for name, version in statement.inputs.items()
            if version is not None
            for candidate in version.candidates()
            if candidate.maker in self._groups[statement]
        }

    def _is_own(self, call: ast.Call) -> bool:
        """Whether a call is that of a function or method of the user."""
        return bool(self._surveyor.peek(_as_read(at(call, ast.Call(call.func, [], [])))).effects.called)

    def _without_bars(self, node: N, kept: Collection[ast.AST] = ()) -> N:
        """Return a copy without tqdm, whose bar would only show how the rest takes the results."""
        copy = copied_tree(node, {line: line for line in kept})
        for level in ast.walk(copy):
            if isinstance(level, ast.For | ast.comprehension):
                level.iter = without_bar(level.iter, self._namespace)
        return copy


def _only_extracts(facts: Facts) -> bool:
    """Whether a loop has no side effect except that each item extracts files into a folder of its own."""
    return facts.extracts_apart and facts.side_effects.keys() == {FILES}


def _as_comprehension(node: ast.expr) -> Comprehension:
    """Return a comprehension as it is, and the generator for a call of `map`."""
    if isinstance(node, Comprehension):
        return node
    assert isinstance(node, ast.Call)
    function, *iterables = node.args
    variables = ["item"] if len(iterables) == 1 else [f"item_{n}" for n in range(1, len(iterables) + 1)]
    if any(isinstance(each, ast.Starred) for each in iterables) or any(n.id in variables for n in free_names(function)):
        raise StaysWhole(Reason(Cause.UNUSUAL_CALL))
    items = iterables[0] if len(iterables) == 1 else ast.Call(load("zip"), iterables, [])
    level = ast.comprehension(target_of(variables), items, [], 0)
    call = ast.Call(function, [*map(load, variables)], [])
    return at(node, ast.GeneratorExp(call, [level]))


def _as_read(node: ast.expr) -> ast.stmt:
    """Return a statement that uses the value of an expression. A bare call would count as one for its effect."""
    return at(node, ast.Expr(ast.Tuple([node], ast.Load())))


def _last_name(call: ast.Call) -> str:
    return ast.unparse(call.func).rpartition(".")[2]


def _is_first_call(comprehension: ast.expr, statement: ast.stmt) -> bool:
    """Whether no call of a statement has ended before a comprehension in it begins."""
    start = comprehension.lineno, comprehension.col_offset
    calls = [node for node in ast.walk(statement) if isinstance(node, ast.Call)]
    return not any((call.end_lineno or 0, call.end_col_offset or 0) <= start for call in calls)


def _selects_field(argument: ast.expr, statement: Statement) -> bool:
    """Whether an argument may be such as `row.total` of a dict or `scores["svc"]`, which only the notation has."""
    for node in ast.walk(argument):
        match node:
            case ast.Attribute(whole, name) if name not in ("index", "columns") and statement.uses_result(whole):
                return True
            case ast.Subscript(ast.Name(name)) if version := statement.inputs.get(name):
                if version.maker.written.is_fan_out:
                    return True
    return False
