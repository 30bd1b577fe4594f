"""Divides the statements of a loop into three parts.

    before   in order, in the notebook: what the work needs from earlier iterations, such as `rng.choice(n)`
    work     in parallel: all that needs nothing from earlier iterations
    after    in order, in the notebook: `scores.append(s)`, `total += s`, `if s > best: ...`, `ax.plot(...)`

The work does not run an `after` statement. It computes the parts of it that are independent, and sends them with the
variables that the statement needs. So no kind of accumulator has a rule of its own.
"""

from __future__ import annotations

import ast
from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from enum import StrEnum
from functools import partial
from types import ModuleType

from mpreg_lab.cells.reading.objects import is_array
from mpreg_lab.cells.reading.scopes import free_names
from mpreg_lab.cells.reading.trees import copied_tree, evaluated_parts
from mpreg_lab.libraries import catalog, conventions
from mpreg_lab.parallel_loops.reasons import Cause, Reason

from .accesses import (
    CLOCK,
    FIGURE,
    FILES,
    GENERATORS,
    WRITES,
    Accesses,
    Cost,
    is_own_function,
    variable_in,
)
from .ahead import replace_part, with_lookups, with_statements_ahead
from .jumps import Growing, KeyTests, guarded_jump, undecided_jumps, with_decisions
from .liveness import Compound, blocks_of, bound_by, header_of, jumps_in, statements_in
from .variables import LoopContext, LoopVariables

HOISTED = "<hoisted>"
"""The name that takes the place of each part of an `after` statement that the work computes."""
_NEED_NAMESPACE = ("eval", "exec", "globals", "locals", "get_ipython", "breakpoint")
_LAZY = ("zip", "map", "filter", "enumerate", "reversed", "iter", "open", "keys", "values", "items", "iterrows")
"""The results of these calls cannot be sent."""


class LoopPart(StrEnum):
    """Where a statement runs."""

    BEFORE = "before"
    WORK = "work"
    AFTER = "after"


@dataclass
class Line:
    """A statement and its part. The part of a compound statement with `blocks` is that of its header.

    Attributes:
        node: In an `after` statement, HOISTED stands for each of `hoisted`.
        sends: The variables that the notebook needs before it runs the statement.
        cost: The cost of the code that runs in its part.
        only_stores: Whether it puts values into a container without looking at them.
        is_guarded: Whether a `try` around it can catch its exception.
        number: Its position among the `before` lines.
    """

    original: ast.stmt
    node: ast.stmt
    part: LoopPart
    accesses: Accesses
    cost: Cost = Cost.NONE
    reason: Reason | None = None
    hoisted: list[ast.expr] = field(default_factory=list)
    sends: frozenset[str] = frozenset()
    only_stores: bool = False
    is_guarded: bool = False
    number: int = 0
    blocks: list[list[Line]] = field(default_factory=list)

    @property
    def may_raise(self) -> bool:
        """Whether it may raise an exception in the notebook, of which the work knows nothing."""
        return self.part is LoopPart.AFTER and not (self.only_stores and isinstance(self.node, ast.Expr))

    @property
    def catches_own_errors(self) -> bool:
        """Whether it has a `try` with a statement that may raise in the notebook."""
        tries = [inner for inner in lines_in([self]) if isinstance(inner.node, ast.Try) and inner.blocks]
        return any(part.may_raise for part in lines_in(tries))

    @property
    def has_ordered(self) -> bool:
        """Whether the notebook runs it, or a statement inside it."""
        return any(line.part is not LoopPart.WORK for line in lines_in([self]))


def lines_in(block: Sequence[Line]) -> Iterator[Line]:
    """Yield the lines of a block and of all blocks inside it."""
    for line in block:
        yield line
        for inner in line.blocks:
            yield from lines_in(inner)


