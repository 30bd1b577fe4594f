"""The variables on which a loop runs."""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum, auto
from typing import Any


class ScopeKind(Enum):
    """Where a loop stands. `apply` of pandas counts as a comprehension."""

    CELL = auto()
    COMPREHENSION = auto()


@dataclass(frozen=True, eq=False)
class Scope:
    """The variables of one execution of a loop.

    Attributes:
        variables: What the names in the loop mean. The replay assigns to this dict.
        globals: The global variables of the functions that are defined beside the loop.
    """

    kind: ScopeKind
    variables: dict[str, Any]
    globals: dict[str, Any]

    @classmethod
    def of_cell(cls, globals_: dict[str, Any]) -> Scope:
        """Return the scope of a `for` statement outside of any function."""
        return cls(ScopeKind.CELL, globals_, globals_)

    @classmethod
    def of_comprehension(cls, globals_: dict[str, Any], own: dict[str, Any]) -> Scope:
        """Return a scope with further variables, whose assignments the notebook does not see."""
        return cls(ScopeKind.COMPREHENSION, globals_ | own, globals_)

    @property
    def is_comprehension(self) -> bool:
        """Whether the variables that the loop assigns end with it."""
        return self.kind is ScopeKind.COMPREHENSION
