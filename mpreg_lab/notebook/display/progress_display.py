"""Show the progress of a wait for `map` or for futures in a cell: one line, which opens into the live view."""

from __future__ import annotations

__lazy_modules__ = ["IPython.display"]  # A job runs cells without IPython.

import contextvars
import threading
import time
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Protocol

import msgspec
from IPython.display import display

from mpreg_lab.client.aio import RunOwner
from mpreg_lab.client.calls.progress import EVERY_S, Progress
from mpreg_lab.client.view_guard import ViewGuard
from mpreg_lab.engine.tracking.ledger import NETWORK
from mpreg_lab.notebook.kernel import current_cell
from mpreg_lab.notebook.kernel.current_cell import release_with_cell
from mpreg_lab.notebook.output import kept_output
from mpreg_lab.support import remarks
from mpreg_lab.support.frames import importing_much
from mpreg_lab.view.drawing.sweeps import SweepChart
from mpreg_lab.view.formats.values import encodable
from mpreg_lab.view.reports.html import note_html
from mpreg_lab.view.reports.results_tab import saved_chart
from mpreg_lab.view.summaries.alerts import doubt_alerts
from mpreg_lab.view.summaries.gain import Verdict
from mpreg_lab.view.summaries.iterations import IterationsRecord, total_of
from mpreg_lab.view.summaries.progress import ProgressLine
from mpreg_lab.workflow.record import RunStatus
from mpreg_lab.workflow.steps.text import plain

from .details import LoopDetails
from .run_display import CellOutput, RunDisplay, in_progress

if TYPE_CHECKING:
    from IPython.core.interactiveshell import InteractiveShell

    from mpreg_lab.client.runs.run import Run


class GraphHeader(Protocol):
    """The header of a cell with `--graph`, which shows what its progress line would."""

    @property
    def is_shown(self) -> bool:
        """False: its view has failed, so the cell needs the line."""

    def follow(self, progress: Progress) -> None:
        """Show this progress from now on."""

    def conclude(self, verdict: Verdict, loops: Mapping[str, Progress]) -> None:
        """Show the gain of these loops."""


graph_headers: list[GraphHeader] = []
"""That of the cell that is executing, if it has a graph. The last one is that of the innermost cell."""
_current: list[ProgressDisplay] = []
"""The line of the cell that is executing, if it has one. All its waits share it, so that a loop adds no outputs."""
_NO_STORE = "without a store, the cache ends with the kernel: see store= or MPREG_STORE"
_NO_STORE_IN_MAGIC = "the cache ends with the kernel, unless %mpreg start has --store"
_REPLIES_END = "cached replies from the network end with the kernel, unless they have ttl= or MPREG_STORE is set"
_MOST_EARLIER = 4
"""The number of other loops of a cell that keep their counts. Loops with the same name replace each other."""
_MOST_CHARTS = 6
"""The number of loops of a cell whose charts are saved."""
_said: set[str] = set()
"""The hints that a line has shown. Each appears in one cell."""


def show_progress(progress: Progress, shell: InteractiveShell) -> None:
    """Show some progress in the line of the current cell, until its calls have ended."""
    if (header := _graph_header()) is not None:
        header.follow(progress)
        return
    if not _current:
        if progress.loop is not None and _would_split_prints():
            return  # `conclude` shows it below them.
        shown = ProgressDisplay(progress)

        def end(_: object) -> None:
            shell.events.unregister("post_run_cell", end)
            _current.clear()
            shown.update()  # Programs that execute notebooks may not wait for the next update.
            shown.complete()

        shell.events.register("post_run_cell", end)
        _current.append(shown)
        release_with_cell(shown.release)
        _display_in_cell(shown)
    _current[0].follow(progress)


def _graph_header() -> GraphHeader | None:
    return next((header for header in reversed(graph_headers) if header.is_shown), None)


def _would_split_prints() -> bool:
    """Whether the cell has printed for a program such as nbclient, which shows nothing until the cell has ended."""
    kept = kept_output.current
    return kept is not None and kept.has_printed and current_cell.is_run_by_program()


def conclude(verdict: Verdict, loops: Mapping[str, Progress]) -> None:
    """Let the line of the current cell say what that has gained. `loops` has its parallel loops by their titles."""
    if (header := _graph_header()) is not None:
        header.conclude(verdict, loops)
    elif _current:
        _current[0].conclude(verdict, loops)
        _current[0].show_now()
    else:
        shown = ProgressDisplay(list(loops.values())[-1])
        shown.conclude(verdict, loops)
        release_with_cell(shown.release)
        _display_in_cell(shown)
        shown.complete()


def _display_in_cell(shown: ProgressDisplay) -> None:
    """Display the line above the prints of the cell if more can follow, and again after `clear_output`."""
    kept = kept_output.current
    if kept is None:
        shown.display()
        return
    if shown.verdict is None:
        kept.show_first(shown.display)
    else:
        shown.display()
    kept.show_line = shown.display
    kept.watch()