@dataclass
class DividedLoop:
    """The parts of a loop.

    Attributes:
        lookups: Expressions that are evaluated ahead, by the names that stand for them in the lines.
        work: What the work does, with the parts that it takes over from `after` statements.
        ordered: What the rest of these statements does.
        pinned: The temporaries that must be made in the notebook, because it changes them and they have views.
        growing: The containers whose lookups must be predicted.
    """

    lines: list[Line]
    variables: LoopVariables
    lookups: dict[str, ast.expr]
    work: Accesses
    ordered: Accesses
    pinned: set[str]
    growing: Sequence[Growing] = ()

    @property
    def undecided(self) -> list[ast.Break | ast.Continue]:
        """The jumps that are not known before the work."""
        return undecided_jumps(self.variables.body, {name for line in self.before for name in line.accesses.assigns})

    @property
    def late_break(self) -> Reason | None:
        """Why work could begin for an item that Python would not reach."""
        return _break_among(self.undecided)

    @property
    def before(self) -> list[Line]:
        """The lines that run ahead."""
        return [line for line in self.lines if line.part is LoopPart.BEFORE]

    @property
    def slowest_in_order(self) -> Line | None:
        """The first of the costliest lines in the notebook. None if all of them are cheap."""
        lines = [line for line in lines_in(self.lines) if line.part is not LoopPart.WORK and line.cost > Cost.NONE]
        return max(lines, key=lambda line: (line.cost, FIGURE not in line.accesses.reads), default=None)

    @property
    def is_worthwhile(self) -> bool:
        """Whether the work has a part of what takes the time."""
        slowest = self.slowest_in_order
        if slowest is None or self.work.cost >= slowest.cost:
            return True
        return self.work.cost > Cost.NONE and FIGURE in slowest.accesses.reads

    def _cost_in_order(self) -> list[int]:
        costs = [line.cost for line in lines_in(self.lines) if line.part is LoopPart.AFTER]
        return [self.late_break is not None, costs.count(Cost.HEAVY), costs.count(Cost.SOME)]


def _break_among(jumps: Iterable[ast.stmt]) -> Reason | None:
    for jump in jumps:
        if isinstance(jump, ast.Break):
            return Reason(
                jump.lineno, "can end the loop early, on a condition that cannot be tested in advance", Cause.BREAK
            )
    return None


def obstacle_in(body: Sequence[ast.stmt]) -> Reason | None:
    """Return what keeps a loop in order, whatever its variables are."""
    if (reason := _break_among(jumps_in([each for each in body if guarded_jump(each) is None]))) is not None:
        return reason
    assigned = {name for statement in body for name in bound_by(statement)}
    for node in (node for statement in body for node in ast.walk(statement)):
        match node:
            case ast.Await() | ast.AsyncFor() | ast.AsyncWith() | ast.comprehension(is_async=1):
                return Reason(getattr(node, "lineno", body[0].lineno), "awaits something", Cause.AWAIT)
            case ast.ClassDef() | ast.Global() | ast.Nonlocal() | ast.alias("*") | ast.ImportFrom("__future__"):
                return Reason(node.lineno, "defines something for the whole notebook", Cause.DEFINITION)
            case ast.Name(name) if name in _NEED_NAMESPACE and name not in assigned:
                what = "a magic or a shell command" if name == "get_ipython" else f"{name}()"
                return Reason(node.lineno, f"uses {what}, which can access any variable", Cause.NAMESPACE)
            case ast.Call(ast.Name("vars" | "dir" as name), []):
                return Reason(node.lineno, f"uses {name}(), which can access any variable", Cause.NAMESPACE)
    return None


def divide(body: Sequence[ast.stmt], targets: Collection[str], context: LoopContext) -> DividedLoop:
    """Return the parts of a loop that has no `obstacle_in` it.

    Args:
        targets: The variables of its `for`.
    """
    division = _settled_division(body, targets, context)
    slowest = division.slowest_in_order
    if slowest is None or slowest.cost < division.work.cost:
        return division
    # Work on threads cannot be repeated if the hope was wrong. Neither is a division that gains put at risk.
    gains = division.is_worthwhile and division.work.cost >= slowest.cost
    is_hopeful = not context.on_threads and not gains
    plain_body = [WithoutAnnotations().visit(statement) for statement in copied_tree(list(body))]
    other = _settled_division(plain_body, targets, replace(context, is_hopeful=is_hopeful))
    if other._cost_in_order() < division._cost_in_order():
        return other
    _correct_blame(division, body, targets, context)
    return division


