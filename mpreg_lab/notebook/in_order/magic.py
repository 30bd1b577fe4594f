"""Takes a workflow cell through its phases on the path in order: begin, run, keep, show. A rerun has the same ones."""

from __future__ import annotations

import asyncio
import contextvars
import shlex
import signal
import weakref
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple

from mpreg_lab import terminal
from mpreg_lab.cells.workflows.outcome import Outcome
from mpreg_lab.client.frontend import frontend
from mpreg_lab.client.view_guard import ViewGuard, guard_of
from mpreg_lab.errors import MagicError, RunCancelledError, RunTimeoutError
from mpreg_lab.notebook.clusters import Notebook, runs_of_cells
from mpreg_lab.notebook.display.progress_display import graph_headers
from mpreg_lab.notebook.display.run_display import show_alerts
from mpreg_lab.notebook.lineage.cell_log import log_of
from mpreg_lab.notebook.lineage.cell_names import BuiltCell, cell_names
from mpreg_lab.notebook.lineage.executions import Execution
from mpreg_lab.notebook.output import outlets
from mpreg_lab.notebook.output.errors import displayed_as
from mpreg_lab.notebook.parallel.header import CellHeader
from mpreg_lab.notebook.parallel.live_view import LiveView
from mpreg_lab.notebook.parallel.observed_run import CellVariables
from mpreg_lab.parallel_loops.runtime.options import CellOptions
from mpreg_lab.support.frames import importing_much, without_collections
from mpreg_lab.support.user_warnings import warn_caller
from mpreg_lab.view.formats.style import line, listed
from mpreg_lab.workflow.model import Workflow
from mpreg_lab.workflow.steps.notices import NoticeKind, as_notices

from .cell_run import ABSENT, CellRun, EndedCell, Failure, KeptValues, RerunRequest
from .cell_text import CellText
from .execution import Ending, OrderedCell, Reuse
from .rerun_plan import RerunPlan, plan_rerun
from .stretch import StepLines

if TYPE_CHECKING:
    from IPython.core.interactiveshell import InteractiveShell

_last_failure: list[Failure] = []
"""That of the last cell that has failed. Like `sys.last_traceback`, it keeps values alive until the next one."""


class Flags(NamedTuple):
    """What the first line of a cell asks for.

    Attributes:
        loops: The options of its loops and calls.
        out: The variable for its run. None: there is none.
    """

    name: str
    notebook: Notebook
    loops: CellOptions
    out: str | None
    timeout_s: float | None


