"""Libraries take the functions that a watch has replaced for the originals."""

import inspect
import pickle
import random
import weakref
from contextlib import contextmanager
from unittest import mock

import cloudpickle
import numpy as np
import pytest

from mpreg_lab.engine.calling.seed_watch import SeedWatch
from mpreg_lab.values.comparing.fingerprint import fingerprint


@contextmanager
def watching():
    watch = SeedWatch()
    watch.start()
    try:
        yield watch
    finally:
        watch.stop()


@pytest.mark.parametrize(
    ("module", "name"), [(random, "seed"), (random, "setstate"), (np.random, "seed"), (np.random, "set_state")]
)
def test_tables_picklers_and_cache_keys_see_the_original(module, name):
    original = getattr(module, name)
    table = {weakref.ref(original): "known"}
    digest = fingerprint(original).digest

    with watching():
        replaced = getattr(module, name)
        assert table[weakref.ref(replaced)] == "known"
        assert inspect.ismethod(replaced) == inspect.ismethod(original)
        assert fingerprint(replaced).digest == fingerprint(original).digest == digest
        pickles = [pickle.dumps(replaced), cloudpickle.dumps(replaced)]

    assert [pickle.loads(each) for each in (*pickles, pickle.dumps(replaced))] == [original] * 3


@pytest.mark.parametrize("autospec", [None, True])
def test_a_mock_stays_in_its_place(autospec):
    with mock.patch("random.seed", autospec=autospec) as seed, watching():
        assert random.seed is seed


def test_a_mock_gets_the_signature_of_the_original():
    with watching(), mock.patch("random.seed", autospec=True) as seed:
        random.seed(1)
        with pytest.raises(TypeError):
            random.seed(1, 2, 3)

    seed.assert_called_once_with(1)
