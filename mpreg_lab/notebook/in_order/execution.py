"""Executes the statements of a workflow cell in order, on the variables of the notebook.

`OrderedCell` is the one owner of the cell's state. For each statement, it lets `CallsAhead` offer later calls, gives
the loops to the engine of `%%mpreg_parallel`, and runs the code. If the cell asks for steps, `StepLines` takes
the place of `CallsAhead`. A rerun is another one with fewer statements.
"""

from __future__ import annotations

import ast
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import ExitStack, nullcontext
from dataclasses import dataclass, field, replace
from functools import partial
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
from mpreg_lab.view.summaries.statements import ObservedSteps, has_succeeded
from mpreg_lab.workflow.record import StepState
from mpreg_lab.workflow.steps.notices import Notice

from .ahead import CallsAhead
from .cell_run import Failure, KeptValues
from .cell_text import CellText
from .rerunning import FinishedItems, digest_of_inputs
from .stopping import Stopper
from .stretch import StepLines, Stretch
from .sweeps import with_flat_loops
from .timings import code_of

if TYPE_CHECKING:
    from IPython.core.interactiveshell import InteractiveShell

    from mpreg_lab.client.runs.run import Run
    from mpreg_lab.parallel_loops.runtime.loop import LoopExecution

    from .offer import Offer


@dataclass
class Reuse:
    """What a rerun takes from the execution before it.

    Attributes:
        left_out: The states of the statements that it does not repeat, by their positions.
        offers: The calls that nodes have finished.
        items: The items after which its first statement continues.
        stretch: The failed steps with which it begins.
        from_outdated: Whether it also repeats the steps of these whose functions have changed.
    """

    left_out: Mapping[int, StepState] = field(default_factory=dict)
    offers: Sequence[Offer] = ()
    items: FinishedItems | None = None
    stretch: Stretch | None = None
    from_outdated: bool = False

    @property
    def is_rerun(self) -> bool:
        """Whether the execution begins in the middle of the cell."""
        return bool(self.left_out) or self.items is not None


class Ending(NamedTuple):
    """How an execution has ended.

    Attributes:
        value: The value of the last line.
        failure: None if it has succeeded.
        own: The variables that its statements have assigned or changed.
        code: The code of the user's functions with which each statement has run.
        runs: The runs of its stretches.
        notices: The notices of the stretches that have left no line to the notebook.
    """

    value: Any
    failure: Failure | None
    own: dict[str, int]
    code: dict[int, frozenset[Any]]
    runs: Sequence[Run]
    notices: Sequence[Notice]


