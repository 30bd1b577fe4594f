"""`apply` with options, and where rows and groups that travel together could be confused."""

import warnings

import numpy as np
import pandas as pd
import pytest

from mpreg_lab import LocalCluster
from mpreg_lab.client import history
from mpreg_lab.client.stored_runs import saving

ROWS = 400


@pytest.fixture(scope="module", params=[pytest.param("threads", marks=pytest.mark.weekly), "processes"])
def cluster(request):
    with LocalCluster(2, processes=request.param == "processes") as found:
        yield found


@pytest.mark.weekly
@pytest.mark.parametrize("other", [1, "text"])
def test_each_row_has_its_own_cached_result(cluster, other):
    table = pd.DataFrame({"a": range(ROWS), "b": other})
    cached = cluster.options(cache=True)

    for _ in range(2):
        assert cached.apply(table, lambda row: int(row["a"]), axis=1).tolist() == list(range(ROWS))


@pytest.mark.parametrize("start", [0.5, pd.Timestamp("2024-03-01")], ids=["float", "time"])
def test_a_function_can_change_its_row_in_a_table_of_one_type(cluster, start):
    def copy_b(row):
        row["a"] = row["b"]
        return row

    table = pd.DataFrame({"a": [start] * ROWS, "b": pd.Series(range(ROWS)).astype(pd.Series([start]).dtype)})
    before = table.copy()

    found = cluster.apply(table, copy_b, axis=1)

    pd.testing.assert_frame_equal(found, before.copy().apply(copy_b, axis=1))
    pd.testing.assert_frame_equal(table, before)


RESULTS_OF_GROUPS = {
    "tables after None": lambda group: group if group.name > 1 else None,
    "rows after None": lambda group: pd.Series({"n": len(group)}) if group.name > 1 else None,
    "numbers after None": lambda group: len(group) if group.name > 1 else None,
    "only None": lambda group: None,
    "dicts": lambda group: {"n": len(group), "name": group.name},
}


@pytest.mark.parametrize("kind", RESULTS_OF_GROUPS)
@pytest.mark.parametrize("columns", ["v", ["v"]], ids=["series", "table"])
@pytest.mark.parametrize("bad", [0, 2])
def test_a_skipped_group_is_as_if_the_table_lacked_it(cluster, kind, columns, bad):
    compute = RESULTS_OF_GROUPS[kind]

    def work(group):
        if group.name == bad:
            raise ValueError
        return compute(group)

    table = pd.DataFrame({"k": [0, 0, 1, 1, 2, 2, 3], "v": range(7)})
    with warnings.catch_warnings(action="ignore"):
        found = cluster.options(on_error="skip").apply(table.groupby("k")[columns], work)
        expected = table[table.k != bad].groupby("k")[columns].apply(compute)

    assert found.to_string() == expected.to_string()


@pytest.mark.parametrize("bad", [0, 7])
@pytest.mark.parametrize("fallback", [None, np.nan])
def test_the_place_of_a_failed_row_does_not_change_the_kind_of_the_result(cluster, bad, fallback):
    def number(row):
        return 1 // int(row[0] != bad) * int(row[0])

    table = pd.DataFrame({0: range(10)})
    expected = table[0].where(table[0] != bad)
    tolerant = cluster.options(on_error=fallback)

    with warnings.catch_warnings(action="ignore"):
        raw = tolerant.apply(table, number, axis=1, raw=True)
        wide = tolerant.apply(table, lambda row: pd.Series({"n": number(row)}), axis=1)
        arrays = tolerant.apply(table, lambda row: np.array([number(row)]), axis=1, raw=True)
        tuples = tolerant.apply(table, lambda row: (number(row), 1), axis=1, result_type="expand")
        dicts = tolerant.apply(table, lambda row: {"n": number(row)}, axis=1, result_type="expand")

    for found in (raw, wide["n"], arrays[0], tuples[0], dicts["n"]):
        pd.testing.assert_series_equal(found, expected, check_names=False)


def test_the_refusal_of_return_exceptions_says_where_the_errors_of_rows_are(cluster):
    with pytest.raises(TypeError, match=r"on_error=None.*runs\[-1\]\.errors"):
        cluster.options(return_exceptions=True)

    cluster.options(on_error=None).apply(pd.Series(["1", "two"]), int)

    assert [(name, type(error)) for name, error in cluster.runs[-1].errors.items()] == [("int[1]", ValueError)]


def test_a_group_keeps_its_kind_of_missing_value(cluster):
    values = pd.Series(["a", "b", pd.NaT, pd.NaT, None, None, "c", "d"] * 20, dtype=object)
    groups = pd.DataFrame({"v": values}).groupby(values.index // 2)

    def shown(group):
        return repr(group["v"].tolist())

    assert cluster.apply(groups, shown).tolist() == groups.apply(shown).tolist()


class WithoutRows(pd.DataFrame):
    @property
    def _constructor(self):
        return WithoutRows

    def _ixs(self, i, axis=0):
        if axis == 0:
            raise ValueError("this table has no rows")
        return super()._ixs(i, axis)


@pytest.mark.filterwarnings("ignore:Passing a BlockManager")  # pandas 2.2 says so about any subclass.
@pytest.mark.parametrize("options", [{}, {"limit": 1}], ids=["together", "alone"])
def test_a_row_that_pandas_cannot_create_fails_the_loop(cluster, options):
    with pytest.raises(Exception, match="this table has no rows"):
        cluster.options(**options).apply(WithoutRows({"a": range(ROWS)}), len, axis=1)


@pytest.mark.weekly
def test_a_large_loop_leaves_earlier_runs_in_the_history(monkeypatch, tmp_path):
    monkeypatch.setattr(history, "MAX_KEPT_STEPS", 1000)
    monkeypatch.setattr(saving, "_MOST_STEPS", 1000)
    with LocalCluster(2, processes=True, store=tmp_path) as cluster:
        for length in (3, 5000, 4):
            cluster.apply(pd.Series(range(length)), abs)

        assert [len(run.record.steps) for run in cluster.runs] == [3, 5000, 4]
    with LocalCluster(1, store=tmp_path) as cluster:
        assert [len(run.record.steps) for run in cluster.runs] == [3, 5000, 4]