def _correct_blame(
    division: DividedLoop, body: Sequence[ast.stmt], targets: Collection[str], context: LoopContext
) -> None:
    """Replace the reason of a line whose plot seems to be switched off."""
    slowest = division.slowest_in_order
    if slowest is None or slowest.reason is None or slowest.reason.variable != FIGURE:
        return
    hopeful = _settled_division(body, targets, replace(context, is_hopeful=True))
    if FIGURE in hopeful.variables.carried:
        return
    other = hopeful.slowest_in_order
    unchecked = Reason(slowest.reason.line, "calls a function with a branch that is not checked for side effects")
    slowest.reason = other.reason if other is not None and other.reason is not None else unchecked


class WithoutAnnotations(ast.NodeTransformer):
    """The parts are functions, which cannot annotate a global variable."""

    def visit_FunctionDef(self, node: ast.FunctionDef) -> ast.AST:
        return node

    def visit_AnnAssign(self, node: ast.AnnAssign) -> ast.AST:
        self.generic_visit(node)
        return ast.copy_location(ast.Pass() if node.value is None else ast.Assign([node.target], node.value), node)


def _settled_division(body: Sequence[ast.stmt], targets: Collection[str], context: LoopContext) -> DividedLoop:
    may_own = {FIGURE, *GENERATORS}
    while True:
        division = _best_division(list(body), set(targets), context, may_own)
        # A figure or a generator cannot be in two places.
        shared = division.ordered.reads & division.variables.own_state
        pinned = {
            name: f"changes {name!r}, which shares data with another variable"
            for name in division.pinned - {*context.learned}
        }
        # The same holds for a row or a group that the loop changes.
        changed_items = division.variables.own_items & division.variables.whole.changes
        shares_items = not changed_items.isdisjoint(division.ordered.reads | division.ordered.changes)
        if not shared and not pinned and not shares_items:
            return division
        if shares_items:
            context = replace(context, has_own_items=False)
        may_own -= shared
        context = replace(context, learned={**context.learned, **pinned})


def _best_division(body: list[ast.stmt], targets: set[str], context: LoopContext, may_own: set[str]) -> DividedLoop:
    variables = LoopVariables(body, targets, context, may_own)
    plain = _Divider(variables, [], {}).division()
    if plain.slowest_in_order is None and plain.late_break is None:
        return plain

    def read(version: list[ast.stmt], lookups: Collection[str]) -> LoopVariables:
        return LoopVariables(version, {*targets, *lookups}, context, may_own, variables.reader)

    def with_lines_ahead(version: LoopVariables, known: dict[str, ast.expr]) -> DividedLoop:
        lookups = with_lookups(version)
        expressions = known | lookups.expressions
        if lookups.expressions:
            version = read(lookups.body, expressions)
        ahead = with_statements_ahead(version, partial(read, lookups=expressions))
        if not (expressions or ahead.statements):
            return plain
        return _Divider(ahead.variables, ahead.statements, expressions).division()

    candidates = [plain, with_lines_ahead(variables, {})]
    if any(isinstance(statement, ast.If) for statement in body):
        tests = KeyTests(variables)
        if tests.expressions or any(jumps_in(body)):
            decided = with_decisions(read(tests.body, tests.expressions))
            other = with_lines_ahead(read(decided, tests.expressions), tests.expressions)
            # A length can only be predicted if it is known which iterations are skipped.
            if not other.undecided or not any(each.length in tests.expressions for each in tests.growing):
                candidates.append(replace(other, growing=tests.growing))
    return min(candidates, key=DividedLoop._cost_in_order)


@dataclass
class _Flow:
    """What is known at one place of an iteration.

    Attributes:
        late: The names whose right value exists only in the notebook, each with the reason.
        lent: The variables that `after` statements have looked at. The work must not change them any more.
        held: The variables that each container has received.
        stop: Why all further statements run in the notebook.
    """

    late: dict[str, Reason]
    lent: set[str] = field(default_factory=set)
    held: set[tuple[str, str]] = field(default_factory=set)
    stop: Reason | None = None

    def copy(self) -> _Flow:
        return _Flow(dict(self.late), set(self.lent), set(self.held), self.stop)

    def include(self, other: _Flow) -> None:
        """Add what holds on another path to the same place."""
        self.late = other.late | self.late
        self.lent |= other.lent
        self.held |= other.held
        self.stop = self.stop or other.stop


