"""What a program sets on a table, as in `table.unit = "mm"`, is part of its copies and of its fingerprint."""

import sqlite3
import warnings
from contextlib import closing

import numpy as np
import pandas as pd
import polars as pl
import pytest

from mpreg_lab.values.comparing.equal_tables import TableFingerprints
from mpreg_lab.values.comparing.fingerprint import fingerprint, only_references
from mpreg_lab.values.copies.copying import StepMemo, copied
from mpreg_lab.values.copies.differences import CopyWarning
from mpreg_lab.values.payload import Payload

TABLES = {
    "frame": lambda: pd.DataFrame({"x": [1.0, 2.0], "city": ["a", "b"]}),
    "large": lambda: pd.DataFrame({"x": np.zeros(100_000)}),
    "with lists": lambda: pd.DataFrame({"x": [[1], [2]]}),
    "column": lambda: pd.Series([1, 2], name="x"),
    "polars": lambda: pl.DataFrame({"x": [1, 2]}),
    "column of polars": lambda: pl.Series("x", [1, 2]),
}
each_table = pytest.mark.parametrize("make", TABLES.values(), ids=TABLES)


def sent(value):
    return Payload.packed(*Payload(value).pack()).value()


WAYS = copied, lambda value: copied(value, StepMemo()), sent


def with_attributes(table, **attributes):
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")  # pandas takes a list for a column.
        for name, value in attributes.items():
            setattr(table, name, value)
    return table


@each_table
def test_a_copy_has_public_and_private_attributes_and_those_that_hide_a_method(make):
    table = with_attributes(make(), unit="mm", _factor=10, describe="raw")

    for way in WAYS:
        copy = way({"inner": [table]})["inner"][0]

        assert (copy.unit, copy._factor, copy.describe) == ("mm", 10, "raw")
        assert copy.equals(table)
        assert fingerprint(copy).digest == fingerprint(table).digest


@each_table
def test_attributes_are_copied_and_keep_what_they_share(make):
    notes = ["raw"]
    table = with_attributes(make(), notes=notes, scale=lambda x: 2 * x)
    with_attributes(table, source=with_attributes(make(), derived=table))

    for way in WAYS:
        copy, copied_notes = way((table, notes))

        assert copy.notes == notes
        assert copy.notes is copied_notes is not notes
        assert copy.source.derived is copy
        assert copy.scale(2) == 4


@each_table
def test_an_attribute_counts_for_the_fingerprint(make):
    tables = make(), with_attributes(make(), unit="m"), with_attributes(make(), unit="mm")

    for read in fingerprint, TableFingerprints():
        assert len({read(table).digest for table in tables}) == 3


@each_table
def test_the_code_in_an_attribute_is_found(make):
    scale = eval("lambda x: x", {"__name__": "__main__"})

    assert only_references(with_attributes(make(), scale=scale)).references == (scale,)


def test_the_table_of_another_library_keeps_its_attributes(monkeypatch):
    kind = type("Survey", (pd.DataFrame,), {"__module__": np.__name__})
    monkeypatch.setattr(np, "Survey", kind, raising=False)
    table = with_attributes(kind({"x": [1, 2]}), unit="mm")

    assert [(type(way(table)), way(table).unit) for way in WAYS] == [(kind, "mm")] * len(WAYS)
    assert fingerprint(sent(table)).digest == fingerprint(table).digest != fingerprint(kind({"x": [1, 2]})).digest


def test_what_pandas_keeps_in_a_table_that_was_read_is_no_attribute():
    table = pd.DataFrame({"city": ["a", "b"], "day": pd.to_datetime(["2020-01-01", "2020-01-02"])})
    values = table, table["city"], table["day"], table[table["city"] == "a"]
    before = [fingerprint(value).digest for value in values]

    _ = table.plot, table.city, table.T, values[1].str.upper(), values[1].is_unique, values[2].dt.year

    assert [fingerprint(value).digest for value in values] == before
    assert [fingerprint(sent(value)).digest for value in values] == before


def test_an_attribute_that_cannot_be_sent_is_named_and_the_others_arrive():
    with closing(sqlite3.connect(":memory:")) as connection:
        table = with_attributes(TABLES["frame"](), origin=connection, unit="mm")

        with pytest.warns(CopyWarning, match="DataFrame lacks the attribute 'origin'"):
            copy = sent(table)

    assert copy.unit == "mm"
    assert not hasattr(copy, "origin")
