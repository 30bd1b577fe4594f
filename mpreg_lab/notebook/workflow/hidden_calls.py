"""Finds the statements of a cached cell whose step would lose the finished calls of the user's functions.

    for _ in range(100):                began = time.time()
        weights = epoch(weights)        model = fit(rows)
                                        print(began)

The cache keeps a step only as a whole, and not at all if it reads the clock. The notebook keeps each slow call.
"""

from __future__ import annotations

import ast
import builtins
from collections.abc import Iterator, Mapping, Sequence
from types import ModuleType
from typing import Any

from mpreg_lab.cells.reading.library_calls import Act
from mpreg_lab.cells.reading.scopes import Definition, assigned_names, free_names, root_of
from mpreg_lab.cells.reading.trees import Comprehension
from mpreg_lab.cells.workflows.flow import Statement
from mpreg_lab.parallel_loops.analysis.accesses import is_own_function, is_trivial
from mpreg_lab.parallel_loops.runtime.keeping.calls import function_in
from mpreg_lab.workflow.steps.attributes import look_up

from .reading import ReadCell

_BLOCKS = ast.For | ast.While | ast.If | ast.With | ast.Try | ast.TryStar | ast.Match


def lines_with_hidden_calls(read: ReadCell) -> list[int]:
    """Return the first lines of these statements. Those that only a step can run are left out."""
    translated = read.draft.translation()[1]
    fan_outs = {line.group for line in translated.lines.values() if line.is_group or line.items is not None}
    uses = translated.outcome.uses.statements
    left_out = fan_outs | {use.group for use in uses if use.needs_step}
    groups = [group for number, group in enumerate(translated.groups) if number not in left_out]
    assigned = {name for each in (*read.flow.here, *read.flow.steps) for name in assigned_names(each.node)}
    known = {name: value for name, value in {**read.cell.variables, **read.earlier}.items() if name not in assigned}
    hiding = [group for group in groups if _hides_calls(group, read, known)]
    return sorted(each.node.lineno for group in hiding for each in group)


def _hides_calls(group: Sequence[Statement], read: ReadCell, known: Mapping[str, Any]) -> bool:
    lines = {each.node.lineno for each in group}
    if not lines.isdisjoint(read.splitter.lines_with_stages - read.splitter.lines_with_work_in_rest):
        return False
    placements = read.cell.options.placements()
    names = [name.id for each in group for name in free_names(each.node)]
    if placements.places and placements.reached([known[name] for name in names if name in known]):
        return False
    calling = [each.node for each in group if each.effects.called]
    are_repeated = [is_repeated for node in calling for is_repeated in _own_calls(node, known, is_repeated=False)]
    if not are_repeated or any(are_repeated):
        return bool(are_repeated)
    has_several = len(are_repeated) > 1 and (len(calling) > 1 or isinstance(calling[0], _BLOCKS))
    return has_several or any(Act.RUNS_ALONE in each.effects.own_acts for each in group)


def _own_calls(node: ast.AST, known: Mapping[str, Any], *, is_repeated: bool) -> Iterator[bool]:
    """Yield for each call that may be a slow one of the user's functions whether it is in a loop."""
    if isinstance(node, Definition | ast.ClassDef):
        return
    if isinstance(node, ast.Call) and _may_be_own(node.func, known):
        yield is_repeated
    parts = list(ast.iter_child_nodes(node))
    items = getattr(node, "iter", None)
    if isinstance(node, Comprehension):
        first = node.generators[0]
        items = first.iter
        parts = [*(part for part in parts if part is not first), *ast.iter_child_nodes(first)]
    is_loop = isinstance(node, ast.For | ast.While | Comprehension)
    for part in parts:
        yield from _own_calls(part, known, is_repeated=is_repeated or (is_loop and part is not items))


def _may_be_own(called: ast.expr, known: Mapping[str, Any]) -> bool:
    root = root_of(called)
    if not isinstance(root, ast.Name):
        return False
    if root.id not in known:  # The cell makes it, so only its name is known.
        return not hasattr(builtins if called is root else list, ast.unparse(called).rpartition(".")[2])
    value = look_up(ast.unparse(called), known)
    if value is None:
        return not isinstance(known[root.id], ModuleType) and not hasattr(list, getattr(called, "attr", ""))
    function = function_in(value)
    return is_own_function(function) and not is_trivial(function)
