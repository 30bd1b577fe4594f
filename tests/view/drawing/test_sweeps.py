"""The chart of a sweep: its kind, its marks, and its form in saved notebooks."""

import math
import random
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from fractions import Fraction
from xml.etree import ElementTree

import pandas as pd
import pytest

from mpreg_lab.view.drawing.sweep_svg import sweep_svg
from mpreg_lab.view.drawing.sweeps import sweep_chart
from mpreg_lab.view.formats.cells import cells_of, result_cells
from mpreg_lab.view.formats.spreads import Spread
from mpreg_lab.view.reports.results_tab import page_of_items
from mpreg_lab.view.summaries.item_tables import ChartQuery, Item, ItemQuery, ItemTable, columns_of
from mpreg_lab.workflow.parameters import parameters_of


def items_of(results, **parameters):
    return [
        Item(at, None, {name: column[at] for name, column in parameters.items()}, result_cells(result))
        for at, result in enumerate(results)
    ]


def chart_of(results, query=None, **parameters):
    return sweep_chart(columns_of(items_of(results, **parameters)), query or ChartQuery())


def test_the_parameters_decide_the_kind_of_the_chart():
    for parameters, kind, title in [
        ({"depth": [1, 2, 3, 4]}, "line", "result by depth"),
        ({"i": range(4), "depth": [2, 4, 6, 8]}, "line", "result by depth"),
        ({"depth": [1, 1, 2, 2], "fold": [1, 2, 1, 2]}, "line", "result by depth"),
        ({"depth": [1, 2, 3, None]}, "bars", "result by depth"),
        ({"model": "abcd"}, "bars", "result by model"),
        ({"model": "aabb", "C": [1, 10, 1, 10]}, "heat map", "result by C and model"),
        ({"min_samples_split": [2, 4, 8, 16]}, "line", "result by min_samples_split"),
        ({"validation_split": [0.1, 0.2, 0.3, 0.4]}, "line", "result by validation_split"),
        ({"split": range(4)}, "histogram", "histogram of result"),
        ({"seed": range(4)}, "histogram", "histogram of result"),
        ({}, "histogram", "histogram of result"),
    ]:
        chart = chart_of([0.5, 0.6, 0.7, 0.8], **parameters)
        assert (chart.kind, chart.title) == (kind, title), parameters
        assert sorted(item for mark in chart.marks for item in mark.items) == [0, 1, 2, 3], parameters


@pytest.mark.parametrize(("count", "kind"), [(30, "bars"), (31, "histogram")])
def test_many_names_get_a_histogram(count, kind):
    assert chart_of(range(count), shop=[f"shop {n}" for n in range(count)]).kind == kind


def test_results_that_cannot_be_plotted_get_no_chart():
    for results in (["a", "b"], [None, None], [math.nan, math.inf], [True, False], [[1], [2]], [1.0]):
        assert chart_of(results, depth=[1, 2]) is None, results


def test_a_sweep_over_dates_is_a_line_with_round_labels():
    def every(first, step, count):
        return [first + number * step for number in range(count)]

    day, hour = timedelta(days=1), timedelta(hours=1)
    for dates, labels in [
        (every(date(2024, 3, 1), day, 3), "2024-03-01 2024-03-02 2024-03-03"),
        (every(date(2024, 3, 1), day, 31), "2024-03-04 2024-03-11 2024-03-18 2024-03-25"),
        (list(pd.date_range("2024-01-15", periods=120)), "2024-02 2024-03 2024-04 2024-05"),
        (list(pd.period_range("2023-12", periods=3, freq="M")), "2023-12 2024-01 2024-02"),
        ([date(year, 1, 1) for year in range(1999, 2021)], "2000 2005 2010 2015 2020"),
        (every(datetime(2024, 3, 1, 5, tzinfo=UTC), hour, 8), "06:00 08:00 10:00 12:00"),
        ([date.min, date.max], "2000 4000 6000 8000"),
    ]:
        chart = chart_of(range(len(dates)), **parameters_of({"day": dates}))
        assert (chart.kind, " ".join(label.text for label in chart.x.labels)) == ("line", labels)
        assert [mark.items for mark in chart.marks] == [[at] for at in range(len(dates))]


