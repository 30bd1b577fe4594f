"""Executes the calls of a node: sync functions in worker threads, async functions on the loop.

The calls of a chain run in sequence on one thread, and each result is available to the next call. Outcomes are reported
in batches, at the end of a chain and every 20 ms while calls are running.
"""

from __future__ import annotations

import asyncio
import inspect
import os
import reprlib
import sys
import traceback
from collections import deque
from collections.abc import Callable, Collection, Iterable
from contextvars import Context
from functools import partial
from typing import Any, NoReturn

import msgspec
from msgspec.structs import force_setattr

from mpreg_lab import runtime
from mpreg_lab.engine.caller_context import awaited_in, context_of
from mpreg_lab.engine.interrupt import interrupt, interruptible
from mpreg_lab.engine.output import Printed, capture, capture_with, failure, install, uninstall
from mpreg_lab.engine.seeds import seeding
from mpreg_lab.engine.usage import Meter
from mpreg_lab.engine.workers import WorkerThreads
from mpreg_lab.errors import NodeLostError, RemoteError, UnknownFunctionError, UnserialisableResultError
from mpreg_lab.protocol.copying import copied_result
from mpreg_lab.protocol.differences import check_arguments
from mpreg_lab.protocol.messages import (
    Call,
    CallFailed,
    CallHandedBack,
    CallReported,
    CallReturned,
    CallStarted,
    CallWaiting,
    Outcome,
)
from mpreg_lab.protocol.payload import CannotTravelError, Payload, check_serialisable
from mpreg_lab.step_context import cancel_started, enter_step
from mpreg_lab.types import FunctionName, NodeName, RunId, StepName
from mpreg_lab.workflow.plan import EARLIER_RESULT, SENT_FUNCTION
from mpreg_lab.workflow.record import MEASURED_S, Usage

from .cache import Cache
from .call_keys import CallKey, NotComparableError, key_of
from .changed_variables import ChangedVariables
from .dispatcher import TICK_S, Batch, Dispatcher
from .functions import Function
from .module_copies import modules
from .process_state import ProcessState
from .state_lock import StateLock

MAX_CHAINS = 100_000
"""The maximum number of chains on a node. It suffices for the largest workflows, and takes some hundred megabytes."""
_IDLE_TICKS = 2
"""If no call ends during this many reports, the waiting jobs are handed back."""
_REPORT_TICKS = 5
"""The output and progress of running calls is part of every fifth report."""
_INTERRUPT_AGAIN_S = 0.01
INLINE_BYTES = 64 * 1024
"""Packed results up to this size are sent with their outcome. Larger ones stay on the node until they are fetched."""
_PLAIN = frozenset((int, float, str, bool, type(None)))
_ENDS = (CallReturned, CallFailed)
_SET_LATER: Any = None

Report = Callable[[RunId, list[Outcome]], None]
FindFunction = Callable[[str], tuple[Function, bool] | None]
"""Returns a function by its name, and whether it is async. None if there is no function of this name."""


def _call_sent_function(function: Function, /, *args: Any, **kwargs: Any) -> Any:
    result = function(*args, **kwargs)
    return asyncio.run(result) if inspect.iscoroutine(result) else result


def _get_earlier_result(step: str) -> None:
    raise NodeLostError(
        f"the result of step {step!r} of an earlier run was lost or discarded. Run that workflow again: run.rerun()",
        step=step,
    )


INTERNAL: dict[str, Function] = {SENT_FUNCTION: _call_sent_function, EARLIER_RESULT: _get_earlier_result}
"""See INTERNAL_FUNCTIONS."""


