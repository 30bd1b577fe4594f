"""The numbers of a load test: a few for each request, and the figures of levels and of intervals of time.

A request that has failed counts as slower than any answer. So failures can only raise a percentile, up to infinity.
All times are seconds since the first level began.
"""

from __future__ import annotations

import math
from array import array
from bisect import bisect_left
from collections import Counter
from collections.abc import Iterable, Sequence
from itertools import pairwise

import msgspec

from mpreg_lab.view.drawing.histograms import percentile
from mpreg_lab.workflow.record import FaultNote, RunRecord, RunStatus, StepRecord
from mpreg_lab.workflow.steps.names import line_of

from .plan import Level, Limit, LoadPlan

OK, TIMEOUT, NOT_SENT, OTHER_ERRORS = "ok", "timeout", "not sent", "other errors"
"""The outcomes of requests, besides the names of exceptions."""
RANKS = (50, 95, 99)
_MOST_OUTCOMES = 20
_LEAST_REQUESTS = 5
_SAMPLE = 2_000
"""Percentiles of intervals and of a level in progress are those of at most so many requests, so updates stay brief."""
_ALL_STEPS = 100
_STEPS_STRIDE = 11
"""After the first answers of a level, only the steps of every n-th are read. That takes a tenth of a brief request."""
_LATE_SHARE = 0.2
"""The generator was the limit if requests have spent a greater share of their time waiting for it."""
_LATE_S = 0.005
"""With a rate, it must also have been this late on average. Timers are only accurate to about a millisecond."""
_MOST_POINTS = 100
_FEWEST_POINTS = 10
_INTERVAL_S = 0.5
_ANSWER_DIGITS = 9
"""Latencies are rounded to nanoseconds, so that the error of a subtraction does not decide about a limit."""


class Requests:
    """The requests that have ended, in that order, at 26 bytes each. One thread adds them, and any thread may read.

    Attributes:
        number: The position of each among all that were started, with those of the warm-up.
        latency_s: NaN if it was not sent.
        late_s: How long it waited for the generator.
        outcome: Its position in `outcomes`.
    """

    def __init__(self) -> None:
        self.outcomes = [OK]
        self.number = array("I")
        self.latency_s = array("d")
        self.late_s = array("f")
        self.outcome = array("H")
        self.ended_s = array("d")

    def __len__(self) -> int:
        return len(self.ended_s)

    def add(self, number: int, ended_s: float, latency_s: float, late_s: float, outcome: str) -> str:
        """Add a request, and return the outcome under which it is counted."""
        if outcome not in self.outcomes:
            if len(self.outcomes) > _MOST_OUTCOMES and outcome not in (TIMEOUT, NOT_SENT):
                outcome = OTHER_ERRORS
            if outcome not in self.outcomes:
                self.outcomes.append(outcome)
        self.number.append(number)
        self.latency_s.append(round(latency_s, _ANSWER_DIGITS))
        self.late_s.append(late_s)
        self.outcome.append(self.outcomes.index(outcome))
        self.ended_s.append(ended_s)  # Last, because it gives the length.
        return outcome

    def sorted_latencies_s(self, rows: slice) -> list[float]:
        """Return the latencies of some requests, with infinity for those that have failed."""
        pairs = zip(self.latency_s[rows], self.outcome[rows], strict=True)
        return sorted([math.inf if outcome else latency_s for latency_s, outcome in pairs])


def percentiles(sorted_s: Sequence[float], ranks: Iterable[float]) -> dict[float, float]:
    """Return latencies by their ranks. They are NaN without requests."""
    if not sorted_s:
        return dict.fromkeys(ranks, math.nan)
    found = {rank: percentile(sorted_s, rank) for rank in ranks}
    return {rank: math.inf if math.isnan(each_s) else each_s for rank, each_s in found.items()}  # Between infinities.


def requests_needed(rank: float) -> int:
    """Return the number of requests from which a percentile is more than the slowest one: 20 for p95."""
    return 1 if rank == 100 else max(_LEAST_REQUESTS, math.ceil(round(100 / (100 - rank), 6)))


class StepTimes(msgspec.Struct):
    """The sums of the times of one step, or of all steps of a fan-out, in the requests of a level."""

    function: str
    nodes: frozenset[str] = frozenset()
    calls: int = 0
    queued_s: float = 0.0
    travel_s: float = 0.0
    ran_s: float = 0.0

    def add(self, node: str | None, queued_s: float, travel_s: float, ran_s: float, weight: int = 1) -> None:
        if node is not None and node not in self.nodes:
            self.nodes |= {node}
        self.calls += weight
        self.queued_s += weight * queued_s
        self.travel_s += weight * travel_s
        self.ran_s += weight * ran_s