def test_dates_lie_at_their_distances_and_other_texts_stay_names():
    chart = chart_of([1, 2, 3], day=["2024-03-05", "2024-03-01", "2024-03-02"])
    first, second, fifth = (mark.x for mark in chart.marks)

    assert fifth - first == pytest.approx(4 * (second - first), abs=1e-3)
    assert chart.summary == "Highest 3 at day=2024-03-02. Lowest 1 at day=2024-03-05."
    for names in (["2024-03-01", "total"], ["2023-24", "2024-25"]):
        assert chart_of([1, 2], season=names).kind == "bars"


def test_exact_and_missing_numbers_are_plotted():
    for results in (
        [Decimal("10.50"), Decimal(9), Decimal("NaN")],
        [Decimal(10), Decimal(9), None],
        [Fraction(21, 2), Fraction(9), None],
        [10.5, 9, pd.NA],
        [{"price": Decimal("1E+1")}, {"price": Decimal(9)}, {"price": pd.NA}],
    ):
        assert chart_of(results, depth=[1, 2, 3]).summary.endswith("at depth=1. Lowest 9 at depth=2."), results
    for texts in (["10", "9"], ["1.5", "a"], ["01.5", "02.5"]):
        assert chart_of(texts, depth=[1, 2]) is None, texts


def test_decimals_of_a_loop_keep_their_digits_and_sort_as_numbers():
    prices = [Decimal("1234567.80"), Decimal("9.10"), Decimal(10)]
    items = [Item(at, None, {}, cells_of("price", price)) for at, price in enumerate(prices)]

    page = page_of_items(ItemTable("loop", items, 3), ItemQuery(order="price"))

    assert [row.texts[1] for row in page.items.rows] == ["9.10", "10", "1234567.80"]
    assert page.chart.title == "histogram of price"


def test_a_point_is_the_mean_of_its_replicates_and_lies_at_its_labels():
    chart = chart_of([1.0, 3.0, 4.0, 6.0, 0.0, math.nan], C=[1, 1, 10, 10, 100, 100], fold=[1, 2] * 3)
    across, up = ({label.text: label.at for label in axis.labels} for axis in (chart.x, chart.y))

    assert [(mark.x, mark.y) for mark in chart.marks] == [
        (across[x], up[y]) for x, y in (("1", "2"), ("10", "5"), ("100", "0"))
    ]
    assert across["10"] == 0.5
    assert chart.marks[0].reach == (up["1"], up["3"])
    assert chart.summary == "Highest 5 at C=10. Lowest 0 at C=100."
    assert "1 result of NaN" in chart.note


def test_a_heat_map_has_all_its_cells_before_their_results():
    chart = chart_of([1.0, 2.0, None, None], a=[1, 1, 2, 2], b=[1, 2, 1, 2])

    assert [(mark.items, mark.label) for mark in chart.marks] == [([1], "2"), ([3], ""), ([0], "1"), ([2], "")]


def test_close_parameters_and_results_read_differently():
    grid = chart_of([1, 2, 3, 4], beta=[0.99999, 0.999999] * 2, year=[2019.25, 2019.25, 2019.5, 2019.5])
    close = chart_of([0.99991, 0.99993], rate=[0.1 + 0.2, 1 / 3])

    assert [label.text for label in grid.x.labels] == ["0.99999", "0.999999"]
    assert sorted(label.text for label in grid.y.labels) == ["2019.25", "2019.5"]
    assert close.summary == "Highest 0.99993 at rate=0.333333. Lowest 0.99991 at rate=0.3."


def test_the_score_is_plotted_until_the_user_chooses_other_columns():
    results = [{"fit_time": n / 2, "train_score": 1.0, "test_score": n / 10} for n in range(3)]

    for query, title in [
        (ChartQuery(), "test_score by depth"),
        (ChartQuery("fit_time", "test_score"), "fit_time by test_score"),
        (ChartQuery(first=""), "histogram of test_score"),
        (ChartQuery("gone", "gone", "depth"), "test_score by depth"),
    ]:
        assert chart_of(results, query, depth=[1, 2, 3]).title == title


