"""The wait of a `map` for its next result: what it waits for, and for how long.

The timeout counts from the call of `map`, as in `concurrent.futures`, and not from the request for a result.
"""

from __future__ import annotations

from collections.abc import Callable

from mpreg_lab import runtime

_PAUSE_S = 1.0
_PAUSE_FACTOR = 4
"""A paused iterator continues if a result takes `_PAUSE_S` plus this multiple of the longest wait so far."""


class WaitLimits:
    """The time limits of one loop.

    Attributes:
        longest_wait_s: The longest wait for a result so far.
    """

    def __init__(self, timeout_s: float | None) -> None:
        self._until_s = None if timeout_s is None else runtime.monotonic() + timeout_s
        self.longest_wait_s = 0.0

    def left_s(self) -> float | None:
        """Return the time until the timeout. None: there is none."""
        return None if self._until_s is None else max(0.0, self._until_s - runtime.monotonic())

    def pause_s(self) -> float:
        """Return how long a paused iterator waits for a result before it is read again."""
        pause_s = _PAUSE_S + _PAUSE_FACTOR * self.longest_wait_s
        left_s = self.left_s()
        return pause_s if left_s is None else min(pause_s, left_s / 2)  # The later calls need time too.


class AwaitedStep:
    """A step that `map` waits for. Implements Waitable."""

    def __init__(self, cancel: Callable[[], object]) -> None:
        self.cancel = cancel
        self.ended = runtime.Event()
        self._wake: Callable[[], object] = lambda: None
        """That of the latest wait. A long step is waited for in many short ones."""

    def end(self, _: int) -> None:
        self.ended.set()
        self._wake()

    def on_end(self, callback: Callable[[], object]) -> None:
        self._wake = callback
        if self.ended.is_set():
            callback()
