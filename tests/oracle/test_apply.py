"""`apply` gives the results of pandas for generated tables and functions. APPLY_SEEDS=5000 tries more seeds."""

import asyncio
import os
import random
import warnings
from functools import partial

import numpy as np
import pandas as pd
import pytest

from mpreg_lab import LocalCluster

SEEDS = range(int(os.environ.get("APPLY_SEEDS", "80")))
HAS_ENGINES = hasattr(pd.api, "executors")
DAY = pd.Timestamp("2024-03-01")
COLUMNS = {
    "int": ([0, 1, 2, 7], "int64"),
    "small": ([0, 1, 2], "uint8"),
    "float": ([0.5, 2.0, np.nan], "float32"),
    "bool": ([True, False], "bool"),
    "text": (["a", "bb", None], "str"),
    "object": (["a", 1, None, np.nan, (1, 2)], "object"),
    "nullable": ([1, 2, 3, 4, None], "Int64"),
    "category": (["x", "y", "z", None], pd.CategoricalDtype(["z", "y", "x", "unused"])),
    "time": ([DAY, DAY + pd.Timedelta(days=1), None], "datetime64[s]"),
    "zone": ([DAY.tz_localize("UTC"), None], "datetime64[ns, UTC]"),
    "days": ([DAY, DAY + pd.Timedelta(days=1)], "category"),
}
INDEXES = (
    range,
    lambda n: [i % 3 for i in range(n)],
    lambda n: pd.Index([f"r{n - i}" for i in range(n)], name="label"),
    lambda n: pd.date_range(DAY, periods=n),
    lambda n: pd.MultiIndex.from_arrays([[i % 2 for i in range(n)], range(n)], names=["a", None]),
)


def size(x):
    """A number that depends on the value and on its type."""
    return len(
        repr(x.tolist() if isinstance(x, pd.Series) else x.to_dict("list") if isinstance(x, pd.DataFrame) else x)
    )


FUNCTIONS = {
    "same": lambda x: x,
    "size": size,
    "type": lambda x: f"{type(x).__name__} {getattr(x, 'dtype', '')} {getattr(x, 'name', '')}",
    "is nan": lambda x: sum(each is np.nan for each in np.asarray(x, dtype=object).flat),
    "int or float": lambda x: size(x) if size(x) % 3 else 0.5,
    "int or None": lambda x: size(x) if size(x) % 2 else None,
    "mixed": lambda x: [1, "a", True, DAY, np.float32(1)][size(x) % 5],
    "None": lambda x: None,
    "list": lambda x: [size(x), 1],
    "ragged": lambda x: (1,) * (size(x) % 3),
    "dict": lambda x: {"b": size(x), "a": "t"},
    "Series": lambda x: pd.Series({"b": size(x), "a": 0.5}),
    "other keys": lambda x: pd.Series({f"k{size(x) % 3}": 1, "a": "t"}),
    "Series or number": lambda x: pd.Series([1, 2]) if size(x) % 4 else 3,
    "first": lambda x: x.iloc[:1],
    "reversed": lambda x: x[::-1],
    "doubled": lambda x: x + x,
}


def with_arguments(function, x, first, *, second):
    assert (first, second) == (1, 2)
    return function(x)


