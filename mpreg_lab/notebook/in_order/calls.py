"""Finds the calls of a cell that nodes can make before their turn, and from which line on their inputs are final.

    a = simulate(1)          # a call
    con.execute(sql, (a,))   # none: it writes
    b = simulate(2)          # a call that is ready from the start, because it reads no database
    c = refine(b)            # the same: a node gets `b` from the call above
    d = total()              # ready after line 2, if `total` reads a database

Only calls that compute or read may leave. Python would not write a file or send an order if a line above failed, and
such a call could not be repeated if its inputs proved wrong.

All of this is read from the code, so it is a guess. `Offer` checks the inputs again at the call's turn.
"""

from __future__ import annotations

import ast
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

from mpreg_lab.cells.loop_reasons import Cause
from mpreg_lab.cells.reading.library_calls import Act
from mpreg_lab.cells.reading.objects import Object, Place, Trait, reach, union
from mpreg_lab.cells.reading.survey import ANYTHING, FILES, Facts, Surveyor
from mpreg_lab.cells.reading.trees import Comprehension, assignment, evaluated_parts, has_only_names
from mpreg_lab.parallel_loops.analysis.accesses import AccessReader
from mpreg_lab.parallel_loops.analysis.rewriting import METHODS
from mpreg_lab.workflow.steps.blocks import VALUE

_MOST_STATEMENTS = 100
"""Reading a statement takes longer the more lines have filled one container, so a long cell is read in sections."""
_OF_NOTEBOOK = frozenset((Act.PLOTS, Act.NEEDS_FRONTEND, Act.DIFFERENTIATES))


@dataclass(eq=False)
class Call:
    """An expression that its statement evaluates exactly once.

    Attributes:
        position: That of its statement.
        is_work: Whether it may be slow. Otherwise, it only leaves if a slow call needs its value.
        is_known_slow: Whether it calls something like `fit`.
        ready_at: The position of the first statement during which it can run.
        producers: The calls above it that give some of its variables their values.
        models: The variables whose models it fits in place.
        may_query: Whether its code shows that it reads from a database or a service.
        is_opaque: Whether it uses a library that may reach something outside unseen.
        target: What its statement assigns it to. None: it is only a part of the statement's value.
    """

    position: int
    node: ast.expr
    is_work: bool
    is_known_slow: bool
    ready_at: int
    producers: dict[str, Call]
    models: frozenset[str]
    may_query: bool
    is_opaque: bool
    target: ast.expr | None = None


class Section(NamedTuple):
    """Consecutive statements. No call leaves before the first of them.

    Attributes:
        end: The position after the last one.
        slow: The positions of those that may be slow.
    """

    end: int
    calls: list[Call]
    slow: set[int]


def read_section(
    nodes: Sequence[ast.stmt], first: int, variables: Mapping[str, Any], was_slow: Callable[[int], bool]
) -> Section:
    """Read the statements from one that is about to run, up to the next that no call may overtake.

    Args:
        was_slow: Tells whether the statement at a position was measured to be slow.
    """
    finder = _Finder(variables)
    calls: list[Call] = []
    slow: set[int] = set()
    end = min(len(nodes), first + _MOST_STATEMENTS)
    try:
        for position in range(first, end):
            node = nodes[position]
            try:
                found = None if _imports(node) else finder.read(position, node, was_slow=was_slow(position))
            except Exception:  # noqa: BLE001  # The reader looks at the user's values, and knows only some code.
                found = None
            if found is None:
                return Section(position + 1, calls, slow)
            calls += found[0]
            if found[1]:
                slow.add(position)
        return Section(end, calls, slow)
    finally:
        finder.close()