class _Divider:
    def __init__(self, variables: LoopVariables, ahead: list[ast.stmt], lookups: dict[str, ast.expr]) -> None:
        self._variables = variables
        self._ahead = ahead
        self._pinned: set[str] = set()
        self._lookups = lookups
        done_ahead = variables.accesses(*ahead)
        self._given_ahead = done_ahead.assigns | (done_ahead.reads & variables.generators)
        self._is_comprehension = variables.context.scope.is_comprehension

    def division(self) -> DividedLoop:
        variables = self._variables
        carried = variables.carried.items()
        flow = _Flow({name: Reason(0, text, variable=name) for name, text in carried if name not in self._given_ahead})
        lines = self._block(variables.body, flow, is_guarded=False)
        work = Accesses()
        ordered = Accesses()
        for line in lines_in(lines):
            if line.part is LoopPart.WORK:
                work.add(line.accesses)
                work.cost = max(work.cost, line.cost)
            elif line.part is LoopPart.AFTER:
                work.add(variables.accesses(*line.hoisted))
                ordered.add(variables.accesses(line.node))
        return DividedLoop(lines, variables, self._lookups, work, ordered, self._pinned)

    def _block(self, block: Sequence[ast.stmt], flow: _Flow, *, is_guarded: bool) -> list[Line]:
        """Divide some statements.

        Args:
            is_guarded: Whether they are inside a `try`.
        """
        return [self._line(statement, flow, is_guarded=is_guarded) for statement in block]

    def _line(self, statement: ast.stmt, flow: _Flow, *, is_guarded: bool) -> Line:
        accesses = self._variables.accesses(*header_of(statement))
        if statement in self._ahead:
            reason = self._reason(statement, accesses, _Flow(self._all_carried()))
            return Line(
                statement,
                statement,
                LoopPart.BEFORE,
                accesses,
                accesses.cost,
                reason,
                number=self._ahead.index(statement),
            )
        reason = self._reason(statement, accesses, flow)
        if reason is None and not isinstance(statement, Compound):
            self._assign(accesses.assigns, flow)
            return Line(statement, statement, LoopPart.WORK, accesses, accesses.cost)
        if reason is None:
            inside = flow.copy()
            line = self._compound(statement, accesses, inside, is_guarded=is_guarded)
            reason = self._why_not_apart(line)
            if reason is None:
                vars(flow).update(vars(inside))
                return line
        return self._ordered(statement, reason, flow, is_guarded=is_guarded)

    def _all_carried(self) -> dict[str, Reason]:
        return {name: Reason(0, text, variable=name) for name, text in self._variables.carried.items()}

    def _reason(self, node: ast.AST, accesses: Accesses, flow: _Flow) -> Reason | None:
        """Return why some code must run in the notebook. None: it is work."""
        variables = self._variables
        line = getattr(node, "lineno", 0)
        if flow.stop is not None:
            return flow.stop
        names = accesses.reads | (accesses.assigns & variables.carried.keys()) | accesses.rebinds
        # A variable explains more than the state that comes with it.
        for name in sorted(names & flow.late.keys(), key=lambda name: (name.startswith("<"), name)):
            cause = flow.late[name]
            return cause if cause.line else replace(cause, line=line)
        for name in sorted(variables.changed_by(accesses)):
            return Reason(line, f"changes {name!r}, an item of the loop", Cause.ITEM)
        for name in sorted(accesses.changes & flow.lent):
            return Reason(
                line, f"changes {name!r} after a line that runs in order has used that variable", variable=name
            )
        for name in sorted(accesses.in_methods) if not self._is_comprehension else ():
            if variables.is_inside(name):
                return Reason(line, f"calls code that reads {name!r} as a global variable", Cause.GLOBAL)
        if isinstance(node, ast.AnnAssign):
            return Reason(line, "adds to the annotations of the notebook")
        return None

    def _assign(self, names: set[str], flow: _Flow) -> None:
        """Note that the work has given variables new values."""
        for name in names:
            flow.late.pop(name, None)
        flow.lent -= names

    # --- compound statements whose header is work ---

    def _compound(self, statement: ast.stmt, accesses: Accesses, flow: _Flow, *, is_guarded: bool) -> Line:
        line = Line(statement, statement, LoopPart.WORK, accesses, accesses.cost)
        blocks = blocks_of(statement)
        if isinstance(statement, ast.For | ast.While):
            line.cost = max(line.cost, Cost.SOME)
            while True:  # A later line can make a name late for the next round.
                inside = flow.copy()
                self._assign(accesses.assigns, inside)
                line.blocks = [self._block(block, inside, is_guarded=is_guarded) for block in blocks]
                inside.include(flow)
                is_stable = (inside.late.keys(), inside.lent, inside.stop) == (flow.late.keys(), flow.lent, flow.stop)
                vars(flow).update(vars(inside))
                if is_stable:
                    break
            if isinstance(statement, ast.While):
                line.reason = self._reason(statement, accesses, flow)
            return line
        self._assign(accesses.assigns, flow)
        start = flow.copy()
        is_guarded |= isinstance(statement, ast.Try)
        for block in blocks:
            # A handler can follow any line of the `try`, but the branches of an `if` exclude each other.
            inside = start.copy() if isinstance(statement, ast.If) else flow.copy()
            line.blocks.append(self._block(block, inside, is_guarded=is_guarded))
            flow.include(inside)
        if isinstance(statement, ast.Try):
            self._note_all_late(line, flow)
        return line

    def _note_all_late(self, line: Line, flow: _Flow) -> None:
        """An exception can skip the line of the work that assigns a late variable again."""
        for inner in lines_in([line]):
            if inner.part is LoopPart.AFTER and inner.reason is not None:
                flow.late = dict.fromkeys(inner.accesses.assigns, inner.reason) | flow.late

    def _why_not_apart(self, line: Line) -> Reason | None:
        """Return why the work and the notebook cannot each run a part of a compound statement."""
        statement = line.node
        ordered = [inner for inner in lines_in([line]) if inner.part is LoopPart.AFTER]
        if line.reason is not None or not ordered:
            return line.reason
        if isinstance(statement, ast.For | ast.While):
            # The notebook could leave the path that the work has taken, and has no iterator to go on with.
            has_jump = any(any(jumps_in([inner.node])) for inner in ordered)
            cannot_go_on = line.catches_own_errors and not self._has_known_items(statement)
            if has_jump or cannot_go_on or statement.orelse:
                return ordered[0].reason
        if isinstance(statement, ast.With):
            # What it opens is closed by the time that the notebook could use it.
            users = [inner for inner in ordered if not inner.sends.isdisjoint(line.accesses.assigns)]
            if users or not all(map(self._can_be_shared, statement.items)):
                return (users or ordered)[0].reason
        return None

    def _has_known_items(self, loop: ast.For | ast.While) -> bool:
        """Whether the notebook can read the same items as the work, from variables that the loop leaves alone."""
        variables = self._variables
        namespace = variables.context.scope.variables
        if isinstance(loop, ast.While) or variables.accesses(loop.target).changes:
            return False
        called = {ast.unparse(node.func) for node in ast.walk(loop.iter) if isinstance(node, ast.Call)}
        names = {name.id for name in free_names(loop.iter)}
        if called - {"range", "len", "enumerate", "zip"} or called & namespace.keys() or names & variables.assigned:
            return False
        if ast.unparse(loop.iter).startswith("range("):
            return True
        has_parts = any(isinstance(node, ast.Attribute | ast.Subscript | ast.Set) for node in ast.walk(loop.iter))
        values = [None if name in variables.given else namespace.get(name) for name in names - called]
        return not has_parts and all(type(value) in (list, tuple, range, dict) or is_array(value) for value in values)

    def _can_be_shared(self, item: ast.withitem) -> bool:
        """Whether a context is one of a library that neither catches exceptions nor captures output."""
        manager = item.context_expr
        if not isinstance(manager, ast.Call):
            return False
        text = ast.unparse(manager.func)
        if "suppress" in text or "redirect" in text or "raises" in text or "capture" in text:
            return False
        value = self._variables.context.scope.variables.get(variable_in(manager.func))
        is_own = is_own_function(getattr(value, "__wrapped__", value)) or getattr(value, "__module__", "") == "__main__"
        if item.optional_vars is not None:
            return not is_own
        # The notebook enters it too, so its arguments must be known there.
        return not is_own and not any(self._variables.is_inside(name.id) for name in free_names(manager))

    # --- statements in the notebook ---

    def _ordered(self, statement: ast.stmt, reason: Reason, flow: _Flow, *, is_guarded: bool) -> Line:
        variables = self._variables
        whole = variables.accesses(statement)
        node = copied_tree(statement)
        hoisted: list[ast.expr] = []
        if flow.stop is None:
            self._hoist(node, self._during(statement, reason, flow), hoisted)
        rest = variables.accesses(node)
        reason = self._reason_of_slowest(statement, rest.cost, flow) or reason
        line = Line(statement, node, LoopPart.AFTER, whole, rest.cost, reason, hoisted)
        line.only_stores = self._only_stores(node)
        needed = rest.reads | rest.changes | (set() if isinstance(node, ast.Assign) else rest.assigns)
        line.sends = frozenset(needed)
        line.is_guarded = is_guarded
        self._follow(line, rest, flow)
        return line

    def _reason_of_slowest(self, statement: ast.stmt, cost: Cost, flow: _Flow) -> Reason | None:
        """Return what keeps the slow call of a statement in the notebook. In `out.append(f(x))`, that is not `out`."""
        for node in reversed(list(ast.walk(statement))) if cost > Cost.NONE else ():
            if isinstance(node, ast.Call):
                accesses = self._variables.accesses(node)
                if accesses.cost == cost and (reason := self._reason(node, accesses, flow)) is not None:
                    return reason
        return None

    def _during(self, statement: ast.stmt, reason: Reason, flow: _Flow) -> _Flow:
        """Return what holds while a statement is evaluated: its calls may change what its other parts read."""
        during = flow.copy()
        variables = self._variables
        for node in ast.walk(statement):
            if isinstance(node, ast.Call | ast.NamedExpr) and self._reason(node, variables.accesses(node), flow):
                # The calls in its arguments are judged on their own.
                own = copied_tree(node, {part: ast.Constant(None) for part in _calls_in(node)})
                accesses = variables.accesses(own)
                # Naming the result of a call leaves its arguments as they are.
                named = [part for part in ast.walk(node) if isinstance(part, ast.NamedExpr)]
                aliases = {part.target.id for part in named if not isinstance(part.value, ast.Call)}
                changed = accesses.changes | (accesses.assigns & aliases)
                during.late |= dict.fromkeys(variables.relatives_of(changed) | accesses.assigns, reason)
        return during

    def _hoist(self, node: ast.AST, flow: _Flow, hoisted: list[ast.expr]) -> None:
        """Replace the largest parts of some code that the work can compute."""
        for part in evaluated_parts(node):
            is_callee = part is getattr(node, "func", None)
            is_iterable = isinstance(node, ast.For | ast.Starred)
            if isinstance(part, ast.expr) and not is_callee and self._is_for_work(part, flow, is_iterable=is_iterable):
                hoisted.append(part)
                replace_part(node, part, ast.Name(HOISTED, ast.Load()))
            else:
                self._hoist(part, flow, hoisted)

    def _is_for_work(self, part: ast.expr, flow: _Flow, *, is_iterable: bool) -> bool:
        if isinstance(part, ast.Name | ast.Starred | ast.Slice | ast.FormattedValue | ast.Lambda | ast.GeneratorExp):
            return False
        if not isinstance(getattr(part, "ctx", ast.Load()), ast.Load):
            return False
        if isinstance(part, ast.Tuple) and any(isinstance(inner, ast.Slice) for inner in part.elts):
            return False
        function = getattr(part, "func", None)
        if (getattr(function, "attr", None) or getattr(function, "id", "")) in _LAZY:
            return False
        accesses = self._variables.accesses(part)
        if accesses.assigns or self._reason(part, accesses, flow) is not None:
            return False
        if is_iterable and accesses.cost < Cost.HEAVY:
            return False
        # A small part of a temporary is quicker to send than the temporary.
        return accesses.cost > Cost.NONE or not accesses.reads.isdisjoint(self._variables.assigned - self._given_ahead)

    def _only_stores(self, node: ast.stmt) -> bool:
        match node:
            case ast.Expr(ast.Call(ast.Attribute(ast.Name(name), "append"), [value], [])):
                values = [value]
            case ast.Assign([ast.Subscript(ast.Name(name), key)], value):
                values = [key, value]
            case _:
                return False
        variables = self._variables
        if variables.is_inside(name) or type(variables.context.scope.variables.get(name)) not in (list, dict):
            return False
        is_plain = all(isinstance(part, ast.Name | ast.Constant | ast.Tuple | ast.Load) for part in _nodes_in(values))
        uses = [part for part in _nodes_in(variables.body) if isinstance(part, ast.Name) and part.id == name]
        stores = [part for part in statements_in(variables.body) if _stores_into(part, name)]
        in_code = variables.whole.in_functions | variables.whole.in_methods
        return is_plain and len(uses) == len(stores) and name not in in_code and not variables.aliases_of(name)

    def _follow(self, line: Line, rest: Accesses, flow: _Flow) -> None:
        """Note what an `after` statement means for the later ones."""
        variables = self._variables
        statement, reason = line.original, line.reason
        assert reason is not None
        changed = {name for name in rest.changes | rest.fits if variables.is_inside(name)}
        kept = {name for node in _kept_in(line) if variables.is_inside(name := variable_in(node))}
        if any(isinstance(node, ast.Attribute) and node.attr == "setdefault" for node in ast.walk(statement)):
            changed |= kept  # It returns its argument.
        changed |= {name for container, name in flow.held if container in rest.deep | rest.fits | changed}
        if isinstance(statement, ast.AugAssign | Compound):
            changed |= rest.assigns
        if rest.cost > Cost.NONE and FIGURE not in rest.reads:
            changed |= self._passed_to_unknown(statement, flow)
        self._pinned |= variables.arrays_with_views(changed)
        # The copy that the work has of such a model is not fitted.
        flow.late = dict.fromkeys(variables.models & (rest.fits | rest.changes), reason) | flow.late
        for name in variables.relatives_of(changed - variables.carried.keys()) | rest.assigns:
            flow.late.setdefault(name, reason)
        used = {name for name in line.accesses.reads if variables.is_inside(name)}
        kept |= {name for container, name in flow.held if container in rest.reads and rest.assigns}
        flow.held |= {(container, name) for container in rest.changes | rest.assigns for name in kept}
        if not line.only_stores:
            flow.lent |= used
        if FILES in rest.reads or any(jumps_in([statement])):
            skips = Reason(statement.lineno, f"may skip the rest of the iteration, and {reason.text}", Cause.CONTINUE)
            flow.stop = flow.stop or (reason if FILES in rest.reads else skips)
        elif WRITES in rest.reads and self._has_call_below(statement):
            text = f"{reason.text}, and the lines below may read a file that must be written in order"
            flow.stop = flow.stop or replace(reason, text=text)

    def _has_call_below(self, statement: ast.stmt) -> bool:
        """Whether a later line may read a file. That of a subprocess or of native code could not be checked."""
        variables = self._variables
        below = [each for each in statements_in(variables.body) if each.lineno > (statement.end_lineno or 0)]
        return any(variables.accesses(*header_of(each)).cost > Cost.NONE for each in below)

    def _passed_to_unknown(self, statement: ast.stmt, flow: _Flow) -> set[str]:
        """Return the variables that calls in the notebook receive, and may change."""
        variables = self._variables
        names: set[str] = set()
        for call in ast.walk(statement):
            if not isinstance(call, ast.Call) or self._reason(call, variables.accesses(call), flow) is None:
                continue
            name = getattr(call.func, "attr", None) or getattr(call.func, "id", "")
            if variables.reader.cost_of(ast.Call(call.func, [], [])) > Cost.NONE and not conventions.only_reads(name):
                arguments = [call.func, *call.args, *(keyword.value for keyword in call.keywords)]
                names.update(variable_in(part) for argument in arguments for part in _parts_of_display(argument))
                names |= variables.accesses(call).in_functions | variables.accesses(call).in_methods
        names |= {name for container, name in flow.held if container in names}
        return set(filter(variables.is_inside, names))


