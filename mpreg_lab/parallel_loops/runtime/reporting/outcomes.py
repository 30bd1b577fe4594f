"""Reads what an iteration has left in the variables, for its row in the tab Results.

This works the same after a replay and after plain Python. It only looks into the containers of Python, NumPy
and pandas.

The columns are a guess from the text of the body. They are only shown, and no variable depends on them.
"""

from __future__ import annotations

import ast
from collections import ChainMap
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Any

from mpreg_lab.parallel_loops.analysis.compiling import Origin, compile_expression
from mpreg_lab.parallel_loops.analysis.liveness import bound_by, jumps_in, unconditional_in
from mpreg_lab.parallel_loops.analysis.sweep_levels import containers_in, part_of_variable
from mpreg_lab.view.formats.cells import MOST_COLUMNS, MOST_PARTS, cells_of
from mpreg_lab.workflow.loop_log import Cells

_UNKNOWN: Any = object()
_OPERATIONS = ast.Compare | ast.BoolOp | ast.UnaryOp | ast.BinOp | ast.Tuple | ast.Name | ast.Constant


class Condition:
    """A test that can be evaluated again without an effect, if it only computes with numbers and texts."""

    def __init__(self, test: ast.expr) -> None:
        parts = [node for node in ast.walk(test) if isinstance(node, ast.expr)]
        self.names = {node.id for node in parts if isinstance(node, ast.Name)}
        is_simple = all(isinstance(node, _OPERATIONS) for node in parts)
        self._code = compile_expression(test, Origin("<condition>", 0)) if is_simple else None

    def holds(self, variables: Mapping[str, Any]) -> bool | None:
        """Return its answer. None: that is not known."""
        values = {name: variables.get(name, _UNKNOWN) for name in self.names}
        if self._code is None or not all(map(_is_scalar, values.values())):
            return None
        try:
            return bool(eval(self._code, values))  # noqa: S307
        except Exception:  # noqa: BLE001  # The iteration may not have come to it.
            return None


def _is_scalar(value: object) -> bool:
    kind = type(value)
    return kind in (int, float, str, bool, type(None)) or (kind.__module__ == "numpy" and kind.__name__[-2:] == "64")


class Outcomes:
    """The values that the body of a `for` statement assigns, appends or stores."""

    def __init__(self, body: list[ast.stmt], variables: Mapping[str, Any]) -> None:
        self._body = body
        assigned = dict.fromkeys(_results_in(body))
        self._bound = {statement: bound_by(statement) for statement in _statements_in(body)}
        self._jumping = {statement for statement in self._bound if any(jumps_in([statement]))}
        self._changing = {name for statement in body for name in self._bound[statement]}
        tests = {each: Condition(each.test) for each in self._bound if isinstance(each, ast.If)}
        self._conditions = {each: test for each, test in tests.items() if test.names.isdisjoint(self._changing)}
        self._certain = self._assigned_by(body, {})[0]
        # The last lines have the results, and the first ones what leads to them.
        self._assigned = [name for name in assigned if not name.startswith("_")][-MOST_PARTS:]
        self._keys = {name: key for name, key in containers_in(body).items() if name not in assigned}
        self._lists = {} if self._jumping else _lists_in(body)
        self._lengths: dict[str, int] = {}
        self._earlier: dict[str, tuple[Cells, float | None]] = {}
        self.read(variables)

    def _assigned_by(self, block: Sequence[ast.stmt], variables: Mapping[str, Any]) -> tuple[set[str], bool]:
        """Return the variables that a block has certainly assigned, and whether it has certainly reached its end."""
        names: set[str] = set()
        for statement in block:
            ways: list[list[ast.stmt]] = []
            match statement:
                case ast.Assign() | ast.AugAssign() | ast.AnnAssign(value=ast.expr()):
                    names |= self._bound[statement]
                case ast.With():
                    ways = [statement.body]
                case ast.Try():
                    ways = [statement.body + statement.orelse, *(handler.body for handler in statement.handlers)]
                case ast.If():
                    tested = unconditional_in(statement.test)
                    names.update(each.target.id for each in tested if isinstance(each, ast.NamedExpr))
                    answer = self._conditions[statement].holds(variables) if statement in self._conditions else None
                    ways = [statement.body] * (answer is not False) + [statement.orelse] * (answer is not True)
                case _ if statement in self._jumping:
                    return names, False
            if found := [self._assigned_by(way, variables) for way in ways]:
                names |= set.intersection(*(own for own, _ in found))
                if not all(has_ended for _, has_ended in found):
                    return names, False
        return names, True

    def read(self, variables: Mapping[str, Any], stale: Collection[str] = (), assigned: Collection[str] = ()) -> Cells:
        """Return the cells of the iteration that has just ended.

        Args:
            stale: The variables whose values have stayed on a node.
            assigned: Those that it is known to have assigned.
        """
        found: Cells = {}
        if stale:  # An earlier `j` would find another entry of `grid[i, j]`.
            variables = ChainMap(dict.fromkeys(stale, _UNKNOWN), variables)  # type: ignore[arg-type]
        for heading, (name, part) in self._lists.items():
            values = _entry(variables.get(name), _simple_key(part, variables))
            if type(values) is list and values:
                _add(found, heading, cells_of(heading, values[-1]))
        for name, key in self._keys.items():
            value = self._stored(name, key, variables)
            if value is not _UNKNOWN:
                _add(found, name, cells_of(name, value))
        certain = self._assigned_by(self._body, variables)[0] if self._conditions else self._certain
        for name in self._assigned:
            if name not in variables or name in stale:
                continue
            value = variables[name]
            cells = cells_of(name, value)
            number = value if issubclass(type(value), float) else None
            earlier_cells, earlier_number = self._earlier.get(name, ({}, None))
            # A variable that this iteration may have skipped could have the value of an earlier one.
            if name in certain or name in assigned or cells != earlier_cells or number is not earlier_number:
                _add(found, name, cells)
            self._earlier[name] = cells, number
        return found

    def _stored(self, name: str, key: ast.expr | None, variables: Mapping[str, Any]) -> Any:
        container: Any = variables.get(name)
        if isinstance(key, ast.List):
            for part in key.elts:
                container = _entry(container, _simple_key(part, variables))
            return container
        kind = type(container)
        is_dict = issubclass(kind, dict) and kind.__module__ in ("builtins", "collections")
        if kind is list or is_dict:
            added = len(container) - self._lengths.get(name, len(container))
            self._lengths[name] = len(container)
            if added == 1:
                return next(reversed(container.values() if is_dict else container))
            if added > 1:
                return _UNKNOWN if is_dict else container[-added:]
        return _entry(container, _simple_key(key, variables))


