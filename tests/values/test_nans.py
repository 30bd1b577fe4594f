"""`np.nan` and `math.nan` stay these objects, so that lists and dicts find them. Other NaNs stay different."""

import math
import pickle

import numpy as np
import pandas as pd

from mpreg_lab.values.packing.moved_values import LocalPickle
from mpreg_lab.values.packing.nans import dump_plain
from mpreg_lab.values.packing.pickling import pack_value, snapshot
from mpreg_lab.values.unpickling import loads


def kinds(values):
    return [(value is np.nan, value is math.nan, str(value)) for value in values]


def test_each_way_of_pickling_keeps_the_constants_apart():
    values = [np.nan, math.nan, float("nan"), 0.5, pickle.dumps(math.nan), np.nan]
    with_array = [*values, np.arange(3)]
    local = LocalPickle(with_array)

    assert kinds(loads((dump_plain(values), ()))) == kinds(values)
    for packed in (pack_value(with_array), snapshot(with_array), (b"".join(local.head), tuple(local.buffers))):
        assert packed is not None
        assert kinds(loads(packed)) == kinds(with_array)


def test_a_constant_can_be_anywhere_at_the_end_of_a_frame():
    for padding in range((1 << 16) - 50, 1 << 16):
        values = [bytes(padding), np.nan, math.nan, "end"]
        assert loads((dump_plain(values), ())) == values, padding


def test_a_table_with_texts_is_pickled_once():
    pickled = []

    class Counted:
        def __reduce__(self):
            pickled.append(self)
            return int, ()

    table = pd.DataFrame({"shop": ["north", "south"], "note": pd.array(["a", None], dtype="string")})

    found, _ = loads(pack_value((table, Counted())))

    assert len(pickled) == 1
    pd.testing.assert_frame_equal(found, table)
    assert getattr(found["shop"].dtype, "na_value", np.nan) is np.nan
