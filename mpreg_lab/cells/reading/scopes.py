"""Which variables a piece of code reads and assigns, by Python's rules of scope.

`symtable` reads only text. With `ast.unparse`, it slows the translation of a long cell by a quarter. It also refuses an
inner function that has `nonlocal`, and in Python 3.11 it takes the variables of a function named `top` for global.
"""

from __future__ import annotations

import ast
import dis
import functools
import re
from collections.abc import Iterator
from types import CodeType

from .trees import Comprehension

IN_QUERY = re.compile(r"(?<![\w.])@([^\W\d]\w*)")
"""A variable in a query of pandas."""
Definition = ast.FunctionDef | ast.AsyncFunctionDef | ast.Lambda
Capture = ast.ExceptHandler | ast.MatchAs | ast.MatchStar | ast.MatchMapping
"""These assign a variable without an `ast.Name`: `except OSError as e`, `case [a, *b]`, `case {**c}`."""


def root_of(function: ast.expr) -> ast.expr:
    """Return the first part of a dotted name. For a method of another value, this value."""
    while isinstance(function, ast.Attribute):
        function = function.value
    return function


def free_names(node: ast.AST, bound: frozenset[str] = frozenset()) -> Iterator[ast.Name]:
    """Yield the names that an expression uses but does not define."""
    if isinstance(node, ast.Name):
        if isinstance(node.ctx, ast.Load) and node.id not in bound:
            yield node
    elif isinstance(node, ast.Lambda):
        yield from free_names(node.args, bound)  # Default values are evaluated outside the lambda.
        args = node.args
        parameters = [*args.posonlyargs, *args.args, *args.kwonlyargs, args.vararg, args.kwarg]
        yield from free_names(node.body, bound.union(p.arg for p in parameters if p))
    elif isinstance(node, Comprehension):
        first = node.generators[0].iter  # Evaluated outside the comprehension.
        yield from free_names(first, bound)
        targets = (name for g in node.generators for name in ast.walk(g.target) if isinstance(name, ast.Name))
        inner = bound.union(name.id for name in targets if isinstance(name.ctx, ast.Store))
        for child in ast.iter_child_nodes(node):
            parts = ast.iter_child_nodes(child) if isinstance(child, ast.comprehension) else [child]
            for part in parts:
                if part is not first:
                    yield from free_names(part, inner)
    else:
        for child in ast.iter_child_nodes(node):
            yield from free_names(child, bound)


def names_in(node: ast.AST) -> set[str]:
    """Return all names in a statement, except local ones of its expressions."""
    return {name.id for name in free_names(node)} | set(assigned_names(node))


def captured_name(node: Capture) -> str | None:
    """Return the variable that a handler or pattern assigns itself, without those of its parts."""
    return node.rest if isinstance(node, ast.MatchMapping) else node.name


def assigned_names(node: ast.AST) -> Iterator[str]:
    """Yield the variables that a statement assigns or deletes."""
    match node:
        case ast.Name(ctx=ast.Store() | ast.Del()):
            yield node.id
        case ast.FunctionDef() | ast.AsyncFunctionDef() | ast.ClassDef():
            yield node.name
        case ast.alias():
            yield node.asname or node.name.partition(".")[0]
        case _ if not isinstance(node, ast.comprehension):
            if isinstance(node, Capture) and (name := captured_name(node)):
                yield name
            for child in ast.iter_child_nodes(node):
                yield from assigned_names(child)


def outer_names(node: ast.AST) -> frozenset[str]:
    """Return the variables that a function or comprehension takes from outside, also in queries.

    A name that it captures or imports itself counts too. These names select the variables in the cache key of a loop,
    so without them, stored iterations would run again.
    """
    used, own, shared = set[str](), set[str](), set[str]()
    todo = list(ast.iter_child_nodes(node))
    for each in todo:
        if isinstance(each, Definition | Comprehension | ast.ClassDef):
            used |= outer_names(each)
            own.add(getattr(each, "name", ""))
            continue
        todo += ast.iter_child_nodes(each)
        match each:
            case ast.Name(ctx=ast.Load()):
                used.add(each.id)
            case ast.Name(id=name) | ast.arg(arg=name):
                own.add(name)
            case ast.Global() | ast.Nonlocal():
                shared.update(each.names)
            case ast.Constant(value=str(text)):
                used.update(IN_QUERY.findall(text))
    for loop in getattr(node, "generators", ())[:1]:
        shared |= outer_names(ast.Expr(loop.iter))
    return frozenset(used - own | shared)


@functools.lru_cache(1024)
def global_names(code: CodeType) -> frozenset[str]:
    """Return the global variables that the functions in some code name."""
    names = frozenset(each.argval for each in dis.get_instructions(code) if each.opname.endswith("_GLOBAL"))
    return names.union(*[global_names(inner) for inner in code.co_consts if type(inner) is CodeType])


def identity_tests(node: ast.Compare) -> list[tuple[ast.expr, ast.expr]]:
    """Return the operands of each `is` in a comparison, except those that compare with a constant."""
    tests = zip([node.left, *node.comparators], node.ops, node.comparators, strict=False)
    pairs = [(left, right) for left, operator, right in tests if isinstance(operator, ast.Is | ast.IsNot)]
    return [pair for pair in pairs if not any(isinstance(operand, ast.Constant) for operand in pair)]
