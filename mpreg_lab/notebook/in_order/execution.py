"""Executes the statements of a workflow cell in order, on the variables of the notebook.

`OrderedCell` is the one owner of the cell's state. For each statement, it lets `CallsAhead` offer later calls, gives
the loops to the engine of `%%mpreg_parallel`, and runs the code. A rerun is another one with fewer statements.
"""

from __future__ import annotations

import ast
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Any, NamedTuple

from mpreg_lab import runtime
from mpreg_lab.cells.reading.trees import copied_tree
from mpreg_lab.cells.workflows.rewriting import has_work
from mpreg_lab.notebook.parallel import sites
from mpreg_lab.notebook.parallel.observer import Observer
from mpreg_lab.notebook.parallel.report import Report
from mpreg_lab.notebook.parallel.shown_values import lines_with_values, reason_for
from mpreg_lab.parallel_loops.analysis.rewriting import WrittenLoop, rewrite
from mpreg_lab.parallel_loops.runtime.entry_points.site import Cell
from mpreg_lab.parallel_loops.runtime.options import CellOptions
from mpreg_lab.workflow.record import StepState

from .ahead import CallsAhead
from .cell_run import Failure, KeptValues
from .cell_text import CellText
from .rerunning import FinishedItems
from .stopping import Stopper
from .sweeps import with_flat_loops
from .timings import code_of

if TYPE_CHECKING:
    from IPython.core.interactiveshell import InteractiveShell

    from mpreg_lab.parallel_loops.runtime.loop import LoopExecution

    from .offer import Offer


@dataclass
class Reuse:
    """What a rerun takes from the execution before it.

    Attributes:
        left_out: The states of the statements that it does not repeat, by their positions.
        offers: The calls that nodes have finished.
        items: The items after which its first statement continues.
    """

    left_out: Mapping[int, StepState] = field(default_factory=dict)
    offers: Sequence[Offer] = ()
    items: FinishedItems | None = None


class Ending(NamedTuple):
    """How an execution has ended.

    Attributes:
        value: That of the last line.
        failure: None if it has succeeded.
        own: The variables that its statements have assigned or changed.
        code: The code of the user's functions with which each statement has run.
    """

    value: Any
    failure: Failure | None
    own: dict[str, int]
    code: dict[int, frozenset[Any]]


