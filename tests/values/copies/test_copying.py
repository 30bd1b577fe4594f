"""A copy equals its original in value, type and dtype, and shares nothing with it, in one process and between two."""

from __future__ import annotations

import collections
import dataclasses
import datetime
import decimal
import gc
import io
import itertools
import mmap
import multiprocessing
import queue
import random
import tempfile
import threading
from pathlib import Path

import numpy as np
import pandas as pd
import polars as pl
import pyarrow as pa
import pytest

from mpreg_lab.errors import UnserialisableResultError
from mpreg_lab.values.copies.copying import StepMemo, SubmittedMemo, copied, copied_result
from mpreg_lab.values.payload import CannotTravelError, Payload

SEEDS = 100
LARGE = 40_000
"""Enough rows for the fast paths of large arrays and frames."""


class Plain:
    def __init__(self, part):
        self.part = part


class Slotted:
    __slots__ = ("__hidden", "part")

    def __init__(self, part):
        self.part, self.__hidden = part, [1]


class Options(dict):
    __getattr__ = dict.__getitem__


class Attributes(dict):
    def __init__(self, **items):
        super().__init__(items)
        self.__dict__ = self


class Wrapping(dict):
    def __setitem__(self, key, value):
        super().__setitem__(key, [value])


class Recent(collections.OrderedDict):
    def __init__(self, size):
        super().__init__()
        self.size = size


class Window(collections.deque):
    def __init__(self, part):
        super().__init__([part], 3)


class Kelvin(float):
    def __new__(cls, celsius):
        return super().__new__(cls, celsius + 273)


class Pair(collections.namedtuple("Pair", "first second")):
    def __new__(cls, part):
        return super().__new__(cls, part, 2)


class BadFileError(Exception):
    def __init__(self, name, part):
        super().__init__(f"cannot read {name}")
        self.part = part


class Measured(np.ndarray):
    pass


class Table(pd.DataFrame):
    _metadata = ["source"]  # noqa: RUF012


@dataclasses.dataclass(frozen=True)
class Frozen:
    part: object


def objects(*items, size):
    array = np.empty(size, object)
    for i in range(size):
        array[i] = items[i] if i < len(items) else None
    return array


COLUMNS = [
    lambda n: np.arange(n, dtype="f4"),
    lambda n: np.arange(n),
    lambda n: pd.Series(objects(1234567890123456789, None, size=n), dtype=object),
    lambda n: pd.Series(objects(pd.Timestamp("2024-03-01"), None, size=n), dtype=object),
    lambda n: pd.Series(objects([1], {"a": [2]}, np.ones(2), size=n), dtype=object),
    lambda n: pd.Series(objects(np.float32(1), decimal.Decimal(2), size=n), dtype=object),
    lambda n: pd.date_range("2024", periods=n, freq="s"),
    lambda n: pd.date_range("2024", periods=n, freq="s", tz="UTC"),
    lambda n: pd.period_range("2024", periods=n, freq="D"),
    lambda n: pd.Categorical.from_codes(np.arange(n) % 2, ["low", "high", "unused"], ordered=True),
    lambda n: pd.array(np.arange(n), dtype="Int64"),
    lambda n: pd.array(np.arange(n), dtype="int64[pyarrow]"),
    lambda n: pd.array(np.arange(n).astype(str), dtype="string[pyarrow]"),
    lambda n: pd.array(np.arange(n).astype(str), dtype="string[python]"),
    lambda n: pd.arrays.SparseArray(np.arange(n) % 2),
    lambda n: pd.arrays.IntervalArray.from_breaks(np.arange(n + 1)),
]
INDEXES = [
    lambda n: pd.RangeIndex(n, name="row"),
    lambda n: pd.date_range("2024", periods=n, freq="h"),
    lambda n: pd.Index(objects(2**70, (1, 2), size=n), dtype=object),
    lambda n: pd.MultiIndex.from_arrays([np.arange(n) % 2, np.arange(n)], names=["a", "b"]),
    lambda n: pd.CategoricalIndex(np.arange(n) % 2),
]