class LevelFigures(msgspec.Struct, frozen=True):
    """What a level has measured.

    Attributes:
        rows: Its requests in `Requests`.
        failures: The number of requests for each outcome except `OK`.
        calls_per_s: Only successful requests count.
        latencies_s: By rank.
        mean_s: The mean latency of the successful requests.
        is_generator_limited: Whether the generator could not produce the load.
        is_complete: Whether it has had all its time, and all its requests have ended.
    """

    level: Level
    began_s: float
    rows: range
    failures: dict[str, int]
    calls_per_s: float
    latencies_s: dict[float, float]
    mean_s: float
    steps: dict[str, StepTimes]
    is_generator_limited: bool
    is_complete: bool

    @property
    def calls(self) -> int:
        return len(self.rows)

    @property
    def errors(self) -> int:
        return sum(self.failures.values())

    def has_too_few(self, rank: float) -> bool:
        return self.calls < requests_needed(rank)

    def value_for(self, limit: Limit) -> float:
        """Return the figure that a limit is about."""
        if limit.figure == "latency":
            return self.latencies_s[limit.rank]
        if limit.figure == "calls_per_s":
            return self.calls_per_s
        return self.errors if limit.figure == "errors" else self.errors / self.calls

    def missed(self, limits: Iterable[Limit]) -> list[Limit]:
        return [limit for limit in limits if not limit.holds_for(self.value_for(limit))]


class LevelTally:
    """Counts the requests of the level in progress. One thread adds them, and any thread may ask for its figures."""

    def __init__(self, plan: LoadPlan, level: Level, requests: Requests, began_s: float) -> None:
        self.level = level
        self.is_behind = False
        """Whether the generator has given up requests because it was too late for them."""
        self._seconds = plan.level_s
        self._ranks = {*RANKS, 100, *(limit.rank for limit in plan.limits if limit.figure == "latency")}
        self._requests = requests
        self._began_s = began_s
        self._first_row = len(requests)
        self._failures = Counter[str]()
        self._steps: dict[str, StepTimes] = {}
        self._sent = self._answers = self._answers_in_time = 0
        self._first_answer_s = math.inf
        self._last_answer_s = began_s
        self._answered_s = self._waited_s = self._late_s = self._slowest_s = 0.0

    def add(self, number: int, ended_s: float, latency_s: float, late_s: float, outcome: str) -> str:
        """See `Requests.add`."""
        outcome = self._requests.add(number, ended_s, latency_s, late_s, outcome)
        if outcome != NOT_SENT:
            self._sent += 1
            self._late_s += late_s
            # With a rate, the latency includes the delay.
            self._waited_s += latency_s if self.level.rate else latency_s + late_s
        if outcome != OK:
            self._failures[outcome] += 1
            self._slowest_s = math.inf
            return outcome
        self._answers += 1
        self._answers_in_time += ended_s <= self._began_s + self._seconds
        self._first_answer_s = min(self._first_answer_s, ended_s)
        self._last_answer_s = max(self._last_answer_s, ended_s)
        self._answered_s += latency_s
        self._slowest_s = max(self._slowest_s, latency_s)
        return outcome

    @property
    def weight(self) -> int:
        """For how many answers the steps of the latest one stand. 0: they need not be added."""
        if self._answers <= _ALL_STEPS:
            return 1
        return 0 if self._answers % _STEPS_STRIDE else _STEPS_STRIDE

    def times_of(self, step: str, function: str) -> StepTimes:
        """Return the sums for a step, which it shares with the others of its fan-out."""
        line = line_of(step)
        return self._steps.get(line) or self._steps.setdefault(line, StepTimes(function))

    def add_steps(self, record: RunRecord, weight: int) -> None:
        """Add the times of the steps of a request that have run."""
        table = record.table
        for row, name in enumerate(table.names):
            step = StepRecord(table, row)
            if (ran_s := step.ran_s) is not None:
                times = self.times_of(name, table.functions[row])
                times.add(table.node[row], step.queued_s or 0.0, step.travel_s or 0.0, ran_s, weight)

    def figures(self, now_s: float, *, is_exact: bool = False, is_complete: bool = False) -> LevelFigures:
        """Return the figures so far. Exact percentiles take a time that grows with the number of requests."""
        failures = dict(self._failures)
        rows = range(self._first_row, len(self._requests))
        stride = 1 if is_exact else 1 + len(rows) // _SAMPLE
        latencies_s = percentiles(self._requests.sorted_latencies_s(slice(rows.start, rows.stop, stride)), self._ranks)
        if stride > 1:
            latencies_s[100] = self._slowest_s
        is_late = self._late_s > max(_LATE_SHARE * self._waited_s, _LATE_S * self._sent if self.level.rate else 0.0)
        return LevelFigures(
            self.level,
            self._began_s,
            rows,
            failures,
            self._calls_per_s(self._seconds if is_complete else min(self._seconds, now_s - self._began_s)),
            latencies_s,
            self._answered_s / max(1, self._answers),
            {name: msgspec.structs.replace(times) for name, times in self._steps.copy().items()},
            is_late or self.is_behind,
            is_complete,
        )

    def _calls_per_s(self, seconds: float) -> float:
        """Return the higher of two means, because each is too low in one case.

        That of the level's own time lacks the requests in flight at its end, which matters for slow work. That until
        the last answer includes the wait for a single straggler.
        """
        if not self._answers or seconds <= 0:
            return 0.0
        rate = self.level.rate
        if rate is None:
            until_last = self._answers / max(seconds, self._last_answer_s - self._began_s)
        else:
            # Answers trail their requests by the latency, so this counts from the first one.
            until_last = self._answers / max(seconds, self._last_answer_s - self._first_answer_s + 1 / rate)
        return min(max(self._answers_in_time / seconds, until_last), rate or math.inf)


