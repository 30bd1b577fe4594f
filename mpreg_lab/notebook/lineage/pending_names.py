"""The variables whose values are not in the notebook yet. They are absent from it, so that none is ever stale.

A name is pending for one of two reasons. A run that will assign it is in progress, and its old value is set aside in
case that run fails. Or its value is a large result on another machine.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any, NamedTuple

from mpreg_lab.client.runs.run import Run

_ABSENT = object()
_TO_DELETE = object()
"""The value of a pending name during a cell that only deletes it. `del` needs a variable, but not its value."""


class RemoteValue(NamedTuple):
    """A result that has stayed on its node.

    Attributes:
        step: Its step or fan-out.
        is_shared: Whether other variables share objects with it. They are fetched together.
        fetch: Assigns it. Raises MagicError if it is gone.
    """

    run: Run
    step: str
    is_shared: bool
    fetch: Callable[[], None]


class PendingNames:
    """The pending names of one notebook.

    Attributes:
        remote: Those whose values are on another machine.
    """

    def __init__(self, variables: dict[str, Any]) -> None:
        self._variables = variables
        self._old: dict[str, Any] = {}
        self._to_delete: list[str] = []
        self.remote: dict[str, RemoteValue] = {}

    def old_values(self) -> dict[str, Any]:
        """Return the values that are set aside."""
        return {name: value for name, value in self._old.items() if value is not _ABSENT}

    def address(self, name: str) -> int:
        """Return the id of a variable, also if its value is set aside. That of None if there is no such variable."""
        value = self._variables.get(name, self._old.get(name))
        return id(None if value is _ABSENT else value)

    def set_aside(self, names: Iterable[str]) -> None:
        """Remove some variables from the notebook until `bring_back` is called."""
        for name in names:
            if name not in self._old:
                self._old[name] = self._variables.pop(name, _ABSENT)

    def bring_back(self) -> None:
        """Give the notebook all values that are set aside."""
        self._variables.update(self.old_values())
        self._old.clear()

    def allow_deletion(self, names: Iterable[str]) -> None:
        """Let the next cell delete some pending names without their values."""
        for name in names:
            if name not in self._variables:
                self._variables[name] = _TO_DELETE
                self._to_delete.append(name)

    def take_replaced(self) -> set[str]:
        """Return the names that cells have deleted, or have assigned while their old values were set aside."""
        names, self._to_delete = self._to_delete, []
        replaced = {name for name in names if name not in self._variables}
        for name in names:
            if self._variables.get(name) is _TO_DELETE:  # The cell has not reached its `del`.
                del self._variables[name]
        for name in replaced:
            self.remote.pop(name, None)
        replaced.update(name for name in self._old if name in self._variables)
        for name in replaced:
            self._old.pop(name, None)
        return replaced

    def forget_assigned(self) -> None:
        """Release the remote values whose names have become variables."""
        for name in [name for name in self.remote if name in self._variables]:
            del self.remote[name]
