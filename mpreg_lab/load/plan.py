"""What a load test will do: its levels, their duration, and the limits that they must meet."""

from __future__ import annotations

import math
import operator
import re
from collections.abc import Callable, Iterable
from itertools import islice
from numbers import Integral, Real
from typing import Any, Literal

import msgspec

from mpreg_lab.errors import InvalidLoadError
from mpreg_lab.view.formats.durations import nanoseconds_of
from mpreg_lab.view.formats.style import counted

MOST_LEVELS = 20
MOST_CALLERS = 1_000
MOST_RATE = 100_000
MOST_IN_FLIGHT = 5_000
"""A request that is due while so many wait for their answers is not sent. Each needs some kilobytes."""
MOST_REQUESTS = 5_000_000
"""Their numbers take 130 MB."""
FIRST_TRIES = 20
"""A test ends if so many requests fail before one succeeds."""
LONGEST_S = 3_600
"""The limit for all levels together, and for the timeout."""
USUAL_S = 10.0
"""The duration of all levels together, unless `seconds` is given."""
_SHORTEST_USUAL_S = 1.0
_USUAL_CALLERS = 16
"""The default levels go at least this far, because async functions do not wait for slots."""

AUTO = "auto"

Numbers = float | Iterable[float] | None
Rates = Numbers | Literal["auto"]


class _Default(float):
    """A default that can be told from the same number as an argument."""


WARM_UP_S: float = _Default(0.5)
"""A test with a number of requests does without it, so that it makes no more than these."""

_FIGURE = r"p\d\d?(?:\.\d+)?|max|errors|calls_per_s"
_LIMIT = re.compile(rf"({_FIGURE}) *([<>]=?) *(\S.*)", re.IGNORECASE)
_BETWEEN_LIMITS = re.compile(rf"(?:[\s,;]+and)?[\s,;]+(?=(?:{_FIGURE}) *[<>])", re.IGNORECASE)
_NUMBER = re.compile(r"\d+(\.\d*)?|\.\d+")
_RELATIVE = re.compile(rf"baseline(?: *([+-]) *({_NUMBER.pattern}) *%)?", re.IGNORECASE)
_COMPARE: dict[str, Callable[[float, float], bool]] = {
    "<": operator.lt,
    "<=": operator.le,
    ">": operator.gt,
    ">=": operator.ge,
}


class Level(msgspec.Struct, frozen=True):
    """An amount of load: callers that each wait for their answer, or requests per second. The other one is None."""

    callers: int | None = None
    rate: float | None = None

    @property
    def amount(self) -> float:
        return self.callers or self.rate or 0

    def __str__(self) -> str:
        return f"{self.rate:,g} per second" if self.callers is None else counted(self.callers, "caller")


class Limit(msgspec.Struct, frozen=True):
    """A condition for a level, such as `p95<200ms`.

    Attributes:
        figure: "latency", "errors", "share of errors" or "calls_per_s".
        value: In seconds for a latency, and from 0 to 1 for a share.
        rank: The percentile of a latency. The maximum has 100.
        factor: The multiple of a baseline's figure that takes the place of `value`. None: the limit is absolute.
        bounds: These products, by their levels. That of a search has the empty level.
    """

    text: str
    figure: str
    sign: str
    value: float
    rank: float = 0
    factor: float | None = None
    bounds: tuple[tuple[Level, float], ...] = ()

    def value_at(self, level: Level) -> float:
        """Return what the figure of a level is compared with."""
        return next((value for each, value in self.bounds if each in (level, Level())), self.value)

    def holds_for(self, measured: float, level: Level) -> bool:
        return _COMPARE[self.sign](measured, self.value_at(level))


