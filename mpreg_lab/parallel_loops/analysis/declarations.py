"""Moves `global` out of the loops of a cell.

A rewritten loop has its body several times, and Python refuses a declaration that follows a use of its name.
"""

from __future__ import annotations

import ast
import symtable
from typing import Any

from mpreg_lab.cells.reading.scopes import Definition


def with_globals_first(statement: ast.stmt) -> ast.stmt:
    """Return a statement of a cell that begins with its declarations. The given one is changed."""
    kinds = set(map(type, ast.walk(statement)))
    if ast.Global not in kinds or kinds.isdisjoint((ast.For, ast.While)):
        return statement
    try:
        symtable.symtable(ast.unparse(statement), "<cell>", "exec")
    except SyntaxError as error:
        if "global" in error.msg:
            return statement  # Plain Python refuses it too.
    remover = _Remover()
    remover.visit(statement)
    if not remover.declarations:
        return statement
    # IPython compiles each statement by itself, so they must stay one.
    return ast.copy_location(ast.If(ast.Constant(True), [*remover.declarations, statement], []), statement)


class _Remover(ast.NodeTransformer):
    """Replaces the declarations outside of functions and classes with `pass`."""

    def __init__(self) -> None:
        self.declarations: list[ast.stmt] = []

    def visit(self, node: ast.AST) -> Any:
        if isinstance(node, ast.Global):
            self.declarations.append(node)
            return ast.copy_location(ast.Pass(), node)
        return node if isinstance(node, Definition | ast.ClassDef | ast.expr) else self.generic_visit(node)