class Job(msgspec.Struct, eq=False):
    """A chain that this node executes.

    Attributes:
        values: The results of the run that are on this node, by step. All chains of a run share this dictionary.
        pack: Whether the results will leave this process. They are then encoded as soon as the function returns.
        origin: The node that sent the chain. None: the chain cannot be handed back.
        number: The number of the message that contained the chain.
        direct: Returns whether outcomes reach that node without the event loop.
        report: Receives the outcomes. None: the `report` of the executor.
        settings: See `Calls.settings`.
    """

    run: RunId
    calls: tuple[Call, ...]
    values: dict[StepName, Payload]
    pack: bool
    origin: NodeName | None = None
    number: int = 0
    direct: Callable[[], bool] = lambda: False
    report: Report | None = None
    settings: str = ""
    position: int = 0
    since_s: float | None = None  # when the current call started
    told: bool = False  # whether the start of the current call was reported
    dropped: frozenset[int] = frozenset()  # keys of cancelled calls
    unfetched: CallFailed | None = None  # the outcome of the first call whose input could not be fetched
    task: asyncio.Task[None] | None = None
    meter: Meter | None = None
    arrived_s: float = _SET_LATER
    executor: Executor = _SET_LATER
    batch: Batch = _SET_LATER
    printed: Printed = _SET_LATER

    @property
    def current(self) -> tuple[Call, float] | None:
        """The current call, and when it started. None: it is between two calls. Other threads can read it."""
        since_s, position = self.since_s, self.position
        if since_s is None or since_s != self.since_s or position == len(self.calls):
            return None  # The job has continued in the meantime.
        return self.calls[position], since_s

    @property
    def function(self) -> FunctionName:
        """The function of the current or the next call."""
        return self.calls[self.position].function


class _JobsByRun:
    """A set of any number of jobs, in which those of one run can be found without visiting the others."""

    def __init__(self) -> None:
        self.count = 0
        self._jobs: dict[RunId, dict[Job, None]] = {}

    def add(self, job: Job) -> None:
        self._jobs.setdefault(job.run, {})[job] = None
        self.count += 1

    def remove(self, job: Job) -> None:
        del self._jobs[job.run][job]
        if not self._jobs[job.run]:
            del self._jobs[job.run]
        self.count -= 1

    def of(self, run: RunId) -> Iterable[Job]:
        return self._jobs.get(run, ())

    def all(self) -> list[Job]:
        # Iterate over copies, because other threads may add jobs.
        return [job for jobs in list(self._jobs.values()) for job in list(jobs)]


