"""Gives a node process the settings of `polars.Config`. Most are environment variables, which it has already."""

from __future__ import annotations

from typing import Any

from mpreg_lab.support.patches import after_import
from mpreg_lab.values.copies.class_rules import adapter
from mpreg_lab.values.inspection.libraries import imported


def read() -> dict[str, Any]:
    """Return the settings of this process that are no environment variables."""
    return {} if imported("polars") is None else adapter("polars").number_formats()


class PolarsFollower:
    """Applies the settings in a node process, as soon as that has imported polars."""

    def __init__(self) -> None:
        self._wanted: dict[str, Any] = {}
        self._is_imported = False
        after_import("polars", self._begin)

    def apply(self, formats: dict[str, Any]) -> None:
        """Follow a result of `read`, and the environment."""
        changed = {} if formats == self._wanted else formats
        self._wanted = formats
        if self._is_imported:
            adapter("polars").use_config(changed)

    def _begin(self, _module: object) -> None:
        self._is_imported = True
        adapter("polars").use_config(self._wanted)