class LoadPlan(msgspec.Struct, frozen=True):
    """The checked options of a load test.

    Attributes:
        levels: In the order in which they run. Empty: it searches, or they depend on the cluster, see `for_slots`.
        seconds: For how long each level starts requests. None: see `seconds_of`.
        budget_s: No further level begins after this time. Only the default plan has one.
        requests: Each level ends after so many. None: only after its time.
        searches: Whether its levels are the probes of a search for the capacity.
    """

    levels: tuple[Level, ...]
    seconds: float | None
    warm_up_s: float
    timeout_s: float
    limits: tuple[Limit, ...]
    budget_s: float = math.inf
    requests: int | None = None
    searches: bool = False

    @property
    def is_spike(self) -> bool:
        """Whether its rates rise and fall. A level then does not wait for the answers of the last."""
        return len(set(self.levels)) < len(self.levels) and self.levels[0].rate is not None

    @property
    def has_rates(self) -> bool:
        return self.searches or (bool(self.levels) and self.levels[0].rate is not None)

    @property
    def level_s(self) -> float:
        return self.seconds or max(_SHORTEST_USUAL_S, USUAL_S / max(1, len(self.levels)))

    @property
    def total_s(self) -> float:
        """The expected duration of all levels. Where it is not known, this is a guess."""
        is_open = self.seconds is None and self.requests is not None and not self.has_rates
        return USUAL_S if self.searches or is_open else sum(map(self.seconds_of, self.levels))

    @property
    def most_requests(self) -> float:
        """A number that the requests cannot exceed, with those before the first level."""
        if self.requests is not None and not self.warm_up_s:
            return self.requests * max(1, len(self.levels))
        if self.searches or not self.has_rates:
            return math.inf
        due = sum(requests_at(level.amount, self.seconds_of(level)) for level in self.levels)
        return FIRST_TRIES + requests_at(max(level.amount for level in self.levels), self.warm_up_s) + due

    def seconds_of(self, level: Level) -> float:
        """Return for how long a level starts requests at most."""
        if self.requests is None:
            return self.level_s
        if level.rate is None:
            return self.seconds or LONGEST_S / len(self.levels)
        return min(self.seconds or math.inf, self.requests / level.rate)

    def for_slots(self, slots: int) -> LoadPlan:
        """Return a plan that has levels. By default, the callers double until they are twice the slots."""
        if self.levels or self.searches:
            return self
        if self.requests is not None:
            return msgspec.structs.replace(self, levels=(Level(min(slots, MOST_CALLERS)),))
        callers = [1]
        while callers[-1] < max(_USUAL_CALLERS, 2 * slots) and 2 * callers[-1] <= MOST_CALLERS:
            callers.append(2 * callers[-1])
        # Limits must be tried on each level.
        budget_s = USUAL_S if self.seconds is None and not self.limits else math.inf
        return checked_plan(msgspec.structs.replace(self, levels=tuple(map(Level, callers)), budget_s=budget_s))


def load_plan(
    callers: Numbers,
    rate: Rates,
    seconds: float | None,
    warm_up: float,
    timeout: float,
    expect: str | Iterable[str],
    requests: int | None = None,
) -> LoadPlan:
    """Return the plan for the options of `load_test`. Raises InvalidLoadError."""
    if callers is not None and rate is not None:
        raise InvalidLoadError("give callers or a rate, not both. Callers wait for their answers, and a rate does not")
    levels: list[Level] = []
    searches = isinstance(rate, str) and rate == AUTO
    if searches and requests is not None:
        raise InvalidLoadError("a search for the rate chooses its number of requests. Give seconds for each probe")
    if requests is not None and warm_up is WARM_UP_S:
        warm_up = 0
    if callers is not None:
        levels = [Level(callers=int(each)) for each in _amounts("callers", callers, MOST_CALLERS, is_whole=True)]
    elif rate is not None and not searches:
        levels = [Level(rate=each) for each in _amounts("rate", rate, MOST_RATE, is_whole=False)]
    plan = LoadPlan(
        tuple(levels),
        None if seconds is None else _number("seconds", seconds, LONGEST_S),
        _number("warm_up", warm_up, LONGEST_S, may_be_zero=True),
        _number("timeout", timeout, LONGEST_S),
        tuple(map(read_limit, _several(expect))),
        requests=None if requests is None else int(_number("requests", requests, MOST_REQUESTS, is_whole=True)),
        searches=searches,
    )
    return checked_plan(plan) if levels else plan


