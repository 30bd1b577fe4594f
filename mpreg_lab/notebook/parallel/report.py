"""What a `%%mpreg_parallel` cell says at its end: where its loops have run."""

from __future__ import annotations

import dis
import sys
from collections.abc import Callable
from concurrent.futures import CancelledError
from typing import TYPE_CHECKING, Any

from mpreg_lab import runtime
from mpreg_lab.notebook.lineage.cell_log import log_of
from mpreg_lab.notebook.output import kept_output
from mpreg_lab.parallel_loops.runtime import loop
from mpreg_lab.parallel_loops.runtime.reporting.flag_effects import NO_CALLS
from mpreg_lab.support.frames import importing_much
from mpreg_lab.support.remarks import WORTH_ADVICE_S, may_advise
from mpreg_lab.support.timed_output import is_wanted

if TYPE_CHECKING:
    from mpreg_lab.parallel_loops.runtime.entry_points.site import Cell
    from mpreg_lab.view.summaries.gain import Gain


class Report:
    """Watches a cell that is about to run. Call `end` in any case.

    A brief cell says nothing, so the modules that speak are imported when they are needed.
    """

    def __init__(self, variables: dict[str, Any], began_s: float) -> None:
        self._variables = variables
        self._began_s = began_s
        self._own_s = runtime.monotonic() - began_s

    def end(self, cell: Cell, error: BaseException | None, here_s: float = 0.0) -> None:
        """Say what there is to say.

        Args:
            here_s: The time of the lines of a workflow cell that were no steps.
        """
        took_s = runtime.monotonic() - self._began_s
        gain = cell.gain
        cell.flag_effects.say_cached()
        calls = cell.kept_calls
        has_kept_calls = calls is not None and bool(calls.hits or calls.kept or calls.is_explained)
        if calls is not None:
            calls.close()
        if error is None and not cell.options.is_of_workflow:  # The flags of a workflow cell are not only for loops.
            cell.flag_effects.say_unused(is_explained=cell.is_explained, has_kept_calls=has_kept_calls)
        elif error is None and calls is not None and not has_kept_calls and gain is None and here_s >= loop.SLOW_S:
            _advise(f"The cache has kept nothing of the lines that the notebook has run, because {NO_CALLS}.")
        if error is not None:
            if error is cell.loop_error:
                _offer_debugger(error)
        elif gain is not None and (took_s >= loop.SLOW_S or gain.cached):
            _draw(lambda: self._say_gain(cell, gain, took_s))
        elif gain is None and took_s >= WORTH_ADVICE_S and not has_kept_calls:
            _say_nothing_was_parallel(cell)
        cell.loop_error = None  # Its traceback has the variables of functions.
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

    def _say_gain(self, cell: Cell, gain: Gain, took_s: float) -> None:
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
            _advise(str(gain.verdict(took_s, self._own_s)))


def _say_nothing_was_parallel(cell: Cell) -> None:
    """Tell a slow cell that the magic had no effect, unless a loop has said why, or the cell only wants its graph."""
    if cell.is_explained or cell.on_loop is not None or not may_advise():
        return
    text = "The magic has run no loop of this cell in parallel."
    for code, why in cell.callees.refused.items():
        if any(each.opname == "JUMP_BACKWARD" for each in dis.get_instructions(code)):
            text += f" It leaves the loop in {code.co_qualname}() to Python, because the function {why}."
            break
    _advise(text)


def _draw(say: Callable[[], None]) -> None:
    from mpreg_lab.client.view_guard import ViewGuard

    ViewGuard().draw(say)


def _advise(text: str) -> None:
    """Say something about the speed, unless that would erase the last output of the cell."""
    from mpreg_lab import terminal

    if kept_output.current is None or not kept_output.current.is_clear_waiting:
        terminal.advise(text)


def _offer_debugger(error: BaseException) -> None:
    """Name the debugger after an exception of a loop that has no note about it, because no node was involved."""
    from mpreg_lab import terminal
    from mpreg_lab.parallel_loops.runtime.reporting.messages import HOW_TO_DEBUG
    from mpreg_lab.values.packing.error_pickling import notes_of

    is_failure = isinstance(error, Exception) and not isinstance(error, CancelledError)
    if is_failure and is_wanted() and HOW_TO_DEBUG not in notes_of(error):
        terminal.advise(HOW_TO_DEBUG)