def show_own_line(progress: Progress) -> None:
    """Show some progress in a new line, which goes on after the cell."""
    shown = ProgressDisplay(progress)
    release_with_cell(shown.release)
    shown.display()
    shown.follow(progress)


class ProgressDisplay:
    """The line in a cell, the live view below it when the user has opened it, and the text for saved notebooks.

    If the widgets fail, only that text is left.
    """

    def __init__(self, progress: Progress) -> None:
        self._progress = progress
        self._earlier: dict[str, Progress] = {}
        self._loops: dict[str, Progress] = {}
        """The last execution of each parallel loop, by its title."""
        self._chosen = ""
        self._run: Run | None = progress.run
        self._cell = contextvars.copy_context()  # It identifies the cell for the kernel.
        self._lock = threading.RLock()
        self._is_updating = self._is_released = False
        self._saved, self._saved_status = CellOutput(), ""
        self._details: RunDisplay | LoopDetails | None = None
        self.verdict: Verdict | None = None
        self._hint = ""
        self._doubts: Sequence[str] = () if remarks.doubts is None else remarks.doubts
        self._charts: dict[str, SweepChart] = {}
        self._guard = ViewGuard()
        self._guard.draw(self._open)

    def _open(self) -> None:
        with importing_much():
            from ipywidgets import VBox

            from mpreg_lab.notebook.widgets.progress_view import ProgressView

        self.view = ProgressView(
            self._cancel, self._show_details, lambda: plain(self._progress.stack()), self._choose_loop
        )
        self._guard.widgets.add(self.view)
        self.view.line = msgspec.to_builtins(self._progress.line())
        self.box = VBox([self.view])
        self._guard.widgets.add(self.box)
        self.box.add_class("mpreg-details")

    def display(self) -> None:
        """Add the line to the current cell."""
        self._guard.draw(self._display_widget)
        with self._lock:
            self._saved, self._saved_status = CellOutput(None if self._guard.has_failed else self.view), ""
            self.update()

    def _display_widget(self) -> None:
        # The containers of ipywidgets 7 cannot return this. It has no text, because the output below has it.
        view = {"version_major": 2, "version_minor": 0, "model_id": self.box.model_id}
        display({"application/vnd.jupyter.widget-view+json": view, "text/plain": ""}, raw=True)  # type: ignore[no-untyped-call]

    def follow(self, progress: Progress) -> None:
        """Show this progress from now on."""
        self._guard.raise_if_strict()
        with self._lock:
            if progress is not self._progress:
                self._earlier[self._progress.name] = self._progress
                self._earlier.pop(progress.name, None)
                self._earlier = dict(list(self._earlier.items())[-_MOST_EARLIER:])
            self._progress, self._run = progress, progress.run
            if progress.loop is not None:
                self._loops[progress.name] = progress
            if not self._is_updating:
                self._is_updating = True
                here = self._cell.copy().run
                threading.Thread(target=here, args=(self._update_all,), name="mpreg-progress", daemon=True).start()

    def conclude(self, verdict: Verdict, loops: Mapping[str, Progress]) -> None:
        """Show the gain of these loops from the next update on."""
        with self._lock:
            self.verdict = verdict
            self._loops = dict(loops)

    @property
    def _detailed(self) -> Progress:
        """What Details shows: the loop that the user has chosen, or else the latest wait."""
        return self._loops.get(self._chosen, self._progress)

    def _choose_loop(self, title: str) -> None:
        with self._lock:
            self._chosen = title
            self._show_details(is_open=True)

    def _update_all(self) -> None:
        while True:
            time.sleep(EVERY_S)
            with self._lock:
                is_idle = self._progress.is_idle
                self._update()
                if is_idle or self._is_released:
                    self._is_updating = False
                    return

    def update(self) -> None:
        """Show the latest progress, unless the line is at rest."""
        with self._lock:
            # Updates pause when all calls so far have ended, although more can follow.
            if self._is_updating or self._saved_status in ("", RunStatus.RUNNING):
                self._update()

    def show_now(self) -> None:
        """Show the latest progress in any case."""
        with self._lock:
            self._update()

    def complete(self) -> None:
        """Add what is only known at the end of the cell: its last warnings, and the charts for saved notebooks."""
        with self._lock:
            if not self._is_released and (self._loops or self._doubts):
                self._guard.draw(self._complete)

    def _complete(self) -> None:
        logs = [each.loop for each in self._loops.values() if each.loop is not None]
        for log in logs[-_MOST_CHARTS:]:
            if (chart := saved_chart(IterationsRecord(log).item_table())) is not None:
                self._charts[log.title] = chart
        self._saved_status = ""
        self._update_widgets()

    def _line(self) -> ProgressLine:
        line = self._progress.line()
        if self.verdict is None:
            return msgspec.structs.replace(
                line, earlier=tuple([each.line().headline for each in self._earlier.values()])
            )
        counts, times, is_gain = self.verdict
        return ProgressLine(RunStatus.DONE, 1, 0, 1, counts, times, has_bar=False, is_gain=is_gain)

    def _update(self) -> None:
        if self._is_released:
            return
        self._guard.draw(self._update_widgets)
        if self._guard.has_failed:
            self._guard.write(self._update_text)

    def _update_text(self) -> None:
        line = self._line()
        self._saved.show({"text/plain": self._text_of(line)})

    def _text_of(self, line: ProgressLine) -> str:
        between = " · " if self.verdict is None else " "
        return "\n".join([*line.earlier, line.headline + between + line.pace])

    def _update_widgets(self) -> None:
        line = self._with_hint(self._line())
        self.view.alerts = encodable(msgspec.to_builtins(doubt_alerts(self._doubts)))
        if line.status is not RunStatus.RUNNING and line.headline == self.view.line["headline"] == self._saved_status:
            return
        self.view.line = msgspec.to_builtins(line)
        if not line.stuck:
            self.view.stack = ""
        self._save(line)
        if self._details is not None:
            self._update_details(self._details)

    def _update_details(self, details: RunDisplay | LoopDetails) -> None:
        log = self._detailed.loop
        if isinstance(details, RunDisplay) and log is None:
            if (run := self._progress.run) is not None:
                details.switch_to(run)
        elif isinstance(details, LoopDetails) and details.log is log:
            details.update()
            self._show_loop()
        else:
            self._show_details(is_open=True)

    def _show_loop(self) -> None:
        """Show the lines of the loop above its details."""
        if not isinstance(self._details, LoopDetails):
            self.view.loop = {}
            return
        log = self._details.log
        lines = [[str(each.number), each.parts, plain(each.code), plain(each.why)] for each in log.lines]
        note = ""
        if len(log.iterations) < log.done:
            note = f"The tabs show {len(log.iterations):,} of the {total_of(log):,} iterations."
        self.view.loop = {"lines": lines, "note": note, "title": log.title, "titles": list(self._loops)}

    def _with_hint(self, line: ProgressLine) -> ProgressLine:
        if hint := store_hint(self._progress, self._progress.run or self._run):
            self._hint = f" · {hint}"
        return msgspec.structs.replace(line, pace=line.pace + self._hint)

    def _save(self, line: ProgressLine) -> None:
        status = line.status if line.status is RunStatus.RUNNING else line.headline
        if status == self._saved_status:
            return
        self._saved_status = status
        if line.status is RunStatus.RUNNING:
            self._saved.show(in_progress(line.headline), awaits=self.view)
        else:
            text = self._text_of(line)
            ended = {"text/plain": text, "text/html": note_html(text, doubt_alerts(self._doubts), self._charts)}
            self._saved.show(ended)
            self.view.offer_saved(lambda: ended)

    def _cancel(self) -> None:
        self._progress.cancel()

    def _show_details(self, is_open: bool) -> None:
        with self._lock:
            if self._details is not None:
                self._details.release()
            self._details = None
            self._guard.draw(self._draw_details, is_open)

    def _draw_details(self, is_open: bool) -> None:
        run = self._progress.run or self._run
        if is_open and self._detailed.loop is not None:
            self._details = LoopDetails(self._detailed.loop, self._detailed)
        elif is_open and run is not None and not (live := RunDisplay(run)).guard.has_failed:
            self._details = live
            # The line cancels all runs. A re-run would not reach the code that has waited for the results.
            live.view.actions = ["fetch", "stack", "items"]
        self._show_loop()
        self.box.children = [self.view] if self._details is None else [self.view, self._details.view]
        self.view.is_open = self._details is not None

    def release(self) -> None:
        """Close the widgets, which are no longer displayed."""
        with self._lock:
            self._show_details(is_open=False)
            self._is_released, self._run = True, None
            for widget in self._guard.widgets:
                widget.layout.close()
                widget.close()


def store_hint(progress: Progress, run: Run | None) -> str:
    """Return the hint that the cache of a run ends with the kernel. Empty if it does not, or that has been said."""
    if _NO_STORE in _said or run is None or not run.record.table.cache:
        return ""
    if not isinstance(owner := run._owner, RunOwner) or owner.has_lasting_cache:
        return ""
    if owner.has_default_store and not any(
        NETWORK in note.untracked for note in tuple(run.record.table.cache.values())
    ):
        return ""
    _said.add(_NO_STORE)
    if owner.has_default_store:
        return _REPLIES_END
    return _NO_STORE if progress.loop is None else _NO_STORE_IN_MAGIC
