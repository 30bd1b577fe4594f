"""Parses Python code while other threads do the same."""

from __future__ import annotations

import ast
from typing import Any

from .frames import without_collections


def parse_module(source: str, filename: str = "<unknown>") -> ast.Module:
    """Same as `ast.parse`."""
    tree: ast.Module = _parse(source, filename, "exec")
    return tree


def parse_expression(source: str) -> ast.expr:
    """Return the tree of an expression."""
    tree: ast.Expression = _parse(source, "<unknown>", "eval")
    return tree.body


def literal_value(source: str) -> Any:
    """Same as `ast.literal_eval`."""
    return ast.literal_eval(parse_expression(source.lstrip(" \t")))


def _parse(source: str, filename: str, mode: str) -> Any:
    try:
        return ast.parse(source, filename, mode)  # noqa: TID251
    except SystemError:
        # Python 3.11 has one counter for the depth of all trees that are being built (CPython's issue 106905). A
        # garbage collection can run finalizers in the middle of one, and so let another thread build its own.
        with without_collections():
            return ast.parse(source, filename, mode)  # noqa: TID251