def _entry(container: Any, position: Any) -> Any:
    kind = type(container)
    if position is _UNKNOWN:
        return _UNKNOWN
    if issubclass(kind, dict) and kind.__module__ in ("builtins", "collections"):
        return container.get(position, _UNKNOWN)
    if kind.__name__ == "DataFrame" and kind.__module__.startswith("pandas") and type(position) is tuple:
        try:
            return container.at[position]
        except Exception:  # noqa: BLE001  # It has no such cell. The error depends on the kind of index.
            return _UNKNOWN
    if kind is not list and (kind.__module__, kind.__name__) != ("numpy", "ndarray"):
        return _UNKNOWN
    try:
        return container[position]
    except IndexError, TypeError, ValueError:  # The iteration has not come to that line.
        return _UNKNOWN


def _results_in(body: Sequence[ast.stmt], later: Sequence[ast.stmt] = ()) -> Iterator[str]:
    """Yield the variables that some statements assign. What an inner loop leaves only counts if it is used `later`."""
    for at, statement in enumerate(body):
        rest = [*body[at + 1 :], *later]
        match statement:
            case ast.AugAssign(ast.Name(), _, ast.List()):  # It appends.
                pass
            case ast.For():
                readers = [each for each in rest if not isinstance(each, ast.For)]
                used = {getattr(node, "id", "") for each in readers for node in ast.walk(each)}
                yield from sorted(bound_by(statement) & used)
            case ast.If() | ast.With() | ast.Try() if any(type(each) is ast.For for each in ast.walk(statement)):
                handled = [each for handler in getattr(statement, "handlers", ()) for each in handler.body]
                yield from _results_in([*statement.body, *getattr(statement, "orelse", ()), *handled], rest)
            case _:
                yield from sorted(bound_by(statement))


def _lists_in(body: Sequence[ast.stmt]) -> dict[str, tuple[str, ast.expr]]:
    """Return the variable and the key of each `table[key].append(...)` by its heading, except under conditions."""
    found = {}
    for statement in body:
        match statement:
            case ast.Expr(ast.Call(ast.Attribute(part, "append"))) if owner := part_of_variable(part):
                name, key = owner
                found[key.value if isinstance(key, ast.Constant) and type(key.value) is str else name] = owner
    return found


def _statements_in(body: Sequence[ast.stmt]) -> list[ast.stmt]:
    return [node for statement in body for node in ast.walk(statement) if isinstance(node, ast.stmt)]


def _add(found: Cells, name: str, cells: Cells) -> None:
    for heading, cell in cells.items():
        # Two dicts can have the same keys.
        if len(found) < MOST_COLUMNS and found.setdefault(heading, cell) is not cell and found[heading] != cell:
            found[f"{name}.{heading}"] = cell


def _simple_key(key: ast.expr | None, variables: Mapping[str, Any]) -> Any:
    match key:
        case ast.Constant(value):
            return value
        case ast.Name(name) if _is_scalar(variables.get(name, _UNKNOWN)):
            return variables[name]
        case ast.Tuple(parts):
            values = tuple([_simple_key(part, variables) for part in parts])
            return _UNKNOWN if any(value is _UNKNOWN for value in values) else values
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