class OrderedCell:
    """One execution of a cell.

    Args:
        kept: Receives its values. None: it keeps none.
        steps: None if no line asks for a step.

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
        steps: StepLines | None,
    ) -> None:
        self._shell = shell
        self._variables = shell.user_ns if steps is None else steps.variables
        self._steps = steps
        self._text = text
        self._options = options
        self._kept = kept
        self._reuse = reuse
        self._positions = [at for at in range(len(text.nodes)) if at not in reuse.left_out]
        self._shown_lines = lines_with_values(ast.Module(list(text.nodes), []), text.interactivity)
        self._items: FinishedItems | None = None
        self._own: dict[str, int] = {}
        self._code: dict[int, frozenset[Any]] = {}
        self._value: Any = None
        self._here_s = 0.0
        self._runs: list[Run] = []
        self._notices: list[Notice] = []
        self._stretch: Stretch | None = None
        """The one that is running, or has failed."""
        self.observer = Observer(text.statements, reuse.left_out, None if steps is None else steps.began_at)
        self.stopper = Stopper(timeout_s)

    def run(self) -> Ending:
        """Run the statements up to the first that fails. This raises none of their exceptions."""
        __tracebackhide__ = True
        text = self._text
        sites.begin_cell()
        loops = Cell(self._options, self._variables, sites.add_site)
        loops.on_loop = self._loop_listener(loops)
        self.observer.kept_calls = loops.kept_calls
        if loops.kept_calls is not None:
            loops.kept_calls.is_fresh = self._reuse.is_rerun
        report = Report(self._variables, runtime.monotonic())
        arguments = (
            text.nodes,
            text.statements,
            () if self._steps else self._positions,
            self._variables,
            self._options,
            text.file,
        )
        ahead = CallsAhead(*arguments, finished=self._reuse.offers)
        self.observer.calls, self.observer.reasons = ahead.observed, ahead.reasons
        self.observer.unsent = ahead.unsent
        failure = None
        try:
            with self.stopper, nullcontext() if self._steps is None else self._steps.running():
                left = self._positions
                while left:
                    self.stopper.check()
                    if self._steps is not None and (done := self._run_steps(self._steps, left)) is not None:
                        left = [position for position in left if position not in done]
                    else:
                        self._run_statement(left[0], ahead, loops)
                        left = left[1:]
        except BaseException as error:  # noqa: BLE001  # The magic raises it, when the view shows the end.
            self.observer.stop_clocks()
            failure = self._failure(error)
        with ExitStack() as cleanup:
            cleanup.callback(setattr, loops, "on_loop", None)  # The sites outlast the cell.
            finished = ahead.close()
            if failure is not None:
                failure.offers = finished
            report.end(loops, None if failure is None else failure.error, self._here_s)
        self.observer.end(None if failure is None else failure.error)
        return Ending(None if failure else self._value, failure, self._own, self._code, self._runs, self._notices)

    def _run_statement(self, position: int, ahead: CallsAhead, loops: Cell) -> None:
        __tracebackhide__ = True
        code = loops.callees.with_kept_calls(list(self._code_for(position, ahead, loops)))
        self._code[position] = code_of(self._text.nodes[position], self._variables)
        self._items = None
        self._forget_versions(position)
        self.observer.begin_statement(position)
        began_s = runtime.monotonic()
        try:
            value = self._text.execute(self._shell, code, position, self._variables)
        finally:
            self._here_s += runtime.monotonic() - began_s
            self._note_variables(position)
        self.observer.end_statement()
        ahead.end()
        self._keep_version(position)
        self._value = self._value if value is None else value

    def _code_for(self, position: int, ahead: CallsAhead, loops: Cell) -> Sequence[ast.stmt]:
        node = ahead.begin(position)
        if self._steps is not None and (repeated := self._steps.repetition(position)) is not None:
            return [repeated]
        if self._variables is not self._shell.user_ns:  # Loops send the functions and variables of the notebook.
            return [node]

        def register(loop: WrittenLoop) -> int:
            if loop.kind == "for" and loop.obstacle is None:
                loop = replace(loop, obstacle=reason_for(loop.node, self._shown_lines))
            return loops.register(loop)

        node = with_flat_loops(node, self._text.statements[position].writes, self._variables)
        return rewrite(ast.Module([copied_tree(node)], []), register, loops.callees.number).body

    def _failure(self, error: BaseException) -> Failure:
        frames = self._text.frames_of(error)
        items, self._items = self._items, None
        if items is not None:
            items.digest = items.digest_of_items(self._variables)
        return Failure(error, None if frames is None else frames.tb_lineno, [], items, self._stretch)

    # --- steps ---

    def _run_steps(self, steps: StepLines, left: Sequence[int]) -> set[int] | None:
        """Run the stretch that begins at the next statement, and return what it has done. None: there is none."""
        __tracebackhide__ = True
        from .stretch_record import observed_steps  # Most cells have no steps.

        failed, self._reuse.stretch = self._reuse.stretch, None
        try:
            stretch = steps.stretch_at(left) if failed is None else Stretch(list(failed.positions))
        except BaseException:
            self.observer.end_steps(None, (), left[0])
            raise
        if stretch is None:
            return None
        self._stretch, self._items, count = stretch, None, len(stretch.positions)
        for position in stretch.positions:
            self._code[position] = code_of(self._text.nodes[position], self._variables)
            self._forget_versions(position)
        self.observer.running_steps = partial(observed_steps, stretch, self._text, None)
        try:
            if failed is None:
                steps.run(stretch)
            else:
                steps.run_again(stretch, failed, from_outdated=self._reuse.from_outdated)
        except BaseException:
            self._note_failed_steps(stretch, observed_steps(stretch, self._text, None))
            raise
        self.observer.end_steps(observed_steps(stretch, self._text, self._variables), stretch.positions)
        run = stretch.run()
        self._stretch = None
        self._runs += filter(None, [run])
        self._notices += run.notices if run is not None and len(stretch.positions) == count else ()
        self._value = self._value if stretch.value is None else stretch.value
        for position in stretch.positions:
            self._note_variables(position)
            if self._kept is not None and run is not None:
                self._kept.runs[position] = run
        return set(stretch.positions)

    def _note_failed_steps(self, stretch: Stretch, observed: ObservedSteps | None) -> None:
        text, positions = self._text, stretch.positions
        unfinished = [at for at in positions if observed is None or not has_succeeded(observed.states[at])]
        if stretch.failed_line is not None:
            unfinished = [at for at in positions if (text.nodes[at].end_lineno or 0) >= stretch.failed_line]
        failed = unfinished[0] if unfinished else positions[-1]
        done = [at for at in positions if at < failed and observed is not None]
        self.observer.end_steps(observed, done, failed)
        self._runs += filter(None, [stretch.run()])
        stretch.inputs = digest_of_inputs([text.statements[at] for at in positions], self._variables)
        # Steps assign no variable that a line below the failure would have assigned again.
        lacking = {name for at in positions if at not in done for name in text.variables_of(at)}
        for position in done:
            self._note_variables(position, lacking)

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

    def _note_variables(self, position: int, without: Collection[str] = ()) -> None:
        names = [name for name in self._text.variables_of(position) if name not in without]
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
