"""A small part of an array or a table travels alone, and arrives as it was."""

import numpy as np
import pyarrow as pa

from mpreg_lab.values.comparing.fingerprint import fingerprint
from mpreg_lab.values.payload import Payload


def test_a_slice_of_an_arrow_table_travels_without_its_parent():
    numbers = np.arange(50_000)
    columns = {
        "number": pa.array(numbers, mask=numbers % 3 == 0),
        "text": pa.array(numbers.astype(str)),
        "pair": pa.array([[number, number] for number in range(50_000)]),
        "point": pa.StructArray.from_arrays([pa.array(numbers)], ["x"]),
        "kind": pa.array(["a", "b"] * 25_000).dictionary_encode(),
    }
    table = pa.table(columns, metadata={"source": "test"})

    for part in (table.slice(101, 50), table.to_batches(50)[3], table["text"][7:57], columns["pair"][7:57]):
        payload = Payload(part)
        arrived = Payload.packed(*payload.pack()).value()
        assert payload.size_bytes < 10_000, type(part)
        assert arrived.equals(part)
        assert fingerprint(arrived).digest == fingerprint(part).digest


def test_small_arrays_need_no_buffers_and_keep_their_order_and_identity():
    grid = np.arange(12.0).reshape(3, 4)
    fixed = np.arange(3, dtype=">i2")
    fixed.flags.writeable = False
    arrays = [grid, grid[1], grid[::-1, 2], np.array(True), fixed]

    assert Payload(arrays).pack()[1] == ()
    arrays += [grid.T, np.zeros((0, 2)), grid]
    arrived = Payload.packed(*Payload(arrays).pack()).value()

    for copy, array in zip(arrived, arrays, strict=True):
        np.testing.assert_array_equal(copy, array, strict=True)
        assert copy.flags.writeable
    assert arrived[-1] is arrived[0]
    assert arrived[-3].flags.f_contiguous
