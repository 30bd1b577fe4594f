"""What the figures of a load test mean, in sentences."""

from __future__ import annotations

import math
from collections import Counter

from mpreg_lab.view.formats.style import counted, duration, line, listed
from mpreg_lab.workflow.record import FaultKind, RunStatus

from .plan import MOST_IN_FLIGHT, Limit
from .search import bounds
from .statistics import ENOUGH_LATENCIES, NOT_SENT, RANKS, UNSETTLED, LevelFigures, Measurement, requests_for
from .verdict import Bottleneck, names_text, verdict_of

_LEVELS_OFF = 0.9
"""Throughput levels off at the first level that reaches this share of the best."""
_FALLS = 0.75
_REACHED = 0.95


def finding(measured: Measurement) -> str:
    """Return the result in a few sentences: throughput, the bottleneck and the limits. Many failures come first."""
    if not measured.levels:
        return measured.ending
    found = verdict_of(measured)
    is_answered = any(each.calls > each.errors for each in measured.levels)
    cause = found.text if found is not None and is_answered else ""
    figures = [_capacity(measured) if measured.plan.searches else _throughput(measured), cause]
    failures = [_failures(measured), _restarts(measured)]
    sentences = [
        measured.ending,
        "The cluster is gone: all its nodes are down." * (measured.is_cluster_gone and bool(measured.failed)),
        *([*failures, *figures] if has_many_failures(measured) else [*figures, *failures]),
        _generator(measured, found),
        measured.unapplied,
        _limits(measured),
    ]
    return " ".join(filter(None, sentences))


def has_many_failures(measured: Measurement) -> bool:
    """Whether a level has so many failures that its other figures say little."""
    return any(each.has_many_failures for each in measured.judged)


def has_failed(measured: Measurement) -> bool:
    """Whether a test that has come to its end must not be shown as a success."""
    found_nothing = measured.plan.searches and measured.best is None
    return has_many_failures(measured) or found_nothing or bool(misses(measured))


def per_second(rate: float) -> str:
    """Format a throughput with two or three digits."""
    return f"{rate:,.0f}" if rate >= 9.95 else f"{rate:.2g}"


def latency_text(latency_s: float) -> str:
    """Format a percentile, which is infinite if failures reach it."""
    return "∞" if math.isinf(latency_s) else duration(latency_s)


def share_text(part: int, whole: int) -> str:
    """Format a share. Only none is 0%, and only all is 100%."""
    percent = 100 * part / whole
    if 0 < part < whole and not 0.1 <= percent <= 99.9:
        return "<0.1%" if percent < 1 else ">99.9%"
    return f"{percent:.1f}".removesuffix(".0") + "%"


def _throughput(measured: Measurement) -> str:
    levels = sorted(measured.levels, key=lambda each: each.level.amount)
    best, last = max(each.calls_per_s for each in levels), levels[-1]
    if not best:
        return "No request has succeeded."
    if last.level.rate is not None:
        return _kept_up(measured)
    if levels[0].level == last.level:
        return f"Throughput is {per_second(best)} per second with {last.level}."
    knee = next(each for each in levels if each.calls_per_s >= _LEVELS_OFF * best)
    if knee.level == last.level:
        return f"Throughput still rises at {last.level}, to {per_second(best)} per second."
    if last.calls_per_s < _FALLS * best:
        peak = next(each for each in levels if each.calls_per_s == best)
        fall = f"falls to {per_second(last.calls_per_s)} with {last.level}"
        return f"Throughput peaks at {per_second(best)} per second with {peak.level}, and {fall}."
    return f"Throughput levels off at {per_second(best)} per second from {knee.level}."


def _kept_up(measured: Measurement) -> str:
    levels = measured.levels
    # The end of a spike has the backlog of its peak, so a rate counts as kept if it ever was.
    kept = {each.level for each in levels if each.is_kept}
    behind = min((each for each in levels if each.level not in kept), key=lambda each: each.level.amount, default=None)
    if behind is None:
        return f"Throughput keeps up with {max(kept, key=lambda level: level.amount)}."
    if behind.is_too_short:
        return _too_short(behind)
    if behind.calls_per_s < _REACHED * behind.level.amount or not behind.growth_per_s:
        shortfall = f"reaches only {per_second(behind.calls_per_s)} of {behind.level}"
    else:
        shortfall = f"falls behind {behind.level}"
    lower = max((level for level in kept if level.amount < behind.level.amount), key=lambda x: x.amount, default=None)
    text = f"Throughput {shortfall}." if lower is None else f"Throughput keeps up with {lower}, but {shortfall}."
    if behind.growth_per_s:
        text += f" That is overload: the backlog grows by {per_second(behind.growth_per_s)} per second."
    if measured.plan.is_spike and behind is not levels[-1] and behind.is_complete and behind.growth_per_s:
        text += f" Its last request ended {duration(behind.drained_s)} after the level."
    return text


def _too_short(figures: LevelFigures) -> str:
    seconds = math.ceil(ENOUGH_LATENCIES * figures.mean_s)
    return (
        f"The level with {figures.level} is too short to tell whether it is kept. Give it {counted(seconds, 'second')}."
    )


def probe_text(measured: Measurement, figures: LevelFigures) -> str:
    """Return whether a level meets the limits, and else what it misses. Empty while that is open."""
    if not figures.is_complete:
        return ""
    missed = [limit.text for limit in figures.missed(measured.plan.limits)]
    if measured.plan.searches:
        if figures.passes(measured.plan.limits):
            return "✓"
        if not figures.is_kept:
            missed.insert(
                0, "failures" if figures.has_many_failures else "too short" if figures.is_too_short else "overload"
            )
    return f"✕ {listed(missed, 2)}" if missed else "✓"


