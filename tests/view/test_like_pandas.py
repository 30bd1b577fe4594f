"""Captions, copied rows and downloads say what pandas says about the same table."""

import csv
import io
import itertools
import math
import random
import re
from datetime import timedelta
from decimal import Decimal

import numpy as np
import pandas as pd
import polars as pl
import pyarrow as pa
import pytest

from mpreg_lab.view.formats import exports
from mpreg_lab.view.formats.cells import result_cells
from mpreg_lab.view.formats.excerpts import TableQuery, excerpt_of
from mpreg_lab.view.formats.row_queries import matching_rows
from mpreg_lab.view.formats.spreads import float_text
from mpreg_lab.view.reports.results_tab import page_of_items
from mpreg_lab.view.summaries.item_tables import Item, ItemQuery, ItemTable, export_items

PARAMETERS = {"C": [0.1, 1.5, 20.25], "depth": [2, 4, 8], "kernel": ["rbf", "poly", "linear"], "rows": [10, 10**9, 7]}
END = re.compile(r"(Highest|Lowest) (\S+) at (.*?)(?: and (\d+) more)?\.(?: |$)")


def sweep(rng, *, has_folds=False):
    """Return the names of the parameters, and the same sweep as a DataFrame and as a fan-out."""
    names = rng.sample(list(PARAMETERS), rng.randint(1, 4))
    axes = {name: PARAMETERS[name][: rng.randint(2, 3)] for name in names} | ({"fold": [0, 1]} if has_folds else {})
    kinds = [
        lambda: rng.choice([0.25, 0.5, 0.75, math.nan]),
        lambda: 1 - rng.random() / 1e6,
        lambda: rng.choice([round(rng.uniform(-1e11, 1e11), 2), math.nan]),
        lambda: 2**60 + rng.randrange(5),
    ]
    draw = rng.choice(kinds[:3] if has_folds else kinds)
    settings = [dict(zip(axes, values, strict=True)) for values in itertools.product(*axes.values())]
    items = [Item(at, None, setting, {"result": draw()}) for at, setting in enumerate(settings)]
    frame = pd.DataFrame([item.variables | item.results for item in items])
    return names, frame, ItemTable("scores", items, len(items))


def exported(value, target="file", **query):
    return excerpt_of(value, 0, 1, TableQuery(target=target, code="sales", **query).text).export


def test_a_caption_names_the_best_and_the_worst_rows():
    compared = 0
    for seed in range(200):
        names, frame, table = sweep(random.Random(seed), has_folds=seed % 3 == 0)
        if "fold" in frame:
            frame = frame.groupby(names, sort=False, as_index=False)["result"].mean()
        if frame.result.nunique() < 2:
            continue
        ends = END.findall(page_of_items(table, ItemQuery()).chart.summary)
        for (_, number, places, more), sign in zip(ends, (1, -1), strict=True):
            runner_up, best = sorted(set((sign * frame.result).dropna().tolist()))[-2:]
            rows = frame[frame.result == sign * best][names].to_dict("records")
            expected = [", ".join(f"{name}={value}" for name, value in row.items()) for row in rows]
            said = sign * type(best)(number)
            assert (re.split(", tied with |; ", places), int(more or 0)) == (expected[:5], len(expected[5:])), seed
            assert runner_up < said, seed
            assert abs(best - said) < min(0.0101, abs(best) / 1e5), seed
            compared += 1
    assert compared > 300


