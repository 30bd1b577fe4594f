"""Takes back what a loop has assigned, if its results prove doubtful only after they were replayed."""

from __future__ import annotations

from collections import Counter, OrderedDict, defaultdict, deque
from typing import Any

from mpreg_lab.parallel_loops.analysis.division import DividedLoop
from mpreg_lab.parallel_loops.worker.places import is_constant

_CONTAINERS = (list, dict, set, deque, Counter, OrderedDict, defaultdict)
_MOST_ITEMS = 100_000
"""A larger container is not copied, because each parallel run would pay for that."""
_ABSENT: Any = object()


class EarlierVariables:
    """The variables that a loop assigns or changes, as they are before a parallel run."""

    def __init__(self, division: DividedLoop, namespace: dict[str, Any]) -> None:
        self._namespace = namespace
        variables = division.variables
        changed = (variables.changed | variables.models) - variables.given
        names = sorted(filter(str.isidentifier, variables.assigned | changed))
        # A reference to an object that the loop replaces would keep its memory.
        self._values = {name: namespace.get(name, _ABSENT) for name in names}
        self._values = {name: value for name, value in self._values.items() if name in changed or is_constant(value)}
        self._names = names
        self._contents = {
            name: value.copy()
            for name, value in self._values.items()
            if type(value) in _CONTAINERS and len(value) <= _MOST_ITEMS and name not in variables.deep
        }

    def withdraw(self) -> dict[str, Any]:
        """Give the variables their earlier values, and delete those for which that is not possible.

        Returns:
            The deleted variables whose objects are older than the parallel run.
        """
        deleted = {}
        for name in self._names:
            value = self._values.get(name, _ABSENT)
            if name in self._contents:
                _refill(value, self._contents[name])
                self._namespace[name] = value
            elif value is not _ABSENT and is_constant(value):
                self._namespace[name] = value
            elif self._namespace.pop(name, _ABSENT) is not _ABSENT and value is not _ABSENT:
                deleted[name] = value
        return deleted


def _refill(container: Any, content: Any) -> None:
    container.clear()
    if isinstance(container, list | deque):
        container.extend(content)
    else:
        container.update(content)
