"""Equal values have equal digests, however they were made, and different values have different ones."""

import asyncio
import copyreg
import dataclasses
import datetime
import enum
import itertools
import pickle
import re
import sqlite3
import subprocess
import sys
from collections import Counter, OrderedDict, defaultdict, deque
from decimal import Decimal
from fractions import Fraction
from pathlib import Path
from types import MethodType, SimpleNamespace

import numpy as np
import pandas as pd
import polars as pl
import pyarrow as pa
import scipy.sparse
import tblib.pickling_support
from sklearn.tree import DecisionTreeRegressor

from mpreg_lab.values.comparing.fingerprint import fingerprint, only_references
from mpreg_lab.values.copies import reducers
from mpreg_lab.values.copies.copying import copied
from mpreg_lab.values.payload import Payload


class Colour(enum.Flag):
    RED = 1
    BLUE = 2


@dataclasses.dataclass
class Point:
    x: object


class Measured(np.ndarray):
    @classmethod
    def empty(cls):
        return cls(0)


def with_unit(value, unit):
    value.unit = unit
    return value


def ring(item):
    made = [item]
    made.append(made)
    return made


def with_attrs(table, **attrs):
    table.attrs.update(attrs)
    return table


DAYS = pd.date_range("2026-01-01", periods=3)
DTYPES = ("int64", "int32", "float64", "Int64", "Float64", "object", "category", "int64[pyarrow]", "Sparse[int]")
TEXT_DTYPES = ("string[python]", "string[pyarrow]", "object", "category")
if not pd.__version__.startswith("2."):  # There, it means "object".
    TEXT_DTYPES += ("str",)

ANY_LENGTH = "T" if hasattr(np.dtypes, "StringDType") else object  # NumPy 1 only has objects for it.


def distinct_values():
    """Return values of which no two are equal."""
    return [
        *(None, False, 0, 0.0, -0.0, 1, True, 1.0, 1j, "1", b"1", bytearray(b"1"), "caf\udce9", 10**5000),
        *(Decimal("1"), Decimal("1.0"), Fraction(1), Path("1"), range(1), slice(1), re.compile("a"), re.compile("b")),
        *([1], (1,), {1}, frozenset({1}), {1: 1}, [[1]], [[], 1], [1, []], deque([1]), deque([1], 5), ring(1), ring(2)),
        *([[0]] * 2, [[0], [0]], [Point(0)] * 2, [Point(0), Point(0)]),
        *([(row := [0]), Point([row])], [[0], Point([[0]])]),
        *([Point(np.float64(i + (i == odd))) for i in range(40)] for odd in (7, 8, 99)),
        *([{"p": Point([i]), "q": (i, {i})} if i != odd else None for i in range(40)] for odd in (7, 8)),
        *([Point([0] * (i != odd)) for i in range(40)] + [Point([0] * 2)] for odd in (7, 8)),
        *([Point(0) for _ in range(40)], [Point(0)] * 40, [Point(row) for row in [[0]] * 40]),
        *([Point([0]) for _ in range(40)], [deque([i % 2]) for i in range(40)], [deque([i % 3]) for i in range(40)]),
        *({"a": 1, "b": 2}, {"b": 2, "a": 1}, OrderedDict(a=1, b=2), Counter(a=1, b=2)),
        *(defaultdict(int, a=1), defaultdict(list, a=1), [[[[[[1]]]]]], [[[[[[2]]]]]], [{"a", "b"}], [{"a", "c"}]),
        *(Colour.RED, Colour.BLUE, Colour.RED | Colour.BLUE, Point(1), Point(2), SimpleNamespace(x=1)),
        *(ValueError("a"), ValueError("b"), KeyError("a"), re.compile("a").findall, re.compile("b").findall),
        *(datetime.date(2026, 1, 1), pd.Timestamp("2026-01-01"), pd.Timestamp("2026-01-01", tz="UTC")),
        *(np.float32(1), np.float64(1), np.array(1.0), np.array([1.0]), np.array([[1.0]]), np.array([1.0], object)),
        *(np.arange(6).reshape(2, 3), np.arange(6).reshape(3, 2), np.arange(6).reshape(3, 2).T, np.zeros((0, 2))),
        np.array(["a"]),
        *(np.array([text], ANY_LENGTH) for text in ("a", "a" * 99, "b" * 99)),
        *(np.array([1], "M8[s]"), np.array([1], "M8[ms]"), np.array([(1, 2)], "i1,i8"), np.array([(1, 3)], "i1,i8")),
        *(np.ma.array([1, 2], mask=[0, 1]), np.ma.array([1, 2], mask=[1, 0])),
        np.ma.array([1, 2], mask=[0, 1], hard_mask=True),
        *(with_unit(make(), unit) for make in (Measured.empty, Counter) for unit in "ms"),
        *([with_unit(Measured.empty(), unit) for _ in range(20)] for unit in "ms"),
        *(scipy.sparse.csr_array([[0, 1]]), scipy.sparse.csr_array([[1, 0]])),
        *(pd.Series([1, last], dtype=dtype) for dtype in DTYPES for last in (2, 3)),
        *(pd.Series(["a", last], dtype=dtype) for dtype in TEXT_DTYPES for last in ("b", "", None)),
        *(pd.Series([0, None], dtype="Int64"), pd.Series([0, 0], dtype="Int64"), pd.Series([1, 2], name="x")),
        *(pd.Series([1, 2], index=[1, 0]), pd.Series(["a", float("nan")], dtype=object)),
        *(pd.Series(pd.Categorical(["a", "b"], ordered=True)), pd.Series(pd.Categorical(["a", "b"], ["b", "a"]))),
        *(DAYS, DAYS.tz_localize("UTC"), DAYS.tz_localize("UTC").tz_convert("Asia/Tokyo"), DAYS.to_period()),
        *(
            pd.DatetimeIndex(list(DAYS)),
            DAYS - DAYS[0],
            pd.interval_range(0, 2),
            pd.interval_range(0, 2, closed="left"),
        ),
        *(pd.DataFrame({"a": [1], "b": [2]}), pd.DataFrame({"b": [2], "a": [1]}), pd.DataFrame({"a": [[1]]})),
        *(with_attrs(pd.DataFrame({"a": [[1]]}), unit="m"), pd.DataFrame([[1, 2]], columns=["a", "a"])),
        *(pd.MultiIndex.from_tuples([(1, last)]) for last in "ab"),
        *(pl.Series([1, last]) for last in (2, 3, None)),
        *(pl.DataFrame({"a": ["x", last]}) for last in ("y", "z")),
        *(pl.Series([[1], [last]]) for last in (2, 3)),
        *(pl.Series([last]).cast(pl.Datetime("ns")) for last in (1, 2)),
        *(pl.Series([last], dtype=pl.Categorical) for last in "ab"),
        *(pa.table({"a": ["x", last]}) for last in ("y", None)),
        *(pa.array([last]).dictionary_encode() for last in "ab"),
        *(DecisionTreeRegressor(random_state=0).fit([[0], [1]], [0, last]) for last in (1, 2)),
    ]


