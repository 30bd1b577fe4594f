"""The work of a load test, and the way of one request: a plain call for a function, and a run for a workflow.

Neither uses the cache, the history or the store, and the results stay unread.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any

from msgspec.structs import replace

from mpreg_lab import runtime
from mpreg_lab.client.blocking import wait_async
from mpreg_lab.client.calls.growing_run import start_growing
from mpreg_lab.client.calls.starter import Starter
from mpreg_lab.client.runs.rerun import started_run
from mpreg_lab.client.runs.run import Run
from mpreg_lab.client.sent_call import SentCall
from mpreg_lab.errors import InvalidLoadError, MpregError, RoutingError, WorkflowError
from mpreg_lab.protocol.messages import CallFailed, CallReturned
from mpreg_lab.transport.single_call import SingleCall
from mpreg_lab.workflow.growth import sketch
from mpreg_lab.workflow.model import GrowingWorkflow, Step, Workflow, references
from mpreg_lab.workflow.plan import SENT_FUNCTION, function_name, map_steps, validate
from mpreg_lab.workflow.record import Failure, RunRecord, RunStatus, StepState, StepStatus, StepTable
from mpreg_lab.workflow.steps.findings import PROCESS
from mpreg_lab.workflow.steps.step_options import RAISE
from mpreg_lab.workflow.steps.wrappers import name_of

from .statistics import LevelTally

Work = str | Callable[..., Any] | Workflow | Sequence[Workflow]
Args = Sequence[Any] | Callable[[int], Sequence[Any]]
Kwargs = Mapping[str, Any] | Callable[[int], Mapping[str, Any]] | None
Task = Step | Workflow


def tasks_of(submitter: Starter, work: Work, args: Args, kwargs: Kwargs) -> tuple[str, Callable[[int], Task]]:
    """Return the name of some work, and a function that returns the task for the number of a request."""
    if isinstance(work, str) or callable(work):
        name = work if isinstance(work, str) else name_of(work)
        # First, because the function that is sent can be a copy.
        callees = submitter.placements.called_by(work) if submitter.placements.places else ()
        function = submitter.offered(work)
        bare = _call(name, function, (), {}, 0)
        resources = submitter.placements.for_callees(bare, callees).resources if callees else frozenset()

        def calls(number: int) -> Task:
            step = _call(name, function, args, {} if kwargs is None else kwargs, number)
            return Workflow((replace(step, resources=resources),)) if resources else step  # Only a run knows them.

        if callable(args) or callable(kwargs):
            return name, calls
        task = calls(0)
        return name, lambda _: task
    given = [work] if isinstance(work, Workflow) else work
    if not isinstance(given, list | tuple) or not given or not all(isinstance(each, Workflow) for each in given):
        raise InvalidLoadError(
            f"the work must be a function, its name, a Workflow or a list of workflows, not {work!r:.60}"
        )
    if not (isinstance(args, tuple) and not args) or kwargs is not None:
        raise InvalidLoadError("args and kwargs are for a function. To vary a workflow, give a list of workflows")
    tasks = list(map(_repeatable, given))
    return given[0].name, lambda number: tasks[number % len(tasks)]


def _call(name: str, function: str | Callable[..., Any], args: Args, kwargs: Kwargs, number: int) -> Step:
    positional = args(number) if callable(args) else args
    named = kwargs(number) if callable(kwargs) else kwargs
    if not isinstance(positional, tuple | list):
        raise InvalidLoadError(
            f"args must be a tuple such as (x,), or a function that returns one. It gives {type(positional).__name__}"
        )
    if not isinstance(named, Mapping):
        raise InvalidLoadError(
            f"kwargs must be a dict, or a function that returns one. It gives {type(named).__name__}"
        )
    if isinstance(function, str):
        return Step(name, function, positional, dict(named))
    return Step(name, SENT_FUNCTION, (function, *positional), dict(named))


def _repeatable(workflow: Workflow) -> Task:
    """Return a valid task that computes everything, and keeps and reviews nothing."""
    validate(sketch(workflow))
    uncached = partial(replace, cache=False, cache_only=False, cache_ttl_s=None, cache_files=None)
    workflow = replace(map_steps(workflow, uncached), keep="returned", watch=None)
    if (cell := workflow.cell) is None:
        return workflow
    if _is_plain_call(workflow):
        return workflow.steps[0]
    # This watch only gives warnings, which a load test discards. It would double the cost of a brief request.
    unwatched = {name: replace(each, watched=()) for name, each in cell.lines.items() if each.watched == (PROCESS,)}
    return replace(workflow, cell=replace(cell, lines=cell.lines | unwatched))


def _is_plain_call(workflow: Workflow) -> bool:
    """Whether a workflow is one call of a function by its name, without options."""
    if isinstance(workflow, GrowingWorkflow) or workflow.groups or len(workflow.steps) != 1:
        return False
    (step,) = workflow.steps
    if step.function == SENT_FUNCTION or step.on_error is not RAISE or references(step):
        return False
    return replace(step, args=(), kwargs={}) == Step(step.name, step.function)


class Request:
    """One execution of a task. Must be used on one event loop.

    Attributes:
        began_s, ended_s: When it was given to the client, and when the client had its outcome. None: it has none.
        error: Why the client did not send it.
    """

    __slots__ = ("_call", "_run", "_task", "began_s", "ended_s", "error")

    def __init__(self, task: Task) -> None:
        self._task = task
        self._call: SingleCall | None = None
        self._run: Run | None = None
        self.error: MpregError | None = None
        self.began_s = runtime.monotonic()
        self.ended_s: float | None = None

    async def make(self, submitter: Starter, on_sent: Callable[[], object] | None = None) -> None:
        """Send the request, and wait for its outcome. Cancelling the awaiting task cancels it."""
        task = self._task
        try:
            if isinstance(task, Step):
                self._call = call = submitter.call_now(task, waits=True)
                if call is not None:
                    try:
                        await self._wait(call, call.on_end, on_sent)
                    finally:
                        if isinstance(call, SentCall) and call.run is not None:  # It has become a run.
                            self._call, self._run = None, call.run
                    if call.answer is not None:
                        return
                    self._call = self.ended_s = None  # It needs a run, as in `Verbs.call`.
                task = Workflow((task,))
            if isinstance(task, GrowingWorkflow):
                run = await started_run(start_growing(submitter, task, None, listed=False))
            else:
                run = await submitter.start_async(task, waits=True, listed=False)
        except MpregError as error:
            self.error, self.ended_s = error, runtime.monotonic()
            return
        self._run = run
        await self._wait(run, run.at_end, on_sent)

    async def _wait(
        self,
        work: Run | SingleCall,
        at_end: Callable[[Callable[[], object]], object],
        on_sent: Callable[[], object] | None,
    ) -> None:
        stamps: list[float] = []

        def end(wake: Callable[[], object]) -> None:
            # On the thread that has the outcome, so that a busy generator does not add to the latency.
            stamps.append(runtime.monotonic())
            wake()

        if on_sent is not None:
            on_sent()
        await wait_async(work, lambda wake: at_end(partial(end, wake)))
        self.ended_s = stamps[0]

    @property
    def unfinished(self) -> Run | None:
        """Its run, unless that has ended."""
        return None if self._run is None or self._run.done else self._run

    @property
    def refusal(self) -> Exception | None:
        """The error of a request that is invalid, or that no node can run."""
        run = self._run
        error = self.error if run is None else None if run.record.failed else run._refused
        return error if isinstance(error, WorkflowError | RoutingError) else None

    def failure(self) -> Failure | None:
        """Return the error of a request that has ended. None: it has succeeded."""
        error: object = self.error
        if self._call is not None:
            error = self._call.answer
            if isinstance(error, CallReturned):
                return None
            if isinstance(error, CallFailed):
                return error.failure
        elif self._run is not None:
            record, error = self._run.record, self._run._refused
            if error is None and record.status is RunStatus.DONE:
                return None
            for step in record.failed:
                if step.failure is not None and step.fallback is None:
                    return step.failure
            error = error or self._run.exception
        return Failure(type(error).__name__, str(error))

    def add_times_to(self, tally: LevelTally) -> None:
        """Add the times of its steps, if it has succeeded."""
        if not (weight := tally.weight):
            return
        if (record := self._record_of_node()) is not None:
            tally.add_steps(record, weight)
        elif self._call is not None and isinstance(answer := self._call.answer, CallReturned):
            step = self._call.step
            times = tally.times_of(step.name, function_name(step))
            times.add(self._call.node, answer.waited_s, 0.0, answer.ran_s, weight)

    def record(self, took_s: float, failure: Failure | None) -> RunRecord:
        """Return its record, which a call in memory gets only here. Without `ended_s`, the run is cancelled."""
        began_at = runtime.time() - (runtime.monotonic() - self.began_s)
        if (record := self._record_of_node()) is not None:
            record = record.copy()
            record.began_at = record.began_at or began_at
            if record.status is RunStatus.RUNNING:
                record.give_up(None, took_s)
            return record
        task = self._task
        if isinstance(task, Step):
            record = RunRecord(StepTable([task.name], [function_name(task)], [()], [()]))
            record.table.set(0, self._state(took_s, failure))
        else:
            record = validate(sketch(task)).record()
            record.give_up(None, took_s)
        record.began_at = began_at
        status = RunStatus.DONE if failure is None else RunStatus.FAILED
        record.end(RunStatus.CANCELLED if self.ended_s is None else status, took_s)
        return record

    def _record_of_node(self) -> RunRecord | None:
        if self._run is not None:
            return self._run.record
        return self._call.record() if isinstance(self._call, SentCall) else None

    def _state(self, took_s: float, failure: Failure | None) -> StepState:
        call = self._call
        state = StepState(status=StepStatus.CANCELLED, attempts=1, ready_s=0.0, sent_s=0.0)
        state.node = None if call is None else call.node
        if self.ended_s is None:
            return state
        state.status, state.failure = StepStatus.DONE if failure is None else StepStatus.FAILED, failure
        state.ended_s = state.known_s = took_s
        if call is not None and isinstance(call.answer, CallReturned | CallFailed) and call.answer.ran_s is not None:
            state.started_s, state.printed = max(0.0, took_s - call.answer.ran_s), call.answer.printed
        return state