def requests_at(rate: float, seconds: float) -> int:
    """Return how many requests are due in this time. The first one is due at once."""
    return max(1, math.ceil(round(rate * seconds, 6)))


def limits_in(words: Iterable[str]) -> list[str]:
    """Return the limits in the words of a line, on which `p95 < 0.2 s` is four words."""
    text = " ".join(words)
    return _BETWEEN_LIMITS.split(text) if text else list(words)


def read_limit(text: object) -> Limit:
    """Read a condition. Raises InvalidLoadError."""
    found = _LIMIT.fullmatch(text.strip()) if isinstance(text, str) else None
    if found is not None and (found[1].lower() == "calls_per_s") == found[2].startswith(">"):
        whole, name, sign, value = found[0], found[1].lower(), found[2], found[3]
        number = value.removesuffix("%").strip()
        if (relative := _RELATIVE.fullmatch(value)) and name != "errors":
            if (factor := 1 + float(f"{relative[1] or ''}{relative[2] or 0}") / 100) > 0:
                if name == "calls_per_s":
                    return Limit(whole, name, sign, 0, factor=factor)
                return Limit(whole, "latency", sign, 0, 100 if name == "max" else float(name[1:]), factor)
        elif name not in ("errors", "calls_per_s"):
            if (nanoseconds := nanoseconds_of(value) or 0) > 0:
                return Limit(whole, "latency", sign, nanoseconds / 1e9, 100 if name == "max" else float(name[1:]))
        elif name == "errors" and value.endswith("%"):
            if _NUMBER.fullmatch(number) and float(number) <= 100:
                return Limit(whole, "share of errors", sign, float(number) / 100)
        elif value.isdecimal() or (name == "calls_per_s" and _NUMBER.fullmatch(value)):
            return Limit(whole, name, sign, float(value))
    raise InvalidLoadError(
        f'{text!r:.60} is not a limit. Write one such as "p95<200ms", "max<2s", "errors<1%", "errors<=0", '
        '"calls_per_s>30" or "p95<baseline+20%"'
    )


def checked_plan(plan: LoadPlan) -> LoadPlan:
    """Return a plan, unless it is too long. Raises InvalidLoadError."""
    if plan.total_s > LONGEST_S:
        raise InvalidLoadError(
            f"the levels would take {plan.total_s:,g} s, but a load test takes at most {LONGEST_S:,} s. "
            "Give fewer seconds or levels"
        )
    due = sum(
        requests_at(each.rate, plan.seconds_of(each)) if each.rate else plan.requests or 0 for each in plan.levels
    )
    if due > MOST_REQUESTS:
        raise InvalidLoadError(
            f"the levels have {due:,} requests, but a load test has at most {MOST_REQUESTS:,}. "
            "Give fewer seconds or a lower rate"
        )
    return plan


def _several(given: object) -> list[object]:
    """Return the items of an option, or its only value. An endless iterable ends after too many."""
    if isinstance(given, str | bytes) or not isinstance(given, Iterable):
        return [given]
    values = list(islice(given, MOST_LEVELS + 1))
    if len(values) > MOST_LEVELS:
        raise InvalidLoadError(f"a load test has at most {MOST_LEVELS} levels and limits. Give fewer")
    return values


def _amounts(name: str, given: object, most: int, *, is_whole: bool) -> list[float]:
    values = _several(given)
    if not values:
        raise InvalidLoadError(f"{name} is empty. Give at least one number")
    numbers = [_number(name, value, most, is_whole=is_whole) for value in values]
    return numbers if len(set(numbers)) < len(numbers) else sorted(numbers)


def _number(name: str, value: object, most: int, *, is_whole: bool = False, may_be_zero: bool = False) -> float:
    if isinstance(value, Integral if is_whole else Real) and not isinstance(value, bool):
        number: Any = value
        if 0 < number <= most or (may_be_zero and number == 0):
            return float(number)
    expected = "a whole number from 1" if is_whole else "a number from 0" if may_be_zero else "a number above 0, up"
    raise InvalidLoadError(f"{name} must be {expected} to {most:,}, not {value!r:.40}")