def _capacity(measured: Measurement) -> str:
    plan = measured.plan
    low, high = bounds(plan, measured.levels)
    wanted = " and ".join(limit.text for limit in plan.limits if limit.figure != "calls_per_s")
    within = f" within {wanted}" if wanted else ""
    if measured.ending == UNSETTLED:
        return ""
    if short := [each for each in measured.levels if each.level.amount == high and each.is_too_short]:
        return f"The capacity{within} is at least {low:,g} per second. " * bool(low) + _too_short(short[0])
    if not low:
        return "" if high is None else f"No rate is kept{within}, not even {high:,g} per second."
    if measured.best is None:
        seconds = math.ceil(requests_for(plan.limits) / low)
        return f"The probes have too few requests to tell the capacity{within}. Give them {seconds} seconds."
    if high is None or measured.status is not RunStatus.DONE or measured.ending:
        return f"The capacity{within} is at least {low:,g} per second."
    return f"The capacity{within} is {low:,g} per second, and {high:,g} is too much."


def _failures(measured: Measurement) -> str:
    levels = measured.judged
    failed = sum((Counter(figures.failures) for figures in levels), Counter[str]())
    if not failed:
        return ""
    kinds = listed((f"{count:,} {line(outcome, 40)}" for outcome, count in failed.most_common()), 3)
    return f"{share_text(failed.total(), sum(each.calls for each in levels))} of the requests failed: {kinds}."


def _restarts(measured: Measurement) -> str:
    restarts = [fault.nodes[0] for fault in measured.faults if fault.kind is FaultKind.RENEW]
    if not restarts:
        return ""
    how_often = f" {len(restarts)} times" * (len(restarts) > 1)
    return (
        f"A timeout restarted {names_text(set(restarts))}{how_often}, to stop a step that would not end. "
        "That also delays other requests, or fails them. A longer timeout avoids it."
    )


def _generator(measured: Measurement, found: Bottleneck | None) -> str:
    """Name the levels that the generator has limited, unless the verdict has said that or explains it."""
    limited = [each for each in measured.judged if each.is_generator_limited]
    if not limited or (found is not None and found.cause in ("generator", "gil", "processors")):
        return ""
    levels = listed((str(each.level) for each in limited), 3)
    return f"With {levels}, the load generator was the limit, so the cluster may take more."


def _limits(measured: Measurement) -> str:
    limits = measured.plan.limits
    if measured.plan.searches:
        missed = missed_limits(measured) if measured.best is not None else []
        return f"That misses {' and '.join(missed)}." if missed else ""
    if not limits:
        return ""
    wanted = " and ".join(limit.text for limit in limits)
    complete = [each for each in measured.levels if each.is_complete]
    meeting = [each for each in complete if not each.missed(limits)]
    if not meeting:
        return f"No {'level' if len(complete) == len(measured.levels) else 'complete level'} meets {wanted}."
    highest = max((each.level for each in meeting), key=lambda level: level.amount)
    lower = [str(each.level) for each in complete if each.level.amount <= highest.amount and each.missed(limits)]
    but = f", but not {listed(lower, 3)}" if lower else ""
    return f"The highest level that meets {wanted} is {highest}{but}."


def _missed(measured: Measurement) -> list[tuple[LevelFigures, Limit]]:
    if measured.plan.searches and measured.status is not RunStatus.DONE:
        return []
    complete = [figures for figures in measured.judged if figures.is_complete]
    return [(figures, limit) for figures in complete for limit in figures.missed(measured.plan.limits)]


def missed_limits(measured: Measurement) -> list[str]:
    """Return the limits that a complete level has missed, as they were written."""
    return list({limit.text: None for _, limit in _missed(measured)})


def misses(measured: Measurement) -> list[str]:
    """Return a line for each limit that a complete level has missed, with its figure."""
    return [
        f"{each.level}: {_value_text(each, limit)} misses {limit.text}{_bound_text(each, limit)}"
        for each, limit in _missed(measured)
    ]


def _bound_text(figures: LevelFigures, limit: Limit) -> str:
    if limit.factor is None:
        return ""
    bound = limit.value_at(figures.level)
    return f", which is {latency_text(bound) if limit.figure == 'latency' else per_second(bound)}"


def _value_text(figures: LevelFigures, limit: Limit) -> str:
    if limit.figure == "latency":
        return latency_text(figures.value_for(limit))
    if limit.figure == "calls_per_s":
        return f"{per_second(figures.calls_per_s)} per second"
    return counted(figures.errors, "error") if limit.figure == "errors" else share_text(figures.errors, figures.calls)


def notes(measured: Measurement) -> list[str]:
    """Return what a reader of the table must know about its figures."""
    levels, found = measured.levels, []
    if any(figures.has_too_few(rank) for figures in levels for rank in RANKS):
        found.append("* Too few requests: p50 needs 5, p95 needs 20, and p99 needs 100.")
    for limit in measured.plan.limits:
        few = [
            str(each.level) for each in measured.judged if limit.figure == "latency" and each.has_too_few(limit.rank)
        ]
        if few and measured.status is not RunStatus.RUNNING:
            found.append(f"With {listed(few, 3)}, {limit.text} is judged on too few requests. Give more seconds.")
    if measured.failed:
        found.append("∞: a failed request counts as slower than any answer.")
    if measured.failed[NOT_SENT]:
        found.append(f"Not sent: {MOST_IN_FLIGHT:,} requests were in flight, or the generator could not keep the rate.")
    if levels and not levels[-1].is_complete and measured.status is not RunStatus.RUNNING:
        found.append("The last level is incomplete: its requests in flight were cancelled, and are not counted.")
    return found
