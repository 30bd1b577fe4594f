"""The numbers of a load test: a few for each request, and the figures of levels and of intervals of time.

A request that has failed counts as slower than any answer. So failures can only raise a percentile, up to infinity.
All times are seconds since the first level began.
"""

from __future__ import annotations

import math
from array import array
from bisect import bisect_left
from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from itertools import pairwise
from typing import Annotated

import msgspec

from mpreg_lab.view.drawing.histograms import percentile
from mpreg_lab.workflow.record import FaultNote, RunRecord, RunStatus

from .account import Account, Ledger, Parts
from .plan import Level, Limit, LoadPlan
from .resources import resources_of

OK, TIMEOUT, NOT_SENT, OTHER_ERRORS = "ok", "timeout", "not sent", "other errors"
"""The outcomes of requests, besides the names of exceptions."""
RANKS = (50, 95, 99)
_MOST_OUTCOMES = 20
_LEAST_REQUESTS = 5
_SAMPLE = 2_000
"""Percentiles of intervals and of a level in progress are those of at most so many requests, so updates stay brief."""
MANY_FAILURES = 0.05
"""From this share, p95 is that of a failed request."""
_KEEPS_UP = 0.95
_SLOW_WORK = 0.5
_HARDLY_QUEUED = 0.25
"""Answers that take a large part of a level arrive after it. Without a queue, a lower throughput is no overload."""
_LEAST_LATENCIES, ENOUGH_LATENCIES = 2, 10
"""A level must last so many times as long as a request, and should last so many."""
_REFUTES = 1.1
UNSETTLED = "The search has found no rate that is kept when it is tried again, so the capacity is unknown."
_PARTS_OF_LEVEL = 6
_GROWTH = 0.01
_GROWN_REQUESTS = 2
"""A backlog grows if it gains this share of the requests that are due, and at least so many."""
_STILL_GROWS = 0.2
"""The last two parts of the level must have added this share of the gain. Steady growth gives 0.4."""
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

    def sorted_latencies_s(self, rows: Iterable[int]) -> list[float]:
        """Return the latencies of some requests, with infinity for those that have failed."""
        latency_s, outcome = self.latency_s, self.outcome
        return sorted([math.inf if outcome[row] else latency_s[row] for row in rows])

    def growth_per_s(self, rows: Iterable[int], rate: float, began_s: float, seconds: float, is_probe: bool) -> float:
        """Return how many requests join the backlog of a level each second. 0: it does not grow up to the end.

        By Little's law, the backlog is the rate times the latency. Counting the requests in flight instead would take
        the start of slow work for growth. A backlog delays even the fastest requests, so this follows the lower
        quartile, which neither a few slow requests nor a brief stall moves.
        """
        parts: list[list[float]] = [[] for _ in range(_PARTS_OF_LEVEL)]
        for row in rows:
            if not math.isnan(latency_s := self.latency_s[row]) and self.outcomes[self.outcome[row]] in (OK, TIMEOUT):
                share = (self.ended_s[row] - latency_s - began_s) / seconds
                parts[max(0, min(_PARTS_OF_LEVEL - 1, int(share * _PARTS_OF_LEVEL + 1e-6)))].append(latency_s)
        parts = [sorted(part) for part in parts if part]
        if len(parts) < 3:
            return 0.0
        lows_s = [percentile(part, 25) for part in parts]
        first = min(range(len(parts)), key=lows_s.__getitem__)
        gain_s = lows_s[-1] - lows_s[first]
        # Work whose time varies moves the quartile of a few requests by chance.
        spreads_s = sorted([(part[-1] - part[0]) / len(part) for part in parts])
        chance_s = 2 * percentile(spreads_s, 50)
        # A probe of slow work has few requests, so a rate just above the capacity adds less than two to the backlog.
        is_steady = is_probe and len(parts) == _PARTS_OF_LEVEL and all(old < new for old, new in pairwise(lows_s))
        is_large = gain_s > max(_GROWTH * seconds, 0.0 if is_steady else _GROWN_REQUESTS / rate, chance_s)
        if not is_large or lows_s[-1] <= lows_s[-2] or lows_s[-1] - lows_s[-3] < _STILL_GROWS * gain_s:
            return 0.0
        slope = gain_s / (seconds * (len(parts) - 1 - first) / len(parts))
        return rate * slope / (1 + slope)


def percentiles(sorted_s: Sequence[float], ranks: Iterable[float]) -> dict[float, float]:
    """Return latencies by their ranks. They are NaN without requests."""
    if not sorted_s:
        return dict.fromkeys(ranks, math.nan)
    found = {rank: percentile(sorted_s, rank) for rank in ranks}
    return {rank: math.inf if math.isnan(each_s) else each_s for rank, each_s in found.items()}  # Between infinities.


