"""Finds the variables that the program has set back to the values with which a function was sent.

The nodes may have changed their copies since. After `total = 0`, nothing in the program differs from the sent state,
not even an address. So the cells that have run in between are read too. That is a guess: a wrong one gives the nodes
the value of the notebook, and after a missed one, they still warn of their changed copies.
"""

from __future__ import annotations

import ast
import functools
import sys
from collections.abc import Iterator
from types import FrameType, FunctionType, ModuleType
from typing import Any, NamedTuple

from mpreg_lab import runtime
from mpreg_lab.support.frames import is_top_level
from mpreg_lab.values.comparing.fingerprint import CONSTANTS
from mpreg_lab.values.comparing.parts import Part, Parts
from mpreg_lab.values.inspection.bytecode import mentions, written_by

from .variables import large_parts

_SCOPES = (ast.FunctionDef, ast.AsyncFunctionDef, ast.ClassDef, ast.Lambda, ast.comprehension)
_CODE = (FunctionType, type, ModuleType)


class _Store(NamedTuple):
    """A name that a cell assigns, or a function that it calls.

    Attributes:
        line: The first line at which this has happened. 0: it is taken to happen first.
    """

    line: int
    name: str
    is_call: bool = False


class Mark(NamedTuple):
    """How far the program had come when the nodes had its values.

    Attributes:
        cell: The position of the latest cell in the history.
        stores: How many of its stores had happened.
        addresses: Those of the mutable variables of a function, by their names.
    """

    cell: int
    stores: int
    addresses: dict[str, int]


class Reassigned(NamedTuple):
    """The variables of a function that were assigned since a mark.

    Attributes:
        are_written: Whether its code visibly changes one of them.
        mark: The mark for the present.
    """

    variables: list[Part]
    are_written: bool
    mark: Mark


def reassigned_since(mark: Mark | None, parts: Parts) -> Reassigned:
    """Return those variables among the parts of a function that were assigned, and that a node may have changed."""
    variables = [part for part in parts.found if _can_change(part, parts)]
    history = _history()
    if not variables:
        return Reassigned([], False, Mark(len(history) - 1, 0, {}))
    names: set[str] = set()
    cell, count = (len(history) - 1, 0) if mark is None else mark[:2]
    if cell >= len(history):  # `%reset` has cleared the history.
        cell = count = 0
    for position in range(max(cell, 0), len(history)):
        stores = _stores_in(str(history[position]))
        known = count if position == cell else 0
        if position == len(history) - 1 and known < len(stores):
            line = _running_line()
            stores = tuple([store for store in stores if store.line <= line])
        names.update(name for store in stores[known:] for name in _names_of(store))
        if position == len(history) - 1:
            count = max(known, len(stores))
    addresses = {part.name: id(part.value) for part in variables if type(part.value) not in CONSTANTS}
    now = Mark(len(history) - 1, count, addresses)
    if mark is None or (not names and addresses == mark.addresses):
        return Reassigned([], False, now)
    found = [
        part
        for part in variables
        if _name_in_cells(part) in names or addresses.get(part.name) != mark.addresses.get(part.name)
    ]
    written = {name for each in parts.references if type(each) is FunctionType for name in _written_in(each)}
    # A table that was loaded again is not worth sending, unless the code shows a change.
    large = {part.name for part in large_parts(parts) if part.attribute not in written}
    found = [part for part in found if part.name not in large]
    return Reassigned(found, any(part.attribute in written for part in found), now)


def has_changing_variables(parts: Parts) -> bool:
    """Whether `reassigned_since` can find anything, as long as these parts stay the same."""
    return any(_can_change(part, parts) for part in parts.found)


def _can_change(part: Part, parts: Parts) -> bool:
    if type(part.value) in CONSTANTS and type(part.owner) is dict and part.name == part.attribute:
        return (id(part.owner), part.attribute) in parts.assigned
    is_named = part.is_variable and not part.attribute.startswith("__")
    return is_named and (type(part.owner) is dict or isinstance(part.owner, type)) and not _is_code(part.value)


def _is_code(value: Any) -> bool:
    return issubclass(type(value), _CODE) or hasattr(type(value), "__get__")


def _name_in_cells(part: Part) -> str:
    """A cell can have any name for a module or a class, so their attributes are only known by their own."""
    return part.name if part.name == part.attribute else f".{part.attribute}"


def _written_in(function: FunctionType) -> frozenset[str]:
    return mentions(function.__code__).assigned | written_by(function.__code__)


def _names_of(store: _Store) -> Iterator[str]:
    if not store.is_call:
        yield store.name
    elif type(function := _variables().get(store.name)) is FunctionType:
        for name in _written_in(function):
            yield from (name, f".{name}")


def _variables() -> dict[str, Any]:
    return vars(sys.modules["__main__"])


def _history() -> list[object]:
    cells = _variables().get("In")
    return cells if type(cells) is list else []


def _running_line() -> int:
    """Return the line of the cell that is running. If it has ended, that is beyond all lines."""
    variables = _variables()
    is_main = runtime.current_thread() is runtime.main_thread()
    frame: FrameType | None = (
        sys._getframe() if is_main else sys._current_frames().get(runtime.main_thread().ident or 0)
    )
    while frame is not None:
        if frame.f_globals is variables and is_top_level(frame.f_code):
            return frame.f_lineno or 0
        frame = frame.f_back
    return sys.maxsize


@functools.lru_cache(256)
def _stores_in(cell: str, *, has_steps: bool = False) -> tuple[_Store, ...]:
    """Return the stores of a cell in their order.

    Args:
        has_steps: Whether its calls run on nodes.
    """
    try:
        todo: list[ast.AST] = [ast.parse(cell, "<history>")]
    except SyntaxError, ValueError, RecursionError, MemoryError:
        return ()
    found: list[_Store] = []
    for node in todo:
        match node:
            case ast.Call(ast.Attribute(attr="run_cell_magic"), [ast.Constant(str(magic)), _, ast.Constant(str(text))]):
                found += [each._replace(line=0) for each in _stores_in(text, has_steps=magic.startswith("mpreg"))]
            case ast.Call(ast.Name(name)) if not has_steps:
                found.append(_Store(node.lineno, name, is_call=True))
            case ast.Expr(ast.Call(ast.Attribute(target, "clear" | "reset" | "seed"))):
                found += [_Store(node.lineno, name) for name in _names_in(target)]
            case ast.Assign(targets, value):
                found += _assigned(node, targets, value)
            case ast.AnnAssign(target, _, ast.expr() as value):
                found += _assigned(node, [target], value)
        if not isinstance(node, _SCOPES):
            todo += ast.iter_child_nodes(node)
    return tuple(sorted(found))


def _assigned(statement: ast.stmt, targets: list[ast.expr], value: ast.expr) -> list[_Store]:
    # In `total = cluster.call(...)`, the line is running before it has assigned.
    may_submit = any(isinstance(node, ast.Call) for node in ast.walk(value))
    line = (statement.end_lineno or statement.lineno) + may_submit
    return [_Store(line, name) for target in targets for name in _names_in(target)]


def _names_in(target: ast.expr) -> Iterator[str]:
    """Yield the variables of a target, and its attributes with their dots."""
    match target:
        case ast.Name(name):
            yield name
        case ast.Attribute(inner, name):
            yield f".{name}"
            yield from _names_in(inner)
        case ast.Subscript(inner) | ast.Starred(inner):
            yield from _names_in(inner)
        case ast.Tuple(items) | ast.List(items):
            for item in items:
                yield from _names_in(item)
