"""The search for the highest rate that a cluster keeps within the limits: it doubles the rate, then bisects.

Its last probe tries the result again, because a cluster can become slower during the search.
"""

from __future__ import annotations

import math
from collections.abc import Sequence

from .plan import LONGEST_S, MOST_LEVELS, MOST_RATE, Level, LoadPlan
from .statistics import LevelFigures, passing, requests_for

PRECISION = 1.05
"""The search ends when a rate that passes and one that fails are this close. Measuring adds its own error."""
_IDLE = 0.25
_LOWEST_RATE = 4.0
"""If requests hardly overlap, and are this rare, a lower rate will not make them faster."""
_PROBE_REQUESTS = 80
"""With so many, a rate that is 4% too high leaves a backlog that can be told from chance."""
_PROBE_LATENCIES = 10
_PROBE_S = (2.0, 10.0)
_FOR_LIMITS_S = 60.0
"""A probe is extended up to this time, until it has the requests that the percentiles of the limits need."""


def next_probe(plan: LoadPlan, probes: Sequence[LevelFigures], guess_per_s: float, fastest_s: float) -> Level | None:
    """Return the next rate to try. None: the search is over.

    Args:
        guess_per_s: A throughput that the cluster has had.
        fastest_s: The latency of the fastest answer so far.
    """
    if not probes:
        return _probe(guess_per_s / 2)
    left = min(MOST_LEVELS - len(probes), (LONGEST_S - probes[-1].began_s) // probes[-1].seconds - 1)
    if left <= 0:
        return None
    low, high = bounds(plan, probes)
    if not low:
        return _probe(high / 2) if high and high > min(_LOWEST_RATE, _IDLE / max(fastest_s, 1e-9)) else None
    if left > 1 and (low < MOST_RATE if high is None else high > PRECISION * low):
        return _probe(2 * low if high is None else math.sqrt(low * high))
    return None if is_settled(plan, probes) else Level(rate=low)


def is_settled(plan: LoadPlan, probes: Sequence[LevelFigures]) -> bool:
    """Whether the last probe has the highest rate that has passed, or none has."""
    low, _ = bounds(plan, probes)
    return not low or probes[-1].level.amount == low


def bounds(plan: LoadPlan, probes: Sequence[LevelFigures]) -> tuple[float, float | None]:
    """Return the highest rate that has passed, or 0, and the lowest that has failed above it, or None."""
    low = max((each.level.amount for each in passing(plan, probes)), default=0.0)
    return low, min(
        (each.level.amount for each in probes if each.is_complete and each.level.amount > low), default=None
    )


def probe_seconds(plan: LoadPlan, level: Level, fastest_s: float) -> float:
    """Return the duration of a probe. A growing backlog needs enough requests, and several times their latency."""
    enough_s = min(max(_PROBE_S[0], _PROBE_REQUESTS / level.amount), _PROBE_S[1])
    seconds = plan.seconds or min(max(enough_s, _PROBE_LATENCIES * fastest_s), LONGEST_S / MOST_LEVELS)
    return max(seconds, min(requests_for(plan.limits) / level.amount, _FOR_LIMITS_S))


def _probe(rate: float) -> Level:
    return Level(rate=min(float(f"{rate:.3g}"), MOST_RATE))