def frame(rng, part, n):
    table = pd.DataFrame({f"c{i}": column(n) for i, column in enumerate(rng.sample(COLUMNS, 2))})
    table.index = rng.choice(INDEXES)(n)
    table.attrs = rng.choice([{}, {"unit": "m"}, {"history": [1]}])
    return rng.choice([table, table["c0"], table.iloc[1:]])


def changed(value, **attributes):
    for name, item in attributes.items():
        setattr(value, name, item)
    return value


def cyclic(part):
    holder = Plain(part)
    holder.others = [holder, part, {"again": holder}]
    return holder


def wrapping(part):
    value = Wrapping()
    value["a"] = part
    return value


KINDS = [
    lambda rng, part, n: [part, part, 2**70, None],
    lambda rng, part, n: {"a": part, (1, 2): bytearray(b"ab")},
    lambda rng, part, n: (part, {1, 2}, frozenset({3}), datetime.date(2024, 1, 1)),
    lambda rng, part, n: rng.choice([Plain, Slotted, Frozen, Window, Pair, cyclic, wrapping])(part),
    lambda rng, part, n: rng.choice([Options, Attributes, collections.OrderedDict])(a=part),
    lambda rng, part, n: changed(rng.choice([Recent(2), Kelvin(20), Measured(0)]), part=part),
    lambda rng, part, n: collections.defaultdict(list, a=part),
    lambda rng, part, n: BadFileError("a.csv", part),
    lambda rng, part, n: objects(part, 2**70, [1, 2], size=4).reshape(2, 2).T,
    lambda rng, part, n: np.arange(2 * n).astype(rng.choice(["f4", ">i4", "M8[s]", ">M8[s]"]))[:: rng.choice([1, -2])],
    lambda rng, part, n: np.asfortranarray(np.arange(2.0 * n).reshape(2, n)),
    lambda rng, part, n: np.array([(1, [2]), (3, None)], dtype=[("a", "i2"), ("b", "O")]),
    lambda rng, part, n: np.rec.fromarrays([np.arange(3), np.ones(3)], names="a,b"),
    lambda rng, part, n: np.ma.array([1, 2, 3], mask=[0, 1, 0], fill_value=7, hard_mask=rng.random() < 0.5),
    lambda rng, part, n: changed(Table({"a": [1, 2]}), source=["survey"]),
    lambda rng, part, n: pl.DataFrame({"a": np.arange(n), "b": pl.Series(["x"] * n, dtype=pl.Categorical)}),
    lambda rng, part, n: pl.Series("a", [[1], None]),
    lambda rng, part, n: pa.table({"a": [1, None]}),
    *[frame] * 8,
]


def generated(seed):
    rng = random.Random(seed)
    value = [1]
    for _ in range(rng.randint(1, 3)):
        value = rng.choice(KINDS)(rng, value, rng.choice([4, 4, 4, LARGE]))
    return value


def parts(value):
    """Return what an object contains, apart from the items of arrays and tables."""
    found = [getattr(value, name, None) for name in getattr(type(value), "_metadata", ())]
    if isinstance(value, (pd.DataFrame, pd.Series)):
        columns = [value] if value.ndim == 1 else [value[name] for name in value]
        return [*found, value.attrs, *(cell for each in columns if each.dtype == object for cell in each.iloc[:4])]
    if isinstance(value, np.ndarray) and value.dtype.hasobject:
        found += list((value["b"] if value.dtype.names else value).flat)
    elif isinstance(value, dict):
        found += dict.values(value)
    elif isinstance(value, (list, tuple, collections.deque)):
        found += value
    elif isinstance(value, Slotted):
        found += [value.part, value._Slotted__hidden]
    if type(value).__module__ == __name__ and hasattr(value, "__dict__"):
        found.append(vars(value) if vars(value) is value else list(vars(value).items()))
    return found


