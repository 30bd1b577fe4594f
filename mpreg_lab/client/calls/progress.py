"""Shows the progress of a wait for `map` or for futures, if it takes longer than a moment.

Only the main thread shows it: in a notebook as a widget, and in a terminal as a bar on standard error.
"""

from __future__ import annotations

import shutil
import sys
import weakref
from collections.abc import Callable, Iterable
from functools import partial
from typing import TYPE_CHECKING, Any, Literal

from mpreg_lab import runtime, terminal
from mpreg_lab.client.blocking import wait
from mpreg_lab.client.frontend import Waitable, frontend
from mpreg_lab.client.runs.stuck import NotedWait, StuckWatch, running_note
from mpreg_lab.client.view_guard import guard_of
from mpreg_lab.step_context import is_in_step
from mpreg_lab.support.loop_thread import on_node_loop
from mpreg_lab.support.timed_output import SETTING as SETTING
from mpreg_lab.support.timed_output import is_wanted as is_wanted
from mpreg_lab.view.summaries.progress import Counts, ProgressLine, progress_bar, progress_line
from mpreg_lab.workflow.loop_log import LoopLog
from mpreg_lab.workflow.record import StepStatus

from .call_runs import FuturesRun

if TYPE_CHECKING:
    from mpreg_lab.client.runs.rows import RowRun

MOMENT_S = 0.5
"""Shorter waits show nothing."""
EVERY_S = 0.2


class Progress:
    """The progress of the calls in some runs. It only reads counts, so its cost does not depend on their number.

    Args:
        name: Empty for the function of the calls.
        grows: Whether the number of calls is unknown while a run accepts more.
        is_shown: False: it only waits.

    Attributes:
        loop: The loop of `%%mpreg_parallel` that makes the calls, if there is one.
    """

    loop: LoopLog | None = None

    def __init__(self, name: str = "", *, grows: bool = False, is_shown: bool = True) -> None:
        self._name, self._grows = name, grows
        self._state: tuple[tuple[RowRun, ...], Counts] = (), Counts()
        """The runs in progress, and the counts of those that have ended."""
        self._lock = runtime.Lock()
        self._last: Callable[[], RowRun | None] = lambda: None
        self._place: Literal["notebook", "terminal", "nowhere"] | None = None if is_shown else "nowhere"
        self._began: tuple[float, int] | None = None
        """When the first wait began, and how many calls had ended by then."""
        self._drawn_s: float | None = None
        self._bar = ""
        self._created_s = self._ended_s = runtime.monotonic()
        self._stuck = StuckWatch()

    def add(self, run: RowRun) -> None:
        """Count the calls of a run too."""
        with self._lock:
            self._state = (*self._state[0], run), self._state[1]
        self._last = weakref.ref(run)
        run.at_end(partial(self._ended, run))

    def _ended(self, run: RowRun) -> None:
        with self._lock:
            self._ended_s = runtime.monotonic()
            runs, counts = self._state
            self._state = tuple(other for other in runs if other is not run), counts + _counts(run)

    @property
    def run(self) -> RowRun | None:
        """The first run in progress, or else the last one, if it still exists."""
        return next(iter(self._state[0]), None) or self._last()

    @property
    def is_idle(self) -> bool:
        """Whether all calls so far have ended."""
        return all(run.queue.is_idle for run in self._state[0])

    @property
    def name(self) -> str:
        """The name in the line."""
        functions = () if (run := self.run) is None else run.table.functions
        return self._name or (functions[0] if functions and functions[0] == functions[-1] else "calls")

    def line(self) -> ProgressLine:
        """Return the progress now. Can be called from any thread."""
        runs = self._state[0]
        counts, can_grow = self._summary()
        waited_s, ended_before = self._waited()
        stuck = next((run.record.link_down for run in runs if run.record.link_down), "") or self._stuck.text(runs)
        paused_s = max(map(_paused_s, runs), default=0.0)
        return progress_line(
            self.name, counts, waited_s, ended_before, can_grow=can_grow, stuck=stuck, paused_s=paused_s
        )

    def _waited(self) -> tuple[float, int]:
        """Return the time so far, and the number of calls that do not count for the rate."""
        began_s, ended_before = self._began or (runtime.monotonic(), 0)
        return max(0.0, (runtime.monotonic() if self._state[0] else self._ended_s) - began_s), ended_before

    def _summary(self) -> tuple[Counts, bool]:
        """Return the counts of all calls, and whether more may follow."""
        runs, counts = self._state
        can_grow = self._grows and any(run.queue.is_open for run in runs)
        return sum(map(_counts, runs), counts), can_grow

    def stack(self) -> str:
        """Return the call that has been running for the longest time, with its stack. Empty: none is running."""
        return running_note(self._state[0])

    def display(self) -> bool:
        """Add a line of its own to the current cell, although nothing waits. Return False where that is impossible."""
        if _place() != "notebook" or self.run is None:
            return False
        self._began = self._created_s, 0
        frontend().show_progress(self, is_shared=False)
        return True

    def cancel(self) -> None:
        """Cancel the calls that have not ended. Can be called from any thread."""
        for run in self._state[0]:
            if isinstance(run, FuturesRun):
                run.queue.drop(run.queue.unfinished.copy())
            else:
                run.cancel()

    def wait(self, work: Waitable, ended: runtime.Event, timeout_s: float | None) -> bool:
        """Same as `blocking.wait`. Shows the progress if a moment has passed since the first call."""
        with NotedWait(work, self._state[0]) as noted:
            return self._wait(noted, ended, timeout_s)

    def _wait(self, work: Waitable, ended: runtime.Event, timeout_s: float | None) -> bool:
        self._place = self._place or _place()
        if self._place == "terminal" and self.loop is not None and self.loop.has_own_bar:
            self._place = "nowhere"  # Both bars would be drawn on the same line.
        if self._place == "nowhere" or not self._state[0] or not _is_foreground():
            return wait(work, ended, timeout_s)
        now_s = runtime.monotonic()
        end_s = None if timeout_s is None else now_s + timeout_s
        if self._began is None:
            self._began = now_s, self._summary()[0].ended
        if (quiet_s := self._began[0] + MOMENT_S - now_s) > 0:
            if wait(work, ended, _left_s(end_s, quiet_s)):
                if not self._grows and self.is_idle:
                    self._began = None  # The next call has its own moment.
                return True
            if timeout_s is not None and timeout_s <= quiet_s:
                return False
        return (
            self._in_notebook(work, ended, end_s) if self._place == "notebook" else self._with_bar(work, ended, end_s)
        )

    def _is_due(self) -> bool:
        """Return True at most once per interval."""
        now_s = runtime.monotonic()
        if is_due := self._drawn_s is None or now_s - self._drawn_s >= EVERY_S:
            self._drawn_s = now_s
        return is_due

    def _in_notebook(self, work: Waitable, ended: runtime.Event, end_s: float | None) -> bool:
        frontend().show_progress(self)
        # `wait` does not let the kernel handle a click on Cancel as long as results arrive quickly.
        return (frontend().wait if self._is_due() else wait)(work, ended, _left_s(end_s))

    def _with_bar(self, work: Waitable, ended: runtime.Event, end_s: float | None) -> bool:
        """The bar is erased after each wait, because the program may print next."""
        try:
            while True:
                if self._is_due():
                    width = shutil.get_terminal_size().columns - 1
                    self._bar = guard_of(self).draw(self._bar_of, width) or self._bar
                _draw(self._bar)
                if wait(work, ended, _left_s(end_s, EVERY_S)):
                    return True
                if _left_s(end_s) == 0:
                    return False
        finally:
            _draw(" " * len(self._bar))

    def _bar_of(self, width: int) -> str:
        return progress_bar(self.line(), width)


