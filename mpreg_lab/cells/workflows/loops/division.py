"""Divides the body of a loop into stages and the rest. In doubt, a line belongs to the rest."""

from __future__ import annotations

import ast
from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import chain
from typing import cast

from mpreg_lab.cells.loop_reasons import Cause, Reason, StaysWhole
from mpreg_lab.cells.reading.attribute_reads import Reads, Wanted
from mpreg_lab.cells.reading.library_calls import Act
from mpreg_lab.cells.reading.objects import Object, Trait, Value, has, reach, union
from mpreg_lab.cells.reading.scopes import assigned_names
from mpreg_lab.cells.reading.survey import ANYTHING, FILES, Facts, Surveyor
from mpreg_lab.cells.reading.trees import assignment, at, copied_tree, evaluated_parts, has_only_names
from mpreg_lab.cells.workflows.rewriting import Options
from mpreg_lab.libraries import conventions
from mpreg_lab.workflow.cell_lines import EXCERPT
from mpreg_lab.workflow.steps.blocks import VALUE


@dataclass(eq=False)
class Piece:
    """Code that needs nothing from earlier iterations. As such, a brief line that each stage repeats for itself.

    Attributes:
        inputs: The piece that has assigned each variable of the iteration that it reads.
        reads: All variables that it or its functions read.
        objects: The objects in the variables that it assigns or changes.
    """

    statements: list[ast.stmt]
    inputs: dict[str, Piece] = field(default_factory=dict)
    reads: set[str] = field(default_factory=set)
    objects: set[Object] = field(default_factory=set)


@dataclass(eq=False)
class Head(Piece):
    """A `for` or an `if` around the stages, with an empty body."""


@dataclass(eq=False)
class Stage(Piece):
    """Code that becomes a fan-out.

    Attributes:
        outputs: The variables that it assigns or changes. For an expression, VALUE is the first.
        expression: What it computes, if that is only a part of a line.
        nested: The stages that compute its arguments.
        follows: The stages that it only waits for.
        changed: The variables that it is known to change in place.
        value: Its results, without their contents.
        is_needed: Whether the rest reads the result of each item.
        is_final: Whether the result of the last item stays in a variable.
        is_kept: Whether plain Python keeps the results of all items.
        shares: Whether its result may contain objects that exist outside of the iteration.
        readers: The number of stages that need it.
    """

    outputs: tuple[str, ...] = ()
    expression: ast.expr | None = None
    options: Options = field(default_factory=list)
    nested: list[Stage] = field(default_factory=list)
    follows: list[Stage] = field(default_factory=list)
    changed: set[str] = field(default_factory=set)
    value: Value = frozenset()
    is_work: bool = False
    is_needed: bool = False
    is_final: bool = False
    is_kept: bool = False
    shares: bool = False
    readers: int = 0

    @property
    def needs(self) -> list[Stage]:
        """The stages that must have ended for the same item."""
        read = [piece for piece in self.inputs.values() if isinstance(piece, Stage)]
        return list(dict.fromkeys([*read, *self.nested, *self.follows]))


@dataclass(eq=False)
class Reduction(Stage):
    """A stage that only makes excerpts of the results of the one before it, with an entry for each of its outputs."""

    wanted: tuple[Wanted, ...] = ()


@dataclass
class Division:
    """The parts of a loop.

    Attributes:
        listing: The code that leads to each item, in order.
        first: The statement before which the rest enters an item.
        fragile: The objects that a result shares with other values. Its copy would miss their later changes.
        has_aliases: Whether the results of several stages may have such an object in common.
        is_slow, may_be_slow, reads_files: See `Facts`. They concern the code that runs ahead.
        lists_files: Whether its items depend on files.
        rest_has_work: Whether slow calls may remain in the rest.
    """

    listing: list[Piece] = field(default_factory=list)
    stages: list[Stage] = field(default_factory=list)
    first: ast.stmt | None = None
    fragile: set[Object] = field(default_factory=set)
    has_aliases: bool = False
    is_slow: bool = False
    may_be_slow: bool = False
    reads_files: bool = False
    lists_files: bool = False
    rest_has_work: bool = False

    @property
    def variables(self) -> tuple[str, ...]:
        """The loop variables."""
        heads = [piece.statements[0] for piece in self.listing if isinstance(piece, Head)]
        return tuple(dict.fromkeys(name for head in heads for name in assigned_names(head)))

    @property
    def call_count(self) -> int:
        """The number of stages that run code of the loop."""
        return sum(type(stage) is Stage for stage in self.stages)

    @property
    def is_asked_for(self) -> bool:
        """Whether its author has given options to a stage."""
        return any(stage.options for stage in self.stages)

    def reduces(self, stage: Stage) -> bool:
        """Return whether the rest receives the results of the next stage instead, which is a `Reduction`."""
        return any(type(each) is Reduction and stage in each.follows for each in self.stages)