class _Finder:
    def __init__(self, variables: Mapping[str, Any]) -> None:
        self._variables = variables
        self._surveyor = Surveyor(variables, may_be_cached=False)
        self._assigned: dict[str, int] = {}
        self._changed: dict[Object, int] = {}
        """These two have the position of the last statement that has done so."""
        self._producers: dict[str, Call] = {}
        self._last_write = -1
        self._last_unknown = -1

    def close(self) -> None:
        self._surveyor.release()

    def read(self, position: int, node: ast.stmt, *, was_slow: bool) -> tuple[list[Call], bool] | None:
        """Return the calls of the next statement, and whether it may be slow. None: no call may overtake it."""
        calls = self._calls_of(position, node, was_slow=was_slow)
        facts = self._surveyor.survey(node)
        if _is_barrier(facts):
            return None
        for name in (*facts.effects.assigns, *facts.effects.unmentioned):
            self._assigned[name] = position
            self._producers.pop(name, None)
        if calls and calls[0].target is not None:
            self._producers |= dict.fromkeys(facts.effects.assigns, calls[0])
        self._changed |= dict.fromkeys(_data_among(facts.effects.changes), position)
        if _writes(facts):
            self._last_write = position
        # The one library of a query or a request is its client, whose calls the reader has understood.
        if len(facts.unknown) > bool(facts.effects.accesses):
            self._last_unknown = position
        has_loop = isinstance(node, ast.For | ast.While)
        return calls, was_slow or _may_be_slow(facts) or (has_loop and facts.is_work)

    def _calls_of(self, position: int, node: ast.stmt, *, was_slow: bool) -> list[Call]:
        if not isinstance(node, ast.Assign | ast.AnnAssign | ast.AugAssign | ast.Expr) or node.value is None:
            return []
        targets = node.targets if isinstance(node, ast.Assign) else []
        is_assignment = len(targets) == 1 and has_only_names(targets[0])
        calls = self._slow_calls_in(position, node.value)
        if len(calls) <= 1 and (is_assignment or (was_slow and not calls)):
            whole = calls[0] if calls and calls[0].node is node.value else self._call(position, node.value)
            if whole is not None:
                whole.is_work |= was_slow
                whole.target = targets[0] if is_assignment else None
                return [whole]
        return calls

    def _slow_calls_in(self, position: int, node: ast.AST) -> list[Call]:
        """Return the largest calls in some code that do not contain two which could run side by side."""
        inner = [call for part in evaluated_parts(node) for call in self._slow_calls_in(position, part)]
        if len(inner) > 1 or not isinstance(node, ast.Call) or getattr(node.func, "id", "") in ("print", "display"):
            return inner
        call = self._call(position, node)
        return [call] if call is not None and call.is_work else inner

    def _call(self, position: int, node: ast.expr) -> Call | None:
        """Return None if an expression must stay in the notebook."""
        surveyor = self._surveyor
        facts = surveyor.peek(assignment(VALUE, node))
        effects = facts.effects
        is_work = _may_be_slow(facts)
        if not _only_reads(facts) or node in effects.local or (is_work and _has_loop(node)):
            return None
        if effects.assigns.keys() != {VALUE} or effects.unmentioned:
            return None
        models = frozenset[str]()
        if changed := _data_among(effects.changes) & surveyor.objects_outside():
            models = frozenset(AccessReader(self._variables, self._variables, [node]).of(node).fits) - facts.late
            if not changed <= reach(union(map(surveyor.variable, models))):
                return None
        producers = {name: self._producers[name] for name in (facts.reads - facts.late) & self._producers.keys()}
        return Call(
            position,
            node,
            is_work,
            is_known_slow=facts.is_slow,
            ready_at=self._last_obstacle(facts, producers) + 1,
            producers=producers,
            models=models,
            may_query=bool(effects.accesses) or Act.READS_FILE in effects.acts,  # `read_csv` takes a URL too.
            is_opaque=ANYTHING in facts.side_effects,
        )

    def _last_obstacle(self, facts: Facts, producers: Mapping[str, Call]) -> int:
        """Return the position of the last statement that must run before a call, or -1."""
        positions = [self._assigned.get(name, -1) for name in facts.reads - producers.keys()]
        if self._changed:
            read = reach(union(map(self._surveyor.variable, facts.reads)))
            positions += [self._changed[each] for each in read & self._changed.keys()]
        if facts.reads_files or facts.effects.accesses or ANYTHING in facts.side_effects:
            positions.append(self._last_write)
        # A file that was read is checked at the call's turn. A folder or a reply cannot be.
        if facts.effects.accesses or Act.LISTS_FILES in facts.effects.acts:
            positions.append(self._last_unknown)
        return max(positions, default=-1)


def _imports(node: ast.stmt) -> bool:
    """Whether a statement may import something. Only then can the code of that be read, and it may do anything."""
    is_definition = isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)
    return not is_definition and any(isinstance(part, ast.Import | ast.ImportFrom) for part in ast.walk(node))


def _is_barrier(facts: Facts) -> bool:
    """Whether a statement changes a setting, reads the clock, runs a magic, or could not be read to its end."""
    effects = facts.effects
    if effects.settings or facts.changes_setting or facts.may_set or Act.RUNS_ALONE in effects.own_acts:
        return True
    return "get_ipython" in effects.reads or effects.is_incomplete or bool(effects.unread)


def _writes(facts: Facts) -> bool:
    effects = facts.effects
    if FILES in facts.side_effects or any(effects.given_files.values()):
        return True
    if ANYTHING in facts.side_effects and facts.side_effects[ANYTHING].cause is not Cause.UNKNOWN_LIBRARY:
        return True
    return any(access.writes or access.place is Place.PROGRAMS for access in effects.accesses)


def _only_reads(facts: Facts) -> bool:
    is_of_notebook = facts.carries is not None or not _OF_NOTEBOOK.isdisjoint(facts.effects.acts)
    return not (_writes(facts) or _is_barrier(facts) or is_of_notebook)


def _may_be_slow(facts: Facts) -> bool:
    if facts.is_slow or facts.effects.accesses:
        return True
    return facts.may_be_slow and (bool(facts.effects.called) or ANYTHING in facts.side_effects)


def _has_loop(node: ast.expr) -> bool:
    """Whether an expression has a loop, which can use all nodes at its turn."""
    return any(
        isinstance(part, Comprehension) or getattr(part, "attr", "") in METHODS or getattr(part, "id", "") == "map"
        for part in ast.walk(node)
    )


def _data_among(objects: set[Object]) -> set[Object]:
    return {each for each in objects if Trait.CONSTANT not in each.traits}
