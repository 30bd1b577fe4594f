"""An array needs no copy if nothing else can reach its memory."""

import pickle

import numpy as np

from mpreg_lab.values.copies.copying import owns_parts


def loaded():
    return pickle.loads(pickle.dumps(np.arange(6.0).reshape(2, 3), 5))


def test_unpickled_arrays_need_no_copies():
    assert owns_parts([loaded()])
    assert owns_parts([(loaded(),) for _ in range(50)])


def test_an_array_needs_a_copy_while_anything_else_can_reach_its_memory():
    ways = {
        "its base": lambda array: array.base,
        "a view": lambda array: array[1:],
        "the memoryview": lambda array: array.base.base,
        "a slice of the memoryview": lambda array: array.base.base[8:],
        "the bytes": lambda array: array.base.base.obj,
        "another view of the bytes": lambda array: memoryview(array.base.base.obj),
    }
    for name, way in ways.items():
        items = [np.frombuffer(bytearray(48)).reshape(2, 3)]
        other = way(items[0])
        assert not owns_parts(items), name
        del other
        assert owns_parts(items), name
