"""`%mpreg graph`: the cells of the notebook as one graph, which follows them until its cell runs again."""

from __future__ import annotations

import threading
from collections.abc import Sequence
from typing import TYPE_CHECKING

from IPython.display import display

from mpreg_lab import runtime
from mpreg_lab.client.view_guard import ViewGuard
from mpreg_lab.notebook.clusters import Notebook
from mpreg_lab.notebook.kernel import current_cell
from mpreg_lab.notebook.kernel.current_cell import release_with_cell
from mpreg_lab.notebook.kernel.shell import notebook_shell
from mpreg_lab.notebook.lineage.cell_names import cell_names
from mpreg_lab.notebook.lineage.changed_inputs import check_cells
from mpreg_lab.notebook.lineage.executions import Cell
from mpreg_lab.notebook.lineage.lineage import Lineage
from mpreg_lab.support.frames import importing_much
from mpreg_lab.view.reports.html import graph_html, notebook_html
from mpreg_lab.view.summaries.cell_lines import by_lines
from mpreg_lab.view.summaries.notebook_cells import NotebookRecord, Todo
from mpreg_lab.workflow.record import RunRecord, RunStatus

from .run_display import CellOutput, RunDisplay, show_alerts

if TYPE_CHECKING:
    from mpreg_lab.notebook.widgets.run_view import RunView


def show_notebook(notebook: Notebook, forgotten: Sequence[int] = ()) -> None:
    """Show the graph in the current cell, after noting the numbers of cells that were deleted."""
    names = cell_names(notebook.names)
    names.update()
    lineage = names.lineage
    lineage.read_log()
    if forgotten:
        lineage.forget(forgotten)
        show_alerts()
    if not lineage.cells() and forgotten:
        notebook.say("No cell is left in the graph")
    elif not lineage.cells():
        notebook.say("No workflow cell has run yet. Begin a cell with %%mpreg_workflow")
    elif not notebook.silent:
        # A notebook can change a file, and then repeat a cell further down. Only the last copy must be current.
        last_copies = {cell.text: cell for cell, _ in lineage.cells()}
        check_cells(lineage, last_copies.values(), notebook.names, only_files=False)
        show_alerts()
        if notebook.plain:
            summaries = [summary for _, summary in lineage.cells()]
            notebook.say(NotebookRecord(summaries, _todo(lineage), runtime.time()).text())
        else:
            NotebookGraph(lineage).display()


def _todo(lineage: Lineage) -> Todo:
    request = current_cell.request
    is_edited = notebook_shell() is not None and not request.is_of_program
    return lineage.todo()._replace(may_be_deleted=is_edited and not request.reports_deletions)


class NotebookGraph:
    """The live graph, the view of the cell that was clicked, and the output for saved notebooks."""

    def __init__(self, lineage: Lineage) -> None:
        self._lineage = lineage
        self._lock = threading.RLock()
        self._guard = ViewGuard()
        self._saved = CellOutput()
        self._cells: list[Cell] = []
        self._pictures: dict[RunRecord, str] = {}
        """The graphs of the runs that have ended."""
        self._opened: tuple[Cell, RunRecord | None] | None = None
        self._details: RunDisplay | RunView | None = None
        self._is_released = False

    def display(self) -> None:
        """Add the graph to the current cell."""
        release_with_cell(self.release)
        self._guard.draw(self._display_widget)
        self.update()
        self._lineage.listeners.append(self.update)

    def _display_widget(self) -> None:
        with importing_much():
            from ipywidgets import VBox

            from mpreg_lab.notebook.widgets.notebook_view import NotebookView

        self.view = NotebookView(self._toggle, self._note_page)
        self._guard.widgets.add(self.view)
        self._saved.copy_of = self.view
        self.box = VBox([self.view])
        self._guard.widgets.add(self.box)
        self.box.add_class("mpreg-notebook")
        # It has no text, because the output below has it.
        view = {"version_major": 2, "version_minor": 0, "model_id": self.box.model_id}
        display({"application/vnd.jupyter.widget-view+json": view, "text/plain": ""}, raw=True)  # type: ignore[no-untyped-call]

    def update(self) -> None:
        """Show the cells as they are now. Can be called from any thread."""
        with self._lock:
            cells = self._lineage.cells()
            if self._is_released or not cells:
                return
            self._cells = [cell for cell, _ in cells]
            record = NotebookRecord([summary for _, summary in cells], _todo(self._lineage), runtime.time())
            self._guard.draw(self._draw, record)
            if self._guard.has_failed:
                self._saved.show({"text/plain": record.text()})

    def _draw(self, record: NotebookRecord) -> None:
        self.view.show(record)
        if self._opened is not None:
            self._open(self._opened[0] if self._opened[0] in self._cells else None)
        if record.status is RunStatus.RUNNING and self._saved.is_shown:
            return  # The end follows, and a cell should not pay for both.
        ended = [cell.record for cell in record.cells if cell.record and cell.record.status is not RunStatus.RUNNING]
        self._pictures = {each: self._pictures.get(each) or graph_html(by_lines(each)) for each in ended}
        text = "Graph of the workflow cells"  # nbval compares it, and later cells would change any count.
        self._saved.show({"text/plain": text, "text/html": notebook_html(record, self._pictures)})

    def _note_page(self, ids: list[str]) -> None:
        self._lineage.note_page(ids)
        show_alerts()

    def _toggle(self, row: int) -> None:
        with self._lock:
            if row in range(len(self._cells)) and not self._is_released:
                has_steps = self._cells[row].record is not None
                is_open = self._opened is not None and self._opened[0] is self._cells[row]
                self._guard.draw(self._open, None if is_open or not has_steps else self._cells[row])

    def _open(self, cell: Cell | None) -> None:
        """Show the latest run of a cell below the graph."""
        self.view.opened_cell = None if cell is None else self._cells.index(cell)
        opened = None if cell is None else (cell, cell.record)
        if opened != self._opened:
            self._opened = opened
            self._close_details()
            self._details = None if cell is None else _view_of(cell)
        view = self._details.view if isinstance(self._details, RunDisplay) else self._details
        if view is not None and cell is not None and cell.record is not None:
            view.show_alerts(cell.record)
        self.box.children = [self.view] if view is None else [self.view, view]

    def _close_details(self) -> None:
        details, self._details = self._details, None
        if isinstance(details, RunDisplay):
            details.release()
        elif details is not None:
            details.close()

    def release(self) -> None:
        """Close the widgets, which are no longer displayed."""
        with self._lock:
            self._is_released = True
            if self.update in self._lineage.listeners:
                self._lineage.listeners.remove(self.update)
            self._close_details()
            for widget in self._guard.widgets:
                widget.layout.close()
                widget.close()


def _view_of(cell: Cell) -> RunDisplay | RunView | None:
    from mpreg_lab.notebook.widgets.run_view import RunView

    if (run := cell.run()) is None:
        return None if cell.record is None else RunView(cell.record.copy())
    live = RunDisplay(run)
    if live.guard.has_failed:
        return None
    # A re-run belongs in the cell itself, which has its output and its variable.
    live.view.actions = ["cancel", "fetch", "stack", "items"]
    live.view.folds_when_done = False
    return live
