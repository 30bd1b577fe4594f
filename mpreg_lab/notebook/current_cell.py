"""The cell that is executing: its id, its views, and the runs whose output it has."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any

from mpreg_lab.support.weak_set import WeakSet

from .shell import notebook_shell

if TYPE_CHECKING:
    from mpreg_lab.client.runs.run import Run

cell_id: str | None = None
"""The id that the front end has given it. Not all of them send one."""
turn = 0
"""Counts the executions of cells."""
with_output: WeakSet[Run] = WeakSet()
"""The runs whose output is in it."""
_views: list[Callable[[], object]] = []
"""The functions that release its views."""
_views_by_cell: dict[str, list[Callable[[], object]]] = {}


def begin_cell(cell: str | None) -> list[object]:
    """Note that a cell starts. Release its views, because the page removes its outputs, and return what they showed."""
    global cell_id, turn, _views  # A kernel runs one cell at a time.
    cell_id = cell
    turn += 1
    # A view in this cell cannot leave the last value to the output of an earlier one.
    for run in tuple(with_output):
        run._has_output = False
        with_output.discard(run)
    earlier = _views_by_cell.pop(cell, []) if cell else []
    _views = _views_by_cell.setdefault(cell, []) if cell else []
    return [shown for release in earlier if (shown := release()) is not None]


def number(variables: Mapping[str, Any]) -> int | None:
    """Return what the notebook with these variables shows beside the cell. None: it has no number."""
    result = variables["get_ipython"]().displayhook.exec_result if "get_ipython" in variables else None
    return result.execution_count if result is not None and result.info.store_history else None


def is_run_by_program() -> bool:
    """Return whether a program such as nbclient executes the notebook, from top to bottom and without showing it."""
    return cell_id is None and not _request().get("content", {}).get("allow_stdin", True)


def deleted_cells() -> list[str]:
    """Return the ids of the cells that the user has deleted since the last execution. JupyterLab sends them."""
    found = _request().get("metadata", {}).get("deletedCells")
    return found if isinstance(found, list) else []


def _request() -> dict[str, Any]:
    get_parent = getattr(getattr(notebook_shell(), "kernel", None), "get_parent", None)
    return (get_parent and get_parent()) or {}  # JupyterLite's kernel has none.


def release_with_cell(release: Callable[[], object]) -> None:
    """Call this function when the current cell runs again. It returns the object that the view has shown."""
    _views.append(release)
