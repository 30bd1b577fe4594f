"""The live view of a cell that the notebook runs in order. A thread updates it from the cell's header."""

from __future__ import annotations

import contextvars
import threading
from contextlib import ExitStack
from typing import Any

from mpreg_lab import runtime
from mpreg_lab.client.view_guard import ViewGuard
from mpreg_lab.notebook import settings
from mpreg_lab.notebook.display.run_display import EVERY_S, CellOutput, graph_views, in_progress
from mpreg_lab.notebook.kernel import current_cell
from mpreg_lab.notebook.kernel.busy_cell import early_messages
from mpreg_lab.notebook.output import kept_output, outlets
from mpreg_lab.view.reports.compared import IN_ORDER
from mpreg_lab.view.summaries.statements import ObservedRecord

from .header import CellHeader
from .observed_run import CellVariables, ObservedRun

_REST = 50
"""An update is followed by this multiple of its processor time without one, because the cell needs the interpreter."""


class LiveView:
    """The widget at the top of the cell, and the output below it for saved notebooks.

    Args:
        actions: Further arguments of `RunView`.
    """

    def __init__(self, header: CellHeader, variables: CellVariables, guard: ViewGuard, **actions: Any) -> None:
        from mpreg_lab.notebook.widgets.run_view import RunView  # An error of its libraries is one of the view.

        self._header = header
        self._record = header.record()
        self._guard = guard
        self._outdated = ""
        self._saved = CellOutput()
        self._stopped = threading.Event()
        self._drawing = threading.Lock()
        self._is_asked = False
        self._until_stop = ExitStack()
        self._view = RunView(
            self._record,
            cancel=lambda: self._header.cancel(),
            stack=lambda row: self._header.stack(self._record, row),
            fetch=lambda step: variables.result(self._record, step),
            items=variables.page,
            refresh=self._refresh,
            folds_when_done=settings.current.finished == "folded",
            **actions,
        )
        self._offer_cancel()
        guard.widgets.add(self._view)
        graph_views.add(self)
        current_cell.release_with_cell(self._release)

    def _refresh(self) -> None:
        self._is_asked = True

    def _release(self) -> None:
        graph_views.discard(self)
        self._view.close()

    def start(self) -> None:
        """Display the view, and update it until `stop`."""
        if kept_output.current is None:
            self._display()
        else:
            kept_output.current.keep_at_top(lambda: self._guard.draw(self._display))
        self._begin_updates()

    def begin_again(self, header: CellHeader, said: str, *, has_outdated: bool) -> None:
        """Show a rerun of the cell from now on, until `stop`."""
        self._header = header
        self._stopped = threading.Event()
        self._view.begin_again(said, has_outdated=has_outdated)
        self._update(header.record())
        self._begin_updates()

    def _begin_updates(self) -> None:
        self._until_stop.enter_context(early_messages(self._view.model_id, self._view.receive_early))
        here = contextvars.copy_context().run  # The context identifies the cell for the kernel.
        threading.Thread(target=here, args=(self._follow, self._stopped), name="mpreg-graph", daemon=True).start()

    def _display(self) -> None:
        bundle, metadata = self._view._repr_mimebundle_()  # type: ignore[misc]  # anywidget has no hints here
        # The output below is updated, so it can have no metadata.
        outlets.show(bundle | {"text/plain": ""}, metadata=metadata | IN_ORDER, raw=True)
        self._saved = CellOutput()
        self._saved.show(in_progress("The cell was running"), awaits=self._view)

    def _follow(self, stopped: threading.Event) -> None:
        shown: object = None
        is_behind = False
        rest_s = EVERY_S
        while not stopped.wait(rest_s):
            began_s = runtime.thread_time()
            with self._drawing:
                version = self._header.version()
                if (is_behind or self._is_asked or version != shown) and not stopped.is_set():
                    shown, self._is_asked = version, False
                    is_behind = bool(self._guard.draw(lambda: self._update(self._header.record())))
            rest_s = max(EVERY_S, _REST * (runtime.thread_time() - began_s))

    def _update(self, record: ObservedRecord) -> bool:
        self._record = record
        is_behind = self._view.update(record, record.small_results())
        self._offer_cancel()
        self._view.show_alerts(record)
        return is_behind

    def _offer_cancel(self) -> None:
        others = [action for action in self._view.actions if action != "cancel"]
        self._view.actions = ["cancel", *others] if self._header.can_cancel else others

    def show_alerts(self) -> None:
        """Update the alerts of the header, because another cell may have outdated this one."""
        if self._record.outdated != self._outdated:
            self._outdated = self._record.outdated
            self._guard.draw(self._view.show_alerts, self._record)

    def stop(self) -> None:
        """End the updates, and wait for one that is in progress."""
        self._stopped.set()
        self._until_stop.close()
        with self._drawing:
            pass

    def show_end(self, run: ObservedRun) -> None:
        """Show the final state in both outputs."""
        self._guard.draw(self._update, run.record)
        self._outdated = run.record.outdated
        bundle = run._bundle()
        self._saved.show(bundle)
        self._view.offer_saved(lambda: bundle)
