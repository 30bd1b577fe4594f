"""Rewrites the loops of a function as those of a cell are rewritten.

The parts of a loop run on a dict of variables, and the function gets their values afterwards. So a loop stays in
order if other code could see one of its variables in between, and what only works in a function is spelled out.
"""

from __future__ import annotations

import ast
import inspect
from collections.abc import Callable, Iterator
from dataclasses import replace
from types import CodeType
from typing import Any

from mpreg_lab.cells.reading.scopes import Definition
from mpreg_lab.cells.reading.trees import copied_tree
from mpreg_lab.parallel_loops.reasons import Cause, Reason

from .closures import captured_around, is_within, kept_in
from .division import obstacle_in
from .liveness import bound_by
from .rewriting import RETURNED, SITES, WrittenLoop, place_of, rewrite
from .sources import Source, source_of

_SEE_THE_FRAME = ("locals", "vars", "eval", "exec", "breakpoint", "get_ipython")


class NotRewrittenError(Exception):
    """A function runs as it is. The message says why, such as "is a generator"."""


def rewritten_code(
    code: CodeType, register: Callable[[WrittenLoop], int], callees: int, *, constructs: bool = False
) -> CodeType:
    """Return the code of a function with rewritten loops and calls. See `rewrite`. Raises NotRewrittenError.

    Args:
        constructs: Whether it is an `__init__` that should receive the class, and return the new object.
    """
    if code.co_flags & inspect.CO_GENERATOR:
        raise NotRewrittenError("is a generator")
    if code.co_flags & (inspect.CO_COROUTINE | inspect.CO_ASYNC_GENERATOR):
        raise NotRewrittenError("is an async function")
    if code.co_name == "<lambda>":
        raise NotRewrittenError("is a lambda")
    source = source_of(code)
    if source is None:
        raise NotRewrittenError("has no source file, or the file was edited after the import")
    if name := frame_reader_in(source.definition):
        raise NotRewrittenError(f"uses {name}(), which can access any variable")
    body = ast.Module(copied_tree(source.definition.body), [])
    body = rewrite(body, lambda loop: register(_in_function(loop, source)), callees, _local_names(source))
    if constructs:
        _make_constructor(body, source, callees)
    try:
        return source.compiled(body.body)
    except SyntaxError:
        raise NotRewrittenError("cannot be compiled with rewritten loops") from None


def _make_constructor(body: ast.Module, source: Source, callees: int) -> None:
    """Let an `__init__` create and return its object. A function around it would take the place of its caller."""
    code, definition = source.code, source.definition
    name = code.co_varnames[0] if code.co_argcount else getattr(definition.args.vararg, "arg", "")
    shared = {each for node in ast.walk(definition) if isinstance(node, ast.Nonlocal) for each in node.names}
    if not name or name in shared.union(*map(bound_by, definition.body)):
        raise NotRewrittenError("is a constructor that does not keep its object in its first parameter")
    made = name if code.co_argcount else f"{name}[0]"
    new = f"{made}.__new__({made})"
    creation = f"{name} = {new}" if code.co_argcount else f"{name} = {new}, *{name}[1:]"
    for statement in set(_returns_in(body)):
        if statement.value is None:
            statement.value = _parsed_at(statement, made).value
        else:
            call = _parsed_at(statement, f"{SITES}[{callees}].initialised({made})").value
            call.args.append(statement.value)
            statement.value = call
    body.body.insert(0, _parsed_at(definition.body[0], creation))
    body.body.append(_parsed_at(definition.body[-1], f"return {made}"))


def _parsed_at(place: ast.stmt, text: str) -> Any:
    """Return a statement that has the lines of another one."""
    statement = ast.parse(text).body[0]
    for node in ast.walk(statement):
        ast.copy_location(node, place)
    return statement


def frame_reader_in(definition: ast.FunctionDef) -> str:
    """Return the built-in function with which a function looks at its own variables. Empty: there is none."""
    for node in ast.walk(definition):
        match node:
            case ast.Call(ast.Name(name), arguments) if name in _SEE_THE_FRAME and not (name == "vars" and arguments):
                return name
    return ""


