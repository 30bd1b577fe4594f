"""Show the live view of a run in a cell, and its static output in saved notebooks.

The progress line of a loop needs this module too, so what only workflow cells need is imported where it is used.
"""

from __future__ import annotations

__lazy_modules__ = ["IPython.core.getipython", "IPython.display"]  # A job runs cells without IPython.

import asyncio
import contextlib
import contextvars
import importlib
import shlex
import sys
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from html import escape
from queue import Empty, SimpleQueue
from types import EllipsisType
from typing import TYPE_CHECKING, Any, cast

from IPython.core.getipython import get_ipython
from IPython.display import display

from mpreg_lab import runtime, terminal
from mpreg_lab.client.calls.open_run import OpenRun
from mpreg_lab.client.calls.progress import MOMENT_S, is_wanted
from mpreg_lab.client.runs.intermediates import computed_again, is_released
from mpreg_lab.client.runs.previews import early_results, is_shown_when_opened
from mpreg_lab.client.runs.run import Run, start_rerun
from mpreg_lab.client.runs.saved_run import DRAWING, OtherRun
from mpreg_lab.client.runs.stuck import RunningStep, step_at
from mpreg_lab.client.runs.variables import RunVariables
from mpreg_lab.client.view_guard import ViewGuard, guard_of
from mpreg_lab.cluster.local import running_clusters
from mpreg_lab.errors import MpregError
from mpreg_lab.notebook import settings
from mpreg_lab.notebook.kernel import job
from mpreg_lab.notebook.kernel.current_cell import release_with_cell, with_output
from mpreg_lab.notebook.output import kept_output, outlets
from mpreg_lab.support.frames import importing_much, without_collections
from mpreg_lab.support.loop_thread import uninterrupted
from mpreg_lab.support.weak_set import WeakSet
from mpreg_lab.system import IN_BROWSER
from mpreg_lab.types import StepName
from mpreg_lab.view.formats.style import counted, line
from mpreg_lab.view.formats.values import Rendered, rendered
from mpreg_lab.view.reports.compared import KEY, MIME_TYPE, Metadata, metadata_of_plan
from mpreg_lab.view.reports.html import note_html, run_html, timing, without_math
from mpreg_lab.view.reports.state import headline
from mpreg_lab.view.summaries.cell_lines import by_lines
from mpreg_lab.view.summaries.failures import name_of
from mpreg_lab.view.summaries.step_states import MOST_LISTED
from mpreg_lab.workflow.growth import sketch
from mpreg_lab.workflow.model import Workflow
from mpreg_lab.workflow.plan import levels, validate
from mpreg_lab.workflow.record import RunRecord, RunStatus, StepStatus

if TYPE_CHECKING:
    from IPython.core.interactiveshell import InteractiveShell

    from mpreg_lab.client.sync import Client
    from mpreg_lab.notebook.clusters import Notebook
    from mpreg_lab.notebook.output.cell_stages import LoopFailures
    from mpreg_lab.notebook.widgets import View


class WorkflowPreview:
    """A workflow that was not run, as returned by `--dry-run`.

    Attributes:
        workflow: The workflow.
        record: The record of a run that has not begun.

    Raises:
        WorkflowError: If the workflow is invalid.
    """

    def __init__(self, workflow: Workflow) -> None:
        self.workflow = workflow
        self.record = validate(sketch(workflow)).record()

    def __repr__(self) -> str:
        depth = len(levels(sketch(self.workflow)))
        return f"{self.workflow!r}, {counted(depth, 'level')}, not run"

    def _repr_html_(self) -> str | None:
        return guard_of(self).draw(lambda: run_html(by_lines(self.record), {}, begun=False))

    def _repr_mimebundle_(self, **_: Any) -> Any:
        """Return only the metadata. IPython adds the HTML and the text."""
        return {}, guard_of(self).draw(lambda: metadata_of_plan(by_lines(self.record))) or {}


