"""The inline engine: runs workflows in the calling thread, one step after the other, without nodes.

It is used for tests, for debugging a workflow step by step, and as the baseline in benchmarks of clusters.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Collection, Mapping
from contextlib import suppress
from functools import partial
from typing import Any, Self

from msgspec.structs import replace

from mpreg_lab import runtime
from mpreg_lab.errors import UnknownFunctionError
from mpreg_lab.step_context import enter_step, leave_step
from mpreg_lab.support.user_warnings import user_line
from mpreg_lab.types import NodeName, RunId, StepName
from mpreg_lab.workflow.model import Step, Workflow
from mpreg_lab.workflow.plan import SENT_FUNCTION, did_you_mean, validate
from mpreg_lab.workflow.record import MEASURED_S, RunRecord, Usage
from mpreg_lab.workflow.scheduling.events import Abort, Began, Execute, Freed, Raised, Returned, Tick
from mpreg_lab.workflow.scheduling.failures import failure_of
from mpreg_lab.workflow.scheduling.fallbacks import (
    ShortenedLists,
    fallbacks_for,
    kinds_outside_function,
    with_fallbacks,
)
from mpreg_lab.workflow.scheduling.retries import asked_delay_s, kinds_of, notice_of_delay
from mpreg_lab.workflow.scheduling.scheduler import RunScheduler
from mpreg_lab.workflow.scheduling.sites import is_one_of_several, site_of

from .calling.invoke import Arguments, Invocation, arguments_of, invoke_async, is_of_function
from .calling.overhead import overhead_of
from .calling.watch import Work
from .driver import Driver
from .settings.seeds import seed_of
from .stopwatch import Stopwatch

HERE = NodeName("here")
"""The name of the only node."""


def _is_time_virtual() -> bool:
    """Whether a `VirtualClock` gives the times. Copies and checks take none of its time."""
    return getattr(asyncio.get_running_loop(), "has_virtual_time", False)


class InlineEngine:
    """Runs workflows in the calling thread.

    Args:
        functions: The functions by name.
    """

    def __init__(self, functions: Mapping[str, Callable[..., Any]]) -> None:
        self._functions = functions

    def run(self, workflow: Workflow) -> InlineRun:
        """Run a workflow on the event loop of the caller. Resources and the option `cache` are ignored.

        Raises:
            WorkflowError: If the workflow is invalid.
        """
        return InlineRun(
            RunScheduler(validate(workflow), _Here(self._functions), random=runtime.random), self._functions
        )


class InlineRun:
    """One run, which advances during iteration. Yields the same record object after each change.

    Attributes:
        results: The results of all steps that succeeded. Complete when the iteration ends, like `errors`.
        errors: The exceptions of all steps that failed.
    """

    def __init__(self, scheduler: RunScheduler, functions: Mapping[str, Callable[..., Any]]) -> None:
        self.results: dict[StepName, object] = {}
        self.errors: dict[StepName, Exception] = {}
        self.record = scheduler.record
        self._id = RunId(runtime.token_hex(8))
        self._scheduler = scheduler
        self._shortened = ShortenedLists(scheduler.record.table)
        self._functions = functions
        self._todo: deque[Execute] = deque()
        self._aborted: set[tuple[int, int]] = set()
        self._awaited: dict[tuple[int, int], asyncio.Future[Any]] = {}
        self._changed = False
        self._news = asyncio.Event()
        self._over = False
        self._driver: Driver | None = None

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> RunRecord:
        if self._driver is None:
            self._driver = Driver(self._scheduler, execute=self._take, publish=self._publish, ended=self._end)
            self._driver.start()
        while not self._changed:
            if self._over:
                raise StopAsyncIteration
            if self._todo:
                await self._call_chain(self._driver, self._todo.popleft())
            elif self._scheduler.demands:
                await self._offer_slots(self._driver)
            else:
                # There is nothing to call until the driver schedules a retry.
                self._news.clear()
                await self._news.wait()
        self._changed = False
        return self.record

    async def _offer_slots(self, driver: Driver) -> None:
        """Place steps that wait for their limit or rate. If none is allowed, wait until one may be."""
        throttles = self._scheduler.permits.throttles
        throttles.due_s = None
        driver.feed([Freed(driver.now_s, demand) for demand in self._scheduler.demands])
        if not self._todo:
            self._news.clear()
            with suppress(TimeoutError):
                await asyncio.wait_for(self._news.wait(), throttles.due_s and throttles.due_s - driver.now_s)

    async def _call_chain(self, driver: Driver, first: Execute) -> None:
        for piece in (first, *first.then):
            if (piece.key, piece.attempt) in self._aborted or not await self._call(driver, piece):
                return

    async def _call(self, driver: Driver, piece: Execute) -> bool:
        """Call one function. Return whether the rest of its chain can continue."""
        started_s = driver.now_s
        driver.feed([Began(started_s, piece.key, piece.attempt, started_s)])
        step = piece.step
        event: Raised | Returned
        stopwatch = Stopwatch()
        began_s = runtime.monotonic()
        enter_step(self._id, step.name, piece.attempt, HERE)
        try:
            function = self._functions[step.function]
            shortened = self._shortened.before(piece.key) if self.record.table.fallback else ()
            if (fallbacks := fallbacks_for(self.record.table, self._scheduler.plan.needs[piece.key])) or shortened:
                given = None if step.function == SENT_FUNCTION else function
                called, args, kwargs = with_fallbacks(given, step.args, step.kwargs, fallbacks, shortened=shortened)
                function = function if called is None else called
                piece = replace(piece, step=replace(step, args=args, kwargs=kwargs))
            wait = None if step.timeout_s is None else partial(self._until_aborted, piece)
            seed = None if step.seed is None else seed_of(step.seed, step.seed_position, step.name)
            how = Invocation(Work(self._id, step.name), seed)
            value = await invoke_async(function, self._arguments(piece), how, wait, stopwatch)
        except asyncio.CancelledError:
            if (piece.key, piece.attempt) in self._aborted:
                return False
            raise
        except Exception as error:  # noqa: BLE001  # a user's function
            left_s = runtime.monotonic()
            ended_s = driver.now_s
            event = Raised(
                ended_s,
                piece.key,
                piece.attempt,
                started_s,
                ended_s,
                error,
                failure_of(error),
                kinds=kinds_of(type(error)) if is_of_function(error) else kinds_outside_function(error),
                retry_after_s=asked_delay_s(error, runtime.time()),
            )
            if event.retry_after_s and (site := site_of(error)):
                steps = self._scheduler.rows.steps
                others = ((each.args, each.kwargs) for each in steps if each.function == step.function)
                event = replace(event, has_other_sites=is_one_of_several(site, [step.args, step.kwargs], others))
            if text := notice_of_delay(step, event):
                user_line().warn(text)
        else:
            left_s = runtime.monotonic()  # First, so that the overhead lies within the time of the step.
            ended_s = driver.now_s
            event = Returned(ended_s, piece.key, piece.attempt, started_s, ended_s, value)
        finally:
            leave_step()
        is_measured = ended_s - started_s >= MEASURED_S and not _is_time_virtual()
        if is_measured and (overhead := overhead_of(stopwatch, began_s, left_s)):
            event = replace(event, usage=Usage(overhead=overhead))
        # A sync function blocks the event loop, so its timeout may be due before the result is processed.
        driver.feed([event] if step.timeout_s is None else [Tick(ended_s), event])
        return isinstance(event, Returned)

    async def _until_aborted(self, piece: Execute, value: Awaitable[Any]) -> Any:
        attempt = (piece.key, piece.attempt)
        self._awaited[attempt] = asyncio.ensure_future(value)
        try:
            return await self._awaited[attempt]
        finally:
            del self._awaited[attempt]

    def _arguments(self, piece: Execute) -> Arguments:
        refers = self._scheduler.plan.needs[piece.key]
        return arguments_of(piece.step.args, piece.step.kwargs, self._result_of if refers else None)

    def _result_of(self, step: StepName) -> object:
        return self._scheduler.values[self._scheduler.plan.keys[step]]

    def _take(self, todo: list[Execute | Abort]) -> None:
        for item in todo:
            if isinstance(item, Abort):
                self._aborted.add((item.key, item.attempt))
                if (awaited := self._awaited.get((item.key, item.attempt))) is not None:
                    awaited.cancel()
            else:
                self._todo.append(item)
        self._news.set()

    def _publish(self) -> None:
        self._changed = True
        self._news.set()

    def _end(self) -> None:
        steps = self._scheduler.plan.workflow.steps
        self.results.update({steps[key].name: value for key, value in self._scheduler.values.items()})
        self.errors.update({steps[key].name: error for key, error in sorted(self._scheduler.errors.items())})
        self._over = True
        self._news.set()


def check_function(step: Step, functions: Mapping[str, object]) -> None:
    """Raise UnknownFunctionError if the function of a step is not among these."""
    if step.function not in functions:
        hint = did_you_mean(step.function, functions, "Functions: ")
        raise UnknownFunctionError(
            f"step {step.name!r}: there is no function {step.function!r}. {hint}", step=step.name
        )


class _Here:
    """Places all steps on the only node."""

    def __init__(self, functions: Mapping[str, Callable[..., Any]]) -> None:
        self._functions = functions

    def choose(self, step: Step, near: Collection[NodeName], avoid: Collection[NodeName]) -> NodeName:
        check_function(step, self._functions)
        return HERE

    def pin(
        self, step: Step, near: Collection[NodeName], avoid: Collection[NodeName], is_full: Callable[[NodeName], bool]
    ) -> NodeName | None:
        return None if is_full(HERE) else HERE

    def can_run(self, step: Step, node: NodeName) -> bool:
        return step.function in self._functions

    def can_run_elsewhere(self, step: Step, nodes: Collection[NodeName]) -> bool:
        return False

    def began(self, node: NodeName, step: Step) -> None:
        """Do nothing, as there is only one node."""

    def ended(self, node: NodeName, step: Step, ran_s: float | None) -> None:
        """Do nothing, as there is only one node."""

    def overtaxed(self, node: NodeName) -> None:
        """Do nothing, as there is only one node."""