def described(value, seen):
    """Return plain data that is equal for values with the same types, content, and references among their parts."""
    if isinstance(value, (list, dict, Plain)):
        if id(value) in seen:
            return seen[id(value)][0]
        seen[id(value)] = len(seen), value
    if isinstance(value, (pd.DataFrame, pd.Series)):
        top = value.iloc[:4]
        own = value.shape, repr(value.dtypes), repr(top.index), top.to_string()
    elif isinstance(value, np.ma.MaskedArray):
        own = value.dtype, value.tolist(), value.fill_value, value.hardmask
    elif isinstance(value, np.ndarray):
        own = value.dtype.descr, value.shape, value.dtype.hasobject or value.tobytes()
    elif isinstance(value, (pl.DataFrame, pl.Series, pa.Table, BaseException)):
        own = str(value)
    elif isinstance(value, collections.deque):
        own = value.maxlen
    elif isinstance(value, dict):
        own = list(value), type(value) is collections.defaultdict and value.default_factory
    else:
        own = None if parts(value) and not isinstance(value, float) else repr(value)
    return type(value), own, [described(part, seen) for part in parts(value)]


def modify(value, seen):
    """Change everything in a value that can be changed in place."""
    if id(value) in seen:
        return
    seen[id(value)] = value
    for part in parts(value):
        modify(part, seen)
    if isinstance(value, (pd.DataFrame, pd.Series)):
        for name in [None] if value.ndim == 1 else value:
            column = value if name is None else value[name]
            if isinstance(column.dtype, (pd.CategoricalDtype, pd.Int64Dtype)):
                column.values[0] = column.values[1]  # Copy-on-write does not see this.
        if (first := value if value.ndim == 1 else value.iloc[:, 0]).dtype == object:
            value.iloc[1 if value.ndim == 1 else (1, 0)] = 5
        elif not isinstance(first.dtype, pd.SparseDtype):
            value.iloc[1 if value.ndim == 1 else (1, 0)] = first.iloc[0]
        value.index.names = [f"other{i}" for i in range(value.index.nlevels)]
    elif isinstance(value, np.ndarray):
        value[...] = np.zeros((), value.dtype)
        if value.dtype.names:
            value.dtype.names = "x", "y"
    elif isinstance(value, (pl.DataFrame, pl.Series)):
        value.extend(value.clone())
    elif isinstance(value, (list, dict, set, bytearray, collections.deque)):
        value.clear()
    elif isinstance(value, (Plain, Slotted, BadFileError)):
        value.part = None


def sent(value):
    return Payload.packed(*Payload(value).pack()).value()


def returned(function):
    value = function()
    return copied_result(value)


WAYS = {
    "copied": copied,
    "for a step": lambda value: copied(value, StepMemo()),
    "submitted": lambda value: copied(copied(value, SubmittedMemo()), StepMemo()),
    "returned in a list": lambda value: returned(lambda: [value]).pop(),
    "sent": sent,
}


@pytest.mark.parametrize("way", WAYS)
def test_a_copy_is_equal_to_its_original_and_independent_of_it(way):
    for seed in range(SEEDS):
        original = generated(seed)
        expected = described(original, {})
        first, second = WAYS[way](original), WAYS[way](original)
        assert described(first, {}) == expected, seed

        modify(first, {})
        assert described(original, {}) == expected, seed
        modify(original, {})
        assert described(second, {}) == expected, seed


