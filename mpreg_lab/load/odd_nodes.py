"""Compares the nodes that have run the same step, and finds those that are slow or fail."""

from __future__ import annotations

import math
from collections.abc import Collection
from statistics import median
from typing import NamedTuple

from .account import StepAccount, Times

_SLOW = 1.5
_LEAST_STEPS = 4
STANDARD_ERRORS = 4.0
"""A difference by so many is no chance."""
_FAILS_MORE = 4.0
_MANY_FAIL = 0.05
"""A node fails if its attempts do so that many times as often as on the best node, and are this share of all."""


class SlowNodes(NamedTuple):
    """`excess_s` is the time that their steps would have saved on the others, and `travel_s` the transit in that."""

    step: str
    nodes: list[str]
    factor: float
    excess_s: float
    travel_s: float


class FailingNodes(NamedTuple):
    """`share` is that of their own attempts which have failed, and `of_all` the share of these in all attempts."""

    step: str
    nodes: list[str]
    share: float
    of_all: float


def slow_nodes(name: str, step: StepAccount, down: Collection[str]) -> SlowNodes | None:
    """Return the nodes that are clearly slower than the fast ones, which may be in the minority."""
    nodes = {node: times for node, times in step.nodes.items() if times.done}
    known = {node: times for node, times in nodes.items() if times.done >= _LEAST_STEPS}
    least_s = min(map(_mean_s, known.values()), default=0.0)
    fast = [times for times in known.values() if _mean_s(times) < _SLOW * least_s]
    if not fast:
        return None
    fast_s, fast_variance = median(map(_mean_s, fast)), variance_of_mean(Times.summed(fast))

    def is_slow(node: str, own: Times) -> bool:
        variance = variance_of_mean(own)
        if node not in known:  # A very slow node ends few steps, which can be alike by chance.
            variance = max(variance, fast_variance * sum(each.done for each in fast) / own.done)
        is_clear = _mean_s(own) - fast_s >= STANDARD_ERRORS * math.sqrt(variance + fast_variance)
        return _mean_s(own) >= _SLOW * fast_s and (node in down or (own.done >= _LEAST_STEPS - 1 and is_clear))

    if not (slow := [node for node, own in nodes.items() if is_slow(node, own)]):
        return None
    fast_travel_s = median(each.done_travel_s / each.done for each in fast)

    def is_far(own: Times) -> bool:
        return own.done_travel_s / own.done - fast_travel_s >= (_mean_s(own) - fast_s) / 2

    # A slow link and a slow machine have different remedies, so only the nodes that are like the worst one count.
    worst = max((nodes[node] for node in slow), key=lambda own: own.done_s - own.done * fast_s)
    slow = [node for node in slow if is_far(nodes[node]) == is_far(worst)]
    total = Times.summed([nodes[node] for node in slow])
    travel_s = total.done_travel_s - total.done * fast_travel_s
    return SlowNodes(name, slow, _mean_s(total) / fast_s, total.done_s - total.done * fast_s, travel_s)


def failing_nodes(name: str, step: StepAccount, down: Collection[str]) -> FailingNodes | None:
    """Return the nodes on which clearly more attempts fail than on the others. Those that were down do not count.

    Only first attempts are compared. A retry goes to another node, which would seem better if waiting has helped.
    """
    nodes = {node: each for node, each in step.nodes.items() if node and node not in down}
    tried = {node: each.steps + each.failed_attempts - each.later_attempts for node, each in nodes.items()}
    failed = {node: tried[node] - each.done + each.later_done for node, each in nodes.items()}
    shares = {node: failed[node] / count for node, count in tried.items() if count}
    least = min(shares.values(), default=0.0)
    failing = [node for node, share in shares.items() if share > max(_FAILS_MORE * least, _MANY_FAIL)]
    failing = [node for node in failing if tried[node] >= _LEAST_STEPS]
    if not failing:
        return None
    own_failed, own = sum(map(failed.__getitem__, failing)), sum(map(tried.__getitem__, failing))
    all_failed, every = sum(failed.values()), sum(tried.values())
    # The test of two proportions.
    error = math.sqrt(all_failed / every * (1 - all_failed / every) * (1 / own + 1 / (every - own)))
    is_clear = own_failed / own - (all_failed - own_failed) / (every - own) >= STANDARD_ERRORS * error
    is_many = own_failed >= _MANY_FAIL * every
    return FailingNodes(name, failing, own_failed / own, own_failed / every) if is_clear and is_many else None


def variance_of_mean(times: Times) -> float:
    """Return how uncertain the mean time of the successful steps is."""
    return max(0.0, times.done_squares / times.done - _mean_s(times) ** 2) / max(1, times.done - 1)


def _mean_s(times: Times) -> float:
    return times.done_s / times.done
