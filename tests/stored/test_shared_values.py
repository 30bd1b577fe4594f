"""A value is on the disk once, for all runs, the cache and spilling. No owner loses it when another one is removed."""

from __future__ import annotations

import errno
import itertools
import os
import re
import shutil
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path

import numpy as np
import pytest

from mpreg_lab import LocalCluster, Ref, Step, Store, Workflow
from mpreg_lab.engine.disk import Disk
from mpreg_lab.store import StoreWriter
from mpreg_lab.store.shared import size_once
from mpreg_lab.values.packing.moved_values import use_existing_files
from mpreg_lab.values.payload import Payload
from tests.stored.test_several_programs import changes

SIZE = 2_000_000
DATA = np.arange(SIZE // 8)


@pytest.fixture
def store(tmp_path):
    return Store(tmp_path / "store")


def on_disk(store):
    """Return the size of the files of values, in units of SIZE."""
    return round(size_once(file.stat() for file in store.folder.glob("*/**/*") if file.is_file()) / SIZE)


def save(store, name, value):
    with closing(StoreWriter(store)) as writer:
        writer.save([changes(name, [(0, Payload(value).pack())])])


def refuse_links(monkeypatch, number=errno.EPERM, allowed=0):
    link = Path.hardlink_to

    def limited(path, source):
        if not path.exists() and source.stat().st_nlink > allowed:
            raise OSError(number, os.strerror(number))
        link(path, source)

    monkeypatch.setattr(Path, "hardlink_to", limited)


@pytest.mark.weekly
@pytest.mark.parametrize("processes", [False, pytest.param(True, marks=pytest.mark.slow)])
def test_unchanged_runs_do_not_grow_the_store_and_have_all_results_after_a_restart(processes, store):
    @dataclass
    class Model:
        weights: np.ndarray

    def text():
        return "x" * SIZE

    def model():
        return Model(np.full(SIZE // 8, 2.0))

    def pick(text, model, array, given, at):
        return text[at], model.weights[at], array[at], given[at]

    for edits in (range(3), range(3, 5)):
        with LocalCluster(1, store=store, processes=processes) as cluster:
            for function in (text, model, pick):
                cluster.register(function)
            cluster.register(lambda: np.ones(SIZE // 8), name="array")
            for at in edits:
                steps = [Step("text", "text", cache=True), Step("model", "model", cache=True), Step("array", "array")]
                cluster.run(Workflow([*steps, Step("item", "pick", (*[Ref(s.name) for s in steps], DATA, at))]))
        assert (on_disk(store), round(store.size_bytes / SIZE)) == (4, 4)

    store.cache.clear()
    with LocalCluster(1, store=store) as cluster:
        for at, run in enumerate(cluster.runs):
            assert (run["text"], run["model"].weights.sum(), run["array"].sum()) == ("x" * SIZE, SIZE / 4, SIZE / 8)
            assert run["item"] == ("x", 2, 1, at)
        assert len(cluster.runs) == 5


@pytest.mark.parametrize("has_links", [True, False])
def test_a_value_stays_until_its_last_owner_is_removed(has_links, tmp_path, monkeypatch):
    if not has_links:
        refuse_links(monkeypatch)
    for order in itertools.permutations(["first", "second", "cache"]):
        store, left = Store(tmp_path / "-".join(order)), set(order)
        save(store, "first", DATA)
        store.cache.put("key", Payload(DATA).pack())
        save(store, "second", DATA)
        for owner in order:
            assert on_disk(store) == round(store.size_bytes / SIZE) == (1 if has_links else len(left))
            for each in left:
                found = store.cache.get("key", None) if each == "cache" else store.value(each, 0)
                assert np.array_equal(found.value(), DATA), (order, each)
            del found
            if owner == "cache":
                store.cache.clear()
            else:
                store.remove(next(run for run in store.runs if run.id == owner))
            left.remove(owner)
        assert (on_disk(store), store.size_bytes) == (0, 0)


def test_a_value_is_copied_once_when_its_file_has_the_most_links(store, monkeypatch):
    refuse_links(monkeypatch, errno.EMLINK, allowed=3)
    for name in "abcdef":
        save(store, name, DATA)
    assert on_disk(store) == 2
    assert all(np.array_equal(store.value(name, 0).value(), DATA) for name in "abcdef")


def test_equal_values_of_medium_size_are_in_the_database_once(store):
    for name in "abc":
        save(store, name, DATA[:5000])
    assert 40_000 < store.size_bytes < 44_000
    for run in store.runs:
        assert np.array_equal(store.value(run.id, 0).value(), DATA[:5000])
        store.remove(run)
    assert store.size_bytes == 0


def test_a_store_shows_the_size_of_its_cached_results(store):
    store.cache.put("key", Payload(DATA).pack())
    assert re.search(r"0 runs, 2\.0 MB", repr(store))


def test_shared_values_count_once_for_the_limit_of_runs(store):
    store.max_bytes = int(2.5 * SIZE)
    for name, value in [("a", DATA), ("b", DATA), ("c", DATA + 1), ("d", DATA + 1), ("e", DATA + 1)]:
        save(store, name, value)
    assert len(store.runs) == 5
    save(store, "f", DATA + 2)
    assert ([run.id for run in store.runs], on_disk(store)) == (list("cdef"), 2)


def test_the_cache_frees_values_that_it_replaces_or_evicts_unless_a_run_has_them(tmp_path):
    store = Store(tmp_path / "store", max_bytes=int(2.5 * SIZE))
    save(store, "run", DATA)
    for key, value in [("a", DATA), ("b", DATA), ("c", DATA + 1), ("c", DATA + 2)]:
        store.cache.put(key, Payload(value).pack())
    assert (on_disk(store), [store.cache.get(key, None).value()[0] for key in "abc"]) == (2, [0, 0, 2])

    for age, key in enumerate("abc"):
        os.utime(store.cache.folder / key, (age, age))
    store.cache.put("d", Payload(DATA + 3).pack())

    assert [store.cache.read(key, None) is not None for key in "abcd"] == [False, False, True, True]
    assert (on_disk(store), np.array_equal(store.value("run", 0).value(), DATA)) == (3, True)


def test_a_damaged_file_is_not_shared(store):
    save(store, "first", DATA)
    with (store.folder / "values" / "first" / "0").open("r+b") as file:
        file.write(b"?" * 100)
    for name in ("second", "third"):
        save(store, name, DATA)
        assert np.array_equal(store.value(name, 0).value(), DATA)
    assert on_disk(store) == 2


def test_a_copy_of_a_store_without_its_links_is_complete(store, tmp_path):
    save(store, "run", DATA)
    store.cache.put("key", Payload(DATA).pack())
    copy = Store(shutil.copytree(store.folder, tmp_path / "copy"))
    copy.cache.clear()
    assert (on_disk(copy), np.array_equal(copy.value("run", 0).value(), DATA)) == (1, True)


def test_changing_a_loaded_array_changes_no_other(store):
    save(store, "run", DATA)
    payload = store.value("run", 0)
    payload.copy()[:] = 0
    assert np.array_equal(payload.copy(), DATA)
    assert np.array_equal(store.value("run", 0).value(), DATA)


@pytest.mark.weekly
@pytest.mark.parametrize("value", [DATA, {"rows": list(range(100_000))}], ids=["array", "list"])
def test_a_value_that_leaves_memory_uses_the_file_of_the_store_and_outlives_it(value, store, tmp_path):
    use_existing_files(store.cache.shared.find)
    save(store, "run", value)
    disk = Disk(str(tmp_path))
    payloads = [Payload(value), store.value("run", 0)]

    assert [payload.move(lambda parts: disk.write("run", parts)) for payload in payloads] == [True, True]
    store.clear()

    assert (disk.size_bytes, [payload.memory_bytes for payload in payloads]) == (0, [0, 0])
    for payload in payloads:
        np.testing.assert_equal(payload.copy(), value)
