"""Notices changes of the rows and groups that were made for a loop. They matter only if the notebook uses them."""

from __future__ import annotations

from typing import Any

from mpreg_lab.values.comparing.fingerprint import fingerprint

from .rows import Row, RowReader


class OwnItems:
    """The tables among the inputs of one batch, unless the trace has them anyway."""

    def __init__(self) -> None:
        self._rows = RowReader()
        self._noted: list[tuple[str, Any, Row | bytes]] = []

    def add(self, name: str, table: Any) -> None:
        """Note the state of a table."""
        self._noted.append((name, table, self._rows.read(table) or fingerprint(table).digest))

    def changed(self) -> set[str]:
        """Return the variables whose table some iteration has changed."""
        found = set()
        for name, table, noted in self._noted:
            if name not in found and not self._is_same(table, noted):
                found.add(name)
        return found

    def _is_same(self, table: Any, noted: Row | bytes) -> bool:
        if isinstance(noted, Row):
            return noted.equals(self._rows.read(table))
        return fingerprint(table).digest == noted