class RunDisplay:
    """Displays the live view of a run in a cell. A run that is started from the view replaces it.

    If the view fails, the methods go on without it, and the run is displayed as text.

    Args:
        run: The run, or its workflow if the cell is still submitting it. Then call `follow` or `give_up` afterwards.
        out: The variable that holds the run. May be empty.
        names: The variables of the notebook.

    Attributes:
        view: The widget. It may be missing if the guard has failed.
        guard: All drawing passes it.
        has_static_output: Whether the cell has displayed the run for saved notebooks below the view.
        earlier_outputs: Repeat the outputs above the view. None: the cell has others too, so it must not be cleared.
    """

    def __init__(self, run: Run | WorkflowPreview, out: str = "", names: dict[str, Any] | None = None) -> None:
        # A WorkflowPreview has no `cancel`. The page cannot request it before `follow`: the cell blocks the kernel.
        self._run = cast("Run", run)
        self._feed: RunFeed | None = None
        self._variables = RunVariables(self._run)
        self._out = out
        self._names = {} if names is None else names
        self._again = CellOutput(is_late=True)
        self._cell: int | None = None
        self._note = CellOutput()
        self._stop_note: Callable[[], None] = lambda: None
        self.has_static_output = False
        self.earlier_outputs: Sequence[Callable[[], object]] | None = None
        self.guard = guard_of(run)
        self.guard.draw(self._open)
        if isinstance(run, Run):
            self.follow(run)

    def _open(self) -> None:
        with importing_much():  # ipywidgets would take a quarter of the time of `%load_ext`.
            from mpreg_lab.notebook.widgets.run_view import RunView

        self.view = RunView(
            workflow=lambda: self._run.workflow,
            cancel=lambda: self._run.cancel(),
            fetch=self._fetch,
            result=lambda step: self._run[step],
            is_small=lambda step: is_shown_when_opened(self._run, step),
            is_released=lambda step: is_released(self._run, StepName(step)),
            compute=self._compute,
            rerun=self._rerun,
            debug=self._debug_command,
            rerun_failed=self._rerun_failed,
            rerun_outdated=self._rerun_outdated,
            step_at=lambda row: step_at(self._run, row),
            stack=lambda row: RunningStep(self._run, row).stack(),
            items=lambda record, query: self._variables.page(record, query, self._run_code),
            refresh=self._refresh,
            folds_when_done=settings.current.finished == "folded",
        )
        self._again.copy_of = self._note.copy_of = self.view
        self.guard.widgets.add(self.view)
        self.view.update(self._run.record.copy())
        if not isinstance(self._run, Run):
            steps = counted(len(by_lines(self._run.record).steps), "step")
            text = f"{steps}: the nodes are receiving the functions, and importing their modules"
            self.view.state = {**self.view.state, "headline": text}

    @uninterrupted
    def follow(self, run: Run, *, has_output: bool = False) -> None:
        """Show the progress of a run from now on. Has no effect if the view already does this."""
        if self._feed is None or run is not self._run:
            self._run = run
            self._variables = RunVariables(run)
            guard_of(run, default=self.guard)
            self.guard.draw(self._start_feed, has_output=has_output or run.cell_has_output)

    def _start_feed(self, *, has_output: bool) -> None:
        self.view.has_output = has_output
        show = partial(self._show, self.view.update)
        self._feed = RunFeed(self._run, show, partial(self.view.shows, "Results"), self.guard)

    def _show(self, update: Callable[..., bool], record: RunRecord, results: dict[str, object] | None) -> bool:
        variables = vars(self).get("_variables")  # A display that was released has none.
        item_results = None
        if record.cell is not None and record.status is not RunStatus.RUNNING and variables is not None:
            item_results = variables.items.for_graph(by_lines(record))
        # The temporary objects of a large run would start full collections, which take longer than the update.
        with without_collections():
            is_behind = update(record, results, item_results)
        if record.cell is not None and record.status is not RunStatus.RUNNING and variables is not None:
            _settle(vars(self).get("_names", {}))
        self.show_alerts()
        is_small_cell = record.cell is not None and len(record.table) <= _MOST_PRELOADED
        if variables is not None and is_small_cell and record.status is RunStatus.DONE and not record.faults:
            variables.items.tables(by_lines(record))
        return is_behind

    def show_alerts(self) -> None:
        """Update the alerts of the header, if they may have changed."""
        known = vars(self).copy()  # Another thread can release the display.
        if "view" not in known:
            return
        record = known["_run"].record
        facts = record.began_at, record.status, len(record.notices), record.outdated
        if facts != known.get("_alerted"):
            self._alerted = facts
            known["guard"].draw(known["view"].show_alerts, record)

    def hide(self) -> None:
        """Take the view off the page, because another one shows its steps. Closing it would leave an error there."""
        self.guard.draw(lambda: setattr(self.view.layout, "display", "none"))

    def switch_to(self, run: Run) -> None:
        """Show another run, if the one in the view has ended."""
        if run is not self._run and self.wait(0):
            self.guard.draw(lambda: self.view.begin_again(""))
            self.follow(run)

    def note_if_slow(self) -> None:
        """Add a line for saved notebooks if the cell waits for longer than a moment. `remove_note` must follow."""
        if is_wanted():
            self._stop_note = _after_a_moment(partial(self.guard.draw, self._show_note))

    def _show_note(self) -> None:
        self._note.show(in_progress(headline(by_lines(self._run.record))), awaits=self.view)

    def remove_note(self) -> None:
        """Make room for the final output. A page that was reloaded does not receive that, and asks for it."""
        stop, self._stop_note = self._stop_note, lambda: None
        stop()
        if self._note.is_shown:
            self._note.show({"text/plain": "", "text/html": note_html("")})
            self.view.offer_saved(lambda: self._run._bundle())

    def replace_note(self) -> bool:
        """Put the final output where the note was, which would stay empty. Return False if there is no such place."""
        if not self._note.is_shown:
            return False
        self.has_static_output = True
        bundle, metadata = self._run._output()
        compared: dict[str, Any] = {MIME_TYPE: metadata[KEY]} if metadata else {}
        self.take_note().show(bundle | compared)
        return True

    def take_note(self) -> CellOutput:
        """Return the output of the note, or a new one."""
        self.remove_note()
        note, self._note = self._note, CellOutput(self._note.copy_of)
        return note

    def give_up(self) -> None:
        """Show that the workflow could not be submitted."""
        record = self._run.record
        record.end(RunStatus.FAILED, 0.0)
        self.guard.draw(lambda: self.view.update(record))

    def _refresh(self) -> None:
        if self._feed is not None:
            self._feed.refresh()

    def _run_code(self) -> str:
        from mpreg_lab.notebook.earlier_runs import expression_for

        return expression_for(self._run, self._names)

    def _compute(self, step: str) -> Rendered:
        result = computed_again(self._run, StepName(step))
        with DRAWING:
            return rendered(result)

    def _fetch(self, step: str) -> Rendered:
        result = self._run[step]
        with DRAWING:
            return rendered(result)

    def wait(self, timeout_s: float) -> bool:
        """Wait until the view shows the end of the run, or has failed. Return False if the timeout expires first."""
        has_ended = self._feed is None or self._feed.wait(timeout_s)
        self.guard.raise_if_strict()
        return has_ended or self.guard.has_failed

    def display(self) -> None:
        """Add the view to the current cell, which keeps it until the cell runs again."""
        release_with_cell(self.release)
        self._cell = _execution()
        _displayed.add(self)
        self.add_output()

    def display_for_magic(self) -> None:
        """The same in a cell whose further outputs are those of the run."""
        if kept_output.current is not None:
            self.earlier_outputs = kept_output.current.take_outputs()
        self.display()

    def is_in_cell(self, run: Run) -> bool:
        """Return whether this view shows the run, and was displayed by the cell that is executing."""
        return self._run is run and self._cell == _execution()

    def add_output(self) -> None:
        self.guard.draw(self._display_widget)

    def _display_widget(self) -> None:
        bundle, metadata = self.view._repr_mimebundle_()  # type: ignore[misc]  # anywidget has no hints here
        # Omit the text, because the static output below already contains it.
        outlets.show(bundle | {"text/plain": ""}, metadata=metadata, raw=True)

    def release(self) -> Run:
        """Close the view, which is no longer displayed. Otherwise, it would keep the results of the run."""
        run = self._run
        _displayed.discard(self)
        if hasattr(self, "view"):
            self.view.close()
        vars(self).clear()  # The view refers to this object, so the run would remain until the next garbage collection.
        return run

    def _rerun(self, step: str) -> None:
        self._replace(f"Re-run from {line(name_of(self._run.record, StepName(step)))}", step=step)

    def _rerun_failed(self) -> None:
        is_cancelled = self._run.record.status is RunStatus.CANCELLED
        said = "Continued after the cancellation" if is_cancelled else "Re-run of the failed steps"
        self._replace(said, failed=True)

    def _rerun_outdated(self) -> None:
        self._replace("Re-run of the outdated steps", outdated=True)

    def _replace(self, said: str, *, step: str | None = None, failed: bool = False, outdated: bool = False) -> None:
        from mpreg_lab.notebook.lineage.cell_names import cell_names

        has_output = self.view.has_output and self._again.reaches_cell()
        with contextlib.ExitStack() as cleanup:
            if has_output:
                cleanup.enter_context(outlets.apart_from_captures())
            run, reuse = start_rerun(self._run, failed, step, outdated, None)
            run.at_end(cleanup.pop_all().close)
        cell_names(self._names).add_rerun(self._run, run)
        run.on_end(run._deliver_records)
        if self._out:
            self._names[self._out] = run
        named = f" The variable {self._out!r} holds the new run." if self._out else ""
        self.guard.draw(self.view.begin_again, f"{said}.{named}", has_outdated=bool(reuse.outdated))
        self.follow(run, has_output=has_output)
        # Until the re-run has succeeded, the saved notebook has it below the output of the first run.
        warning = reuse.message(shlex.join(filter(None, ["%mpreg", "rerun", self._out, "--from-outdated"])))
        said = f"{said}: {warning}" if warning else said
        write = partial(self._write_output, run, said if warning else "") if has_output else None
        self._again.show_run(run, said, on_success=write)

    def _write_output(self, run: Run, warning: str) -> None:
        """Give the cell the outputs that it would have if this re-run had been its first run."""
        from mpreg_lab.notebook.lineage.cell_names import cell_names
        from mpreg_lab.notebook.output.step_output import StepOutput

        if vars(self).get("_run") is not run:  # The cell has run again meanwhile.
            return
        output = StepOutput(run, cell_names(self._names).outcome_of(run), self._names)
        run.cell_has_output = True
        run.is_folded = settings.current.finished == "folded"
        try:
            bundle, metadata = run._output()
        finally:
            run.cell_has_output = False  # Other cells can display it too.
        if self.earlier_outputs is None:
            self._again.show(_with_head(bundle, warning or "Re-run"))
            output.write_rest(run.record.table.printed.copy())
        else:
            self._again = CellOutput(self.view, is_late=True)
            outlets.clear()
            for repeat in self.earlier_outputs:
                repeat()
            self.add_output()
            outlets.show(self.view.as_copy(_with_head(bundle, warning)), metadata=metadata, raw=True)
            output.write_rest(run._whole_output())
        terminal.stdout().flush()

    def _debug_command(self, step: str) -> str:
        """Return the line that debugs a step. The debugger needs a cell: it cannot run in answer to a click."""
        if self._names.get(self._out) is self._run:
            return shlex.join(["%mpreg", "debug", step, self._out])
        for cluster in running_clusters():
            if self._run in cluster.runs:
                number = cluster.runs.index(self._run)
                return shlex.join(["%mpreg", "debug", step, str(number), "-c", cluster.name])
        raise MpregError("the notebook has no name for this run. Keep it in a variable: %%mpreg_workflow -o run")


