"""Decides which statements of a cell wait for others whose results they do not use.

    rows = extract()
    insert(rows)          # needs `rows`
    total = revenue()     # waits, because line 2 may write a database

A statement waits for those in its `| after(...)`, for checks and clocks above it, and as `shared_places.py` says.
"""

from __future__ import annotations

import ast
import builtins
from collections.abc import Callable, Iterable, Iterator, Sequence

from mpreg_lab.cells.reading import conventions
from mpreg_lab.cells.reading.library_calls import FILE_ACTS, Act
from mpreg_lab.cells.reading.objects import Place
from mpreg_lab.cells.reading.scopes import free_names
from mpreg_lab.types import StepName

from .flow import Flow, Statement
from .shared_places import Footprint, has_ordered_calls, wait_between
from .syntax import Wait


def order(flow: Flow) -> None:
    """Fill in the `waits` of all statements."""
    _follow_checks(flow)
    _follow_stated(flow)
    _follow_places(flow)


def _follow_checks(flow: Flow) -> None:
    gate: dict[Statement, Wait] = {}
    checks: list[Statement] = []
    # One reading of the clock is a date. Several measure the lines between them.
    alone = [each for each in flow.steps if Act.RUNS_ALONE in each.effects.own_acts]
    for position, each in enumerate(flow.steps):
        acts, line = each.effects.acts, each.node.lineno
        each.waits |= gate
        if each in alone and (len(alone) > 1 or isinstance(each.node, ast.With)):
            wait = Wait(f"line {line} reads the clock or changes a setting, so it runs alone")
            each.waits |= dict.fromkeys(flow.steps[:position], wait)
            gate = {each: wait}
        elif Act.ASSERTS in each.effects.own_acts:
            gate = {each: Wait(f"line {line} is a check")}
        writes = Act.WRITES_FILE in acts or any(access.writes for access in each.effects.accesses)
        if Act.WRITES_FILE in acts and flow.rules.has_only_steps and checks:
            flow.doubts.append(
                f"line {line} writes a file, even if the check in line {checks[-1].node.lineno} fails. To "
                "write only after the check, use assert, or add --assign"
            )
        elif writes and checks:
            sources = sources_of(each)
            each.waits |= {
                check: Wait(f"line {check.node.lineno} is a check") for check in checks if check not in sources
            }
        elif Act.ASSERTS in acts and not writes and isinstance(each.node, ast.Expr):
            checks.append(each)  # As `validate(table)`, it is there to keep bad data from being saved.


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


def _follow_places(flow: Flow) -> None:
    users = [Footprint(each) for each in flow.steps if each.effects.accesses or each.effects.acts & FILE_ACTS]
    writers: list[Footprint] = []
    for position, user in enumerate(users):
        each = user.statement
        writes = Act.WRITES_FILE in each.effects.acts or any(access.writes for access in user.accesses)
        if each.stated != ():
            others = users[:position] if writes else writers
            found = {other.statement: wait for other in others if (wait := wait_between(other, user))}
            sources = sources_of(each) if found else set()
            # An item usually has its own file or URL, but a query sees the rows of all items.
            queries = any(access.place is Place.DATABASE for access in user.accesses)
            ended = sources_of(each, by_item=False) if found and queries else sources
            for other, wait in found.items():
                is_implied = other in (ended if wait.outdates else sources)
                if not is_implied and not (other in each.waits and each.waits[other].outdates):
                    each.waits[other] = wait
            each.is_ordered |= bool(found)
            each.is_block |= not each.written.is_fan_out and has_ordered_calls(each)
        if writes:
            writers.append(user)


def sources_of(statement: Statement, *, by_item: bool = True) -> set[Statement]:
    """Return the statements whose whole results a statement needs, directly or not.

    Args:
        by_item: Whether a fan-out counts for another one, although each item may need only one of its steps.
    """
    found: set[Statement] = set()
    todo = [] if _is_side_by_side(statement) else [statement]
    for each in todo:
        # `parts[0]` needs only one step of a fan-out.
        partly = {getattr(node.value, "id", "") for node in ast.walk(each.node) if isinstance(node, ast.Subscript)}
        versions = list(filter(None, each.inputs.values()))
        if each is statement:
            needed = _inputs_of_each_access(each)
            versions = [one for one in versions if one.name in needed]
            if not by_item:
                partly |= _names_in(_loops_of(each))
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
        names = _names_in([node, *loops])
        if node in in_loops or any(map(statement.inputs.get, names)):
            needed &= names
    return needed


def _names_in(parts: Iterable[ast.AST]) -> set[str]:
    return {node.id for part in parts for node in ast.walk(part) if isinstance(node, ast.Name)}


def _is_side_by_side(statement: Statement) -> bool:
    """Whether a statement is like `a, b = f(), g()`, whose calls are independent steps."""
    match statement.node:
        case ast.Assign(targets=[ast.Tuple() | ast.List()], value=ast.Tuple() | ast.List()):
            return not statement.is_block
    return False


def _loops_of(statement: Statement) -> Sequence[ast.comprehension]:
    return getattr(getattr(statement.node, "value", None), "generators", ())


def waits_of(
    group: Sequence[Statement], steps_of: Callable[[Statement], Sequence[StepName]]
) -> tuple[list[StepName], tuple[Wait, ...]]:
    """Return the steps and fan-outs that some joined statements wait for, and why."""
    waits = [(other, each.waits[other]) for each in group for other in _direct_waits(each) if other not in group]
    after = sorted({step for other, _ in waits for step in steps_of(other)})
    return after, tuple(dict.fromkeys(wait for _, wait in waits))


def _direct_waits(statement: Statement) -> list[Statement]:
    """Return the statements that one waits for, except those that others among them wait for in the same way."""
    implied: set[Statement] = set()
    outdating: set[Statement] = set()
    found = []
    for other in sorted(statement.waits, key=lambda each: -each.position):
        if other in (outdating if statement.waits[other].outdates else implied):
            continue
        found.append(other)
        if not other.written.is_fan_out:  # That can be empty, and then waits for nothing.
            implied.update(other.waits)
            if statement.waits[other].outdates:
                outdating.update(each for each, wait in other.waits.items() if wait.outdates)
    return found[::-1]


def lists_late(statement: Statement) -> bool:
    """Whether the items of a fan-out are only right after its wait, as in `[load(id) for id in new_ids()]`."""
    return any(too_early(statement, _loops_of(statement)))


def too_early(statement: Statement, parts: Iterable[ast.AST]) -> Iterator[ast.AST]:
    """Yield the calls in parts of a statement that must wait, but that the notation would make before the run."""
    for node in (node for part in parts for node in ast.walk(part)) if statement.is_ordered else ():
        is_unknown = bool(statement.stated) and isinstance(node, ast.Call) and not _is_harmless(node)
        if is_unknown or node in statement.effects.outside:
            names = [name.id for name in free_names(node)]
            if not any(map(statement.inputs.get, names)):
                yield node


def _is_harmless(call: ast.Call) -> bool:
    if isinstance(call.func, ast.Attribute):
        return call.func.attr in ("items", "keys", "values") or bool(conventions.makes_table(call.func.attr))
    return hasattr(builtins, getattr(call.func, "id", ""))
