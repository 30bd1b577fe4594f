"""Finds the checks whose exceptions a `try` around them handles, so that they cannot end a cell."""

from __future__ import annotations

import ast
from collections.abc import Iterator

_RUNS_LATER = (ast.FunctionDef, ast.AsyncFunctionDef, ast.Lambda, ast.GeneratorExp)


def handled_by(statement: ast.Try | ast.TryStar) -> Iterator[ast.AST]:
    """Yield the `raise`, `assert` and calls in the body that its handlers certainly catch. These may raise again."""
    kinds = [each.type or ast.Name("Exception") for each in statement.handlers]
    names = {ast.unparse(each) for kind in kinds for each in (kind.elts if isinstance(kind, ast.Tuple) else [kind])}
    todo: list[ast.AST] = [*statement.body]
    for node in todo:
        raised = _raised_by(node)
        if raised in names or (raised.endswith(("Error", "Exception")) and "Exception" in names):
            yield node
        if not isinstance(node, _RUNS_LATER):
            todo += ast.iter_child_nodes(node)


def _raised_by(node: ast.AST) -> str:
    """Return the name of a class that the exception of a node has. Empty: none is known."""
    match node:
        case ast.Raise(ast.Call(kind)) | ast.Raise(ast.expr() as kind):
            return ast.unparse(kind)
        case ast.Assert():
            return "AssertionError"
        case ast.Call(ast.Attribute(attr=name)) if name.startswith(("assert", "raise_for")):
            return "Exception"
    return ""
