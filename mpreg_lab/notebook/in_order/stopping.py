"""Lets the button Cancel and `--timeout` end a line that runs in the notebook, as the Stop button does."""

from __future__ import annotations

import threading
import time
from types import TracebackType
from typing import Self

from mpreg_lab.errors import MpregError, RunCancelledError, RunTimeoutError
from mpreg_lab.system import IN_BROWSER
from mpreg_lab.system.interrupts import interrupt_main_thread

_DELIVERY_S = 1.0
"""The longest wait for a signal that has been sent."""


class Stopper:
    """Interrupts the thread that runs a cell in this context, and raises the reason in place of the interrupt."""

    def __init__(self, timeout_s: float | None) -> None:
        self._reason: MpregError | None = None
        self._is_open = False
        self._is_on_its_way = False
        self._lock = threading.Lock()
        self._timer = None
        if timeout_s is not None and not IN_BROWSER:  # A tab has no thread for it.
            self._timer = threading.Timer(timeout_s, self._time_out, (timeout_s,))
        # Python runs the handlers of signals on the main thread. On another, a cell only stops between its lines.
        self._can_interrupt = threading.current_thread() is threading.main_thread()

    def __enter__(self) -> Self:
        self._is_open = True
        if self._timer is not None:
            self._timer.daemon = True
            self._timer.start()
        return self

    def __exit__(self, _kind: object, error: BaseException | None, frames: TracebackType | None) -> None:
        try:
            self._close(waits=error is None)
        except KeyboardInterrupt as late:
            error = late
            if self._reason is None:
                raise
        if self._reason is not None and isinstance(error, KeyboardInterrupt):
            raise self._reason.with_traceback(frames) from None

    def _close(self, *, waits: bool) -> None:
        if self._timer is not None:
            self._timer.cancel()
        with self._lock:
            self._is_open = False
        if self._is_on_its_way and waits:  # It must not reach the next cell.
            time.sleep(_DELIVERY_S)

    def check(self) -> None:
        """Raise the reason if there is one. A line can catch the interrupt."""
        if self._reason is not None:
            raise KeyboardInterrupt

    def cancel(self) -> None:
        """Stop the cell. Can be called from any thread."""
        self._stop(RunCancelledError("the run was cancelled"))

    def _time_out(self, timeout_s: float) -> None:
        self._stop(RunTimeoutError(f"the run was cancelled after its timeout of {timeout_s:g} s"))

    def _stop(self, reason: MpregError) -> None:
        with self._lock:
            if not self._is_open:
                return
            self._reason = self._reason or reason
            if self._can_interrupt:
                self._is_on_its_way = True
                interrupt_main_thread()