class Divider:
    """Follows one iteration of a loop.

    Args:
        varying: The variables whose values before the loop are not those that its iterations see, with the reasons.
        options: The options of the lines in the loop.
        nests: Whether the inner call of `total(load(f))` gets a stage of its own.
        may_write: Whether calls with `Facts.may_write` can run ahead without options.
    """

    def __init__(
        self,
        surveyor: Surveyor,
        varying: Mapping[str, Reason],
        options: Mapping[ast.stmt, Options],
        *,
        nests: bool = True,
        may_write: bool = False,
    ) -> None:
        self._surveyor, self._options, self._nests = surveyor, options, nests
        self._may_write = may_write
        self._varying = dict(varying)
        self._division = Division()
        self._known: dict[str, Piece] = {}
        """The variables of this iteration that stages can read."""
        self._bound: dict[str, Piece] = {}
        """The piece that has made each variable of this iteration.

        After `row = load(f)` and the line `row.append(total)` of the rest, `row` stays here but leaves `_known`.
        """
        self._carried: set[str] = set()
        self._reads = defaultdict[tuple[Stage, str], Reads](Reads)
        """How the rest uses each variable of a stage."""
        self._changed_by_rest: set[Object] = set()
        self._pieces: list[Piece] = []
        self._previous: Stage | None = None
        """The stage of the line above."""
        self._checks: list[Stage] = []
        self._raising: list[Stage] = []
        """The stages with `Effects.checks`. Only the stages that write wait for them."""
        self._rest_check = 0
        """The latest line of the rest that checks something. 0: there is none."""
        self._places_ahead: set[str] = set()
        self._places_of_rest: dict[str, Reason] = {}
        self._reason: Reason | None = None
        self._end: Reason | None = None
        """Why no further line can be a stage."""

    def divide(self, loop: ast.For) -> Division:
        """Return the parts of a loop.

        Raises:
            StaysWhole: If it has no work that can run ahead.
        """
        division = self._division
        older = self._surveyor.objects_outside()
        self._enter_loop(loop)
        staged = [stage.options for stage in division.stages]
        if not any(stage.is_work for stage in division.stages) or any(
            options not in staged for options in self._options.values()
        ):
            assert self._end is not None  # Its body has been left.
            raise StaysWhole(self._reason or self._end)
        # In `save(x) | retries(1)` above `save(total)`, the stage would overtake the writes of the rest.
        for place, reason in self._places_of_rest.items():
            if place in self._places_ahead or (self._places_ahead and place == "a program"):
                raise StaysWhole(Reason(Cause.WITHOUT_OPTIONS, reason.text))
        self._settle(older)
        # A reduction changes the cache key of the rest, whose own work must stay cached. With `on_error("skip")`, it
        # is not known which item stays in the variables.
        if not division.rest_has_work and not division.is_asked_for:
            division.stages = [each for stage in division.stages for each in (stage, *self._reductions_of(stage))]
        return division

    # --- the heads ---

    def _enter_loop(self, loop: ast.For) -> None:
        item = ast.Subscript(loop.iter, ast.Constant(0), ast.Load())
        facts = self._surveyor.survey(at(loop, ast.Assign([loop.target], item)))
        if reason := self._unknown_input(facts):
            raise StaysWhole(reason)
        if not facts.is_repeatable or not has_only_names(loop.target):
            raise StaysWhole(Reason(Cause.CALL_MAKES_ITEMS))
        unread = {"_"}.difference(*(piece.reads for piece in self._pieces))
        # As the inner loop of `for x in xs: for x in ys:`, whose items the rest could not tell apart.
        if repeated := ({*self._division.variables} - unread) & facts.effects.assigns.keys():
            raise StaysWhole(Reason(Cause.ASSIGNS_TWICE, min(repeated)))
        self._add_head(at(loop, ast.For(loop.target, loop.iter, [], [])), facts)
        self._read_body(loop.body)
        self._leave(loop.orelse)

    def _add_head(self, statement: ast.stmt, facts: Facts) -> None:
        self._add(Head([statement]), facts, list(facts.effects.assigns))
        self._division.listing = list(self._pieces)
        self._division.lists_files = self._division.reads_files

    def _try_condition(self, test: ast.expr) -> bool:
        """Let a condition select the items, if it needs nothing but them."""
        facts = self._peek(test)
        if not facts.is_repeatable or self._unknown_input(facts) or facts.effects.assigns.keys() - {VALUE}:
            return False
        facts.effects.assigns.clear()
        self._add_head(at(test, ast.If(test, [], [])), facts)
        return True

    def _read_body(self, body: Sequence[ast.stmt]) -> None:
        """Find the level of nested loops and conditions that has the first work, and divide its lines."""
        work = next((line for line in body if self._has_work(line)), None)
        is_outer = isinstance(work, ast.For)
        for position, line in enumerate(body):
            if not self._division.stages and not self._end:
                match line:
                    case ast.If(test, [ast.Continue()], []) if self._try_condition(
                        at(test, ast.UnaryOp(ast.Not(), test))
                    ):
                        continue
                    case ast.If(test, inner, other) if (
                        line is work and not any(map(self._has_work, other)) and self._try_condition(test)
                    ):
                        self._read_body(inner)
                        self._leave([*other, *body[position + 1 :]])
                        return
                    case ast.For() if line is work:
                        self._forget(self._surveyor.peek(line))
                        self._enter_loop(line)
                        self._leave(body[position + 1 :])
                        return
            self._read_line(line, can_be_stage=not is_outer)
            if self._division.stages and self._division.first is None:
                self._division.first = line

    def _has_work(self, line: ast.stmt) -> bool:
        return any(node in self._options for node in ast.walk(line)) or self._surveyor.peek(line).is_work

    def _leave(self, lines: Sequence[ast.stmt]) -> None:
        """Read the lines that follow the level of the stages."""
        self._end = self._end or Reason(Cause.SEVERAL_LEVELS)
        for line in lines:
            self._add_to_rest(line, is_certain=False)

    # --- lines ---

    def _read_line(self, line: ast.stmt, *, can_be_stage: bool) -> None:
        previous, self._previous = self._previous, None
        options = self._options.get(line, [])
        facts = self._surveyor.peek(line)
        changed = self._changed_variables(facts)
        outputs = list(dict.fromkeys([*facts.effects.assigns, *changed]))
        reason = self._obstacle(line, facts, has_options=bool(options))
        is_brief = facts.is_repeatable and not options and not self._reads_stage(facts)
        # A line that fills a new container only needs its call to be a stage.
        only_stores = bool(changed) and _stored_call(line) is not None and not self._are_of_stages(changed)
        if not reason and outputs and is_brief:
            self._add_brief_line(line, outputs)
            return
        if not reason and outputs and can_be_stage and not only_stores and self._can_return(line, outputs):
            self._add_line(Stage([line], outputs=tuple(outputs), options=options), previous)
            return
        count = len(self._division.stages)
        for expression in _evaluated_by(line) if can_be_stage else ():
            self._read_expression(expression, line, changed)
        made = self._division.stages[count:]
        if not made and (facts.is_work or options):
            self._reason = self._reason or reason or Reason(Cause.LOCAL_RESULTS)
        if made and isinstance(line, ast.Expr) and made[-1].expression is line.value:
            self._checks = made[-1:]  # As `validate(table)`, it may be there to prevent the calls below it.
        self._add_to_rest(line, stages=made)

    def _add_brief_line(self, line: ast.stmt, outputs: list[str]) -> None:
        division = self._division
        if not set(outputs).intersection(division.variables) or division.stages:
            self._add(Piece([line]), self._surveyor.survey(line), outputs)
        elif all(isinstance(piece, Head) for piece in self._pieces) and set(outputs) <= set(division.variables):
            # After `line = line.strip()`, the item is the new value.
            known = dict(self._known)
            self._add(Piece([line]), self._surveyor.survey(line), outputs)
            division.listing = list(self._pieces)
            self._known = known
        else:
            raise StaysWhole(Reason(Cause.ASSIGNS_TWICE, min(set(outputs).intersection(division.variables))))

    def _add_line(self, stage: Stage, previous: Stage | None) -> None:
        [line] = stage.statements
        if isinstance(line, ast.Assign):
            stage.nested = self._nested_in(line.value, stage.options)
        self._add_stage(stage)
        self._previous = stage
        if previous is None or previous.outputs != stage.outputs or previous not in stage.needs or stage.nested:
            return
        if (previous.is_work and stage.is_work) or (previous.options and stage.options):
            return
        # As `model.fit(X)` after `model = Ridge()`, it only completes the value.
        self._division.stages.remove(previous)
        self._pieces.remove(previous)
        stage.statements = [*previous.statements, line]
        stage.inputs = {name: piece for name, piece in stage.inputs.items() if piece is not previous} | previous.inputs
        stage.reads |= previous.reads
        stage.changed |= previous.changed
        stage.nested, stage.follows = previous.nested, previous.follows
        stage.options = stage.options or previous.options
        stage.is_work |= previous.is_work
        self._checks = [stage if check is previous else check for check in self._checks]
        self._raising = [stage if check is previous else check for check in self._raising]

    def _add_stage(self, stage: Stage) -> None:
        [line] = stage.statements
        reads = self._surveyor.peek(_without(line, stage.nested)).reads
        stage.changed = set(self._changed_variables(self._surveyor.peek(line)))
        facts = self._surveyor.survey(line)
        self._add(stage, facts, stage.outputs, reads)
        stage.value = union(map(self._surveyor.variable, stage.outputs))
        stage.is_work = facts.is_work or bool(stage.options)
        stage.follows = self._checks
        if facts.effects.writing:
            self._follow_checks(stage)
        if facts.effects.checks:
            self._raising.append(stage)
        self._known.pop(VALUE, None)
        self._bound.pop(VALUE, None)
        self._surveyor.variables.pop(VALUE, None)
        if facts.side_effects:
            self._checks = [stage]
        self._division.stages.append(stage)

    def _follow_checks(self, stage: Stage) -> None:
        """Let a stage that writes wait for the checks of its item. Those in the rest run after all stages."""
        unused = [each for each in self._raising if each not in stage.needs]
        stage.follows = [*stage.follows, *dict.fromkeys(unused)]
        if self._rest_check:
            raise StaysWhole(Reason(Cause.WRITES_BELOW_CHECK, self._rest_check))

    def _add(self, piece: Piece, facts: Facts, outputs: Collection[str], reads: set[str] | None = None) -> None:
        piece.reads = facts.reads if reads is None else reads
        piece.inputs = {name: self._known[name] for name in sorted(piece.reads & self._known.keys())}
        piece.objects = _data_in(union(map(self._surveyor.variable, outputs)))
        self._known |= dict.fromkeys(outputs, piece)
        self._bound |= dict.fromkeys(outputs, piece)
        self._pieces.append(piece)
        self._division.is_slow |= facts.is_slow
        self._division.may_be_slow |= facts.may_be_slow
        self._division.reads_files |= facts.reads_files
        self._places_ahead |= facts.side_effects.keys() | ({FILES} if facts.reads_files else set())

    # --- parts of lines ---

    def _read_expression(self, node: ast.expr, line: ast.stmt, changed_by_line: Collection[str]) -> None:
        """Make stages of the largest parts of an expression that can run ahead."""
        options = self._options.get(line, [])
        if _may_be_stage(node):
            facts = self._peek(node)
            statement = assignment(VALUE, node)
            changed = self._changed_variables(facts)
            reason = self._obstacle(statement, facts, has_options=bool(options))
            is_work = facts.is_work or (bool(options) and not facts.is_repeatable)
            # Other parts of the line must neither see its changes too early, nor make any that it would miss.
            is_apart = node is _stored_call(line) or facts.reads.isdisjoint(changed_by_line)
            is_apart &= facts.effects.assigns.keys() == {VALUE}
            is_apart &= not (isinstance(line, ast.Expr) and node is line.value and _only_waits(node))
            outputs = (VALUE, *changed)
            if (
                not reason
                and is_apart
                and (is_work or self._reads_stage(facts))
                and self._can_return(statement, outputs)
            ):
                stage = Stage([statement], outputs=outputs, expression=node, is_needed=True)
                stage.options = options if is_work else []
                stage.nested = self._nested_in(node, options)
                self._add_stage(stage)
                return
            if is_work and not any(self._peek(part).is_work for part in operands_of(node)):
                self._reason = self._reason or reason
        for part in operands_of(node):
            self._read_expression(part, line, changed_by_line)

    def _nested_in(self, call: ast.expr, options: Options) -> list[Stage]:
        """Give stages to the inner calls of `total(load(f))`."""
        if not self._nests or options or not self._is_own_call(call) or self._changed_variables(self._peek(call)):
            return []
        found = []
        for argument in operands_of(call):
            if self._is_own_call(argument) and self._can_return(assignment(VALUE, argument), [VALUE]):
                nested = self._nested_in(argument, options)
                found.append(Stage([assignment(VALUE, argument)], outputs=(VALUE,), expression=argument, nested=nested))
                self._add_stage(found[-1])
            elif not self._peek(argument).is_repeatable:
                break  # It would print after the arguments that follow it.
        return found

    def _is_own_call(self, node: ast.expr) -> bool:
        if not isinstance(node, ast.Call) or not isinstance(node.func, ast.Name):
            return False
        return any(each.code and each.code.methods is None for each in self._surveyor.variable(node.func.id))

    # --- what can run ahead ---

    def _peek(self, node: ast.expr) -> Facts:
        return self._surveyor.peek(assignment(VALUE, node))

    def _obstacle(self, line: ast.stmt, facts: Facts, *, has_options: bool) -> Reason | None:
        """Return why a statement must wait for its turn. None: it need not."""
        effects = facts.effects
        if reason := self._end or self._unknown_input(facts):
            return reason
        is_allowed = self._may_write and facts.may_write and facts.side_effects.keys() == {FILES}
        if facts.side_effects and not has_options and (self._rest_check or not is_allowed):
            return facts.side_effect
        if not effects.acts.isdisjoint((Act.PLOTS, Act.MAY_PLOT)):
            return Reason(Cause.PLOTS)
        # A function may time its own work. Any other reading concerns the lines around it.
        if Act.RUNS_ALONE in effects.own_acts or (Act.RUNS_ALONE in effects.acts and not facts.may_be_slow):
            return Reason(Cause.CLOCK)
        changed = self._changed_variables(facts)
        outside = facts.changes and facts.changes & self._surveyor.objects_outside(self._known)
        makers = {self._known[name] for name in changed}
        if outside or _shared_by(makers) & facts.changes or any(isinstance(each, Head) for each in makers):
            return Reason(Cause.CHANGES, changed[0]) if changed else Reason(Cause.CHANGES_SHARED)
        if not set(changed) <= facts.reads:
            return Reason(Cause.CHANGES, changed[0])
        is_definition = isinstance(line, ast.Delete | ast.Import | ast.ImportFrom) or hasattr(line, "decorator_list")
        is_certain = effects.assigns.keys() <= effects.certain and not _continues(line)
        if is_definition or not is_certain or Act.PRINTS in effects.own_acts:
            return Reason(Cause.NESTED_CALLS)
        return None

    def _unknown_input(self, facts: Facts) -> Reason | None:
        for name in sorted(facts.reads & self._varying.keys()):
            if name not in self._known:
                return self._varying[name]
            if name in facts.late and name not in _names_of_lambdas(facts):
                return Reason(Cause.FUNCTION_READS, name)
        return None

    def _can_return(self, line: ast.stmt, outputs: Iterable[str]) -> bool:
        """Whether the variables that a statement leaves are of use in another process."""
        with self._surveyor.undone():
            facts = self._surveyor.survey(line)
            value = union(map(self._surveyor.variable, outputs))
            # A new function would see the variables of its stage, and not those of the loop.
            return not has(value, Trait.LOCAL) and facts.effects.defined.isdisjoint(reach(value))

    def _reads_stage(self, facts: Facts) -> bool:
        return any(isinstance(self._known.get(name), Stage) for name in facts.reads)

    def _are_of_stages(self, variables: Iterable[str]) -> bool:
        return all(isinstance(self._known[name], Stage) for name in variables)

    def _changed_variables(self, facts: Facts) -> list[str]:
        """Return the variables of this iteration that contain an object which a statement changes."""
        if not facts.changes:
            return []
        values = list(map(self._surveyor.variable, self._known))
        changed = _holders_of(facts.changes, reach(union(values)))
        return [name for name, value in zip(self._known, values, strict=True) if not changed.isdisjoint(value)]

    # --- the rest ---

    def _add_to_rest(self, line: ast.stmt, *, stages: Sequence[Stage] = (), is_certain: bool = True) -> None:
        # In place of each stage, the line reads a variable with its value.
        values = {_name_of(stage): stage.value for stage in stages}
        self._surveyor.variables |= values
        rest = _without(line, stages)
        self._forget(self._surveyor.peek(rest))
        facts = self._surveyor.survey(rest)
        for name in values:
            del self._surveyor.variables[name]
        effects = facts.effects
        certain = _always_evaluated(rest) if is_certain and not self._end else set()
        if Act.RUNS_ALONE in effects.acts:
            raise StaysWhole(Reason(Cause.CLOCK))
        if _continues(line) or Act.ASSERTS in effects.acts:  # Below `if total > 9: continue`, no call is certain.
            self._end = self._end or Reason(Cause.CONDITION)
        if effects.checks:
            self._rest_check = line.lineno
        changes = facts.changes
        self._changed_by_rest |= changes
        if changes and changes & _shared_by([each for each in self._live_pieces() if changes & each.objects]):
            raise StaysWhole(Reason(Cause.CHANGES_ALIAS))  # `a = [x]; b = wrapped(a); a.append(total)`
        only_deletes = isinstance(line, ast.Delete) and all(map(has_only_names, line.targets))
        for name in () if only_deletes else facts.reads:
            if isinstance(piece := self._bound.get(name), Stage):
                piece.is_needed = True
                self._reads[piece, name].add(name, rest, certain)
            if piece is None or not is_certain or effects.defined:
                self._carried.add(name)
        for name in effects.certain if is_certain and not self._end else ():
            self._bound.pop(name, None)
        # A loop with options cannot stay whole, so a guess only causes a warning there.
        guesses = (ANYTHING, FILES) if self._options and facts.may_write else (ANYTHING,)
        self._places_of_rest |= {place: why for place, why in facts.side_effects.items() if place not in guesses}
        self._division.rest_has_work |= facts.is_work

    def _forget(self, facts: Facts) -> None:
        """Note that the rest assigns or changes some variables, which stages can then no longer read."""
        for name in (*self._changed_variables(facts), *facts.effects.assigns):
            self._known.pop(name, None)

    def _live_pieces(self) -> set[Piece]:
        return {*self._bound.values(), *(stage for stage in self._division.stages if stage.is_needed)}

    def _settle(self, older: set[Object]) -> None:
        """Decide which results the rest receives."""
        stages = self._division.stages
        for name, piece in self._bound.items():
            if isinstance(piece, Stage):
                piece.is_final = True
                piece.is_needed |= name in self._carried
        for stage in reversed(stages.copy()):
            stage.is_needed |= not stage.readers
            # It would only spare the rest a result which that receives anyway.
            is_brief = stage.outputs == (VALUE,) and not stage.is_work and not stage.readers
            if is_brief and all(each.is_needed for each in stage.needs):
                self._return_to_rest(stage)
                continue
            for need in stage.needs:
                need.readers += 1
        kept = reach(older)
        older = older | set[Object]().union(*(piece.objects for piece in self._pieces if isinstance(piece, Head)))
        self._division.fragile = _shared_by(self._live_pieces())
        self._division.has_aliases = bool(_shared_by(self._live_pieces().intersection(stages)) - older)
        for stage in stages:
            stage.is_kept = not kept.isdisjoint(stage.value)
            stage.shares = not older.isdisjoint(stage.objects)
            self._division.fragile |= older & stage.objects

    def _return_to_rest(self, stage: Stage) -> None:
        self._division.stages.remove(stage)
        [line] = stage.statements
        for name, piece in stage.inputs.items():
            if isinstance(piece, Stage):
                self._reads[piece, name].add(name, line, _always_evaluated(line))

    def _reductions_of(self, stage: Stage) -> list[Stage]:
        """Return a stage that keeps results from travelling, if the rest reads only parts of them."""
        if not stage.is_needed or not self._changed_by_rest.isdisjoint(stage.objects):
            return []
        whole = {VALUE, *self._carried}
        wanted = tuple([None if name in whole else self._reads[stage, name].wanted for name in stage.outputs])
        if set(wanted) in ({None}, {()}):
            return []
        source = ast.unparse(stage.expression) if stage.expression else ", ".join(stage.outputs)
        title = at(stage.statements[0], ast.Name(EXCERPT + source, ast.Load()))
        reduction = Reduction([assignment(VALUE, title)], outputs=stage.outputs, expression=title, wanted=wanted)
        reduction.follows, reduction.is_needed = [stage], True
        return [reduction]


