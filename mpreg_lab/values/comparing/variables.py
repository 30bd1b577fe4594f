"""Observes variables that functions may change themselves, such as counters.

The rule: a variable counts as unchanged if it is as a function found it, or as the function left it.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable
from typing import Any, Generic, TypeVar

from .parts import Part

M = TypeVar("M", bound=Hashable)


class Variable(Generic[M]):
    """The marks that one variable has had. A mark, such as a digest, stands for a value and does not keep it alive.

    Attributes:
        found: Its mark before the function has changed it.
        left: Its marks after the last call that has changed it, and after the run of that call. Empty: there is none.
    """

    def __init__(self, found: M) -> None:
        self.found = found
        self.left: tuple[M, ...] = ()

    def is_unchanged(self, now: M) -> bool:
        """Whether nothing but the function has changed the variable, if it has this mark now."""
        return now == self.found or now in self.left

    def leave(self, now: M) -> None:
        """Note how a call has left the variable."""
        self.left = (now,)

    def settle(self, now: M) -> None:
        """Note how a run has left the variable, if the function has changed it. Other steps may have done so too."""
        if self.left:
            self.left = self.left[0], now


def record(parts: Iterable[Part], mark: Callable[[Any], Hashable]) -> Callable[[], list[str]]:
    """Return a function that returns the names of those variables that have changed since this call."""
    variables = [(part._replace(value=None), Variable(mark(part.value))) for part in parts]
    return lambda: [part.name for part, variable in variables if not variable.is_unchanged(mark(part.current()))]
