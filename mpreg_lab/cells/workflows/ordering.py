"""Decides which statements of a cell wait for others whose results they do not use.

    rows = extract()
    insert(rows)          # needs `rows`
    total = revenue()     # waits, because line 2 may write a database

A statement waits for those in its `| after(...)`, for checks and clocks above it, and as `shared_places.py` says.
One that may destroy data waits for all lines above it.
"""

from __future__ import annotations

import ast
import builtins
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import cache, partial

from mpreg_lab.cells.reading.library_calls import FILE_ACTS, Act
from mpreg_lab.cells.reading.objects import defines
from mpreg_lab.cells.reading.trees import all_names
from mpreg_lab.effects import Effect
from mpreg_lab.libraries import conventions
from mpreg_lab.types import StepName

from .destruction import Destruction
from .flow import Flow, Statement
from .rewriting import call_place, kind_of_option
from .shared_places import (
    Footprint,
    are_peers,
    has_ordered_calls,
    may_outdate,
    sees_all_items,
    wait_between,
    wait_between_posts,
    writes_included_file,
    written_paths,
)
from .syntax import Wait


def order(flow: Flow) -> None:
    """Fill in the `waits` of all statements."""
    _follow_gates(flow)
    _follow_stated(flow)
    _follow_threads(flow)
    _follow_places(flow)
    _follow_checks(flow)
    _follow_seed(flow)


def _follow_gates(flow: Flow) -> None:
    """Let all statements wait for an `assert` or `raise` in the cell, and for a reading of the clock."""
    gate: dict[Statement, Wait] = {}
    # One reading of the clock is a date. Several measure the lines between them.
    alone = [each for each in flow.steps if Act.RUNS_ALONE in each.effects.own_acts]
    for position, each in enumerate(flow.steps):
        line = each.node.lineno
        each.waits |= gate
        if each in alone and (len(alone) > 1 or isinstance(each.node, ast.With)):
            wait = Wait(f"line {line} reads the clock or changes a setting, so it runs alone")
            each.waits |= dict.fromkeys(flow.steps[:position], wait)
            gate = {each: wait}
        elif Act.ASSERTS in each.effects.own_acts:
            gate = {each: Wait(f"line {line} is a check")}


def _follow_stated(flow: Flow) -> None:
    for stated in flow.rules.stated:
        covered = [each for each in flow.steps if stated.covers(each.node)]
        above = flow.steps[: flow.steps.index(covered[0])] if covered else []
        for each in covered:
            each.stated = tuple([name.id for name in stated.names])
            for name in each.stated:
                # A name without a step was assigned in the notebook, before the run.
                versions = [other.outputs[name] for other in above if name in other.outputs]
                for version in versions[-1].candidates() if versions else ():
                    each.waits[version.maker] = Wait(f"it has after({name})", outdates=True)
                    each.is_ordered = True


def _follow_threads(flow: Flow) -> None:
    """Keep the order of the statements that change or use something which threads share."""
    if not flow.rules.on_threads:
        return
    is_seeded = any(Act.SEEDS in each.effects.acts for each in flow.steps)
    drawing: Statement | None = None
    changers: dict[str, Statement] = {}
    readers: dict[str, list[Statement]] = {}
    changing = {name for each in flow.steps for name in each.changed_on_threads}
    if flow.rules.are_independent:  # A counter or a list of results is no reason to wait then.
        changing = {name for name in changing if defines(type(flow.namespace.get(name)), "fit")}
    for each in [each for each in flow.steps if each.stated != ()]:
        awaited: dict[Statement, str] = {}
        has_own_seed = any(kind_of_option(*option) == "seed" for option in each.written.options)
        if is_seeded and each.effects.acts & {Act.SEEDS, Act.DRAWS} and not has_own_seed:
            awaited |= {drawing: "the random generator"} if drawing else {}
            drawing = each
        for name in sorted(changing & each.late):
            awaited |= {changers[name]: repr(name)} if name in changers else {}
            if name in each.changed_on_threads:
                awaited |= dict.fromkeys(readers.pop(name, ()), repr(name))
                changers[name] = each
            else:
                readers.setdefault(name, []).append(each)
        for other, shared in awaited.items():
            each.waits.setdefault(other, Wait(f"line {other.node.lineno} uses {shared} too"))


