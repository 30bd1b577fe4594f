"""Runs a notebook as a job: checks it, executes its cells, keeps its record, and saves what it has made."""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from nbclient.exceptions import CellExecutionError, DeadKernelError

from mpreg_lab.support import files
from mpreg_lab.system import children, loops
from mpreg_lab.view.formats.style import MARK, duration, line
from mpreg_lab.view.summaries.statements import NOTEBOOK
from mpreg_lab.workflow.record import Failure, RunStatus, StepState, StepStatus
from mpreg_lab.workflow.steps.masking import Mask

from . import notebook_file, parameters
from .errors import InvalidJobError
from .graphs import Graph, News
from .kernel import Kernel, kernel_name
from .log import JobLog, without_colours
from .records import Job, OwnRecord, Status
from .report import ReportedCell, report_text

_TICK_S = 0.1
_RECORD_EVERY_S = 0.5
_SAVE_EVERY_S = 5.0
_SAVE_REST = 20
"""After a save of the notebook, this multiple of its time passes without one."""
_INTERRUPT_EVERY_S = 5.0
"""A kernel ignores an interrupt between two cells, and a cell can catch one."""
_CANCEL_S = 20.0
"""A kernel that still runs this long after the first interrupt is killed."""
_LAST_OUTPUT_S = 5.0
"""How long the messages of a kernel that has ended may take, as after `exit()`."""
_KILLED = (-9, -15)


@dataclass(frozen=True)
class Request:
    """What the user has asked for.

    Attributes:
        file: The notebook, as the user has named it.
        settings: The texts of `--set`.
        output: None: beside the notebook.
        variables: Further environment variables for the kernel.
    """

    file: str
    settings: Mapping[str, str] = field(default_factory=dict)
    output: Path | None = None
    report: Path | None = None
    kernel: str | None = None
    timeout_s: float | None = None
    variables: Mapping[str, str] = field(default_factory=dict)