def test_a_result_does_not_change_with_the_variable_that_it_is_a_view_of():
    array, kept = np.zeros(LARGE), [0.0]
    table = pd.DataFrame({"a": array, "b": pd.array(array, dtype="Float64")})
    views = {
        "slice": (lambda: array[:2], lambda view: view[0]),
        "buffer": (lambda: np.asarray(memoryview(array)), lambda view: view[0]),
        "strided": (lambda: np.lib.stride_tricks.as_strided(array), lambda view: view[0]),
        "masked": (lambda: np.ma.array(array), lambda view: view[0]),
        "frame": (lambda: pd.DataFrame(array, copy=False), lambda view: view.iloc[0, 0]),
        "series": (lambda: pd.Series(array[:-1], copy=False), lambda view: view[0]),
        "dates": (lambda: pd.Series(array.view("M8[s]"), copy=False), lambda view: view[0].value),
        "rows": (lambda: table.iloc[:-1], lambda view: view.iloc[0].sum()),
        "polars": (lambda: pl.Series(array), lambda view: view[0]),
        "cell": (lambda: pd.Series([kept]), lambda view: view[0][0]),
        "item": (lambda: objects(kept, size=1), lambda view: view[0][0]),
        "slot": (lambda: Slotted(kept), lambda view: view.part[0]),
        "deque": (lambda: collections.deque([kept]), lambda view: view[0][0]),
        "subclass": (lambda: Options(a=kept), lambda view: view.a[0]),
    }
    results = {name: returned(make) for name, (make, _) in views.items()}
    submitted = {name: copied(make(), SubmittedMemo()) for name, (make, _) in views.items()}
    array[0] = kept[0] = table.iloc[0, 0] = table["b"].values[0] = 1.0

    for found in (results, submitted):
        assert {name: read(found[name]) for name, (_, read) in views.items()} == dict.fromkeys(views, 0)


def test_a_result_that_nothing_else_refers_to_is_not_copied():
    addresses = []

    def make():
        array = np.zeros(6).reshape(2, 3)
        addresses.append(id(array))
        return {"model": Plain([array]), "when": pd.Timestamp("2024")}

    assert [id(returned(make)["model"].part[0])] == addresses


def test_large_columns_are_not_copied_until_they_are_modified(request):
    if pd.__version__.startswith("2."):  # Without this option, columns must be copied.
        pd.set_option("mode.copy_on_write", True)
        request.addfinalizer(lambda: pd.reset_option("mode.copy_on_write"))
    table = pd.DataFrame({"a": np.arange(LARGE), "when": pd.date_range("2024", periods=LARGE, freq="s"), "tags": None})
    table.loc[0, "tags"] = "new"
    copies = [copied(copied(table, SubmittedMemo()), StepMemo()) for _ in range(3)]

    assert all(np.shares_memory(each[name].to_numpy(), table[name].to_numpy()) for each in copies for name in table)


def test_markers_keep_their_identity():
    marker = object()
    for way in WAYS.values():
        assert way(Plain([marker, dataclasses.MISSING])).part == [marker, dataclasses.MISSING]


def test_an_exception_in_a_value_keeps_its_cause_and_traceback():
    try:
        raise BadFileError("a.csv", None) from KeyError("k")
    except BadFileError as error:
        value = Plain(error)

    for way in WAYS.values():
        found = way(value).part
        assert (str(found), repr(found.__cause__)) == ("cannot read a.csv", "KeyError('k')")
        assert found.__traceback__.tb_lineno == value.part.__traceback__.tb_lineno


class Scratch:
    def __init__(self, path):
        self.path = path

    def __del__(self):
        self.path.unlink()


def test_objects_that_stand_for_something_outside_are_not_duplicated(tmp_path):
    (tmp_path / "file").touch()
    mapped = np.memmap(tmp_path / "map", mode="w+", shape=4)
    folder = tempfile.TemporaryDirectory(dir=tmp_path)
    in_memory = np.frombuffer(mmap.mmap(-1, 8))
    resources = [Scratch(tmp_path / "file"), folder, mapped, np.asarray(mapped)[1:], in_memory]
    holders = [Plain(resources), objects(resources, size=1), pd.Series([resources])]
    memo = StepMemo()

    plain, array, series = copied(holders, memo)

    for found in (plain.part, array[0], series[0]):
        assert found is not resources
        assert list(map(id, found)) == list(map(id, resources))
    assert not memo.uncopied
    del plain, array, series, found, memo
    gc.collect()
    assert (tmp_path / "file").exists()
    assert Path(folder.name).exists()
    folder.cleanup()


