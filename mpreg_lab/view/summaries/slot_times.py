"""Divides the time of the slots among the functions of a run.

A thousand steps that wait for the same slot wait at the same time, so their waits must not be added up.
A wait only counts while a slot is free.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from heapq import heapreplace
from typing import NamedTuple

import msgspec

from mpreg_lab.types import NodeName
from mpreg_lab.workflow.record import MEASURED_S, RunRecord, StepRecord

from .stretches import Stretch, stretches


class Share(msgspec.Struct):
    """The seconds that slots have spent on the steps of a function, in all attempts.

    Attributes:
        waiting_s: A slot was free and a step was ready, but did not run: because of a limit, a delay or imports.
        travelling_s: A slot was free while a call or a result was in transit, or between the items of a batch.
        overhead_s: The node copied and checked values around the function.
        running_s: The function ran.
        computing_s: That part of `running_s` in which it used a processor, as far as that is known.
        unmeasured_s: That part of `running_s` of which it is not known, as for an async function.
    """

    name: str
    waiting_s: float = 0.0
    travelling_s: float = 0.0
    running_s: float = 0.0
    computing_s: float = 0.0
    unmeasured_s: float = 0.0
    overhead_s: float = 0.0

    @property
    def total_s(self) -> float:
        return self.waiting_s + self.travelling_s + self.overhead_s + self.running_s

    @property
    def phases(self) -> dict[str, float]:
        """The seconds of each phase, by its name in charts. They add up to `total_s`."""
        return {
            "queued": self.waiting_s,
            "in transit": self.travelling_s,
            "copies and checks": self.overhead_s,
            "computing": self.computing_s,
            "blocked": max(0.0, self.running_s - self.computing_s - self.unmeasured_s),
            "running": self.unmeasured_s,
        }


class _Stay(NamedTuple):
    """The time in which an attempt or a stretch has occupied a slot. The ways are its transit."""

    start_s: float
    end_s: float
    ready_s: float
    way_s: float
    way_back_s: float
    function: str


def shares(record: RunRecord) -> tuple[Share, ...]:
    """Return the share of each function that has started, in the order of the workflow."""
    found: dict[str, Share] = {}
    stays: defaultdict[NodeName | None, list[_Stay]] = defaultdict(list)
    for stretch in stretches(record.table):
        if stretch.started_s[0] is not None:
            share = found.setdefault(stretch.function, Share(stretch.function))
            for node, stay in _count_attempts(record, stretch, share):
                stays[node].append(stay)
    for of_node in stays.values():
        _count_gaps(sorted(of_node), found)
    return tuple(found.values())


def _count_attempts(record: RunRecord, stretch: Stretch, share: Share) -> Iterator[tuple[NodeName | None, _Stay]]:
    """Add the time in which the steps ran to a share, and yield their stays."""
    step = StepRecord(record.table, stretch.rows[0])
    ready_s = step.ready_s or 0.0
    for attempt in step.earlier:
        if attempt.started_s is not None:
            share.running_s += attempt.ended_s - attempt.started_s
            share.unmeasured_s += attempt.ended_s - attempt.started_s
            yield attempt.node, _Stay(attempt.started_s, attempt.ended_s, ready_s, 0.0, 0.0, stretch.function)
        ready_s = attempt.ended_s
    if step.earlier and step.attempts <= len(step.earlier):
        return  # It waits for a retry, and still has the times of the last attempt.
    start_s = stretch.started_s[0]
    if stretch.has_run:
        end_s = stretch.ended_s[-1]
        ran_s = sum(stretch.ran_s)
    else:
        end_s = max(start_s, record.now_s)
        ran_s = end_s - start_s
    share.running_s += ran_s
    share.travelling_s += max(0.0, end_s - start_s - ran_s)
    if len(stretch.rows) > 1:
        brief_s = sum(filter(MEASURED_S.__gt__, stretch.ran_s))  # as in `StepRecord.usage`
        share.computing_s += brief_s
        share.unmeasured_s += ran_s - brief_s
    elif step.usage.cpu_s is None:
        share.unmeasured_s += ran_s
    else:
        share.computing_s += min(step.usage.cpu_s, ran_s)  # That of several threads can be longer.
    overhead = step.usage.overhead
    share.overhead_s += overhead.total_s
    start_s -= overhead.before_s
    end_s += overhead.after_s + overhead.packing_s
    ways_s = record.table.transit_s(stretch.rows[0]) or (0.0, 0.0)
    yield stretch.node, _Stay(start_s, end_s, ready_s, *ways_s, stretch.function)


def _count_gaps(stays: Sequence[_Stay], found: dict[str, Share]) -> None:
    """Add the time between the stays on a node to the shares of the steps that were ready or in transit then."""
    slots = [(-math.inf, 0.0, stays[0].function)] * _slots_in_use(stays)
    for stay in stays:
        free_s, way_back_s, previous = heapreplace(slots, (stay.end_s, stay.way_back_s, stay.function))
        way_back_s = min(way_back_s, max(0.0, stay.start_s - free_s))
        found[previous].travelling_s += way_back_s
        gap_s = max(0.0, stay.start_s - max(stay.ready_s, free_s + way_back_s))
        way_s = min(gap_s, stay.way_s)
        found[stay.function].travelling_s += way_s
        found[stay.function].waiting_s += gap_s - way_s
    for _, way_back_s, previous in slots:
        found[previous].travelling_s += way_back_s


def _slots_in_use(stays: Sequence[_Stay]) -> int:
    # The mean, and not the maximum: the times of different messages overlap a little, even with a single slot.
    busy_s = covered_s((stay.start_s, stay.end_s) for stay in stays)
    if not busy_s:
        return 1
    return max(1, round(sum(stay.end_s - stay.start_s for stay in stays) / busy_s))


def covered_s(spans: Iterable[tuple[float, float]], from_s: float = 0.0) -> float:
    """Return how much of the time after `from_s` is in one of the spans."""
    total_s = 0.0
    for begin_s, end_s in sorted(spans):
        total_s += max(0.0, end_s - max(begin_s, from_s))
        from_s = max(from_s, end_s)
    return total_s
