"""The parameters of loops that are one step, as below a seed. `run.frame` still lists their items."""

from __future__ import annotations

import ast
from collections.abc import Iterator, Mapping
from typing import Any

from mpreg_lab.cells.reading.scopes import assigned_names, free_names
from mpreg_lab.workflow.model import ParameterValue
from mpreg_lab.workflow.parameters import parameters_of

from .flow import Flow, Statement

_RANGES = ("range", "arange", "linspace", "logspace", "geomspace")
_ONLY_LIST = frozenset((*_RANGES, "zip", "enumerate", "sorted", "len", "items", "keys", "values", "product"))


def joined_items(flow: Flow, scope: Mapping[str, Any]) -> dict[str, dict[str, tuple[ParameterValue, ...]]]:
    """Return the parameters of each list that would be a fan-out if its items had no order. They can be unknown."""
    joined = {other for each in flow.steps if each.is_block or each.joined for other in (each, *each.joined)}
    found = {}
    for statement in joined:
        match statement.node:
            case ast.Assign([ast.Name(name)], ast.ListComp() as items) if flow.latest[name].maker is statement:
                found[name] = _parameters(statement, items, scope)
    for statement in flow.steps:
        match statement.node:
            case ast.Assign([ast.Name(name)], ast.ListComp(ast.ListComp() as inner) as outer) if (
                flow.latest[name].maker is statement and statement not in joined
            ):
                # Each step of `[[f(a, b) for b in B] for a in A]` has the items of an inner loop.
                both = ast.copy_location(ast.ListComp(inner.elt, [*outer.generators, *inner.generators]), outer)
                if parameters := _parameters(statement, both, scope):
                    found[name] = parameters
        if statement.written.collects is not None:
            name, items = statement.written.collects
            if name in flow.latest and flow.latest[name].maker is statement:
                found[name] = _parameters(statement, items, scope)
    return found


def _parameters(
    statement: Statement, items: ast.ListComp, scope: Mapping[str, Any]
) -> dict[str, tuple[ParameterValue, ...]]:
    """Evaluate the loops once more, if that has no effect."""
    names = list(dict.fromkeys(name for loop in items.generators for name in assigned_names(loop.target)))
    # A list for each variable. A tuple for each of a million items would take longer than many such loops.
    columns: list[ast.expr] = [ast.ListComp(ast.Name(name, ast.Load()), items.generators) for name in names]
    loops = ast.Expression(ast.copy_location(ast.Tuple(columns, ast.Load()), items))
    called = [node.func for node in ast.walk(loops) if isinstance(node, ast.Call)]
    if any(ast.unparse(function).rpartition(".")[2] not in _ONLY_LIST for function in called):
        return {}
    used = {name.id for name in free_names(loops)}
    if not used.isdisjoint([*statement.changed, *statement.changed_globals]):
        return {}
    if any(statement.inputs.get(name) or isinstance(scope.get(name), Iterator) for name in used):
        return {}
    try:
        values = eval(compile(ast.fix_missing_locations(loops), "<items>", "eval"), dict(scope))  # noqa: S307
    except Exception:  # noqa: BLE001  # The step raises it again, with its line.
        return {}
    return parameters_of(dict(zip(names, values, strict=True)), ()) if any(values) else {}
