"""Decides which worker thread makes which calls.

For a very short step, switching threads and reporting the outcome take longer than the step itself. One thread
therefore makes these brief calls for all nodes that share a lock, and reports their outcomes together. Each longer call
has a thread of its own. If a call takes longer than expected, waits for other steps or is cancelled, another thread
continues with the calls behind it.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from mpreg_lab import runtime
from mpreg_lab.engine.calling.usage import Meter
from mpreg_lab.engine.calling.workers import WorkerThreads
from mpreg_lab.engine.output import Printed
from mpreg_lab.node.state_lock import StateLock
from mpreg_lab.step_context import leave_step, lend_while_waiting
from mpreg_lab.types import FunctionName

from .jobs import Job, Slots

BRIEF_S = 0.0002
"""Calls that take less time are brief."""
_OFTEN = 0.2
"""If a larger share of the calls of a function takes longer, each of its calls gets a thread."""
TICK_S = 0.02
"""The interval between reports of running calls."""
_CALM_TICK_S = 0.08
"""The interval between reports while only batches and long calls run. Each tick takes the GIL from them.

At TICK_S, a loop of brief NumPy calls takes a sixth longer: whenever it releases the GIL, it wakes the waiting thread.
"""
_TOGETHER_S = 0.001
"""After this time, a thread reports the outcomes of its calls."""
_SENT_TOGETHER_S = 0.004
"""The same for outcomes that are sent to another process. A message and its reply cost as much as ten brief calls."""
_LAST_TICKS = 25
"""The number of reports after the last call. Starting them again from a thread takes longer than many calls."""


class Dispatcher:
    """Gives the jobs of nodes that share a lock to worker threads. The caller of each method holds the lock.

    Attributes:
        lock: The lock of the nodes.
        workers: The threads. Other nodes can use them too.
    """

    def __init__(self, workers: WorkerThreads, lock: StateLock) -> None:
        self.lock, self.workers = lock, workers
        self.brief: ThreadWork | None = None
        """The brief jobs. None: there are none."""
        self._long: dict[FunctionName, float] = {}
        """The share of the recent calls of each function that were not brief."""
        self._busy: dict[Slots, int] = {}
        """The nodes with jobs, and for how many ticks they are still observed."""
        self._ticking = False
        self._local = runtime.local()

    @property
    def meter(self) -> Meter:
        """Measures the calls of the current thread."""
        meter: Meter | None = getattr(self._local, "meter", None)
        if meter is None:
            meter = self._local.meter = Meter()
        return meter

    def is_brief(self, function: FunctionName) -> bool:
        """Whether a call will probably take less than a message, or than starting it on another thread.

        Can be called without the lock.
        """
        # A single call can be delayed by other programs or by garbage collection.
        return self._long.get(function, 1.0) < _OFTEN

    def has_run(self, function: FunctionName, ran_s: float, count: int = 1) -> None:
        """Record how long a call took, or several on average. Can be called without the lock."""
        is_long = ran_s >= BRIEF_S
        share = self._long.get(function, is_long)
        if share or is_long:
            kept = 0.9**count
            self._long[function] = kept * share + (1 - kept) * is_long
        elif function not in self._long:
            self._long[function] = 0.0

    def takes_long(self, function: FunctionName) -> None:
        """Record that a call takes longer than expected. Others of its function probably do, too."""
        self._long[function] = 1.0

    def start(self, executor: Slots, job: Job) -> None:
        """Execute a job on a thread of its own, which uses a slot of the node."""
        self.workers.put(ThreadWork(self, executor, job))

    def add_brief(self, executor: Slots) -> bool:
        """Execute the waiting brief jobs of a node. Return whether the caller must use a slot of the node for this."""
        if self.brief is None:
            self.brief = ThreadWork(self, executor)
            self.workers.put(self.brief)
        elif executor in self.brief.slots:
            return False
        else:
            self.brief.slots.append(executor)
        return True

    def observe(self, executor: Slots) -> None:
        """Report the running calls of a node regularly, until it has had no jobs for some time."""
        # The loop starts them again at no cost. Otherwise, many nodes would take processors from the next run.
        self._busy[executor] = 1 if self.lock.on_loop else _LAST_TICKS
        if not self._ticking:
            self._ticking = True
            self.lock.send(self._tick_later)

    def forget(self, executor: Slots) -> None:
        """Stop observing a node, because it was stopped."""
        self._busy.pop(executor, None)
        self.brief = None  # This work may never start, because the threads end when the last node stops.

    def _tick_later(self, delay_s: float = TICK_S) -> None:
        self.lock.loop.call_later(delay_s, self._tick)

    def _tick(self) -> None:
        with self.lock:
            if self.brief is not None:
                self.brief.check_duration()
            calm = []
            for executor, left in list(self._busy.items()):
                is_calm = executor.report_running()
                if executor.unfinished:
                    calm.append(is_calm)
                    continue
                if left:
                    self._busy[executor] = left - 1
                else:
                    del self._busy[executor]
            self._ticking = bool(self._busy)
            if self._ticking:
                self._tick_later(_CALM_TICK_S if calm and all(calm) else TICK_S)


class ThreadWork:
    """Jobs that a thread executes one after the other. Implements Task.

    Attributes:
        slots: The nodes that have given a slot to the thread. It executes the jobs that wait there.
        job: The current job.
    """

    def __init__(self, dispatcher: Dispatcher, executor: Slots, job: Job | None = None) -> None:
        self.slots = [executor]
        self.job = job
        self._dispatcher = dispatcher
        self._began_s = float("inf")
        self._turn = runtime.Lock()
        """Held while the current job or the slots change."""
        self._position = 0
        """The first of the slots whose node may have waiting jobs."""
        self._used: list[Slots] = []
        """The nodes with outcomes that have not been reported."""

    def execute(self, printed: Printed) -> Callable[[], object]:
        """Execute jobs for milliseconds, or a single one that takes longer. Return the function that reports them."""
        meter = self._dispatcher.meter
        lend_while_waiting(self._lend_slots)
        self._began_s = runtime.monotonic()
        job = self.job or self._next()
        end_s = self._began_s + (_SENT_TOGETHER_S if job is not None and job.pack else _TOGETHER_S)
        while job is not None:
            job.printed, job.meter, job.work = printed, meter, self
            executor = job.executor
            if not self._used or self._used[-1] is not executor:
                self._used.append(executor)
            if executor.make_calls(job):
                with self._dispatcher.lock:
                    executor.submit(job)
            job = self._next() if runtime.monotonic() < end_s else None
        with self._turn:
            self.job = None
        leave_step()
        lend_while_waiting(None)  # Otherwise, an idle thread would keep a killed node with all its results.
        return self._report

    def _next(self) -> Job | None:
        """Begin with the next waiting job. Report the earlier ones first if it will probably take longer."""
        # The caller still refers to the last job: freeing it can run code of users, which must not happen here.
        with self._turn:
            job = self.job = self._take()
        if job is not None and not self._dispatcher.is_brief(job.function):
            with self._dispatcher.lock:
                self._report_outcomes()
                self.free_slots(job.executor)
        return job

    def _take(self) -> Job | None:
        while self._position < len(self.slots):
            job = self.slots[self._position].take_waiting()
            if job is not None:
                return job
            self._position += 1
        return None

    def free_slots(self, kept: Slots | None = None) -> None:
        """Let other threads use the slots, except for one of this node. The caller has the lock."""
        if self._dispatcher.brief is self:
            self._dispatcher.brief = None
        with self._turn:
            free, self.slots, self._position = self.slots, [], 0
            if kept in free:
                free.remove(kept)
                self.slots = [kept]
        for executor in free:
            executor.free_slot()
        if kept is not None:
            kept.start_waiting()

    def check_duration(self) -> None:
        """Let another thread continue if the current job takes longer than expected. The caller has the lock."""
        job, now_s = self.job, runtime.monotonic()
        if job is None or now_s - self._began_s < TICK_S:
            return
        if (running := job.current) is not None and now_s - running[1] >= TICK_S:
            self._dispatcher.takes_long(running[0].function)
        elif type(job.calls) is not tuple:
            return  # A batch of brief calls. Another thread would only compete for the GIL.
        self.free_slots(job.executor)

    def _lend_slots(self) -> Callable[[], None]:
        """Release the slots while the current call waits for other steps. Return a function that takes one back."""
        job = self.job
        assert job is not None
        with self._dispatcher.lock:
            job.executor.report_waiting(job, waiting=True)
            # Report first: the entry node sends more steps only when it knows that a slot is free.
            self._report_outcomes()
            self.free_slots()
        return partial(self._take_slot_back, job)

    def _take_slot_back(self, job: Job) -> None:
        with self._dispatcher.lock:
            job.executor.report_waiting(job, waiting=False)
            if job.calls[job.position].key not in job.dropped:
                job.executor.use_slot()
                with self._turn:
                    self.slots.append(job.executor)

    def _report(self) -> None:
        """Report the outcomes, and let other jobs use the slots."""
        with self._dispatcher.lock:
            self._report_outcomes()
            # Free the slots after the outcomes are processed, so that the dependent steps can use them.
            self._dispatcher.lock.at_end(self.free_slots)

    def _report_outcomes(self) -> None:
        # The current job may continue on the last of the nodes.
        used, self._used = self._used, self._used[-1:]
        for executor in used:
            executor.report_ended()