def _follow_seed(flow: Flow) -> None:
    """Let the other lines on threads keep clear of a seed and its draws. A thread takes any draw for its own."""
    if not flow.rules.on_threads or not any(Act.SEEDS in each.effects.own_acts for each in flow.steps):
        return
    drawing = [each for each in flow.steps if each.effects.acts & {Act.SEEDS, Act.DRAWS}]
    first, last = flow.steps.index(drawing[0]), flow.steps.index(drawing[-1])
    earlier = _Earlier()
    for position, each in enumerate(flow.steps):
        if each.stated != () and (position == first or position > last):
            had_waits = bool(each.waits)
            if position == first:
                _add_waits(each, flow.steps[:first], earlier, "shares the random generator that this line seeds")
            else:
                _add_waits(each, drawing[-1:], earlier, "uses the random generator")
            each.only_call_waits |= bool(each.waits) and not had_waits
        earlier.add(each)


def _follow_places(flow: Flow) -> None:
    """Add the waits for shared places, and drop all waits that follow from others."""
    users: dict[Statement, Footprint] = {}
    writers: dict[Statement, Footprint] = {}
    earlier = _Earlier()
    written = {path for each in flow.here for path in written_paths(each.effects)}
    for each in flow.steps:
        user = Footprint(each, written) if each.effects.accesses or each.effects.acts & FILE_ACTS else None
        written |= written_paths(each.effects)
        writes = Act.WRITES_FILE in each.effects.acts or (user is not None and user.writes_place)
        if user is None or each.stated == ():
            _choose_waits(each, None, {}, earlier)
        else:
            _choose_waits(each, user, users if writes else writers, earlier)
            each.is_block |= not each.written.is_fan_out and has_ordered_calls(each)
        if user is not None:
            users[each] = user
            if writes:
                writers[each] = user


def _follow_checks(flow: Flow) -> None:
    """Let a statement that writes wait for the checks above it, and one that destroys data for all lines above it."""
    checks: list[Statement] = []
    earlier = _Earlier()
    footprint = cache(Footprint)
    written: set[str] = set()
    for position, each in enumerate(flow.steps):
        each.is_block |= _writes_beside_check(each)
        if checks and _writes(footprint(each)):
            others = [other for other in checks if not _are_peers(footprint(other), footprint(each))]
            _wait_for_checks(each, others, earlier, flow)
        destruction = Destruction(each, flow, written)
        if (position or _is_side_by_side(each)) and (words := destruction.of_rows() or destruction.of_files()):
            each.is_block |= _is_side_by_side(each)
            if each.stated != ():
                _wait_for_all(each, flow.steps[:position], earlier, words)
        written |= {change.address for change in each.effects.file_changes if change.effect is Effect.REPLACED}
        earlier.add(each)
        if each.effects.checks or _is_bare_check(each):
            checks.append(each)


def _writes_beside_check(statement: Statement) -> bool:
    """Whether a line is like `a, b = check(), publish()`. Calls that each check and write are peers."""
    effects = statement.effects
    if not (effects.checking and effects.writing and _is_side_by_side(statement)):
        return False
    has_check = False
    for item in statement.node.value.elts:  # type: ignore[attr-defined]  # It assigns a tuple or a list.
        calls = set(ast.walk(item))
        writes = not calls.isdisjoint(effects.writing)
        if writes and has_check:
            return True
        has_check |= not writes and not calls.isdisjoint(effects.checking)
    return False


def _writes(user: Footprint) -> bool:
    return user.writes_place or Act.WRITES_FILE in user.effects.acts


def _are_peers(check: Footprint, writer: Footprint) -> bool:
    """Whether a check is only a part of a write like the later one, as in `export(north)` and `export(south)`."""
    is_in_function = bool(check.effects.called) and isinstance(check.statement.node, ast.Assign | ast.Expr)
    return is_in_function and _writes(check) and are_peers(check, writer)


def _wait_for_checks(statement: Statement, checks: Sequence[Statement], earlier: _Earlier, flow: Flow) -> None:
    sources = sources_of(statement, by_item=False) if checks else set()
    checks = [each for each in checks if each not in sources]
    if not checks:
        return
    had_waits = bool(statement.waits)
    _add_waits(statement, checks, earlier, "is a check")
    if _writes_in_arguments(statement):
        statement.is_ordered = True
    elif not had_waits:
        statement.only_call_waits = not _has_key_of_block(statement, checks, flow)