def _counts(run: RowRun) -> Counts:
    table = run.table
    total = len(table)  # First, so that a call which is added meanwhile does not count as done.
    left, failed = min(total, run.queue.left), len(table.failure) + len(table.because)
    cancelled = table.status.count(StepStatus.CANCELLED) if not left else 0
    done = max(0, total - left - failed - cancelled)
    cached = table.status.count(StepStatus.CACHED) if table.cache else 0
    return Counts(done, failed, cancelled, left, min(done, cached))


def _paused_s(run: RowRun) -> float:
    """Return the time left of a pause that a service has asked for. Not positive: there is none."""
    record = run.record
    return record.paused_until_s - (record.now_s if record.began_at is None else runtime.time() - record.began_at)


def _place() -> Literal["notebook", "terminal", "nowhere"]:
    if not is_wanted():
        return "nowhere"
    if frontend().has_widgets():
        return "notebook"
    try:
        return "terminal" if runtime.loop is None and sys.stderr.isatty() else "nowhere"
    except AttributeError, ValueError:  # It is None, closed, or not a real stream.
        return "nowhere"


def _is_foreground() -> bool:
    return runtime.current_thread() is runtime.main_thread() and not is_in_step() and not on_node_loop()


def _left_s(end_s: float | None, most_s: float | None = None) -> float | None:
    if end_s is None:
        return most_s
    left_s = max(0.0, end_s - runtime.monotonic())
    return left_s if most_s is None else min(most_s, left_s)


def _draw(text: str) -> None:
    terminal.write(f"\r{text}\r", sys.stderr)
    sys.stderr.flush()


# --- futures ------------------------------------------------------------------------------------------------------

_of_calls = weakref.WeakKeyDictionary[Any, Progress]()


def progress_of_calls(runs: Iterable[RowRun]) -> Progress:
    """Return the progress of the futures in these runs. Open runs are left out, because they have a live view."""
    shown = [run for run in runs if isinstance(run, FuturesRun)]
    progress = next(filter(None, map(_of_calls.get, shown)), None) or Progress()
    for run in shown:
        if run not in _of_calls:
            _of_calls[run] = progress
            progress.add(run)
    return progress


class Waiters(list[Any]):
    """The list in which `as_completed` and `wait` of `concurrent.futures` register that they wait for a future.

    It lets them wait like `result()`: with progress, and in a kernel that stays responsive.
    """

    __slots__ = ("run",)
    run: RowRun

    def append(self, waiter: Any) -> None:
        # They hold the locks of all their futures, so nothing uses the event yet.
        if (
            type(event := getattr(waiter, "event", None)) is runtime.Event
            and _is_foreground()
            and _place() != "nowhere"
        ):
            event = waiter.event = _WaiterEvent(event)
        if type(event) is _WaiterEvent:
            event.runs[self.run] = None
        super().append(waiter)


class _WaiterEvent:
    """Replaces the event of such a waiter. Implements Waitable."""

    def __init__(self, event: runtime.Event) -> None:
        self._event, self.clear, self.is_set = event, event.clear, event.is_set
        self._wake: Callable[[], object] = lambda: None
        self.runs: dict[RowRun, None] = {}

    def set(self) -> None:
        self._event.set()
        self._wake()

    def wait(self, timeout: float | None = None) -> bool:
        try:
            return self.is_set() or progress_of_calls(self.runs).wait(self, self._event, timeout)
        finally:
            self._wake = lambda: None

    def on_end(self, callback: Callable[[], object]) -> None:
        self._wake = callback
        if self.is_set():
            callback()

    def cancel(self) -> None:
        """Do nothing: as with other executors, an interrupt only ends the wait."""
