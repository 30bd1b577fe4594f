"""A result is kept as JSON or HTML, and compared with others."""

import json
import math
import pickle
from pathlib import Path

import pytest

from mpreg_lab import LoadResult
from mpreg_lab.errors import SavedRunError
from mpreg_lab.testing.faults import Kill
from tests.simulation.test_load import INFERENCE, PIPELINE, load_of
from tests.simulation.test_load import links_take_no_time as links_take_no_time

FIXTURES = Path(__file__).parents[1] / "stored/fixtures/load"
FORMAT_1 = (FIXTURES / "format-1.json").read_text(encoding="utf-8")


@pytest.mark.parametrize("rate", [(20, 60, 20), "auto"])
def test_json_has_the_whole_result(rate, tmp_path):
    faults = [(0.71, Kill("gpu-2"))] * (rate != "auto")
    load = load_of(INFERENCE, PIPELINE, rate=rate, seconds=0.5, faults=faults, expect="calls_per_s>1")

    load.to_json(tmp_path / "load.json")
    read = LoadResult.from_json((tmp_path / "load.json").read_bytes())

    assert (repr(read), read.to_html()) == (repr(load), load.to_html())
    assert json.loads(read.to_json()) == json.loads(load.to_json(), parse_constant=pytest.fail)
    assert (read.bottleneck, read.capacity, read.faults) == (load.bottleneck, load.capacity, load.faults)
    assert read.requests().equals(load.requests())
    assert read.frame().equals(load.frame())


def test_a_file_of_format_1_opens():
    load = LoadResult.from_json(FORMAT_1)

    assert list(load.frame()["calls"]) == [5, 20]
    assert (load.errors, load.frame()["max_s"][1]) == ({"NodeLostError": 1}, math.inf)
    assert (load.bottleneck.cause, load.bottleneck.nodes) == ("node", ("gpu-2",))
    assert set(load.slowest.record.steps) == {"features", "label"}


def test_the_fields_of_the_file_have_not_changed_without_its_number():
    def without_new_fields(new, old):
        if isinstance(old, dict):
            return {key: without_new_fields(new[key], old[key]) for key in old}
        return list(map(without_new_fields, new, old, strict=True)) if isinstance(old, list) else new

    old, new = (json.loads(text)["test"]["levels"] for text in (FORMAT_1, LoadResult.from_json(FORMAT_1).to_json()))

    assert without_new_fields(new, old) == old


def test_a_pickle_of_1_4_0_opens_and_is_a_baseline():
    old = pickle.loads((FIXTURES / "1.4.0.pickle").read_bytes())

    assert (list(old.frame()["callers"]), len(old.requests()), old.bottleneck) == ([1, 4], old._measured.calls, None)
    assert "Where requests wait" in old._repr_html_()
    assert repr(LoadResult.from_json(old.to_json())) == repr(old)
    assert "the highest throughput goes from" in repr(old.compare(load_of(callers=(1, 4), seconds=0.5)))


@pytest.mark.parametrize(
    ("text", "named"),
    [
        ("", "not a load test"),
        ('{"format": "mpreg_lab run", "version": 1}', "not a load test"),
        (FORMAT_1[:900], "not a load test"),
        (FORMAT_1.replace('"version":1,"test"', '"version":2,"test"'), "has format 2"),
        (FORMAT_1.replace('"rows":[0,', '"rows":[99,'), "disagree"),
        (FORMAT_1.replace('"outcome":[0,', '"outcome":[-1,'), "not a load test"),
    ],
    ids=["empty", "run", "cut", "newer", "row", "outcome"],
)
def test_other_text_is_refused(text, named):
    with pytest.raises(SavedRunError, match=named):
        LoadResult.from_json(text)


def test_the_page_has_the_charts_with_their_values_and_needs_nothing_else():
    page = LoadResult.from_json(FORMAT_1).to_html()

    assert page.count("<svg") == 6  # For a wide and for a narrow window.
    for text in (">offered<", ">requests in flight<", ">slots in use<", "answered per second", "default-src"):
        assert text in page
    assert "log scale" not in page
    assert "<script" not in page


def headline(*tests):
    first, *others = (load_of(slots=8, rate=20, seconds=1, **each) for each in tests)
    return repr(first.compare(*others)).split("\n")[0].removeprefix("Load tests compared: ")


def test_a_comparison_leads_with_what_changed_most():
    slow, failing = {"kwargs": {"seconds": 0.2}}, {"kwargs": lambda number: {"fails": number % 4 == 3, "seconds": 0.2}}

    assert headline(slow, {}).startswith("the latency with 20 per second goes from 200 ms to 50.0 ms")
    assert headline({}, failing).startswith("failures go from 0% to 25% of the requests. The latency")
    assert headline({}, {}).startswith("little has changed")


def compared(first, second):
    return repr(load_of(**first).compare(load_of(**second))).split("\n")[0].removeprefix("Load tests compared: ")


def test_only_equal_loads_are_compared():
    few, many, search = {"callers": 1, "seconds": 1}, {"callers": (1, 4), "seconds": 1}, {"rate": "auto", "seconds": 1}

    assert compared(many, {"rate": 2, "seconds": 1}).endswith("cannot be compared: 1 caller, 4 callers; 2 per second.")
    assert compared(few, many).startswith("little has changed")
    assert compared(few, many).endswith("That is with 1 caller, as not all tests have completed the other levels.")
    assert "cannot be compared" in compared({"rate": (5, 50, 5), "seconds": 1}, {"rate": (5, 50), "seconds": 1})
    assert compared(search, many).startswith("only some of the tests have searched")
    assert compared(search, search | {"expect": "p95<90ms"}).startswith("the searches have different limits")


@pytest.mark.parametrize("kind", [str, Path])
def test_a_result_is_read_from_its_path(kind):
    assert repr(LoadResult.from_json(kind(FIXTURES / "format-1.json"))) == repr(LoadResult.from_json(FORMAT_1))
    with pytest.raises(FileNotFoundError):
        LoadResult.from_json(kind("missing.json"))


def test_several_tests_are_compared_by_their_names():
    first, *others = (load_of(nodes=count, callers=6, seconds=0.52, name=f"{count} nodes") for count in (1, 2, 3))

    every = first.compare(*others)

    assert "compared: the highest throughput goes from 20 to 40 to 60 per second" in repr(every)
    assert list(every.frame()["test"]) == ["1 nodes", "2 nodes", "3 nodes"]
    assert list(first.compare(first, first).frame()["test"]) == ["test 1", "test 2", "test 3"]
    with pytest.raises(TypeError, match="not str"):
        first.compare(first, "baseline.json")