def times_both_parts(division: DividedLoop) -> Reason | None:
    """Return the line in the notebook that would be missing from a time which the loop measures, or falsify it."""
    lines = list(lines_in(division.lines))
    clocks = [position for position, line in enumerate(lines) if _reads_clock(line, division.variables)]
    if len(clocks) == 1:
        times = {CLOCK, *lines[clocks[0]].accesses.assigns}
        for line in lines[clocks[0] :]:
            carried = sorted(line.accesses.assigns & division.variables.carried.keys())
            if carried and not times.isdisjoint(line.accesses.reads):
                return Reason(line.node.lineno, f"needs the time {carried[0]!r} from the iteration before", Cause.LAPS)
    for line in lines[clocks[0] : clocks[-1] + 1] if len(clocks) > 1 else ():
        reads_clock = CLOCK in division.variables.accesses(line.node).reads
        if line.part is not LoopPart.WORK and line.reason is not None and (line.cost is Cost.HEAVY or reads_clock):
            return replace(line.reason, text=f"is timed together with the work, and {line.reason.text}")
    return None


def _reads_clock(line: Line, variables: LoopVariables) -> bool:
    """Whether a line reads the clock outside of its slow calls. In `total += f(x)`, `f` only times itself."""
    if CLOCK not in line.accesses.reads or line.cost is Cost.HEAVY:
        return False
    if not line.hoisted:
        return True
    hoisted = map(variables.accesses, line.hoisted)
    brief = [variables.accesses(line.node), *(each for each in hoisted if each.cost < Cost.HEAVY)]
    return any(CLOCK in each.reads for each in brief)


