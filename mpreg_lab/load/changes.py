"""What has changed between load tests, with the greatest change first."""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from .findings import latency_text, per_second, share_text
from .statistics import MANY_FAILURES, LevelFigures, Measurement

_NOISE = math.log(1.1)
_FEW_FAILURES = 0.005
_THROUGHPUT_FIRST = 1.25
"""With callers, twice the throughput is half the latency. The throughput then says more."""


class _Change(NamedTuple):
    """`size` is the logarithm of a ratio, or comparable to one."""

    size: float
    text: str


def changes(tests: Sequence[Measurement]) -> str:
    """Return a sentence for each of failures, latency and throughput that can be compared."""
    if not all(each.levels for each in tests):
        return "one of the tests has measured nothing."
    found = sorted([*_failures(tests), *_throughput(tests), *_latency(tests)], key=lambda each: -each.size)
    first, *others = [each.text for each in found]
    lead = first if found[0].size >= _NOISE else f"little has changed: {first}"
    return " ".join([f"{lead}.", *(f"{text[0].upper()}{text[1:]}." for text in others)])


def _steps(texts: Sequence[str]) -> str:
    return "from " + " to ".join(texts)


def _spread(values: Sequence[float]) -> float:
    least, most = min(values), max(values)
    return 0.0 if least == most else math.log(most / least) if least > 0 else math.inf


def _ratio(values: Sequence[float], words: str) -> str:
    first, last = values[0], values[-1]
    return f", {last / first:.2f} times as {words}" if 0 < first < math.inf and 0 < last < math.inf else ""


def _failures(tests: Sequence[Measurement]) -> Iterator[_Change]:
    counts = [(sum(each.errors for each in test.judged), sum(each.calls for each in test.judged)) for test in tests]
    shares = [errors / calls for errors, calls in counts]
    if any(shares):
        change = max(shares) - min(shares)
        # Many failures also make latency infinite and throughput low, so they explain the rest.
        size = math.inf if change >= MANY_FAILURES else 0.0 if change < _FEW_FAILURES else change / MANY_FAILURES
        yield _Change(size, f"failures go {_steps([share_text(*each) for each in counts])} of the requests")


def _throughput(tests: Sequence[Measurement]) -> Iterator[_Change]:
    if all(each.plan.searches for each in tests):
        name, rates = "capacity", [0.0 if each.best is None else each.best.level.amount for each in tests]
    else:
        name, rates = "highest throughput", [max(level.calls_per_s for level in each.levels) for each in tests]
    text = f"the {name} goes {_steps([per_second(rate) for rate in rates])} per second{_ratio(rates, 'much')}"
    size = _spread(rates)
    yield _Change(size if tests[0].plan.has_rates or size < _NOISE else _THROUGHPUT_FIRST * size, text)


def _latency(tests: Sequence[Measurement]) -> Iterator[_Change]:
    """Compare the level that all tests have and in which the latency has changed most. Probes are only tried."""
    by_level = [{each.level: each for each in reversed(test.levels)} for test in tests if not test.plan.searches]
    if len(by_level) < len(tests):
        return
    shared = sorted(
        [level for level in by_level[0] if all(level in each for each in by_level)], key=lambda x: -x.amount
    )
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
