"""Limits that are relative to an earlier test. The times are simulated."""

import pytest

from mpreg_lab import LoadResult
from mpreg_lab.errors import InvalidLoadError, LoadTestError
from tests.simulation.test_load import links_take_no_time as links_take_no_time
from tests.simulation.test_load import load_of


def taking(work_s, **options):
    return load_of(kwargs={"seconds": work_s}, **options)


def test_each_level_is_held_against_its_own_figure(tmp_path):
    taking(0.1, callers=(1, 4), seconds=2).to_json(saved := tmp_path / "baseline.json")
    limits = ["p90<baseline+20%", "calls_per_s>=baseline-25%"]

    load = taking(0.11, baseline=saved, expect=limits)
    with pytest.raises(LoadTestError) as raised:
        taking(0.125, baseline=str(saved), expect=limits)

    assert load.frame()[["callers", "meets_limits"]].values.tolist() == [[1, True], [4, True]]
    assert repr(LoadResult.from_json(load.to_json())) == repr(load)
    assert raised.value.__notes__[0].splitlines() == [
        "1 caller: 125 ms misses p90<baseline+20%, which is 120 ms",
        "4 callers: 250 ms misses p90<baseline+20%, which is 240 ms",
    ]


def test_a_search_is_held_against_the_capacity():
    before = taking(0.1, rate="auto", seconds=2)

    assert taking(0.1, baseline=before, expect="calls_per_s>baseline-10%").capacity == before.capacity
    with pytest.raises(LoadTestError, match="missed calls_per_s>baseline-10%"):
        taking(0.2, baseline=before, expect="calls_per_s>baseline-10%")


@pytest.mark.parametrize(
    ("options", "named"),
    [
        ({"callers": 2}, "no complete level with 2 callers. It has: 1 caller"),
        ({"rate": 1}, "no complete level with 1 per second"),
        ({"rate": "auto"}, "a search tries other rates"),
        ({"rate": "auto", "expect": "calls_per_s>baseline"}, "must be a search"),
        ({"expect": "p95<1s"}, "no limit uses the baseline"),
        ({"expect": "errors<baseline"}, "not a limit"),
        ({"expect": "p95<baseline-100%"}, "not a limit"),
        ({"baseline": None}, "needs a baseline"),
        ({"baseline": 3}, "must be the result of a load test"),
        ({"baseline": __file__}, "not a load test"),
    ],
)
def test_what_cannot_be_compared_is_refused(options, named):
    given = {"baseline": taking(0.1, callers=1, seconds=1), "expect": "p95<baseline+20%"}

    with pytest.raises(InvalidLoadError, match=named):
        taking(0.1, **given | options)


def test_a_baseline_with_failures_sets_no_infinite_limit():
    before = load_of(callers=1, seconds=1, kwargs=lambda number: {"fails": number % 2 == 1})

    with pytest.raises(InvalidLoadError, match="any test would meet"):
        taking(0.1, baseline=before, expect="p95<baseline+20%")
