"""Inputs and outputs that a call uses without opening them in Python: tracked where possible, and marked otherwise."""

# ruff: noqa: DTZ005, DTZ011  # as users write it
import asyncio
import ctypes
import datetime as dt
import os
import socket
import sys
import threading
import time
from contextlib import suppress
from pathlib import Path

import duckdb
import fsspec
import numpy as np
import pandas as pd
import pytest
from duckdb import sql

from mpreg_lab.engine.tracking import file_changes
from mpreg_lab.engine.tracking.unseen import DATE
from mpreg_lab.system import paths
from tests.engine.observing import observe


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def changes(seen):
    assert seen.problem is None
    return [str(change) for change in file_changes(seen.files)]


def natively(path):
    """Use a library whose files are not seen."""
    return ctypes.c_int(1), path


def test_a_call_that_reads_the_clock_is_marked():
    def cutoff():
        from datetime import date

        return date.today()

    readers = [
        lambda: dt.datetime.now(),
        lambda: pd.Timestamp.now(),
        lambda: pd.to_datetime("today"),
        lambda: np.datetime64("now"),
        lambda: time.localtime(),
        lambda: duckdb.sql("select current_date").columns,
        lambda: cutoff(),
        time.time,
    ]
    others = [time.perf_counter, lambda: time.localtime(0), lambda: pd.Timestamp("2024-01-01"), lambda: "today"]
    assert [observe(each).untracked for each in readers] == [(DATE,)] * len(readers)
    assert [observe(each).untracked for each in others] == [()] * len(others)


def test_a_request_over_an_open_connection_is_marked():
    with socket.create_server(("127.0.0.1", 0)) as server, socket.create_connection(server.getsockname()) as client:
        held = threading.local()
        held.client = client
        for method in ("send", "sendall"):
            assert observe(lambda name: getattr(held.client, name)(b"?"), method).untracked == ("the network",)


def test_an_event_loop_that_wakes_itself_is_not_the_network():
    assert observe(lambda: asyncio.run(asyncio.to_thread(abs, 1))).untracked == ()


def test_files_in_all_kinds_of_sql_of_duckdb_count():
    queries = [
        lambda n: duckdb.sql("from range(9) t(x)").filter(f"x in (from 'ids_{n}.csv')").fetchall(),
        lambda n: duckdb.sql("from range(9) t(x)").project(f"(select max(x) from 'ids_{n}.csv')").fetchall(),
        lambda n: [duckdb.execute(each).fetchall() for each in duckdb.extract_statements(f"from 'ids_{n}.csv'")],
        lambda n: duckdb.sql(f"from read_csv($$ids_{n}.csv$$)").fetchall(),
        lambda n: duckdb.sql(f"from read_csv($it$ids_{n}.csv$it$)").fetchall(),
    ]
    Path("ids_1.csv").write_text("x\n1\n")
    seen = [observe(query, 1) for query in queries]
    Path("ids_1.csv").write_text("x\n22\n")
    assert [changes(each) for each in seen] == [["ids_1.csv changed"]] * len(queries)


def test_native_code_that_opens_a_file_which_the_call_does_not_name_is_marked():
    def load(name):
        with suppress(ImportError, OSError):
            import h5py

            h5py.File(name if "." in name else f"{name}.h5").close()

    for name in ("a.h5", "a.csv"):
        Path(name).write_text("x\n1\n")
    assert observe(load, "a").untracked == ("the files that h5py opens",)
    assert observe(load, "a.h5").untracked == observe(load, "a", declared=["*.h5"]).untracked == ()
    assert observe(lambda n: sql(f"from '{n}.csv'").fetchall(), "a").untracked == ("the files that DuckDB opens",)


def test_a_file_name_can_have_any_character():
    for name in ("9.41\u202fAM.png", "a\u00a0b.csv", "a\u200cb.csv", *["two\nlines.csv"] * (os.name == "posix")):
        Path(name).write_text("old")
        seen = observe(natively, name)
        Path(name).write_text("newer")
        assert changes(seen) == [f"{name} changed"]


def test_the_companions_of_a_file_count_for_native_code():
    for name in ("plots.shp", "plots.dbf", "plots.png"):
        Path(name).write_text("old")
    seen = [observe(natively, "plots.shp"), observe(abs, 1, declared=["plots.shp"])]
    for name in ("plots.dbf", "plots.prj", "plots.png"):
        Path(name).write_text("newer")
    assert [changes(each) for each in seen] == [["plots.dbf changed", "plots.prj was added"]] * 2


def test_the_revision_of_a_model_counts_in_the_cache_of_the_user(tmp_path, monkeypatch):
    monkeypatch.setattr(paths, "_OF_SYSTEM", (os.path.normcase(f"{tmp_path / '.cache'}{os.sep}"),))
    files = [tmp_path / ".cache/hub/models--a--b/refs/main", tmp_path / ".cache/hub/version.txt"]
    files[0].parent.mkdir(parents=True)
    for file in files:
        file.write_text("old")
    # fsspec stands for the library of the hub.
    seen = observe(lambda: [fsspec.filesystem("file").cat_file(each) for each in found()])
    for file in files:
        file.write_text("newer")
    assert changes(seen) == [f"{files[0]} changed"]


def found():
    folder = Path.cwd() / "ehcac."[::-1] / "hub"
    return [folder / "models--a--b" / "refs" / "main", folder / "version.txt"]


def test_a_declared_pattern_can_be_in_a_folder_with_brackets():
    Path("Sales [2024]").mkdir()
    file = Path("Sales [2024]", "a.csv")
    file.write_text("old")
    seen = observe(abs, 1, declared=["Sales [2024]/*.csv"])
    file.write_text("newer")
    assert (changes(seen), seen.untracked) == ([f"{file} changed"], ())


def test_a_declared_path_that_matches_nothing_is_marked():
    for text in ("*.tsv", "solver.ini", "memory://nothing/*.csv"):
        assert observe(abs, 1, declared=[text]).untracked == (f"{text}, which matches no file",)
    assert observe(lambda: Path("made.tsv").write_text("x"), declared=["*.tsv"]).untracked == ()


def test_declared_urls_are_checked(tmp_path):
    system, root = fsspec.filesystem("memory"), f"memory://{tmp_path.name}"
    system.pipe_file(f"{root}/a.csv", b"old")
    urls = [f"{root}/a.csv", f"{root}/*.csv", root]
    seen = observe(abs, 1, declared=urls)
    assert (changes(seen), seen.untracked) == ([], ())

    system.pipe_file(f"{root}/b.csv", b"old")
    assert changes(seen) == [f"{url} changed" for url in urls[1:]]
    system.pipe_file(f"{root}/a.csv", b"new")
    assert changes(seen) == [f"{url} changed" for url in urls]

    system.rm(root, recursive=True)
    assert changes(seen)[0] == f"{urls[0]} changed"
    assert "cannot be checked: FileNotFoundError" in observe(abs, 1, declared=urls[:1]).problem


def test_a_url_is_marked_without_fsspec(monkeypatch):
    monkeypatch.setitem(sys.modules, "fsspec", None)
    assert observe(abs, 1, declared=["memory://a.csv"]).untracked == (
        "memory://a.csv, because fsspec is not installed",
    )


def test_a_table_that_another_call_has_left_in_duckdb_is_not_tracked():
    def make():
        duckdb.execute("create or replace table left_over as select 1 as x")
        return duckdb.sql("select x from left_over").fetchall()

    assert observe(make).untracked == observe(make).untracked == ()
    assert "left_over" in observe(lambda: duckdb.sql("select x from left_over").fetchall()).untracked[0]
    duckdb.execute("drop table left_over")
