"""The view that Details opens below the progress line of a parallel loop."""

from __future__ import annotations

from mpreg_lab import runtime
from mpreg_lab.client.calls.progress import Progress
from mpreg_lab.client.runs.stuck import RunningStep
from mpreg_lab.view.reports.results_tab import ResultsPage, ResultsQuery, page_of_items
from mpreg_lab.view.summaries.item_tables import export_items
from mpreg_lab.view.summaries.iterations import IterationsRecord
from mpreg_lab.workflow.loop_log import LoopLog
from mpreg_lab.workflow.record import RunRecord, RunStatus

_REST = 20
"""An update is followed by this multiple of its processor time without one, because the loop needs the interpreter."""


class LoopDetails:
    """Follows the log of a loop and not its run, which lacks the iterations in the notebook."""

    def __init__(self, log: LoopLog, progress: Progress) -> None:
        from mpreg_lab.notebook.widgets.run_view import RunView  # An error of its libraries is one of the view.

        self.log = log
        self._progress = progress
        self._record = self._read()
        self._due_s = 0.0
        self.view = RunView(self._record, self._record.results, stack=self._stack, items=self._results_page)
        self.view.first_tab = "Results"  # The graph of a loop is one box.

    def _read(self) -> IterationsRecord:
        return IterationsRecord(self.log, runtime.time() - self.log.began_at)

    def update(self) -> None:
        """Show the iterations as they are now."""
        is_resting = self.log.status == "running" and runtime.monotonic() < self._due_s
        if is_resting or self._record.status is not RunStatus.RUNNING:
            return
        began_s = runtime.thread_time()
        self._record = self._read()
        self.view.update(self._record, self._record.results)
        self._due_s = runtime.monotonic() + _REST * (runtime.thread_time() - began_s)

    def _results_page(self, _shown: RunRecord, query: ResultsQuery) -> ResultsPage:
        table = self._record.item_table()
        if query.target is None:
            return page_of_items(table, query.items)
        code = 'pandas.DataFrame(results).to_csv("table.csv"), with the list that your loop has filled'
        return ResultsPage([], table.name, export=export_items(table, table, query.items, query.target, code))

    def _stack(self, row: int) -> str:
        batch = self._record.logged[row][1].batch
        run = self._progress.run
        if batch is None:
            return "  This iteration runs in the notebook. Stop the cell to see the current line"
        if run is None or run.table is not batch.table:
            return "  This iteration has ended"
        return RunningStep(run, batch.key).stack()

    def release(self) -> None:
        """Close the view."""
        self.view.close()
