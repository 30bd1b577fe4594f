"""Which parts of a result are copied into its pickle."""

import numpy as np

from mpreg_lab.values.packing.pickling import pack_value, snapshot
from mpreg_lab.values.unpickling import loads


def test_many_times_travel_beside_the_pickle():
    times = np.arange(600_000).astype("datetime64[s]").reshape(2, -1).T
    times[0, 0] = np.datetime64("NaT", "s")

    packed = pack_value(times)
    copy = loads((packed[0], tuple(map(bytes, packed[1]))))

    assert len(packed[0]) < 1000
    np.testing.assert_array_equal(copy, times, strict=True)
    assert copy.flags.writeable


def test_a_snapshot_of_many_small_arrays_misses_later_changes():
    arrays = [np.zeros(2000) for _ in range(20)]

    packed = snapshot(arrays)
    arrays[0] += 1

    assert [each.sum() for each in loads(packed)] == [0] * 20
    assert snapshot([np.zeros(1_000_000)]) is None
