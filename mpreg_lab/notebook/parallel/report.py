"""What a `%%mpreg_parallel` cell says at its end: what it has gained, or else where its time went."""

from __future__ import annotations

import ast
import sys
from collections.abc import Callable
from concurrent.futures import CancelledError
from typing import TYPE_CHECKING, Any

from mpreg_lab import runtime
from mpreg_lab.notebook.lineage.cell_log import log_of
from mpreg_lab.notebook.output import kept_output
from mpreg_lab.parallel_loops.runtime import loop
from mpreg_lab.support.frames import importing_much
from mpreg_lab.support.remarks import may_advise
from mpreg_lab.support.timed_output import is_in_nbval, is_wanted

from .sampling import Sampler, Stack

if TYPE_CHECKING:
    from mpreg_lab.parallel_loops.runtime.entry_points.site import Cell
    from mpreg_lab.view.summaries.gain import Gain


class Report:
    """Watches a cell that is about to run. Call `end` in any case.

    A brief cell says nothing, so the modules that speak are imported when they are needed.
    """

    def __init__(self, tree: ast.Module, variables: dict[str, Any], began_s: float) -> None:
        self._statements = tree.body
        self._variables = variables
        self._began_s = began_s
        self._own_s = runtime.monotonic() - began_s
        self._processor_s = runtime.process_time()
        self.sampler = Sampler(variables)

    def end(self, cell: Cell, error: BaseException | None) -> None:
        """Say what there is to say."""
        samples = self.sampler.stop()
        took_s = runtime.monotonic() - self._began_s
        gain = cell.gain
        cell.flag_effects.say_cached()
        if error is None:
            cell.flag_effects.say_unused(is_explained=cell.is_explained)
        if error is not None:
            _offer_debugger(error)
        elif gain is not None and (took_s >= loop.SLOW_S or gain.cached):
            _draw(lambda: self._say_gain(cell, gain, samples, took_s))
        elif gain is None and not cell.has_slow_loop and took_s >= 2 * loop.SLOW_S:
            _draw(lambda: self._explain(cell, samples, took_s))
        self._note_files(cell)
        cell.progresses.clear()  # The cell's loops are kept long after its end, and would keep these logs.

    def _note_files(self, cell: Cell) -> None:
        """Tell `%mpreg graph` which files the cached loops have read."""
        logged = log_of(self._variables).current
        if logged is None or not cell.options.cache:
            return
        from mpreg_lab.notebook.lineage.read_files import ReadFiles

        logs = [each.loop for each in cell.progresses.values() if each.loop is not None]
        batches = [each.batch for log in logs for each in log.iterations.values() if each.batch is not None]
        tables = {id(batch.table): batch.table for batch in batches}
        logged.files = ReadFiles(note for table in tables.values() for note in table.cache.copy().values())

    def _say_gain(self, cell: Cell, gain: Gain, samples: dict[Stack, float], took_s: float) -> None:
        from mpreg_lab.client.frontend import frontend
        from mpreg_lab.parallel_loops.runtime.reporting import progress

        if not is_wanted():
            return
        # Only the widget has the reasons of the cache.
        is_worth_it = took_s >= progress.WORTH_WIDGETS_S or gain.cached > 0
        if (is_worth_it or "mpreg_lab.notebook.display.progress_display" in sys.modules) and frontend().has_widgets():
            with importing_much():
                from mpreg_lab.notebook.display.progress_display import conclude

            import_s = runtime.monotonic() - self._began_s - took_s
            verdict = gain.verdict(took_s + import_s, self._own_s + import_s)
            conclude(verdict, cell.progresses)
        else:
            verdict = gain.verdict(took_s, self._own_s)
            _advise(str(verdict))
        if verdict.is_gain or cell.is_explained or took_s < 2 * loop.SLOW_S:
            return
        if gain.took_s < took_s / 2:
            others = {stack: time_s for stack, time_s in samples.items() if not _is_parallel(stack)}
            self._explain(cell, others, took_s)
        elif (cause := gain.why_none()) and may_advise():
            _advise(f"line {cell.slowest_line}: {cause}")

    def _explain(self, cell: Cell, samples: dict[Stack, float], took_s: float) -> None:
        busy = (runtime.process_time() - self._processor_s) / took_s
        from mpreg_lab.system.machine import usable_processors

        from .slow_lines import SlowCell, explain

        slow = SlowCell(
            self._statements,
            self._variables,
            samples,
            took_s,
            busy,
            usable_processors(),
            cell.refused,
            cell.stayed_s,
            cell.callees.rewritten(),
        )
        if not is_in_nbval() and (text := explain(slow)) and may_advise():
            _advise(text)


def _draw(say: Callable[[], None]) -> None:
    from mpreg_lab.client.view_guard import ViewGuard

    ViewGuard().draw(say)


def _advise(text: str) -> None:
    """Say something about the speed, unless that would erase the last output of the cell."""
    from mpreg_lab import terminal

    if kept_output.current is None or not kept_output.current.is_clear_waiting:
        terminal.advise(text)


def _is_parallel(stack: Stack) -> bool:
    return any(call.module.endswith(".parallel_run") for call in stack)


def _offer_debugger(error: BaseException) -> None:
    """Name the debugger after an exception that has no note about it, because no node was involved."""
    from mpreg_lab import terminal
    from mpreg_lab.parallel_loops.runtime.reporting.messages import HOW_TO_DEBUG
    from mpreg_lab.values.packing.error_pickling import notes_of

    is_failure = isinstance(error, Exception) and not isinstance(error, CancelledError)
    if is_failure and is_wanted() and HOW_TO_DEBUG not in notes_of(error):
        terminal.advise(HOW_TO_DEBUG)
