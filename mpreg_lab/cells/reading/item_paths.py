"""Tells whether each item of a loop has a path of its own.

In `f"{folder}/data.db"`, the unknown part can be the same for all items. It counts only if it leads back to the
variables of all loops of the statement, or to a new temporary folder.
"""

from __future__ import annotations

import ast
from collections.abc import Mapping, Sequence
from datetime import date
from numbers import Number
from pathlib import PurePath
from typing import Any, NamedTuple

from mpreg_lab.libraries import conventions
from mpreg_lab.workflow.steps.limits import MAX_STEPS

from .scopes import Definition, assigned_names


class OwnCall(NamedTuple):
    """A call of a function of the user that is being read. None: that part is unknown."""

    node: ast.Call | None
    function: Definition | None


def is_of_one_item(
    path: ast.expr, statement: ast.stmt, calls: Sequence[OwnCall], namespace: Mapping[str, object]
) -> bool:
    """Whether an expression differs between the items of a statement.

    Args:
        calls: The calls that lead from the statement to the expression, the outermost first.
        namespace: The value of each variable, or its expression if the cell assigns it.
    """
    loops = [node for node in ast.walk(statement) if isinstance(node, ast.For | ast.comprehension)]
    tracer = _Tracer(statement, {name for loop in loops for name in assigned_names(loop.target)})
    tracer.trace(path, calls)
    return tracer.is_temporary or (bool(loops) and all(_identifies(tracer.found, loop, namespace) for loop in loops))


def is_temporary(path: ast.expr, statement: ast.stmt, calls: Sequence[OwnCall]) -> bool:
    """Whether an expression is a temporary file that a function has made, or is inside such a folder."""
    tracer = _Tracer(statement, set())
    tracer.trace(path, calls)
    return tracer.is_temporary


def _identifies(names: set[str], loop: ast.For | ast.comprehension, namespace: Mapping[str, object]) -> bool:
    """Whether some variables tell the items of a loop apart."""
    match loop.target, loop.iter:
        case ast.Tuple([ast.Name(key), _]), ast.Call(ast.Name("enumerate") | ast.Attribute(attr="items" | "groupby")):
            return key in names
    return names.issuperset(assigned_names(loop.target)) and _are_distinct(loop.iter, namespace)


def _are_distinct(node: ast.expr, namespace: Mapping[str, object]) -> bool:
    """Whether the items of a loop seem to differ. A column of a table can have one shop many times."""
    items: Any = None
    match node:
        case ast.Call(ast.Name("sorted" | "list" | "reversed" | "tqdm"), [inner]):
            return _are_distinct(inner, namespace)
        case ast.Call(ast.Attribute(inner, "tolist")):
            return _are_distinct(inner, namespace)
        case ast.Call(args=inner_loops) if _name_of(node) in ("product", "zip"):
            return all(_are_distinct(each, namespace) for each in inner_loops)
        case ast.Call():
            return bool(conventions.has_distinct_items(_name_of(node)))
        case ast.Name(name) if isinstance(maker := namespace.get(name), ast.expr):
            return _are_distinct(maker, {**namespace, name: None})
        case ast.Name(name):
            items = namespace.get(name)
        case ast.List(written) | ast.Tuple(written) if written:  # Later lines fill an empty list.
            items = [ast.unparse(each) for each in written]
    if hasattr(type(items), "tolist") and getattr(items, "ndim", 0) == 1 and len(items) <= MAX_STEPS:
        items = items.tolist()
    if type(items) is list or type(items) is tuple:
        plain = [each for each in items[:MAX_STEPS] if issubclass(type(each), str | Number | date | PurePath)]
        return len(set(map(str, plain))) == len(plain)
    return type(items) in (range, set, frozenset, dict)


class _Tracer:
    """Finds the loop variables that are part of a path."""

    def __init__(self, statement: ast.stmt, variables: set[str]) -> None:
        self._statement, self._variables = statement, variables
        self._visited: set[ast.expr] = set()
        self.found: set[str] = set()
        self.is_temporary = False

    def trace(self, node: ast.expr, calls: Sequence[OwnCall]) -> None:
        if node in self._visited:
            return
        self._visited.add(node)
        if isinstance(node, ast.Name):
            self._trace_name(node.id, calls)
        elif isinstance(node, ast.Call) and _makes_temporary_path(_name_of(node)):
            self.is_temporary |= bool(calls)
        else:
            for part in _parts_of(node):
                self.trace(part, calls)

    def _trace_name(self, name: str, calls: Sequence[OwnCall]) -> None:
        scope = calls[-1].function if calls else self._statement
        if scope is None:
            return
        nodes = list(ast.walk(scope))
        stores = [each for each in nodes if isinstance(each, ast.Name) and each.id == name and _is_stored(each)]
        bindings = len(stores) + sum(isinstance(each, ast.arg) and each.arg == name for each in nodes)
        if bindings != 1 or any(isinstance(each, ast.Global | ast.Nonlocal) and name in each.names for each in nodes):
            return
        if not calls and name in self._variables:
            self.found.add(name)
        elif calls and not stores and (argument := _argument_for(name, calls[-1])):
            self.trace(argument, calls[:-1])
        for each in nodes:
            match each:
                case ast.Assign([target], value) | ast.withitem(value, target) if target in stores:
                    self.trace(value, calls)
                case ast.Assign([ast.Tuple([_, target])], ast.Call() as value) if target in stores:
                    self.is_temporary |= bool(calls) and _name_of(value) == "mkstemp"


def _makes_temporary_path(function: str) -> bool:
    return function in ("NamedTemporaryFile", "mktemp") or bool(conventions.makes_temporary_folder(function))


def _is_stored(name: ast.Name) -> bool:
    return isinstance(name.ctx, ast.Store)


def _name_of(call: ast.Call) -> str:
    return ast.unparse(call.func).rpartition(".")[2]


def _parts_of(node: ast.expr) -> list[ast.expr]:
    """Return the operands that a path contains. `k % 2` and `row["shop"]` can be equal for different items."""
    match node:
        case ast.JoinedStr(parts) | ast.Tuple(parts):
            return parts
        case ast.FormattedValue(value) | ast.Attribute(value, "stem" | "name"):
            return [value]
        case ast.BinOp(ast.Constant(str()), ast.Mod(), value):
            return [value]
        case ast.BinOp(left, ast.Add() | ast.Div(), right):
            # With `k + 1`, an item reaches the folder of the next one.
            has_number = any(isinstance(each, ast.Constant) and type(each.value) is not str for each in (left, right))
            return [] if has_number else [left, right]
        case ast.Call(function, args) if conventions.builds_path(_name_of(node)):
            return [*args, function.value] if isinstance(function, ast.Attribute) else args
    return []


def _argument_for(parameter: str, call: OwnCall) -> ast.expr | None:
    node, function = call
    # A library that calls the function, as `map` does, passes other arguments.
    if node is None or function is None or _name_of(node) != getattr(function, "name", "<lambda>"):
        return None
    if any(isinstance(each, ast.Starred) for each in node.args):
        return None
    names = [each.arg for each in (*function.args.posonlyargs, *function.args.args) if each.arg not in ("self", "cls")]
    given = dict(zip(names, node.args, strict=False))
    given |= {each.arg: each.value for each in node.keywords if each.arg}
    return given.get(parameter)