def test_all_marks_lie_in_the_plot_and_are_few_whatever_the_numbers():
    rng = random.Random(0)
    extremes = [[0, 0], [5.0, 5.0], [1.0, 1.0 + 2e-16], [-1e299, 1e299], [5e-324, 1e-323], [2**62, 2**62 + 1], [-3, -1]]
    many = [rng.random() for _ in range(3000)]
    for values in [*extremes, [1e-200, 1.0, 1e200], many]:
        count = len(values)
        names, others = [f"<{n % 25}" for n in range(count)], rng.sample(values, count)
        for parameters in ({}, {"a": values}, {"a": names}, {"a": values, "b": others}, {"a": values, "b": names}):
            second = "b" if "b" in parameters else None
            chart = chart_of(values, ChartQuery(second=second), **parameters)
            assert 0 < len(chart.marks) <= 500, (values[:2], list(parameters))
            assert all(0 <= mark.x <= 1 and 0 <= mark.y <= 1 for mark in chart.marks), (values[:2], list(parameters))
            assert sum(len(mark.items) for mark in chart.marks) == count
            ElementTree.fromstring(sweep_svg(chart))


def test_names_stay_text_in_the_picture():
    picture = ElementTree.fromstring(sweep_svg(chart_of([1, 2], model=["<b>&", "</svg>"])))

    assert {"<b>&", "</svg>"} <= {part.text for part in picture}


def test_the_filter_applies_to_the_chart_and_a_selection_to_the_table():
    table = ItemTable("scores", items_of([1, 2, 3, 3], depth=[1, 2, 1, 2], model="aabb"), 4)

    def numbers(**query):
        return [row.number for row in page_of_items(table, ItemQuery(**query)).items.rows]

    assert page_of_items(table, ItemQuery("model=b")).chart.title == "result by depth"
    assert page_of_items(table, ItemQuery("nothing")).chart is None
    assert page_of_items(table, ItemQuery()).items.spreads[2:] == [None, Spread([1, 1, 2], "1", "3")]
    assert numbers(selected=frozenset([1, 3])) == [1, 3]
    assert numbers(selected=frozenset([3]), limit=2) == [0, 1, 3]


def test_the_chart_says_if_it_lacks_some_items_of_a_loop():
    items = items_of([1, 2, 3], depth=[1, 2, 3])

    assert page_of_items(ItemTable("scores", items, 3), ItemQuery()).chart.note == ""
    assert page_of_items(ItemTable("scores", items, 4), ItemQuery()).chart.note == "It covers only 3 of 4 items."
    assert page_of_items(ItemTable("scores", items, 4), ItemQuery()).chart.summary == ""


def test_a_heat_map_has_short_labels_for_the_values_of_logspace():
    rates = [10 ** (power / 3) for power in (-12, -11, -10, -4)]

    chart = chart_of(range(8), rate=rates * 2, depth=[1] * 4 + [2] * 4)

    assert [label.text for label in chart.x.labels] == ["0.0001", "2.2e-4", "4.6e-4", "0.0464"]


def test_a_dict_with_many_scores_has_a_column_for_each():
    scores = {f"class {number}": number / 20 for number in range(13)}

    assert columns_of([Item(0, None, {}, result_cells(scores))]).results == list(scores)


GRID = {"C": [1, 1, 1, 1, 10, 10, 10, 10], "gamma": [1, 1, 2, 2] * 2, "kernel": ["poly", "rbf"] * 4}
SCORES = [0.8, 0.8, 0.7, 0.6, 0.1, 0.9, 0.5, 0.4]


def test_a_third_parameter_has_a_selector_that_begins_at_the_best_item():
    best = chart_of(SCORES, **GRID)
    other = chart_of(SCORES, ChartQuery(fixed={"kernel": "poly"}), **GRID)

    assert [(each.name, each.values, each.chosen) for each in best.selectors] == [("kernel", ["poly", "rbf"], "rbf")]
    assert [mark.label for mark in best.marks] == ["0.6", "0.4", "0.8", "0.9"]
    assert [mark.label for mark in other.marks] == ["0.7", "0.5", "0.8", "0.1"]
    assert best.summary.startswith("Highest 0.9 at C=10, gamma=1, kernel=rbf.")
    assert (other.summary, other.legend, other.note) == (best.summary, best.legend, "")
    assert chart_of([{"loss": score} for score in SCORES], **GRID).heading == "kernel=poly"


