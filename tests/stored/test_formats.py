"""Stored data names its format and its Python. Older formats are migrated, and newer ones are refused."""

from __future__ import annotations

import json
import sqlite3
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import msgspec
import pytest

from mpreg_lab import LocalCluster, Run, Step, Store, Workflow
from mpreg_lab.errors import DebugError, SavedRunError, StoreError
from mpreg_lab.store.database import FORMAT
from mpreg_lab.values.payload import Payload
from tests.stored.copies import FIXTURES, PYTHON, copy_of_store
from tests.support.platforms import KILLED

KILLED_BEFORE_COMMIT = """
import os, sqlite3, sys
from mpreg_lab import Store
from mpreg_lab.system.processes import kill

def connect(*args, connect=sqlite3.connect, **kwargs):
    db = connect(*args, **kwargs)
    db.set_trace_callback(lambda statement: statement == "COMMIT" and kill(os.getpid()))
    return db

sqlite3.connect = connect
Store(sys.argv[1]).runs
"""


def query(folder, statement):
    with closing(sqlite3.connect(folder / "runs.sqlite3")) as db:
        return [row[0] for row in db.execute(statement)]


def test_each_format_of_the_store_has_a_fixture():
    headers = [file.read_bytes()[:100] for file in FIXTURES.glob("*/store/runs.sqlite3")]
    assert {int.from_bytes(header[60:64]) for header in headers} == set(range(1, FORMAT + 1))


def test_a_migrated_store_has_the_tables_of_a_new_one_and_takes_new_runs(tmp_path):
    old, new = copy_of_store("ede5bb9", tmp_path), tmp_path / "new"
    for folder in (old, new):
        with LocalCluster(1, store=folder) as cluster:
            cluster.run(Workflow([Step("said", "echo", (1,))]))
        assert query(folder, "PRAGMA user_version") == [FORMAT]
    columns = "SELECT tables.name || columns.name FROM sqlite_master tables, pragma_table_info(tables.name) columns"
    assert query(old, columns) == query(new, columns)
    assert query(old, "SELECT python FROM run ORDER BY number") == [*[None] * 5, PYTHON]


def test_a_store_can_be_migrated_by_several_readers_at_once(tmp_path):
    folder, start = copy_of_store("ede5bb9", tmp_path), threading.Barrier(6)

    def count(_):
        start.wait()
        return len(Store(folder).runs)

    with ThreadPoolExecutor(6) as pool:
        assert list(pool.map(count, range(6))) == [5] * 6


def test_a_kill_during_a_migration_leaves_the_previous_format(tmp_path):
    folder = copy_of_store("ede5bb9", tmp_path)
    killed = subprocess.run([sys.executable, "-c", KILLED_BEFORE_COMMIT, folder], check=False)
    assert (killed.returncode, query(folder, "PRAGMA user_version")) == (KILLED, [1])
    assert (len(Store(folder).runs), query(folder, "PRAGMA user_version")) == (5, [FORMAT])


def test_a_store_of_a_newer_format_is_refused_and_not_changed(tmp_path):
    folder = copy_of_store("format-2", tmp_path)
    query(folder, f"PRAGMA user_version = {FORMAT + 1}")
    before = (folder / "runs.sqlite3").read_bytes()
    with pytest.raises(StoreError, match=f"has format {FORMAT + 1}.*up to {FORMAT}. Upgrade mpreg_lab"):
        _ = Store(folder).runs
    assert (folder / "runs.sqlite3").read_bytes() == before


def test_a_cached_result_of_a_newer_format_counts_as_missing(tmp_path):
    cache = Store(tmp_path / "store").cache
    cache.put("key", Payload(5).pack())
    file = cache.folder / "key"
    assert file.read_bytes().startswith(f"mpreg_lab cache, format 4, Python {PYTHON}\n".encode())
    file.write_bytes(file.read_bytes().replace(b"format 4", b"format 5"))
    assert cache.get("key", None) is None


def test_a_json_file_of_a_newer_format_is_refused():
    file = json.loads((FIXTURES / "ede5bb9" / "run.json").read_bytes())
    with pytest.raises(SavedRunError, match=r"has format 4.*Upgrade mpreg_lab"):
        Run.from_json(json.dumps({"steps": "of another kind", "format": file["format"], "version": 4}))


def test_a_failure_file_names_its_format_and_a_newer_one_is_refused(tmp_path):
    path = tmp_path / "step.failure"
    with LocalCluster(1) as cluster:
        cluster.register(lambda: 1 / 0, name="divide")
        cluster.run(Workflow([Step("step", "divide")]), check=False).save_failure("step", path)
    file = msgspec.msgpack.decode(path.read_bytes())
    assert (file["format"], file["versions"]["python"].rpartition(".")[0]) == (3, PYTHON)

    path.write_bytes(msgspec.msgpack.encode(file | {"format": 4, "call": "of another kind"}))
    with pytest.raises(DebugError, match=r"has format 4.*Upgrade mpreg_lab"):
        Run.load_failure(path)


def test_small_cached_results_count_with_the_space_that_they_take(tmp_path):
    store = Store(tmp_path / "store", max_bytes=10 * 4096)

    for number in range(30):
        store.cache.put(str(number), Payload(number).pack())

    assert len(store.cache.files()) == 10
    assert store.size_bytes == 10 * 4096


def test_the_cache_of_an_earlier_release_loses_nothing_that_fitted_its_limit(tmp_path):
    folder = copy_of_store("3793f42e-loops", tmp_path)
    before = set((folder / "cache").iterdir())
    cache = Store(folder, max_bytes=sum(file.stat().st_size for file in before) + 1000).cache

    cache.put("new", Payload(1).pack())

    assert set(cache.folder.iterdir()) == {*before, cache.folder / "new"}
    assert cache.size_bytes == 4096 * (len(before) + 1)
    cache.put("too much", Payload(bytes(2000)).pack())
    assert not before <= set(cache.folder.iterdir())


@pytest.mark.parametrize(("fixture", "count"), [("3793f42e", 1), ("3639fcc9", 0), ("66c23634", 0)])
def test_the_migration_of_a_cache_says_once_what_is_computed_again(fixture, count, tmp_path, caplog):
    folder = copy_of_store(fixture, tmp_path)

    assert Store(folder).runs == Store(folder).runs

    assert caplog.text.count("apply() or joblib") == count
