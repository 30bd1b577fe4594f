"""Finds the loops whose lines IPython shows the values of, as with `ast_node_interactivity = "all"`.

It compiles such a loop as the interactive prompt does. The code that runs on nodes would show nothing.
"""

from __future__ import annotations

import ast
from collections.abc import Iterator

from mpreg_lab.parallel_loops.reasons import Cause, Reason


def lines_with_values(cell: ast.Module, interactivity: str) -> list[int]:
    """Return the lines whose values IPython may show even inside a loop."""
    statements = {"all": cell.body, "last": cell.body[-1:]}.get(interactivity, [])
    return [line for statement in statements for line in _lines_in(statement)]


def reason_for(loop: ast.For, lines: list[int]) -> Reason | None:
    """Return why a loop stays in order if it has one of these lines."""
    for line in lines:
        if loop.lineno <= line <= (loop.body[-1].end_lineno or loop.lineno):
            return Reason(
                line, "may have a value to show under the current setting of ast_node_interactivity", Cause.SHOWN
            )
    return None


def _lines_in(node: ast.AST) -> Iterator[int]:
    match node:
        case ast.Expr(ast.Call(ast.Name("print" | "display")) | ast.Call(ast.Attribute(_, "append" | "extend"), [_])):
            pass  # Their value is None.
        case ast.Expr():
            yield node.lineno
        case ast.FunctionDef() | ast.AsyncFunctionDef() | ast.ClassDef() | ast.expr():
            pass
        case _:
            for child in ast.iter_child_nodes(node):
                yield from _lines_in(child)
