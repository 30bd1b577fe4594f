"""The quick ways to read arrays and tables give the digests of the slow ones, which are in cache keys."""

import pickle
import sys

import numpy as np
import pandas as pd

from mpreg_lab.engine.calling.change_check import ChangeCheck
from mpreg_lab.values.adapters import pandas as pandas_adapter
from mpreg_lab.values.comparing import arrays
from mpreg_lab.values.comparing.fingerprint import fingerprint
from mpreg_lab.values.comparing.sharing import places_in

FIELDS = [("a", "i1"), ("b", "f8")]
DTYPES = [
    *map(np.dtype, ("?", "q", "l", ">i4", "f8", "c16", "S3", "U3", "U4", "V3", "O", "M8[s]", "M8[D]", "m8[2s]")),
    *map(np.dtype, (FIELDS, FIELDS[::-1], [("a", "i1", 2)], [("a", "i1", 3)], [(("title", "a"), "i1")], [])),
    np.dtype("f8").newbyteorder("<"),
    np.dtype(FIELDS, align=True),
    np.dtype((np.record, FIELDS)),
    np.dtype({"names": ["a", "b"], "formats": ["i1", "f8"], "offsets": [0, 8]}),
]


class Particle:
    def __init__(self, number):
        self.place = np.full(2, number)
        self._visited = [number] if number % 2 else None


def calls_in(function, *args):
    """Return how many functions in Python a call runs."""
    events = []
    sys.setprofile(lambda _frame, event, _argument: events.append(event))
    try:
        function(*args)
    finally:
        sys.setprofile(None)
    return events.count("call")


def test_the_name_of_a_dtype_is_its_repr():
    for dtype in [*DTYPES, *pickle.loads(pickle.dumps(DTYPES))]:
        assert arrays.name_of_dtype(dtype) == repr(dtype)


def test_many_arrays_have_the_fingerprint_that_they_have_one_by_one(monkeypatch):
    grid = np.arange(60_000.0).reshape(200, 300)
    rows = list(grid[:20, :4])
    ring = [*rows]
    ring.append([ring])
    plain = [np.ones(2, dtype) for dtype in DTYPES if arrays.is_bytes(dtype)]
    values = [
        [rows[0], rows, rows[::-1] * 2, ring],
        [*rows, *plain, grid, grid.T, grid[:5, ::2], np.array(1), np.zeros((0, 3))],
        [*rows, np.zeros(2, FIELDS), np.array([None])],
        [*rows, np.zeros(2, np.dtype(float, metadata={"unit": "m"}))],
    ]
    together = list(map(fingerprint, values))

    monkeypatch.setattr(arrays, "digests_of_many", lambda *_: None)
    monkeypatch.setattr(arrays, "_COPIED_BYTES", 0)

    assert together == list(map(fingerprint, values))


def test_a_table_has_the_fingerprint_of_its_public_columns(monkeypatch):
    table = pd.DataFrame(np.arange(60).reshape(3, 20))
    table.insert(3, "day", pd.date_range("2020", periods=3))
    table.insert(7, "text", ["a", "b", None])
    table.insert(9, "share", 0.5)
    table.insert(0, "pair", [(1, 2), None, [3]])
    tables = [table, table.iloc[::2, ::-1], table.astype({"text": "category", 4: "Int64"}), table[[]]]
    from_blocks = [fingerprint(each).digest for each in tables]

    values = pandas_adapter._values
    monkeypatch.setattr(pandas_adapter, "_columns_of", lambda table: [values(each) for _, each in table.items()])

    assert from_blocks == [fingerprint(each).digest for each in tables]


def test_a_check_of_many_small_values_makes_no_call_for_each():
    makers = {"arrays": lambda n: np.full(4, n), "scalars": np.float64, "objects": Particle}
    for name, make in makers.items():
        values = {name: list(map(make, range(5000)))}
        assert calls_in(lambda given: ChangeCheck(given, process=False).changes(), values) < 2500, name


def test_a_search_for_shared_objects_skips_the_numbers_of_numpy():
    inner = [1]
    value = [*np.arange(5000.0), inner]

    assert places_in(value)[id(inner)] == (inner, (("item", 5000),))
    assert calls_in(places_in, value) < 2500
