"""Reads what an iteration has left in the variables, for its row in the tab Results.

This works the same after a replay and after plain Python. It only looks into the containers of Python and NumPy.

The columns are a guess from the text of the body. They are only shown, and no variable depends on them.
"""

from __future__ import annotations

import ast
from collections.abc import Mapping
from typing import Any

from mpreg_lab.parallel_loops.analysis.liveness import bound_by, jumps_in
from mpreg_lab.view.formats.cells import MOST_COLUMNS, cells_of
from mpreg_lab.workflow.loop_log import Cells

_UNKNOWN: Any = object()


class Outcomes:
    """The values that the body of a `for` statement assigns, appends or stores."""

    def __init__(self, body: list[ast.stmt], variables: Mapping[str, Any]) -> None:
        self._keys: dict[str, ast.expr | None] = {}
        """The containers, each with the key under which the body stores. None: it appends."""
        self._certain: set[str] = set()
        may_have_jumped = False
        assigned: dict[str, None] = {}
        for statement in body:
            assigned.update(dict.fromkeys(sorted(bound_by(statement))))
            if isinstance(statement, ast.Assign | ast.AugAssign) and not may_have_jumped:
                self._certain |= bound_by(statement)
            may_have_jumped |= any(jumps_in([statement]))
            self._find_containers(statement)
        # The last lines have the results, and the first ones what leads to them.
        self._assigned = [name for name in assigned if not name.startswith("_")][-MOST_COLUMNS:]
        self._keys = {name: key for name, key in self._keys.items() if name not in assigned}
        self._lengths: dict[str, int] = {}
        self._earlier: dict[str, Cells] = {}
        self.read(variables)

    def _find_containers(self, statement: ast.stmt) -> None:
        for node in ast.walk(statement):
            match node:
                case ast.Call(ast.Attribute(ast.Name(name), "append")):
                    self._keys[name] = None
                case ast.Subscript(ast.Name(name), key, ast.Store()):
                    self._keys[name] = key

    def read(self, variables: Mapping[str, Any]) -> Cells:
        """Return the cells of the iteration that has just ended."""
        found: Cells = {}
        for name, key in self._keys.items():
            value = self._stored(name, key, variables)
            if value is not _UNKNOWN:
                _add(found, name, cells_of(name, value))
        for name in self._assigned:
            if name not in variables:
                continue
            cells = cells_of(name, variables[name])
            # A variable that this iteration may have skipped could have the value of an earlier one.
            if name in self._certain or cells != self._earlier.get(name):
                _add(found, name, cells)
            self._earlier[name] = cells
        return found

    def _stored(self, name: str, key: ast.expr | None, variables: Mapping[str, Any]) -> Any:
        container: Any = variables.get(name)
        kind = type(container)
        is_dict = issubclass(kind, dict) and kind.__module__ in ("builtins", "collections")
        if kind is list or is_dict:
            added = len(container) - self._lengths.get(name, len(container))
            self._lengths[name] = len(container)
            if added == 1:
                return next(reversed(container.values() if is_dict else container))
            if added > 1:
                return _UNKNOWN if is_dict else container[-added:]
        elif (kind.__module__, kind.__name__) != ("numpy", "ndarray"):
            return _UNKNOWN
        position = _simple_key(key, variables)
        if position is _UNKNOWN:
            return _UNKNOWN
        try:
            return container.get(position, _UNKNOWN) if is_dict else container[position]
        except IndexError, TypeError, ValueError:  # The iteration has not come to that line.
            return _UNKNOWN


def _add(found: Cells, name: str, cells: Cells) -> None:
    for heading, cell in cells.items():
        # Two dicts can have the same keys.
        if len(found) < MOST_COLUMNS and found.setdefault(heading, cell) != cell:
            found[f"{name}.{heading}"] = cell


def _simple_key(key: ast.expr | None, variables: Mapping[str, Any]) -> Any:
    match key:
        case ast.Constant(value):
            return value
        case ast.Name(name) if type(variables.get(name)) in (int, float, str):
            return variables[name]
        case ast.Tuple(parts):
            values = tuple([_simple_key(part, variables) for part in parts])
            return _UNKNOWN if _UNKNOWN in values else values
    return _UNKNOWN


def variables_in(target: ast.expr, item: Any) -> dict[str, Any]:
    """Return the variables of a `for` with this item, as far as that needs no iterator of it."""
    if isinstance(target, ast.Name):
        return {target.id: item}
    if isinstance(target, ast.Tuple | ast.List) and type(item) in (tuple, list) and len(item) == len(target.elts):
        parts = map(variables_in, target.elts, item)
        return {name: value for part in parts for name, value in part.items()}
    return {"item": item}


def variables_of_task(task: Mapping[int | str, Any]) -> dict[str, Any]:
    """Return what tells a task of scikit-learn from the others, given the arguments that they do not share."""
    found = dict(task.get("parameters") or {})
    match task.get("split_progress"):
        case (int(split), _):
            found["fold"] = split + 1
    return found