class NotebookJob:
    """A notebook that is ready to run.

    Raises:
        InvalidJobError: If the notebook, its kernel, a parameter or the output is invalid.
    """

    def __init__(self, request: Request) -> None:
        self._request = request
        self._path = files.user_path(request.file).absolute()
        self._notebook = notebook_file.read_notebook(self._path, request.file)
        self._kernel_name = kernel_name(self._notebook, request.file, request.kernel)
        self._cells = notebook_file.code_cells(self._notebook)
        # Before the parameters are set, because their values can be secrets.
        self._reported = [ReportedCell(_title(cell.source)) for cell in self._cells.values()]
        given = [
            parameters.Cell(cell.source, parameters.TAG in cell.metadata.get("tags", ()))
            for cell in self._cells.values()
        ]
        for cell, source in zip(self._cells.values(), parameters.with_parameters(given, request.settings), strict=True):
            cell.source = source
        self.output = request.output or notebook_file.default_output(self._path)
        if request.report is not None and request.report.resolve() == self.output.resolve():
            raise InvalidJobError(f"cannot write the report {request.report}: it would overwrite the executed notebook")
        if not os.access(self.output if self.output.exists() else self.output.parent, os.W_OK):
            raise InvalidJobError(f"cannot write the executed notebook {self.output}. Choose a file with --output")
        self._is_private = bool(request.settings) or notebook_file.is_private(self._path)
        self._place, self._headline = "starting", ""
        self._current = self._reported[0]
        self._graph: Graph | None = None
        self._is_partial = self._has_begun = False
        self._interrupts = 0
        self._stop: tuple[Status, str] | None = None
        """How the job ends, and why, once it has been told to."""
        self._began_s = self._recorded_s = self._save_due_s = 0.0

    def interrupt(self) -> None:
        """Cancel the job. A second call does not wait for the cell. Can be called by a signal handler."""
        self._interrupts += 1

    def run(self, on_start: Callable[[Job], None] = lambda _: None) -> Status:
        """Run the job to its end.

        Args:
            on_start: Called when the kernel is ready.

        Raises:
            JobError: If the job cannot be added to the records.
        """
        self._record = OwnRecord(self._path, self.output, tuple(self._request.settings))
        with closing(self._record):
            self._log = JobLog(self._record)
            self._kernel = Kernel(self._notebook, self._kernel_name, self._log, self._take_news)
            self._began_s = time.monotonic()
            self._save_due_s = self._began_s + _SAVE_EVERY_S
            self._log.write(f"started {line(self._request.file, 500)} as job {self._record.job.number}")
            status, reason = loops.run(self._supervise(on_start))
            return self._conclude(status, reason)

    @property
    def _now_s(self) -> float:
        return time.monotonic() - self._began_s

    # --- the cells ---

    async def _execute(self, on_start: Callable[[Job], None]) -> tuple[Status, str]:
        kernel, report = self._kernel, self._request.report
        try:
            await kernel.start(self._path, self._request.variables, self._record.folder / "kernel.txt")
        except (OSError, RuntimeError) as error:
            self._log.printed("kernel", kernel.last_words())
            return Status.FAILED, f"the kernel {self._kernel_name!r} cannot start: {error}"
        report_format = None if report is None else "json" if _is_json(report) else "html"
        # A kernel without this package runs the notebook too, but tells nothing about its runs.
        begun = await kernel.ask_reporter(f"begin({self._record.job.number}, {report_format!r})")
        has_reporter = begun["status"] == "ok"
        self._has_begun = True
        on_start(self._record.job)
        for number, position in enumerate(self._cells, 1):
            if self._stop is not None:
                return self._stop
            reply = await self._execute_cell(number, position)
            if has_reporter and not _asks_to_exit(reply):
                await kernel.ask_reporter("end_cell()")
            if (failure := self._end_cell(number, reply)) is not None:
                return self._stop or (Status.FAILED, f"cell {number}: {failure.type_name}: {failure.message}")
            if _asks_to_exit(reply):
                has_reporter = False
            if _asks_to_exit(reply) or reply.get("ename") == "SystemExit":
                break
        if self._stop is None and has_reporter:
            self._place, self._headline = "after the last cell", ""
            if (reply := await kernel.ask_reporter("wait_for_detached_cells()"))["status"] == "error":
                return self._stop or (Status.FAILED, f"a detached cell: {reply['ename']}: {reply['evalue']}")
        return self._stop or (Status.PARTIAL if self._is_partial else Status.DONE, "")

    async def _execute_cell(self, number: int, position: int) -> dict[str, Any]:
        """Return the content of the kernel's reply. An error that the cell may raise counts as none."""
        self._current = reported = self._reported[number - 1]
        now_s = self._now_s
        reported.state = StepState(
            status=StepStatus.RUNNING, node=NOTEBOOK, attempts=1, ready_s=now_s, sent_s=now_s, started_s=now_s
        )
        self._place, self._headline = f"cell {number} of {len(self._cells)}", ""
        self._log.write(f"{MARK[StepStatus.RUNNING]}  {self._place}: {reported.code}")
        self._update_record()
        try:
            await self._kernel.async_execute_cell(self._cells[position], position, execution_count=number)
        except CellExecutionError:
            return self._kernel.last_reply
        return {"status": "ok", "payload": self._kernel.last_reply.get("payload", ())}

    def _end_cell(self, number: int, reply: Mapping[str, Any]) -> Failure | None:
        self._log.end_lines()
        state = self._current.state
        state.ended_s = state.known_s = self._now_s
        is_exit = reply.get("ename") == "SystemExit" and reply["evalue"] in ("", "0", "None")
        if reply["status"] == "ok" or is_exit:
            state.status = StepStatus.DONE
            took = duration(state.ended_s - (state.started_s or 0.0))
            self._log.write(f"{MARK[state.status]}  cell {number} in {took}{self._headline and ': '}{self._headline}")
            return None
        traceback = without_colours("\n".join(reply["traceback"])).strip("\n")
        failure = Failure(reply["ename"], Mask().message(reply["evalue"]), Mask().message(traceback))
        if self._stop is None:
            state.status, state.failure = StepStatus.FAILED, failure
            self._log.write(f"{MARK[state.status]}  cell {number} failed\n{failure.traceback}")
        return failure

    def _take_news(self, news: News) -> None:
        self._headline = news.headline or self._headline
        self._graph = news.graph or self._graph
        self._is_partial |= news.is_partial
        self._current.runs += news.reports
        if news.problem:
            self._log.problem(news.problem)

    # --- meanwhile ---

    async def _supervise(self, on_start: Callable[[Job], None]) -> tuple[Status, str]:
        """Execute the cells, and meanwhile show the progress and look for reasons to stop. Return status and reason."""
        work = asyncio.create_task(self._execute(on_start))
        stopped_s = interrupt_due_s = 0.0
        try:
            while not (await asyncio.wait([work], timeout=_TICK_S))[0]:
                if self._kernel.exit_code is not None and self._has_begun:
                    await asyncio.wait([work], timeout=_LAST_OUTPUT_S)
                    break
                if self._stop is None:
                    self._stop, stopped_s = self._reason_to_stop(), self._now_s
                elif not self._has_begun or self._interrupts > 1 or self._now_s - stopped_s > _CANCEL_S:
                    return self._stop
                elif self._now_s >= interrupt_due_s:
                    interrupt_due_s = self._now_s + _INTERRUPT_EVERY_S
                    await self._kernel.manager.interrupt_kernel()
                self._show_progress()
            if work.done() and not isinstance(work.exception(), DeadKernelError):
                return work.result()
            return self._stop or self._end_of_kernel()
        finally:
            is_stuck = work.cancel()
            await asyncio.gather(work, return_exceptions=True)
            await self._kernel.stop(at_once=is_stuck)

    def _reason_to_stop(self) -> tuple[Status, str] | None:
        timeout_s = self._request.timeout_s
        if self._interrupts or self._record.is_cancel_requested:
            return Status.CANCELLED, ""
        if timeout_s is not None and self._now_s > timeout_s:
            return Status.FAILED, f"{self._place}: the time limit of {duration(timeout_s)} is up"
        return None

    def _end_of_kernel(self) -> tuple[Status, str]:
        code = self._kernel.exit_code
        self._log.printed("kernel", self._kernel.last_words())
        how = "has ended" if code is None else children.describe_end(code)
        return Status.KILLED if code in _KILLED else Status.FAILED, f"{self._place}: the kernel {how}"

    @property
    def _progress(self) -> str:
        return f"{self._place}: {self._headline}" if self._headline else self._place

    def _show_progress(self) -> None:
        self._log.progress(self._progress)
        is_new = self._graph is not None or self._progress != self._record.job.progress
        if is_new and self._now_s - self._recorded_s >= _RECORD_EVERY_S:
            self._update_record()
        if self._kernel.has_new_output and (began_s := time.monotonic()) >= self._save_due_s:
            with self._going_on_without(self.output):
                self._save(self.output)
            self._save_due_s = time.monotonic() + max(_SAVE_EVERY_S, _SAVE_REST * (time.monotonic() - began_s))

    def _update_record(self, **changes: Any) -> None:
        self._recorded_s = self._now_s
        graph, self._graph = self._graph, None
        with self._going_on_without(self._record.folder):
            if graph is not None:
                self._record.write_graph(graph)
        with self._going_on_without(self._record.folder):
            self._record.update(**{"progress": self._progress} | changes)

    @contextmanager
    def _going_on_without(self, path: Path) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            self._log.problem(f"cannot update {path}: {error.strerror}")

    def _save(self, path: Path) -> None:
        self._kernel.has_new_output = False
        self._kernel.set_widgets_metadata()
        notebook_file.write_notebook(path, self._notebook, private=self._is_private)

    # --- the end ---

    def _conclude(self, status: Status, reason: str) -> Status:
        self._log.end_lines()
        self._log.progress("")
        problems = [self._save_at_end(), self._write_report(status)] if self._has_begun else []
        for problem in filter(None, problems):
            self._log.problem(problem)
            if status in (Status.DONE, Status.PARTIAL):
                status, reason = Status.FAILED, problem
        reason = line(reason, 500)
        self._log.write(f"ended after {duration(self._now_s)}, {status}{reason and ': '}{reason}")
        ran = sum(cell.state.status is StepStatus.DONE for cell in self._reported)
        has_succeeded = status in (Status.DONE, Status.PARTIAL)
        progress = f"{ran} of {len(self._cells)} cells done" if has_succeeded else reason or self._progress
        self._update_record(status=status, progress=progress)
        return status

    def _save_at_end(self) -> str:
        """Return why the executed notebook is not where it belongs. Empty: it is."""
        try:
            self._save(self.output)
        except OSError as error:
            problem = f"cannot write the executed notebook {self.output}: {error.strerror}"
            spare = self._record.folder / self.output.name
            try:
                self._save(spare)
            except OSError:
                return problem
            return f"{problem}. It is saved as {spare}"
        self._log.write(f"saved {self.output}")
        return ""

    def _write_report(self, status: Status) -> str:
        """Return why the report is missing. Empty: it is not."""
        if (path := self._request.report) is None:
            return ""
        for cell in self._reported:
            if not cell.state.status.ended:
                cell.state.status = StepStatus.CANCELLED
        statuses = {Status.DONE: RunStatus.DONE, Status.PARTIAL: RunStatus.DONE, Status.CANCELLED: RunStatus.CANCELLED}
        outcome, began_at = statuses.get(status, RunStatus.FAILED), self._record.job.began_at
        text = report_text(self._path.name, self._reported, outcome, began_at, self._now_s, as_json=_is_json(path))
        try:
            files.write_text(path, text, private=self._is_private)
        except OSError as error:
            return f"cannot write the report {path}: {error.strerror}"
        return ""


def _title(source: str) -> str:
    lines = [text for text in source.splitlines() if text.strip()]
    return line(Mask()(next((text for text in lines if not text.lstrip().startswith("#")), lines[0])), 60)


def _is_json(report: Path) -> bool:
    return report.name.lower().endswith(".json")


def _asks_to_exit(reply: Mapping[str, Any]) -> bool:
    """Whether the cell has called `exit()`, after which the kernel shuts down."""
    return any(each.get("source") == "ask_exit" for each in reply.get("payload", ()))