class Point(msgspec.Struct, frozen=True):
    """The requests that have ended in an interval around `at_s`. It has a latency for each of the `RANKS`."""

    at_s: float
    calls_per_s: float
    errors_per_s: float
    latencies_s: tuple[float, ...]


class Series:
    """Divides the time into at most 100 intervals, which double as it passes. Computes the point of each once."""

    def __init__(self, requests: Requests, planned_s: float) -> None:
        self._requests = requests
        self._interval_s = min(_INTERVAL_S, planned_s / _FEWEST_POINTS)
        self._known: dict[tuple[float, float, int, int], Point] = {}

    def points(self, now_s: float, *, has_ended: bool) -> tuple[Point, ...]:
        """Return the intervals that are over. At the end, the last one includes the rest of the time."""
        interval_s = self._interval_s
        while now_s > (_MOST_POINTS + 1) * interval_s:
            interval_s *= 2
        edges_s = [number * interval_s for number in range(int(now_s / interval_s) + 1)]
        count = len(self._requests)
        rows = [0, *(bisect_left(self._requests.ended_s, edge_s, hi=count) for edge_s in edges_s[1:])]
        if has_ended and now_s > 0:
            kept = max(1, len(edges_s) - 1)
            edges_s, rows = [*edges_s[:kept], now_s], [*rows[:kept], count]
        keys = [(*times_s, *ends) for times_s, ends in zip(pairwise(edges_s), pairwise(rows), strict=True)]
        known = self._known
        self._known = known = {key: known.get(key) or self._point(*key) for key in keys}
        return tuple(known.values())

    def _point(self, start_s: float, end_s: float, first: int, stop: int) -> Point:
        sorted_s = self._requests.sorted_latencies_s(slice(first, stop, 1 + (stop - first) // _SAMPLE))
        answers = self._requests.outcome[first:stop].count(0)
        length_s = end_s - start_s
        latencies_s = tuple(percentiles(sorted_s, RANKS).values())
        return Point(start_s + length_s / 2, answers / length_s, (stop - first - answers) / length_s, latencies_s)


class Example(msgspec.Struct, frozen=True):
    """A request whose record is kept. `message` is that of its error."""

    outcome: str
    latency_s: float
    record: RunRecord
    message: str = ""


class Measurement(msgspec.Struct, frozen=True):
    """A load test at one moment. Its size does not depend on the number of requests.

    Attributes:
        name: The name of the function or the workflow. May be empty.
        ending: Why it has ended early, as a sentence. Empty: it has not.
        levels: The levels that have a request.
        current: The level in progress. None: the warm-up, or the end.
        graph: The record of a successful request.
        slowest: The slowest successful request.
        failures: The first request of each other outcome.
    """

    name: str
    plan: LoadPlan
    status: RunStatus
    ending: str
    now_s: float
    levels: tuple[LevelFigures, ...]
    current: Level | None
    points: tuple[Point, ...]
    faults: tuple[FaultNote, ...]
    graph: RunRecord | None
    slowest: Example | None
    failures: tuple[Example, ...]

    @property
    def failed(self) -> Counter[str]:
        """The number of requests of all levels for each outcome except `OK`."""
        return sum((Counter(figures.failures) for figures in self.levels), Counter())

    @property
    def calls(self) -> int:
        return sum(figures.calls for figures in self.levels)