def sets_module(division: DividedLoop) -> Reason | None:
    """Return the line that assigns to a module, as in `os.environ[key] = value`. Any other line may read that."""
    namespace = division.variables.context.scope.variables
    for node in _nodes_in(division.variables.body):
        if isinstance(node, ast.Attribute | ast.Subscript) and not isinstance(node.ctx, ast.Load):
            name = variable_in(node)
            module = None if division.variables.is_inside(name) else namespace.get(name)
            if isinstance(module, ModuleType) and not catalog.of_matplotlib(module.__name__):
                return Reason(node.lineno, f"changes {ast.unparse(node)}, which any other line may read", Cause.SETTING)
    return None


def _calls_in(node: ast.AST) -> list[ast.AST]:
    """Return the calls inside an expression, except those that take a part of a variable."""
    return [
        part for part in ast.walk(node) if part is not node and isinstance(part, ast.Call) and not variable_in(part)
    ]


def _nodes_in(nodes: Sequence[ast.AST]) -> Iterator[ast.AST]:
    for node in nodes:
        yield from ast.walk(node)


def _stores_into(statement: ast.stmt, container: str) -> bool:
    match statement:
        case ast.Expr(ast.Call(ast.Attribute(ast.Name(name), "append"))) | ast.Assign([ast.Subscript(ast.Name(name))]):
            return name == container
    return False


def _parts_of_display(node: ast.AST) -> Iterator[ast.AST]:
    """Yield an expression, or the parts of a list, tuple or dict."""
    if isinstance(node, ast.List | ast.Tuple | ast.Dict | ast.Set):
        for part in evaluated_parts(node):
            yield from _parts_of_display(part)
    else:
        yield node


def _kept_in(line: Line) -> Iterator[ast.AST]:
    """Yield the expressions whose objects a statement may keep."""
    for node in ast.walk(line.original):
        if isinstance(node, ast.Assign | ast.AugAssign):
            yield from _parts_of_display(node.value)
        elif isinstance(node, ast.Call) and conventions.stores_arguments(getattr(node.func, "attr", "")):
            for argument in node.args:
                yield from _parts_of_display(argument)
