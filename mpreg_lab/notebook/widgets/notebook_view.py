"""The widget that shows the cells of a notebook, with the graph of a run."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import msgspec
import traitlets

from mpreg_lab.view.summaries.alerts import Alert
from mpreg_lab.view.summaries.notebook_cells import NotebookRecord
from mpreg_lab.view.summaries.step_states import StepChanges

from .run_view import RunView


class NotebookView(RunView):
    """Has only the graph, in which a box is a cell.

    Args:
        open_cell: Called with the row of the box that was clicked, on the thread that handles widget messages.
        note_page: Called there with the ids of the notebook's cells, in their order on the page.
    """

    opened_cell = traitlets.Int(allow_none=True, default_value=None).tag(sync=True)
    """The row of the cell whose own view is below."""

    def __init__(self, open_cell: Callable[[int], object], note_page: Callable[[list[str]], object]) -> None:
        self._open_cell = open_cell
        self._note_page = note_page
        super().__init__()
        self.actions = ["open"]

    def show(self, record: NotebookRecord) -> None:
        """Show the cells as they are now. Unlike the steps of a run, they can change their texts and arrows."""
        with self._lock:
            self._changes, self._drawn, self._count = StepChanges(), None, 0
        self.update(record)
        self.alerts = msgspec.to_builtins([Alert(text) for text in record.todo.texts()])

    def _handle(self, _widget: object, content: Any, _buffers: object) -> None:
        match content:
            case {"kind": "open", "id": int(number), "step": int(row)}:
                self._open_cell(row)
                self.send({"kind": "answer", "id": number})
            case {"kind": "order", "ids": list(ids)}:
                self._note_page([each for each in ids if isinstance(each, str)])
            case _:
                super()._handle(_widget, content, _buffers)
