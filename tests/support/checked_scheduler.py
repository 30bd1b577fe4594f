"""Makes every RunScheduler of this process check its invariants after each event.

Violations are collected instead of raised, because the owner of a scheduler would report an exception as that of a run.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import wraps
from typing import Any

from mpreg_lab.workflow.scheduling import scheduler as module
from mpreg_lab.workflow.scheduling.scheduler import RunScheduler
from tests.support.invariants import run_violations, violations

_SMALL = 40
"""Runs with at most this number of rows are checked after each event."""
_ROWS_PER_EVENT = 2
"""Larger runs are checked at their start and end, and in between so rarely that an event pays for this many rows."""
_LARGEST = 100_000
"""Larger loops are tested for what they cost, and a check reads every row."""

_found: list[str] = []


def take_violations() -> list[str]:
    """Return the first violation of each scheduler that had one since the last call."""
    return [_found.pop(0) for _ in range(len(_found))]


class Checker:
    """Stands between a scheduler and its placer to count slots, and keeps what a check compares with."""

    names: Any
    rows: Any

    def __init__(self, placer: Any) -> None:
        self.slots: dict[tuple[str, str], int] = {}
        self._placer = placer
        self.has_started = False
        self._events = 0
        self._status: list[Any] = []
        self._version = 0
        self._over = False

    def __getattr__(self, name: str) -> Any:
        return getattr(self._placer, name)

    def began(self, node: str, step: Any, *more: Any) -> None:
        self._count((node, step.name), 1)
        self._placer.began(node, step, *more)

    def ended(self, node: str, step: Any, *more: Any) -> None:
        self._count((node, step.name), -1)
        self._placer.ended(node, step, *more)

    def began_many(self, node: str, step: Any, keys: Any) -> None:
        self._count_many(node, keys, 1)
        self._placer.began_many(node, step, keys)

    def ended_many(self, node: str, step: Any, keys: Any, total_s: float) -> None:
        self._count_many(node, keys, -1)
        self._placer.ended_many(node, step, keys, total_s)

    def _count_many(self, node: str, keys: Any, change: int) -> None:
        if len(self.rows) > _LARGEST:
            return  # No check reads these slots, and they would be a part of the memory that tests measure.
        for key in keys:
            self._count((node, self.names[key]), change)

    def _count(self, slot: tuple[str, str], change: int) -> None:
        if count := self.slots.pop(slot, 0) + change:
            self.slots[slot] = count

    def after_event(self, scheduler: RunScheduler, event: object) -> None:
        self._events += 1
        rows = len(scheduler.rows)
        if rows > _LARGEST:
            return
        if rows <= _SMALL or rows <= self._events * _ROWS_PER_EVENT or event == "start" or scheduler.done:
            self._events = 0
            self._report([*violations(scheduler, self.slots), *self._unlogged(scheduler)], event)

    def after_call(self, scheduler: RunScheduler, event: object) -> None:
        if not self._over:
            self._report([*run_violations(scheduler)], event)
            # After the end, the owner of a scheduler takes its values and errors.
            self._over = self._over or scheduler.done

    def _report(self, broken: list[str], event: object) -> None:
        if broken and not self._over:
            self._over = True
            _found.append(f"the scheduler violates an invariant: {'; '.join(broken[:3])}. After {event!r:.300}")

    def _unlogged(self, scheduler: RunScheduler) -> list[str]:
        """Describe the rows whose new status a client with a copy of the record would never receive."""
        record = scheduler.record
        before, logged = self._status, record.changed_steps(self._version)
        self._status, self._version = record.table.status.copy(), record.version
        for key in scheduler._newly_ready:  # They are logged when they are placed, before the call returns.
            if key < len(before):
                self._status[key] = before[key]
        changed = (key for key, (old, new) in enumerate(zip(before, self._status, strict=False)) if old is not new)
        return [f"the change of row {key} is not in the log" for key in changed if key not in logged]


def install() -> None:
    """Check all schedulers that are created from now on. Further calls have no effect."""
    if hasattr(RunScheduler.start, "__wrapped__"):
        return
    init, start, handle = RunScheduler.__init__, RunScheduler.start, RunScheduler.handle

    @wraps(init)
    def checked_init(self: Any, plan: Any, placer: Any, *args: Any, batcher: Any = None, **kwargs: Any) -> None:
        checker = Checker(placer)
        init(self, plan, checker, *args, batcher=batcher and checker, **kwargs)
        checker.names = self.record.table.names
        checker.rows = self.rows

    @wraps(start)
    def checked_start(self: Any, *args: Any, **kwargs: Any) -> Any:
        todo = start(self, *args, **kwargs)
        self._placer.has_started = True
        self._placer.after_event(self, "start")
        self._placer.after_call(self, "start")
        return todo

    @wraps(handle)
    def checked_handle(self: Any, *events: Any) -> Any:
        todo = handle(self, *events)
        if type(self._placer) is Checker and self._placer.has_started:
            self._placer.after_event(self, events[-1:])  # The steps that have become ready were placed since.
            self._placer.after_call(self, events[-1:])
        return todo

    def checked(handler: Callable[[Any, Any], None]) -> Callable[[Any, Any], None]:
        def handle_event(self: Any, event: Any) -> None:
            handler(self, event)
            if type(self._placer) is Checker and self._placer.has_started:
                self._placer.after_event(self, event)

        return handle_event

    RunScheduler.__init__ = checked_init
    RunScheduler.start, RunScheduler.handle = checked_start, checked_handle
    module._HANDLE.update({kind: checked(handler) for kind, handler in module._HANDLE.items()})