_MOST_PRELOADED = 50
"""A cell with at most so many steps loads the rows of its tab Results at once. A later cell may stop the cluster."""
_displayed = WeakSet[RunDisplay]()
graph_views = WeakSet[Any]()
"""The live views of `%%mpreg_parallel --graph`. Like the displays of runs, they have `show_alerts`."""


def show_alerts() -> None:
    """Update the headers of all views. Warnings can follow the end of a run, and a cell can outdate others."""
    for live in (*_displayed, *graph_views):
        live.show_alerts()


def displays_of(run: Run | None) -> list[RunDisplay]:
    """Return the live views of a run that the current cell has displayed."""
    return [live for live in tuple(_displayed) if run is not None and live.is_in_cell(run)]


def _settle(names: dict[str, Any]) -> None:
    """Show what the end of a run means for other cells. A detached run or a re-run ends while no cell is executing."""
    from mpreg_lab.notebook.lineage.cell_names import cell_names, has_cell_names

    if has_cell_names(names):
        cell_names(names).lineage.settle()
        show_alerts()


def _execution() -> int | None:
    shell = get_ipython()
    return None if shell is None else shell.execution_count


def show_running(run: Run) -> None:
    """Display a run that is in progress: live, and as an output for saved notebooks that is updated at its end."""
    if not run.plain and settings.current.view == "live":
        live = next((live for live in tuple(_displayed) if live.is_in_cell(run)), None)
        if live is None:
            live = RunDisplay(run, *_variable_of(run))
            live.display()
        elif live.has_static_output:
            live.add_output()  # The cell displays the run again, perhaps after `clear_output`.
        live.has_static_output = True
        live.take_note().show_run(run, view=None if live.guard.has_failed else live.view)
    else:
        CellOutput().show_run(run)


