"""What the code of a call and its process say about requests in native code."""

import ctypes
import os
import socket
import sqlite3
import sys
import types

import duckdb
import numpy as np
import pandas as pd
import pytest
import sqlalchemy
import zmq
from pandas import read_sql as query

from mpreg_lab.engine.tracking.services import Reach, reach_of
from mpreg_lab.values.comparing.parts import Parts
from tests.engine.observing import observe

MARKED = ("the network",)
on_linux = pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")


def unknown():
    return ctypes.c_int(1)


def test_only_code_that_is_known_to_be_harmless_reaches_nothing():
    def imports_a_bridge():
        import sqlalchemy.orm  # noqa: F401

    def imports_a_client():
        import zmq  # noqa: F401

    expected = {
        Reach.NONE: [lambda: pd.Series(np.ones(2)).sum(), lambda: sqlite3.connect(""), lambda: duckdb.sql("from t")],
        Reach.UNKNOWN: [
            *(unknown, imports_a_bridge, lambda url: sqlalchemy.create_engine(url), lambda name: __import__(name)),
            *(lambda url: query("t", url), lambda table, url: table.to_sql("t", url), pd.read_sql),
        ],
        Reach.CLIENT: [imports_a_client, lambda: zmq.Context()],
    }
    for reach, functions in expected.items():
        assert [reach_of(Parts().add("the function", each)) for each in functions] == [reach] * len(functions)


def test_a_driver_that_no_list_has_is_recognized_by_pep_249(monkeypatch):
    driver = types.ModuleType("newdb.dbapi")
    driver.apilevel = "2.0"
    assert observe(unknown).untracked == ()  # SQLite, DuckDB and ZeroMQ are loaded.

    monkeypatch.setitem(sys.modules, driver.__name__, driver)

    assert observe(unknown).untracked == MARKED
    assert observe(lambda: np.ones(2)).untracked == ()


@on_linux
def test_only_a_connection_that_native_code_has_made_counts():
    with socket.create_server(("127.0.0.1", 0)) as server, socket.create_connection(server.getsockname()) as client:
        accepted = server.accept()[0].detach()  # As that of a kernel.
        try:
            assert observe(unknown).untracked == ()
            native = socket.create_connection(server.getsockname()).detach()
            assert observe(lambda: np.ones(2)).untracked == ()
            assert observe(lambda number: (unknown(), os.close(number)), native).untracked == MARKED
            assert observe(unknown).untracked == ()
        finally:
            os.close(accepted)
        assert client.getpeername() == server.getsockname()


@on_linux
def test_a_default_timeout_does_not_reach_the_sockets_that_are_examined():
    with socket.create_server(("127.0.0.1", 0)) as server, socket.create_connection(server.getsockname()) as client:
        socket.setdefaulttimeout(5)
        try:
            observe(unknown)
        finally:
            socket.setdefaulttimeout(None)

        assert os.get_blocking(client.fileno())