class Executor:
    """Executes the jobs of one node. Methods can be called on any thread, unless a comment above them says otherwise.

    Args:
        find: See FindFunction.
        busy: Called when the node starts working after being idle.
        node: The name of the node, for `current_step()`.
        cache: The cache for results of equal calls. None: nothing is cached.
        share_values: Whether functions receive the original values instead of copies.
        dispatcher: Gives sync functions to threads. None: the node has its own.

    Attributes:
        process: The id of its process. A function can fork it.
        ended: The number of calls that have ended, successfully or not.
        late: The number of ended calls whose result was discarded, because they had been cancelled.
        interrupts: Whether cancelled sync functions are interrupted with a KeyboardInterrupt.
        process_state: None: the process belongs to the user, and keeps the changes that steps make to it.
        find: See FindFunction.
    """

    def __init__(
        self,
        find: FindFunction,
        slots: int,
        report: Report,
        busy: Callable[[], object] = lambda: None,
        *,
        node: NodeName,
        cache: Cache | None = None,
        share_values: bool = False,
        dispatcher: Dispatcher | None = None,
    ) -> None:
        self.process = os.getpid()
        self.ended = 0
        self.late = 0
        self.interrupts = False
        self.process_state: ProcessState | None = None
        self._changed_variables = ChangedVariables()
        self._busy = busy
        self._node = node
        self._cache = cache
        self._share_values = share_values
        self.find = find
        self._slots = slots
        self._report = report
        self._loop = asyncio.get_running_loop()
        self._dispatcher = Dispatcher(WorkerThreads(), StateLock()) if dispatcher is None else dispatcher
        self._dispatcher.workers.open()
        self._lock = self._dispatcher.lock
        self._jobs: dict[Job, None] = {}  # jobs that have a thread
        self._waiting: deque[Job] = deque()  # jobs that wait for a slot
        self._taking = runtime.Lock()  # held while a thread moves a job from `_waiting` to `_jobs`
        self._without_slot = _JobsByRun()  # jobs that have a task, or whose inputs are being fetched
        self._used = 0  # slots in use; can briefly exceed `_slots` when a waiting step resumes
        self._shared_s = 0.0  # when several slots were last in use
        self._outbox: deque[tuple[Job, Outcome, float]] = deque()
        self._woken = False
        self._typical_s: dict[FunctionName, float] = {}  # the duration of the last call of each function
        self._next_end: asyncio.Future[None] | None = None
        self._idle_ticks = 0  # reports since the last call ended
        self._ticks = 0
        self._ended_before = 0
        self._stopped = False

    def submit(self, *jobs: Job) -> None:
        """Add chains. Has no effect after `stop`."""
        with self._lock:
            if self._stopped or not jobs:
                return
            install(self)
            if not self.unfinished:
                self._busy()
            now_s = runtime.monotonic()
            for job in jobs:
                if job.executor is not self:  # Otherwise, its chain continues.
                    job.executor, job.arrived_s = self, now_s
                self._schedule(job)
            self.start_waiting()
            self._dispatcher.observe(self)

    def expect(self, jobs: Iterable[Job]) -> None:
        """Add chains whose inputs are being fetched, so that they can be cancelled. `submit_expected` starts them."""
        with self._lock:
            if not self.unfinished:
                self._busy()
            for job in jobs:
                self._without_slot.add(job)

    def submit_expected(self, jobs: Collection[Job]) -> None:
        """Start chains that were passed to `expect`, unless they were cancelled."""
        with self._lock:
            for job in jobs:
                self._without_slot.remove(job)
            self.submit(*[job for job in jobs if job.calls[0].key not in job.dropped])

    def cancel(self, run: RunId, keys: Iterable[int]) -> None:
        """Cancel calls of a run. Calls that have not started are skipped, and async calls are cancelled.

        A sync call may continue. Its result is discarded, and another thread uses its slot. The calls and runs that
        the functions have started are cancelled too.
        """
        cancelled = frozenset(keys)
        with self._lock:
            for job in self._jobs_of(run):
                if own := [call.key for call in job.calls if call.key in cancelled]:
                    self._cancel(job, own)

    def cancel_jobs(self, matches: Callable[[Job], bool]) -> None:
        """Cancel all calls of the jobs for which the function returns True."""
        with self._lock:
            for job in self._all_jobs():
                if matches(job):
                    self._cancel(job, [call.key for call in job.calls])

    def _cancel(self, job: Job, keys: Iterable[int]) -> None:
        job.dropped = job.dropped.union(keys)
        # A task that has not started checks this itself. If it were cancelled now, its code would never run, and the
        # job would never finish.
        if (running := job.current) is not None and running[0].key in job.dropped:
            self._lock.send(partial(cancel_started, job.run, running[0].step, running[0].attempt))
            if job.task is not None:
                self._lock.send(job.task.cancel)
            else:
                job.batch.free_slots()
                if self.interrupts:
                    interrupting = partial(self._interrupt, _attempt(job.run, running[0]))
                    self._lock.send(partial(self._loop.call_soon_threadsafe, interrupting))

    def _interrupt(self, call: tuple[RunId, int, int], tries: int = 10) -> None:
        """Interrupt a call, or try again later if it cannot be interrupted at the moment."""
        if not interrupt(call) and tries:
            self._loop.call_later(_INTERRUPT_AGAIN_S, self._interrupt, call, tries - 1)

    async def ended_calls(self, run: RunId, keys: frozenset[int]) -> None:
        """Wait until none of these calls is running."""
        while True:
            with self._lock:
                running = [job.current for job in self._jobs_of(run)]
                if not any(found is not None and found[0].key in keys for found in running):
                    return
                next_end = self._next_end = self._next_end or self._loop.create_future()
            # Shielded, because several callers can wait for this future and one of them may be cancelled.
            await asyncio.shield(next_end)

    @property
    def full(self) -> bool:
        """Whether the node accepts no more chains."""
        return self.unfinished >= MAX_CHAINS

    @property
    def unfinished(self) -> int:
        """The number of chains that are waiting or running."""
        return len(self._jobs) + len(self._waiting) + self._without_slot.count

    @property
    def under_way(self) -> int:
        """The number of chains with a running call."""
        return sum(job.since_s is not None for job in self._started_jobs())

    def stop(self) -> None:
        """Start no more calls, cancel async calls, and end the threads. Running sync calls continue unobserved."""
        with self._lock:
            if self._stopped:
                return
            self._stopped = True
            uninstall(self)
            for job in self._all_jobs():
                job.dropped = frozenset(call.key for call in job.calls)
                if job.task is not None:
                    self._lock.send(job.task.cancel)
            self._dispatcher.forget(self)
            self._dispatcher.workers.close()

    def join(self, timeout_s: float) -> None:
        """Wait until the threads have ended, or until the timeout."""
        self._dispatcher.workers.join(timeout_s)

    # --- scheduling ---

    def _schedule(self, job: Job) -> None:
        call = job.calls[job.position]
        found = self.find(call.function)
        if found is not None and found[1]:
            self._jobs.pop(job, None)  # The job is in `_jobs` if its chain began with a sync function.
            self._without_slot.add(job)
            self._lock.send(partial(self._start_task, job))
        elif self._used < self._slots and not self._dispatcher.is_brief(call.function):
            self._start(job)
        else:
            self._waiting.append(job)

    def _start(self, job: Job) -> None:
        """Execute a job on a thread of its own."""
        self.use_slot()
        self._jobs[job] = None
        start = partial(self._dispatcher.start, self, job)
        if job.pack and self._lock.on_loop and self._typical_s.get(job.function, 1.0) > TICK_S:
            # Report the start before the call begins: a C function can hold the GIL and delay the report by seconds.
            job.told = True
            now_s = runtime.monotonic()
            self._outbox.append((job, _started(job, job.calls[job.position], now_s), now_s))
            self._flush()
            # Later, so that the report has left this process.
            self._lock.send(partial(self._loop.call_soon, start))
        else:
            start()

    def _start_task(self, job: Job) -> None:
        if not self._stopped:
            job.task = self._loop.create_task(self._run_async(job))

    # --- for the dispatcher. The caller has the lock, except for `take_waiting` and `make_calls` ---

    def use_slot(self) -> None:
        """Occupy a slot. A step that resumes after waiting for other steps does so even if none is free."""
        self._used += 1

    def free_slot(self) -> None:
        """Stop using a slot."""
        if self._used > 1:
            self._shared_s = runtime.monotonic()
        self._used -= 1
        self.start_waiting()

    def start_waiting(self) -> None:
        """Execute waiting jobs if there are free slots."""
        while self._used < self._slots and not self._stopped and (job := self._next_waiting()) is not None:
            if self._dispatcher.is_brief(job.function):
                self._waiting.appendleft(job)
                if self._dispatcher.add_brief(self):
                    self.use_slot()
                return
            self._start(job)

    def take_waiting(self) -> Job | None:
        """Return the next job that waits for a slot, for a thread that has one. None: there is none."""
        with self._taking:
            job = self._next_waiting()
            if job is not None:
                self._jobs[job] = None
        return job

    def _all_jobs(self) -> tuple[Job, ...]:
        with self._taking:
            return (*self._started_jobs(), *self._waiting)

    def _started_jobs(self) -> list[Job]:
        return [*self._jobs, *self._without_slot.all()]

    def _jobs_of(self, run: RunId) -> list[Job]:
        with self._taking:
            with_slots = [job for job in (*self._jobs, *self._waiting) if job.run == run]
        return [*with_slots, *self._without_slot.of(run)]

    def _next_waiting(self) -> Job | None:
        try:
            return self._waiting.popleft() if self._waiting else None
        except IndexError:  # Another thread may have taken the last one.
            return None

    def make_calls(self, job: Job) -> bool:
        """Make the calls of a chain on this thread. Return whether it continues with an async function."""
        meter, printed = job.meter, job.printed
        assert meter is not None
        is_async = False
        while job.position < len(job.calls):
            call = job.calls[job.position]
            function, is_async = self.find(call.function) or (None, False)
            if is_async or (began_s := self._begin(job, call)) is None:
                break
            if began_s >= meter.due_s:
                meter.read(began_s, alone=self._used == 1)
            # Not in a variable: an exception refers to this frame, and would keep itself and all arguments alive.
            if not self._put(job, self._call(job, call, function, began_s, printed)):
                break
        job.meter = None
        if not is_async:
            self._jobs.pop(job, None)
        return is_async

    def report_waiting(self, job: Job, *, waiting: bool) -> None:
        """Report that the function releases its slot while it waits for other steps, or that it resumes."""
        call, self._shared_s = job.calls[job.position], runtime.monotonic()
        self._outbox.append((job, CallWaiting(call.key, call.attempt, waiting), self._shared_s))

    def report_ended(self) -> None:
        """Report the calls that have ended."""
        if self._next_end is not None:
            self._lock.send(self._notify_end)
        if not self._outbox or self._outbox[-1][0].direct():
            self._flush()
        elif not self._woken:
            # On the loop, which sends the outcomes of several chains together.
            self._woken = True
            self._lock.send(self._flush_on_loop)

    def report_running(self) -> None:
        """Report the calls that have started since the last report, and the output of those that are running."""
        self._ticks += 1
        now_s = runtime.monotonic()
        for job in self._started_jobs():
            if (running := job.current) is None:
                continue
            if not job.told:
                job.told = True
                self._outbox.append((job, _started(job, *running), now_s))
            elif self._ticks % _REPORT_TICKS == 0:
                news = job.printed.news()
                # If the job has continued in the meantime, it can be the output of the next call.
                if news is not None and job.current == running:
                    self._outbox.append((job, CallReported(running[0].key, running[0].attempt, *news), now_s))
        self._flush()
        self._idle_ticks = self._idle_ticks + 1 if self.ended == self._ended_before else 0
        self._ended_before = self.ended
        if self._idle_ticks >= _IDLE_TICKS and self._waiting and self._used >= self._slots:
            self._hand_back()

    # --- calls ---

    @staticmethod
    def _begin(job: Job, call: Call) -> float | None:
        """Note that a call begins. Return the time, or None if the call was cancelled."""
        # In this order, because `cancel` does the opposite: it marks the call and then looks whether it is running.
        job.since_s = began_s = runtime.monotonic()
        if call.key in job.dropped:
            job.since_s = None
            return None
        return began_s

    def _flush_on_loop(self) -> None:
        with self._lock:
            self._woken = False
            self._flush()

    async def _run_async(self, job: Job) -> None:
        with capture() as printed:
            ended = await self._await_calls(job, printed)
        job.task = None
        with self._lock:
            self._without_slot.remove(job)
            if not ended and not self._stopped:
                self._schedule(job)
                self.start_waiting()
            self.report_ended()

    async def _await_calls(self, job: Job, printed: Printed) -> bool:
        """Execute the async calls of a chain up to the next sync call. Return whether the chain has ended."""
        job.printed = printed
        while job.position < len(job.calls):
            call = job.calls[job.position]
            function, is_coroutine = self.find(call.function) or (None, False)
            if function is None or not is_coroutine:
                return call.key in job.dropped
            if (began_s := self._begin(job, call)) is None:
                break
            enter_step(job.run, call.step, call.attempt, self._node, printed)
            try:
                # Not in a variable, as in `make_calls`.
                if not self._put(job, await self._call_async(job, call, function, began_s, printed)):
                    break
            except asyncio.CancelledError:
                job.since_s = None
                break
        return True

    def _call(
        self, job: Job, call: Call, function: Function | None, began_s: float, printed: Printed
    ) -> CallReturned | CallFailed:
        """Make a call on this thread, and return its outcome."""
        if job.unfetched is not None and job.unfetched.key == call.key:
            return job.unfetched
        key = None
        try:
            if function is None:
                raise _missing_function(call)
            enter_step(job.run, call.step, call.attempt, self._node, printed)
            run = self._enter(job, call, printed).run
            if call.caching is not None and self._cache is not None:
                key = self._key(job, call, function, printed)
                if key is not None and (found := self._cache.find_now(key, call.caching)) is not None:
                    return self._cached(job, call, found, began_s)
            args, kwargs = self._arguments(job, call)
            observed = None if key is None and self.process_state is None else self._observe(call, function, args, key)
            try:
                if self.interrupts:
                    value = interruptible(_attempt(job.run, call), run, function, *args, **kwargs)
                else:
                    value = run(function, *args, **kwargs)
            finally:
                check_arguments(args[0] if call.function == SENT_FUNCTION else function, job.run, call.step)
            del args, kwargs  # Otherwise, `copied_result` would copy a result that is an argument.
            if observed is not None:
                run(observed)
            kept = value if type(value) in _PLAIN or self._share_values else copied_result(value)
            return self._returned(job, call, kept, began_s, printed, key)
        except BaseException as error:  # noqa: BLE001  # user code; SystemExit must not end the thread
            return _raised(job, call, error, began_s, printed)
        finally:
            if key is not None:
                key.end()
            if seeding or self.process_state is not None:
                self._leave(job, call)

    async def _call_async(
        self, job: Job, call: Call, function: Function, began_s: float, printed: Printed
    ) -> CallReturned | CallFailed:
        if job.unfetched is not None and job.unfetched.key == call.key:
            return job.unfetched
        key = None
        try:
            variables = self._enter(job, call, printed)
            if call.caching is not None and self._cache is not None:
                key = self._key(job, call, function, printed)
                if key is not None and (found := await self._cache.find(key, call.caching)) is not None:
                    return self._cached(job, call, found, began_s)
            args, kwargs = self._arguments(job, call)
            observed = self._observe(call, function, args, key)
            try:
                value = await awaited_in(variables, function(*args, **kwargs))
            finally:
                check_arguments(function, job.run, call.step)
            del args, kwargs
            if observed is not None:
                variables.run(observed)
            kept = value if self._share_values else copied_result(value)
            return self._returned(job, call, kept, began_s, printed, key)
        except asyncio.CancelledError as error:
            if call.key in job.dropped:
                raise
            return _raised(job, call, error, began_s, printed)  # the function cancelled itself
        except BaseException as error:  # noqa: BLE001  # user code; SystemExit must not end the loop
            return _raised(job, call, error, began_s, printed)
        finally:
            if key is not None:
                key.end()
            self._leave(job, call)

    def _enter(self, job: Job, call: Call, printed: Printed) -> Context:
        """Give a step the settings of its caller. Return its context variables, which no other step has."""
        context = context_of(job.run, job.settings)
        if self.process_state is not None:
            modules.use_settings(job.settings)
            self.process_state.begin((job.run, call.step, call.attempt), context.pandas)
        variables = context.enter()
        variables.run(enter_step, job.run, call.step, call.attempt, self._node, printed)
        variables.run(capture_with, printed)
        return variables

    def _leave(self, job: Job, call: Call) -> None:
        step = job.run, call.step, call.attempt
        seeding.pop(step, None)
        if self.process_state is not None:
            self.process_state.end(step)

    def _key(self, job: Job, call: Call, function: Function, printed: Printed) -> CallKey | None:
        """Return the cache key of a call. None if it has none; the output of the step then says why."""
        settings = context_of(job.run, job.settings).settings
        try:
            return key_of(job.run, call, function, job.values, settings, shared=self._share_values)
        except NotComparableError as error:
            printed.write(f"not cached: {error}\n")
            return None

    def _cached(self, job: Job, call: Call, found: Payload, began_s: float) -> CallReturned:
        self._discard_inputs(job, call)
        job.values[call.step] = found
        large = job.pack and found.size_bytes > INLINE_BYTES
        value, usage = (None, Usage(out_bytes=found.size_bytes)) if large else (found, None)
        waited_s, found_s = began_s - job.arrived_s, runtime.monotonic() - began_s
        return CallReturned(call.key, call.attempt, waited_s, found_s, 0.0, value, cached=True, usage=usage)

    def _observe(self, call: Call, function: Function, args: Any, key: CallKey | None) -> Callable[[], None] | None:
        """Begin to observe the variables of a function. Return what must be called when it has returned."""
        if key is not None:
            key.begin()
        if self.process_state is None:
            return None
        return self._changed_variables.before(args[0] if call.function == SENT_FUNCTION else function)

    def _arguments(self, job: Job, call: Call) -> tuple[Any, dict[str, Any]]:
        arguments = call.arguments.arguments(job.values if call.refers else None, self._share_values)
        if call.discards:
            self._discard_inputs(job, call)
        return arguments

    def _discard_inputs(self, job: Job, call: Call) -> None:
        for step in call.discards:
            with self._lock:
                if call.key not in job.dropped:  # Otherwise, the next attempt may have arrived, and needs the result.
                    job.values.pop(step, None)

    def _returned(
        self, job: Job, call: Call, value: Any, began_s: float, printed: Printed, key: CallKey | None
    ) -> CallReturned:
        if os.getpid() != self.process:
            _end_child(None)
        ran_s = runtime.monotonic() - began_s
        usage = None if ran_s < MEASURED_S else self.usage(job, began_s, ran_s)
        payload: Payload | None = Payload(value)
        assert payload is not None
        try:
            if type(value) not in _PLAIN:
                check_serialisable(value, "its result")
            if key is not None:
                payload.fingerprint()  # Now, so that it travels with the result.
            if job.pack:
                payload.pack()
        except CannotTravelError as exc:
            raise UnserialisableResultError(
                f"step {call.step!r}: {call.function} returned a value that cannot be sent to another node: "
                f"{exc.path} is {exc.culprit}. Return plain data",
                step=call.step,
            ) from None
        job.values[call.step] = payload
        if key is not None and self._cache is not None and (why := key.end() or self._cache.keep(key, payload)):
            printed.write(f"not cached: {why}\n")
        if job.pack and (usage is not None or payload.size_bytes > INLINE_BYTES):
            usage = usage or Usage()
            usage.out_bytes = payload.size_bytes
            if usage.out_bytes > INLINE_BYTES:
                payload = None
        waited_s = began_s - job.arrived_s
        return CallReturned(call.key, call.attempt, waited_s, ran_s, 0.0, payload, printed.take(), False, usage)

    def usage(self, job: Job, began_s: float, ran_s: float) -> Usage:
        """Return the processor time and the memory of a step that has just ended, if its function is not async."""
        alone = self._used == 1 and self._shared_s <= began_s
        return Usage() if job.meter is None else job.meter.usage(ran_s, alone=alone)

    def _put(self, job: Job, outcome: CallReturned | CallFailed) -> bool:
        """Store an outcome for the next report. Return whether the chain continues."""
        if outcome.ran_s is not None:
            function = job.calls[job.position].function
            self._typical_s[function] = outcome.ran_s
            self._dispatcher.has_run(function, outcome.ran_s)
        job.told = False
        job.since_s = None
        self._outbox.append((job, outcome, runtime.monotonic()))
        job.position += 1
        return type(outcome) is CallReturned and outcome.key not in job.dropped

    # --- reports. The caller has the lock ---

    def _notify_end(self) -> None:
        if self._next_end is not None:
            self._next_end.set_result(None)
            self._next_end = None

    def _flush(self) -> None:
        if self._stopped:
            return
        now_s = runtime.monotonic()
        outbox = self._outbox
        found: dict[tuple[RunId, Report | None], list[Outcome]] = {}
        while outbox:
            job, outcome, since_s = outbox.popleft()
            if type(outcome) in _ENDS:
                self.ended += 1
                if outcome.key in job.dropped:
                    self.late += 1
                elif now_s > since_s:  # The worker thread may have read the clock after this one.
                    force_setattr(outcome, "idle_s", now_s - since_s)  # It has not been sent yet.
            if outcome.key not in job.dropped:
                found.setdefault((job.run, job.report), []).append(outcome)
        for (run, report), outcomes in found.items():
            (report or self._report)(run, outcomes)

    def _hand_back(self) -> None:
        """Return waiting jobs to the entry nodes that sent them, if other calls of the same entry nodes are running."""
        busy = {job.origin for job in self._started_jobs() if job.since_s is not None}
        kept: list[Job] = []
        while (job := self._next_waiting()) is not None:
            if job.position or job.origin is None or job.origin not in busy:
                kept.append(job)
                continue
            first = job.calls[0]
            self._outbox.append((job, CallHandedBack(first.key, first.attempt, job.number), runtime.monotonic()))
        self._waiting.extend(kept)
        self._flush()


