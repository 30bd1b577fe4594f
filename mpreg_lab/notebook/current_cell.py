"""The cell that is executing: its id, its views, and the runs whose output it has."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from mpreg_lab.support.weak_set import WeakSet

if TYPE_CHECKING:
    from mpreg_lab.client.runs.run import Run

cell_id: str | None = None
"""The id that the front end has given it. Not all of them send one."""
with_output: WeakSet[Run] = WeakSet()
"""The runs whose output is in it."""
_views: list[Callable[[], object]] = []
"""The functions that release its views."""
_views_by_cell: dict[str, list[Callable[[], object]]] = {}


def begin_cell(cell: str | None) -> list[object]:
    """Note that a cell starts. Release its views, because the page removes its outputs, and return what they showed."""
    global cell_id, _views  # A kernel runs one cell at a time.
    cell_id = cell
    # A view in this cell cannot leave the last value to the output of an earlier one.
    for run in tuple(with_output):
        run._has_output = False
        with_output.discard(run)
    earlier = _views_by_cell.pop(cell, []) if cell else []
    _views = _views_by_cell.setdefault(cell, []) if cell else []
    return [shown for release in earlier if (shown := release()) is not None]


def release_with_cell(release: Callable[[], object]) -> None:
    """Call this function when the current cell runs again. It returns the object that the view has shown."""
    _views.append(release)
