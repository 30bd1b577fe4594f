"""Copies of syntax trees."""

from __future__ import annotations

import ast
from collections.abc import Mapping
from types import MappingProxyType
from typing import Any, TypeVar

T = TypeVar("T")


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
