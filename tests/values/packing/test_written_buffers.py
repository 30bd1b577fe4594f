"""Results on disk share the buffers that they have in common."""

import gc
from functools import partial

import numpy as np
import pytest

from mpreg_lab.engine.disk import Disk
from mpreg_lab.values.packing.written_buffers import WrittenBuffers
from mpreg_lab.values.payload import Payload

MB = 1_000_000


class Folder:
    def __init__(self, path):
        self.disk, self.written = Disk(str(path)), WrittenBuffers()

    def moved(self, value):
        payload = value if isinstance(value, Payload) else Payload(value)
        assert payload.move(partial(self.disk.write, "run"), written=self.written)
        return payload

    @property
    def size_mb(self):
        return round(self.disk.size_bytes / MB, 1)


@pytest.fixture
def folder(tmp_path):
    return Folder(tmp_path)


def numbers(size_mb, seed=0):
    return np.random.default_rng(seed).random(int(size_mb * MB) // 8)


def test_a_version_adds_only_its_new_arrays_and_outlives_the_earlier_one(folder):
    first = folder.moved({"weights": numbers(4), "mode": "train"})
    second = folder.moved({"bias": numbers(1, seed=1), "weights": numbers(4), "mode": "eval"})
    assert (folder.size_mb, first.copy()["mode"]) == (5, "train")

    del first
    loaded = second.copy()

    assert loaded["mode"] == "eval"
    assert np.array_equal(loaded["weights"], numbers(4))
    assert np.array_equal(loaded["bias"], numbers(1, seed=1))
    del second, loaded
    gc.collect()
    assert folder.size_mb == 0


def test_an_array_that_differs_in_one_item_is_written(folder):
    changed = numbers(2)
    changed[1] += 1  # Between two bytes of the sample.

    payloads = folder.moved(numbers(2)), folder.moved(changed)

    assert np.flatnonzero(payloads[0].copy() != payloads[1].copy()).tolist() == [1]


def test_equal_arrays_stay_apart_within_a_value_and_between_values(folder):
    one = folder.moved([numbers(2)])
    three = folder.moved([numbers(2), numbers(2), numbers(2)])
    arrays = [*three.copy(), *one.copy()]

    for number, array in enumerate(arrays):
        array[0] = number

    assert [array[0] for array in arrays] == [0, 1, 2, 3]
    assert three.copy()[0][0] == numbers(2)[0]


def test_a_pickle_that_names_one_place_twice_gets_two_arrays(folder):
    head, _ = Payload([numbers(2), numbers(2)]).pack()
    (buffer,) = folder.moved(numbers(2)).pack()[1]

    first, second = folder.moved(Payload.packed(head, (buffer, buffer)).as_complete()).copy()
    first[0] = 7

    assert second[0] == numbers(2)[0]


def test_a_changed_mapping_is_not_taken_for_its_file(folder):
    first = folder.moved(numbers(2))
    loaded = first.copy()
    loaded[1] = 7

    assert (folder.moved(loaded).copy()[1], first.copy()[1]) == (7, numbers(2)[1])


@pytest.mark.parametrize(
    ("common_mb", "other_mb", "left_mb"), [(2, 1.5, 3.5), (2, 2.5, 2), (1.1, 0.5, 1.6), (0.9, 0.5, 0.9)]
)
def test_a_value_keeps_an_earlier_one_on_disk_only_if_it_uses_much_of_it(folder, common_mb, other_mb, left_mb):
    first = folder.moved([numbers(common_mb), numbers(other_mb, seed=1)])
    second = folder.moved(numbers(common_mb))

    del first
    gc.collect()

    assert folder.size_mb == left_mb
    assert np.array_equal(second.copy(), numbers(common_mb))
