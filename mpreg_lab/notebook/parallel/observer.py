"""Notes when the statements of a cell run in the notebook, and what becomes of their loops.

The thread of the cell writes, and any thread can ask for a record. No value of the user is read.
"""

from __future__ import annotations

import ast
import asyncio
import builtins
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from concurrent.futures import CancelledError
from dataclasses import dataclass
from typing import TYPE_CHECKING, NamedTuple

from msgspec.structs import replace

from mpreg_lab import runtime
from mpreg_lab.engine.output import failure
from mpreg_lab.errors import RunCancelledError, RunTimeoutError
from mpreg_lab.libraries import catalog
from mpreg_lab.parallel_loops.analysis.rewriting import ADD, WrittenLoop, function_in
from mpreg_lab.parallel_loops.runtime.reporting.messages import cause_of
from mpreg_lab.support import remarks
from mpreg_lab.view.formats.style import line
from mpreg_lab.view.summaries.iterations import IterationsRecord, total_of
from mpreg_lab.view.summaries.progress import Counts, ProgressLine, progress_line
from mpreg_lab.view.summaries.statements import (
    NOTEBOOK,
    ObservedCall,
    ObservedLoop,
    ObservedRecord,
    ObservedSteps,
    Statement,
    instant_state,
    shifted,
)
from mpreg_lab.workflow.loop_log import LoopLog
from mpreg_lab.workflow.record import RunStatus, StepState, StepStatus, Usage
from mpreg_lab.workflow.steps.masking import Mask
from mpreg_lab.workflow.steps.notices import NoticeKind, as_notices

if TYPE_CHECKING:
    from mpreg_lab.parallel_loops.runtime.keeping.calls import KeptCalls
    from mpreg_lab.parallel_loops.runtime.loop import LoopExecution
    from mpreg_lab.parallel_loops.runtime.reporting.progress import LoopProgress

SLOW_S = 0.25
"""The box of a loop that has run in order for so long says why, and the header counts its iterations."""
_NO_GAIN = "nodes were not expected to save time"
_OTHER_FORM = "the magic leaves this form of loop to Python"
_CANCELLATIONS = (KeyboardInterrupt, CancelledError, asyncio.CancelledError, RunCancelledError, RunTimeoutError)
_COLLECTS = ("append", "extend", "add")


@dataclass
class _Loop:
    """The executions of one loop during one statement.

    Attributes:
        running: The current execution. It refers to values, so it is dropped at its end.
        log: The log of the last execution that has ended and has used nodes. `executions` counts these.
        in_order_s, why: The time and the reason of the executions that have run in order, wholly or in part.
        iterations: The last record that was made of a log.
    """

    statement: int
    written: WrittenLoop
    running: LoopExecution | None = None
    began_s: float = 0.0
    log: LoopLog | None = None
    executions: int = 0
    in_order_s: float = 0.0
    why: str = ""
    iterations: IterationsRecord | None = None