def test_copied_and_downloaded_rows_are_those_of_pandas():
    for seed in range(60):
        rng = random.Random(seed)
        names, frame, table = sweep(rng)
        order, descending, value = rng.choice([*names, "result"]), rng.random() < 0.5, PARAMETERS[names[0]][0]
        filters = [
            ("", frame),
            (f"{names[0]}={value}", frame[frame[names[0]] == value]),
            ("result > 0.3", frame[frame.result > 0.3]),
        ]
        words, expected = rng.choice(filters)
        expected = expected.sort_values(order, ascending=not descending, kind="stable").reset_index(drop=True)
        records, at = frame.to_dict("records"), list(frame).index(order)
        target, separator = rng.choice([("file", ","), ("clipboard", "\t")])
        found = [export_items(table, table, ItemQuery(words, order, descending, limit=1), target, "")]
        for value, labels in ((frame, 1), (records, 0), (pl.DataFrame(records), 0), (pa.Table.from_pylist(records), 0)):
            found.append(exported(value, target, words=words, order=labels + at, descending=descending))
        for each in found:
            # The default parser of pandas 2 can be wrong in the last digit.
            read = pd.read_csv(io.BytesIO(each.text.encode()), sep=separator, engine="pyarrow")[list(frame)]
            pd.testing.assert_frame_equal(read, expected, check_exact=True, check_dtype=False, obj=f"seed {seed}")
            assert f" {len(expected)} row" in each.note


def test_numbers_in_a_table_are_whole_or_keep_their_cents():
    numbers = [2275307.09, 123456789012.34, 1e15, 1234.567, 0.1 + 0.2, 2 / 3, 0.9999999996, 1e-9, -math.inf]

    assert " ".join(map(float_text, numbers)) == (
        "2275307.09 123456789012.34 1000000000000000 1234.567 0.3 0.666667 0.9999999996 1e-09 -inf"
    )


def test_a_page_is_taken_from_the_rows_that_match_in_their_order():
    days = pd.to_datetime(["2024-03-01", None, "2024-01-05"])
    frame = pd.DataFrame({"city": ["New York", "York", None], "day": days, "mixed": ["a", 10, 9]}, index=[7, 7, 5])
    for value, query, labels in [
        (frame, TableQuery("york"), "7 7"),
        (frame, TableQuery('city="new york"'), "7"),
        (frame, TableQuery("day <2024-02"), "5"),
        (frame, TableQuery("day< 2024-02"), "5"),
        ({"a": "x = 1", "b": "x=1"}, TableQuery('"x = 1"'), "a"),
        (frame, TableQuery("day<2024-02"), "5"),
        (frame, TableQuery("city!=York", 0), "5 7"),
        (frame, TableQuery(order=3), "5 7 7"),
        (frame, TableQuery("nowhere", 1), ""),
        (np.array([[1, 5], [2, np.nan], [3, 9]]), TableQuery(order=2, descending=True), "2 0 1"),
        ({"a": {"n": 1}, "b": {"m": 1}, "c": {"n": 2}}, TableQuery(order=1, descending=True), "c a b"),
    ]:
        page = excerpt_of(value, 0, 10, query.text)
        assert (page.can_select, [row[0] for row in page.preview.rows]) == (True, labels.split()), query


@pytest.mark.parametrize(("target", "separator"), [("file", ","), ("clipboard", "\t")])
def test_text_stays_text_in_a_spreadsheet(target, separator):
    misread = ["=1+1", " @SUM(A1)", "-2+3", "+49 30", "00123", "12E3", "'a"]
    misread += ["004.20", "2.10", "-08", "-0", "5e-2", ".5", "7.", " 12", "1,50", "10-12", "3/4", "0.1234567890123456"]
    others = ['"=1', "a,b;c", "é" * 900, "-12", "2.5", "0", "2024-03-01", "10.0.0.1", "3;-4;5", "a - b"]

    text = exported([{"=name": each, "n": -1.5} for each in misread + others], target).text

    read = pd.read_csv(io.StringIO(text), sep=separator)
    assert read["'=name"].tolist() == [f"'{each}" for each in misread] + others
    assert set(read.n) == {-1.5}


@pytest.mark.parametrize("separators", [",", ";", "\t"])
def test_no_formula_begins_inside_a_text_wherever_a_spreadsheet_splits(separators):
    texts = ["a;=A1;b", "a\n=A1", "a\r\n @B2", 'a;"=A1"', "a\t+A1", "a;;-A1", "a;-1+A1"]

    text = exported([{"n": 1, "x;=A1": each} for each in texts]).text

    cells = [cell for row in csv.reader(io.StringIO(text, newline=""), delimiter=separators) for cell in row]
    assert [cell for cell in cells if cell.lstrip().startswith(tuple("=+-@"))] == []
    assert pd.read_csv(io.StringIO(text.replace("'", "")))["x;=A1"].tolist() == texts


