"""Reads `| after(a, b)`. Unlike other options, it belongs to a whole statement, whichever steps that becomes."""

from __future__ import annotations

import ast
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from mpreg_lab.cells.reading.scopes import Definition, assigned_names
from mpreg_lab.cells.reading.trees import copied_tree
from mpreg_lab.workflow.plan import did_you_mean

from .syntax import Source


class Stated(NamedTuple):
    """The option `after` of a statement, with the first and the last position of that statement."""

    start: tuple[int, int]
    end: tuple[int, int]
    names: tuple[ast.Name, ...]

    def covers(self, node: ast.stmt) -> bool:
        """Whether a statement is that one, or was made of a part of it."""
        return self.start <= (node.lineno, node.col_offset) < self.end


def without_after(
    source: Source, statements: Sequence[ast.stmt], namespace: Mapping[str, object]
) -> list[tuple[ast.stmt, Stated | None]]:
    """Return each statement without the option, and the option if it has it.

    Raises:
        NotationError: If an argument is not a name that the cell assigns.
    """
    if "after" not in source.text or callable(namespace.get("after")) or any(map(_defines_after, statements)):
        return [(statement, None) for statement in statements]
    assigned = dict.fromkeys(name for statement in statements for name in assigned_names(statement))
    found: list[tuple[ast.stmt, Stated | None]] = []
    for statement in statements:
        bare, stated = statement, None
        while option := _option_in(bare):
            operation, call = option
            if "after" in assigned and not all(getattr(each, "id", "") in assigned for each in call.args):
                break  # The variable can have a function.
            names = (*_names(source, call, assigned), *(stated.names if stated else ()))
            end = statement.end_lineno or 0, statement.end_col_offset or 0
            stated = Stated((statement.lineno, statement.col_offset), end, names)
            bare = copied_tree(bare, {operation: operation.left})
        found.append((bare, stated))
    return found


def _defines_after(statement: ast.stmt) -> bool:
    is_definition = isinstance(statement, Definition | ast.ClassDef | ast.Import | ast.ImportFrom)
    is_lambda = isinstance(getattr(statement, "value", None), ast.Lambda)
    return (is_definition or is_lambda) and "after" in assigned_names(statement)


def _option_in(statement: ast.stmt) -> tuple[ast.BinOp, ast.Call] | None:
    todo: list[ast.AST] = [statement]
    for node in todo:
        match node:
            case ast.BinOp(op=ast.BitOr(), right=ast.Call(ast.Name("after")) as call):
                return node, call
        if not isinstance(node, Definition | ast.ClassDef):
            todo += ast.iter_child_nodes(node)
    return None


def _names(source: Source, call: ast.Call, assigned: Mapping[str, None]) -> list[ast.Name]:
    names = []
    for each in (*call.args, *(keyword.value for keyword in call.keywords)):
        if not isinstance(each, ast.Name) or each not in call.args:
            raise source.error(each, "after takes the names of steps or whole fan-outs, without quotes: after(a, b)")
        if each.id not in assigned:
            hint = did_you_mean(each.id, assigned, "Its names: ")
            raise source.error(each, f"after: {each.id!r} is no step of this cell. {hint}")
        names.append(each)
    return names


def refuse_later_names(source: Source, statements: Sequence[ast.stmt], stated: Sequence[Stated]) -> None:
    """Refuse a name in `after` that no earlier statement assigns."""
    assigned: set[str] = set()
    for statement in statements if stated else ():
        for name in (name for each in stated if each.covers(statement) for name in each.names):
            if name.id not in assigned:
                message = f"this line cannot wait for {name.id!r}, which is only assigned after it has run"
                raise source.error(name, f"{message}. Remove the circle, or move the line below that of {name.id!r}")
        assigned.update(assigned_names(statement))
