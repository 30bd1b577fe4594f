"""Prepares the loops of a statement so that each combination of their variables is one item, wherever it runs.

    [score(C, g) for C in Cs for g in gs]   becomes   [score(C, g) for C, g in [(C, g) for C in Cs for g in gs]]

Each item then has a row in the table and the heat map, and a rerun can continue at any of them. The two forms are
equal if listing the combinations runs no code of the user, and the loop does not change their sources.
"""

from __future__ import annotations

import ast
import math
from collections.abc import Collection, Mapping, Sequence
from typing import Any

from mpreg_lab.cells.reading.scopes import free_names
from mpreg_lab.cells.reading.trees import at, copied_tree, has_only_names, load, target_of
from mpreg_lab.cells.workflows.rewriting import has_work
from mpreg_lab.parallel_loops.analysis.liveness import bound_by
from mpreg_lab.parallel_loops.analysis.rewriting import levels_of
from mpreg_lab.parallel_loops.runtime.reading.items import expected_length, repeatable
from mpreg_lab.parallel_loops.runtime.reporting.logbook import MOST_ENTRIES
from mpreg_lab.parallel_loops.worker.places import is_constant

_Collecting = ast.ListComp | ast.DictComp


def with_flat_loops(statement: ast.stmt, changed: Collection[str], variables: Mapping[str, Any]) -> ast.stmt:
    """Return a statement that is about to run, given the variables that it may assign or change."""
    if isinstance(statement, ast.For):
        return _flat_statement(statement, changed, variables) or statement
    if not isinstance(statement, ast.Assign | ast.Expr):
        return statement
    # Its variable is assigned after the loop.
    changed = {*changed} - bound_by(statement) | bound_by(statement.value)
    replaced: dict[ast.AST, ast.AST] = {}
    todo: list[ast.AST] = [statement.value]
    for node in todo:
        if isinstance(node, _Collecting) and (flat := _flat_comprehension(node, changed, variables)) is not None:
            replaced[node] = flat
        elif isinstance(node, ast.Call):
            todo += node.args
    return copied_tree(statement, replaced) if replaced else statement


def _flat_comprehension(node: _Collecting, changed: Collection[str], variables: Mapping[str, Any]) -> ast.expr | None:
    levels = node.generators
    item = node.value if isinstance(node, ast.DictComp) else node.elt
    if len(levels) == 1 and not levels[0].ifs:
        return None
    if not has_work(item) or (flat := _combinations(levels, changed, variables)) is None:
        return None
    made = copied_tree(node)
    made.generators = [flat]
    return ast.fix_missing_locations(made)


def _flat_statement(loop: ast.For, changed: Collection[str], variables: Mapping[str, Any]) -> ast.For | None:
    levels = levels_of(loop)
    if len(levels) == 1 or loop.orelse or not any(map(has_work, levels[-1].body)):
        return None
    assigned = {name for statement in levels[-1].body for name in bound_by(statement)}
    if any(not assigned.isdisjoint(bound_by(level.target)) for level in levels):
        return None  # Python would keep an outer variable as the body has left it.
    flat = _combinations([ast.comprehension(level.target, level.iter, [], 0) for level in levels], changed, variables)
    if flat is None:
        return None
    made: ast.For = at(loop, ast.For(flat.target, flat.iter, copied_tree(levels[-1].body), []))
    return ast.fix_missing_locations(made)


def _combinations(
    levels: Sequence[ast.comprehension], changed: Collection[str], variables: Mapping[str, Any]
) -> ast.comprehension | None:
    """Return one level with the items of several. None: it might have others, or would have too many for a table."""
    names = [node.id for level in levels for node in _names_in(level.target)]
    tests = [test for level in levels for test in level.ifs]
    used = {name.id for part in (*(level.iter for level in levels), *tests) for name in free_names(part)}
    if len({*names}) < len(names) or not used.isdisjoint({*changed} - {*names}):
        return None
    if any(level.is_async or not has_only_names(level.target) for level in levels):
        return None
    if any(repeatable(part, variables) is not part for part in (*(level.iter for level in levels), *tests)):
        return None
    if not all(name.id in names or is_constant(variables.get(name.id)) for test in tests for name in free_names(test)):
        return None  # A call could change what a later condition reads.
    lengths = [expected_length(level.iter, variables, names) or 0 for level in levels]
    if not 0 < math.prod(lengths) <= MOST_ENTRIES:  # After an empty level, Python has assigned the outer variables.
        return None
    item = ast.Tuple(list(map(load, names)), ast.Load()) if len(names) > 1 else load(names[0])
    items = at(levels[0].iter, ast.ListComp(item, copied_tree(list(levels))))
    return ast.comprehension(target_of(names), items, [], 0)


def _names_in(target: ast.expr) -> list[ast.Name]:
    found = [node for node in ast.walk(target) if isinstance(node, ast.Name)]
    return sorted(found, key=lambda name: (name.lineno, name.col_offset))
