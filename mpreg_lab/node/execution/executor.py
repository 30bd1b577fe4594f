"""Executes the calls of a node: sync functions in worker threads, async functions on the loop.

The calls of a chain run in sequence on one thread, and each result is available to the next call. Outcomes are reported
in batches, at the end of a chain and every 20 ms while calls are running. `caller.py` makes each single call, and
`batches.py` those of a batch. If a batch takes longer than expected, its rest is handed back to the entry node.
"""

from __future__ import annotations

import asyncio
import heapq
import math
from collections import deque
from collections.abc import Callable, Collection, Iterable, Sequence
from functools import partial
from operator import itemgetter
from weakref import WeakSet

from msgspec.structs import force_setattr, replace

from mpreg_lab import runtime
from mpreg_lab.engine.calling import stacks
from mpreg_lab.engine.calling.interrupt import interrupt
from mpreg_lab.engine.calling.usage import LARGE_BYTES
from mpreg_lab.engine.calling.workers import WorkerThreads
from mpreg_lab.engine.memory import Memory
from mpreg_lab.engine.output import Printed, capture, install, uninstall
from mpreg_lab.engine.program import program
from mpreg_lab.engine.set_ups.per_node_values import PerNodeValues, end_step, holding, set_ups_of
from mpreg_lab.node.cache.cache import Cache
from mpreg_lab.node.functions import Function
from mpreg_lab.node.router import ONE_AHEAD_S
from mpreg_lab.node.state_lock import StateLock
from mpreg_lab.protocol.messages import (
    MOST_NAMED_STEPS,
    BatchHandedBack,
    BatchReturned,
    Call,
    CallFailed,
    CallHandedBack,
    CallReported,
    CallReturned,
    CallStarted,
    CallWaiting,
    Outcome,
    spans_of,
)
from mpreg_lab.step_context import cancel_started, enter_step
from mpreg_lab.types import ClockTime, FunctionName, NodeName, RunId
from mpreg_lab.values.items import small_result_in
from mpreg_lab.workflow.cell_lines import LEAST_ROOM_BYTES
from mpreg_lab.workflow.record import MEASURED_S, StepOnNode, Usage

from .admission import Admission
from .batches import BatchCalls, make_batch
from .caller import Caller, attempt_of
from .dispatcher import TICK_S, Dispatcher
from .jobs import Job, JobsByRun, Report
from .journal import Journal, tag_of
from .stack_probe import ProbedNode, running_stacks
from .step_times import add_overhead, add_receiving

MAX_CHAINS = 100_000
"""The maximum number of chains on a node. It suffices for the largest workflows, and takes some hundred megabytes."""
_IDLE_TICKS = 2
"""If no call ends during this many reports, the waiting jobs are handed back."""
_NEWS_S = 0.075
"""The output and progress of running calls is part of the first report after this time."""
_LONG_CALL_S = 0.2
"""A call that has run for so long will hardly end before the next report, even if reports are rarer."""
_LONG_BATCH_S = 0.3
"""After this time, the calls of a batch have become slower. Its rest is shared among all slots, in smaller batches."""
_SLOW_IN_BATCH_S = 0.08
"""After this time, a call no longer holds up the others of its batch."""
_INTERRUPT_AGAIN_S = 0.01
_STOPPING_S = 1.0
"""A cancelled function that is being interrupted keeps its amounts until it has stopped, but no longer than this."""
_INNER_CALLS_S = 0.02
"""How often `ended_calls` looks at the executors of other event loops, which cannot wake it."""
_ENDS = (CallReturned, CallFailed)

FindFunction = Callable[[str], tuple[Function, bool] | None]
"""Returns a function by its name, and whether it is async. None if there is no function of this name."""

_executors: WeakSet[Executor] = WeakSet()
_executors_lock = runtime.Lock()


def runs_in_this_process(run: RunId, key: int) -> bool:
    """Return whether a call is running on any node of this process. Killing such a node does not end its threads."""
    running = (job.current for job in _jobs_of_process() if job.run == run)
    return any(found is not None and found[0].key == key for found in running)


def _runs_cancelled_inner_call() -> bool:
    """Whether a thread still runs a cancelled call whose caller is in this process, as for a loop in a step."""
    running = ((job, job.current) for job in _jobs_of_process() if not job.pack)
    return any(found is not None and found[0].key in job.dropped for job, found in running)


def _jobs_of_process() -> list[Job]:
    with _executors_lock:
        executors = list(_executors)
    return [job for executor in executors for job in executor._started_jobs()]