def show_in_place_of_note(run: Run) -> bool:
    """Display a run that has ended in the output that its view has used meanwhile. Return False if there is none."""
    return any(live.is_in_cell(run) and live.replace_note() for live in tuple(_displayed))


def copy_for_view(run: Run, bundle: dict[str, str]) -> dict[str, str]:
    """Return the output of a run. The first one below its live view is the copy that the view hides."""
    for live in displays_of(run):
        if not (live.has_static_output or live.guard.has_failed):
            live.has_static_output = True
            return live.view.as_copy(bundle)
    return bundle


def _variable_of(run: Run) -> tuple[str, dict[str, Any]]:
    """Return the name of the notebook's variable that holds a run, or an empty name, and all variables."""
    from mpreg_lab.notebook.earlier_runs import variable_of

    shell = get_ipython()
    names: dict[str, Any] = {} if shell is None else shell.user_ns
    return variable_of(run, names), names


AnyRun = Run | OtherRun
EVERY_S = 0.1
_SLOWEST_S = 0.3
"""A view that is expensive to update rests for up to this time, so that it still moves."""
_REST = 40
_LEAST_REST = 10
"""It rests for this multiple of the processor time of its update in any case. The steps need the processors."""
_AGAIN_S = 0.5


class RunFeed:
    """Updates a view until the run has ended.

    Args:
        show: Called with the record, and with the results at the end. If it returns True, it has put off some work,
            and is called again although the run has not changed.
        wants_results: Returns whether `show` should receive the results so far before the end too.
        guard: Catches the errors of the view. None: the guard of the run does.
    """

    def __init__(
        self,
        run: AnyRun,
        show: Callable[[RunRecord, dict[str, object] | None], object],
        wants_results: Callable[[], bool] = lambda: False,
        guard: ViewGuard | None = None,
    ) -> None:
        self._guard = guard or guard_of(run)
        self._wants_results = wants_results
        self._run = run
        self._show = show
        self._taken_s = 0.0
        self._copy_s = self._show_s = 0.0
        """The processor time of the last update, on the loop and on the feed's thread."""
        self._timer: asyncio.TimerHandle | None = None
        self._snapshots: SimpleQueue[RunRecord | EllipsisType | None] = SimpleQueue()
        """None: the run has ended. Ellipsis: show the last record again."""
        self._over = threading.Event()
        # The context identifies the cell for the kernel. ipykernel 7.0 rejects updates without it.
        here = contextvars.copy_context().run
        self._thread = threading.Thread(target=here, args=(self._show_all,), name="mpreg-feed", daemon=True)
        self._thread.start()
        run.on_change(self._changed)
        # Read the current record, because earlier changes were not reported and the next one may take long.
        self._snapshots.put(None if run.done else run.record.copy())

    def refresh(self) -> None:
        """Update the view soon, although the run may not have changed."""
        self._snapshots.put(...)

    def wait(self, timeout_s: float) -> bool:
        """Wait until the view shows the end of the run. Return False if the timeout expires first."""
        return self._over.wait(timeout_s)

    # --- on the cluster's loop ---

    def _changed(self, run: AnyRun) -> None:
        if run.done:
            if self._timer is not None:
                self._timer.cancel()
            self._snapshots.put(None)
        elif self._timer is None:
            loop = asyncio.get_running_loop()
            cost_s = self._copy_s + self._show_s
            rest_s = max(EVERY_S, min(_SLOWEST_S, _REST * cost_s), _LEAST_REST * cost_s)
            self._timer = loop.call_at(max(self._taken_s + rest_s, loop.time()), self._take)

    def _take(self) -> None:
        self._timer = None
        self._taken_s, began_s = asyncio.get_running_loop().time(), runtime.thread_time()
        self._snapshots.put(self._run.record.copy())
        self._copy_s = runtime.thread_time() - began_s

    # --- on the feed's thread ---

    def _show_all(self) -> None:
        try:
            self._show_changes()
            self._guard.draw(lambda: self._show(self._run.record, _final_results(self._run)))
            del self._run  # The run refers to this object, and would only be freed by the garbage collector.
        finally:
            self._over.set()

    def _show_changes(self) -> None:
        snapshot = self._snapshots.get()
        while isinstance(snapshot, RunRecord):
            is_behind = False
            # If a view is slow, skip to the latest record.
            if self._snapshots.empty():
                began_s = runtime.thread_time()
                is_behind = self._guard.draw(self._show_running, snapshot) is True
                self._show_s = runtime.thread_time() - began_s
            with contextlib.suppress(Empty):
                following = self._snapshots.get(timeout=_AGAIN_S if is_behind else None)
                if following is not ...:
                    snapshot = following

    def _show_running(self, record: RunRecord) -> object:
        results = None
        if isinstance(self._run, Run):
            if record.began_at is not None and record.status is RunStatus.RUNNING:
                record.now_s = max(record.now_s, runtime.time() - record.began_at)  # Its last change may be long ago.
            if self._wants_results():
                results = early_results(self._run, record)
        return self._show(record, results)


