"""The work of a load test, and the way of one request: a plain call for a function, and a run for a workflow.

Neither uses the cache, the history or the store, and the results stay unread.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from typing import Any, NamedTuple

from msgspec.structs import replace

from mpreg_lab import runtime
from mpreg_lab.client.blocking import wait_async
from mpreg_lab.client.calls.growing_run import start_growing
from mpreg_lab.client.calls.starter import Starter
from mpreg_lab.client.captured import Captured
from mpreg_lab.client.runs.rerun import started_run
from mpreg_lab.client.runs.run import Run
from mpreg_lab.client.sent_call import SentCall
from mpreg_lab.engine.expiry import expiries_s
from mpreg_lab.errors import InvalidLoadError, MpregError, RoutingError, WorkflowError
from mpreg_lab.node.functions import is_async
from mpreg_lab.protocol.messages import CallFailed, CallReturned, FunctionInfo
from mpreg_lab.transport.single_call import SingleCall
from mpreg_lab.types import FunctionName
from mpreg_lab.workflow.growth import sketch
from mpreg_lab.workflow.model import GrowingWorkflow, Step, Workflow, references
from mpreg_lab.workflow.plan import SENT_FUNCTION, function_name, map_steps, validate
from mpreg_lab.workflow.record import (
    MEASURED_S,
    Failure,
    FaultNote,
    RunRecord,
    RunStatus,
    StepState,
    StepStatus,
    StepTable,
)
from mpreg_lab.workflow.scheduling.throttles import throttle_of
from mpreg_lab.workflow.steps.names import line_of
from mpreg_lab.workflow.steps.step_options import RAISE
from mpreg_lab.workflow.steps.wrappers import name_of

from .account import Demands, Ledger, Parts, add_success

Work = str | Callable[..., Any] | Workflow | Sequence[Workflow]
Args = Sequence[Any] | Callable[[int], Sequence[Any]]
Kwargs = Mapping[str, Any] | Callable[[int], Mapping[str, Any]] | None
Task = Step | Workflow

_BUILDING_S = 5.0
"""How long workflows are built before the load. The others are built when their requests are due."""


class Place(NamedTuple):
    """An argument of a step: its position, or its keyword."""

    step: str
    slot: int | str


class Varied(NamedTuple):
    """A workflow in which some arguments differ between the requests.

    Attributes:
        values_for: Returns a value for each place, given the number of a request. The first has those of the workflow.
    """

    workflow: Workflow
    places: Sequence[Place]
    values_for: Callable[[int], Sequence[Any]]

    def put(self, task: Task, number: int) -> Task:
        """Return its task with the values for a request."""
        if not number:
            return task
        steps = {step.name: step for step in ((task,) if isinstance(task, Step) else task.steps)}
        for (name, slot), value in zip(self.places, self.values_for(number), strict=True):
            step = steps[name]  # type: ignore[index]
            if isinstance(slot, int):
                steps[step.name] = replace(step, args=(*step.args[:slot], value, *step.args[slot + 1 :]))
            else:
                steps[step.name] = replace(step, kwargs=step.kwargs | {slot: value})
        return steps[task.name] if isinstance(task, Step) else replace(task, steps=tuple(steps.values()))


class Rebuilt(NamedTuple):
    """A workflow that is built for each request.

    Attributes:
        workflow: The workflow of the first request.
        period: After so many requests, the same workflows follow again. None: each may be new.
    """

    workflow: Workflow
    workflow_for: Callable[[int], Workflow]
    period: int | None

    def tasks(self, submitter: Starter) -> Callable[[int], Task]:
        """Return a function that returns the task for the number of a request."""

        def task_for(number: int) -> Task:
            return _repeatable(submitter, self.workflow_for(number) if number else self.workflow)

        if (period := self.period) is None:
            return task_for
        # Building takes milliseconds, which the generator lacks during the load.
        ready, until_s = [task_for(0)], runtime.monotonic() + _BUILDING_S
        while len(ready) < period and runtime.monotonic() < until_s:
            ready.append(task_for(len(ready)))
        return lambda number: ready[number % period] if number % period < len(ready) else task_for(number)


class Sender(NamedTuple):
    """What all requests of a test are sent with.

    Attributes:
        functions: Those of the cluster, if another program has started it.
    """

    submitter: Starter
    context: Captured
    functions: Mapping[str, FunctionInfo]

    async def send_functions(self, task: Task) -> None:
        """Give the nodes the functions of a task, without calling them."""
        plan = validate(sketch(Workflow((task,)) if isinstance(task, Step) else task))
        sending = self.submitter.aio.connect_for(
            plan.workflow, None, uses_earlier=bool(plan.earlier), context=self.context
        )
        await self.submitter._awaited(sending)


def tasks_of(
    submitter: Starter, work: Work | Varied | Rebuilt, args: Args, kwargs: Kwargs
) -> tuple[str, Callable[[int], Task]]:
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
    if isinstance(work, Varied):
        return work.workflow.name, partial(work.put, _repeatable(submitter, work.workflow))
    if isinstance(work, Rebuilt):
        return work.workflow.name, work.tasks(submitter)
    given = [work] if isinstance(work, Workflow) else work
    if not isinstance(given, list | tuple) or not given or not all(isinstance(each, Workflow) for each in given):
        raise InvalidLoadError(
            f"the work must be a function, its name, a Workflow or a list of workflows, not {work!r:.60}"
        )
    if not (isinstance(args, tuple) and not args) or kwargs is not None:
        raise InvalidLoadError("args and kwargs are for a function. To vary a workflow, give a list of workflows")
    tasks = [_repeatable(submitter, each) for each in given]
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


def _repeatable(submitter: Starter, workflow: Workflow) -> Task:
    """Return a valid task that computes everything, and keeps and reviews nothing."""
    validate(sketch(workflow))
    uncached = partial(replace, cache=False, cache_only=False, cache_ttl_s=None, cache_files=None)
    workflow = replace(map_steps(workflow, uncached), keep="returned", watch=None)
    if (cell := workflow.cell) is None:
        return workflow
    if (functions := submitter.aio._functions) is not None:
        # Otherwise, each request would compare a model among its arguments with the one that the nodes have.
        workflow = replace(workflow, steps=tuple(functions.with_packed_models(workflow)))
    if _is_plain_call(workflow):
        return workflow.steps[0]
    # A load test discards the findings of watches, and comparing a model takes ten times as long as calling it.
    unwatched = {name: replace(each, watched=()) for name, each in cell.lines.items()}
    return replace(workflow, cell=replace(cell, lines=unwatched))


def _is_plain_call(workflow: Workflow) -> bool:
    """Whether a workflow is one call of a function by its name, without options."""
    if isinstance(workflow, GrowingWorkflow) or workflow.groups or len(workflow.steps) != 1:
        return False
    (step,) = workflow.steps
    if step.function == SENT_FUNCTION or step.on_error is not RAISE or references(step):
        return False
    return replace(step, args=(), kwargs={}) == Step(step.name, step.function)


class _ExpiringRuns(list[Run]):
    """Gives each run its expiry before it is sent. Under overload, the request gets its run too late for that."""

    def __init__(self, expiry_s: float) -> None:
        self._expiry_s = expiry_s

    def append(self, run: Run) -> None:
        expiries_s[run.id] = self._expiry_s
        run.at_end(partial(expiries_s.pop, run.id, None))
        super().append(run)


class Request:
    """One execution of a task. Must be used on one event loop.

    Attributes:
        began_s, ended_s: When it was given to the client, and when the client had its outcome. None: it has none.
        error: Why the client did not send it.
    """

    __slots__ = ("_call", "_run", "_sender", "_task", "began_s", "ended_s", "error")

    def __init__(self, task: Task, sender: Sender) -> None:
        self._task, self._sender = task, sender
        self._call: SingleCall | None = None
        self._run: Run | None = None
        self.error: MpregError | None = None
        self.began_s = runtime.monotonic()
        self.ended_s: float | None = None

    async def make(self, expiry_s: float | None, on_sent: Callable[[], object] | None = None) -> None:
        """Send the request, and wait for its outcome. Cancelling the awaiting task cancels it.

        Args:
            expiry_s: When the caller will do that at the latest. None: it is not known yet.
        """
        task = self._task
        submitter, context, _ = self._sender
        try:
            if isinstance(task, Step):
                self._call = call = submitter.call_now(task, waits=True, context=context)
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
            started = [] if expiry_s is None else _ExpiringRuns(expiry_s)
            if isinstance(task, GrowingWorkflow):
                run = await started_run(start_growing(submitter, task, None, listed=False, context=context))
                started.append(run)
            else:
                run = await submitter.start_async(task, None, context, started, waits=True, listed=False)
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

    def replaced_failure(self) -> Failure | None:
        """Return the first failure that `on_error` has hidden in a request. None: it has none."""
        if self._run is None or not self._run.record.table.fallback:
            return None
        table = self._run.record.table
        failure = next(filter(None, map(table.failure.get, sorted(table.fallback))), None)
        return failure and replace(failure, type_name=f"{failure.type_name} (replaced)")

    def add_to(self, ledger: Ledger, took_s: float, left_s: float, parts: Parts) -> None:
        """Add its times to the account, whatever its outcome. See `Ledger.add_run` for the arguments."""
        call = self._call
        if self._run is not None:
            ledger.add_run(self._run.record.table, took_s, left_s, parts, self._demands)
        elif isinstance(call, SentCall):
            if call.changes is not None:  # Building its record would take longer than the rest of the request.
                table = ledger.table_for(call.step.name, function_name(call.step))
                table.set(0, call.changes.rows[0])
                ledger.add_run(table, took_s, left_s, parts, self._demands)
        elif call is not None and call.node is not None:
            times = ledger.step(call.step.name, function_name(call.step), (), self._demands).on(call.node)
            answer = call.answer
            if not isinstance(answer, CallReturned | CallFailed):  # It had its node until it was given up.
                waited_s = min(call.waited_s, took_s)
                ledger.add_call(times, took_s, left_s, parts, waited_s, took_s - waited_s, 0.0)
                return
            ran_s = answer.ran_s or 0.0
            cpu_s = ran_s if ran_s < MEASURED_S else (answer.usage and answer.usage.cpu_s) or 0.0
            ledger.add_call(times, took_s, left_s, parts, answer.waited_s, ran_s, cpu_s)
            if isinstance(answer, CallReturned):
                add_success(times, ran_s, 0.0)

    def _demands(self, name: str, function: str, resources: Iterable[str]) -> Demands:
        info = self._sender.functions.get(function)
        if (registered := self._sender.submitter.placements.places.get(function, info)) is not None:
            resources = {*resources, *registered.resources}
        task = self._task
        steps = (task,) if isinstance(task, Step) else sketch(task).steps
        step = next((each for each in steps if line_of(each.name) == line_of(name)), None)
        if step is None:
            return Demands(tuple(sorted(resources)))
        is_sent = step.function == SENT_FUNCTION and bool(step.args)
        called = step.args[0] if is_sent else self._sender.submitter.latest(FunctionName(function))
        takes_slot = (info is None or info.takes_slot) if called is None else not is_async(called)
        demands = Demands(tuple(sorted(resources)), step.node or "", takes_slot)
        if (throttle := throttle_of(step)) is None:
            return demands
        return replace(
            demands,
            limit=throttle.limit or 0,
            is_limit_per_node=throttle.per_node,
            limit_key=throttle.limit_key,
            limit_text=throttle.limit_text,
            starts_per_s=(throttle.rate or 0.0) / throttle.per_s,
            rate_key=throttle.rate_key,
            rate_text=str(throttle._replace(limit=None)),
        )

    @property
    def faults(self) -> Sequence[FaultNote]:
        """What its entry node has recorded with it, in seconds since it began."""
        if self._run is not None:
            return self._run.record.faults
        changes = self._call.changes if isinstance(self._call, SentCall) else None
        return (changes and changes.faults) or ()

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
