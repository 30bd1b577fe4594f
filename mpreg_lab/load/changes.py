"""What has changed between load tests, with the greatest change first."""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from mpreg_lab.view.formats.style import listed
from mpreg_lab.workflow.record import RunStatus

from .findings import latency_text, per_second, share_text
from .statistics import MANY_FAILURES, LevelFigures, Measurement

_NOISE = math.log(1.1)
_FEW_FAILURES = 0.005
_THROUGHPUT_FIRST = 1.25
"""With callers, twice the throughput is half the latency. The throughput then says more."""

_Levels = Sequence[Sequence[LevelFigures]]
"""For each test, the levels that are compared."""


class _Change(NamedTuple):
    """`size` is the logarithm of a ratio, or comparable to one."""

    size: float
    text: str


def changes(tests: Sequence[Measurement]) -> str:
    """Return a sentence for each of failures, latency and throughput, under the loads that all tests have had."""
    if not all(each.levels for each in tests):
        return "one of the tests has measured nothing."
    if any(each.plan.searches for each in tests):
        if obstacle := _between_searches(tests):
            return f"{obstacle}, so they cannot be compared."
        levels, remark = [list(each.judged) for each in tests], ""
    else:
        levels = _shared_levels(tests)
        if not levels[0]:
            loads = "; ".join(map(_complete_text, tests))
            return f"the tests have no complete level in common, so they cannot be compared: {loads}."
        is_all = all(len(shared) == len(test.levels) for shared, test in zip(levels, tests, strict=True))
        shared = listed(dict.fromkeys(str(each.level) for each in levels[0]), 4)
        remark = "" if is_all else f"That is with {shared}, as not all tests have completed the other levels."
    found = [*_failures(levels), *_throughput(tests, levels), *(() if tests[0].plan.searches else _latency(levels))]
    found.sort(key=lambda each: -each.size)
    first, *others = [each.text for each in found]
    lead = first if found[0].size >= _NOISE else f"little has changed: {first}"
    return " ".join(filter(None, [f"{lead}.", *(f"{text[0].upper()}{text[1:]}." for text in others), remark]))


def _between_searches(tests: Sequence[Measurement]) -> str:
    """Return why the capacities of some tests do not mean the same. Empty: they do."""
    if not all(each.plan.searches for each in tests):
        return "only some of the tests have searched for the rate"
    if any(each.status is not RunStatus.DONE or each.ending for each in tests):
        return "one of the searches has ended early"
    limits = {
        frozenset(
            (limit.figure, limit.rank, limit.value) for limit in each.plan.limits if limit.figure != "calls_per_s"
        )
        for each in tests
    }
    return "the searches have different limits" * (len(limits) > 1)


def _shared_levels(tests: Sequence[Measurement]) -> list[list[LevelFigures]]:
    """Return the levels of each test that all have completed. A level of a spike depends on those before it."""
    complete = [[each for each in test.levels if each.is_complete] for test in tests]
    if any(test.plan.is_spike for test in tests):
        is_same = len({tuple([each.level for each in levels]) for levels in complete}) == 1
        return [levels if is_same else [] for levels in complete]
    shared = set.intersection(*({each.level for each in levels} for levels in complete))
    return [[each for each in levels if each.level in shared] for levels in complete]


def _complete_text(test: Measurement) -> str:
    return listed([str(each.level) for each in test.levels if each.is_complete], 4) or "none"


def _steps(texts: Sequence[str]) -> str:
    return "from " + " to ".join(texts)


def _spread(values: Sequence[float]) -> float:
    least, most = min(values), max(values)
    return 0.0 if least == most else math.log(most / least) if least > 0 else math.inf


def _ratio(values: Sequence[float], words: str) -> str:
    first, last = values[0], values[-1]
    return f", {last / first:.2f} times as {words}" if 0 < first < math.inf and 0 < last < math.inf else ""


def _failures(tests: _Levels) -> Iterator[_Change]:
    counts = [(sum(each.errors for each in test), sum(each.calls for each in test)) for test in tests]
    shares = [errors / calls for errors, calls in counts]
    if any(shares):
        change = max(shares) - min(shares)
        # Many failures also make latency infinite and throughput low, so they explain the rest.
        size = math.inf if change >= MANY_FAILURES else 0.0 if change < _FEW_FAILURES else change / MANY_FAILURES
        yield _Change(size, f"failures go {_steps([share_text(*each) for each in counts])} of the requests")


def _throughput(tests: Sequence[Measurement], levels: _Levels) -> Iterator[_Change]:
    if all(each.plan.searches for each in tests):
        name, rates = "capacity", [0.0 if each.best is None else each.best.level.amount for each in tests]
    else:
        name, rates = "highest throughput", [max(level.calls_per_s for level in each) for each in levels]
    text = f"the {name} goes {_steps([per_second(rate) for rate in rates])} per second{_ratio(rates, 'much')}"
    size = _spread(rates)
    yield _Change(size if tests[0].plan.has_rates or size < _NOISE else _THROUGHPUT_FIRST * size, text)


def _latency(tests: _Levels) -> Iterator[_Change]:
    """Compare the level in which the latency has changed most."""
    by_level = [{each.level: each for each in reversed(test)} for test in tests]
    shared = sorted(by_level[0], key=lambda level: -level.amount)
    found = [change for level in shared for change in _latency_of([each[level] for each in by_level])]
    if found:
        # The first is p95 of the highest level, which gives way only to a clearly greater change.
        yield max(found, key=lambda each: each.size + _NOISE * (each is found[0]))


def _latency_of(levels: Sequence[LevelFigures]) -> Iterator[_Change]:
    for rank in (95, 50):
        latencies_s = [each.latencies_s[rank] for each in levels]
        if rank == 50 or not any(each.has_too_few(rank) or math.isinf(each.latencies_s[rank]) for each in levels):
            text = f"the latency with {levels[0].level} goes {_steps(list(map(latency_text, latencies_s)))} (p{rank})"
            yield _Change(_spread(latencies_s), text + _ratio(latencies_s, "long"))
