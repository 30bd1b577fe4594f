"""`%%mpreg_parallel --graph`: shows a cell that IPython runs in the view of a workflow.

The statements stay as they are. A *mark* before each of them tells the `Observer` that it begins. No mark follows the
last one, whose value IPython shows. An error in here ends the view, and never the cell.
"""

from __future__ import annotations

import ast
import builtins
import importlib
import sys
from collections.abc import Callable
from contextlib import ExitStack
from itertools import count
from typing import TYPE_CHECKING

from mpreg_lab import terminal
from mpreg_lab.client.frontend import frontend
from mpreg_lab.client.view_guard import ViewGuard, guard_of
from mpreg_lab.notebook import settings
from mpreg_lab.notebook.display.progress_display import graph_headers
from mpreg_lab.notebook.lineage.cell_log import log_of
from mpreg_lab.notebook.lineage.cell_names import cell_names
from mpreg_lab.notebook.output import outlets
from mpreg_lab.support.frames import without_collections
from mpreg_lab.view.formats.style import listed

from .header import CellHeader
from .live_view import LiveView
from .observed_run import CellVariables, ObservedRun
from .observer import Observer
from .statements import inputs_of, read_statements

if TYPE_CHECKING:
    from IPython.core.interactiveshell import ExecutionResult, InteractiveShell

    from mpreg_lab.parallel_loops.runtime.entry_points.site import Cell

_MARKS = "__mpreg_marks__"
"""The built-in name of `_marks`. It stays until the end of the cell, even if that unloads the extension."""
_marks: dict[int, CellGraph] = {}
_numbers = count()


