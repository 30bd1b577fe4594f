"""The cell that is executing: its id, its views, and the runs whose output it has."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from datetime import datetime
from typing import TYPE_CHECKING, Any, NamedTuple

from mpreg_lab import runtime
from mpreg_lab.support.weak_set import WeakSet

from .shell import notebook_shell

if TYPE_CHECKING:
    from mpreg_lab.client.runs.run import Run

_TOGETHER_S = 1.0
"""Run All sends each request within this time of the one before. A user needs longer to edit a cell."""


class Request(NamedTuple):
    """What a front end tells about an execution.

    Attributes:
        id: See `cell_id`.
        turn: Counts the executions of cells.
        batch: The first turn of the requests that were sent together, as by Run All.
        is_of_program: Whether a program runs the notebook from top to bottom.
        reports_deletions: Whether the front end tells which cells the user deletes, as JupyterLab does.
        deleted: The ids of the cells that were deleted since the last request.
    """

    id: str | None
    turn: int
    batch: int
    is_of_program: bool = False
    reports_deletions: bool = False
    deleted: tuple[str, ...] = ()


class Released(NamedTuple):
    """What a released view has shown, and whether an id proves that its cell is running again."""

    shown: object
    is_certain: bool


class _Queue:
    """Tells whether a request was sent before the previous cell had ended. The front end has a clock of its own."""

    def __init__(self) -> None:
        self.ended_s = 0.0
        self._sent_s = 0.0
        self._offset_s = 0.0
        """Our clock minus that of the front end, at most. It is measured at each request that has not waited."""

    def has_waited(self, sent: object) -> bool:
        if not isinstance(sent, datetime):
            return False
        previous_s = self._sent_s
        self._sent_s = sent.timestamp()
        if self._sent_s - previous_s < _TOGETHER_S and self._sent_s + self._offset_s < self.ended_s:
            return True
        self._offset_s = runtime.monotonic() - self._sent_s
        return False


cell_id: str | None = None
"""The id that the front end has given it. Not all of them send one."""
request = Request(None, 0, 0)
with_output: WeakSet[Run] = WeakSet()
"""The runs whose output is in it."""
_queue = _Queue()
_key = ""
"""Its id, or else its text."""
_views: dict[int, tuple[str, list[Callable[[], object]]]] = {}
"""For each turn that has views, the key of its cell and the functions that release them."""
_replaced: set[int] = set()
"""The turns whose cells have run again under another key."""


def begin_cell(cell: str | None, text: str) -> list[Released]:
    """Note that a cell starts. Release its views, because the page removes its outputs, and return what they showed."""
    global cell_id, _key  # A kernel runs one cell at a time.
    cell_id = cell
    _key = cell or text
    next_request(cell)
    # A view in this cell cannot leave the last value to the output of an earlier one.
    for run in tuple(with_output):
        run.cell_has_output = False
        with_output.discard(run)
    released = []
    for turn, (key, views) in tuple(_views.items()):
        is_same = key == _key and (cell or (turn < request.batch and not request.is_of_program))
        if is_same or turn in _replaced or key in request.deleted:
            released += [(release, key == cell) for release in views]
            del _views[turn]
    _replaced.clear()
    return [Released(shown, is_certain) for release, is_certain in released if (shown := release()) is not None]


def next_request(cell: str | None) -> Request:
    """Count an execution of the cell with this id, and return its request."""
    global request
    message = _request()
    turn = request.turn + 1
    batch = request.batch if _queue.has_waited(message.get("header", {}).get("date")) else turn
    is_of_program = cell is None and is_run_by_program()
    request = Request(cell, turn, batch, is_of_program)
    deleted = message.get("metadata", {}).get("deletedCells")
    if isinstance(deleted, list):
        request = request._replace(reports_deletions=True, deleted=tuple(deleted))
    return request


def end_cell() -> None:
    """Note that the current cell has ended."""
    _queue.ended_s = runtime.monotonic()


def release_turn(turn: int) -> None:
    """Release the views of an earlier execution before the next cell."""
    _replaced.add(turn)


def number(variables: Mapping[str, Any]) -> int | None:
    """Return what the notebook with these variables shows beside the cell. None: it has no number."""
    result = variables["get_ipython"]().displayhook.exec_result if "get_ipython" in variables else None
    return result.execution_count if result is not None and result.info.store_history else None


def is_run_by_program() -> bool:
    """Return whether a program such as nbclient executes the notebook, from top to bottom and without showing it."""
    return cell_id is None and not _request().get("content", {}).get("allow_stdin", True)


def _request() -> dict[str, Any]:
    get_parent = getattr(getattr(notebook_shell(), "kernel", None), "get_parent", None)
    return (get_parent and get_parent()) or {}  # JupyterLite's kernel has none.


def release_with_cell(release: Callable[[], object]) -> None:
    """Call this function when the current cell runs again. It returns the object that the view has shown."""
    if not request.is_of_program:
        _views.setdefault(request.turn, (_key, []))[1].append(release)
