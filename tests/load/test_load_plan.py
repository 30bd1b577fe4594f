"""The options of a load test are checked before anything is sent."""

import itertools
import math

import numpy as np
import pytest

from mpreg_lab.errors import InvalidLoadError
from mpreg_lab.load.plan import Level, limits_in, load_plan, read_limit

DEFAULTS = {"callers": None, "rate": None, "seconds": None, "warm_up": 0.5, "timeout": 30, "expect": ()}


def plan(**options):
    return load_plan(**DEFAULTS | options)


@pytest.mark.parametrize(
    ("options", "named"),
    [
        *[({"callers": each}, "callers must be a whole") for each in (0, -1, 1001, 1.5, True, "4", [1, None], 10**400)],
        *[({"rate": each}, "rate must be") for each in (0, math.nan, math.inf, 100_001, -(10**400))],
        *[({"seconds": each}, "seconds must be") for each in (0, -1, math.nan, math.inf, 3601, "5")],
        *[({"timeout": each}, "timeout must be") for each in (0, None, 3601)],
        *[({"requests": each}, "requests must be a whole") for each in (0, 1.5, 5_000_001)],
        ({"rate": "auto", "requests": 5}, "chooses its number of requests"),
        ({"rate": "automatic"}, "rate must be"),
        ({"warm_up": -1}, "warm_up must be"),
        ({"callers": ()}, "callers is empty"),
        ({"callers": 1, "rate": 1}, "not both"),
        ({"callers": itertools.count(1)}, "at most 20 levels"),
        ({"callers": (1, 2), "seconds": 1801}, "at most 3,600 s"),
        ({"rate": 100_000, "seconds": 51}, "at most 5,000,000"),
    ],
)
def test_a_bad_number_is_named(options, named):
    with pytest.raises(InvalidLoadError, match=named):
        plan(**options)


def test_the_greatest_numbers_are_accepted():
    assert plan(callers=(1000, np.int64(1)), seconds=1800, warm_up=0).levels == (Level(1), Level(1000))
    assert plan(rate=100_000, seconds=50).total_s == 50
    assert len(plan(callers=range(1, 21)).levels) == 20


@pytest.mark.parametrize(("given", "rates"), [((50, 5), [5, 50]), ((5, 50, 5), [5, 50, 5]), ((9, 9), [9, 9])])
def test_levels_are_sorted_unless_one_occurs_twice(given, rates):
    assert [level.rate for level in plan(rate=given).levels] == rates


def test_the_words_of_a_line_are_joined_into_limits():
    words = ["P95", "<", "0.2", "s", "errors<1%,", "max", "<2s and p50<1s"]

    assert limits_in(words) == ["P95 < 0.2 s", "errors<1%", "max <2s", "p50<1s"]


@pytest.mark.parametrize(("slots", "most"), [(1, 16), (8, 16), (9, 32), (100, 256), (100_000, 512)])
def test_the_default_levels_reach_twice_the_slots_in_ten_seconds(slots, most):
    default = plan().for_slots(slots)

    assert (default.levels[0], default.levels[-1], default.total_s) == (Level(1), Level(most), pytest.approx(10))


@pytest.mark.parametrize(
    ("text", "meets", "misses"),
    [
        ("p95<200ms", 0.199, 0.2),
        (" p99.9 <= 1.5 s", 1.5, math.inf),
        ("P95 < 0.2 s", 0.199, 0.2),
        ("max<1min", 59, 60),
        ("errors<1%", 0.009, 0.01),
        ("errors<=0", 0, 1),
        ("calls_per_s>=2.5", 2.5, 2.4),
    ],
)
def test_a_limit_has_two_sides(text, meets, misses):
    assert (read_limit(text).holds_for(meets, Level(1)), read_limit(text).holds_for(misses, Level(1))) == (True, False)


@pytest.mark.parametrize(
    "text", ["p95<200", "p95>1s", "p100<1s", "p95<-1s", "p95<1%", "errors<0.01", "errors<101%", "calls_per_s<3", "", 3]
)
def test_an_unclear_limit_is_refused(text):
    with pytest.raises(InvalidLoadError, match="is not a limit"):
        plan(expect=text)
