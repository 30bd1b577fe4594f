"""Parses Python code."""

from __future__ import annotations

import ast


def parse_expression(source: str) -> ast.expr:
    """Return the tree of an expression."""
    return ast.parse(source, mode="eval").body