class Executor:
    """Executes the jobs of one node. Methods can be called on any thread, unless a comment above them says otherwise.

    Args:
        find: See FindFunction.
        busy: Called when the node starts working after being idle.
        node: The name of the node, for `current_step()`.
        cache: The cache for results of equal calls. None: nothing is cached.
        share_values: Whether functions receive the original values instead of copies.
        dispatcher: Gives sync functions to threads. None: the node has its own.
        memory: Counts the results. None: they have no limit.

    Attributes:
        admission: Counts the amounts of resources. The owner sets what its stock offers.
        caller: Makes each call.
        ended: The number of calls that have ended, successfully or not.
        late: The number of ended calls whose result was discarded, because they had been cancelled.
        find: See FindFunction.
        journal: Notes the starts and the outcomes of calls. None: no other process could read them.
        probed: Tells the launcher where calls are. None: as for the journal.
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
        memory: Memory | None = None,
    ) -> None:
        self.ended = 0
        self.late = 0
        self._busy = busy
        self._cache = cache
        self._node = node
        self.find = find
        self.journal: Journal | None = None
        self.probed: ProbedNode | None = None
        self._slots = slots
        self._report = report
        self._loop = asyncio.get_running_loop()
        self._dispatcher = Dispatcher(WorkerThreads(), StateLock()) if dispatcher is None else dispatcher
        self._dispatcher.workers.open()
        self._lock = self._dispatcher.lock
        self._memory = memory = memory or Memory()
        self.node_values = PerNodeValues()
        """The values of functions with `per_node`."""
        self.caller = Caller(node, self._lock, self._was_alone, cache=cache, share_values=share_values, memory=memory)
        self.admission = Admission()
        self._jobs: dict[Job, None] = {}  # jobs that have a thread
        self._waiting: deque[Job] = deque()  # jobs that wait for a slot
        self._taking = runtime.Lock()  # held while a thread moves a job from `_waiting` to `_jobs`
        self._without_slot = JobsByRun()  # jobs that have a task, or wait for their inputs or amounts
        self._used = 0  # slots in use; can briefly exceed `_slots` when a waiting step resumes
        self._shared_s = 0.0  # when several slots were last in use
        self._outbox: deque[tuple[Job, Outcome, float]] = deque()
        self._woken = False
        self._typical_s: dict[FunctionName, float] = {}  # the duration of the last call of each function
        self._next_end: asyncio.Future[None] | None = None
        self._idle_ticks = 0  # reports since the last call ended
        self._news_due_s = 0.0
        self._ended_before = 0
        self._stopped = False
        with _executors_lock:
            _executors.add(self)
        stacks.sources.add(self)

    def stacks_of(self, run: RunId, key: int, node: NodeName) -> list[list[stacks.Place]]:
        """See StackSource."""
        jobs = self._started_jobs() if node == self._node else ()
        making = [job for job in jobs if job.run == run and (current := job.current) and current[0].key == key]
        return [stack for _, _, stack in running_stacks(making)]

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
                    job.executor, job.arrived_s = self, now_s - job.receiving_s
                self._schedule(job)
            self.start_waiting()
            self._dispatcher.observe(self)

    def expect(self, jobs: Iterable[Job]) -> None:
        """Add chains whose inputs are being fetched, so that they can be cancelled. `submit_expected` starts them."""
        with self._lock:
            if not self.unfinished:
                self._busy()
            now_s = runtime.monotonic()
            for job in jobs:
                job.arrived_s = now_s
                self._without_slot.add(job)

    def submit_expected(self, jobs: Collection[Job]) -> None:
        """Start chains that were passed to `expect`, unless they were cancelled."""
        with self._lock:
            now_s = runtime.monotonic()
            for job in jobs:
                job.receiving_s = now_s - job.arrived_s
                self._without_slot.remove(job)
            self.submit(*[job for job in jobs if job.calls[0].key not in job.dropped or _is_batch(job)])

    def cancel(self, run: RunId, keys: Iterable[int]) -> None:
        """Cancel calls of a run. Calls that have not started are skipped, and async calls are cancelled.

        A sync call may continue. Its result is discarded, and another thread uses its slot. The calls and runs that
        the functions have started are cancelled too.
        """
        cancelled = frozenset(keys)
        with self._lock:
            for job in self._jobs_of(run):
                if own := cancelled.intersection(_keys_of(job)):
                    self._cancel(job, own)
            self._start_admitted()

    def cancel_jobs(self, matches: Callable[[Job], bool]) -> None:
        """Cancel all calls of the jobs for which the function returns True."""
        with self._lock:
            for job in self._all_jobs():
                if matches(job):
                    self._cancel(job, _keys_of(job))
            self._start_admitted()

    def _cancel(self, job: Job, keys: Iterable[int]) -> None:
        job.dropped = job.dropped.union(keys)
        # A task that has not started checks this itself. If it were cancelled now, its code would never run, and the
        # job would never finish.
        if (running := job.current) is not None and running[0].key in job.dropped:
            self._lock.send(partial(cancel_started, job.run, running[0].step, running[0].attempt))
            self._lock.send(job.printed.cancel)
            if job.task is not None:
                self._lock.send(job.task.cancel)
            else:
                job.work.free_slots()
                if self.caller.interrupts:
                    interrupting = partial(self._interrupt, attempt_of(job.run, running[0]))
                    self._lock.send(partial(self._loop.call_soon_threadsafe, interrupting))
                    if job in self.admission.held:
                        self._lock.send(lambda: self._loop.call_later(_STOPPING_S, self._free_amounts, job))
                else:
                    self.admission.free(job)  # As with its slot: nothing can stop the function.
        elif job.dropped:
            self.admission.free(job)

    def _interrupt(self, call: tuple[RunId, int, int], tries: int = 10) -> None:
        """Interrupt a call, or try again later if it cannot be interrupted at the moment."""
        if not interrupt(call) and tries:
            self._loop.call_later(_INTERRUPT_AGAIN_S, self._interrupt, call, tries - 1)

    async def ended_calls(self, run: RunId, keys: frozenset[int]) -> None:
        """Wait until none of these calls is running, nor a cancelled call that it may have started in this process."""
        await self._own_calls_ended(run, keys)
        # In the user's process, nothing could stop such a call, and it may belong to any other cluster.
        while not program.is_here and _runs_cancelled_inner_call():  # noqa: ASYNC110
            await asyncio.sleep(_INNER_CALLS_S)

    async def _own_calls_ended(self, run: RunId, keys: frozenset[int]) -> None:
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

    def oldest_steps(self) -> tuple[StepOnNode, ...]:
        """Return the steps that have been running longest, the oldest first."""
        started = [(since_s, job.position, job) for job in self._started_jobs() if (since_s := job.since_s) is not None]
        now_s, found = runtime.monotonic(), []
        for since_s, position, job in heapq.nsmallest(MOST_NAMED_STEPS, started, key=itemgetter(0)):
            calls = job.calls
            if position == len(calls):  # Its thread has continued in the meantime.
                continue
            if type(calls) is BatchCalls:  # Creating its Call would load the arguments.
                name, function = calls.steps[position], calls.function
            else:
                name, function = calls[position].step, calls[position].function
            found.append(StepOnNode(job.run, name, function, max(0, int(now_s - since_s))))
        return tuple(found)

    def stop(self) -> None:
        """Start no more calls, cancel async calls, and end the threads. Running sync calls continue unobserved."""
        with self._lock:
            if self._stopped:
                return
            self._stopped = True
            uninstall(self)
            self._lock.send(self.node_values.close)
            for job in self._all_jobs():
                job.dropped = frozenset(_keys_of(job))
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
        if call.amounts and not job.dropped and not self.admission.admit(job):
            self._without_slot.add(job)
            return
        found = self.find(call.function)
        if found is not None and found[1]:
            self._jobs.pop(job, None)  # The job is in `_jobs` if its chain began with a sync function.
            # The function of a batch may have been replaced by an async one.
            for each in [_with_calls(job, (call,)) for call in job.calls] if _is_batch(job) else (job,):
                self._without_slot.add(each)
                self._lock.send(partial(self._start_task, each))
        elif self._used < self._slots and not self._dispatcher.is_brief(call.function):
            self._start(job)
        else:
            self._waiting.append(job)

    def _free_amounts(self, job: Job) -> None:
        with self._lock:
            self.admission.free(job)
            self._start_admitted()

    def _start_admitted(self) -> None:
        """Go on with the jobs that have waited for amounts."""
        if self.admission.waiting and not self._stopped:
            for job in self.admission.next_admitted():
                self._without_slot.remove(job)
                self._schedule(job)
            self.start_waiting()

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

    def running_outputs(self) -> list[Printed]:
        """Return the outputs of the calls that are running. Can be called on any thread."""
        return [job.printed for job in self._started_jobs() if job.since_s is not None]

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
        is_async = False
        if type(calls := job.calls) is BatchCalls:
            function, is_async = self.find(calls.function) or (None, False)
            if not is_async:
                job.printed.place = self.node_values, calls.keys[0], 0
                make_batch(job, calls, function, self.caller, self.journal, self._make_call, self._put)
                with self._lock:
                    self._take_done(job, calls)
        else:
            while job.position < len(calls):
                call = calls[job.position]
                function, is_async = self.find(call.function) or (None, False)
                if is_async or not self._make_call(job, call, function):
                    break
        job.meter = None
        if not is_async:
            self._jobs.pop(job, None)
            if job in self.admission.held:
                self._free_amounts(job)
        return is_async

    def _make_call(self, job: Job, call: Call, function: Function | None) -> bool:
        """Make one call. Return whether its chain continues."""
        meter, printed = job.meter, job.printed
        assert meter is not None
        if self._memory.is_tight:
            self._memory.wait(partial(self._can_yield, job, call))
        if (began_s := self._begin(job, call)) is None:
            return False
        if began_s >= meter.due_s:
            meter.read(began_s, alone=self._used == 1, only_large=job.position > 0 and _is_batch(job))
        printed.stopwatch.due_s = began_s + MEASURED_S
        printed.place = self.node_values, call.key, call.submitted
        # Not in a variable: an exception refers to this frame, and would keep itself and all arguments alive.
        return self._put(job, self.caller.call(job, call, function, began_s, printed))

    def _take_done(self, job: Job, calls: BatchCalls) -> None:
        """Store the plain results of a batch for the next report. The caller has the lock."""
        if (done := calls.take_done(job.arrived_s)) is not None:
            self._dispatcher.has_run(calls.function, done.total_s / len(done.values), len(done.values))
            self._outbox.append((job, done, float(done.now_s)))

    def _split(self, job: Job, calls: BatchCalls) -> None:
        """Hand the calls of a batch that have not begun back to the entry node, which knows where slots are free."""
        if keys := calls.take_rest():
            outcome = BatchHandedBack(spans_of(keys), job.number, has_begun=calls.began_s < math.inf)
            self._outbox.append((job, outcome, runtime.monotonic()))

    def report_waiting(self, job: Job, *, waiting: bool) -> None:
        """Report that the function releases its slot while it waits for other steps, or that it resumes."""
        call, self._shared_s = job.calls[job.position], runtime.monotonic()
        self._outbox.append((job, CallWaiting(call.key, call.attempt, waiting), self._shared_s))
        if (hold := self.admission.held.get(job)) is not None:
            hold.stock.set_waiting(hold, is_waiting=waiting)
            self._start_admitted()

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

    def report_running(self) -> bool:
        """Report the calls that have started since the last report, and the output of those that are running.

        Returns:
            Whether there are jobs, and all of them are long calls or batches that advance. They need fewer reports.
        """
        now_s = runtime.monotonic()
        has_news = now_s >= self._news_due_s
        if has_news:
            self._news_due_s = now_s + _NEWS_S
            self._memory.check()
            for job in self.admission.waiting:  # Otherwise, the entry node would let its timeout expire.
                self._outbox.append((job, CallReported(job.calls[0].key, job.calls[0].attempt, "", None), now_s))
        long_calls = 0
        jobs, advancing = self._started_jobs(), 0
        if self.probed is not None:
            self.probed.answer(jobs)
        for job in jobs:
            running = job.current
            if type(calls := job.calls) is BatchCalls:
                is_slow = running is not None and now_s - running[1] >= _SLOW_IN_BATCH_S
                if is_slow or now_s - calls.began_s >= _LONG_BATCH_S:
                    self._take_done(job, calls)
                    if not calls.batch.stays_whole:
                        self._split(job, calls)
                if not is_slow:
                    advancing += 1
                    continue
                self._dispatcher.takes_long(calls.function)
            if running is None:
                continue
            if now_s - running[1] >= _LONG_CALL_S and not self._waiting:  # Jobs that wait may be handed back.
                long_calls += 1
            if not job.told:
                job.told = True
                self._outbox.append((job, _started(job, *running), now_s))
            elif has_news:
                news = job.printed.news()
                # If the job has continued in the meantime, it can be the output of the next call.
                if news is not None and job.current == running:
                    self._outbox.append((job, CallReported(running[0].key, running[0].attempt, *news), now_s))
        self._flush()
        self._idle_ticks = self._idle_ticks + 1 if self.ended == self._ended_before and not advancing else 0
        self._ended_before = self.ended
        if self._idle_ticks >= _IDLE_TICKS and self._waiting and self._is_blocked(jobs, now_s):
            # A step waits behind one that takes a little longer on purpose.
            usual_s = [
                self._typical_s.get(found[0].function, 0.0) for job in tuple(self._jobs) if (found := job.current)
            ]
            if not self._idle_ticks * TICK_S / 2 < min(usual_s, default=0.0) < ONE_AHEAD_S:
                # Only to the entry nodes of which other calls are running.
                busy = {job.origin for job in self._started_jobs() if job.since_s is not None}
                self._hand_back(lambda job: job.origin in busy)
                self._flush()
        return 0 < advancing + long_calls == len(jobs)

    def _is_blocked(self, jobs: Iterable[Job], now_s: float) -> bool:
        """Whether no slot is free, or about to be. The steps behind an instant one are here for their large inputs."""
        running = [found for job in jobs if (found := job.current)]
        ends_soon = any(call.is_instant and now_s - began_s < _LONG_CALL_S for call, began_s in running)
        return self._used >= self._slots and not ends_soon

    # --- calls ---

    def _begin(self, job: Job, call: Call) -> float | None:
        """Note that a call begins. Return the time, or None if the call was cancelled."""
        # In this order, because `cancel` does the opposite: it marks the call and then looks whether it is running.
        job.since_s = began_s = runtime.monotonic()
        if call.key in job.dropped:
            job.since_s = None
            return None
        if self.journal is not None:
            self.journal.begin(tag_of(job.run), call.key, call.attempt, began_s)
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
            elif job in self.admission.held:
                self._free_amounts(job)
            self.report_ended()

    async def _await_calls(self, job: Job, printed: Printed) -> bool:
        """Execute the async calls of a chain up to the next sync call. Return whether the chain has ended."""
        job.printed = printed
        while job.position < len(job.calls):
            call = job.calls[job.position]
            function, is_coroutine = self.find(call.function) or (None, False)
            if function is None or not is_coroutine:
                return call.key in job.dropped
            if self._memory.is_tight:
                await self._memory.wait_async(partial(self._can_yield, job, call))
            if (began_s := self._begin(job, call)) is None:
                break
            enter_step(job.run, call.step, call.attempt, self._node, printed)
            printed.stopwatch.due_s = began_s + MEASURED_S
            printed.stopwatch.takes_turns = call.caching is not None  # It awaits the lookup.
            printed.place = self.node_values, call.key, call.submitted
            try:
                # Not in a variable, as in `make_calls`.
                if not self._put(job, await self.caller.call_async(job, call, function, began_s, printed)):
                    break
            except asyncio.CancelledError:
                end_step((job.run, call.step, call.attempt))
                job.since_s = None
                break
        return True

    def _can_yield(self, job: Job, call: Call) -> bool:
        """Whether a call has no inputs, and can wait for running calls, which may free memory."""
        return not call.refers and call.key not in job.dropped and self.under_way > 0

    def _was_alone(self, since_s: float) -> bool:
        """Whether only one slot has been in use since this time."""
        return self._used == 1 and self._shared_s <= since_s

    def _put(self, job: Job, outcome: CallReturned | CallFailed) -> bool:
        """Store an outcome for the next report. Return whether the chain continues."""
        # On threads, the processor time of the first call shows whether batches take turns for the GIL.
        is_measured = not job.position and outcome.usage is not None and not job.pack
        if job.since_s is not None and runtime.monotonic() - job.since_s >= MEASURED_S:
            add_overhead(job, outcome, job.since_s, alone=self._was_alone(job.since_s))
        if job.receiving_s:
            add_receiving(job, outcome)
        if holding:
            attempt = job.run, job.calls[job.position].step, outcome.attempt
            if outcome.usage is not None and job.since_s is not None:
                outcome.usage.set_ups = set_ups_of(attempt, job.since_s + outcome.usage.overhead.before_s)
            end_step(attempt)
        if not is_measured and type(job.calls) is BatchCalls and self._put_small(job, job.calls, outcome):
            return True
        if outcome.ran_s is not None:
            function = job.calls[job.position].function
            self._typical_s[function] = outcome.ran_s
            self._dispatcher.has_run(function, outcome.ran_s)
        if self.journal is not None and job.pack:
            self.journal.ended(job.run, outcome)
        job.told = False
        job.since_s = None
        self._outbox.append((job, outcome, runtime.monotonic()))
        if type(outcome) is CallFailed:
            # A batch of joblib must stay whole, and its loop ends with the failure.
            if outcome.retry_after_s and not (type(job.calls) is BatchCalls and job.calls.batch.stays_whole):
                self._pause(job)
            if type(job.calls) is BatchCalls and job.calls.batch.ends_at_failure:
                self._split(job, job.calls)
        job.position += 1
        return type(outcome) is CallReturned and outcome.key not in job.dropped

    def _pause(self, failed: Job) -> None:
        """Hand back the calls like this one that have not begun, as the entry node may let them wait for a service."""
        function = failed.function

        with self._lock:
            for job in tuple(self._jobs):
                calls = job.calls
                if job.run == failed.run and type(calls) is BatchCalls and calls.function == function:
                    self._split(job, calls)
            self._hand_back(lambda job: job.run == failed.run and job.function == function)
            self.report_ended()

    def _put_small(self, job: Job, calls: BatchCalls, outcome: CallReturned | CallFailed) -> bool:
        """Report a plain success together with the others of its batch. Return False if it is none."""
        if type(outcome) is not CallReturned or outcome.printed or outcome.value is None or job.since_s is None:
            return False
        if (outcome.usage is not None and outcome.usage.set_ups) or self.caller.shares_values:
            return False
        if outcome.usage is not None and (outcome.usage.memory_bytes or 0) >= LARGE_BYTES:
            return False
        if outcome.weight_bytes > LEAST_ROOM_BYTES:
            return False
        if (small := small_result_in(outcome.value, may_repack=outcome.lookup is None)) is ...:
            return False
        job.values.pop(calls.steps[job.position], None)
        if outcome.lookup is not None:
            calls.of_cache[outcome.key] = outcome
            if self.journal is not None and job.pack:
                self.journal.ended(job.run, outcome)
        elif self.journal is not None:
            self.journal.returned(tag_of(job.run), outcome.key, outcome.ran_s, small)
        if (usage := outcome.usage) is not None and (usage.overhead.total_s or usage.receiving_s):
            calls.usage[outcome.key] = Usage(overhead=usage.overhead, receiving_s=usage.receiving_s)
        began_s, job.since_s, job.told = job.since_s, None, False
        calls.done.extend((outcome.key, began_s, began_s + outcome.ran_s, small))
        return True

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
            if type(outcome) is BatchReturned:
                # The entry node ignores those that were cancelled.
                self.ended += len(outcome.values)
                self.late += len(job.dropped.intersection(outcome.keys)) if job.dropped else 0
                found.setdefault((job.run, job.report), []).append(replace(outcome, now_s=ClockTime(now_s)))
                continue
            if type(outcome) in _ENDS:
                self.ended += 1
                if outcome.key in job.dropped:
                    self.late += 1
                elif now_s > since_s:  # The worker thread may have read the clock after this one.
                    force_setattr(outcome, "idle_s", now_s - since_s)  # It has not been sent yet.
            if outcome.key not in job.dropped or type(outcome) is BatchHandedBack:
                found.setdefault((job.run, job.report), []).append(outcome)
        if self._cache is not None:
            self._cache.send_kept(self._lock)  # Before the outcomes, so that the next run finds their results.
        for (run, report), outcomes in found.items():
            (report or self._report)(run, outcomes)

    def _hand_back(self, matches: Callable[[Job], bool]) -> None:
        """Return the waiting jobs for which the function returns True to the entry nodes that sent them."""
        kept: list[Job] = []
        while (job := self._next_waiting()) is not None:
            if job.position or job.origin is None or not matches(job):
                kept.append(job)
                continue
            if type(job.calls) is BatchCalls:
                self._split(job, job.calls)
            else:
                first = job.calls[0]
                self.admission.free(job)
                self._outbox.append((job, CallHandedBack(first.key, first.attempt, job.number), runtime.monotonic()))
        self._waiting.extend(kept)
        self._start_admitted()


def _is_batch(job: Job) -> bool:
    return type(job.calls) is BatchCalls


def _keys_of(job: Job) -> Sequence[int]:
    return job.calls.keys if type(job.calls) is BatchCalls else [call.key for call in job.calls]


def _with_calls(job: Job, calls: Sequence[Call]) -> Job:
    """Return a job for some calls of a batch that have not begun."""
    return replace(job, calls=calls, position=0, since_s=None, told=False, meter=None, handed=None, ahead=None)


def _started(job: Job, call: Call, at_s: float) -> CallStarted:
    return CallStarted(call.key, call.attempt, at_s - job.arrived_s)
