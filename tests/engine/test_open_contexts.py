"""Which `with` statements leave a library in a state that nodes lack."""

import tempfile
import threading

import dask
import numpy as np
import requests

from mpreg_lab.engine.settings.open_contexts import open_contexts


def test_a_context_without_a_variable_is_a_state_until_it_ends():
    with dask.config.set(a_setting=1):
        inside = (lambda: open_contexts())()

        def later():
            with tempfile.TemporaryFile():
                return open_contexts()

    assert inside == {"dask": "`with dask.config.set()`"}
    assert later() == open_contexts() == {}


def test_an_object_that_only_its_variable_has_is_no_state():
    with requests.Session() as client, np.errstate(all="raise"), tempfile.TemporaryDirectory():
        assert (open_contexts(), len(client.cookies)) == ({}, 0)


def test_an_object_that_its_library_holds_is_a_state(monkeypatch):
    client = requests.Session()
    monkeypatch.setattr(requests, "current_clients", [client], raising=False)

    with client:
        assert open_contexts() == {"requests": "`with client`"}


def test_the_result_of_locals_stays_as_it_is():
    def sweep(depth, lock):
        parameters = locals()
        with lock:
            open_contexts()
        return parameters

    lock = threading.Lock()

    assert sweep(3, lock) == {"depth": 3, "lock": lock}
