"""The axis and the bars of a histogram of durations.

Durations are sorted lists, so that a million of them are counted with one search per bar. A bar has its lower edge
and not its upper one, and the edges of a scale enclose all durations that it was made for.
"""

from __future__ import annotations

import math
from bisect import bisect_left
from collections.abc import Sequence
from itertools import count, pairwise

import msgspec

from .axes import round_step
from .charts import round_duration

_SHORTEST_S = 1e-6
"""Durations are shown in whole microseconds."""
_LOG_FROM = 20
"""If the longest duration is so many times the first quartile, a linear axis has a quarter of all in its first bars."""
_TICKS = 7
_CLOCK_STEPS_S = (1, 2, 5, 10, 15, 30, 60, 120, 300, 600, 900, 1800, 3600, 7200, 21600, 43200, 86400)
_CLOCK_TICKS_S = (60, 600, 3600, 36000, 360000)
"""On a logarithmic axis, they replace the powers of ten from 100 s on."""


class ScaleLabel(msgspec.Struct, frozen=True):
    """A label on an axis. `at` is its position, from 0 to 1."""

    at: float
    text: str


class Scale(msgspec.Struct, frozen=True):
    """An axis of durations, divided into bars of equal width.

    Attributes:
        edges_s: The edges of the bars. On a logarithmic axis, the first bar also has all shorter durations.
    """

    edges_s: tuple[float, ...]
    is_log: bool
    labels: tuple[ScaleLabel, ...]

    def place(self, at_s: float) -> float:
        """Return the position of a duration, from 0 to 1."""
        low_s, high_s = self.edges_s[0], self.edges_s[-1]
        if self.is_log:
            return round(math.log(max(low_s, at_s) / low_s) / math.log(high_s / low_s), 4)
        return round((at_s - low_s) / (high_s - low_s), 4)

    def counts(self, sorted_s: Sequence[float]) -> list[int]:
        """Return the number of durations in each bar."""
        below = [0, *(bisect_left(sorted_s, edge_s) for edge_s in self.edges_s[1:])]
        return [upper - lower for lower, upper in pairwise(below)]


def scale_for(sorted_s: Sequence[float], bars: int, *, from_zero: bool = False) -> Scale:
    """Return a scale with about so many bars, which is logarithmic if a linear one would crowd the short durations.

    Args:
        from_zero: Whether a linear axis begins at 0 even if all durations are similar.
    """
    low_s, high_s = sorted_s[0], max(sorted_s[-1], _SHORTEST_S)
    if high_s > _LOG_FROM * max(sorted_s[len(sorted_s) // 4], _SHORTEST_S):
        return _logarithmic(max(low_s, _SHORTEST_S), high_s, bars)
    return _linear(0.0 if from_zero or low_s < high_s / 2 else low_s, high_s, bars)


def percentile(sorted_s: Sequence[float], rank: float) -> float:
    """Return a percentile, interpolated as NumPy does by default."""
    whole, share = divmod((len(sorted_s) - 1) * rank, 100)
    below = int(whole)
    return sorted_s[below] + (sorted_s[below + 1] - sorted_s[below]) * share / 100 if share else sorted_s[below]


def height(calls: int, most: int) -> float:
    """Return the height of a bar, from 0 to 1. It follows the square root, so that a thin tail can be seen."""
    return round(math.sqrt(calls / most), 3)


def count_labels(most: int) -> tuple[ScaleLabel, ...]:
    """Return round counts for the vertical axis, whose top is `most`."""
    counts: list[int] = []
    limit = float(most)
    while limit >= 1 and len(counts) < 3 and height(int(limit), most) > 0.2:
        power = 10 ** math.floor(math.log10(limit))
        counts.append(max(n for n in (power, 2 * power, 5 * power) if n <= limit))
        limit = counts[-1] / 4
    return tuple([ScaleLabel(height(n, most), f"{n:,}") for n in counts])


def _linear(low_s: float, high_s: float, bars: int) -> Scale:
    # A duration is shown with three digits. The edges of a narrower bar would read the same.
    digit_s = 10.0 ** (math.floor(math.log10(high_s)) - 2) if high_s < 60 else 1 if high_s < 3600 else 60
    width_s = _clock_step(max((high_s - low_s) / bars, digit_s, _SHORTEST_S))
    first, last = math.floor(low_s / width_s), math.floor(high_s / width_s) + 1
    # At least one empty bar on each side, also because the divisions are not exact.
    spare = max(1, (bars // 2 - (last - first)) // 2)
    edges_s = tuple([round(i * width_s, 6) for i in range(max(0, first - spare), last + spare + 1)])
    step_s = _clock_step((edges_s[-1] - edges_s[0]) / _TICKS)
    ticks = range(math.ceil(edges_s[0] / step_s - 1e-6), math.floor(edges_s[-1] / step_s + 1e-6) + 1)
    return _labelled(edges_s, [i * step_s for i in ticks], is_log=False)


def _logarithmic(low_s: float, high_s: float, bars: int) -> Scale:
    decades = math.log10(high_s / low_s)
    per_decade = max(2, round(bars / decades))
    first, last = (math.floor(math.log10(at_s) * per_decade) for at_s in (low_s, high_s))
    edges_s = tuple([10 ** (i / per_decade) for i in range(first, last + 3)])
    factors = (1, 2, 5) if decades < 2 else (1, 3) if decades < 3.3 else (1,)
    ticks_s = [factor * 10.0**power for power in range(-6, 2) for factor in factors if factor * 10**power < 50]
    ticks_s += [factor * at_s for at_s in _CLOCK_TICKS_S for factor in factors]
    return _labelled(edges_s, [at_s for at_s in ticks_s if edges_s[0] <= at_s <= edges_s[-1]], is_log=True)


def _labelled(edges_s: tuple[float, ...], ticks_s: Sequence[float], *, is_log: bool) -> Scale:
    bare = Scale(edges_s, is_log, ())
    labels = [ScaleLabel(bare.place(at_s), round_duration(at_s) if at_s else "0") for at_s in ticks_s]
    return Scale(edges_s, is_log, tuple(labels[:: 1 + len(labels) // (_TICKS + 1)]))


def _clock_step(least_s: float) -> float:
    """Return the shortest round duration that is at least this long."""
    if least_s > 1:
        days_s = (days * 86400 for days in count(2))
        return float(next(step_s for steps_s in (_CLOCK_STEPS_S, days_s) for step_s in steps_s if step_s >= least_s))
    return round_step(least_s)
