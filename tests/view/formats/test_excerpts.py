"""The parts of values that the tab Results shows."""

import base64
from io import BytesIO

import numpy as np
import pandas as pd
from PIL import Image

from mpreg_lab.view.formats.excerpts import excerpt_of, from_reply, to_plain
from mpreg_lab.view.formats.spreads import Spread


def test_a_page_has_the_rows_that_were_asked_for():
    for value, rows in [
        (pd.DataFrame({"a": range(100), "b": 1 / 3}), (("50", "50", "0.333333"), ("51", "51", "0.333333"))),
        (pd.Series(range(100), name="a"), (("50", "50"), ("51", "51"))),
        (np.arange(100), (("50", "50"), ("51", "51"))),
        (np.arange(200).reshape(10, 10, 2), (("5, 0", "100", "101"), ("5, 1", "102", "103"))),
        ([{"a": n} for n in range(100)], (("50",), ("51",))),
        ({f"k{n}": n for n in range(100)}, (("k50", "50"), ("k51", "51"))),
    ]:
        excerpt = excerpt_of(value, 50, 2)
        assert (excerpt.preview.rows, excerpt.row_count, excerpt.is_rich) == (rows, 100, False), type(value)
        assert from_reply(to_plain(excerpt), 0, 0) == from_reply(value, 50, 2) == excerpt


def test_the_histograms_of_a_table_count_all_its_rows():
    excerpt = excerpt_of(pd.DataFrame({"n": [1, 2, 2] * 20_000, "name": "a", "x": np.nan}), 0, 10)

    assert excerpt.spreads == [None, Spread([20_000, 40_000], "1", "2"), None, None]
    assert excerpt.types[:2] == ["", "int64"]


def test_dates_and_durations_are_not_shown_as_their_numbers():
    days = np.array(["2020-01-02", "NaT"], "datetime64[ns]")
    texts = "2020-01-02T00:00:00.000000000", "NaT"

    assert excerpt_of(days, 0, 2).preview.rows == (("0", texts[0]), ("1", texts[1]))
    assert excerpt_of(days.reshape(1, 2), 0, 2).preview.rows == (("0", *texts),)
    assert excerpt_of(np.array([5], "timedelta64[ns]"), 0, 1).preview.rows == (("0", "5 nanoseconds"),)
    assert excerpt_of(days[0], 0, 0).size.startswith("2020-01-02")
    assert excerpt_of(np.float32(0.1), 0, 0).size == "0.1"


def test_an_image_is_a_small_picture_with_its_colours():
    photo = np.zeros((960, 1920, 3), np.uint8)
    photo[:, 960:] = 200, 100, 0

    excerpt = excerpt_of(photo, 0, 10)
    picture = Image.open(BytesIO(base64.b64decode(excerpt.image.partition(",")[2])))

    assert (picture.size, picture.getpixel((0, 0)), picture.getpixel((479, 0))) == (
        (480, 240),
        (0, 0, 0),
        (200, 100, 0),
    )
    assert not excerpt.preview.rows


def test_other_values_are_text_even_if_their_methods_raise():
    class Broken(list):
        def __len__(self):
            raise RuntimeError

    for value, text in [
        ("hello", "hello"),
        ([1, 2], "[1, 2]"),
        ({}, "{}"),
        (np.zeros(0), "array([]"),
        (Broken(), "cannot"),
    ]:
        assert text in excerpt_of(value, 0, 10).preview.text