def _started(job: Job, call: Call, at_s: float) -> CallStarted:
    return CallStarted(call.key, call.attempt, at_s - job.arrived_s)


def _raised(job: Job, call: Call, error: BaseException, began_s: float, printed: Printed) -> CallFailed:
    if os.getpid() != job.executor.process:
        _end_child(error)
    ran_s = runtime.monotonic() - began_s
    _strip_internal_frames(error)
    description = failure(error)
    exception = error if isinstance(error, Exception) else _replacement(error)
    return CallFailed(
        call.key,
        call.attempt,
        began_s - job.arrived_s,
        ran_s,
        0.0,
        Payload(exception),
        description,
        printed.take(),
        None if ran_s < MEASURED_S else job.executor.usage(job, began_s, ran_s),
    )


_INTERNAL_FILES = (__file__, interruptible.__code__.co_filename, awaited_in.__code__.co_filename)


def _strip_internal_frames(error: BaseException) -> None:
    frames = error.__traceback__
    while frames is not None and frames.tb_frame.f_code.co_filename in _INTERNAL_FILES:
        frames = frames.tb_next
    # `error.__setattr__` would fail for a frozen dataclass.
    BaseException.__setattr__(error, "__traceback__", frames)


def _end_child(error: BaseException | None) -> NoReturn:
    """End a process that the function has forked, as Python ends a program. Only its parent reports the outcome."""
    code = 0 if error is None else 1
    if isinstance(error, SystemExit) and (error.code is None or isinstance(error.code, int)):
        code = error.code or 0
    elif error is not None:
        traceback.print_exception(error)
    sys.stdout.flush()
    sys.stderr.flush()
    os._exit(code)


def _replacement(error: BaseException) -> RemoteError:
    """Return the replacement for a SystemExit or KeyboardInterrupt, which must not end the process of the caller."""
    name = type(error).__name__
    arguments = ", ".join(map(reprlib.repr, error.args))
    stand_in = RemoteError(f"the function raised {name}({arguments})", type_name=name)
    return stand_in.with_traceback(error.__traceback__)


def _attempt(run: RunId, call: Call) -> tuple[RunId, int, int]:
    """Identify an attempt of a call. A late interrupt of one attempt must not reach the next."""
    return run, call.key, call.attempt


def _missing_function(call: Call) -> UnknownFunctionError:
    return UnknownFunctionError(
        f"step {call.step!r}: the node no longer has a function {call.function!r}", step=call.step
    )