def test_texts_are_quoted_and_missing_values_are_empty():
    rows = [{"n": 1.5, "x": 'a"b'}, {"n": None, "x": "a\rb"}, {"n": -4, "x": "5+A1"}]

    assert exported(rows).text == '"n","x"\n1.5,"a""b"\n,"a\rb"\n-4,"5+A1"\n'
    assert exported(rows, "clipboard").text == 'n\tx\n1.5\t"a""b"\n\t"a\rb"\n-4\t5+A1\n'
    assert exported([{"n": 1}, {"n": None}]).text == '"n"\n1\n""\n'  # Readers skip an empty line.


def test_a_copied_text_has_no_formula_after_a_separator():
    assert exported([{"x": "a;=A1,=A2"}], "clipboard").text == "x\na;'=A1,'=A2\n"


def test_a_copied_list_keeps_its_negative_numbers():
    values = [[1, -2, -3], (0.5, -1.5e-09), [[0, -1], [2, -3.5]], "4,-5,6"]

    assert exported([{"x": each} for each in values], "clipboard").text.splitlines()[1:] == list(map(str, values))
    assert exported([{"x": "a,-2+A1,-3]+A1;-4,5+A1"}], "clipboard").text == "x\na,'-2+A1,'-3]+A1;'-4,5+A1\n"


def test_the_export_of_a_loop_has_decimals_as_numbers():
    table = ItemTable("prices", [Item(0, None, {"code": "2.10"}, result_cells(Decimal("19.90")))], 1)

    assert export_items(table, table, ItemQuery(), "file", "").text.splitlines()[1] == """0,"'2.10",19.90"""


def fan_out_of(values):
    return ItemTable("x", [Item(at, None, {}, result_cells({"x": each})) for at, each in enumerate(values)], 3)


def last_column(export):
    return [row[-1] for row in csv.reader(export.text.splitlines()[1:])]


@pytest.mark.parametrize(
    ("words", "expected"),
    [("x>=0.7", ["0.7", "123456792.0"]), ("x<=0.1", ["0.1"]), ("x>0.1 x<1", ["0.7"]), ("x=123456792", ["123456792.0"])],
)
def test_a_narrow_float_is_filtered_and_exported_with_the_digits_that_it_shows(words, expected):
    numbers = np.array([0.1, 0.7, 123456792, np.nan], "float32")
    frame = pd.DataFrame({"x": numbers})
    tables = [frame.astype(kind) for kind in ("float32", "Float32", "float32[pyarrow]", "category")]
    tables += [pl.DataFrame({"x": numbers}), pa.table({"x": numbers}), [{"x": each} for each in numbers]]
    items = fan_out_of(numbers)

    for table in tables:
        assert last_column(exported(table, words=words)) == expected, table
    assert last_column(exported(numbers, words=words.replace("x", "value"))) == expected
    assert last_column(export_items(items, items, ItemQuery(words), "file", "")) == expected


@pytest.mark.parametrize(
    ("words", "expected"),
    [
        ('x>"4 days"', [0]),
        ("x>4 days", [0]),
        ("x>=4d", [0, 2]),
        ("x=90min", [1]),
        ("x<10:00:00", [1, 3]),
        ('x<"1 days 02:00:00" x>-2h', [1, 3]),
        ("x<0", [3]),
    ],
)
def test_durations_are_filtered_and_sorted_by_their_lengths(words, expected):
    spans = [timedelta(days=12), timedelta(minutes=90), timedelta(days=4), timedelta(hours=-1)]
    columns = {"n": range(4), "x": spans}
    in_order = sorted(expected, key=spans.__getitem__)

    for table, at in [(pd.DataFrame(columns), 2), (pl.DataFrame(columns), 1), (pa.table(columns), 1)]:
        page = excerpt_of(table, 0, 10, TableQuery(words, at).text)
        assert [int(row[0]) for row in page.preview.rows] == in_order, table
    for cells in (spans, pd.to_timedelta(spans), np.array(spans, "m8[ns]")):
        page = page_of_items(fan_out_of(cells), ItemQuery(words.removesuffix(" days"), "x")).items
        assert [row.number for row in page.rows] == in_order, cells