def test_different_values_have_different_digests():
    values = distinct_values()
    found = [fingerprint(value) for value in values]

    assert [each.unknown for each in found if each.unknown] == []
    for (i, one), (j, other) in itertools.combinations(enumerate(found), 2):
        assert one.digest != other.digest, (values[i], values[j])


def test_a_value_has_the_digest_of_an_equal_one_of_its_copy_and_of_what_another_process_receives():
    for place, (value, equal) in enumerate(zip(distinct_values(), distinct_values(), strict=True)):
        received = Payload.packed(*Payload([value]).pack()).value()[0]
        digests = {fingerprint(each).digest for each in (value, equal, copied(value), received)}

        assert len(digests) == 1, (place, type(value))


def test_the_layout_in_memory_does_not_matter():
    grid, part = np.arange(600_000.0).reshape(1000, 600), ("x" * 100,)
    by_columns = pd.DataFrame({"a": [1.0, 2.0]}).assign(b=[3.0, 4.0])
    texts = pd.Series(["a", "bb", None, "dddd"])
    pairs = [
        (grid, np.asfortranarray(grid)),
        (grid[::2, 1:], grid[::2, 1:].copy()),
        ([part, part], [tuple(map(str.lower, part)) for _ in range(2)]),
        ([Point(part), Point(part)], [Point(part), Point(tuple(map(str.lower, part)))]),
        (by_columns, pd.DataFrame([[1.0, 3.0], [2.0, 4.0]], columns=["a", "b"])),
        (texts, pd.concat([texts[:1], texts[1:]]).reset_index(drop=True)),
        (texts[1:3].reset_index(drop=True), pd.Series(["bb", None])),
        (pl.Series(["a", "b"]), pl.concat([pl.Series(["a"]), pl.Series(["b"])], rechunk=False)),
    ]
    for one, other in pairs:
        assert fingerprint(one).digest == fingerprint(other).digest, type(one)