def test_files_in_memory_and_arrays_computed_from_memory_maps_are_copied(tmp_path):
    text, array = io.StringIO("ab"), np.memmap(tmp_path / "map", mode="w+", shape=4).copy()
    for way in WAYS.values():
        assert way(text).read() == "ab"
        way(array)[0] = 1
        assert array[0] == 0


def test_a_sent_view_of_a_memory_map_writes_to_its_file(tmp_path):
    mapped = np.memmap(tmp_path / "map", "i4", "w+", offset=12, shape=(4, 6), order="F")
    expected = np.zeros((4, 6))
    for number, part in enumerate([np.s_[:], np.s_[1], np.s_[::-2, 1:4], np.s_[2:, 5]], 1):
        for view in (mapped[part], np.asarray(mapped)[part]):
            arrived = sent(Plain(view)).part
            arrived += number
            expected[part] += number
            assert type(arrived) is type(view)

    assert mapped.tolist() == expected.tolist()
    assert not sent(np.memmap(tmp_path / "map", mode="r")).flags.writeable


def test_a_memory_map_without_its_file_is_sent_as_items_or_refused_by_name(tmp_path):
    mapped = np.memmap(tmp_path / "map", mode="w+", shape=2)
    private = np.memmap(tmp_path / "map", mode="c")
    private[0] = 7
    early = Payload(mapped).pack()
    assert sent(private).tolist() == [7, 0]
    (tmp_path / "map").unlink()

    assert sent(mapped).tolist() == [0, 0]
    with pytest.raises(UnserialisableResultError, match=r"map.*deleted"):
        Payload.packed(*early).value()


def test_the_end_of_a_pipe_is_not_sent_as_a_number():
    one, other = multiprocessing.Pipe()
    with one, other, pytest.raises(CannotTravelError, match="Manager"):
        Payload([one]).pack()


def test_an_object_with_a_part_that_cannot_be_copied_is_shared_as_a_whole():
    deep = []
    for _ in range(5000):
        deep = [deep]
    value, memo = [Plain(Plain(threading.Lock())), queue.Queue(), threading.Event(), [1]], StepMemo()

    copy = copied(value, memo)

    assert [new is old for new, old in zip(copy, value, strict=True)] == [True, True, True, False]
    assert copied(deep, memo) is deep
    assert [id(shared) for shared, _ in memo.uncopied] == [id(value[0]), id(deep)]


def test_many_containers_keep_what_they_share_and_share_nothing_with_their_originals():
    common, constant = [0], (1, "a")
    rows = [{"tags": [i], "common": common, "pair": (i, [i]), "constant": constant, "set": {i}} for i in range(50)]
    rows[3]["object"] = Plain(rows[7])
    rows[4]["all"], rows[5]["itself"] = rows, rows[5]
    for row, following in itertools.pairwise(rows):
        row["next"] = following
    value = {"rows": rows, "again": tuple(rows), "by key": {(i, i): row for i, row in enumerate(rows)}}

    made = copied(value)

    new = made["rows"]
    assert all(a is b is c for a, b, c in zip(new, made["again"], made["by key"].values(), strict=True))
    assert all(row["next"] is following for row, following in itertools.pairwise(new))
    assert (new[3]["object"].part is new[7], new[4]["all"] is new, new[5]["itself"] is new[5]) == (True, True, True)
    for old, row in zip(rows, new, strict=True):
        assert (list(row), row["common"] is new[0]["common"], row["constant"] is constant) == (list(old), True, True)
        for name in ("tags", "common", "pair", "set"):
            assert (row[name], row[name] is old[name]) == (old[name], False), name
        assert row["pair"][1] is not old["pair"][1]


def test_a_long_result_is_copied_only_if_one_of_its_parts_is_in_a_variable():
    def returned(part):
        value = [{"tags": [i]} for i in range(50)]
        value[30]["tags"] = part or [0]
        address, made = id(value), copied_result(value)
        return id(made) == address, made[30]["tags"] is part

    assert (returned(None), returned([1])) == ((True, False), (False, False))
