"""What the figures of a load test mean, in sentences."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from mpreg_lab.view.formats.style import counted, duration, line, listed
from mpreg_lab.workflow.record import RunStatus

from .plan import MOST_IN_FLIGHT, Limit
from .statistics import NOT_SENT, RANKS, LevelFigures, Measurement, StepTimes

_LEVELS_OFF = 0.9
"""Throughput levels off at the first level that reaches this share of the best."""
_FALLS = 0.75
_KEEPS_UP = 0.95
_QUEUES = 0.1
"""A queue is worth naming if it is this share of the latency."""
_IN_STEPS = 0.3
"""If the steps account for less than this share of the latency, the rest is worth naming."""


class Bottleneck(NamedTuple):
    """The step that costs requests most, and how: "queue", "transit" or "function"."""

    step: str
    cause: str


def finding(measured: Measurement) -> str:
    """Return the result in a few sentences: throughput, where requests wait, failures, and the limits."""
    levels = measured.levels
    if not levels:
        return measured.ending
    sentences = [measured.ending, _throughput(levels), _place(levels[-1]), _failures(measured), _generator(levels)]
    return " ".join(filter(None, [*sentences, _limits(measured)]))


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


def _throughput(levels: Sequence[LevelFigures]) -> str:
    best, last = max(each.calls_per_s for each in levels), levels[-1]
    if not best:
        return "No request was answered."
    if last.level.rate is not None:
        return _kept_up(levels)
    if len(levels) == 1:
        return f"Throughput is {per_second(best)} per second with {last.level}."
    knee = next(each for each in levels if each.calls_per_s >= _LEVELS_OFF * best)
    if knee is last:
        return f"Throughput still rises at {last.level}, to {per_second(best)} per second."
    if last.calls_per_s < _FALLS * best:
        peak = next(each for each in levels if each.calls_per_s == best)
        fall = f"falls to {per_second(last.calls_per_s)} with {last.level}"
        return f"Throughput peaks at {per_second(best)} per second with {peak.level}, and {fall}."
    return f"Throughput levels off at {per_second(best)} per second from {knee.level}."


def _kept_up(levels: Sequence[LevelFigures]) -> str:
    behind = next((at for at, each in enumerate(levels) if each.calls_per_s < _KEEPS_UP * each.level.amount), None)
    if behind is None:
        return f"Throughput keeps up with {levels[-1].level}."
    reached = f"{per_second(levels[behind].calls_per_s)} of {levels[behind].level}"
    if behind == 0:
        return f"Throughput reaches only {reached}."
    return f"Throughput keeps up with {levels[behind - 1].level}, but reaches only {reached}."


def bottleneck(figures: LevelFigures) -> Bottleneck | None:
    """Return where the requests of a level lose their time. None: not in their steps."""
    steps = {name: times for name, times in figures.steps.items() if times.calls}
    if not steps or not figures.mean_s:
        return None
    queued = max(steps.values(), key=lambda times: times.queued_s / times.calls)
    if queued.queued_s / queued.calls >= _QUEUES * figures.mean_s:
        # A brief step can be the one in the queue, while another has the slots of its nodes.
        rivals = {name: times for name, times in steps.items() if times.nodes & queued.nodes or times is queued}
        return Bottleneck(_longest(rivals), "queue")
    answers = max(1, figures.calls - figures.errors)
    ran_s = sum(times.ran_s for times in steps.values()) / answers
    travel_s = sum(times.travel_s for times in steps.values()) / answers
    if max(ran_s, travel_s) < _IN_STEPS * figures.mean_s:
        return None
    if travel_s > ran_s:
        return Bottleneck(max(steps, key=lambda name: steps[name].travel_s), "transit")
    return Bottleneck(_longest(steps), "function")


def _longest(steps: Mapping[str, StepTimes]) -> str:
    return max(steps, key=lambda name: steps[name].ran_s)


def nodes_text(times: StepTimes) -> str:
    """Name the first nodes on which a step has run."""
    return listed((line(node, 30) for node in sorted(times.nodes)), 3)


def _place(figures: LevelFigures) -> str:
    if figures.calls == figures.errors:
        return ""
    found = bottleneck(figures)
    if found is None:
        return "Most of the time goes into passing requests and answers, not into the work."
    times = figures.steps[found.step]
    step = f"{line(times.function, 60)} on {nodes_text(times)}"
    if found.cause == "queue":
        return f"Requests wait for {step}."
    if found.cause == "transit":
        return f"Requests lose most time in transit to and from {step}."
    return f"Requests hardly queue, and spend most time in {step}."


def _failures(measured: Measurement) -> str:
    failed = measured.failed
    if not failed:
        return ""
    kinds = listed((f"{count:,} {line(outcome, 40)}" for outcome, count in failed.most_common()), 3)
    return f"{share_text(failed.total(), measured.calls)} of the requests failed: {kinds}."


def _generator(levels: Sequence[LevelFigures]) -> str:
    limited = [str(each.level) for each in levels if each.is_generator_limited]
    if not limited:
        return ""
    return f"With {listed(limited, 3)}, the load generator was the limit, so the cluster may take more."


def _limits(measured: Measurement) -> str:
    limits = measured.plan.limits
    if not limits:
        return ""
    wanted = " and ".join(limit.text for limit in limits)
    complete = [each for each in measured.levels if each.is_complete]
    meeting = [each for each in complete if not each.missed(limits)]
    if not meeting:
        return f"No {'level' if len(complete) == len(measured.levels) else 'complete level'} meets {wanted}."
    highest = meeting[-1].level
    lower = [str(each.level) for each in complete if each.level.amount < highest.amount and each.missed(limits)]
    but = f", but not {listed(lower, 3)}" if lower else ""
    return f"The highest level that meets {wanted} is {highest}{but}."


def misses(measured: Measurement) -> list[str]:
    """Return a line for each limit that a complete level has missed, with its figure."""
    return [
        f"{figures.level}: {_value_text(figures, limit)} misses {limit.text}"
        for figures in measured.levels
        if figures.is_complete
        for limit in figures.missed(measured.plan.limits)
    ]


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
        few = [str(each.level) for each in levels if limit.figure == "latency" and each.has_too_few(limit.rank)]
        if few and measured.status is not RunStatus.RUNNING:
            found.append(f"With {listed(few, 3)}, {limit.text} is judged on too few requests. Give more seconds.")
    if measured.failed:
        found.append("∞: a failed request counts as slower than any answer.")
    if measured.failed[NOT_SENT]:
        found.append(f"Not sent: {MOST_IN_FLIGHT:,} requests were in flight, or the generator could not keep the rate.")
    if levels and not levels[-1].is_complete and measured.status is not RunStatus.RUNNING:
        found.append("The last level is incomplete: its requests in flight were cancelled, and are not counted.")
    return found
