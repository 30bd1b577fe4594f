"""The clock of timeouts on a worker. The program keeps none, because it cannot tell a slow call from a slow link.

Each level watches the one below it. The session times its calls. If a call holds the GIL, the session falls silent,
and the host sends its journal (`Guest._next`). If the whole worker falls silent, the relay says so (`Relay._watch`).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from mpreg_lab import runtime

_TICK_S = 0.05
STALL_S = 0.5
"""A longer wait for the program does not count for timeouts. It is not known which of the running calls it delays."""


class Clock:
    """Measures calls without the time in which the link has stalled. Thread-safe.

    Args:
        check: Looks at the calls that have a timeout, and returns whether there are any. It has a thread of its own,
            because an async function can block the loop.
    """

    def __init__(self, check: Callable[[], bool]) -> None:
        self._check = check
        self._lock = runtime.Lock()
        self._is_ticking = False
        self._is_wanted = False
        self._waits_s: dict[object, float] = {}
        self._stalls_s: deque[tuple[float, float]] = deque(maxlen=256)

    def start(self) -> None:
        """Call `check` regularly, until it returns False."""
        with self._lock:
            self._is_wanted = True
            if not self._is_ticking:
                runtime.Thread(target=self._tick, name="mpreg-timeouts", daemon=True).start()
                self._is_ticking = True

    def _tick(self) -> None:
        while True:
            runtime.sleep(_TICK_S)
            has_calls = self._check()
            with self._lock:
                if not has_calls and not self._is_wanted:
                    self._is_ticking = False
                    return
                self._is_wanted = False

    @contextmanager
    def waiting(self) -> Iterator[None]:
        """Enclose a wait for an answer of the program."""
        wait = object()
        with self._lock:
            self._waits_s[wait] = runtime.monotonic()
        try:
            yield
        finally:
            with self._lock:
                began_s, ended_s = self._waits_s.pop(wait), runtime.monotonic()
                if ended_s - began_s >= STALL_S:
                    self._stalls_s.append((began_s, ended_s))

    def counted_s(self, began_s: float, ended_s: float) -> float:
        """Return how much of a period counts. A wait that has not ended may still become a stall."""
        with self._lock:
            stalls_s = sorted([*self._stalls_s, *[(since_s, ended_s) for since_s in self._waits_s.values()]])
        total_s = 0.0
        for from_s, until_s in [*stalls_s, (ended_s, ended_s)]:
            total_s += max(0.0, min(from_s, ended_s) - began_s)
            began_s = max(began_s, until_s)
        return total_s
