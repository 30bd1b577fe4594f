"""Finds the variables of iterations that the notebook has not seen one by one, by listing their items again.

That is only done for the containers of Python and known libraries, so no code of the user runs twice.
"""

from __future__ import annotations

import ast
from collections import ChainMap
from collections.abc import Iterator, Mapping, Sequence
from itertools import islice
from typing import Any

from mpreg_lab.parallel_loops.analysis.compiling import Origin, compile_expression
from mpreg_lab.parallel_loops.runtime.reading.items import expected_length, repeatable

from .outcomes import Condition, variables_in

_Collecting = ast.ListComp | ast.DictComp


def listed_items(items: ast.expr, variables: Mapping[str, Any], most: int) -> list[Any] | None:
    """Return the first items of a loop. None: only the user's code can tell."""
    parts = [items]
    if isinstance(items, ast.Call) and ast.unparse(items.func) in ("product", "itertools.product"):
        parts = items.args
    pure = repeatable(items, variables)
    if pure is None or any(expected_length(part, variables, ()) is None for part in parts):
        return None
    names = {node.id: variables[node.id] for node in ast.walk(pure) if getattr(node, "id", None) in variables}  # type: ignore[attr-defined]
    if getattr(names.get("product"), "__module__", "itertools") != "itertools":
        return None
    try:
        return list(islice(eval(compile_expression(pure, Origin("<items>", 0)), names), most))  # noqa: S307
    except Exception:  # noqa: BLE001  # A table must not end the user's loop.
        return None


def comprehension_of(loop: ast.For, *, is_dict: bool) -> ast.ListComp | None:
    """Return the levels and the result of a comprehension, given the statements that it stands for."""
    levels: list[ast.comprehension] = []
    body: list[ast.stmt] = [loop]
    while True:
        match body:
            case [ast.For(target, items, body)]:
                levels.append(ast.comprehension(target, items, [], 0))
            case [ast.If(test, body)]:
                levels[-1].ifs.append(test)
            case [ast.Expr(ast.Call(_, [value]))]:
                return ast.ListComp(value.elts[1] if is_dict and isinstance(value, ast.Tuple) else value, levels)
            case _:
                return None


def has_combinations(node: _Collecting) -> bool:
    """Whether the results of a comprehension are not one for each item of its first loop."""
    return len(node.generators) > 1 or bool(node.generators[0].ifs) or _inner(node) is not None


def combinations_of(
    node: _Collecting, found: object, variables: Mapping[str, Any], most: int
) -> list[tuple[dict[str, Any], Any]] | None:
    """Return the variables and the result of each combination. None: they are not known, or too many.

    Args:
        found: The value of the comprehension. Those of `[[f(a, b) for b in B] for a in A]` are taken apart.
    """
    if (type(found) is not list and type(found) is not dict) or len(found) > most:
        return None
    try:
        settings = list(islice(_settings(node.generators, {}, variables, most), most + 1))
    except LookupError:
        return None
    if len(settings) != len(found):
        return None
    rows = list(zip(settings, found.values() if type(found) is dict else found, strict=True))
    if (inner := _inner(node)) is None:
        return rows
    inner_rows: list[tuple[dict[str, Any], Any]] = []
    for setting, value in rows:
        parts = combinations_of(inner, value, ChainMap(setting, variables), most - len(inner_rows))  # type: ignore[arg-type]
        if parts is None:
            return rows
        inner_rows += [(setting | own, result) for own, result in parts]
    return inner_rows


def _inner(node: _Collecting) -> _Collecting | None:
    value = node.value if isinstance(node, ast.DictComp) else node.elt
    return value if isinstance(value, _Collecting) else None


def _settings(
    levels: Sequence[ast.comprehension], outer: dict[str, Any], variables: Mapping[str, Any], most: int
) -> Iterator[dict[str, Any]]:
    level, *rest = levels
    items = listed_items(level.iter, ChainMap(outer, variables), most + 1)  # type: ignore[arg-type]
    if items is None or len(items) > most:
        raise LookupError
    conditions = list(map(Condition, level.ifs))
    for item in items:
        setting = outer | variables_in(level.target, item)
        answers = (condition.holds(ChainMap(setting, variables)) for condition in conditions)  # type: ignore[arg-type]
        if (answer := next((each for each in answers if not each), True)) is None:
            raise LookupError
        if answer:
            yield from _settings(rest, setting, variables, most) if rest else [setting]
