"""How the time inside functions changes during a test. One level at one moment cannot show that.

Behind a lock or a pool, a function takes longer when more calls run at once. With drift, it does so as time passes.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import NamedTuple

from .account import StepAccount, Times
from .odd_nodes import STANDARD_ERRORS, variance_of_mean
from .statistics import LevelFigures, Measurement, Point

_DRIFTS = 1.5
_CROWDED = 1.25
"""A function takes at least so many times as long, with so many times the calls at once."""
_SAME_CROWD = 1.05
_LEAST_GROWTH_S = 0.005
"""A busy machine adds less."""
_LEAST_REQUESTS = 5
_UNUSUAL = 2.0
"""The fastest of some calls whose times vary by themselves is rarely so many standard deviations below their mean."""


class Crowding(NamedTuple):
    """A step that takes `busy_s` at the level of the verdict, and `calm_s` at the level `calm`.

    If that is None, `calm_s` is only the time of the first answer, which proves nothing.
    """

    step: str
    calm: LevelFigures | None
    calm_s: float
    busy_s: float


class Trends(NamedTuple):
    """What all levels show together.

    Attributes:
        drift: How many times as long functions take at the end, for reasons of time alone. 1: no clear change.
        has_calm_level: Whether a level has clearly fewer calls at once than that of the verdict.
    """

    drift: float = 1.0
    crowding: Crowding | None = None
    has_calm_level: bool = True


def trends_of(measured: Measurement, busiest: LevelFigures) -> Trends:
    """Return the trends of a test, whose verdict is about one of its levels."""
    levels = [each for each in measured.levels if each.account is not None and each.account.steps]
    drift = 1.0 if measured.faults else _drift(levels, measured.points)
    lower = [each for each in levels if each.level.amount < busiest.level.amount]
    calm = min(lower, key=lambda each: each.level.amount, default=None)
    crowding = None if calm is None else _crowding(calm, busiest, drift)
    has_calm_level = calm is not None and _CROWDED * _at_once(calm) <= _at_once(busiest)
    if crowding is None and drift == 1 and not measured.faults:
        crowding = _since_first_answer(measured, busiest)
    return Trends(drift, crowding, has_calm_level)


def _at_once(level: LevelFigures) -> float:
    assert level.account is not None
    return sum(step.total.ran_s for step in level.account.steps.values()) / level.account.elapsed_s


def _since_first_answer(measured: Measurement, busy: LevelFigures) -> Crowding | None:
    """Find a step that takes far longer than in the first answer, which has met no queue inside a function."""
    assert busy.account is not None
    if measured.graph is None or any(each.account and _at_once(each) < _CROWDED for each in measured.levels):
        return None
    points = [each for each in measured.points if each.parts is not None and each.at_s >= busy.began_s]
    (_, early_s), (_, late_s) = _window(points[: len(points) // 3], 1.0), _window(points[len(points) // 2 :], 1.0)
    # Above the capacity, the times inside a function spread because they grow.
    is_growing = bool(busy.growth_per_s) and late_s >= _DRIFTS * early_s > 0
    for name, state in measured.graph.steps.items():
        step = busy.account.steps.get(name)  # The items of a fan-out have other names, and may differ.
        times = None if step is None else step.nodes.get(state.node or "")
        if times is None or times.done < _LEAST_REQUESTS or state.ran_s is None:
            continue
        busy_s, deviation_s = _inside_s(times), math.sqrt(variance_of_mean(times) * (times.done - 1))
        is_longer = busy_s >= max(_DRIFTS * state.ran_s, state.ran_s + _LEAST_GROWTH_S)
        if is_longer and (is_growing or busy_s - state.ran_s >= _UNUSUAL * deviation_s):
            return Crowding(name, None, state.ran_s, busy_s)
    return None


def _drift(levels: Sequence[LevelFigures], points: Sequence[Point]) -> float:
    """Add up the growth within each level, where the load is the same."""
    interval_s = 2 * points[0].at_s if points else 0.0
    overload = min((each.level.amount for each in levels if each.level.rate and not each.is_kept), default=math.inf)
    growth = variance = growth_s = 0.0
    for level in levels:
        assert level.account is not None
        # The first answers of a level have met no queue.
        start_s = level.began_s + level.account.parts.ran_s / max(1, level.account.requests) + interval_s / 2
        end_s = level.began_s + level.seconds - interval_s / 2
        inner = [each for each in points if start_s <= each.at_s <= end_s + 1e-6 and each.parts is not None]
        if not (half := len(inner) // 2):
            continue
        (first, first_s), (last, last_s) = _window(inner[:half], interval_s), _window(inner[-half:], interval_s)
        if min(first, last) < _LEAST_REQUESTS or min(first_s, last_s) <= 0:
            continue
        if _CROWDED * (level.level.rate or 0.0) >= overload and last * last_s > first * first_s * _SAME_CROWD:
            continue  # Near the capacity, a backlog may be growing inside the function.
        steps = [total for step in level.account.steps.values() if (total := step.total).done]
        spread_s2 = sum(variance_of_mean(each) * each.done for each in steps)
        weight = level.seconds / (inner[-half].at_s - inner[0].at_s)
        growth += weight * math.log(last_s / first_s)
        growth_s += weight * (last_s - first_s)
        variance += weight**2 * spread_s2 / (first_s * last_s) * (1 / first + 1 / last)
    is_clear = growth >= max(math.log(_DRIFTS), STANDARD_ERRORS * math.sqrt(variance)) and growth_s >= _LEAST_GROWTH_S
    return math.exp(growth) if is_clear else 1.0


def _window(points: Sequence[Point], interval_s: float) -> tuple[float, float]:
    """Return the number of requests in some intervals, and the mean of their time in functions."""
    counts = [(each.calls_per_s + each.errors_per_s) * interval_s for each in points]
    ran_s = sum(count * each.parts.ran_s for count, each in zip(counts, points, strict=True) if each.parts)
    return sum(counts), ran_s / max(1.0, sum(counts))


def _crowding(calm: LevelFigures, busy: LevelFigures, drift: float) -> Crowding | None:
    assert calm.account is not None
    assert busy.account is not None
    found = []
    for name, step in busy.account.steps.items():
        before = calm.account.steps.get(name)
        if before is None or (means_s := _on_same_nodes(before, step)) is None:
            continue
        calm_s, busy_s = means_s
        at_once, before_at_once = step.total.ran_s / busy.account.elapsed_s, before.total.ran_s / calm.account.elapsed_s
        is_longer = busy_s >= max(_CROWDED * drift * calm_s, calm_s + _LEAST_GROWTH_S)
        error_s = math.sqrt(variance_of_mean(step.total) + variance_of_mean(before.total))
        if is_longer and at_once >= _CROWDED * before_at_once and busy_s - calm_s >= STANDARD_ERRORS * error_s:
            found.append(Crowding(name, calm, calm_s, busy_s))
    return max(found, key=lambda each: each.busy_s - each.calm_s, default=None)


def _on_same_nodes(before: StepAccount, after: StepAccount) -> tuple[float, float] | None:
    """Return the mean times of a step at two levels. More load also brings slower nodes into use, which is left out."""
    pairs = [(before.nodes[node], times) for node, times in after.nodes.items() if node in before.nodes]
    pairs = [(old, new) for old, new in pairs if old.done and new.done]
    count = sum(new.done for _, new in pairs)
    if min(count, sum(old.done for old, _ in pairs)) < _LEAST_REQUESTS:
        return None
    before_s, after_s = (sum(pair[1].done * _inside_s(pair[side]) for pair in pairs) / count for side in (0, 1))
    return before_s, after_s


def _inside_s(times: Times) -> float:
    return (times.done_s - times.done_travel_s) / times.done
