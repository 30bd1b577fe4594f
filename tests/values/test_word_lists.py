"""Lists of words are pickled without a memo, unless that would part a list from itself or multiply texts."""

import pickle

import numpy as np
import pandas as pd
import pytest

from mpreg_lab.values.packing.result_pickles import pickle_result
from mpreg_lab.values.packing.word_lists import needs_memo


def words(count):
    return [f"w{number}" for number in range(count)]


def table():
    return pd.DataFrame({"words": [words(500) for _ in range(100)], "more": [[] for _ in range(100)]})


def loaded(value):
    head, buffers = pickle_result(value).packed
    return pickle.loads(head, buffers=buffers)


@pytest.mark.parametrize(("count", "has_memo"), [(49_999, True), (50_000, False)])
def test_only_many_words_have_no_memo(count, has_memo):
    head = pickle_result(words(count)).packed[0]

    assert (b"w7" + pickle.MEMOIZE in head) == has_memo
    assert pickle.loads(head) == words(count)


def test_a_table_of_words_keeps_its_other_columns():
    given = table().assign(
        text="a b",
        kind=pd.Categorical(["x", "y"] * 50),
        day=pd.date_range("2020", periods=100, tz="UTC"),
        count=pd.array([1, None] * 50),
        mixed=[np.nan, None, 1, "x"] * 25,
    )
    given.index = pd.MultiIndex.from_product([range(50), ["a", "b"]], names=["n", "side"])

    assert not needs_memo(given)
    pd.testing.assert_frame_equal(loaded(given), given)
    pd.testing.assert_series_equal(loaded(given.words), given.words)
    assert loaded(given).mixed.iloc[0] is np.nan


@pytest.mark.parametrize(
    "place", ["t.words.array[1]", "t.more.array[0]", "t.more[0][0]", "t.attrs['first']", "t.rare.array.sp_values[0]"]
)
def test_a_list_that_occurs_twice_stays_one(place):
    given = table()
    given.more[0].append("x")
    if "rare" in place:
        given["rare"] = pd.arrays.SparseArray([{}] * 100)
    exec(f"{place} = t.words[0]", {"t": given})

    assert eval(f"{place} is t.words[0]", {"t": loaded(given)})


@pytest.mark.parametrize(
    ("text", "count", "stays_one"),
    [("the", 5_000, False), ("the", 6_000, True), ("x" * 100, 400, False), ("x" * 100, 600, True)],
)
def test_only_a_few_short_texts_are_multiplied(text, count, stays_one):
    given = words(50_000) + [text] * count

    found = loaded(given)

    assert found == given
    assert (found[-1] is found[-2]) == stays_one