def _local_names(source: Source) -> frozenset[str]:
    """Since Python 3.12, the code also lists the variables of comprehensions, which hide no global ones."""
    code, definition = source.code, source.definition
    bound = {node.arg for node in ast.iter_child_nodes(definition.args) if isinstance(node, ast.arg)}
    bound.update(*map(bound_by, definition.body))
    levels = [node for node in ast.walk(definition) if isinstance(node, ast.comprehension)]
    inlined = {name for level in levels for name in bound_by(level.target)} - bound
    return (frozenset((*code.co_varnames, *code.co_cellvars)) - inlined).union(code.co_freevars)


def _in_function(loop: WrittenLoop, source: Source) -> WrittenLoop:
    loop = replace(loop, function=source.code)
    if loop.kind in ("while", "method") or loop.obstacle is not None:
        return loop
    node = copied_tree(loop.node)
    node.orelse = []  # The function runs that itself.
    ast.fix_missing_locations(_SpelledOut(source).generic_visit(node))
    obstacle = next(_obstacles(node, source, is_statement=loop.kind == "for"), None) or obstacle_in(node.body)
    return replace(loop, node=node, obstacle=obstacle)


class _SpelledOut(ast.NodeTransformer):
    """Expands `super()` and `self.__name`, and turns `return` into a note of its place and a `break`."""

    def __init__(self, source: Source) -> None:
        self._source = source
        self._depth = 0

    def visit(self, node: ast.AST) -> Any:
        is_inner = isinstance(node, ast.For | ast.While | Definition)
        self._depth += is_inner
        self.generic_visit(node)
        self._depth -= is_inner
        code = self._source.code
        match node:
            case ast.Attribute():
                node.attr = self._source.mangled(node.attr)
            case ast.Call(ast.Name("super"), []) if "__class__" in code.co_freevars and code.co_argcount:
                node.args = [ast.Name("__class__", ast.Load()), ast.Name(code.co_varnames[0], ast.Load())]
            case ast.Return() if not self._depth:
                assignment = ast.Assign([ast.Name(RETURNED, ast.Store())], ast.Constant(place_of(node)))
                return [ast.copy_location(assignment, node), ast.copy_location(ast.Break(), node)]
        return node


def _obstacles(loop: ast.For, source: Source, *, is_statement: bool) -> Iterator[Reason]:
    definition = source.definition
    for function in kept_in(loop, source):
        yield Reason(function.lineno, "defines a function that may outlive its iteration", Cause.CLOSURE)
    for statement in _returns_in(loop):
        yield Reason(statement.lineno, "can end the loop with return", Cause.BREAK)
    assigned = bound_by(loop)
    used = assigned | {node.id for node in ast.walk(loop) if isinstance(node, ast.Name)}
    for name in sorted(used):
        if source.mangled(name) != name:
            yield Reason(0, f"uses {name!r}, whose name is private to its class")
    if not is_statement:
        assigned = {node.target.id for node in ast.walk(loop) if isinstance(node, ast.NamedExpr)}
    shared = captured_around(loop, definition)
    for node in ast.walk(definition):
        if isinstance(node, ast.Global):
            shared.update(node.names)
        elif not is_statement and isinstance(node, ast.Name) and not is_within(node, loop):
            shared.add(node.id)
    shared &= assigned
    outermost = next(scope for scope in (*source.around, definition) if not isinstance(scope, ast.ClassDef))
    for node in ast.walk(outermost):
        if isinstance(node, ast.Nonlocal):
            shared |= used.intersection(node.names)
    for name in sorted(shared):
        yield Reason(0, f"shares the variable {name!r} with code outside of the loop", Cause.GLOBAL)


def _returns_in(code: ast.AST) -> Iterator[ast.Return]:
    for node in ast.iter_child_nodes(code):
        if isinstance(node, ast.Return):
            yield node
        elif not isinstance(node, Definition):
            yield from _returns_in(node)