def operands_of(node: ast.expr) -> Iterator[ast.expr]:
    """Yield the values among the `evaluated_parts` of an expression: `model`, `X` and `y` for `model.fit(X, y=y)`."""
    for part in evaluated_parts(node):
        is_method = isinstance(part, ast.Attribute) and part is getattr(node, "func", None)
        yield vars(part)["value"] if is_method or isinstance(part, ast.keyword) else cast(ast.expr, part)


def _evaluated_by(line: ast.stmt) -> list[ast.expr]:
    match line:
        case ast.Assign(value=value) | ast.AugAssign(value=value) | ast.Expr(value) | ast.If(value):
            return [value]
    return []


def _always_evaluated(line: ast.stmt) -> set[ast.expr]:
    found = _evaluated_by(line)
    for node in found:
        found += operands_of(node)
    return set(found)


def _may_be_stage(node: ast.expr) -> bool:
    """Whether an expression may do work, or make a small value of a large one."""
    match node:
        case ast.Call(ast.Name(name)):
            return name in ("len", "min", "max") or not conventions.is_repeatable(name)
        case ast.Call(ast.Attribute(attr=name)):
            return name not in ("append", "extend", "update", "format", "get", "items")
        case ast.Subscript(ast.Name(), ast.Constant(str())):
            return False  # The dict of scores is what a sweep shows.
        case ast.Attribute(ast.Name(), name):
            return name in ("shape", "size", "nbytes")
    return isinstance(node, ast.Call | ast.Subscript | ast.Attribute | ast.IfExp | ast.ListComp | ast.DictComp)