class Observer:
    """Follows one execution of a cell.

    Args:
        left_out: The states of the statements that a rerun does not repeat, by their positions.
        began_at: When the cell began, in seconds since 1970. None: with its first statement.

    Attributes:
        position: The position of the statement that is running, or that ran last. -1 before the first.
        calls: Returns the calls that nodes make for the statements.
        reasons: Why the notebook has repeated such a call, by the position of its statement.
        unsent: Why no node has made the call of a statement, likewise.
        running_steps: Returns the statements that are running as steps. None: there are none.
        kept_calls: None: the cell does not use the cache.
    """

    def __init__(
        self,
        statements: Sequence[Statement],
        left_out: Mapping[int, StepState] | None = None,
        began_at: float | None = None,
    ) -> None:
        self._statements = statements
        self._left_out = dict(left_out or {})
        self._states = [self._left_out.get(position, StepState()) for position in range(len(statements))]
        self.calls: Callable[[], Sequence[ObservedCall]] = tuple
        self.reasons: Mapping[int, str] = {}
        self.unsent: Mapping[int, str] = {}
        self.running_steps: Callable[[], ObservedSteps | None] | None = None
        self.kept_calls: KeptCalls | None = None
        self._steps: list[ObservedSteps] = []
        self._loops: dict[tuple[int, int], _Loop] = {}
        self._doubts: Sequence[str] = () if remarks.doubts is None else remarks.doubts
        self._status = RunStatus.RUNNING
        self._has_begun = began_at is not None
        self._began_at = began_at or runtime.time()
        self._began_s = runtime.monotonic() - (runtime.time() - self._began_at)
        self._now_s = 0.0
        self._processor_s = 0.0
        self._earlier_processor_s = 0.0
        self._is_stopped = False
        self._done = 0
        """The iterations of the loops that have used nodes, and have ended."""
        self.position = -1

    # --- on the thread of the cell ---

    def begin_statement(self, position: int) -> None:
        """Note that a statement begins, and that all before it have succeeded."""
        if not self._has_begun:
            self._has_begun = True
            self._began_at = runtime.time()
            self._began_s = runtime.monotonic()
        self.read_clocks()
        now_s = self._now_s
        for following in range(self.position + 1, position + 1):
            if following in self._left_out:
                continue
            self._end_statement(StepStatus.DONE)
            self._states[following] = StepState(
                status=StepStatus.RUNNING, node=NOTEBOOK, attempts=1, ready_s=now_s, sent_s=now_s, started_s=now_s
            )
            self._earlier_processor_s = self._processor_s
            self.position = following

    def end_statement(self) -> None:
        """Note that the current statement has succeeded. Otherwise, it lasts until the next one begins."""
        self.read_clocks()
        self._end_statement(StepStatus.DONE)

    def end_steps(self, steps: ObservedSteps | None, done: Collection[int], failed: int | None = None) -> None:
        """Note that some statements have succeeded as steps, and perhaps that one has failed."""
        self.read_clocks()
        for position in done:
            self._states[position] = self._left_out[position] = instant_state(self._now_s)
        if failed is not None:
            for position in set(range(self.position + 1, failed)) - self._left_out.keys():
                self._states[position] = self._left_out[position] = StepState(status=StepStatus.CANCELLED)
            self.begin_statement(failed)
        if steps is not None:
            # The steps below a failed line do not count, because they have assigned nothing.
            states = {at: each for at, each in steps.states.items() if at in done or (at == failed and each.failure)}
            calls = [each for each in steps.calls if each.statement in done or each.statement == failed]
            loops = [each for each in steps.loops if each.statement in done or each.statement == failed]
            self._steps.append(ObservedSteps(steps.began_at, states, calls, loops))
            self._done += sum(each.iterations.log.done for each in loops)
        self.running_steps = None

    def read_clocks(self) -> None:
        """Note the time at which the current statement may have ended."""
        if not self._is_stopped:
            self._now_s = runtime.monotonic() - self._began_s
            self._processor_s = runtime.process_time()

    def stop_clocks(self) -> None:
        """Note the time at which the current statement has raised an exception."""
        self.read_clocks()
        self._is_stopped = True

    def _end_statement(self, status: StepStatus, error: BaseException | None = None) -> None:
        if self.position >= 0 and self._states[self.position].status is StepStatus.RUNNING:
            self._states[self.position] = replace(
                self._states[self.position],
                status=status,
                ended_s=self._now_s,
                known_s=self._now_s,
                usage=Usage(self._processor_s - self._earlier_processor_s),
                failure=None if error is None else failure(error),
            )

    def end(self, error: BaseException | None) -> None:
        """Note that the cell has ended when the clocks were last read."""
        rest = StepState(status=StepStatus.CANCELLED)
        if error is None:
            self._end_statement(StepStatus.DONE)
            self._status = RunStatus.DONE
        elif isinstance(error, _CANCELLATIONS):
            self._end_statement(StepStatus.CANCELLED)
            self._status = RunStatus.CANCELLED
        else:
            self._end_statement(StepStatus.FAILED, error)
            self._status = RunStatus.FAILED
            rest = StepState(status=StepStatus.SKIPPED, because=self._statements[self.position].name)
        for position in range(self.position + 1, len(self._states)):
            self._states[position] = self._left_out.get(position, rest)

    def note_loop(self, written: WrittenLoop, execution: LoopExecution, has_ended: bool) -> None:
        """Note the beginning or the end of a loop of the current statement."""
        key = self.position, id(written.node)
        loop = self._loops.setdefault(key, _Loop(self.position, written))
        if not has_ended:
            loop.began_s = runtime.monotonic()
            loop.running = execution
            return
        if execution.has_used_nodes or _is_sweep(execution, written):
            loop.log = execution.logbook.log
            loop.executions += 1
            self._done += loop.log.done
        if execution.reason is not None or not execution.has_used_nodes:
            loop.in_order_s += runtime.monotonic() - loop.began_s
            loop.why = _reason_of(execution, written) or _NO_GAIN
        loop.running = None

    # --- on any thread ---

    @property
    def is_running(self) -> bool:
        """Whether the cell has not ended."""
        return self._status is RunStatus.RUNNING

    def version(self) -> object:
        """Return a value that changes when a new record would show something else."""
        loops = list(self._loops.copy().values())
        if self.running_steps is not None or any(_uses_nodes(loop.running) for loop in loops):
            return runtime.monotonic()
        calls = [call.state.status for call in self.calls()]
        in_order = self.line_in_order()
        executions = sum(loop.executions for loop in loops)
        why = self._why_in_order(self.position, loops)
        return self.position, executions, why, in_order and in_order.done, calls

    def progress(self) -> LoopProgress | None:
        """Return the progress of the running loop that has used nodes. None: there is none."""
        for loop in reversed(self._loops.copy().values()):
            if (execution := loop.running) is not None:
                run = execution.parallel_run
                dispatcher = None if run is None else run.dispatcher
                if (progress := execution.progress if dispatcher is None else dispatcher.progress) is not None:
                    return progress
        return None

    def line_in_order(self) -> ProgressLine | None:
        """Return the progress of the outermost loop in the notebook. None: it is brief, or has no count."""
        for loop in self._loops.copy().values():
            if (execution := loop.running) is None or (took_s := runtime.monotonic() - loop.began_s) < SLOW_S:
                continue
            log = execution.logbook.log
            total = log.total or execution.sources.total
            if total or log.done:
                counts = Counts(log.done, left=max(1, (total or 0) - log.done))
                return progress_line(log.title, counts, took_s, 0, can_grow=total is None)
        return None

    def record(self) -> ObservedRecord:
        """Return the state of the cell. Later changes do not affect it."""
        loops = list(self._loops.copy().values())
        statements = list(self._statements)
        for position, statement in enumerate(statements):
            if why := self._why_in_order(position, loops) or self.reasons.get(position, ""):
                statements[position] = statement._replace(caption=replace(statement.caption, why_whole=why))
        on_nodes = list(filter(None, map(_observed, loops)))
        states, calls, running = self._states.copy(), list(self.calls()), self.running_steps
        for steps in filter(None, [*self._steps, running and running()]):
            for position, state in steps.states.items():
                states[position] = shifted(state, steps.began_at - self._began_at)
            calls += steps.calls
            on_nodes += steps.loops
        record = ObservedRecord(statements, states, on_nodes, self._began_at, calls)
        record.unsent = self.unsent
        left = sum(total_of(loop.log) - loop.log.done for loop in loops if loop.log is not None)
        left += sum(each.iterations.total - each.iterations.log.done for steps in self._steps for each in steps.loops)
        record.iterations = self._done, self._done + left
        if (kept := self.kept_calls) is not None:
            record.kept_calls = kept.hits, kept.hits + kept.kept
        record.add_notices(as_notices(NoticeKind.CODE, list(self._doubts)))
        if self._status is RunStatus.RUNNING:
            record.now_s = runtime.monotonic() - self._began_s
        else:
            record.end(self._status, self._now_s)
        return record

    def _why_in_order(self, position: int, loops: Sequence[_Loop]) -> str:
        """Return the reason of the slowest loop of a statement. Empty: none is slow and runs in order."""
        own = [loop for loop in loops if loop.statement == position]
        state = self._states[position]
        if state.status is StepStatus.FAILED:  # Its box has the error.
            return ""
        if not own and self._statements[position].is_loop and state.status is StepStatus.DONE:
            return _OTHER_FORM if (state.ended_s or 0.0) - (state.started_s or 0.0) >= SLOW_S else ""
        # A loop around a parallel one needs no reason.
        own = [loop for loop in own if (loop.log and loop.log.on_nodes.count) or _uses_nodes(loop.running)] or own
        reasons = [(loop.in_order_s, loop.why) for loop in own]
        for loop in own:
            if (running := loop.running) is not None:
                reasons.append((runtime.monotonic() - loop.began_s, _reason_of(running, loop.written)))
        time_s, why = max(reasons, default=(0.0, ""))
        return why if time_s >= SLOW_S else ""