def generate(seed):
    """Return data, the name of a function, the function and the arguments of `apply`."""
    pick = random.Random(seed)
    rows = pick.choice([0, 1, 2, 5, 5, 9, 9, 45])
    kinds = pick.sample(list(COLUMNS), pick.randint(1, 3))
    table = pd.DataFrame({k: pd.Series(pick.choices(COLUMNS[k][0], k=rows), dtype=COLUMNS[k][1]) for k in kinds})
    table.index = pick.choice(INDEXES)(rows)
    name = pick.choice(list(FUNCTIONS))
    function, args, kwargs = FUNCTIONS[name], (), {}
    if pick.random() < 0.2:
        function, kwargs = partial(with_arguments, function), {"args": (1,), "second": 2}
    match pick.choice(["values", "rows", "rows", "columns", "groups"]):
        case "values":
            data = table.iloc[:, 0]
        case "groups":
            table["key"] = pd.Series(
                pick.choices(["p", "q", None], k=rows), dtype=pick.choice(["str", "category"])
            ).array
            options = {name: pick.random() < 0.6 for name in ("sort", "dropna", "as_index", "group_keys", "observed")}
            data = table.groupby(pick.choice(["key", ["key"], ["key", np.arange(rows) % 2]]), **options)
            data = pick.choice([data, data[kinds[0]], data[kinds]])
            args = kwargs.pop("args", ())
        case axis:
            data = pick.choice([table, table, table, table.set_axis(["c"] * len(kinds), axis=1), table[[]]])
            kwargs["axis"] = pick.choice([1, "columns"] if axis == "rows" else [0, "index"])
            kwargs |= pick.choice(
                [{}] * 5 + [{"raw": True}] + [{"result_type": t} for t in ("expand", "reduce", "broadcast")]
            )
    if isinstance(data, pd.Series | pd.DataFrame) and "raw" not in kwargs:  # pandas drops them with raw= and engine=.
        data.attrs["unit"] = "m"
    return data, name, function, args, kwargs


def outcome(work):
    with warnings.catch_warnings(action="ignore"):
        try:
            return work()
        except Exception as error:  # noqa: BLE001  # pandas refuses some combinations
            return error


def assert_same(found, expected):
    if isinstance(expected, Exception):
        assert isinstance(found, Exception), expected
        return
    assert type(found) is type(expected), found
    compare = pd.testing.assert_frame_equal if expected.ndim == 2 else pd.testing.assert_series_equal
    assert np.array_equal(found.dtypes, expected.dtypes), (found.dtypes, expected.dtypes)
    # The text of each value shows its type, and works for a Series inside a Series.
    compare(*(each.astype(object).map(repr) for each in (found, expected)), check_index_type=True)
    assert found.attrs == expected.attrs


@pytest.mark.parametrize(
    "processes", [pytest.param(False, marks=pytest.mark.weekly), True], ids=["threads", "processes"]
)
def test_apply_gives_the_results_of_pandas(processes):
    failed = []
    with LocalCluster(2, processes=processes) as cluster:
        for seed in SEEDS[processes::2]:
            data, name, function, args, kwargs = generate(seed)
            plain = partial(data.apply, function, *args, **kwargs)
            pairs = [(partial(cluster.apply, data, function, *args, **kwargs), plain)]
            if HAS_ENGINES and isinstance(data, pd.DataFrame) and not data.empty and "result_type" not in kwargs:
                pairs.append((partial(plain, engine=cluster), plain))
            if HAS_ENGINES and isinstance(data, pd.Series) and not kwargs:
                mapped = partial(data.map, function, na_action=[None, "ignore"][seed // 2 % 2])
                pairs.append((partial(mapped, engine=cluster), mapped))
            for number, (ours, theirs) in enumerate(pairs):
                try:
                    assert_same(outcome(ours), outcome(theirs))
                except AssertionError as error:
                    failed.append(f"seed {seed}.{number}, {type(data).__name__}, {name}, {kwargs}: {str(error)[:300]}")
    assert not failed, "\n".join(failed)


def test_groups_have_the_special_cases_of_pandas():
    # pandas 2 replaces some built-ins by those of NumPy, and repeats a call without the key after a TypeError.
    table = pd.DataFrame({"city": ["x", "y", "x", "y", "x"], "rain": [2.0, 1.0, 4.0, None, 0.5], "days": range(5)})
    groups = table.groupby("city")
    cases = {
        "sum": (groups["rain"], sum),
        "min": (groups, min),
        "max": (groups, max),
        "len": (groups, len),
        "a function that needs numbers": (groups, lambda group: group.median()),
    }
    wrong = set()
    with LocalCluster(2) as cluster:
        for name, (data, function) in cases.items():
            try:
                assert_same(outcome(partial(cluster.apply, data, function)), outcome(partial(data.apply, function)))
            except AssertionError:
                wrong.add(name)

    assert wrong == set()


def test_apply_can_be_awaited():
    with LocalCluster(2) as cluster:
        assert asyncio.run(cluster.apply_async(pd.Series([-1, 2]), abs)).tolist() == [1, 2]
