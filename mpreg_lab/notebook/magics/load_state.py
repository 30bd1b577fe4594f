"""Finds the lines of a load cell that take the next value from a variable, such as a counter or a generator.

A step would get a copy of it, and so all requests would have the same value.
"""

from __future__ import annotations

import ast
import builtins
from collections import deque
from collections.abc import Collection, Iterable, Iterator, Mapping
from numbers import Number
from types import BuiltinFunctionType, FunctionType, ModuleType

from mpreg_lab.cells.reading.scopes import root_of
from mpreg_lab.errors import MagicError
from mpreg_lab.values.inspection.bytecode import mentions

from .load_data import MAGIC, names_in

_GENERATORS = {("random", "Random"), ("numpy", "Generator"), ("numpy", "RandomState"), ("torch", "Generator")}
_GENERATORS |= {("faker", "Faker")}
_TAKES_ONE = ("pop", "popleft", "popitem")
_ADDS_ONE = ("append", "appendleft")
_MAKE_VALUES = frozenset(("uuid", "random", "secrets", "time", "datetime", "json", "math"))
"""Modules whose calls are no work for a node."""


def first_lines(statements: list[ast.stmt], variables: Mapping[str, object]) -> list[ast.stmt]:
    """Return the lines that only take such values. The notebook can run them first in each request."""
    found: list[ast.stmt] = []
    mentioned: set[str] = set()
    assigned: set[str] = set()
    for index, statement in enumerate(statements[:-1]):
        names, targets = set(names_in(statement)), assigned_by([statement])
        is_alone = statements[index + 1].lineno > (statement.end_lineno or 0)
        is_alone &= not index or (statements[index - 1].end_lineno or 0) < statement.lineno
        has_options = any(isinstance(part, ast.BitOr | ast.MatMult) for part in ast.walk(statement))
        can_move = names.isdisjoint(assigned) and mentioned.isdisjoint(targets) and is_alone and not has_options
        if (
            only_takes(statement, variables)
            and can_move
            and isinstance(statement, ast.Assign | ast.AugAssign | ast.AnnAssign)
        ):
            found.append(statement)
        else:
            mentioned |= names
            assigned |= targets
    return found


def check_order(statements: list[ast.stmt], first: list[ast.stmt], variables: Mapping[str, object]) -> None:
    """Raise MagicError if one of the `first_lines` would pass an earlier line that uses the same iterator or list."""
    used_in: dict[int, int] = {}
    for statement in statements if first else ():
        if statement not in first:
            used_in |= dict.fromkeys(_reached(statement, variables), statement.lineno)
            continue
        for name in sorted(advanced(statement, variables)):
            if not isinstance(variables[name], Number) and (line := used_in.get(id(variables[name]))):
                raise MagicError(
                    f"{MAGIC}: line {statement.lineno} would take its value from {name!r} before line {line} uses it. "
                    f"Take each value in a line of its own, as in `key = next(ids)`, above line {line}"
                )


def _reached(statement: ast.stmt, variables: Mapping[str, object]) -> set[int]:
    """Return the ids of the values that a line names, also through functions of the notebook."""
    found: set[int] = set()
    names = names_in(statement)
    while names:
        value = variables.get(names.pop())
        if id(value) not in found:
            found.add(id(value))
            if isinstance(value, FunctionType) and value.__module__ == variables.get("__name__"):
                names.extend(mentions(value.__code__).names)
    return found


def only_takes(statement: ast.stmt, variables: Mapping[str, object]) -> bool:
    """Whether a line takes a next value, and calls no function of the user."""
    state = advanced(statement, variables)
    callees = [root_of(part.func) for part in ast.walk(statement) if isinstance(part, ast.Call)]
    names = [each.id for each in callees if isinstance(each, ast.Name)]
    return bool(state) and all(name in state or _makes_values(name, variables) for name in names)


def assigned_by(statements: Iterable[ast.stmt]) -> set[str]:
    """Return the variables that some lines assign."""
    parts = (part for statement in statements for part in ast.walk(statement))
    return {part.id for part in parts if isinstance(part, ast.Name) and isinstance(part.ctx, ast.Store)}