def _reason_of(execution: LoopExecution, written: WrittenLoop) -> str:
    reason = execution.reason or execution.told_reason
    if reason is None:
        return ""
    if written.function is None:
        return cause_of(written.line, reason)
    return f"in {written.line.function}(), {cause_of(written.line, reason, 'the loop')}"


def _is_sweep(execution: LoopExecution, written: WrittenLoop) -> bool:
    """Whether a loop has a table wherever it runs. One like `max(x.mean() for x in xs)` keeps no results for it."""
    return execution.logbook.is_sweep and (written.kind == "for" or execution.collected is not None)


def _uses_nodes(execution: LoopExecution | None) -> bool:
    if execution is None:
        return False
    run = execution.parallel_run
    return execution.has_used_nodes or (run is not None and run.dispatcher is not None)


def _observed(loop: _Loop) -> ObservedLoop | None:
    running = loop.running
    is_shown = running is not None and (_is_sweep(running, loop.written) or _uses_nodes(running))
    log = running.logbook.log if running is not None and is_shown else loop.log
    if log is None:
        return None
    iterations = loop.iterations
    if iterations is None or iterations.log is not log or iterations.status is RunStatus.RUNNING:
        iterations = loop.iterations = IterationsRecord(log, runtime.time() - log.began_at)
    code = line(Mask()(_work_of(loop.written, log)), 200)
    return ObservedLoop(loop.statement, code, iterations, loop.executions + (log is not loop.log))