def _stored_call(line: ast.stmt) -> ast.expr | None:
    """Return the call of a line that only puts its result into a container or a sum."""
    match line:
        case (
            ast.Assign([ast.Subscript()], ast.Call() as call)
            | ast.AugAssign(ast.Name(), _, ast.Call() as call)
            | ast.Expr(ast.Call(ast.Attribute(ast.Name(), "append"), [ast.Call() as call]))
        ):
            return call
    return None


def _only_waits(node: ast.expr) -> bool:
    return isinstance(node, ast.Call) and ast.unparse(node.func).rpartition(".")[2] == "sleep"


def _continues(line: ast.stmt) -> bool:
    return any(isinstance(node, ast.Continue) for node in ast.walk(line))


def _names_of_lambdas(facts: Facts) -> set[str]:
    """Return the variables that only the lambdas and generators of a statement read late."""
    defined = {each.code for each in facts.effects.defined if each.code}
    others = {each.code for each in reach(facts.effects.passed) if each.code} - defined
    return {name for code in defined for name in code.names} - {name for code in others for name in code.names}


def _data_in(value: Value) -> set[Object]:
    return {each for each in reach(value) if Trait.CONSTANT not in each.traits and each.code is None}


def _shared_by(pieces: Collection[Piece]) -> set[Object]:
    """Return the objects that a stage has in common with another piece. In the rest, these are separate copies."""
    counts = Counter(chain.from_iterable(piece.objects for piece in pieces))
    of_stages = set[Object]().union(*(piece.objects for piece in pieces if isinstance(piece, Stage)))
    return {each for each in of_stages if counts[each] > 1}


def _holders_of(objects: set[Object], among: set[Object]) -> set[Object]:
    """Return those of many objects that are, or contain, one of a few."""
    found = added = objects & among
    while added:
        added = {each for each in among if not added.isdisjoint(each.parts)} - found
        found = found | added
    return found


def _name_of(stage: Stage) -> str:
    return f"<stage {id(stage)}>"


def _without(line: ast.stmt, stages: Sequence[Stage]) -> ast.stmt:
    """Return a statement with a variable in place of the expression of each stage."""
    variables: dict[ast.AST, ast.AST] = {
        stage.expression: at(line, ast.Name(_name_of(stage), ast.Load())) for stage in stages if stage.expression
    }
    return copied_tree(line, variables)
