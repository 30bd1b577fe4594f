"""Generates the load on an event loop of its own, so that neither the cell nor the nodes delay it.

A test always ends: each level has its time, each request its timeout, and `cancel` ends all that is in flight.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from contextlib import ExitStack, suppress
from functools import partial
from itertools import count
from typing import Any

from msgspec.structs import replace

from mpreg_lab import runtime
from mpreg_lab.client.blocking import plain_wait
from mpreg_lab.client.calls.submitter import collecting
from mpreg_lab.client.runs.run import Run
from mpreg_lab.client.sync import Client
from mpreg_lab.cluster.base_cluster import BaseCluster
from mpreg_lab.cluster.faults import Action, Playing
from mpreg_lab.errors import LoadTestError, OverloadedError
from mpreg_lab.support.loop_thread import LoopThread, uninterrupted
from mpreg_lab.view.cluster_status import NodeState
from mpreg_lab.view.formats.style import counted, duration, line
from mpreg_lab.workflow.record import Failure, RunRecord, RunStatus
from mpreg_lab.workflow.steps.masking import Mask

from .marks import Marks
from .plan import MOST_IN_FLIGHT, MOST_REQUESTS, Level, LoadPlan, requests_at
from .requests import Request, Task
from .statistics import NOT_SENT, OK, TIMEOUT, Example, LevelFigures, LevelTally, Measurement, Requests, Series

_FIRST_TRIES = 20
_FIRST_TRIES_S = 10.0
"""The test ends if so many requests fail before one succeeds, or if they fail for so long."""
_FIRST_SENDING_S = 120.0
"""The time for sending a first request. The nodes may have to receive functions, and import their modules."""
_AFTER_FAILURE_S = 0.01
"""A caller leaves at least this time between a failed request and the next. Instant errors would swamp all others."""
_CATCH_UP_S = 1.0
"""A generator that is behind may go on for so long after the end of a level. The rest is not sent."""
_AT_ONCE = 1_000
"""After counting so many of these, it lets timeouts and Cancel take effect."""
_CANCELLED_S = 2.0
"""How long the end of a test waits for its cancelled runs."""


class LoadTest:
    """A load test, from `start` to `close`. Its public methods can be called on any other thread. Implements Waitable.

    Args:
        task_for: Returns the task for the number of a request.
        script: Faults, with their seconds since the first level began.
        cleanup: What `close` must do besides.

    Attributes:
        error: What has ended it. None: nothing, or `cancel`.
        is_tried: Set when its first request has succeeded, or it has ended.
        is_refused: Whether its first request was invalid, or no node can run it.
    """

    def __init__(
        self,
        cluster: BaseCluster | Client,
        name: str,
        task_for: Callable[[int], Task],
        plan: LoadPlan,
        script: list[tuple[float, Action]],
        cleanup: ExitStack,
    ) -> None:
        status = cluster.status()
        self._slots = max(1, sum(node.slots for node in status.nodes if status.states[node.name] is NodeState.UP))
        self._plan = plan.for_slots(self._slots)
        self._cluster, self._name, self._task_for, self._script = cluster, name, task_for, script
        self._cleanup = cleanup
        self._marks = Marks(status, partial(self._stop_soon, RunStatus.FAILED, "The cluster was stopped."))
        self.requests = Requests()
        self.ended = runtime.Event()
        self.is_tried = runtime.Event()
        self._may_load = asyncio.Event()
        self.error: Exception | None = None
        self.is_refused = False
        self._series = Series(self.requests, self._plan.total_s)
        self._loop: LoopThread | None = None
        self._done: Future[None] = Future()
        self._work: asyncio.Task[None] | None = None
        self._playing: Playing | None = None
        self._status, self._ending = RunStatus.DONE, ""
        self._numbers = count()
        self._origin_s = self._ended_s = math.inf
        self._levels: tuple[tuple[LevelFigures, ...], LevelTally | None] = (), None
        """The levels that have ended, and the one in progress. Other threads read both at once."""
        self._cancelled: set[Run] = set()
        self._graph: RunRecord | None = None
        self._slowest: Example | None = None
        self._failures: dict[str, Example] = {}

    def start(self) -> None:
        """Send the first request. The load waits for `proceed`, so that opening a view does not disturb it."""
        self._marks.follow(self._cluster, self._cleanup)
        self._start_loop()

    @uninterrupted
    def _start_loop(self) -> None:
        self._loop = LoopThread("mpreg-load")
        self._cleanup.callback(self._loop.stop)
        self._loop.spawn(self._run())

    def proceed(self) -> None:
        if self._loop is not None:
            self._loop.call_soon(self._may_load.set)

    def on_end(self, callback: Callable[[], object]) -> None:
        self._done.add_done_callback(lambda _: callback())

    def cancel(self) -> None:
        """End the test soon, and keep what it has measured."""
        self._stop_soon(RunStatus.CANCELLED, "The test was stopped.")

    def close(self) -> None:
        """Cancel the test if it is in progress, wait for its end, and release its thread and its listeners."""
        with self._cleanup:
            if self._loop is None:
                self._status, self._ending = RunStatus.CANCELLED, "The test was stopped."
                self.ended.set()
                return
            self.cancel()
            plain_wait(self.ended, 2 * _CANCELLED_S)  # The function that gives the arguments may block.
            if self._playing is not None:
                self._playing.stop()

    def measurement(self) -> Measurement:
        """Return the figures so far."""
        has_ended = self.ended.is_set()
        origin_s = self._origin_s
        now_s = max(0.0, min(self._ended_s, runtime.monotonic()) - origin_s)
        levels, tally = self._levels
        if tally is not None and (figures := tally.figures(now_s)).calls:
            levels += (figures,)
        faults = [replace(each, now_s=max(0.0, each.now_s - origin_s)) for each in self._marks.notes.copy()]
        return Measurement(
            self._name,
            self._plan,
            self._status if has_ended else RunStatus.RUNNING,
            self._ending,
            now_s,
            levels,
            None if tally is None else tally.level,
            self._series.points(now_s, has_ended=has_ended),
            tuple(sorted((each for each in faults if each.now_s <= now_s), key=lambda each: each.now_s)),
            self._graph,
            self._slowest,
            tuple(self._failures.copy().values()),
        )

    def _stop_soon(self, status: RunStatus, ending: str) -> None:
        if self._loop is not None:
            self._loop.call_soon(self._stop, status, ending)

    # --- on its loop ---

    def _stop(self, status: RunStatus, ending: str, error: Exception | None = None) -> None:
        """End the test early, unless it is ending."""
        if self._ending or self._ended_s < math.inf:
            return
        self._status, self._ending = status, ending
        if status is RunStatus.FAILED:
            self.error = error or LoadTestError(f"the load test has ended early. {ending}")
        if self._work is not None:
            self._work.cancel()

    async def _run(self) -> None:
        collecting.set(None)  # An open run of the caller must not receive the requests.
        try:
            if not self._ending:
                self._work = asyncio.ensure_future(self._all_levels())
                await asyncio.wait([self._work])
                if not self._work.cancelled() and isinstance(error := self._work.exception(), Exception):
                    self._stop(RunStatus.FAILED, f"The test has failed with {type(error).__name__}.", error)
            self._ended_s = runtime.monotonic()
            self._end_level(is_complete=False)
            with suppress(TimeoutError):
                async with asyncio.timeout(_CANCELLED_S):
                    for run in tuple(self._cancelled):
                        await run.ended()
        finally:
            self._cancelled.clear()
            self._work = None
            self.ended.set()
            self.is_tried.set()
            self._done.set_result(None)

    async def _all_levels(self) -> None:
        plan = self._plan
        if not await self._first_request():
            return
        self.is_tried.set()
        await self._may_load.wait()
        if plan.warm_up_s:
            # As many at once as there are slots, so that each node gets work, and no queue builds up.
            await self._apply(plan.levels[-1], plan.warm_up_s, self._slots)
        self._origin_s = runtime.monotonic()
        if self._script:
            self._playing = self._cluster.faults.play(self._script)  # type: ignore[union-attr]  # `prepare` has checked
        for level in plan.levels:
            began_s = runtime.monotonic() - self._origin_s
            if began_s >= plan.budget_s:
                self._ending = f"The work is slow, so the levels from {level} on were left out."
                return
            self._levels = self._levels[0], LevelTally(plan, level, self.requests, began_s)
            await self._apply(level, plan.level_s, MOST_IN_FLIGHT)
            self._end_level(is_complete=True)

    def _end_level(self, *, is_complete: bool) -> None:
        levels, tally = self._levels
        if tally is not None:
            figures = tally.figures(runtime.monotonic() - self._origin_s, is_exact=True, is_complete=is_complete)
            self._levels = (*levels, figures) if figures.calls else levels, None

    async def _first_request(self) -> bool:
        """Make one request at a time until one succeeds. Otherwise, end the test and return False."""
        until_s, tries = runtime.monotonic() + _FIRST_TRIES_S, 0
        while tries < _FIRST_TRIES and runtime.monotonic() < until_s:
            tries += 1
            request = Request(self._task_for(next(self._numbers)))
            failure = await self._make(request, None)
            if failure is None:
                self._failures.clear()
                return True
            if (refusal := request.refusal) is not None:
                self.is_refused = True
                raise refusal
            self._keep_failure(failure.type_name, request, runtime.monotonic() - request.began_s, failure)
        first = next(iter(self._failures.values()))
        cause = f"{first.outcome}: {line(Mask()(first.message), 300)}"
        error = LoadTestError(f"the work only fails, so no load was applied. The first error was {cause}")
        for step in first.record.failed[:1]:
            if step.failure is not None and step.failure.traceback:
                error.add_note(Mask()(step.failure.traceback).rstrip())
        self._stop(RunStatus.FAILED, f"The work only fails: none of {counted(tries, 'request')} succeeded.", error)
        return False

    async def _apply(self, level: Level, seconds: float, most_in_flight: int) -> None:
        """Start requests for so many seconds, and wait until they have ended."""
        began_s = runtime.monotonic()
        tasks: set[asyncio.Task[object]] = set()

        def spawn(work: Coroutine[Any, Any, object]) -> None:
            task = asyncio.ensure_future(work)
            tasks.add(task)
            task.add_done_callback(end)

        def end(task: asyncio.Task[object]) -> None:
            tasks.discard(task)
            if not task.cancelled() and isinstance(error := task.exception(), Exception):
                self._stop(RunStatus.FAILED, f"The test has failed with {type(error).__name__}.", error)

        try:
            if level.rate is None:
                for _ in range(min(level.callers or 0, most_in_flight)):
                    spawn(self._caller(began_s + seconds))
            else:
                for position in range(requests_at(level.rate, seconds)):
                    due_s = began_s + position / level.rate
                    if runtime.monotonic() > began_s + seconds + _CATCH_UP_S:
                        self._leave_out(due_s, is_behind=True)
                        if position % _AT_ONCE == 0:
                            await asyncio.sleep(0)
                        continue
                    await asyncio.sleep(due_s - runtime.monotonic())
                    if len(tasks) < most_in_flight:
                        spawn(self._request(due_s, counts_from_due=True))
                    else:
                        self._leave_out(due_s, is_behind=False)
                await asyncio.sleep(began_s + seconds - runtime.monotonic())
            if tasks:
                await asyncio.wait(tasks)
        finally:
            for task in tasks:
                task.cancel()
            if tasks:
                await asyncio.wait(tasks)

    async def _caller(self, until_s: float) -> None:
        """Make requests one after the other, and at least one."""
        due_s = await self._request(runtime.monotonic(), counts_from_due=False)
        while due_s < until_s and not self._ending:
            if (pause_s := due_s - runtime.monotonic()) > 0:
                await asyncio.sleep(pause_s)
            due_s = await self._request(due_s, counts_from_due=False)

    async def _request(self, due_s: float, *, counts_from_due: bool) -> float:
        """Make a request, and count it unless it is of the warm-up. Return when its caller is ready for the next."""
        number = next(self._numbers)
        request = Request(self._task_for(number))
        from_s = min(due_s, request.began_s) if counts_from_due else request.began_s
        failure = await self._make(request, from_s + self._plan.timeout_s - request.began_s)
        ended_s = runtime.monotonic() if request.ended_s is None else request.ended_s
        if (tally := self._levels[1]) is not None:
            self._count(tally, number, request, failure, ended_s, ended_s - from_s, max(0.0, request.began_s - due_s))
        if failure is None:
            return ended_s
        await asyncio.sleep(0)  # A request can fail without a wait, and the other tasks need their turns.
        return max(ended_s, request.began_s + _AFTER_FAILURE_S)

    async def _make(self, request: Request, timeout_s: float | None) -> Failure | None:
        """Return the failure of a request. Without a timeout, that of the plan begins when the request is sent."""
        limit_s = self._plan.timeout_s
        try:
            async with asyncio.timeout(_FIRST_SENDING_S if timeout_s is None else timeout_s) as timeout:
                restart = partial(_restart, timeout, limit_s) if timeout_s is None else None
                await request.make(self._cluster.submitter, restart)
        except TimeoutError:
            return Failure(TIMEOUT, f"no answer within {duration(limit_s)}")
        finally:
            if (run := request.unfinished) is not None:
                self._cancelled.add(run)
                run.at_end(partial(self._cancelled.discard, run))
        return request.failure()

    def _count(
        self,
        tally: LevelTally,
        number: int,
        request: Request,
        failure: Failure | None,
        ended_s: float,
        latency_s: float,
        late_s: float,
    ) -> None:
        if isinstance(request.error, OverloadedError):
            tally.add(number, ended_s - self._origin_s, math.nan, late_s, NOT_SENT)
        elif failure is not None:
            outcome = tally.add(number, ended_s - self._origin_s, latency_s, late_s, failure.type_name)
            self._keep_failure(outcome, request, ended_s - request.began_s, failure)
        else:
            tally.add(number, ended_s - self._origin_s, latency_s, late_s, OK)
            request.add_times_to(tally)
            if self._slowest is None or latency_s > self._slowest.latency_s:
                self._slowest = Example(OK, latency_s, request.record(ended_s - request.began_s, None))
                self._graph = self._graph or self._slowest.record
        if len(self.requests) >= MOST_REQUESTS and tally.level.rate is None:
            self._stop(RunStatus.DONE, f"The test has reached its limit of {MOST_REQUESTS:,} requests.")

    def _keep_failure(self, outcome: str, request: Request, took_s: float, failure: Failure) -> None:
        if outcome not in self._failures:
            self._failures[outcome] = Example(outcome, took_s, request.record(took_s, failure), failure.message)

    def _leave_out(self, due_s: float, *, is_behind: bool) -> None:
        if (tally := self._levels[1]) is not None:
            now_s = runtime.monotonic()
            tally.add(next(self._numbers), now_s - self._origin_s, math.nan, max(0.0, now_s - due_s), NOT_SENT)
            tally.is_behind |= is_behind


def _restart(timeout: asyncio.Timeout, after_s: float) -> None:
    timeout.reschedule(asyncio.get_running_loop().time() + after_s)