def _work_of(written: WrittenLoop, log: LoopLog) -> str:
    """Return the code above the column of a loop's table."""
    if written.library_call:
        return written.library_call
    if written.kind == "method":
        return f"{written.node.func.attr}({ast.unparse(function_in(written.node) or written.node)})"
    for node in ast.walk(written.node):
        match node:
            case ast.Call(ast.Attribute(ast.Name(name)), [ast.Call() | ast.BinOp() as value]) if name == ADD:
                return ast.unparse(value)
    work = {each.number: each.code.strip() for each in log.lines if "work" in each.parts}
    calls = sorted(call for call in _calls_in(written.node) if call.line in work)
    numbers = sorted({call.line for call in calls} or work)
    if not numbers:  # It has not been divided, because it has stayed in the notebook.
        return ", ".join(dict.fromkeys(f"{call.name}()" for call in sorted(_calls_in(written.node)))) or "the loop"
    if len(numbers) == 1:
        return work[numbers[0]]
    # Only whole iterations are timed, so no single line may stand above their times.
    names = ", ".join(dict.fromkeys(f"{call.name}()" for call in calls))
    return f"lines {numbers[0]}\N{EN DASH}{numbers[-1]}{': ' * bool(names)}{names}"


class _Call(NamedTuple):
    """A call in the statement that begins in `line`. Those that are probably slow sort first."""

    is_probably_brief: bool
    line: int
    name: str


def _calls_in(loop: ast.AST) -> Iterator[_Call]:
    """Yield the calls in the statements of a loop, except those of built-in functions and those that collect."""
    for statement in ast.walk(loop):
        if statement is loop or not isinstance(statement, ast.stmt):
            continue
        own = [part for part in ast.iter_child_nodes(statement) if isinstance(part, ast.expr | ast.withitem)]
        for node in (node for part in own for node in ast.walk(part)):
            match node:
                case ast.Call(ast.Name(name)) if not hasattr(builtins, name):
                    yield _Call(False, statement.lineno, name)
                case ast.Call(ast.Attribute(_, name)) if name not in _COLLECTS:
                    yield _Call(not catalog.takes_long(name), statement.lineno, name)