def _final_results(run: AnyRun) -> dict[str, object]:
    """Return the results of a run that has ended. A large loop has a table of its first ones."""
    table = run.record.table
    if isinstance(run, Run) and table.has_ranges and len(table) > MOST_LISTED:
        return early_results(run, run.record)
    return run.shown_results()


class CellOutput:
    """An output of the current cell that can be replaced later, from any thread but not concurrently.

    Notebooks are saved with it, so it is readable without a kernel. It has no metadata: if an update changes that,
    VS Code loses other outputs of the cell.

    Args:
        copy_of: The live view that hides it.
        is_late: Whether it is only shown after the end of the cell, when other cells may be running.
    """

    def __init__(self, copy_of: View | None = None, *, is_late: bool = False) -> None:
        self.copy_of = copy_of
        # The context identifies the cell for the kernel.
        self._cell = contextvars.copy_context()
        self._outlet = outlets.outlet_here()
        if is_late and self._outlet is not None:
            self._cell.run(self._outlet.enter)
        self._request = self._current_request()
        self._handle: Any = None
        self._shown: dict[str, str] = {}

    @property
    def is_shown(self) -> bool:
        """Whether the cell has this output."""
        return self._handle is not None

    def reaches_cell(self) -> bool:
        """Return whether the cell can still get outputs. ipykernel 6 sends them to the latest request instead."""
        return self._request is not None and self._cell.copy().run(self._current_request) == self._request

    def _current_request(self) -> str | None:
        """Return the id of the message to which the kernel attributes outputs here."""
        header = None if self._outlet is None else self._outlet.publisher.parent_header
        return header.get("msg_id") if isinstance(header, dict) else None

    def show(self, bundle: dict[str, str], awaits: View | None = None) -> None:
        """Display the data by MIME type instead of the previous one.

        Args:
            awaits: The view that replaces the output if the page is reloaded. See `View.offer_saved`. It hides
                the output from now on.
        """
        before, self._shown = self._shown, bundle
        if bundle == before:
            return
        self.copy_of = awaits or self.copy_of
        if self.copy_of is not None:
            bundle = self.copy_of.as_copy(bundle, is_awaiting=awaits is not None)
        if self._handle is None:
            show = display if self._outlet is None else self._outlet.display
            self._handle = self._cell.copy().run(partial(show, bundle, raw=True, display_id=True))
            return
        try:
            # Send it as an output of the cell that is currently running. Programs that execute notebooks ignore all
            # others.
            self._handle.update(bundle, raw=True)
        except LookupError:
            # ipykernel 7.0 identifies the cell by the context only.
            self._cell.copy().run(self._handle.update, bundle, raw=True)

    def show_run(
        self, run: Run, said: str = "", view: View | None = None, on_success: Callable[[], None] | None = None
    ) -> None:
        """Display a run now, and again when it has ended, unless something else is displayed by then.

        Args:
            on_success: Displays its end instead if it succeeds. It is called in the context of the cell.
        """
        begun = _with_head(run._bundle(), said)
        if "text/html" in begun and not run.done:
            inner = begun["text/html"].removesuffix("</div>")
            begun["text/html"] = f"{inner}<div><small>{timing(_as_of())}</small></div></div>"
        self.show(begun, view)

        def finish() -> None:
            if on_success is not None and run.status is RunStatus.DONE:
                self._cell.copy().run(on_success)
                return
            ended = _with_head(run._bundle(), said)
            if self._shown is begun:
                self.show(ended)
                if view is not None:
                    view.offer_saved(lambda: ended)

        def finish_soon() -> None:
            # Do not use the loop of the cluster, which would block while drawing, and is needed to fetch results.
            threading.Thread(target=contextvars.Context().run, args=(finish,), name="mpreg-shown", daemon=True).start()

        run.on_end(finish_soon)


