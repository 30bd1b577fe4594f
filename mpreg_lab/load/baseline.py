"""Limits such as `p95<baseline+20%`, which take their values from an earlier load test."""

from __future__ import annotations

import math

from msgspec.structs import replace

from mpreg_lab.errors import InvalidLoadError
from mpreg_lab.view.formats.style import listed
from mpreg_lab.workflow.record import RunStatus

from .plan import Level, Limit, LoadPlan, checked_plan
from .statistics import LevelFigures, Measurement, Requests, percentiles


def with_baseline(plan: LoadPlan, earlier: tuple[Measurement, Requests] | None) -> LoadPlan:
    """Return a plan whose relative limits have their values. If it names no load, it gets that of the baseline.

    Raises:
        InvalidLoadError: If the two tests cannot be compared.
    """
    relative = [limit for limit in plan.limits if limit.factor is not None]
    if earlier is None:
        if relative:
            raise InvalidLoadError(f"{relative[0].text} needs a baseline. Give the file of an earlier test as one")
        return plan
    if not relative:
        raise InvalidLoadError('no limit uses the baseline. Expect one such as "p95<baseline+20%"')
    before = earlier[0].plan
    if not plan.levels and not plan.searches:
        levels = () if before.searches else tuple([each.level for each in earlier[0].levels])
        plan = replace(plan, levels=levels, searches=before.searches)
        if plan.seconds is None and (plan.requests is None or before.searches):
            plan = replace(plan, seconds=before.seconds, requests=before.requests)
        plan = checked_plan(plan)
    limits = [
        limit if limit.factor is None else replace(limit, bounds=_bounds(limit, limit.factor, plan, *earlier))
        for limit in plan.limits
    ]
    return replace(plan, limits=tuple(limits))


def _bounds(
    limit: Limit, factor: float, plan: LoadPlan, earlier: Measurement, requests: Requests
) -> tuple[tuple[Level, float], ...]:
    if plan.searches:
        if limit.figure == "latency":
            raise InvalidLoadError(f"a search tries other rates than the baseline, so it cannot check {limit.text}")
        if not earlier.plan.searches or earlier.status is not RunStatus.DONE or earlier.best is None:
            raise InvalidLoadError("the baseline of a search must be a search that has found a capacity")
        return ((Level(), factor * earlier.best.calls_per_s),)
    complete = [each for each in earlier.levels if each.is_complete]
    bounds = []
    for level in dict.fromkeys(plan.levels):
        values = [_value(limit, each, requests) for each in complete if each.level == level]
        if not values:
            has = listed(dict.fromkeys(str(each.level) for each in complete), 6) or "none"
            raise InvalidLoadError(f"the baseline has no complete level with {level}. It has: {has}")
        # A spike has a level twice, and the second one can inherit a backlog.
        value = max(values) if limit.figure == "latency" else min(values)
        if not 0 < value < math.inf:
            raise InvalidLoadError(
                f"so many requests of the baseline have failed with {level} that any test would meet {limit.text}"
            )
        bounds.append((level, factor * value))
    return tuple(bounds)


def _value(limit: Limit, figures: LevelFigures, requests: Requests) -> float:
    if limit.figure != "latency":
        return figures.calls_per_s
    return percentiles(requests.sorted_latencies_s(figures.rows), [limit.rank])[limit.rank]