def _wait_for_all(statement: Statement, above: Sequence[Statement], earlier: _Earlier, words: str) -> None:
    """Add the waits of a statement that destroys data. They keep the form of its line, and thus its cache key."""
    sources, had_waits = sources_of(statement, by_item=False), bool(statement.waits)
    others = [each for each in above if each not in sources]
    _add_waits(statement, others, earlier, f"must succeed before this line may {words}")
    if above and _writes_in_arguments(statement):
        statement.is_ordered = True
    elif statement.waits and not had_waits:
        statement.only_call_waits = True


def _add_waits(statement: Statement, others: Sequence[Statement], earlier: _Earlier, reason: str) -> None:
    """Add a wait for each of some statements whose end does not follow from other waits."""
    ended = 0
    for other in (*statement.waits, *_direct_sources(statement)):
        ended |= earlier.ended[other]
    added = {}
    for other in reversed(others):
        if not ended >> other.position & 1:
            added[other] = Wait(f"line {other.node.lineno} {reason}")
            ended |= earlier.ended[other]
    statement.waits |= dict(reversed(added.items()))


def _writes_in_arguments(statement: Statement) -> bool:
    """Whether a line has a write that the notation would make before the run, as in `size = len(export(old))`."""
    if not isinstance(statement.node, ast.Assign | ast.Expr):
        return False
    inner = statement.effects.writing - {getattr(*call_place(statement.node))}
    return not all(map(statement.uses_result, inner))


def _has_key_of_block(statement: Statement, checks: Sequence[Statement], flow: Flow) -> bool:
    """Whether caches have the result of a line as that of a step which evaluates its own arguments.

    That is so below a bare call such as `validate(table)`. The other form of the line has another cache key.
    """
    effects = statement.effects
    if Act.WRITES_FILE in effects.acts:
        if flow.has_single_assignments:
            return False
    elif not any(access.writes for access in effects.accesses):
        return False
    return any(map(_is_bare_check, checks))


def _is_bare_check(statement: Statement) -> bool:
    """Whether a line is like `validate(table)`. For its cache keys, it counts even if it handles its errors."""
    effects = statement.effects
    return isinstance(statement.node, ast.Expr) and Act.ASSERTS in effects.acts and not effects.writing


class _Earlier:
    """What is certain about the statements so far. Each number has a bit for the position of each statement in it.

    Attributes:
        ended: For each statement, itself and the statements that end before it.
        outdating: For each statement, itself and the statements whose run outdates it.
    """

    def __init__(self) -> None:
        self.ended: dict[Statement, int] = {}
        self.outdating: dict[Statement, int] = {}

    def add(self, statement: Statement) -> None:
        """Note a statement whose waits are complete."""
        ended = outdating = 1 << statement.position
        if not _may_be_empty(statement):
            for other in (*statement.waits, *_direct_sources(statement)):
                ended |= self.ended[other]
            for other, wait in statement.waits.items():
                outdating |= self.outdating[other] if wait.outdates else 0
        self.ended[statement], self.outdating[statement] = ended, outdating


def _may_be_empty(statement: Statement) -> bool:
    """Whether a statement can be a fan-out without steps, which waits for nothing."""
    match _loops_of(statement) if statement.written.is_fan_out else None:
        case None:
            return False
        case [ast.comprehension(iter=ast.List([first, *_]) | ast.Tuple([first, *_]), ifs=[])]:
            return isinstance(first, ast.Starred)
    return True


def _choose_waits(
    statement: Statement, user: Footprint | None, others: Mapping[Statement, Footprint], earlier: _Earlier
) -> None:
    """Give a statement the fewest waits that keep its order, and that outdate its cached result."""
    given, statement.waits = statement.waits, {}
    sources = cache(partial(sources_of, statement))
    ended = outdating = 0
    for other in sorted({*given, *others}, key=lambda each: -each.position):
        bit = 1 << other.position
        wait = given.get(other)
        if user is not None and other in others and not (wait and wait.outdates):
            is_settled = outdating & bit or (ended & bit and not may_outdate(others[other], user))
            if is_settled and statement.is_ordered:
                continue
            found = wait_between(others[other], user)
            statement.is_ordered |= found is not None
            if found is None and ended & bit:
                found = wait_between_posts(others[other], user)
            if found is not None and other not in sources(by_item=not sees_all_items(others[other], user)):
                wait = found
            elif found is not None and not other.written.is_fan_out and writes_included_file(others[other], user):
                wait = found  # The result of the writer keeps the order, but need not change with its file.
        if wait is not None and not (outdating if wait.outdates else ended) & bit:
            statement.waits[other] = wait
            ended |= earlier.ended[other]
            outdating |= earlier.outdating[other] if wait.outdates else 0
    statement.waits = dict(reversed(statement.waits.items()))
    earlier.add(statement)


