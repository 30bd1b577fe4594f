"""Show the live view of a load test in a cell, and its result in saved notebooks."""

from __future__ import annotations

import contextvars
import math
import threading
import weakref
from typing import TYPE_CHECKING

from IPython.display import display

from mpreg_lab import runtime, terminal
from mpreg_lab.client.view_guard import ViewGuard
from mpreg_lab.load import reports
from mpreg_lab.load.findings import finding, has_failed, notes
from mpreg_lab.load.generator import LoadTest
from mpreg_lab.load.result import LoadResult
from mpreg_lab.load.statistics import Measurement
from mpreg_lab.notebook.kernel import current_cell
from mpreg_lab.notebook.kernel.shell import notebook_shell
from mpreg_lab.support.frames import importing_much
from mpreg_lab.view.summaries.load import LoadState
from mpreg_lab.workflow.record import RunRecord, RunStatus

from .run_display import CellOutput, _execution, in_progress

if TYPE_CHECKING:
    from mpreg_lab.notebook.widgets.run_view import RunView

_EVERY_S = 0.5
_USUAL_PROBES = 8
_REST = 50
"""An update is followed by at least this multiple of its processor time without one. The load needs the interpreter."""

_shown_in = weakref.WeakKeyDictionary[LoadResult, int | None]()
"""The number of the execution that has the view of each result."""


def is_in_cell(result: LoadResult) -> bool:
    """Return whether the cell that is executing has the view of a result."""
    return _shown_in.get(result, -1) == _execution()


def show_text(result: LoadResult) -> None:
    """Show a result as text. In a notebook it is no print, because nbval would compare its times."""
    if notebook_shell() is None:
        terminal.say(repr(result))
    else:
        display({"text/plain": repr(result)}, raw=True)  # type: ignore[no-untyped-call]


def state_of(measured: Measurement, opened: str = "") -> LoadState:
    """Return the texts of the view. `opened` is the outcome of the request whose run it shows."""
    is_running = measured.status is RunStatus.RUNNING
    columns, *rows = reports.table(measured)
    plan = measured.plan
    done: float = sum(figures.is_complete for figures in measured.levels)
    if measured.levels and not (last := measured.levels[-1]).is_complete:
        by_time = (measured.now_s - last.began_s) / plan.seconds_of(last.level)
        done += min(1.0, max(by_time, last.calls / (plan.requests or math.inf)))
    return LoadState(
        RunStatus.FAILED if measured.status is RunStatus.DONE and has_failed(measured) else measured.status,
        reports.headline(measured),
        reports.progress(measured),
        round(done / (len(plan.levels) or max(_USUAL_PROBES, done + 1)), 3) if is_running else 1.0,
        "" if is_running else finding(measured),
        columns,
        rows,
        notes(measured),
        [(example.outcome, title) for title, example in reports.examples(measured)],
        opened,
    )


class LoadDisplay:
    """Displays a test in the current cell: the widget, and below it the output for saved notebooks.

    If the widgets fail, only that output is left. `finish` must follow.
    """

    def __init__(self, test: LoadTest) -> None:
        self._cancel = weakref.WeakMethod(test.cancel)  # The view outlasts the test, and must not keep its cluster.
        self._measured = test.measurement()
        self._lock = threading.RLock()
        self._opened = ""
        self._width_px: float = reports.PAGE_PX
        self._run_view: RunView | None = None
        self._is_over = threading.Event()
        self._guard = ViewGuard()
        self._guard.draw(self._open)
        current_cell.release_with_cell(self._release)
        self._saved = CellOutput()
        self._saved.show(
            in_progress(reports.headline(self._measured)), awaits=None if self._guard.has_failed else self.view
        )
        # The context identifies the cell for the kernel.
        here = contextvars.copy_context().run
        self._thread = threading.Thread(target=here, args=(self._follow, test), name="mpreg-load-view", daemon=True)
        self._thread.start()

    def _open(self) -> None:
        with importing_much():
            from ipywidgets import VBox

            from mpreg_lab.notebook.widgets.load_view import LoadView

        self.view = LoadView(self._cancel_test, self._open_run, self._resize)
        self._guard.widgets.add(self.view)
        self._box = VBox([self.view])
        self._guard.widgets.add(self._box)
        self._box.add_class("mpreg-details")
        self._draw()
        # The containers of ipywidgets 7 cannot return this. It has no text, because the output below has it.
        view = {"version_major": 2, "version_minor": 0, "model_id": self._box.model_id}
        display({"application/vnd.jupyter.widget-view+json": view, "text/plain": ""}, raw=True)  # type: ignore[no-untyped-call]

    def _cancel_test(self) -> None:
        if (cancel := self._cancel()) is not None:
            cancel()

    def _follow(self, test: LoadTest) -> None:
        cost_s = 0.0
        while not self._is_over.wait(max(_EVERY_S, _REST * cost_s)):
            began_s = runtime.thread_time()
            self._update(test.measurement())
            cost_s = runtime.thread_time() - began_s

    def _update(self, measured: Measurement) -> None:
        with self._lock:
            self._measured = measured
            self._guard.draw(self._draw)

    def _draw(self) -> None:
        pictures = reports.pictures(self._measured, self._width_px, has_tips=True)
        self.view.update(state_of(self._measured, self._opened), pictures)

    def _resize(self, width_px: int) -> None:
        with self._lock:
            self._width_px = width_px
            self._guard.draw(self._draw)

    def finish(self, result: LoadResult) -> None:
        """Show the result, live and for saved notebooks."""
        self._is_over.set()
        self._thread.join()
        self._update(result._measured)
        saved = {"text/plain": repr(result)}
        if (html := self._guard.draw(result._repr_html_)) is not None:
            saved["text/html"] = html
            self.view.offer_saved(lambda: saved)
        self._saved.show(saved)
        _shown_in[result] = _execution()

    def _open_run(self, outcome: str) -> None:
        """Show the run of a request below the view. With an empty outcome, show none."""
        with self._lock:
            records = {example.outcome: example.record for _, example in reports.examples(self._measured)}
            self._opened = outcome if outcome in records else ""
            self._guard.draw(self._draw_run, records.get(outcome))

    def _draw_run(self, record: RunRecord | None) -> None:
        from mpreg_lab.notebook.widgets.run_view import RunView

        earlier = self._run_view
        self._run_view = None if record is None else RunView(record, {})
        self._box.children = [self.view] if self._run_view is None else [self.view, self._run_view]
        if earlier is not None:
            earlier.close()
        self._draw()

    def _release(self) -> None:
        """Close the widgets, which are no longer displayed."""
        for widget in (*self._guard.widgets, *filter(None, [self._run_view])):
            widget.layout.close()
            widget.close()
