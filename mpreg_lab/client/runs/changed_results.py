"""Finds the results that differ between two runs."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from mpreg_lab.values.comparing.differing_parts import first_difference
from mpreg_lab.values.comparing.fingerprint import fingerprint
from mpreg_lab.view.formats.values import ShownResult
from mpreg_lab.view.reports.compare import ChangedResult

NOT_KEPT = object()
"""Stands for a result that a run no longer has as it was returned."""


def changed_results(results: Iterable[tuple[str, Any, Any]]) -> dict[str, ChangedResult | None]:
    """Return those of (name, old, new) that are not known to be equal. None: they are not known to differ either."""
    found: dict[str, ChangedResult | None] = {}
    for name, old, new in results:
        try:
            if any(value is NOT_KEPT or isinstance(value, ShownResult) for value in (old, new)):
                found[name] = None
            elif (part := first_difference(old, new)) is not None:
                is_unknown = type(part.old) is type(part.new) and fingerprint(part.new).unknown
                found[name] = None if is_unknown else ChangedResult(*part)
        except Exception:  # noqa: BLE001  # It compares objects of the user.
            found[name] = None
    return found
