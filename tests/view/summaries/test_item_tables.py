"""The tables of the tab Results: their cells, their order, their filter and their limits."""

import math
from collections import namedtuple
from dataclasses import dataclass
from fractions import Fraction

import numpy as np
import pandas as pd
import pytest

from mpreg_lab import LocalCluster
from mpreg_lab.client.runs import item_results
from mpreg_lab.client.runs.item_results import ItemResults
from mpreg_lab.view.formats.cells import cells_of
from mpreg_lab.view.summaries.item_tables import ItemQuery, item_page


@dataclass
class Fit:
    slope: float


class Touchy:
    def __repr__(self):
        raise AssertionError("a cell must not run the user's code")


def test_a_value_becomes_a_few_small_cells():
    for value, cells in [
        (np.float32(0.5), {"x": 0.5}),
        (Fraction(1, 3), {"x": "1/3"}),
        (pd.Timestamp("2020-01-02"), {"x": "2020-01-02 00:00:00"}),
        ({"a": 1, "b": [1, 2]}, {"a": 1, "b": "[1, 2]"}),
        ((1, "z"), {"x[0]": 1, "x[1]": "z"}),
        (namedtuple("Pair", "low high")(1, 2), {"low": 1, "high": 2}),
        (pd.Series({"a": 1, "b": "u"}), {"a": 1, "b": "u"}),
        (pd.Series(range(13), name=7), {"x": "Series of 13 (7)"}),
        (Fit(2.0), {"slope": 2.0}),
        (np.array([0.25, 0.75]), {"mean of x": 0.5, "x": "[0.25, 0.75]"}),
        (np.zeros((50, 50)), {"x": "ndarray of 50 \N{MULTIPLICATION SIGN} 50"}),
        ([Touchy()], {"x": "[Touchy]"}),
        ("z" * 1000, {"x": "z" * 99 + "…"}),
        (10**5000, {"x": "int"}),
        (np.dtype("f8"), {"x": "float64"}),
        ({"type": np.dtype("i4"), "n": 1}, {"type": "int32", "n": 1}),
        (np.ma.masked, {"x": None}),
        (type("Odd", (tuple,), {"_fields": 2})((1, 2)), {"x": "Odd"}),
    ]:
        assert cells_of("x", value) == cells


def score(depth):
    return {"depth": depth, "score": {1: 9.0, 2: math.nan, 10: 10.5, 11: -1.0}[depth]}


@pytest.fixture(scope="module")
def run():
    with LocalCluster(1) as cluster:
        list(cluster.map(score, [1, 2, 10, 11]))
        yield cluster.runs[-1].wait()


def page_of(run, **query):
    results = ItemResults(run)
    while (table := results.tables(run.record)[0]).is_loading:
        pass
    return item_page(table, ItemQuery(**query))


def depths(page):
    return [int(row.texts[1]) for row in page.rows]


def test_a_row_has_the_variables_the_results_and_the_time_of_its_item(run):
    page = page_of(run)

    assert page.columns == ["#", "depth", "score", "Time"]
    assert page.rows[2].texts[:3] == ["2", "10", "10.5"]


def test_numbers_sort_by_value_and_missing_ones_come_last(run):
    assert depths(page_of(run, order="score")) == [11, 1, 10, 2]
    assert depths(page_of(run, order="score", descending=True, limit=2)) == [10, 1]


def test_the_filter_finds_a_text_or_the_value_of_a_column(run):
    assert depths(page_of(run, words="NaN")) == [2]
    assert depths(page_of(run, words="depth=1")) == [1]


@pytest.mark.parametrize(("most", "note"), [(4, "4 items"), (3, "the first 3 of 4 items")])
def test_a_table_says_if_it_lacks_items(run, monkeypatch, most, note):
    monkeypatch.setattr(item_results, "_MOST_ITEMS", most)

    assert page_of(run).note == note


def test_results_that_are_slow_to_load_arrive_in_several_answers(run, monkeypatch):
    monkeypatch.setattr(item_results, "_LOADING_S", -1)

    assert [bool(item.results) for item in ItemResults(run).tables(run.record)[0].items] == [True, False, False, False]
    assert page_of(run).rows[3].texts[2] == "-1"
