"""Finds out whether a cell only passes a variable to its steps. A reference can then take the place of the value."""

from __future__ import annotations

import ast
from collections.abc import Iterator

from mpreg_lab.cells.reading.trees import all_names

from .rewriting import call_place
from .syntax import Line
from .translation import Cell


def is_only_passed(cell: Cell, name: str, *, is_list: bool) -> bool:
    """Return whether nothing in the notebook reads a variable, and no line changes it.

    Args:
        is_list: Whether it will be a list of references, over which a fan-out can loop.
    """
    flow = cell.flow
    if flow.rules.here or any(name in all_names(each.node) for each in flow.here):
        return False
    if any(name in each.inputs or name in each.late for each in flow.here):
        return False
    if any(name in each.late or name in each.changed or name in each.wholes for each in flow.steps):
        return False
    in_options = {used for each in flow.steps for _, option in each.written.options for used in all_names(option)}
    lines = [*cell.lines.values(), *filter(None, [cell.returned])]
    return all(_passes(line, name, in_options, is_list=is_list) for line in lines)


def _passes(line: Line, name: str, in_options: set[str], *, is_list: bool) -> bool:
    value = line.statement.value
    call = getattr(*call_place(line.statement))
    names = {name}
    passed: list[ast.expr] = []
    if isinstance(call, ast.Call) and not line.is_expression:
        for argument in (*call.args, *[keyword.value for keyword in call.keywords if keyword.arg]):
            passed += _items_of(argument)
            if is_list and isinstance(argument, ast.Starred) and ast.unparse(argument.value) == name:
                passed.append(argument.value)
    for loop in value.generators if is_list and line.is_group and isinstance(value, ast.ListComp) else ():
        if isinstance(loop.iter, ast.Name) and loop.iter.id == name and isinstance(loop.target, ast.Name):
            names.add(loop.target.id)
            passed += loop.iter, loop.target
    uses = [each for each in ast.walk(value) if isinstance(each, ast.Name) and each.id in names]
    return names.isdisjoint(in_options) and all(each in passed for each in uses)


def _items_of(argument: ast.expr) -> Iterator[ast.expr]:
    if isinstance(argument, ast.List | ast.Tuple):
        for item in argument.elts:
            yield from _items_of(item)
    else:
        yield argument
