"""Finds the nested loops whose combinations are the rows of one table.

    for a in A:                      for a in A:
        model = prepare(a)               scores = []
        for b in B:                      for fold in range(5):
            out[a, b] = fit(model, b)        scores.append(fit(a, fold))
                                         out[a] = mean(scores)

The left loop has a row for each `a` and `b`. The right one sums up its inner loop, so it has a row for each `a`.
"""

from __future__ import annotations

import ast
import builtins
from collections.abc import Callable, Iterator, Sequence

from mpreg_lab.cells.reading.trees import copied_tree

Place = tuple[int, int]


def place_of_loop(loop: ast.stmt) -> Place:
    """Return what identifies a loop in all copies of its code."""
    return loop.lineno, loop.col_offset


def sweep_levels(loop: ast.For) -> list[ast.For]:
    """Return a loop, and the loops inside it that vary further parameters."""
    body = list(opened(loop.body))
    inner = [each for each in body if isinstance(each, ast.For) and any(map(_has_work, each.body))]
    if len(inner) != 1 or inner[0].orelse:
        return [loop]
    filled = containers_in(inner[0].body)
    if not all(_keeps_no_result(each, set(filled)) for each in body[body.index(inner[0]) + 1 :]):
        return [loop]
    return [loop, *sweep_levels(inner[0])]


def opened(body: Sequence[ast.stmt]) -> Iterator[ast.stmt]:
    """Yield some statements. A `with`, or an `if` without `else`, is followed by those inside it."""
    for statement in body:
        yield statement
        if isinstance(statement, ast.With) or (isinstance(statement, ast.If) and not statement.orelse):
            yield from opened(statement.body)


def containers_in(body: Sequence[ast.stmt]) -> dict[str, ast.expr | None]:
    """Return the containers that some statements fill, each with its key. None: they append."""
    found: dict[str, ast.expr | None] = {}
    for node in (node for statement in body for node in ast.walk(statement)):
        match node:
            case ast.Call(ast.Attribute(ast.Name(name), "append")) | ast.AugAssign(ast.Name(name), _, ast.List()):
                found[name] = None
            case ast.Subscript(ast.Name(name) | ast.Attribute(ast.Name(name), "loc" | "at"), key, ast.Store()):
                found[name] = key
            case ast.Subscript(part, column, ast.Store()) if owner := part_of_variable(part):
                found[owner[0]] = ast.List([owner[1], column])  # `grid[a][b]` has one key after the other.
    return found


def part_of_variable(node: ast.expr) -> tuple[str, ast.expr] | None:
    """Return the variable and the key in `table[key]` or `table.setdefault(key, ...)`."""
    match node:
        case ast.Subscript(ast.Name(name), key) | ast.Call(ast.Attribute(ast.Name(name), "setdefault"), [key, _]):
            return name, key
    return None


def with_watched_levels(
    body: Sequence[ast.stmt], levels: Sequence[ast.For], watcher: Callable[[], ast.expr]
) -> list[ast.stmt]:
    """Return a copy of some statements in which these loops read `watcher(items, place)`."""
    copies: list[ast.stmt] = [copied_tree(statement) for statement in body]
    places = set(map(place_of_loop, levels))
    for node in [node for statement in copies for node in ast.walk(statement)]:
        if isinstance(node, ast.For) and place_of_loop(node) in places:
            place = ast.Tuple([ast.Constant(number) for number in place_of_loop(node)], ast.Load())
            node.iter = ast.Call(watcher(), [node.iter, place], [])
    return copies


def _has_work(statement: ast.stmt) -> bool:
    functions = [node.func for node in ast.walk(statement) if isinstance(node, ast.Call)]
    return not all(
        hasattr(builtins, getattr(each, "id", "")) or getattr(each, "attr", "") == "append" for each in functions
    )


def _keeps_no_result(statement: ast.stmt, filled: set[str]) -> bool:
    """Whether a statement below the inner loop has no result, or only stores what that has collected."""
    match statement:
        case ast.Expr(ast.Call(ast.Attribute(_, "append" | "extend"), [value])) | ast.Assign([ast.Subscript()], value):
            return isinstance(value, ast.Name) and value.id in filled
        case ast.If(_, _, []) | ast.With():  # `opened` yields the statements inside it too.
            return True
    return isinstance(statement, ast.Expr | ast.Pass | ast.Delete)
