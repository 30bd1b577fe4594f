"""The variables on which a loop runs."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace
from enum import Enum, auto
from typing import Any


class ScopeKind(Enum):
    """Where a loop stands. `apply` of pandas counts as a comprehension."""

    CELL = auto()
    COMPREHENSION = auto()
    FUNCTION = auto()


@dataclass(frozen=True, eq=False)
class Scope:
    """The variables of one execution of a loop.

    Attributes:
        variables: What the names in the loop mean. The replay assigns to this dict.
        globals: The global variables of the functions that are defined beside the loop.
        notebook: Those of the cell, which differ for a loop in a module.
        local_names: The variables of the function that has the loop.
        outdated: Returns the variables that stand for an attribute which other code has assigned since.
    """

    kind: ScopeKind
    variables: dict[str, Any]
    globals: dict[str, Any]
    notebook: dict[str, Any]
    local_names: frozenset[str] = frozenset()
    outdated: Callable[[], list[str]] = list

    @classmethod
    def of_cell(cls, globals_: dict[str, Any]) -> Scope:
        """Return the scope of a `for` statement outside of any function."""
        return cls(ScopeKind.CELL, globals_, globals_, globals_)

    def for_comprehension(self, own: dict[str, Any]) -> Scope:
        """Return a scope with further variables, whose assignments this one does not see."""
        return replace(self, kind=ScopeKind.COMPREHENSION, variables=self.variables | own)

    def name_of_global(self, name: str) -> str:
        """Return the name under which `variables` has a global variable. A local one may hide it."""
        return f"global {name}" if name in self.local_names else name

    @property
    def is_comprehension(self) -> bool:
        """Whether the variables that the loop assigns end with it."""
        return self.kind is ScopeKind.COMPREHENSION
