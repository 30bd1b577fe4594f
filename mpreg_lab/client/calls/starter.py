"""Starts workflows and single calls for a blocking client: as runs of their own, or in the run that is open."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any, Self, TypeVar

from msgspec.structs import replace

from mpreg_lab.client.aio import RunOwner, check_timeout
from mpreg_lab.client.arguments import are_plain
from mpreg_lab.client.blocking import in_a_thread
from mpreg_lab.client.history import Runs
from mpreg_lab.client.runs.rows import RowRun
from mpreg_lab.client.runs.run import Run
from mpreg_lab.engine.program import program
from mpreg_lab.engine.settings.caller_context import CallerContext
from mpreg_lab.support.loop_thread import LoopThread
from mpreg_lab.support.remarks import doubts_of_submission
from mpreg_lab.transport.single_call import SingleCall
from mpreg_lab.types import FunctionName
from mpreg_lab.workflow.cache_options import with_cache
from mpreg_lab.workflow.model import SENT_FUNCTION, GrowingWorkflow, Step, Workflow
from mpreg_lab.workflow.plan import validate
from mpreg_lab.workflow.record import RunRecord
from mpreg_lab.workflow.steps.notices import NoticeKind, as_notices

from .call_runs import RunOfRows
from .growing_run import GrowingRun
from .submitter import Placed, Submitter, collecting

T = TypeVar("T")


class Starter(Submitter):
    """What the verbs of a client need to start work. Can be used from any thread."""

    @property
    def runs(self) -> Runs:
        """The last runs, newest last."""
        return self.aio.runs

    def has_run(self, run: Run) -> bool:
        """Whether this client has started the run."""
        return self.aio.has_run(run)

    def latest(self, name: FunctionName) -> Callable[..., Any] | None:
        """See `Owner.function`."""
        return RunOwner(self.aio).function(name)

    def start(
        self,
        workflow: Workflow,
        timeout: float | None,
        started: list[Run],
        doing: str,
        **options: bool,
    ) -> Run:
        """Start a workflow. See `AsyncClient.begin` for `started` and the options."""
        context = CallerContext()
        self.loop.check_not_here(doing, waits=options.get("waits", False))
        workflow = self.cached(workflow)
        if self.fit_workflow is not None and isinstance(workflow, Workflow) and not self.loop.here:
            workflow = self.fit_workflow(workflow, None)
        if isinstance(workflow, Workflow) and workflow.watch is None and workflow.cell is None:
            self._check_sets_of(workflow)  # A text has had its own check.
        if not isinstance(workflow, Workflow) or workflow.watch is None:
            return self._start(self._placed(workflow), timeout, started, context, doing, options)
        with doubts_of_submission() as doubts:
            run = self._start(self._placed(workflow), timeout, started, context, doing, options)
        run.record.add_notices(as_notices(NoticeKind.CODE, doubts))
        return run

    def _start(
        self,
        workflow: Workflow,
        timeout: float | None,
        started: list[Run],
        context: CallerContext,
        doing: str,
        options: dict[str, bool],
    ) -> Run:
        if isinstance(workflow, GrowingWorkflow):
            started.append(GrowingRun(self, workflow, timeout, context=context))
            if options.get("listed", True):
                self.runs.add(started[-1])
            return started[-1]
        if (open_run := self.open_run()) is not None:
            added = self._add_workflow(open_run, workflow, timeout, context, doing, waits=options.get("waits", False))
            if added is not None:
                started.append(added)
                return added
        if not (self.loop.alive and self.aio.begin_now(workflow, timeout, started, context, **options)):
            self.call(self.aio.begin(workflow, timeout, started, context, **options), doing)
        return started[-1]

    def cached(self, workflow: Workflow) -> Workflow:
        """Return a workflow whose steps use the cache, if the cluster caches all steps."""
        return with_cache(workflow) if self.caches and isinstance(workflow, Workflow) else workflow

    def _check_sets_of(self, workflow: Workflow) -> None:
        calls: dict[object, tuple[Any, dict[object, list[Any]]]] = {}
        for step in workflow.steps:
            is_sent = step.function == SENT_FUNCTION and bool(step.args)
            function, args = (step.args[0], step.args[1:]) if is_sent else (step.function, step.args)
            _, arguments = calls.setdefault(id(function) if is_sent else function, (function, {}))
            if step.kwargs or not are_plain(args):
                for slot, value in (*enumerate(args), *step.kwargs.items()):
                    arguments.setdefault(slot, []).append(value)
        for function, arguments in calls.values():
            called = self.latest(FunctionName(function)) if isinstance(function, str) else function
            self._sets.check(called, {} if self.aio._share_values else arguments, self.pickles_arguments)

    def _placed(self, workflow: Workflow) -> Workflow:
        is_needed = self.placements.places and isinstance(workflow, Workflow)
        return self.placements.for_workflow(workflow) if is_needed else workflow

    def look_up(self, workflow: Workflow, timeout: float | None = None) -> RunRecord:
        """Run a workflow outside of the history and of open runs, and return its record."""
        return self.run_aside(workflow, timeout, "outdated()").record

    def run_aside(self, workflow: Workflow, timeout: float | None, doing: str) -> Run:
        """Same as `look_up`, but return the run."""
        token = collecting.set(None)
        try:
            with program, CancelledByInterrupt(self.loop) as started:
                run = self.start(workflow, timeout, started, doing, waits=True, listed=False)
                run._review = None  # Its steps only look up or check those of the text.
                run.join()
        finally:
            collecting.reset(token)
        if run._refused is not None:
            raise run._refused
        return run

    def _add_workflow(
        self,
        whole: RowRun,
        workflow: Workflow,
        timeout: float | None,
        context: CallerContext,
        doing: str,
        *,
        waits: bool,
    ) -> Run | None:
        """Add a workflow to an open run, and return a run of its steps. None: the open run has ended."""
        plan, runs = validate(workflow), []
        check_timeout(timeout)

        def listen(placed: Placed) -> Callable[[int], object]:
            runs.append(RunOfRows(whole, replace(plan, earlier={}), placed.keys, placed.own, timeout=timeout))
            return runs[0].row_ended

        if self.add_plan(whole, plan, context, doing, listen=listen, waits=waits) is None:
            return None
        whole.queue.flush()
        if timeout is not None:
            self.loop.call_soon(runs[0].limit, timeout)
        return runs[0]

    def call_now(
        self, step: Step, *, waits: bool, started: list[SingleCall] | None = None, context: CallerContext | None = None
    ) -> SingleCall | None:
        """Make a call without a run. Return None if that is not possible. See AsyncClient.call_now."""
        if self.placements.places and self.placements.called_by(step.function, (*step.args, *step.kwargs.values())):
            return None  # Only a run knows resources.
        # After a fork, this process has no thread that would pass on the answer.
        can_call = self.loop.alive and not step.cache and self.open_run() is None
        return self.aio.call_now(step, waits=waits, started=started, context=context) if can_call else None

    async def start_async(
        self,
        workflow: Workflow,
        timeout: float | None = None,
        context: CallerContext | None = None,
        started: list[Run] | None = None,
        **options: bool,
    ) -> Run:
        """Async variant of `start`, for a workflow that does not grow. For `started`, see `AsyncClient.begin`."""
        if self.fit_workflow is not None and isinstance(workflow, Workflow) and not self.loop.here:
            await in_a_thread(partial(self.fit_workflow, workflow, None))
        workflow = self._placed(workflow)
        context = context or CallerContext()
        if (open_run := self.open_run()) is not None:
            add = partial(self._add_workflow, open_run, workflow, timeout, context, "submit()", waits=False)
            if (added := await in_a_thread(add)) is not None:
                return added
        started = [] if started is None else started
        try:
            if not (self.loop.alive and self.aio.begin_now(workflow, timeout, started, context, **options)):
                await self._awaited(self.aio.begin(workflow, timeout, started, context, **options))
            return started[0]
        except asyncio.CancelledError:
            # The run may have started although its submission was still awaited.
            self.loop.call_soon(_cancel_all, started)
            raise

    async def _awaited(self, coroutine: Coroutine[Any, Any, T]) -> T:
        self.check_open(coroutine)
        return await asyncio.wrap_future(self.loop.spawn(coroutine))


class CancelledByInterrupt(list[Any]):
    """Cancels the runs and calls in this list on an interrupt, even if it arrives before a method has returned them."""

    def __init__(self, loop: LoopThread) -> None:
        self.loop = loop

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if kind is KeyboardInterrupt:
            self.loop.call_soon(_cancel_all, self)


def _cancel_all(runs: list[Run | SingleCall]) -> None:
    for run in runs:
        run.cancel()