class OrderedCell:
    """One execution of a cell.

    Args:
        kept: Receives its values. None: it keeps none.

    Attributes:
        observer: Has the states and times of the statements.
        stopper: Ends the execution from any thread.
    """

    def __init__(
        self,
        shell: InteractiveShell,
        text: CellText,
        options: CellOptions,
        timeout_s: float | None,
        kept: KeptValues | None,
        reuse: Reuse,
    ) -> None:
        self._shell = shell
        self._variables = shell.user_ns
        self._text = text
        self._options = options
        self._kept = kept
        self._reuse = reuse
        self._positions = [at for at in range(len(text.nodes)) if at not in reuse.left_out]
        self._shown_lines = lines_with_values(ast.Module(list(text.nodes), []), text.interactivity)
        self._items: FinishedItems | None = None
        self._own: dict[str, int] = {}
        self._code: dict[int, frozenset[Any]] = {}
        self.observer = Observer(text.statements, reuse.left_out)
        self.stopper = Stopper(timeout_s)

    def run(self) -> Ending:
        """Run the statements up to the first that fails. This raises none of their exceptions."""
        __tracebackhide__ = True
        text = self._text
        sites.begin_cell()
        loops = Cell(self._options, self._variables, sites.add_site)
        loops.on_loop = self._loop_listener(loops)
        report = Report(self._variables, runtime.monotonic())
        arguments = text.nodes, text.statements, self._positions, self._variables, self._options, text.file
        ahead = CallsAhead(*arguments, finished=self._reuse.offers)
        self.observer.calls, self.observer.reasons = ahead.observed, ahead.reasons
        value, failure = None, None
        try:
            with self.stopper:
                for position in self._positions:
                    self.stopper.check()
                    value = self._run_statement(position, ahead, loops)
        except BaseException as error:  # noqa: BLE001  # The magic raises it, when the view shows the end.
            self.observer.stop_clocks()
            failure = self._failure(error)
        with ExitStack() as cleanup:
            cleanup.callback(setattr, loops, "on_loop", None)  # The sites outlast the cell.
            finished = ahead.close()
            if failure is not None:
                failure.offers = finished
            report.end(loops, None if failure is None else failure.error)
        self.observer.end(None if failure is None else failure.error)
        return Ending(value, failure, self._own, self._code)

    def _run_statement(self, position: int, ahead: CallsAhead, loops: Cell) -> Any:
        __tracebackhide__ = True
        statement = self._text.statements[position]
        node = with_flat_loops(ahead.begin(position), statement.writes, self._variables)

        def register(loop: WrittenLoop) -> int:
            if loop.kind == "for" and loop.obstacle is None:
                loop = replace(loop, obstacle=reason_for(loop.node, self._shown_lines))
            return loops.register(loop)

        code = rewrite(ast.Module([copied_tree(node)], []), register, loops.callees.number).body
        self._code[position] = code_of(self._text.nodes[position], self._variables)
        self._items = None
        self._forget_versions(position)
        self.observer.begin_statement(position)
        try:
            value = self._text.execute(self._shell, code, position)
        finally:
            self._note_variables(position)
        self.observer.end_statement()
        ahead.end()
        self._keep_version(position)
        return value

    def _failure(self, error: BaseException) -> Failure:
        frames = self._text.frames_of(error)
        items, self._items = self._items, None
        if items is not None:
            items.digest = items.digest_of_items(self._variables)
        return Failure(error, None if frames is None else frames.tb_lineno, [], items)

    # --- loops ---

    def _loop_listener(self, loops: Cell) -> Callable[[WrittenLoop, LoopExecution, bool], None]:
        def note(written: WrittenLoop, execution: LoopExecution, has_ended: bool) -> None:
            if not has_ended and len(loops.nests) == 1 and _is_sweep(written):
                self._begin_sweep(written, execution)
            elif has_ended and execution.logbook.is_sweep:
                self._items = FinishedItems.of(written, execution)
            self.observer.note_loop(written, execution, has_ended)

        return note

    def _begin_sweep(self, written: WrittenLoop, execution: LoopExecution) -> None:
        execution.logbook.is_sweep = True
        items = self._reuse.items
        if items is not None and ast.dump(items.loop, include_attributes=True) == ast.dump(
            written.node, include_attributes=True
        ):
            self._reuse.items = None
            execution.logbook.continue_after(items.count, items.log)
            execution.collected = items.collected

    # --- variables ---

    def _note_variables(self, position: int) -> None:
        names = self._text.variables_of(position)
        self._own |= dict.fromkeys(names, self._text.nodes[position].lineno)
        if self._kept is None:
            return
        for name in names:
            self._kept.variables.pop(name, None)
            if name in self._variables:
                self._kept.variables[name] = self._variables[name]

    def _forget_versions(self, position: int) -> None:
        """Drop the earlier versions that a statement is about to change in place."""
        if self._kept is not None and self._kept.versions:
            changed = {id(self._variables.get(name)) for name in self._text.statements[position].changes}
            self._kept.versions = {name: each for name, each in self._kept.versions.items() if id(each) not in changed}

    def _keep_version(self, position: int) -> None:
        statement = self._text.statements[position]
        match self._text.nodes[position]:
            case ast.Assign([ast.Name(name)]) if self._kept is not None and statement.name != name:
                self._kept.versions[statement.name] = self._variables[name]


def _is_sweep(loop: WrittenLoop) -> bool:
    """Whether a loop in the text of the cell calls something for each item, so that a table of them is of use."""
    if loop.function is not None or loop.library_call or loop.kind not in ("for", "comprehension"):
        return False
    calls = [node for line in loop.node.body for node in ast.walk(line) if isinstance(node, ast.Call)]
    return any(has_work(ast.Call(call.func, [], [])) and getattr(call.func, "attr", "") != "append" for call in calls)