def _direct_sources(statement: Statement) -> set[Statement]:
    """Return the statements that have ended when the steps of one have, because it uses their results."""
    makers = {version.maker for version in statement.inputs.values() if version}
    if statement.written.is_fan_out or _is_side_by_side(statement):
        return set()
    return {maker for maker in makers if not maker.written.is_fan_out and not _is_side_by_side(maker)}


def sources_of(statement: Statement, *, by_item: bool = True) -> set[Statement]:
    """Return the statements whose whole results a statement needs, directly or not.

    Args:
        by_item: Whether a fan-out counts for another one, although each item may need only one of its steps.
    """
    found: set[Statement] = set()
    todo = [] if _is_side_by_side(statement) else [statement]
    for each in todo:
        versions = list(filter(None, each.inputs.values()))
        # `parts[0]` needs only one step of a fan-out.
        nodes = ast.walk(each.node) if any(one.maker.written.is_fan_out for one in versions) else ()
        partly = {getattr(node.value, "id", "") for node in nodes if isinstance(node, ast.Subscript)}
        if each is statement:
            needed = _inputs_of_each_access(each)
            versions = [one for one in versions if one.name in needed]
            if not by_item:
                partly |= all_names(*_loops_of(each))
        makers = {one.maker for one in versions if not (one.name in partly and one.maker.written.is_fan_out)}
        makers = {maker for maker in makers if not _is_side_by_side(maker)}
        # A fan-out can be empty, and then needs nothing.
        todo += [maker for maker in makers - found if by_item or not maker.written.is_fan_out]
        found |= makers
    return found


def _inputs_of_each_access(statement: Statement) -> set[str]:
    """Return the inputs that each use of a place waits for. In `f(a, query(b))`, the step of the query needs no `a`."""
    needed = set(statement.inputs)
    if statement.is_block or not isinstance(statement.node, ast.Assign | ast.Expr):
        return needed
    loops = _loops_of(statement)
    in_loops = {node for loop in loops for node in ast.walk(loop)}
    for node in statement.effects.outside:
        names = all_names(node, *loops)
        if node in in_loops or any(map(statement.inputs.get, names)):
            needed &= names
    return needed


def _is_side_by_side(statement: Statement) -> bool:
    """Whether a statement is like `a, b = f(), g()`, whose calls are independent steps."""
    match statement.node:
        case ast.Assign(targets=[ast.Tuple() | ast.List()], value=ast.Tuple() | ast.List()):
            return not statement.is_block
    return False


def _loops_of(statement: Statement) -> Sequence[ast.comprehension]:
    return getattr(getattr(statement.node, "value", None), "generators", ())


def waits_of(
    group: Sequence[Statement], steps_of: Callable[[Statement], Sequence[StepName]], *, outdating: bool | None = None
) -> tuple[list[StepName], tuple[Wait, ...]]:
    """Return the steps and fan-outs that some joined statements wait for, and why.

    Args:
        outdating: Only the waits with this value of `outdates`. None: all.
    """
    waits = [(other, wait) for each in group for other, wait in each.waits.items() if other not in group]
    waits = [(other, wait) for other, wait in waits if outdating in (None, wait.outdates)]
    after = sorted({step for other, _ in waits for step in steps_of(other)})
    return after, tuple(dict.fromkeys(wait for _, wait in waits))


def lists_late(statement: Statement) -> bool:
    """Whether the items of a fan-out are only right after its wait, as in `[load(id) for id in new_ids()]`."""
    return any(too_early(statement, _loops_of(statement)))


def too_early(statement: Statement, parts: Iterable[ast.AST]) -> Iterator[ast.AST]:
    """Yield the calls in parts of a statement that must wait, but that the notation would make before the run."""
    is_late = statement.is_ordered and not statement.is_early
    for node in (node for part in parts for node in ast.walk(part)) if is_late else ():
        is_unknown = bool(statement.stated) and isinstance(node, ast.Call) and not _is_harmless(node)
        if (is_unknown or node in statement.effects.outside) and not statement.uses_result(node):
            yield node


def _is_harmless(call: ast.Call) -> bool:
    if isinstance(call.func, ast.Attribute):
        return call.func.attr in ("items", "keys", "values") or bool(conventions.makes_table(call.func.attr))
    return hasattr(builtins, getattr(call.func, "id", ""))
