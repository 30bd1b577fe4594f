"""The live view of a job that runs in another process: its state, and the graph of its latest run."""

from __future__ import annotations

import contextvars
import threading
from contextlib import suppress
from html import escape

from IPython.display import display
from ipywidgets import HTML, VBox

from mpreg_lab.client.view_guard import ViewGuard
from mpreg_lab.jobs.graphs import Graph
from mpreg_lab.jobs.listing import state_text
from mpreg_lab.jobs.records import Job, read_graph, read_job, request_cancel
from mpreg_lab.notebook.kernel.current_cell import release_with_cell
from mpreg_lab.notebook.widgets.run_view import RunView
from mpreg_lab.view.reports.html import without_math
from mpreg_lab.workflow.record import RunRecord

_EVERY_S = 0.5


class JobDisplay:
    """Follows a job until it ends, or until its cell runs again. The cell does not wait.

    Attributes:
        view: The view of the latest run. None: the job has had none.
        has_ended: Set when the view shows the end of the job, or was released.
    """

    def __init__(self, job: Job) -> None:
        self._job = job
        self._guard = ViewGuard()
        self._state = HTML()
        self._box = VBox([self._state])
        self._shown: tuple[Graph, bool] | None = None
        self._record: RunRecord | None = None
        self.view: RunView | None = None
        self.has_ended = threading.Event()
        self._drawing = threading.Lock()

    def display(self) -> None:
        """Add it to the current cell."""
        self._guard.draw(self._update)
        view = {"version_major": 2, "version_minor": 0, "model_id": self._box.model_id}
        bundle = {"application/vnd.jupyter.widget-view+json": view, "text/plain": state_text(self._job)}
        display(bundle, raw=True)  # type: ignore[no-untyped-call]
        release_with_cell(self._release)
        here = contextvars.copy_context().run  # The context identifies the cell for the kernel.
        threading.Thread(target=here, args=(self._follow,), name="mpreg-job-view", daemon=True).start()

    def _follow(self) -> None:
        while self._job.is_running and not self.has_ended.wait(_EVERY_S):
            if (job := read_job(self._job.number)) is None:
                break
            with self._drawing:
                self._job = job
                if not self.has_ended.is_set():
                    self._guard.draw(self._update)
        self.has_ended.set()

    def _update(self) -> None:
        job = self._job
        self._state.value = without_math(f"<div>{escape(state_text(job))}</div>")
        graph = read_graph(job)
        if graph is None or (graph, job.is_running) == self._shown:
            return
        self._shown = graph, job.is_running
        try:
            record = graph.record(is_running=job.is_running)
        except ValueError:  # Its kernel has a later version of this package.
            return
        before, self._record = self._record, record
        if self.view is not None and before is not None and _is_same_run(before, record):
            self.view.update(record)
            return
        earlier, self.view = self.view, RunView(record, cancel=self._cancel)
        self._box.children = self._state, self.view
        if earlier is not None:
            earlier.close()

    def _cancel(self) -> None:
        with suppress(FileNotFoundError):
            request_cancel(self._job)

    def _release(self) -> None:
        with self._drawing:
            self.has_ended.set()
            for widget in filter(None, (self.view, self._state, self._box)):
                widget.close()


def _is_same_run(before: RunRecord, now: RunRecord) -> bool:
    """Whether a view of one record can go on with another. It keeps its tab and its selection then."""
    names = list(before.table.names)
    return before.began_at == now.began_at and list(now.table.names)[: len(names)] == names
