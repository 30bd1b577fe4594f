"""A snapshot finds each change of a large object without reading it, and readings are kept only while it finds none."""

import ctypes
import gc
import logging
import random
import sys
import time
import weakref
from collections import OrderedDict, defaultdict, deque
from dataclasses import dataclass
from functools import partial
from types import SimpleNamespace

import numpy as np
import pandas as pd
import pytest

from mpreg_lab.engine.calling.change_check import ChangeCheck
from mpreg_lab.values.comparing import object_snapshots
from mpreg_lab.values.comparing.fingerprint import _Reader, fingerprint, only_references
from mpreg_lab.values.comparing.kept_readings import KeptReadings
from mpreg_lab.values.comparing.object_snapshots import NoSnapshotError, ObjectSnapshot
from mpreg_lab.values.payload import Payload


@dataclass(slots=True)
class Slotted:
    size: int


class Counted:
    def __reduce__(self):
        logging.getLogger("reads").warning("read")
        return Counted, ()


class Model:
    def __init__(self):
        self.rate, self.zero, self.name = 1.5, 0.0, "name" * 3
        self.first, self.second = [1, 2], [3]
        self.words, self.ordered, self.made = {"a": 1}, OrderedDict(a=1, b=1), defaultdict(list)
        self.seen, self.recent, self.slotted = {1}, deque([1]), Slotted(1)
        self.weights, self.strided = np.ones((300, 300)), np.ones(10)[::2]
        self.cells = np.array([[1], "a"], dtype=object)
        self.table, self.raw, self.draws = pd.DataFrame({"a": [1, 2]}), bytearray(3), random.Random(0)
        self.bound, self.get = partial(max, [1]), {"b": 1}.get
        self.parts = [{"owner": self}]
        self.counted = Counted()


CHANGES = """
model.rate += 1
model.rate = model.rate + 1; model.rate = model.rate + 1
model.zero = -0.0
model.zero = 0
model.new = None
model.renamed = vars(model).pop("counted")
model.__class__ = type("Other", (Model,), {})
model.second.insert(0, model.first.pop())
model.words["b"] = model.words.pop("a")
model.ordered.move_to_end("a")
model.made.default_factory = set
model.seen.add(2)
model.recent.append(2)
model.slotted.size = 2
model.weights[299, 17] = 2
model.weights.resize(90_000, refcheck=False)
model.strided[2] = 2
model.cells[0].append(2)
model.table.loc[0, "a"] = 5
model.raw[1] = 1
model.draws.random()
model.bound.args[0].append(2)
model.get.__self__["b"] = 2
model.parts[0]["owner"] = None
"""
USES = """
model.weights.sum(), model.table.sum(), model.words.get("c"), vars(model.counted)
model.rate = model.rate * 2 / 2
model.name = "".join(["name"] * 3)
model.first.append(3); model.first.pop()
fingerprint(model)
"""


@pytest.mark.parametrize(("lines", "matches"), [(CHANGES, False), (USES, True)], ids=["changes", "uses"])
def test_a_snapshot_tells_changes_from_uses(lines, matches):
    for line in lines.strip().splitlines():
        model = Model()
        snapshot = ObjectSnapshot(model)
        assert snapshot.matches(model)

        exec(line, globals(), {"model": model})

        assert snapshot.matches(model) == matches, line


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux shows which pages were written")
def test_mapped_arrays_are_not_read_and_a_write_to_them_is_found(monkeypatch):
    payload = Payload([np.ones(200_000), np.zeros(200_000)])
    assert payload.share()
    arrays = payload.copy()
    hashed = []
    digest_of = object_snapshots.digest_of
    monkeypatch.setattr(object_snapshots, "digest_of", lambda data: hashed.append(len(data)) or digest_of(data))
    snapshot = ObjectSnapshot(arrays)

    assert arrays[0].sum() == 200_000
    assert (snapshot.matches(arrays), hashed) == (True, [])
    arrays[1][-1] = 1
    assert not snapshot.matches(arrays)

    # A further write to the same page leaves no trace in the page table.
    snapshot = ObjectSnapshot(arrays)
    assert snapshot.matches(arrays)
    arrays[1][-1] = 2
    assert not snapshot.matches(arrays)


def test_a_part_with_hidden_state_is_read_or_prevents_the_snapshot(tmp_path):
    native = {1: "first"}

    class Handle:
        def __getstate__(self):
            return native[1]

    class Freed(Handle):
        def __del__(self):
            pass

    value = [Freed()]
    snapshot = ObjectSnapshot(value)
    native[1] = "second"
    assert not snapshot.matches(value)

    finalized = Handle()
    weakref.finalize(finalized, int)
    film = np.memmap(tmp_path / "film", "u1", "w+", shape=10)
    for part in (finalized, ctypes.c_void_p(1), (n for n in "ab"), film):
        with pytest.raises(NoSnapshotError):
            ObjectSnapshot([part])


def test_a_snapshot_and_readings_do_not_refer_to_their_value():
    model = Model()
    kept = KeptReadings(model, ObjectSnapshot, time.thread_time)
    before = sys.getrefcount(model)

    fingerprint(model), only_references(model), ChangeCheck({"model": model}, process=False).changes()
    gc.collect()

    assert sys.getrefcount(model) == before
    assert kept.version is kept.version


def large_model():
    return SimpleNamespace(weights=np.ones((9, 9)), counted=Counted(), layers=[OrderedDict(n=n) for n in range(200)])


def test_checks_read_a_value_with_kept_readings_once_and_still_find_its_changes(caplog):
    model = large_model()
    kept = KeptReadings(model, ObjectSnapshot, time.thread_time)

    for _ in range(5):
        assert ChangeCheck({"model": model}, process=False).changes() == []
    assert caplog.messages == ["read"]

    check = ChangeCheck({"model": model}, process=False)
    model._cache = {}
    assert check.changes() == []
    digest = fingerprint(model).digest
    model.weights[0, 0] += 1
    assert fingerprint(model).digest != digest
    for _ in range(5):  # It soon gives up the snapshots.
        check = ChangeCheck({"model": model}, process=False)
        model.weights[0, 0] += 1
        assert [change.name for change in check.changes()] == ["model"]
    fingerprint(model)
    assert kept.version is not kept.version


def test_empty_ordered_dicts_have_the_digests_of_other_objects(monkeypatch):
    named, cycle = OrderedDict(), []
    named.title = "a"
    cycle.append(cycle)
    value = [OrderedDict(), named, OrderedDict(), OrderedDict(a=1), OrderedDict(), cycle]
    quick = fingerprint(value)

    monkeypatch.setattr(_Reader, "_of_empty", lambda reader, each: reader._of_object(each, OrderedDict))

    assert quick.digest == fingerprint(value).digest