def in_progress(text: str) -> dict[str, str]:
    """Return the output for saved notebooks of work that has not ended."""
    text = f"{text}. {_as_of()}"
    return {"text/plain": text, "text/html": note_html(text)}


def _as_of() -> str:
    return (
        f"This was the state on {time.strftime('%Y-%m-%d at %H:%M:%S')}. The end of the run was not saved in the "
        "notebook."
    )


def _with_head(bundle: dict[str, str], said: str) -> dict[str, str]:
    if not said:
        return bundle
    text = {"text/plain": f"{said}: {bundle['text/plain']}"}
    if "text/html" not in bundle:
        return text
    head = f'<div style="margin-top:8px">{without_math(escape(said))}</div>'
    html = f'<div class="mpreg-run-again">{head}{bundle["text/html"]}</div>'
    return text | {"text/html": html}


LAST_LOOK_S = 2.0


def _after_a_moment(show: Callable[[], object]) -> Callable[[], None]:
    """Call a function soon. Return a function that cancels the call, or waits for it if it has started."""
    # The context identifies the cell for the kernel.
    timer = threading.Timer(MOMENT_S, contextvars.copy_context().run, (show,))
    timer.daemon = True
    timer.start()

    def stop() -> None:
        timer.cancel()
        timer.join()

    return stop


@contextlib.contextmanager
def importing_widgets(notebook: Notebook) -> Iterator[None]:
    """Import the library of the widgets in this context, in which the cell waits for its nodes to start.

    Each takes about a sixth of a second. Two threads that import can deadlock, but only if their modules import each
    other. So the second thread imports no module of this package, and the context must run no code of the user.
    """
    if notebook.silent or notebook.plain or IN_BROWSER or "anywidget" in sys.modules:
        yield
        return

    def load() -> None:
        with contextlib.suppress(Exception):  # `RunDisplay` imports it again, and reports the error.
            importlib.import_module("anywidget")

    thread = threading.Thread(target=load, name="mpreg-widgets", daemon=True)
    with importing_much():
        thread.start()
        try:
            yield
        finally:
            thread.join()


