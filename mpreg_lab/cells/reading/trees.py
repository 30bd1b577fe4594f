"""Copies, builds and searches syntax trees."""

from __future__ import annotations

import ast
from collections.abc import Iterable, Mapping, Sequence
from types import MappingProxyType
from typing import Any, TypeVar

T = TypeVar("T")
N = TypeVar("N", bound=ast.expr | ast.stmt)
Comprehension = ast.ListComp | ast.SetComp | ast.DictComp | ast.GeneratorExp


def copied_tree(tree: T, replaced: Mapping[ast.AST, ast.AST] = MappingProxyType({})) -> T:
    """Return a copy of a node, or of a list or tuple with nodes, that has only their fields and positions.

    All trees of a process share nodes such as `ast.Load()`. For a traceback, IPython gives these a `parent`, through
    which `copy.deepcopy` would copy the tree of a whole library file.

    Args:
        replaced: The nodes that the copy has in place of some of the original.
    """
    original: Any = tree
    made: Any
    if isinstance(original, ast.AST):
        if original in replaced:
            made = replaced[original]
        else:
            names = [name for name in (*original._fields, *original._attributes) if hasattr(original, name)]
            made = type(original)(**{name: copied_tree(getattr(original, name), replaced) for name in names})
    elif type(original) in (list, tuple):
        made = type(original)([copied_tree(part, replaced) for part in original])
    else:
        made = original
    copy: T = made
    return copy


def at(place: ast.expr | ast.stmt, node: N) -> N:
    """Give a new node, and its new parts, the position of another one."""
    return ast.fix_missing_locations(ast.copy_location(node, place))


def load(name: str) -> ast.Name:
    """Return the expression that reads a variable."""
    return ast.Name(name, ast.Load())


def target_of(names: Iterable[str]) -> ast.expr:
    """Return the target `a`, or `a, b`."""
    targets: list[ast.expr] = [ast.Name(name, ast.Store()) for name in names]
    return targets[0] if len(targets) == 1 else ast.Tuple(targets, ast.Store())


def assignment(name: str, value: ast.expr) -> ast.Assign:
    """Return `name = value`, at the position of the value."""
    return at(value, ast.Assign([ast.Name(name, ast.Store())], value))


def as_loops(levels: Sequence[ast.comprehension], body: ast.stmt) -> ast.For:
    """Return the `for` and `if` statements of a comprehension around a statement."""
    for level in reversed(levels):
        for test in reversed(level.ifs):
            body = ast.If(test, [body], [])
        body = ast.For(level.target, level.iter, [body], [])
    assert isinstance(body, ast.For)
    return body


def all_names(*nodes: ast.AST) -> set[str]:
    """Return the names in some code, whatever their scope."""
    return {each.id for node in nodes for each in ast.walk(node) if isinstance(each, ast.Name)}


def has_only_names(target: ast.expr) -> bool:
    """Whether a target only assigns variables, and no item or attribute."""
    return not any(isinstance(node, ast.Attribute | ast.Subscript) for node in ast.walk(target))


def evaluated_parts(node: ast.AST) -> list[ast.AST]:
    """Return the direct parts of some code that are evaluated exactly once, in Python's order."""
    match node:
        case ast.Assign():
            return [node.value, *node.targets]
        case ast.AnnAssign():
            return [] if node.value is None else [node.value, node.target]
        case ast.Dict():
            return [part for pair in zip(node.keys, node.values, strict=True) for part in pair if part is not None]
        case ast.If() | ast.IfExp() | ast.Assert():
            return [node.test]
        case ast.For():
            return [node.iter]
        case ast.BoolOp():
            return [node.values[0]]
        case ast.Compare():
            return [node.left, node.comparators[0]]
        case ast.Lambda() | ast.ListComp() | ast.SetComp() | ast.DictComp() | ast.GeneratorExp():
            return []
        case ast.expr() | ast.keyword() | ast.Expr() | ast.AugAssign() | ast.Return():
            return [part for part in ast.iter_child_nodes(node) if isinstance(part, ast.expr | ast.keyword)]
    return []