@dataclass
class CellInOrder:
    """A workflow cell that runs in order, with the view that its reruns share.

    Attributes:
        to_workflow: See `EndedCell`.
        outdated: The warnings about its inputs.
        steps_for_rerun: Takes the execution, and the variables that the cell has made. None: no line asks for a step.
    """

    shell: InteractiveShell
    text: CellText
    flags: Flags
    to_workflow: Callable[[bool], Workflow]
    outdated: list[str] = field(default_factory=list)
    steps_for_rerun: Callable[[Execution, dict[str, Any]], StepLines] | None = None

    def __post_init__(self) -> None:
        self._variables = self.shell.user_ns
        self._view = CellVariables(self._variables)
        self._guard = ViewGuard()
        self._live: LiveView | None = None
        self._latest: EndedCell | None = None
        self._context = contextvars.copy_context()  # It identifies the cell for the kernel.
        self._kernel_loop: asyncio.AbstractEventLoop | None = None
        with suppress(RuntimeError):
            self._kernel_loop = asyncio.get_running_loop()

    def run(self, execution: Execution, steps: StepLines | None = None) -> Any:
        """Run all statements, and return the value of the cell or raise its exception."""
        __tracebackhide__ = True
        flags = self.flags
        kept = KeptValues() if flags.out else None
        run, ending = self._execute(execution, flags, kept, None, self._open_view, steps)
        return self._conclude(run, ending, flags.notebook)

    def _conclude(self, run: CellRun, ending: Ending, notebook: Notebook) -> Any:
        __tracebackhide__ = True
        if not notebook.silent and self._live is None:
            bundle, metadata = run._output()
            outlets.show(bundle, metadata=metadata, raw=True)
        if ending.failure is None:
            return ending.value
        error = ending.failure.error
        if isinstance(error, RunCancelledError | RunTimeoutError):  # The magic would say that nothing was started.
            raise displayed_as(error, error._render_traceback_())
        self.text.show_as_in_python(self.shell, error)
        raise error

    def _execute(
        self,
        execution: Execution,
        flags: Flags,
        kept: KeptValues | None,
        plan: RerunPlan | None,
        show: Callable[[CellHeader], None],
        steps: StepLines | None,
    ) -> tuple[CellRun, Ending]:
        __tracebackhide__ = True
        if steps is not None and steps.variables is not self._variables:
            self._variables, self._view = steps.variables, CellVariables(steps.variables)
        reuse = Reuse() if plan is None else plan.reuse
        cell = OrderedCell(self.shell, self.text, flags.loops, flags.timeout_s, kept, reuse, steps)
        header = CellHeader(cell.observer, self._guard, cell.stopper.cancel)
        with ExitStack() as until_end:
            show(header)
            if self._live is not None:
                until_end.callback(self._live.stop)
                graph_headers.append(header)
                until_end.callback(graph_headers.remove, header)
            if plan is not None:
                until_end.enter_context(plan.with_values_of_cell())
            ending = cell.run()
            names = {name for each in self.text.statements for name in (*each.reads, *each.writes)} | {*ending.own}
            addresses = {name: id(self._variables.get(name, ABSENT)) for name in names}
        with without_collections():
            run = self._keep(header, ending, addresses, kept, execution, flags, plan)
            if self._live is not None:
                self._guard.write(partial(self._live.show_end, run))
        return run, ending

    def _keep(
        self,
        header: CellHeader,
        ending: Ending,
        addresses: dict[str, int],
        kept: KeptValues | None,
        execution: Execution,
        flags: Flags,
        plan: RerunPlan | None,
    ) -> CellRun:
        """Give the outcome to the history, to the variable of `-o`, and to the graph of the notebook."""
        record = header.record()
        record.name = flags.name
        reused = [plan.warning] if plan is not None and plan.warning else []
        record.add_notices(as_notices(NoticeKind.OUTDATED, [*self.outdated, *reused]))
        record.add_notices(ending.notices)
        self._view.note_end(record, () if plan is None else plan.newer)
        if ending.failure is not None or plan is not None:
            _last_failure[:] = filter(None, [ending.failure])
        earlier = None if plan is None else plan.ended
        notebook = self.shell.user_ns
        stretch = None if ending.failure is None else ending.failure.stretch
        ended = self._latest = EndedCell(
            self.text,
            record,
            self._view,
            self._variables,
            addresses,
            frozenset((*ending.own, *(() if earlier is None else earlier.own))),
            {**({} if earlier is None else earlier.code), **ending.code},
            execution,
            (lambda: None) if ending.failure is None else weakref.ref(ending.failure),
            self._rerun_quietly,
            self._show_rerun,
            self.to_workflow,
            is_plain=flags.notebook.plain,
            failed_steps=() if stretch is None else stretch.positions,
            runs=[weakref.ref(each) for each in ending.runs],
            is_private=self._variables is not notebook,
        )
        if earlier is not None:
            earlier.successor = ended
        run = ended.new_run(kept)
        guard_of(run, default=self._guard)
        _add_to_history(notebook, ended)

        own = {name: number for name, number in ending.own.items() if plan is None or name not in plan.newer}
        values = {name: self._variables[name] for name in own if name in self._variables}
        if flags.out in ending.own:
            terminal.warn(f"The run is not kept, because the cell assigns {flags.out!r}. Give -o another name")
        elif flags.out:
            notebook[flags.out] = run
            values |= {} if ended.is_private else {flags.out: run}
        imported = {name for name in own if name not in record.writers and not _is_defined(values.get(name))}
        outcome = Outcome(names=own, values=values, imported=imported)
        names, last = cell_names(notebook), ending.runs[-1] if ending.runs and ending.failure is None else None
        names.add_values(BuiltCell(outcome, not ended.is_private, None, execution, [], []), last)
        execution.cell.record = record
        names.update()
        show_alerts()
        return run

    # --- the view ---

    def _open_view(self, header: CellHeader) -> None:
        notebook = self.flags.notebook
        is_captured = hasattr(self.shell.display_pub, "outputs")
        if not (notebook.silent or notebook.plain or is_captured) and frontend().has_widgets():
            self._guard.draw(self._display, header)

    def _display(self, header: CellHeader) -> None:
        with importing_much():
            live = LiveView(
                header,
                self._view,
                self._guard,
                rerun=lambda step: self._click(RerunRequest(from_step=step), f"Re-run from {line(step)}"),
                rerun_failed=lambda: self._click(RerunRequest(from_failed=True), "Re-run of the failed line"),
                rerun_outdated=lambda: self._click(RerunRequest(from_outdated=True), "Re-run of the outdated lines"),
                debug=self._debug_command,
            )
        live.start()
        self._live = live

    def _debug_command(self, step: str) -> str:
        out = self.flags.out
        if out and self._latest is not None and self._latest.refers_to(self.shell.user_ns.get(out)):
            return shlex.join(["%mpreg", "debug", step, out])
        runs = self.flags.notebook.history(None)
        assert self._latest is not None
        return shlex.join(["%mpreg", "debug", step, str(runs.index(self._latest.run()))])

    # --- reruns ---

    def _show_rerun(self, run: CellRun, request: RerunRequest, notebook: Notebook, out: str | None) -> Any:
        """Run `%mpreg rerun`. The new run has a view of its own, in the current cell."""
        __tracebackhide__ = True
        flags = self.flags._replace(notebook=notebook, out=out)
        again = replace(self, flags=flags)
        new, ending = again._repeat(plan_rerun(run, request), request, again._open_view)
        return again._conclude(new, ending, notebook)

    def _rerun_quietly(self, run: CellRun, request: RerunRequest) -> tuple[CellRun, BaseException | None]:
        again = replace(self, flags=self.flags._replace(out=None))
        new, ending = again._repeat(plan_rerun(run, request), request, lambda _: None, is_of_program=True)
        return new, None if ending.failure is None else ending.failure.error

    def _repeat(
        self, plan: RerunPlan, request: RerunRequest, show: Callable[[CellHeader], None], *, is_of_program: bool = False
    ) -> tuple[CellRun, Ending]:
        __tracebackhide__ = True
        if plan.warning and not is_of_program:
            terminal.highlight(plan.warning)
        elif plan.warning:
            warn_caller(plan.warning)
        flags = self.flags._replace(timeout_s=request.timeout or self.flags.timeout_s)
        ended = plan.ended
        execution = cell_names(self.shell.user_ns).lineage.begin_again(ended.execution)
        for name in ended.variables.keys() - ended.own if ended.is_private else ():
            del ended.variables[name]  # The notebook may have newer values.
        steps = None if self.steps_for_rerun is None else self.steps_for_rerun(execution, ended.variables)
        found = self._execute(execution, flags, plan.values if is_of_program or flags.out else None, plan, show, steps)
        if kept := sorted(plan.newer & found[1].own.keys()):
            terminal.say(f"The notebook keeps its newer {listed(map(repr, kept), 8)}")
        return found

    def _click(self, request: RerunRequest, said: str) -> None:
        """Begin a rerun for a button. It runs on the kernel's thread, to which connections and figures belong."""
        if self._kernel_loop is None:
            raise MagicError("this kernel cannot run lines for a button. Enter: %mpreg rerun --from-failed")
        begun = Future[None]()
        self._kernel_loop.call_soon_threadsafe(self._rerun_in_view, request, said, begun, context=self._context.copy())
        begun.result()

    def _rerun_in_view(self, request: RerunRequest, said: str, begun: Future[None]) -> None:
        live = self._live
        assert live is not None
        assert self._latest is not None
        try:
            if log_of(self.shell.user_ns).current is not None or graph_headers:
                raise MagicError("a cell is running. Try again when it has ended")
            plan = plan_rerun(self._latest.run(), request)
        except Exception as error:  # noqa: BLE001  # The view shows it.
            begun.set_exception(error)
            return
        begun.set_result(None)
        named = f" The variable {self.flags.out!r} holds the new run." if self.flags.out else ""

        def show(header: CellHeader) -> None:
            self._guard.draw(partial(live.begin_again, header, f"{said}.{named}", has_outdated=bool(plan.warning)))

        with _as_in_a_cell(self.shell):
            _, ending = self._repeat(plan, request, show)
            if ending.value is not None:
                outlets.show(ending.value)


def _add_to_history(notebook: dict[str, Any], ended: EndedCell) -> None:
    history = runs_of_cells(notebook)
    # A cell with `--no-assign` has its values. As with steps, the history keeps only the newest of these.
    for each in [each for each in history if ended.is_private and isinstance(each, EndedCell) and each.is_private]:
        history.remove(each)
    history.append(ended)


@contextmanager
def _as_in_a_cell(shell: InteractiveShell) -> Iterator[None]:
    """Let code run between two cells. The kernel ignores interrupts then, and shows figures only after an event."""
    usual = signal.signal(signal.SIGINT, signal.default_int_handler)
    shell.events.trigger("pre_execute")
    try:
        with shell.builtin_trap:
            yield
    finally:
        signal.signal(signal.SIGINT, signal.SIG_DFL if usual is None else usual)
        shell.events.trigger("post_execute")


def _is_defined(value: object) -> bool:
    return getattr(value, "__module__", None) == "__main__" and callable(value)