@contextlib.contextmanager
def shown_if_slow(notebook: Notebook, preview: WorkflowPreview, out: str | None) -> Iterator[list[RunDisplay]]:
    """Show a workflow that is submitted in this context, if that takes longer than a moment.

    It can take seconds, because the processes of the nodes import the modules of new functions.

    Yields:
        A list that contains the view at the end, if there is one. It does not follow the run yet.
    """
    shown: list[RunDisplay] = []
    if notebook.silent or notebook.plain:
        yield shown
        return

    def show() -> None:
        shown.append(RunDisplay(preview, out or "", notebook.names))
        shown[0].display_for_magic()

    stop = _after_a_moment(show)
    try:
        try:
            yield shown
        finally:
            stop()
    except BaseException:
        for live in shown:
            live.give_up()
        raise
    guard_of(preview).raise_if_strict()


_SAVED_S = 10.0
"""The longest time that the cell of a detached run waits until it is saved. The user may restart the kernel next."""
_AT_ONCE_S = 0.02
"""How long to wait for a rejection before showing the run. A workflow that never started needs no view."""


def watch(
    notebook: Notebook,
    run: Run,
    out: str | None,
    *,
    detach: bool = False,
    cell: tuple[str, Mapping[StepName, int]] = ("", {}),
    shown: Sequence[RunDisplay] = (),
    loops: LoopFailures | None = None,
) -> Run | None:
    """Show a run, wait for its end, and return it. Return None if the cell shows no runs.

    Args:
        out: The variable for the run.
        detach: Whether to return without waiting. The run and its view continue.
        cell: See Run.cell.
        shown: The view of the workflow, if there is one already.
        loops: Handles failures in the loops of the cell that has just started the run.

    Raises:
        Exception: The exception of the run, shown with the line of its step and without our own frames.
    """
    from mpreg_lab.cells.workflows.exits import exit_in
    from mpreg_lab.cells.workflows.uses import Uses
    from mpreg_lab.notebook.earlier_runs import is_refused, line_for, variable_of
    from mpreg_lab.notebook.lineage.cell_names import cell_names
    from mpreg_lab.notebook.output.cell_findings import naming_slow_loops
    from mpreg_lab.notebook.output.cell_stages import LoopFailures, error_of_user
    from mpreg_lab.notebook.output.errors import displayed_as, earlier_error_lines, error_lines
    from mpreg_lab.notebook.output.step_output import StepOutput, exit_of

    run.plain, run.cell = notebook.plain, cell
    run.is_folded = settings.current.finished == "folded"
    if detach:
        run.on_end(run._deliver_records)  # There may never be a wait for it.
        if job.current is not None:
            job.current.detached.append(run)
    else:
        run.cell_has_output = True
        with_output.add(run)
    outcome = cell_names(notebook.names).outcome_of(run)
    undo_if_refused = _keep_in(notebook.names, out, run) if out else lambda: None
    live = next(iter(shown), None)
    loops = loops or LoopFailures()
    try:
        if live:
            live.follow(run)
        is_rejected = run.join(_AT_ONCE_S) and is_refused(run)
        if not (live or is_rejected or notebook.silent or notebook.plain):
            live = RunDisplay(run, out or "", notebook.names)
            live.display_for_magic()
        if not detach:
            uses = Uses() if outcome is None else outcome.uses
            output = StepOutput(run, outcome, notebook.names, loops, cell_names(notebook.names).resumption_of(run))
            with output.following(cell_names(notebook.names).update):
                with naming_slow_loops(run, uses), loops.trying_first_items(run):
                    _join(run, live)
                while (rerun := loops.continued(run)) is not None:
                    first, run = run, rerun
                    _take_place_of(first, run, notebook.names, out)
                    output.switch_to(run)
                    if live:
                        live.wait(LAST_LOOK_S)
                        live.switch_to(run)
                    _join(run, live)
        elif run.flush is not None:
            run.flush(_SAVED_S)
    except KeyboardInterrupt as interrupt:
        if not detach:
            run.cancel()  # `run.join` does this too, but the view may not have been displayed yet.
        with contextlib.suppress(KeyboardInterrupt):  # Users press Stop twice.
            if live:
                live.follow(run)  # The interrupt may have arrived before the first `follow`.
            run.join(LAST_LOOK_S)
            if not notebook.silent:
                show_end(run, live)
        raise displayed_as(interrupt, error_lines(interrupt, *cell, run)) from None
    if run.done:
        undo_if_refused()
    else:
        run.at_end(undo_if_refused)
    cell_names(notebook.names).update()
    show_alerts()
    error = run.exception if run.done else None
    is_told = detach and error is run._verdict  # Whether a detached cell raises must not depend on its speed.
    if error and not is_told and not cell_names(notebook.names).is_resumed(run):
        if not notebook.silent and (run.record.failed or run.status is RunStatus.CANCELLED):
            show_end(run, live)
        if loops.earlier is not None and (earlier := loops.earlier.exception):
            raise exit_in(earlier) or displayed_as(earlier, earlier_error_lines(loops.earlier, run)) from None
        if outcome is not None and (end := exit_of(run)) is not None:
            raise end.error from None
        variable = variable_of(run, notebook.names) if live else line_for(run, notebook.names)
        raise displayed_as(error_of_user(error), error_lines(error, *cell, run, variable)) from None
    if run.done and live:
        live.wait(LAST_LOOK_S)
    return None if settings.current.view == "none" else run


