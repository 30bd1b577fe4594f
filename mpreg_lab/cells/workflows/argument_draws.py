"""Observes which lines of a workflow cell use a global random generator while the notebook evaluates their arguments.

That happens before any step runs, so these numbers cannot follow a seed or a draw in the step of an earlier line.
"""

from __future__ import annotations

from types import CodeType
from typing import Any

from mpreg_lab.support.global_generators import GLOBAL_GENERATORS
from mpreg_lab.values.inspection.libraries import imported


class ArgumentDraws:
    """Reads the states once for each line, because a fan-out can evaluate many thousands of arguments."""

    def __init__(self) -> None:
        self._line = 0
        self._states: dict[str, tuple[Any, object]] = {}
        """The latest state of each generator, and its mark."""
        self._before: dict[str, dict[int, Any]] = {}
        """For each generator, its state before each line that has changed it."""

    def before(self, code: CodeType) -> None:
        """Note that an expression of the cell is about to be evaluated."""
        line = max((line or 0 for _, _, line in code.co_lines()), default=0)
        if line != self._line:
            self._look()
            self._line = line

    def ended(self) -> ArgumentDraws:
        """Note that the last expression has been evaluated, and return itself."""
        self._look()
        return self

    def _look(self) -> None:
        for name, generator in GLOBAL_GENERATORS.items():
            if (module := imported(name)) is not None:
                mark = generator.mark(module)
                if (known := self._states.get(name)) is None or known[1] != mark:
                    self._states[name] = generator.state(module), mark
                    if known is not None:
                        self._before.setdefault(name, {}).setdefault(self._line, known[0])

    @property
    def lines(self) -> set[int]:
        """The lines that have changed a generator."""
        return {line for lines in self._before.values() for line in lines}

    def last_line(self, name: str) -> int:
        """Return the last line that has changed the generator of a module, or 0."""
        return max(self._before.get(name, ()), default=0)

    def rewind(self, line: int) -> None:
        """Undo what the arguments have drawn from a line on, and what steps on threads have drawn."""
        for name, (state, _) in self._states.items():
            later = (state for number, state in self._before.get(name, {}).items() if number >= line)
            GLOBAL_GENERATORS[name].restore(imported(name), next(later, state))