def test_each_item_of_a_large_value_counts():
    count = 200_000
    array, items = np.zeros(count), [[0] for _ in range(count)]
    table = pd.DataFrame({"text": [f"row {i}" for i in range(count)], "any": np.zeros(count, object)})
    digests = [fingerprint([array, items, table]).digest]
    for change in (
        "array[123_457] = 1",
        "items[123_457][0] = 1",
        "table.iat[123_457, 0] = ''",
        "table.iat[7, 1] = 0.0",
    ):
        exec(change)
        digests.append(fingerprint([array, items, table]).digest)

    assert len(set(digests)) == 5


def test_digests_do_not_depend_on_the_hash_seed():
    script = (
        "from mpreg_lab.values.comparing.fingerprint import fingerprint\n"
        "words = set('a an the of in on to at'.split())\n"
        "print(fingerprint([words, {'stop': [frozenset(words)]}, {(word, 1) for word in words}]).digest.hex())"
    )
    root = Path(__file__).parents[3]
    printed = {
        subprocess.check_output([sys.executable, "-c", script], env={"PYTHONHASHSEED": seed}, cwd=root)
        for seed in ("1", "2")
    }

    assert len(printed) == 1


def test_parts_that_cannot_be_compared_are_named_and_the_rest_still_counts():
    connection = sqlite3.connect(":memory:")
    deep = []
    for _ in range(5000):
        deep = [deep]

    one, other = (fingerprint({"db": connection, "rate": rate}) for rate in (1, 2))
    connection.close()

    assert (one.unknown, one.addresses) == ("sqlite3.Connection", (id(connection),))
    assert one.digest != other.digest
    assert fingerprint(i for i in [1]).unknown == "generator"
    assert fingerprint(deep).unknown == "list"
    assert fingerprint(deep).addresses != fingerprint(deep).addresses


class Counted:
    reads = 0

    def __getstate__(self):
        Counted.reads += 1
        return {}


def test_what_runs_on_the_event_loop_of_a_client_is_not_read():
    loop = asyncio.new_event_loop()
    loop.call_soon(print, Counted())
    found = fingerprint(SimpleNamespace(loop=loop))
    given_up = fingerprint([(i for i in [1]), Counted()], gives_up=True)
    loop.close()

    assert (found.addresses, given_up.unknown, Counted.reads) == ((id(loop),), "generator", 0)


def test_code_of_the_user_is_a_reference_and_that_of_libraries_is_not():
    value = {"points": pd.Series([Point(np.mean)]), "make": ring, "table": pd.DataFrame}

    for found in (fingerprint(value), only_references(value)):
        assert set(found.references) == {Point, ring}
    assert fingerprint(value).libraries >= {"numpy", "pandas"}


def test_a_method_refers_to_the_function_of_its_class_only_if_their_outer_variables_are_equal():
    def scaled_by(factor):
        return lambda self: factor

    def logged(function):
        return lambda self: function(self)

    kind = type("Tool", (), {"scale": logged(scaled_by([2]))})
    equal = logged(scaled_by([2]))
    different = logged(scaled_by([3]))

    assert set(fingerprint(MethodType(equal, kind())).references) == {kind, kind.scale}
    assert set(fingerprint(MethodType(different, kind())).references) == {kind, different}


def test_a_packed_result_keeps_its_fingerprint_and_is_still_a_pickle():
    result = Payload({"table": pd.DataFrame({"a": ["x"]}).to_dict(), "day": pd.Timestamp("2026-01-01")})
    made = result.fingerprint()
    head, _ = result.pack()
    damaged = Payload.packed(b"not a pickle" + bytes(head)[12:])

    assert (damaged.fingerprint().digest, damaged.fingerprint().libraries) == (made.digest, made.libraries)
    assert pickle.loads(head) == result.value()


class SlottedError(Exception):
    __slots__ = ("code",)

    def __init__(self, code):
        super().__init__(f"code {code > 0}")
        self.code = code


def test_exceptions_are_compared_and_copied_alike_after_dask_has_registered_them_for_pickle(monkeypatch):
    before = fingerprint(SlottedError(1)).digest
    monkeypatch.setitem(copyreg.dispatch_table, SlottedError, tblib.pickling_support.pickle_exception)
    reducers._reducers.pop(SlottedError, None)

    assert before == fingerprint(SlottedError(1)).digest != fingerprint(SlottedError(2)).digest
    assert (copied([SlottedError(1)])[0].code, str(copied([SlottedError(1)])[0])) == (1, "code True")
