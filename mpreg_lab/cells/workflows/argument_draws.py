"""Observes which lines of a workflow cell use a global random generator while the notebook evaluates their arguments.

That happens before any step runs, so these numbers cannot follow a seed that the step of an earlier line sets.
"""

from __future__ import annotations

from types import CodeType

from mpreg_lab.support.global_generators import GLOBAL_GENERATORS
from mpreg_lab.values.inspection.libraries import imported


class ArgumentDraws:
    """Reads the states once for each line, because a fan-out can evaluate many thousands of arguments."""

    def __init__(self) -> None:
        self._last_lines: dict[str, int] = {}
        self._line = 0
        self._marks: dict[str, object] = {}

    def before(self, code: CodeType) -> None:
        """Note that an expression of the cell is about to be evaluated."""
        line = max((line or 0 for _, _, line in code.co_lines()), default=0)
        if line != self._line:
            self._look()
            self._line = line

    def last_lines(self) -> dict[str, int]:
        """Return the last line that has changed each generator."""
        self._look()
        return self._last_lines

    def _look(self) -> None:
        for name, generator in GLOBAL_GENERATORS.items():
            if (module := imported(name)) is not None:
                mark = generator.mark(module)
                if self._marks.get(name, mark) != mark:
                    self._last_lines[name] = max(self._line, self._last_lines.get(name, 0))
                self._marks[name] = mark
