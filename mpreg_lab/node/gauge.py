"""Measures how busy a node has been in the last seconds. Pure: times and counters are passed in."""

from __future__ import annotations

from collections import deque
from typing import NamedTuple

WINDOW_S = 3.0
_LEAST_S = 0.3
"""Shorter periods say too little."""


class Rates(NamedTuple):
    """The fields of `Watched` with the same names."""

    cpu_share: float | None
    steps_per_s: float | None


class _Sample(NamedTuple):
    now_s: float
    cpu_s: float
    ended: int


class Gauge:
    """Computes rates from samples of counters. It needs samples only while `is_active`."""

    def __init__(self) -> None:
        self._samples: deque[_Sample] = deque()
        self._ended: int | None = None
        self._busy_s = float("-inf")

    @property
    def is_active(self) -> bool:
        """Whether the node had steps within the window before the last sample, so that the rates will change."""
        return bool(self._samples)

    def rates(self, now_s: float, cpu_s: float, ended: int, *, is_busy: bool) -> Rates:
        """Add a sample, and return the rates. They are 0 for a node without steps, whatever else its process does.

        Args:
            cpu_s: The processor time of the process so far.
            ended: The number of steps that have ended so far.
        """
        if is_busy or self._ended not in (None, ended):
            self._busy_s = now_s
        samples, before, self._ended = self._samples, self._ended, ended
        if now_s - self._busy_s >= WINDOW_S:
            samples.clear()
            return Rates(0.0, 0.0)
        # Steps may have ended between the call that reported work and this sample.
        samples.append(_Sample(now_s, cpu_s, ended if samples or before is None else before))
        while now_s - samples[0].now_s > WINDOW_S:
            samples.popleft()
        first = samples[0]
        if (period_s := now_s - first.now_s) < _LEAST_S:
            return Rates(None, None)
        return Rates(round((cpu_s - first.cpu_s) / period_s, 2), round((ended - first.ended) / period_s, 1))