SALES = {"city": ["Rome", "New York", "O'Hare", "a=1"], "unit price": [1.0, 2.5, 4.0, 3.0], "price": [9, 8, 7, 6]}


def filtered(words):
    """Return the rows and the note of a filter, which must be the same for all kinds of table."""
    records = pd.DataFrame(SALES).to_dict("records")
    found = set()
    for table in (pd.DataFrame(SALES), pl.DataFrame(SALES), records):
        page = excerpt_of(table, 0, 10, TableQuery(words).text)
        found.add((tuple(9 - int(row[-1]) for row in page.preview.rows), page.note))
    items = ItemTable("x", [Item(at, None, {}, result_cells(each)) for at, each in enumerate(records)], 4)
    page = page_of_items(items, ItemQuery(words)).items
    found.add((tuple(row.number for row in page.rows), page.note.partition(". ")[2]))
    (only,) = found
    return only


def test_a_filter_in_the_words_of_python_selects_its_rows():
    for words, rows in {
        "city != 'Rome'": (1, 2, 3),
        "city == 'New York'": (1,),
        'city="New York"': (1,),
        "city='New York": (1,),
        "'new york'": (1,),
        "o'hare": (2,),
        "city=O'Hare": (2,),
        "unit price>2": (1, 2, 3),
        "`unit price` <= 2.5 and price < 9": (1,),
        "price>6 & 'unit price'>2 york": (1,),
        "'a=1'": (3,),
        "price != None": (0, 1, 2, 3),
    }.items():
        assert filtered(words) == (rows, ""), words


def test_a_filter_names_what_it_cannot_read():
    for words, part in {
        "cost>2": "cost>2",
        "df.price > 2": ">",
        "(price>6) & (price<9)": "(price>6)",
        "price=9 or price=8": "or",
        "city in ['Rome']": "in",
        "price>1,000": "price>1,000",
        "price>city": "price>city",
        "6<price<9": "6<price<9",
        "price>": "price>",
    }.items():
        assert f"cannot read {part!r}" in filtered(words)[1], words


def test_the_time_of_items_is_filtered_in_any_unit():
    assert list(matching_rows("time>20ms", ["Time"], lambda _: [0.0128, 0.3], 2)) == [1]


@pytest.mark.parametrize(("limit", "value"), [("MOST_ROWS", {"clipboard": 3, "file": 3}), ("MOST_CHARACTERS", 12)])
def test_beyond_its_limit_a_copy_counts_its_rows_and_a_download_names_the_code(monkeypatch, limit, value):
    monkeypatch.setattr(exports, limit, value)
    frame = pd.DataFrame({"n": range(4)})

    assert exported(frame[:3]).note == "Downloaded 3 rows."
    assert exported(frame, "clipboard").note == "Copied the first 3 of 4 rows."
    assert exported(frame).text == ""
    assert exported(frame).note.endswith('sales.to_csv("table.csv")')


def test_a_table_in_a_cell_is_exported_with_all_its_digits():
    series = pd.Series([1 / 3] * 100)

    assert exported({"a": series, "b": series.to_frame()}).text.count(str(1 / 3)) == 200


def test_the_export_of_a_loop_says_if_it_has_only_kept_a_summary():
    for result, is_shortened in [("a" * 100, False), ("a" * 101, True), ([1 / 3], True), ({1: 2}, True)]:
        table = ItemTable("results", [Item(0, None, {}, result_cells(result))], 1)
        assert ("shortened" in export_items(table, table, ItemQuery(), "file", "").note) == is_shortened, result
