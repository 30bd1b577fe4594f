"""Tells the cache which earlier runs are those of the current cell, also after an edit and in a new kernel."""

from __future__ import annotations

from collections.abc import Iterable

from mpreg_lab.notebook.kernel import current_cell
from mpreg_lab.values.comparing.fingerprint import combined


def identities_of(text: str, name: str, assigned: Iterable[str]) -> tuple[str, ...]:
    """Return `CellLines.identities` for the current cell. A copy of a cell continues from the original.

    Args:
        name: The name of its workflow, by which the user says which cells are the same. May be empty.
        assigned: Its variables. Without an id, a cell with the same ones is taken for an edit.
    """
    if name:
        return (f"cell named {name}",)
    by_text = f"cell with the text {combined(text.strip()).hex()}"
    if current_cell.cell_id:
        return f"cell {current_cell.cell_id}", by_text
    return f"cell with the names {combined(*sorted(assigned)).hex()}", by_text