def requests_needed(rank: float) -> int:
    """Return the number of requests from which a percentile is more than the slowest one: 20 for p95."""
    return 1 if rank == 100 else max(_LEAST_REQUESTS, math.ceil(round(100 / (100 - rank), 6)))


def requests_for(limits: Iterable[Limit]) -> int:
    """Return the number of requests that a level needs to be judged by some limits."""
    return max((requests_needed(limit.rank) for limit in limits if limit.figure == "latency"), default=0)


class StepTimes(msgspec.Struct):
    """The sums of the times of one step, or of all steps of a fan-out, on all nodes. Stored pickles name it."""

    function: str
    nodes: frozenset[str] = frozenset()
    calls: int = 0
    queued_s: float = 0.0
    travel_s: float = 0.0
    ran_s: float = 0.0
    retries_s: float = 0.0


def _step_times(account: Account) -> dict[str, StepTimes]:
    found = {}
    for name, step in account.steps.items():
        total = step.total
        nodes = frozenset(filter(None, step.nodes))
        found[name] = StepTimes(
            step.function, nodes, total.steps, total.queued_s, total.travel_s, total.ran_s, total.retries_s
        )
    return found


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
        seconds: For how long it has started requests.
        drained_s: How long its last answer took after that.
        growth_per_s: See `Requests.growth_per_s`. Only a complete level with a rate has one.
        account: None in a result of release 1.4.0.
    """

    level: Level
    began_s: float
    rows: Sequence[int]
    failures: dict[str, int]
    calls_per_s: float
    latencies_s: dict[float, float]
    mean_s: float
    steps: dict[str, StepTimes]
    is_generator_limited: bool
    is_complete: bool
    seconds: float = 0.0
    drained_s: float = 0.0
    growth_per_s: float = 0.0
    account: Account | None = None

    @property
    def calls(self) -> int:
        return len(self.rows)

    @property
    def errors(self) -> int:
        return sum(self.failures.values())

    @property
    def has_many_failures(self) -> bool:
        return self.errors >= MANY_FAILURES * self.calls > 0

    @property
    def is_kept(self) -> bool:
        """Whether the level shows that the cluster keeps up with its rate."""
        return self._seems_kept and not self.is_too_short

    @property
    def is_too_short(self) -> bool:
        """Whether it seems kept, but has ended before a backlog could show."""
        return self._seems_kept and 0 < self.seconds < _LEAST_LATENCIES * self.mean_s

    @property
    def _seems_kept(self) -> bool:
        rate = self.level.rate or 0.0
        if self.growth_per_s or self.has_many_failures:
            return False
        if rate and (account := self.account) is not None:
            queues = [each for each in resources_of(account) if each.queued_s > _GROWTH * account.parts.total_s]
            if any(each.needed_s > self.calls / rate + 1e-6 for each in queues):
                return False
        if self.calls_per_s >= _KEEPS_UP * rate:
            return True
        if self.account is None or self.is_generator_limited or self.calls_per_s < _SLOW_WORK * rate:
            return False
        parts = self.account.parts
        return parts.queued_s < _HARDLY_QUEUED * parts.total_s

    def passes(self, limits: Iterable[Limit]) -> bool:
        """Whether the capacity is at least its rate. A limit on the throughput says nothing about that."""
        return self.is_complete and self.is_kept and all(each.figure == "calls_per_s" for each in self.missed(limits))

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
        return [limit for limit in limits if not limit.holds_for(self.value_for(limit), self.level)]


def passing(plan: LoadPlan, levels: Sequence[LevelFigures]) -> list[LevelFigures]:
    """Return the levels whose rates were kept within the limits. In a search, a later probe can refute that."""
    found: list[LevelFigures] = []
    for each in levels:
        if each.level.rate and each.passes(plan.limits):
            found.append(each)
        elif plan.searches and each.is_complete and any(old.level.amount >= each.level.amount for old in found):
            # The cluster has become slower, so what it has answered now also bounds the lower rates.
            most = math.inf if each.has_many_failures else _REFUTES * each.calls_per_s
            found = [old for old in found if old.level.amount < min(each.level.amount, most)]
    return found


class LevelTally:
    """Counts the requests of a level in progress. One thread adds them, and any thread may ask for its figures.

    Args:
        seconds: For how long it starts requests at most.
        fastest_s: The latency of the fastest answer before the level.

    Attributes:
        started: The number of requests that were due.
        is_closed: Whether it starts no more requests.
        is_behind: Whether the generator has given up requests because it was too late for them.
    """

    def __init__(
        self, plan: LoadPlan, level: Level, requests: Requests, began_s: float, seconds: float, fastest_s: float
    ) -> None:
        self.level, self.began_s, self.seconds, self.fastest_s = level, began_s, seconds, fastest_s
        self.ledger = Ledger(seconds)
        self.started = 0
        self.is_closed = self.is_behind = False
        self._ranks = {*RANKS, 100, *(limit.rank for limit in plan.limits if limit.figure == "latency")}
        self._requests, self._is_probe = requests, plan.searches
        self._first_row = len(requests)
        self._rows = array("I") if plan.is_spike else None
        """None: they are consecutive."""
        self._failures = Counter[str]()
        self._ended = self._sent = self._answers = self._answers_in_time = 0
        self._last_answer_s = self._last_end_s = began_s
        self._answered_s = self._waited_s = self._late_s = self._slowest_s = 0.0

    @property
    def is_complete(self) -> bool:
        return self.is_closed and self._ended >= self.started

    def close(self, now_s: float) -> None:
        """Note that it starts no more requests. A number of requests, or the end of the data, can come early."""
        self.seconds = min(self.seconds, max(now_s - self.began_s, 1e-9))
        self.is_closed = True

    def add(self, number: int, ended_s: float, latency_s: float, late_s: float, outcome: str) -> str:
        """See `Requests.add`."""
        outcome = self._requests.add(number, ended_s, latency_s, late_s, outcome)
        if self._rows is not None:
            self._rows.append(len(self._requests) - 1)
        self._ended += 1
        if ended_s > self._last_end_s:
            self._last_end_s = ended_s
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
        self._answers_in_time += ended_s <= self.began_s + self.seconds
        self._answered_s += latency_s
        if ended_s > self._last_answer_s:
            self._last_answer_s = ended_s
        if latency_s > self._slowest_s:
            self._slowest_s = latency_s
        if latency_s < self.fastest_s:
            self.fastest_s = latency_s
        return outcome

    def figures(self, now_s: float, *, is_exact: bool = False) -> LevelFigures:
        """Return the figures so far. Exact ones take a time that grows with the number of requests."""
        failures, is_complete, rate = dict(self._failures), self.is_complete, self.level.rate
        rows = range(self._first_row, self._first_row + self._ended) if self._rows is None else self._rows[:]
        stride = 1 if is_exact else 1 + len(rows) // _SAMPLE
        latencies_s = percentiles(self._requests.sorted_latencies_s(rows[::stride]), self._ranks)
        if stride > 1:
            latencies_s[100] = self._slowest_s
        is_late = self._late_s > max(_LATE_SHARE * self._waited_s, _LATE_S * self._sent if rate else 0.0)
        seconds = self.seconds if is_complete else min(self.seconds, now_s - self.began_s)
        elapsed_s = max(seconds, (self._last_end_s if is_complete else now_s) - self.began_s)
        account = self.ledger.account(seconds, elapsed_s)
        growth_per_s = 0.0
        if rate and is_complete:
            growth_per_s = self._requests.growth_per_s(rows[::stride], rate, self.began_s, seconds, self._is_probe)
        return LevelFigures(
            self.level,
            self.began_s,
            rows,
            failures,
            self._calls_per_s(seconds),
            latencies_s,
            self._answered_s / max(1, self._answers),
            _step_times(account),
            is_late or self.is_behind,
            is_complete,
            seconds,
            elapsed_s - seconds,
            growth_per_s,
            account,
        )

    def _calls_per_s(self, seconds: float) -> float:
        """Return the higher of two means, because each is too low in one case.

        That of the level's own time lacks the requests in flight at its end, which matters for slow work. That until
        the last answer includes the wait for a single straggler.
        """
        if not self._answers or seconds <= 0:
            return 0.0
        rate = self.level.rate
        until_last_s = self._last_answer_s - self.began_s
        if rate is not None:
            # Even an idle cluster answers some time after the last request, which is due before the end of the level.
            until_last_s += 1 / rate - self.fastest_s
        return min(max(self._answers_in_time / seconds, self._answers / max(seconds, until_last_s)), rate or math.inf)


class Point(msgspec.Struct, frozen=True):
    """The requests that have ended in an interval around `at_s`. It has a latency for each of the `RANKS`.

    Attributes:
        in_flight: The mean number of requests that were sent and had no outcome.
        parts: The mean account of the requests. None: none has ended.
    """

    at_s: float
    calls_per_s: float
    errors_per_s: float
    latencies_s: tuple[float, ...]
    in_flight: float = 0.0
    parts: Parts | None = None


class _Interval:
    """The sums for one of the shortest intervals of a `Series`."""

    __slots__ = ("change", "changes_s", "ended", "parts")

    def __init__(self) -> None:
        self.change = 0
        """Requests that were sent, less those that have ended."""
        self.changes_s = 0.0
        """The sum of the times of these, with the same signs."""
        self.ended = 0
        self.parts = Parts()


class Series:
    """Divides the time into at most 100 intervals, which double as it passes. Computes the point of each once."""

    def __init__(self, requests: Requests, planned_s: float) -> None:
        self._requests = requests
        self._interval_s = min(_INTERVAL_S, planned_s / _FEWEST_POINTS)
        self._known: dict[tuple[float, float, int, int], Point] = {}
        self._intervals = defaultdict[int, _Interval](_Interval)

    def sent(self, at_s: float) -> None:
        """Note that a request is in flight."""
        interval = self._intervals[int(at_s / self._interval_s)]
        interval.change += 1
        interval.changes_s += at_s

    def ended(self, at_s: float) -> Parts:
        """Note that a request is no longer in flight. Return the sums to which its account must be added."""
        interval = self._intervals[int(at_s / self._interval_s)]
        interval.change -= 1
        interval.changes_s -= at_s
        interval.ended += 1
        return interval.parts

    def points(self, now_s: float, *, has_ended: bool) -> tuple[Point, ...]:
        """Return the intervals that are over. At the end, the last one includes the rest of the time."""
        width = 1
        while now_s > (_MOST_POINTS + 1) * width * self._interval_s:
            width *= 2
        interval_s = width * self._interval_s
        edges_s = [number * interval_s for number in range(int(now_s / interval_s) + 1)]
        count = len(self._requests)
        rows = [0, *(bisect_left(self._requests.ended_s, edge_s, hi=count) for edge_s in edges_s[1:])]
        if has_ended and now_s > 0:
            kept = max(1, len(edges_s) - 1)
            edges_s, rows = [*edges_s[:kept], now_s], [*rows[:kept], count]
        keys = [(*times_s, *ends) for times_s, ends in zip(pairwise(edges_s), pairwise(rows), strict=True)]
        sums: list[list[_Interval]] = [[] for _ in keys]
        for number, interval in self._intervals.copy().items():
            if keys and (has_ended or number // width < len(keys)):
                sums[min(number // width, len(keys) - 1)].append(interval)
        known, in_flight = {}, 0
        for key, intervals in zip(keys, sums, strict=True):
            known[key] = (not has_ended and self._known.get(key)) or self._point(*key, in_flight, intervals)
            in_flight += sum([each.change for each in intervals])
        self._known = known
        return tuple(known.values())

    def _point(
        self, start_s: float, end_s: float, first: int, stop: int, in_flight: int, intervals: Sequence[_Interval]
    ) -> Point:
        sorted_s = self._requests.sorted_latencies_s(range(first, stop, 1 + (stop - first) // _SAMPLE))
        answers = self._requests.outcome[first:stop].count(0)
        length_s = end_s - start_s
        # Each change counts from its time to the end of the interval.
        changes = sum([each.change * end_s - each.changes_s for each in intervals]) / length_s
        ended = sum([each.ended for each in intervals])
        return Point(
            start_s + length_s / 2,
            answers / length_s,
            (stop - first - answers) / length_s,
            tuple(percentiles(sorted_s, RANKS).values()),
            max(0.0, in_flight + changes),
            Parts.summed([each.parts for each in intervals]).divided(ended) if ended else None,
        )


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
        unapplied: The planned faults that were never due, as a sentence. Empty: there are none.
        is_cluster_gone: Whether all nodes are down.
        began_at: In whole seconds since 1970. None: the file of the test does not have it.
        source: The text of its cell, without secrets. Empty: it has none.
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
    unapplied: str = ""
    is_cluster_gone: bool = False
    began_at: Annotated[int, msgspec.Meta(ge=0, lt=2**34)] | None = None
    source: str = ""

    @property
    def best(self) -> LevelFigures | None:
        """The level with the highest rate that was kept within the limits. None: there is none."""
        found = [] if self.ending == UNSETTLED else passing(self.plan, self.levels)
        best = max(reversed(found), key=lambda each: each.level.amount, default=None)
        return None if best and self.plan.searches and best.calls < requests_for(self.plan.limits) else best

    @property
    def judged(self) -> tuple[LevelFigures, ...]:
        """The levels that must meet the limits. A search only tries the others."""
        if not self.plan.searches:
            return self.levels
        best = self.best
        return (best,) if best is not None else tuple(sorted(self.levels, key=lambda each: each.level.amount)[:1])

    @property
    def busiest(self) -> LevelFigures | None:
        """The level that the verdict is about: the highest, or the probe just above the capacity."""
        levels = sorted([each for each in self.levels if each.steps] or self.levels, key=lambda each: each.level.amount)
        if self.plan.searches:
            least = 0.0 if (best := self.best) is None else best.level.amount
            levels = [each for each in levels if each.level.amount > least][:1] or levels
        return levels[-1] if levels else None

    @property
    def failed(self) -> Counter[str]:
        """The number of requests of all levels for each outcome except `OK`."""
        return sum((Counter(figures.failures) for figures in self.levels), Counter())

    @property
    def calls(self) -> int:
        return sum(figures.calls for figures in self.levels)
