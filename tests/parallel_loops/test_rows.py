"""A small Series is sent as its cells, or else as any other value."""

import pickle

import numpy as np
import pandas as pd
import pytest

from mpreg_lab.parallel_loops.worker.rows import RowReader
from mpreg_lab.values.adapters.pandas import separate_rows_of

TABLES = {
    "numbers": pd.DataFrame({"a": [1, 2], "b": [np.nan, -0.0]}, index=[("x", 1), ("y", 2)]),
    "texts": pd.DataFrame({"a": ["p", None], "b": ["q", "r"]}).rename_axis(columns="field"),
    "mixed": pd.DataFrame({"a": pd.array([1, None]), "b": pd.to_datetime(["2020-01-01", None]), 3: [True, False]}),
    "numbered": pd.DataFrame(np.eye(2, dtype="f4")),
}


@pytest.mark.parametrize("name", TABLES)
def test_the_rows_arrive_as_apply_passes_them(name):
    reader, passed = RowReader(), []
    TABLES[name].apply(lambda row: passed.append(row.copy()), axis=1)

    rows = list(map(reader.read, list(separate_rows_of(TABLES[name]))))

    assert rows[0].form is rows[1].form
    assert not rows[0].equals(rows[1])
    for row, expected in zip(rows, passed, strict=True):
        arrived = pickle.loads(pickle.dumps(row)).series()
        pd.testing.assert_series_equal(arrived, expected, check_index_type=True)
        assert list(map(repr, arrived)) == list(map(repr, expected))
        assert row.equals(reader.read(expected))


def test_a_series_with_more_than_constants_is_no_row():
    with_attrs, with_attribute = pd.Series([1]), pd.Series([1])
    with_attrs.attrs["unit"] = "m"
    with_attribute.unit = "m"
    others = pd.Series([[1]]), pd.Series([1], index=[0.5]), pd.Series(["a"], dtype="category"), pd.Series(range(2001))

    assert [RowReader().read(each) for each in (with_attrs, with_attribute, *others)] == [None] * 6
    assert RowReader().read(pd.Series(range(2000))) is not None


@pytest.mark.parametrize(("before", "after"), [(1, True), (1, 1.0), (0.0, -0.0), (None, pd.NA), ("a", "b")])
def test_a_changed_cell_is_noticed(before, after):
    reader = RowReader()

    assert not reader.read(pd.Series([before], dtype=object)).equals(reader.read(pd.Series([after], dtype=object)))
