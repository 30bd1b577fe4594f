"""Generates the load on an event loop of its own, so that neither the cell nor the nodes delay it.

A test always ends: each level has its time, each request its timeout, and `cancel` ends all that is in flight.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable, Coroutine, Iterable, Iterator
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
from mpreg_lab.cluster.faults import Action, Playing, note
from mpreg_lab.cluster.local import LocalCluster
from mpreg_lab.errors import LoadTestError, OverloadedError
from mpreg_lab.support.loop_thread import LoopThread, uninterrupted
from mpreg_lab.view.cluster_status import NodeState
from mpreg_lab.view.formats.style import counted, duration, line, listed
from mpreg_lab.workflow.record import Failure, RunRecord, RunStatus
from mpreg_lab.workflow.steps.masking import Mask

from .machine import MachineGauge, Reading
from .marks import Marks
from .plan import FIRST_TRIES, MOST_IN_FLIGHT, MOST_REQUESTS, Level, LoadPlan, requests_at
from .requests import Request, Sender, Task
from .search import is_settled, next_probe, probe_seconds
from .statistics import (
    NOT_SENT,
    OK,
    TIMEOUT,
    UNSETTLED,
    Example,
    LevelFigures,
    LevelTally,
    Measurement,
    Requests,
    Series,
)

_FIRST_TRIES_S = 10.0
"""The test also ends if its first requests fail for so long."""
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
        source: See `Measurement`.
        is_refused: Whether its first request was invalid, or no node can run it.
    """

    def __init__(
        self,
        cluster: BaseCluster | Client,
        sender: Sender,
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
        self._sender, self._cleanup = sender, cleanup
        self._gauge = _gauge_of(cluster)
        self._marks = Marks(status, partial(self._stop_soon, RunStatus.FAILED, "The cluster was stopped."))
        self._began_at = int(runtime.time())
        self.source = ""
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
        self._levels: tuple[tuple[LevelFigures, ...], tuple[LevelTally, ...]] = (), ()
        """The levels that have ended, and those in progress. Other threads read both at once."""
        self._readings: dict[LevelTally, Reading] = {}
        self._tasks: set[asyncio.Task[object]] = set()
        self._taken: tuple[int, Task] | None = None
        """The next request, if it had to be known in advance."""
        self._end_of_data: Exception | None = None
        self._fastest_s = math.inf
        self._uncounted = 0
        """The answers before the first level."""
        self._unapplied = ""
        self._cancelled: set[Run] = set()
        self._graph: RunRecord | None = None
        self._slowest: Example | None = None
        self._failures: dict[str, Example] = {}

    def start(self) -> None:
        """Send the first request. The load waits for `proceed`, so that opening a view does not disturb it."""
        self._marks.follow(self._cluster, self._cleanup)
        if self._gauge is not None:
            self._gauge.follow(self._cleanup)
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
                self._check_faults(self._playing)

    def _check_faults(self, playing: Playing) -> None:
        """Fail the test if a fault could not be applied, and name those that were never due."""
        texts = [f"{line(note(action, 0).text)} at {at_s:g} s" for at_s, action in playing._script]
        if late := texts[len(playing._errors) :]:
            self._unapplied = f"The test ended before these faults were due: {listed(late, 3)}."
        errors = [f"{text} ({line(error, 200)})" for text, error in zip(texts, playing._errors, strict=False) if error]
        if not errors:
            return
        sentence = f"A planned fault could not happen: {listed(errors, 2)}."
        if self.error is None:
            self._status, self._ending = RunStatus.FAILED, sentence
            self.error = LoadTestError(f"a planned fault of the load test could not happen: {listed(errors, 2)}")
        elif sentence not in self._ending:
            self._ending += f" {sentence}"
            self.error.add_note(sentence)

    def measurement(self) -> Measurement:
        """Return the figures so far."""
        has_ended = self.ended.is_set()
        origin_s = self._origin_s
        now_s = max(0.0, min(self._ended_s, runtime.monotonic()) - origin_s)
        levels, tallies = self._levels
        levels += tuple([figures for tally in tallies if (figures := self._figures(tally, now_s)).calls])
        faults = [replace(each, now_s=max(0.0, each.now_s - origin_s)) for each in self._marks.notes.copy()]
        return Measurement(
            self._name,
            self._plan,
            self._status if has_ended else RunStatus.RUNNING,
            self._ending,
            now_s,
            levels,
            tallies[-1].level if tallies else None,
            self._series.points(now_s, has_ended=has_ended),
            tuple(sorted((each for each in faults if each.now_s <= now_s), key=lambda each: each.now_s)),
            self._graph,
            self._slowest,
            tuple(self._failures.copy().values()),
            self._unapplied,
            self._marks.is_cluster_gone,
            self._began_at,
            self.source,
        )

    def _figures(self, tally: LevelTally, now_s: float, *, is_final: bool = False) -> LevelFigures:
        figures = tally.figures(now_s, is_exact=is_final)
        assert figures.account is not None
        began_s = self._origin_s + tally.began_s
        account = replace(figures.account, nodes=self._marks.nodes_between(began_s, began_s + figures.seconds))
        if self._gauge is not None and (first := self._readings.get(tally)) is not None:
            account = replace(account, machine=self._gauge.use_since(first, is_idle=is_final and tally.is_complete))
        return replace(figures, account=account)

    def _stop_soon(self, status: RunStatus, ending: str) -> None:
        if self._loop is not None:
            self._loop.call_soon(self._stop, status, ending)

    # --- on its loop ---

    def _stop(self, status: RunStatus, ending: str, error: Exception | None = None) -> None:
        """End the test early, unless it is ending."""
        if self._ending or self._ended_s < math.inf:
            return
        self._note_ending(status, ending, error)
        if self._work is not None:
            self._work.cancel()

    def _note_ending(self, status: RunStatus, ending: str, error: Exception | None = None) -> None:
        self._status, self._ending = status, ending
        if status is RunStatus.FAILED:
            self.error = error or LoadTestError(f"the load test has ended early. {ending}")

    async def _run(self) -> None:
        collecting.set(None)  # An open run of the caller must not receive the requests.
        try:
            if not self._ending:
                self._work = asyncio.ensure_future(self._all_levels())
                await asyncio.wait([self._work])
                if not self._work.cancelled() and isinstance(error := self._work.exception(), Exception):
                    self._stop(RunStatus.FAILED, f"The test has failed with {type(error).__name__}.", error)
            self._ended_s = runtime.monotonic()
            self._end_levels(self._levels[1])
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
        if plan.requests is None or plan.warm_up_s:
            if not await self._first_request():
                return
        elif (taken := self._take()) is not None:
            self._taken = taken
            self.is_refused = True
            await self._sender.send_functions(taken[1])
            self.is_refused = False
        self.is_tried.set()
        await self._may_load.wait()
        try:
            guess_per_s = await self._warm_up()
            self._origin_s = runtime.monotonic()
            if self._script:
                self._playing = self._cluster.faults.play(self._script)  # type: ignore[union-attr]  # See `prepare`.
            for level, seconds in self._planned(guess_per_s):
                await self._level(level, seconds)
            await self._drain()
        finally:
            for task in self._tasks:
                task.cancel()
            await self._drain()
        self._end_levels(self._levels[1])
        self._note_end_of_data()

    async def _warm_up(self) -> float:
        """Return a throughput that the cluster has had."""
        plan, began_s, self._uncounted = self._plan, runtime.monotonic(), 0
        if plan.warm_up_s:
            # As many at once as there are slots, so that each node gets work, and no queue builds up.
            level = max(plan.levels, key=lambda each: each.amount, default=Level(self._slots))
            await self._apply(level, plan.warm_up_s, None)
            await self._drain()
        took_s = runtime.monotonic() - began_s
        return self._uncounted / took_s if self._uncounted and took_s else 1 / max(self._fastest_s, 1e-6)

    def _planned(self, guess_per_s: float) -> Iterator[tuple[Level, float]]:
        """Yield each level with its seconds, when the last one has ended."""
        plan = self._plan
        while plan.searches and self._end_of_data is None:
            if (probe := next_probe(plan, self._levels[0], guess_per_s, self._fastest_s)) is None:
                self._ending = self._ending or ("" if is_settled(plan, self._levels[0]) else UNSETTLED)
                return
            yield probe, probe_seconds(plan, probe, self._fastest_s)
        for level in plan.levels:
            if self._end_of_data is not None:
                return
            if runtime.monotonic() - self._origin_s >= plan.budget_s:
                self._ending = f"The work is slow, so the levels from {level} on were left out."
                return
            yield level, plan.seconds_of(level)

    async def _level(self, level: Level, seconds: float) -> None:
        reading = None if self._gauge is None else self._gauge.read(is_idle=not self._plan.is_spike)
        began_s = runtime.monotonic() - self._origin_s
        tally = LevelTally(self._plan, level, self.requests, began_s, seconds, self._fastest_s)
        if reading is not None:
            self._readings[tally] = reading
        self._levels = self._levels[0], (*self._levels[1], tally)
        await self._apply(level, seconds, tally)
        if level.rate is None:
            await self._drain()
        tally.close(runtime.monotonic() - self._origin_s)
        if not self._plan.is_spike:
            await self._drain()
            self._fastest_s = tally.fastest_s
            self._end_levels((tally,))

    def _end_levels(self, tallies: Iterable[LevelTally]) -> None:
        now_s = runtime.monotonic() - self._origin_s
        ended = [self._figures(tally, now_s, is_final=True) for tally in tallies]
        self._levels = (*self._levels[0], *[figures for figures in ended if figures.calls]), ()

    def _take(self) -> tuple[int, Task] | None:
        """Return the number and the task of the next request. None: the data has ended."""
        if self._taken is not None:
            taken, self._taken = self._taken, None
            return taken
        if self._end_of_data is not None:
            return None
        number = next(self._numbers)
        try:
            return number, self._task_for(number)
        except (IndexError, StopIteration) as error:
            self._end_of_data = error  # The requests in flight are still counted.
            return None

    def _note_end_of_data(self) -> None:
        error = self._end_of_data
        if isinstance(error, IndexError):  # It can be a mistake too.
            self._note_ending(RunStatus.FAILED, "The data has ended with an IndexError.", error)
        elif error is not None and self._levels[0]:
            self._note_ending(RunStatus.DONE, "The data has ended.")
        elif error is not None:
            self._note_ending(RunStatus.FAILED, "The data has ended before the first level. Give more, or no warm-up.")

    async def _first_request(self) -> bool:
        """Make one request at a time until one succeeds. Otherwise, end the test and return False."""
        until_s, tries = runtime.monotonic() + _FIRST_TRIES_S, 0
        while tries < FIRST_TRIES and runtime.monotonic() < until_s:
            if (taken := self._take()) is None:
                break
            tries += 1
            request = Request(taken[1], self._sender)
            failure = await self._make(request, None)
            if failure is None:
                self._failures.clear()
                self._fastest_s = runtime.monotonic() - request.began_s
                return True
            self._check_accepted(request)
            self._keep_failure(failure.type_name, request, runtime.monotonic() - request.began_s, failure)
        if not tries:
            self._note_end_of_data()
            return False
        first = next(iter(self._failures.values()))
        cause = f"{first.outcome}: {line(Mask().message(first.message), 300)}"
        error = LoadTestError(f"the work only fails, so no load was applied. The first error was {cause}")
        for step in first.record.failed[:1]:
            if step.failure is not None and step.failure.traceback:
                error.add_note(Mask().message(step.failure.traceback).rstrip())
        self._stop(RunStatus.FAILED, f"The work only fails: none of {counted(tries, 'request')} succeeded.", error)
        return False

    def _check_accepted(self, request: Request) -> None:
        if (refusal := request.refusal) is not None:
            self.is_refused = True
            raise refusal

    def _spawn(self, work: Coroutine[Any, Any, object]) -> None:
        task = asyncio.ensure_future(work)
        self._tasks.add(task)
        task.add_done_callback(self._task_ended)

    def _task_ended(self, task: asyncio.Task[object]) -> None:
        self._tasks.discard(task)
        if not task.cancelled() and isinstance(error := task.exception(), Exception):
            self._stop(RunStatus.FAILED, f"The test has failed with {type(error).__name__}.", error)

    async def _drain(self) -> None:
        if self._tasks:
            await asyncio.wait(self._tasks)

    async def _apply(self, level: Level, seconds: float, tally: LevelTally | None) -> None:
        """Start the callers of a level, or its requests when they are due. Without a tally, it is the warm-up."""
        began_s = runtime.monotonic() if tally is None else self._origin_s + tally.began_s
        most_in_flight = self._slots if tally is None else MOST_IN_FLIGHT
        if level.rate is None:
            for _ in range(min(level.callers or 0, most_in_flight)):
                self._spawn(self._caller(began_s + seconds, tally))
            return
        for position in range(requests_at(level.rate, seconds)):
            due_s = began_s + position / level.rate
            if runtime.monotonic() > began_s + seconds + _CATCH_UP_S:
                self._leave_out(tally, due_s, is_behind=True)
                if position % _AT_ONCE == 0:
                    await asyncio.sleep(0)
                continue
            await asyncio.sleep(due_s - runtime.monotonic())
            # A cancelled run is in flight until its entry node has confirmed that.
            if len(self._tasks) + len(self._cancelled) >= most_in_flight:
                self._leave_out(tally, due_s, is_behind=False)
            elif runtime.monotonic() >= due_s + self._plan.timeout_s:
                self._leave_out(tally, due_s, is_behind=True)
            elif (taken := self._take()) is None:
                return
            else:
                if tally is not None:
                    tally.started += 1
                self._spawn(self._request(*taken, due_s, tally))
        await asyncio.sleep(began_s + seconds - runtime.monotonic())

    async def _caller(self, until_s: float, tally: LevelTally | None) -> None:
        """Make requests one after the other. The first one is made even if the time is over."""
        most = self._plan.requests or math.inf
        due_s = runtime.monotonic()
        while (tally is None or tally.started < most) and (taken := self._take()) is not None:
            if tally is not None:
                tally.started += 1
            due_s = await self._request(*taken, due_s, tally)
            if due_s >= until_s or self._ending:
                return
            if (pause_s := due_s - runtime.monotonic()) > 0:
                await asyncio.sleep(pause_s)

    async def _request(self, number: int, task: Task, due_s: float, tally: LevelTally | None) -> float:
        """Make a request, and count it unless it is of the warm-up. Return when its caller is ready for the next."""
        request = Request(task, self._sender)
        from_s = request.began_s if tally is None or tally.level.rate is None else min(due_s, request.began_s)
        if tally is not None:
            self._series.sent(request.began_s - self._origin_s)
        failure = await self._make(request, from_s + self._plan.timeout_s)
        ended_s = runtime.monotonic() if request.ended_s is None else request.ended_s
        if tally is not None:
            counted_failure = failure or request.replaced_failure()
            self._count(
                tally, number, request, counted_failure, ended_s, ended_s - from_s, max(0.0, request.began_s - due_s)
            )
        elif failure is None:
            self._uncounted += 1
            self._fastest_s = min(self._fastest_s, ended_s - from_s)
        if failure is None:
            return ended_s
        if tally is not None and tally.fastest_s == math.inf and not self._marks.notes:
            self._check_accepted(request)  # A test with a number of requests has tried none in advance.
        await asyncio.sleep(0)  # A request can fail without a wait, and the other tasks need their turns.
        return max(ended_s, request.began_s + _AFTER_FAILURE_S)

    async def _make(self, request: Request, expiry_s: float | None) -> Failure | None:
        """Return the failure of a request. Without an expiry, the timeout begins when the request is sent."""
        limit_s = self._plan.timeout_s
        try:
            async with asyncio.timeout(
                _FIRST_SENDING_S if expiry_s is None else expiry_s - runtime.monotonic()
            ) as timeout:
                await request.make(expiry_s, partial(_restart, timeout, limit_s) if expiry_s is None else None)
            failure = request.failure()
            if (
                failure is not None
                and failure.type_name == "RunCancelledError"
                and runtime.monotonic() >= (expiry_s or math.inf)
            ):
                raise TimeoutError  # The entry node has noticed it first.
        except TimeoutError:
            return Failure(TIMEOUT, f"no answer within {duration(limit_s)}")
        finally:
            if (run := request.unfinished) is not None:
                self._cancelled.add(run)
                run.at_end(partial(self._cancelled.discard, run))
        return failure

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
        left_s = self._origin_s + tally.began_s + tally.seconds - request.began_s
        request.add_to(tally.ledger, ended_s - request.began_s, left_s, self._series.ended(ended_s - self._origin_s))
        if self._marks.needs_requests and (faults := request.faults):
            self._marks.take_faults_of_request(faults, request.began_s)
        if isinstance(request.error, OverloadedError):
            tally.add(number, ended_s - self._origin_s, math.nan, late_s, NOT_SENT)
        elif failure is not None:
            outcome = tally.add(number, ended_s - self._origin_s, latency_s, late_s, failure.type_name)
            self._keep_failure(outcome, request, ended_s - request.began_s, failure)
        else:
            tally.add(number, ended_s - self._origin_s, latency_s, late_s, OK)
            if self._slowest is None or latency_s > self._slowest.latency_s:
                self._slowest = Example(OK, latency_s, request.record(ended_s - request.began_s, None))
                self._graph = self._graph or self._slowest.record
        if len(self.requests) >= MOST_REQUESTS and (tally.level.rate is None or self._plan.searches):
            self._stop(RunStatus.DONE, f"The test has reached its limit of {MOST_REQUESTS:,} requests.")

    def _keep_failure(self, outcome: str, request: Request, took_s: float, failure: Failure) -> None:
        if outcome not in self._failures:
            self._failures[outcome] = Example(outcome, took_s, request.record(took_s, failure), failure.message)

    def _leave_out(self, tally: LevelTally | None, due_s: float, *, is_behind: bool) -> None:
        if tally is not None:
            tally.started += 1
            now_s = runtime.monotonic()
            tally.add(next(self._numbers), now_s - self._origin_s, math.nan, max(0.0, now_s - due_s), NOT_SENT)
            tally.is_behind |= is_behind


def _gauge_of(cluster: BaseCluster | Client) -> MachineGauge | None:
    """Return None if the nodes may be on other machines, or are simulated."""
    if not isinstance(cluster, LocalCluster) or cluster._launcher.joined or runtime.loop is not None:
        return None
    handles = cluster._launcher.handles
    return MachineGauge(lambda: [pid for each in tuple(handles.values()) if (pid := getattr(each, "pid", None))])


def _restart(timeout: asyncio.Timeout, after_s: float) -> None:
    timeout.reschedule(asyncio.get_running_loop().time() + after_s)
