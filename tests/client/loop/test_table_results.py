"""With `on_error`, `apply` has the shape that the good items give, wherever the bad one is."""

import numpy as np
import pandas as pd
import pytest

from mpreg_lab import LocalCluster

TABLE = pd.DataFrame({"a": [0, 1, 2], "b": [1, 5, 5], "c": [2, 5, 5]})
"""Each row and each column begins with its position."""
FORMS = {
    "values": (TABLE["a"], {}),
    "rows": (TABLE, {"axis": 1}),
    "expanded rows": (TABLE, {"axis": 1, "result_type": "expand"}),
    "broadcast rows": (TABLE, {"axis": 1, "result_type": "broadcast"}),
    "raw rows": (TABLE, {"axis": 1, "raw": True}),
    "columns": (TABLE, {}),
    "raw columns": (TABLE, {"raw": True}),
    "groups": (TABLE.groupby(np.arange(3)), {}),
    "groups of a Series": (TABLE["a"].groupby(np.arange(3)), {}),
}
RESULTS = [7, [7, 7, 7], pd.Series(7, list("xyz")), dict.fromkeys("xyz", 7)]


@pytest.fixture(scope="module")
def cluster():
    with LocalCluster(1) as cluster:
        yield cluster


def unless_bad(item, bad, result):
    if np.ravel(item)[0] in bad:
        raise ValueError
    return result


@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize("fallback", [None, -1, "bad", []], ids=repr)
def test_only_the_cells_of_the_bad_item_differ(cluster, form, fallback):
    data, keywords = FORMS[form]
    for result in RESULTS[:2] if "raw" in form or "broadcast" in form else RESULTS:
        whole = data.apply(unless_bad, bad=(), result=result, **keywords)
        for bad in (0, 2):
            found = cluster.options(on_error=fallback).apply(data, unless_bad, bad=(bad,), result=result, **keywords)

            if form == "groups of a Series" and fallback is None and isinstance(result, pd.Series):
                pd.testing.assert_series_equal(found, whole.drop(bad))
                continue
            assert list(map(list, found.axes)) == list(map(list, whole.axes)), result
            cells, expected = (cells_by_item(each, form) for each in (found, whole))
            assert all(cell == fallback or (not fallback and pd.isna(cell)) for cell in cells.pop(bad)), result
            assert cells == expected[1:], result


def cells_by_item(result, form):
    cells = result.to_numpy(object)
    return (cells.T if "columns" in form else cells).reshape(3, -1).tolist()


@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize("fallback", [None, "skip"])
def test_all_items_can_be_bad(cluster, form, fallback):
    data, keywords = FORMS[form]

    found = cluster.options(on_error=fallback).apply(data, unless_bad, bad=(0, 1, 2), result=7, **keywords)

    assert found.isna().all(axis=None)


@pytest.mark.parametrize("bad", [0, 1])
def test_a_bad_group_keeps_its_rows_if_the_others_do(cluster, bad):
    table = pd.DataFrame({"shop": [0, 1, 2, 1, 0], "sold": range(5)})
    grouped = table.groupby("shop", group_keys=False)[["sold"]]

    found = cluster.options(on_error=-1).apply(grouped, lambda group: unless_bad(group.name, [bad], group))

    pd.testing.assert_frame_equal(found, table[["sold"]].mask(table["shop"] == bad, -1))


@pytest.mark.parametrize("fallback", [{"y": 2, "z": 3, "x": 1}, [1, 2, 3]], ids=repr)
def test_the_value_can_have_a_part_for_each_column(cluster, fallback):
    found = cluster.options(on_error=fallback).apply(TABLE["a"], unless_bad, bad=(0,), result=RESULTS[2])

    assert found.to_dict("list") == {"x": [1, 7, 7], "y": [2, 7, 7], "z": [3, 7, 7]}


@pytest.mark.parametrize(("result", "fallback"), [((7, 7), None), (7, []), (7, -1)], ids=repr)
def test_a_bad_category_has_the_value_in_all_its_rows(cluster, result, fallback):
    data = pd.Series([0, 1, 0], dtype="category")

    found = cluster.options(on_error=fallback).apply(data, unless_bad, bad=(0,), result=result)

    assert found.tolist() == [fallback, result, fallback]