class CellGraph:
    """Follows one execution of a cell from its first mark on.

    Args:
        text: The cell without the line of the magic.
        out: The variable for the run.
        is_shown: Whether the cell displays the run.
    """

    def __init__(
        self, shell: InteractiveShell, written: ast.Module, text: str, cell: Cell, out: str | None, *, is_shown: bool
    ) -> None:
        self._shell = shell
        self._text = text
        self._cell = cell
        self._out = out
        self._is_shown = is_shown and settings.current.view != "none"
        self._is_plain = settings.current.view == "plain" or not frontend().has_widgets()
        source = shell.input_transformer_manager.transform_cell(f"pass\n{text}")
        statements = read_statements(written.body, source, shell.user_ns)
        self._inputs = inputs_of(statements)
        self._observer = Observer(statements)
        self._observer.kept_calls = cell.kept_calls
        self._variables = CellVariables(shell.user_ns)
        self._logged = log_of(shell.user_ns).current
        self._guard = ViewGuard()
        self._header = CellHeader(self._observer, self._guard)
        self._live: LiveView | None = None
        self._raw_cell: str | None = None
        """The text by which its end is recognised. None: it has not begun, or is silent."""
        self._last = len(written.body) - 1
        self._number = next(_numbers)
        self._undo = ExitStack()
        if self._is_shown and not self._is_plain:
            # In a mark, this time would count for the first statement.
            self._guard.draw(importlib.import_module, "mpreg_lab.notebook.widgets.run_view")

    def add_marks(self, cell: ast.Module) -> None:
        """Put a mark before each statement of the rewritten cell."""
        # `%%time` compiles all statements together, and nothing may then precede an import from `__future__`.
        futures = [at for at, each in enumerate(cell.body) if getattr(each, "module", "") == "__future__"]
        first = max(futures, default=-1) + 1
        body = cell.body[:first]
        for position, statement in enumerate(cell.body[first:], first):
            graph = ast.Subscript(ast.Name(_MARKS, ast.Load()), ast.Constant(self._number), ast.Load())
            mark = ast.Expr(ast.Call(ast.Attribute(graph, "mark", ast.Load()), [ast.Constant(position)], []))
            body += [ast.fix_missing_locations(ast.copy_location(mark, statement)), statement]
        if first < len(cell.body):
            _marks[self._number] = self
            setattr(builtins, _MARKS, _marks)
            self._undo.callback(self._remove_marks)
            self._shell.events.register("post_run_cell", self._after_cell)
            self._undo.callback(self._shell.events.unregister, "post_run_cell", self._after_cell)
        cell.body = body

    def mark(self, position: int) -> None:
        """Note that a statement begins."""
        __tracebackhide__ = True
        if self._observer.position < 0:
            self._begin()
        self._observer.begin_statement(position)

    def _remove_marks(self) -> None:
        _marks.pop(self._number, None)
        if not _marks:
            vars(builtins).pop(_MARKS, None)

    def _begin(self) -> None:
        result = self._shell.displayhook.exec_result
        if result is None or result.info.silent:  # IPython does not report the end of such a cell.
            return
        self._raw_cell = result.info.raw_cell
        events = self._shell.events
        # Before matplotlib draws the figures of the cell, which is no time of its last line.
        events.callbacks["post_execute"].insert(0, self._observer.read_clocks)
        self._undo.callback(events.unregister, "post_execute", self._observer.read_clocks)
        _call_on_error(result, self._observer.stop_clocks, self._undo)
        self._cell.on_loop = self._observer.note_loop
        self._undo.callback(setattr, self._cell, "on_loop", None)
        is_captured = hasattr(self._shell.display_pub, "outputs")
        if self._is_shown and not self._is_plain:
            graph_headers.append(self._header)
            self._undo.callback(graph_headers.remove, self._header)
            if not is_captured:
                self._guard.draw(self._open)
        if self._is_shown:
            self._guard.draw(self._say_outdated)

    def _open(self) -> None:
        self._live = LiveView(self._header, self._variables, self._guard)
        self._undo.callback(self._live.stop)
        self._live.start()

    def _say_outdated(self) -> None:
        """Name the outdated variables that the cell is about to use, as a workflow cell does."""
        names = cell_names(self._shell.user_ns)
        by_cause: dict[str, list[str]] = {}
        for name, source in names.origins(self._inputs, ()).items():
            if why := names.lineage.why_outdated(name, source):
                by_cause.setdefault(why, []).append(repr(name))
        for why, outdated in by_cause.items():
            terminal.highlight(f"{listed(outdated, 8)} {'are' if len(outdated) > 1 else 'is'} outdated: {why}")

    def _after_cell(self, result: ExecutionResult | None) -> None:
        if self._raw_cell is None:
            if self._observer.position in (-1, self._last):  # Otherwise, further marks may follow.
                self._undo.close()
            return
        info = None if result is None else result.info
        if info is not None and info.raw_cell != self._raw_cell:  # This cell has run another one.
            return
        self._undo.close()
        error: BaseException | None = KeyboardInterrupt()
        if result is not None:
            error = result.error_before_exec if result.error_in_exec is None else result.error_in_exec
        with without_collections():
            self._guard.write(lambda: self._end(error))

    def _end(self, error: BaseException | None) -> None:
        self._observer.end(error)
        record = self._header.record()
        self._variables.note_end(record)
        if self._logged is not None:
            self._logged.record = record
        if self._is_shown:
            cell_names(self._shell.user_ns).lineage.read_log()  # It tells the record whether it is outdated.
        run = ObservedRun(record, self._variables, self._text)
        run.plain = self._is_plain
        run.is_folded = settings.current.finished == "folded"
        guard_of(run, default=self._guard)
        if self._out in record.writers:
            terminal.say(
                f"The run is not kept, because the cell assigns {self._out!r}. Give -o another name.", sys.stderr
            )
        elif self._out:
            self._shell.user_ns[self._out] = run
        if self._live is not None:
            self._live.show_end(run)
        elif self._is_shown:
            bundle, metadata = run._output()
            outlets.show(bundle, metadata=metadata, raw=True)


def _call_on_error(result: ExecutionResult, callback: Callable[[], None], undo: ExitStack) -> None:
    """Call a function as soon as IPython notes the exception of a cell in its result.

    The first event follows the traceback and `%pdb`, whose time would make `1 / 0` the slowest line. A `try` around
    each statement would hide the value of the last one.
    """
    kind = type(result)

    def set_attribute(self: ExecutionResult, name: str, value: object) -> None:
        if name in ("error_in_exec", "error_before_exec"):
            callback()
        object.__setattr__(self, name, value)

    result.__class__ = type(kind.__name__, (kind,), {"__setattr__": set_attribute})
    undo.callback(setattr, result, "__class__", kind)
