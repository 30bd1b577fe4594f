"""Which `with` statements leave a library in a state that nodes lack."""

import tempfile
import threading

import dask
import numpy as np
import polars as pl
import pytest
import requests
import scipy.fft
import scipy.special
from dask.diagnostics import Profiler

from mpreg_lab import LocalCluster
from mpreg_lab.engine.settings.open_contexts import open_contexts


def test_a_context_without_a_variable_is_a_state_until_it_ends():
    with dask.config.set(a_setting=1):
        inside = (lambda: open_contexts())()

        def later():
            with tempfile.TemporaryFile():
                return open_contexts()

    assert inside == {"dask": "`with dask.config.set()`"}
    assert later() == open_contexts() == {}


def test_a_context_that_only_decides_how_work_runs_is_no_state():
    with dask.config.set({"optimization.fuse.active": False}, scheduler="sync"), Profiler(), scipy.fft.set_workers(2):
        assert open_contexts() == {}
    with scipy.special.errstate(all="raise"), scipy.fft.set_workers(2):
        assert open_contexts() == {"scipy": "`with scipy.special.errstate()`"}
    for options, is_state in (({"num_workers": 1}, False), ({"num_workers": 1, "array.chunk-size": "1kB"}, True)):
        with dask.config.set(options):
            assert bool(open_contexts()) == is_state


@pytest.mark.filterwarnings("error::RuntimeWarning")
def test_nodes_on_threads_are_inside_a_context_of_the_whole_process():
    with LocalCluster(1) as cluster, dask.config.set(a_setting=1):
        assert cluster.submit(lambda: dask.config.get("a_setting")).result() == 1


@pytest.mark.filterwarnings("error::RuntimeWarning")
def test_node_processes_follow_the_config_of_polars():
    def text():
        return str(pl.DataFrame({f"c{n}": [1234.56789] * 30 for n in range(12)}))

    with LocalCluster(1, processes=True) as cluster:
        for rows in (3, 30):
            with pl.Config(tbl_rows=rows, tbl_cols=12, float_precision=1, thousands_separator=" "):
                assert cluster.submit(text).result() == text()
            assert cluster.submit(text).result() == text()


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
