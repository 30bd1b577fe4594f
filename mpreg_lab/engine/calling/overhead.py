"""Divides the time of a step between the user's function and the copies and checks around it."""

from __future__ import annotations

from mpreg_lab.engine.stopwatch import Counters, Stopwatch, imported
from mpreg_lab.workflow.record import MEASURED_S, Overhead

from .usage import Meter


def overhead_of(
    stopwatch: Stopwatch,
    began_s: float,
    ended_s: float,
    *,
    excluded_s: float = 0.0,
    packing_s: float = 0.0,
    meter: Meter | None = None,
) -> Overhead | None:
    """Return the overhead of a step that has just ended on this thread. None: it is too brief, or not known.

    Args:
        excluded_s: How much of the time between `began_s` and `ended_s` counts as waiting, such as imports.
        packing_s: The time since `ended_s`.
    """
    if stopwatch.started_s < began_s:
        return None
    before_s = stopwatch.started_s - began_s - excluded_s + min(excluded_s, _import_s_since(stopwatch.at_start))
    after_s = ended_s - stopwatch.stopped_s - min(excluded_s, _import_s_since(stopwatch.at_stop))
    if stopwatch.takes_turns:  # Waiting for a turn is no work.
        before_s = 0.0 if meter is None else min(before_s, meter.thread_s_until(stopwatch.at_start))
    whole_s = max(0.0, ended_s - began_s - excluded_s)
    before_s = min(max(0.0, before_s), whole_s)
    after_s = min(max(0.0, after_s), whole_s - before_s)
    overhead = Overhead(before_s, after_s, max(0.0, packing_s))
    return overhead if overhead.total_s >= MEASURED_S else None


def _import_s_since(counters: Counters | None) -> float:
    return 0.0 if counters is None else imported.total_s - counters.import_s
