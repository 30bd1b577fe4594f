"""Driver, which connects the RunScheduler of a run with an event loop. All engines use it."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, nullcontext

import msgspec

from mpreg_lab.errors import MpregError
from mpreg_lab.types import ClockTime, NodeName
from mpreg_lab.workflow.record import FaultNote
from mpreg_lab.workflow.scheduling.events import Abort, Cancel, Event, Execute, Tick
from mpreg_lab.workflow.scheduling.scheduler import RunScheduler

LIVE_S = 0.02
"""Seconds between reports of an active run: short enough for live views, long enough to batch short steps."""
CALL_LIVE_S = 0.5
"""The same for a single call. Its client has no view, and a report makes it build a run, which doubles the cost."""


_UNLOCKED = nullcontext()


class Driver:
    """Passes events and timers to a RunScheduler, and its instructions to callbacks.

    It has no task of its own: its owner calls `feed` for each event.

    Args:
        scheduler: The scheduler of the run.
        execute: Carries out instructions. It must not call `feed` before it returns.
        publish: Called when the record has changed. It must empty `RunScheduler.ended`.
        ended: Called once, after the last `publish`.
        waits: Called when steps wait for a free slot. The owner then passes a Freed event when a slot may be free.
        lock: Held by the caller of each method, if there are several threads. The timers of the driver acquire it.
        on_loop: Calls a function on the event loop, if the driver is used on other threads too.
        live: Whether to call `publish` regularly, not only when the run ends.
        is_call: Whether the run is a single call, which is published less often.
        began_s: When the run began, on the clock of the loop. None: now.
        loop: The event loop for timers. None: the running one.
    """

    def __init__(
        self,
        scheduler: RunScheduler,
        *,
        execute: Callable[[list[Execute | Abort]], None],
        publish: Callable[[], None],
        ended: Callable[[], None],
        waits: Callable[[], object] = lambda: None,
        lock: AbstractContextManager[None] = _UNLOCKED,
        on_loop: Callable[[Callable[[], object]], object] = lambda function: function(),
        live: bool = True,
        is_call: bool = False,
        began_s: float | None = None,
        loop: asyncio.AbstractEventLoop | None = None,
    ) -> None:
        self.scheduler = scheduler
        self.cause: MpregError | None = None
        """The reason why the whole run was cancelled. None if it was not."""
        self._execute = execute
        self._publish = publish
        self._ended = ended
        self._waits = waits
        self._lock = lock
        self._on_loop = on_loop
        self._live = live
        self._live_s = CALL_LIVE_S if is_call else LIVE_S
        self._loop = loop or asyncio.get_running_loop()
        self._clock = self._loop.time
        self._origin_s = self._clock() if began_s is None else began_s
        self.began_s = ClockTime(self._origin_s if self._clock == self._loop.time else self._loop.time())
        """When the run began, on the clock of the loop."""
        self._over = False
        self._published = 0
        self._reporting = False
        self._due_s: float | None = None  # when the alarm is set
        self._report: asyncio.TimerHandle | None = None
        self._alarm: asyncio.TimerHandle | None = None
        self._limit: asyncio.TimerHandle | None = None

    @property
    def now_s(self) -> float:
        """Seconds since the run began."""
        return self._clock() - self._origin_s

    def start(self) -> None:
        self._carry_out(self.scheduler.start(self.now_s))

    def start_late(self, node: NodeName | None, sent_s: float) -> None:
        """See `RunScheduler.start_late`."""
        self._carry_out(self.scheduler.start_late(node, self.now_s if node is None else sent_s))

    def feed(self, events: Sequence[Event]) -> None:
        if not self._over:
            self._carry_out(self.scheduler.handle(*events))
        else:
            self.scheduler.handle(*events)  # The scheduler counts late outcomes.

    def cancel(self, cause: MpregError) -> None:
        """Cancel the run. Results of steps that have ended are kept."""
        if not self._over:
            self.cause = cause
            self.feed([Cancel(self.now_s)])

    def abandon(self) -> None:
        """Stop the timers, and carry out no more instructions. Unlike `cancel`, it calls none of the callbacks."""
        self._over = True
        self._execute = self._publish = self._ended = self._waits = _ignore
        self._on_loop(self._cancel_timers)

    def note(self, fault: FaultNote) -> None:
        """Record a fault, whose time is on the clock of the loop, and publish it immediately.

        There is no delay as for other changes, because the node that reports the fault may be about to end.
        """
        if not self._over:
            self.scheduler.note(msgspec.structs.replace(fault, now_s=ClockTime(fault.now_s) - self.began_s))
            self._publish_changes()

    def limit(self, timeout_s: float, cause: Callable[[], MpregError]) -> None:
        """Cancel the run with this cause when the timeout expires."""

        def expire() -> None:
            with self._lock:
                self.cancel(cause())

        def start() -> None:
            if not self._over:
                self._limit = self._loop.call_at(float(self.began_s + timeout_s), expire)

        self._on_loop(start)

    def _carry_out(self, todo: list[Execute | Abort]) -> None:
        if todo:
            self._execute(todo)
        if self.scheduler.done:
            self._finish()
            return
        if self.scheduler.ended:  # Futures wait for single steps.
            self._published = self.scheduler.record.version
            self._publish()
        if self.scheduler.demands:
            self._waits()
        if self._live and not self._reporting:
            self._reporting = True
            self._on_loop(self._report_later)
        if self.scheduler.due_s != self._due_s:
            self._due_s = self.scheduler.due_s
            self._on_loop(self._set_alarm)

    def _report_later(self) -> None:
        if not self._over:
            self._report = self._loop.call_later(self._live_s, self._report_now)

    def _report_now(self) -> None:
        with self._lock:
            self._reporting = False
            self._publish_changes()

    def _publish_changes(self) -> None:
        version = self.scheduler.record.version
        if version != self._published:
            self._published = version
            self._publish()

    def _set_alarm(self) -> None:
        if self._alarm is not None:
            self._alarm.cancel()
            self._alarm = None
        if self._due_s is not None and not self._over:
            self._alarm = self._loop.call_at(float(self.began_s + self._due_s), self._tick, self._due_s)

    def _tick(self, due_s: float) -> None:
        # The event loop may call this slightly early, but the scheduler expects the time that it requested.
        with self._lock:
            self._alarm = self._due_s = None
            self.feed([Tick(max(self.now_s, due_s))])

    def _finish(self) -> None:
        if self._over:
            return
        self._over = True
        if self._report is not None or self._alarm is not None or self._limit is not None:
            self._on_loop(self._cancel_timers)
        self._publish()
        ended = self._ended
        # The callbacks refer to the owner of the driver. Break this cycle, so that results are freed with the owner.
        self._execute = self._publish = self._ended = self._waits = _ignore
        ended()

    def _cancel_timers(self) -> None:
        for timer in (self._report, self._alarm, self._limit):
            if timer is not None:
                timer.cancel()


def _ignore(*_: object) -> None:
    """Ignore calls after the end of the run."""
