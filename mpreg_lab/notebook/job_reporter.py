"""Runs in the kernel of a job, and tells the runner about the runs of each cell. The runner calls these functions."""

from __future__ import annotations

import threading
import time
from collections import deque
from collections.abc import Iterable
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Literal

import msgspec
from IPython.core.getipython import get_ipython

from mpreg_lab.client import history
from mpreg_lab.jobs.graphs import MESSAGE_TYPE, News, graph_of
from mpreg_lab.view.formats.values import encodable
from mpreg_lab.view.reports.state import headline
from mpreg_lab.view.summaries.cell_lines import by_lines
from mpreg_lab.workflow.record import RunRecord, RunStatus
from mpreg_lab.workflow.steps.masking import Mask

from .kernel import job

if TYPE_CHECKING:
    from mpreg_lab.client.runs.saved_run import SavedRun

ReportFormat = Literal["html", "json"] | None

_EVERY_S = 0.5
_REST = 50
"""A message is followed by this multiple of its processor time without one, because the cell needs the interpreter."""
_MOST_RUNS = 20
"""A cell with more runs reports only its last ones."""
_LAST_OUTPUT_S = 10.0

_reporter: Reporter


def begin(number: int, report: ReportFormat) -> None:
    """Report on all further cells."""
    global _reporter
    job.current = job.KernelJob(number)
    _reporter = Reporter(job.current, report)


def end_cell() -> None:
    """Report the outcome of the cell that has just ended."""
    _reporter.end_cell()


def wait_for_detached_cells() -> None:
    """Wait for the runs that would end with the kernel. Raise the exception of the first one that has failed."""
    _reporter.wait_for_detached_cells()


class Reporter:
    """Follows the runs of the current cell, and sends their state from a thread."""

    def __init__(self, of_kernel: job.KernelJob, report: ReportFormat) -> None:
        shell: Any = get_ipython()
        self._kernel = shell.kernel
        self._job = of_kernel
        self._report = report
        self._runs = deque[history.Entry]()
        self._is_partial = False
        self._problem = ""
        self._request: dict[str, Any] = {}
        self._began_at = 0.0
        self._sending = threading.Lock()
        history.on_new_run.append(self._add)
        shell.events.register("pre_execute", self._note_request)
        threading.Thread(target=self._follow, name="mpreg-job", daemon=True).start()

    def _note_request(self) -> None:
        self._request = self._kernel.get_parent()  # The runner ignores the messages for other requests.

    def _add(self, entry: history.Entry) -> None:
        self._runs.append(entry)
        with suppress(IndexError):  # The cell has ended meanwhile.
            if len(self._runs) > _MOST_RUNS:
                self._is_partial |= self._runs.popleft().record.partial

    def _follow(self) -> None:
        rest_s = _EVERY_S
        while True:
            time.sleep(rest_s)
            began_s = time.thread_time()
            # The cell changes what this reads. The next message follows soon, and no error here may reach the cell.
            with self._sending, suppress(Exception):
                if (record := self._latest()) is not None:
                    self._send(record)
            rest_s = max(_EVERY_S, _REST * (time.thread_time() - began_s))

    def _latest(self) -> RunRecord | None:
        if self._job.record is not None:
            return self._job.record()
        running = [run.record for run in self._job.detached if not run.done]
        records = [entry.record for entry in tuple(self._runs)] or running
        if not records:
            return None
        record = records[-1].copy()
        if record.status is RunStatus.RUNNING and record.began_at is not None:
            record.now_s = max(record.now_s, time.time() - record.began_at)  # Its last change may be long ago.
        return record

    def _send(self, record: RunRecord | None, reports: tuple[str, ...] = ()) -> None:
        text, graph = "", None
        if record is not None:
            with suppress(Exception):  # The outcome of the cell counts for more than its picture.
                text, graph = Mask()(headline(by_lines(record))), graph_of(record)
        content = encodable(msgspec.to_builtins(News(text, graph, self._is_partial, reports, self._problem)))
        self._kernel.session.send(self._kernel.iopub_socket, MESSAGE_TYPE, content, parent=self._request)

    def end_cell(self) -> None:
        with self._sending:
            entries, self._runs = self._runs, deque()
            # A command such as `%mpreg compare` makes runs of earlier cells again.
            of_cell = [run for run in self._job.runs if (run.record.began_at or 0.0) >= self._began_at][:1]
            self._job.record, self._job.runs, self._began_at = None, [], time.time()
            self._is_partial |= any(entry.record.partial for entry in entries)
            own = [entry for entry in entries if not any(map(entry.refers_to, self._job.detached))]
            ended = (entry.run() for entry in own if entry.record.status is not RunStatus.RUNNING)
            last = of_cell[0].record if of_cell else entries[-1].record.copy() if entries else None
            self._send(last, self._reports(of_cell or ended))

    def wait_for_detached_cells(self) -> None:
        for run in self._job.detached:
            run.join()
        for thread in threading.enumerate():
            if thread.name == "mpreg-shown":  # It replaces the output of a detached cell with the final one.
                thread.join(_LAST_OUTPUT_S)
        with self._sending:
            self._is_partial |= any(run.partial for run in self._job.detached)
            self._send(self._job.detached[-1].record if self._job.detached else None, self._reports(self._job.detached))
        for run in self._job.detached:
            if run.status is RunStatus.FAILED and run.exception is not None:
                raise run.exception

    def _reports(self, runs: Iterable[SavedRun]) -> tuple[str, ...]:
        reports = []
        try:
            for run in runs if self._report else ():
                reports.append(run.to_json() if self._report == "json" else run.to_html())
        except Exception as error:  # noqa: BLE001  # It shows objects of the user. The outcome must still be sent.
            self._problem = f"the report lacks a run: {error!r:.200}"
        return tuple(reports)
