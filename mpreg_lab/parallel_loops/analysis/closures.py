"""The inner functions and generator expressions that keep a loop of their function in order.

While a loop is parallel, its variables are in a dict. A closure from outside of the loop would not see that dict, and
one from inside would still see it afterwards. The loop is a copy, so nodes are compared by their places in the text.
"""

from __future__ import annotations

import ast
import builtins
from collections.abc import Iterator, Sequence
from typing import Any

from mpreg_lab.cells.reading.scopes import Definition, outer_names

from .liveness import blocks_of, bound_by, header_of, statements_in
from .sources import Source
from .variables import is_used_at_once


def kept_in(loop: ast.For, source: Source) -> Iterator[Definition | ast.GeneratorExp]:
    """Yield the closures in the body of a loop that may read a variable after their iteration."""
    temporary = set(_temporary_functions(loop, source.definition))
    captured = {*source.code.co_cellvars, *source.code.co_freevars}
    for statement in loop.body:
        for node in ast.walk(statement):
            if not isinstance(node, Definition | ast.GeneratorExp) or node in temporary:
                continue
            has_variables = any(name in captured or not hasattr(builtins, name) for name in outer_names(node))
            if (has_variables or not isinstance(node, ast.Lambda)) and not is_used_at_once(node, statement):
                yield node


def captured_around(loop: ast.For, definition: ast.FunctionDef) -> set[str]:
    """Return the variables of the closures outside of a loop's body that can exist while it runs."""
    nodes = [node for statement in definition.body for node in ast.walk(statement)]
    # An outer loop runs it again after the lines below it.
    around: list[ast.stmt] = [node for node in nodes if isinstance(node, ast.For | ast.While) and is_within(loop, node)]
    last_line = max(node.end_lineno or 0 for node in around or [definition])
    captured: set[str] = set()
    for node in nodes:
        if isinstance(node, Definition | ast.GeneratorExp | ast.ClassDef) and node.lineno <= last_line:
            is_inside = any(is_within(node, statement) for statement in loop.body)
            if not is_inside and not is_used_at_once(node, definition):
                captured |= outer_names(node)
    return captured


def function_names(body: Sequence[ast.stmt]) -> set[str]:
    """Return the variables to which the body of a loop only assigns functions that it defines."""
    statements = list(statements_in(body))
    names = set(filter(None, map(_defined_by, statements)))
    for statement in statements if names else ():
        if not _defined_by(statement):
            names.difference_update(*map(bound_by, header_of(statement)))
    return names


def is_within(node: Any, outer: Any) -> bool:
    """Whether a node begins in the text of another."""
    begin, end = (outer.lineno, outer.col_offset), (outer.end_lineno, outer.end_col_offset)
    return begin <= (node.lineno, node.col_offset) < end


def _temporary_functions(loop: ast.For, definition: ast.FunctionDef) -> Iterator[ast.AST]:
    """Yield the named functions that only the rest of their block uses, without keeping them."""
    names = function_names(loop.body)
    for block in (block for statement in statements_in([loop]) for block in blocks_of(statement)):
        for position, statement in enumerate(block):
            name = _defined_by(statement)
            if name not in names or any(isinstance(node, ast.Yield | ast.YieldFrom) for node in ast.walk(statement)):
                continue
            if _is_only_called_in(block[position + 1 :], name, definition):
                yield statement.value if isinstance(statement, ast.Assign) else statement


def _defined_by(statement: ast.stmt) -> str:
    match statement:
        case ast.FunctionDef(name, decorator_list=[]) | ast.Assign([ast.Name(name)], ast.Lambda()):
            return name
    return ""


def _is_only_called_in(block: list[ast.stmt], name: str, definition: ast.FunctionDef) -> bool:
    nodes = list(ast.walk(definition))
    called = {node.func for node in nodes if isinstance(node, ast.Call)}
    # The function evaluates the value of a `return` itself, after the loop.
    returns = [node for node in statements_in(definition.body) if isinstance(node, ast.Return)]
    for node in nodes:
        if isinstance(node, ast.Name) and node.id == name and isinstance(node.ctx, ast.Load):
            if not any(is_within(node, each) for each in block) or any(is_within(node, each) for each in returns):
                return False
            if node not in called and not is_used_at_once(node, definition):
                return False
    return True