def _take_place_of(first: Run, run: Run, names: dict[str, Any], out: str | None) -> None:
    """Make a run that continues the first one of a cell the run of that cell."""
    from mpreg_lab.notebook.lineage.cell_names import cell_names

    run.plain, run.is_folded, run.cell_has_output = first.plain, first.is_folded, True
    run.record.other_lines = first.record.other_lines
    with_output.add(run)
    cell_names(names).switch(first, run)
    if out:
        names[out] = run


def _keep_in(names: dict[str, Any], out: str, run: Run) -> Callable[[], None]:
    """Assign a run to a variable. Return a function that undoes this if the cluster has refused the run."""
    from mpreg_lab.notebook.earlier_runs import is_refused

    before = {out: names[out]} if out in names else {}
    names[out] = run

    def undo_if_refused() -> None:
        if is_refused(run) and names.get(out) is run:
            del names[out]
            names.update(before)
        before.clear()

    return undo_if_refused


def _join(run: Run, live: RunDisplay | None) -> None:
    try:
        if live and not run.done:
            live.note_if_slow()
        run.join()
    finally:
        if live:
            live.remove_note()


def show_live(run: Run) -> Callable[[], object]:
    """Display the live view of a run. Return a function that displays its end."""
    live = RunDisplay(run)
    live.display()
    live.note_if_slow()
    return partial(show_end, run, live)


def show_end(run: Run, live: RunDisplay | None) -> None:
    """Show the final output of a run that is not returned, because it ended with an error."""
    if live is not None:
        live.remove_note()
        live.wait(LAST_LOOK_S)
    display(run)  # type: ignore[no-untyped-call]  # IPython has no hints here


def follow(run: OtherRun) -> bool:
    """Display the live view of a run of another program. Return False if that has failed."""
    guard = guard_of(run)

    def show() -> None:
        from mpreg_lab.notebook.widgets.run_view import RunView

        view = RunView(run.record.copy())
        guard.widgets.add(view)
        RunFeed(run, view.update)
        display(view)  # type: ignore[no-untyped-call]  # IPython has no hints here

    guard.draw(show)
    return not guard.has_failed


class _CallsOfLibrary(OpenRun):
    """An open run whose results are not shown, because the library has passed them on to the cell."""

    def __repr__(self) -> str:
        return self._text("OpenRun")

    def _names_here(self) -> Iterable[str]:
        return ()

    def _metadata(self, *_: object) -> Metadata:
        return {KEY: {}}  # Only a slow cell shows this run, so nbval must compare nothing.

    def _is_cancelled(self, record: RunRecord) -> bool:
        # Libraries only cancel calls after an error, a timeout or an interrupt.
        return super()._is_cancelled(record) or (not record.failed and record.count(StepStatus.CANCELLED) > 0)


_runs_of_cell: dict[Client, OpenRun] = {}


def run_of_cell(client: Client, name: str, shell: InteractiveShell) -> OpenRun | None:
    """Return the run for the calls that a library makes in the current cell. It is shown if the cell takes long.

    Return None in other threads, which a cell may not wait for.

    Args:
        name: The name of the run, if it begins now.
    """
    if threading.current_thread() is not threading.main_thread():
        return None
    if client in _runs_of_cell:
        return _runs_of_cell[client]
    run = _CallsOfLibrary(client, name)
    shown: list[Callable[[], object]] = []

    def show() -> None:
        client.runs.add(run, save=False)
        if is_wanted():
            shown.append(show_live(run))

    def end(_: object) -> None:
        shell.events.unregister("post_run_cell", end)
        _runs_of_cell.pop(client, None)
        stop()
        run.close()
        for show_end in shown:
            show_end()

    stop = _after_a_moment(show)
    # Not "post_execute", which also follows each message to a widget.
    shell.events.register("post_run_cell", end)
    _runs_of_cell[client] = run
    return run
