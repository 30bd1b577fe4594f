"""Finds the statements of a cached cell whose step would lose the finished calls of the user's functions.

    for _ in range(100):                began = time.time()
        weights = epoch(weights)        model = fit(rows)
                                        print(began)

The cache keeps a step only as a whole, and not at all if it reads the clock. The notebook keeps each slow call.
"""

from __future__ import annotations

import ast
import builtins
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Any

from mpreg_lab.cells.reading.library_calls import Act
from mpreg_lab.cells.reading.scopes import Definition, assigned_names, free_names
from mpreg_lab.cells.reading.survey import Surveyor
from mpreg_lab.cells.reading.trees import Comprehension, assignment, at
from mpreg_lab.cells.workflows.flow import Statement
from mpreg_lab.parallel_loops.analysis.accesses import is_own_function, is_trivial
from mpreg_lab.workflow.steps.blocks import VALUE

from .reading import ReadCell

_LOOPS = ast.For | ast.While | Comprehension
_BLOCKS = ast.If | ast.With | ast.Try | ast.TryStar | ast.Match


def lines_with_hidden_calls(read: ReadCell) -> list[int]:
    """Return the first lines of these statements. Those that only a step can run are left out."""
    translated = read.draft.translation()[1]
    fan_outs = {line.group for line in translated.lines.values() if line.is_group or line.items is not None}
    uses = translated.outcome.uses.statements
    left_out = fan_outs | {use.group for use in uses if use.needs_step}
    groups = [group for number, group in enumerate(translated.groups) if number not in left_out]
    groups = [group for group in groups if _can_stay(group, read)]
    candidates = [group for group in groups if _may_hide_calls(group)]
    calls = _slow_calls(read, {each for group in candidates for each in group}) if candidates else {}
    hiding = [group for group in candidates if _hides_calls(group, calls)]
    # Several of these gain more as steps that run side by side.
    if len(training := [group for group in groups if _calls_chain(group, read.cell.variables)]) == 1:
        hiding += training
    return sorted({each.node.lineno for group in hiding for each in group})


def _calls_chain(group: Sequence[Statement], variables: Mapping[str, Any]) -> bool:
    """Whether some statements call a function with a loop such as `for _ in epochs: weights = epoch(weights)`."""
    functions = [code.node for each in group for code in each.effects.called if code.node is not None]
    loops = [node for function in functions for node in ast.walk(function) if isinstance(node, ast.For | ast.While)]
    for node in (node for loop in loops for node in ast.walk(loop)):
        match node:
            case ast.Assign(value=ast.Call(ast.Name(name)) as call):
                is_carried = any(each.id in assigned_names(node) for each in free_names(call))
                if is_carried and is_own_function(variables.get(name)) and not is_trivial(variables[name]):
                    return True
    return False


def _can_stay(group: Sequence[Statement], read: ReadCell) -> bool:
    """Whether some statements call functions of the user, and the notebook could make these calls."""
    lines = {each.node.lineno for each in group}
    has_only_stages = not lines.isdisjoint(read.splitter.lines_with_stages - read.splitter.lines_with_work_in_rest)
    if has_only_stages or not any(each.effects.called for each in group):
        return False
    placements, variables = read.cell.options.placements(), read.cell.variables
    values = [variables[name.id] for each in group for name in free_names(each.node) if name.id in variables]
    return not (placements.places and placements.reached(values))


def _may_hide_calls(group: Sequence[Statement]) -> bool:
    has_loop = any(isinstance(node, _LOOPS) for each in group for node in ast.walk(each.node))
    return has_loop or len(group) > 1 or isinstance(group[0].node, _BLOCKS) or _reads_clock(group)


def _slow_calls(read: ReadCell, wanted: Collection[Statement]) -> dict[Statement, list[bool]]:
    """Return for each call of the user's functions that may be slow whether it is in a loop.

    A loop of brief calls stays a step. The notebook would keep nothing of it.
    """
    surveyor = Surveyor({**read.cell.variables, **read.earlier}, may_be_cached=False)

    def may_be_slow(call: ast.Call) -> bool:
        facts = surveyor.peek(assignment(VALUE, call))
        return bool(facts.effects.called) and (facts.is_slow or facts.may_be_slow)

    found = {}
    for statement in sorted((*read.flow.here, *read.flow.steps), key=lambda each: each.position):
        surveyor.survey(statement.node)  # First, because the calls can use what it assigns.
        if statement in wanted:
            calls = _calls_in(statement.node, is_repeated=False)
            found[statement] = [is_repeated for call, is_repeated in calls if may_be_slow(call)]
    surveyor.release()
    return found


def _hides_calls(group: Sequence[Statement], calls: Mapping[Statement, Sequence[bool]]) -> bool:
    are_repeated = [is_repeated for each in group for is_repeated in calls[each]]
    return len(are_repeated) > 1 or any(are_repeated) or (bool(are_repeated) and _reads_clock(group))


def _reads_clock(group: Sequence[Statement]) -> bool:
    return any(Act.RUNS_ALONE in each.effects.own_acts for each in group)


def _calls_in(node: ast.AST, *, is_repeated: bool) -> Iterator[tuple[ast.Call, bool]]:
    """Yield the calls of other than built-in functions, each with whether it is in a loop."""
    if isinstance(node, Definition | ast.ClassDef):
        return
    if isinstance(node, ast.Call) and not hasattr(builtins, getattr(node.func, "id", "")):
        # Without the calls in its arguments, so that `out.append(f(x))` counts once.
        arguments: list[ast.expr] = [
            each if isinstance(each, ast.Name) else at(each, ast.Constant(0)) for each in node.args
        ]
        keywords = [each for each in node.keywords if isinstance(each.value, ast.Name | ast.Constant)]
        yield at(node, ast.Call(node.func, arguments, keywords)), is_repeated
    parts = list(ast.iter_child_nodes(node))
    items = getattr(node, "iter", None)
    if isinstance(node, Comprehension):
        first = node.generators[0]
        items = first.iter
        parts = [*(part for part in parts if part is not first), *ast.iter_child_nodes(first)]
    is_loop = isinstance(node, _LOOPS)
    for part in parts:
        yield from _calls_in(part, is_repeated=is_repeated or (is_loop and part is not items))