def test_the_names_of_a_sweep_say_at_which_end_it_opens_or_else_its_note_does():
    def opened(heading, name):
        results = [{heading: score} for score in SCORES] if heading else SCORES
        chart = sweep_chart(columns_of(items_of(results, **GRID)), ChartQuery(), name)
        return chart.heading, "menus begin at the highest" in chart.note

    for names in [("", "errors"), ("", "val_losses"), ("aic", "scores"), ("testMAPE", ""), ("fit_time", "")]:
        assert opened(*names) == ("kernel=poly", False), names
    for names in [("", "scores"), ("accuracy", "errors"), ("neg_log_loss", ""), ("f1", "")]:
        assert opened(*names) == ("kernel=rbf", False), names
    for names in [("", "found"), ("sentiment", ""), ("size", "errors")]:
        assert opened(*names) == ("kernel=rbf", True), names


@pytest.mark.parametrize(("count", "first"), [(6, 0), (7, 1)])
def test_a_saved_chart_has_panels_for_the_best_values_of_a_third_parameter(count, first):
    columns = {"a": [1, 1, 2, 2] * count, "b": [1, 2] * 2 * count, "c": [n // 4 for n in range(4 * count)]}

    chart = sweep_chart(columns_of(items_of(range(4 * count), **columns)))

    texts = list(ElementTree.fromstring(sweep_svg(chart)).itertext())
    assert [text for text in texts if text.startswith("c=")] == [f"c={n}" for n in range(first, count)]
    assert ("6 of 7" in chart.note) == bool(first)


def test_only_replicates_are_averaged_and_the_note_names_them():
    for name, values in {"split": ["train", "test"], "n_fold": [3, 5], "dry_run": [True, False], "i": [0, 1]}.items():
        chart = chart_of([1, 2, 3, 5], depth=[1, 1, 2, 2], **{name: values * 2})
        assert chart.summary.startswith(f"Highest 5 at depth=2, {name}={values[1]}."), name
    assert "mean of 2 items over seed" in chart_of([1, 2, 3, 5], depth=[1, 1, 2, 2], seed=[7, 8] * 2).note
    drawn = chart_of(SCORES, **GRID | {"kernel": [n / 7 for n in range(8)]})
    assert ([mark.label for mark in drawn.marks], drawn.selectors) == (["0.7", "0.5", "0.8", "0.9"], [])
    assert "shows the highest" in drawn.note


def test_a_caption_has_the_ties_and_the_numbers_of_its_table():
    for results, caption in [
        ([0.99996, 0.5, 0.5], "Highest 0.99996 at k=0. Lowest 0.5 at k=1, tied with k=2."),
        ([0.9999999996, 2 / 3], "Highest 0.9999999996 at k=0. Lowest 0.666667 at k=1."),
        ([1.110476543219, 1 / 3], "Highest 1.11048 at k=0. Lowest 0.333333 at k=1."),
        ([1.1104765432, 1.1104765431], "Highest 1.1104765432 at k=0. Lowest 1.1104765431 at k=1."),
        ([0.1 + 0.2, 0.3, 92275307.09], "Highest 92275307.09 at k=2. Lowest 0.3 at k=0, tied with k=1."),
        ([1] * 6 + [0], "Highest 1 at k=0, tied with k=1; k=2; k=3; k=4 and 1 more. Lowest 0 at k=6."),
        ([2, 2], "All 2 are tied at 2."),
    ]:
        assert chart_of(results, k=range(len(results))).summary == caption


def test_neither_an_echo_nor_an_id_is_plotted_unasked():
    ks = [2, 4, 5]

    assert chart_of([(k, 1 / k) for k in ks], k=ks).title == "result[1] by k"
    assert chart_of([{"userId": 7 * k, "id": -k, "paid": k / 3} for k in ks], k=ks).title == "paid by k"
    assert chart_of([{"id": 7 * k, "name": "a"} for k in ks], k=ks) is None


def test_the_best_item_is_named_too_if_those_of_a_mean_may_be_no_replicates():
    depths = [1, 1, 2, 2]

    assert "Without averaging: Highest 101 at #1, depth=1." in chart_of([1, 101, 62, 62], depth=depths).note
    assert "Highest 59 at i=29, depth=2." in chart_of(range(60), i=[*range(30)] * 2, depth=sorted(depths * 15)).note
    assert "Highest" not in chart_of([1, 101, 62, 62], depth=depths, seed=[7, 8] * 2).note
