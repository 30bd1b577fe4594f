"""Frees a deleted or replaced value that the run of a workflow cell has too. `Out`, `_` and views keep that run."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable
from functools import lru_cache
from typing import TYPE_CHECKING, Any

from mpreg_lab import terminal
from mpreg_lab.system.machine import return_freed_memory
from mpreg_lab.values.inspection.libraries import imported

if TYPE_CHECKING:
    from mpreg_lab.client.runs.run import Run

    from .lineage.cell_names import CellNames

OUTPUT_NAME = re.compile(r"_{1,3}|_\d+")
"""The names under which IPython keeps outputs. A name such as `_first` is a variable of the user."""
_NAMED_BYTES = 50_000_000


class Deletions:
    """Notices the variables that a cell deletes or assigns again. Python reports neither.

    It only keeps their addresses. An object that a run has cannot lose its address to another one.
    """

    def __init__(self, variables: dict[str, Any]) -> None:
        self._variables = variables
        self._addresses: set[int] = set()
        self._cells: CellNames | None = None
        """Those from before the cell, because `%reset` removes them."""

    def before_cell(self) -> None:
        """Note the variables, if there has been a workflow cell. Call it again when runs have assigned further ones."""
        module = imported("mpreg_lab.notebook.lineage.cell_names")
        if module is not None and module.has_cell_names(self._variables):
            self._cells = module.cell_names(self._variables)
            self._addresses.update(self._values(self._cells))

    def _values(self, cells: CellNames) -> dict[int, object]:
        """Return the values of the user's variables by their addresses, with those that a failed run would restore."""
        names = self._variables.copy() | cells.pending.old_values()
        return {id(value): value for name, value in names.items() if not _is_output(name)}

    def after_cell(self) -> None:
        """Move the large values that are only left in runs to disk."""
        cells, self._cells = self._cells, None
        addresses, self._addresses = self._addresses, set()
        if cells is None:
            return
        values = self._values(cells)
        if gone := addresses - values.keys():
            _free([run for run in list(cells._cells) if run.done and id(run) not in values], gone, values.values())


@lru_cache(10_000)  # Each cell asks about all variables.
def _is_output(name: object) -> bool:
    return OUTPUT_NAME.fullmatch(str(name)) is not None


def _free(runs: Collection[Run], gone: set[int], variables: Iterable[object]) -> None:
    """Free the objects with some addresses in runs, unless the values of variables have them. Say so if much stays."""
    from mpreg_lab.client.runs.unused_values import UnusedValues, addresses_in, with_parts

    runs = [run for run in runs if id(run) in gone or not gone.isdisjoint(addresses_in(run))]
    if not runs:
        return
    # After `for table in tables`, `del table` frees nothing, and the run must keep the list of the notebook.
    used = {id(part) for value in variables for part in with_parts(value)}
    deleted = UnusedValues(lambda value: id(value) in gone and id(value) not in used)
    # While a variable has held a run, the values that were deleted have stayed in it.
    of_deleted_runs = UnusedValues(lambda value: id(value) not in used)
    for run in runs:
        (of_deleted_runs if id(run) in gone else deleted).free(run)
    has_freed, left_bytes = deleted.has_freed or of_deleted_runs.has_freed, deleted.left_bytes
    del deleted, of_deleted_runs  # They keep the values.
    if has_freed:
        return_freed_memory()
    if left_bytes >= _NAMED_BYTES:
        terminal.advise(
            f"About {left_bytes / 1e6:,.0f} MB of the deleted or replaced values stay in memory: the run of a workflow "
            "cell has them, and they cannot move to disk. They are freed when that cell runs again or is deleted."
        )
