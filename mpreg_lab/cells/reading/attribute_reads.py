"""Finds the attributes that some lines read of a variable, so that only these need to travel."""

from __future__ import annotations

import ast
from collections.abc import Collection
from dataclasses import dataclass, field

from mpreg_lab.libraries import conventions

Wanted = tuple[str, ...] | None
"""The attributes of a variable that the rest reads. None: it needs the object itself."""


@dataclass
class Reads:
    """How the lines of the rest use one variable of a stage."""

    _is_whole: bool = False
    _attributes: set[str] = field(default_factory=set)
    _certain: set[str] = field(default_factory=set)

    def add(self, name: str, line: ast.stmt, certain: Collection[ast.AST]) -> None:
        """Note a line that reads the variable.

        Args:
            certain: The expressions in it that each iteration evaluates.
        """
        nodes = list(ast.walk(line))
        called = {node.func for node in nodes if isinstance(node, ast.Call)}
        owners: set[ast.AST] = set()
        for node in nodes:
            match node:
                case ast.Attribute(ast.Name(owner), attribute, ast.Load()) if owner == name and node not in called:
                    owners.add(node.value)
                    self._attributes.add(attribute)
                    self._certain.update([attribute] if node in certain else ())
                    self._is_whole |= attribute.startswith("__") or bool(conventions.indexer(attribute))
                case ast.Constant(str(text)) if f"{name}." in text:  # As in `table.query("x > @fitted.limit")`.
                    self._is_whole = True
        mentions = {node for node in nodes if isinstance(node, ast.Name) and node.id == name}
        self._is_whole |= not owners or owners != mentions

    @property
    def wanted(self) -> Wanted:
        """The attributes to read ahead. One that only some iterations read may be slow, or may warn."""
        if self._is_whole or self._attributes != self._certain:
            return None
        return tuple(sorted(self._attributes))
