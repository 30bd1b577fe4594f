"""Observes what the code that makes the items does to the variables of the work, to settings and to files."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from typing import Any

from mpreg_lab.engine.calling.change_check import ChangeCheck
from mpreg_lab.engine.settings.process_marks import ProcessMarks
from mpreg_lab.values.comparing.parts import Part


class SourceWatch:
    """Notes the present state. See `SourceLedger` for files.

    Args:
        shared: The values that the code may change, by their names.
        names: The names in the code. None: it is not the user's, and settings are not compared.
        assigned: The variables that it may assign.
    """

    def __init__(self, shared: Mapping[str, Any], names: Collection[str] | None, assigned: Iterable[Part] = ()) -> None:
        self._names = names or ()
        self._settings = None if names is None else ProcessMarks(generators=())
        current = [part._replace(value=part.current()) for part in assigned]
        self._check = None
        if shared or current:
            self._check = ChangeCheck(shared, process=False, is_strict=True).watch(current)

    @property
    def is_idle(self) -> bool:
        """Whether there is nothing to compare."""
        return self._check is None and self._settings is None

    def changed_variable(self) -> str:
        """Return a variable that has changed, in quotation marks. Empty: none."""
        return next((repr(change.name) for change in self._check.changes()), "") if self._check else ""

    def changed_setting(self) -> str:
        """Return a setting that has changed. Empty: none."""
        for name, kind in () if self._settings is None else self._settings.changes(self._names):
            if kind == "setting" and (name != "rcParams" or name in self._names):  # The first figure changes these.
                return name
        return ""