def advanced(statement: ast.AST, variables: Mapping[str, object]) -> set[str]:
    """Return the variables from which a statement may take a next value."""
    found = {name for name in names_in(statement) if _has_position(variables.get(name))}
    for part in ast.walk(statement):
        match part:
            case ast.Call(func=ast.Attribute(value=ast.Name(id=name), attr=method)) if method in _TAKES_ONE:
                if isinstance(variables.get(name), list | dict | set | deque):
                    found.add(name)
            case ast.AugAssign(target=ast.Name(id=name)) if isinstance(variables.get(name), Number):
                found.add(name)
            case ast.Assign(targets=[ast.Name(id=name)], value=value) if isinstance(variables.get(name), Number):
                found.update({name}.intersection(names_in(value)))
    return found


def counted_inside(statements: list[ast.stmt], index: int) -> set[str]:
    """Return the variables of which a line advances a part, as in `stats["n"] += 1`, that a later line may use."""
    reset = {path for each in statements[: index + 1] for path, advances in _stored_parts(each) if not advances}
    used = {path for each in statements[index + 1 :] for path in _paths_in(each)}
    later = (part for each in statements[index + 1 :] for part in ast.walk(each))
    measured = {ast.unparse(part) for part in later if isinstance(part, ast.Call)}
    grown = _owners_of(_ADDS_ONE, statements[index : index + 1]) - _owners_of(("clear",), statements)
    return {name for name in grown if f"len({name})" in measured} | {
        path[0]
        for path, advances in _stored_parts(statements[index])
        if advances and not any(path[: len(each)] == each for each in reset)
        if any(path[: len(each)] == each[: len(path)] for each in used)
    }


def _owners_of(methods: Collection[str], statements: list[ast.stmt]) -> set[str]:
    """Return the variables on which some lines call one of these methods."""
    callees = [part.func for each in statements for part in ast.walk(each) if isinstance(part, ast.Call)]
    return {ast.unparse(each.value) for each in callees if isinstance(each, ast.Attribute) and each.attr in methods}


def _stored_parts(statement: ast.stmt) -> Iterator[tuple[tuple[str, ...], bool]]:
    """Yield the attributes and items that a line assigns, each with whether the new value depends on the old one."""
    for part in ast.walk(statement):
        if isinstance(part, ast.Assign | ast.AugAssign):
            for target in part.targets if isinstance(part, ast.Assign) else [part.target]:
                if not isinstance(target, ast.Name) and (path := _path_of(target)):
                    operands = [part.value.left, part.value.right] if isinstance(part.value, ast.BinOp) else []
                    yield path, isinstance(part, ast.AugAssign) or ast.unparse(target) in map(ast.unparse, operands)


def _paths_in(node: ast.AST) -> Iterator[tuple[str, ...]]:
    if isinstance(node, ast.Call) and isinstance(node.func, ast.Attribute):
        inner: Iterable[ast.AST] = [node.func.value, *node.args, *node.keywords]  # A method can read any part.
    elif path := _path_of(node):
        yield path
        inner = [part.slice for part in ast.walk(node) if isinstance(part, ast.Subscript)]
    else:
        inner = ast.iter_child_nodes(node)
    for each in inner:
        yield from _paths_in(each)


def _path_of(node: ast.AST) -> tuple[str, ...]:
    """Return a variable with its attributes and keys, up to the first key that is computed. Empty: it is none."""
    parts: list[str] = []
    while isinstance(node, ast.Attribute | ast.Subscript):
        if isinstance(node, ast.Attribute):
            parts.append(node.attr)
        elif isinstance(node.slice, ast.Constant):
            parts.append(repr(node.slice.value))
        else:
            parts.clear()
        node = node.value
    return (node.id, *reversed(parts)) if isinstance(node, ast.Name) else ()


def _makes_values(name: str, variables: Mapping[str, object]) -> bool:
    if name not in variables:
        return hasattr(builtins, name)
    value = variables[name]
    if isinstance(value, ModuleType):
        return value.__name__ in _MAKE_VALUES
    return isinstance(value, type | FunctionType | BuiltinFunctionType) and value.__module__ in _MAKE_VALUES


def _has_position(value: object) -> bool:
    kinds = {(kind.__module__.partition(".")[0], kind.__name__) for kind in type(value).__mro__}
    return isinstance(value, Iterator) or (bool(kinds & _GENERATORS) and ("random", "SystemRandom") not in kinds)
