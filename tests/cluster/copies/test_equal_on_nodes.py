"""A copy leaves the files of its original alone, and a node has what the program has."""

import calendar
import gc
import os
import subprocess
import sys
import time

import numpy as np
import pytest

from mpreg_lab import LocalCluster
from mpreg_lab.values.payload import Payload
from mpreg_lab.values.unpickling import loads

OWNERS = """
import dataclasses, gc, os, weakref
class Plain:
    def __init__(self, path): self.path = path
    def __del__(self, remove=os.remove): remove(self.path)
class Slotted:
    __slots__ = ("path",)
    __init__, __del__ = Plain.__init__, Plain.__del__
class Listed(list):
    __init__, __del__ = Plain.__init__, Plain.__del__
@dataclasses.dataclass(frozen=True)
class Frozen:
    path: str
    __del__ = Plain.__del__
class Rebuilt(Plain):
    def __reduce__(self): return Rebuilt, (self.path,)
class Finalized:
    def __init__(self, path):
        self.path = path
        weakref.finalize(self, os.remove, path)
    def __reduce__(self): return Finalized, (self.path,)
def name_of(nested): return type(nested["owners"][0]).__name__
def of_global(_): return type(owner).__name__
"""


@pytest.fixture(scope="module")
def cluster():
    with LocalCluster(1, processes=True, slots=1) as cluster:
        yield cluster


def notebook(text):
    names = {"__name__": "__main__"}
    exec(text, names)
    return names


@pytest.mark.parametrize("kind", ["Plain", "Slotted", "Listed", "Frozen", "Rebuilt", "Finalized"])
def test_only_the_original_runs_its_finalizer(cluster, tmp_path, kind):
    names, path = notebook(OWNERS), tmp_path / "data"
    path.touch()
    owner = names["owner"] = names[kind](str(path))

    assert cluster.submit(names["name_of"], {"owners": [owner]}).result() == kind
    assert list(cluster.map(names["name_of"], [{"owners": [owner]}] * 3)) == [kind] * 3
    assert list(cluster.map(names["of_global"], range(3))) == [kind] * 3
    assert cluster.submit(lambda given: given, owner).result().path == str(path)
    cluster.submit(gc.collect).result()
    gc.collect()

    assert path.exists()


def test_the_original_still_runs_its_finalizer_after_a_copy(tmp_path):
    path = tmp_path / "data"
    path.touch()
    owner = notebook(OWNERS)["Plain"](str(path))

    loads(Payload(owner).pack())
    assert path.exists()
    del owner
    gc.collect()

    assert not path.exists()


@pytest.mark.skipif(sys.platform == "win32", reason="a mapped file cannot be replaced there")
def test_a_memory_map_keeps_its_items_if_another_file_of_equal_size_takes_its_place(cluster, tmp_path):
    np.save(tmp_path / "numbers.npy", np.arange(4))
    np.save(tmp_path / "new.npy", np.zeros(4, int))
    numbers = np.load(tmp_path / "numbers.npy", mmap_mode="r")
    (tmp_path / "new.npy").replace(tmp_path / "numbers.npy")
    new = np.load(tmp_path / "numbers.npy", mmap_mode="r")

    assert cluster.submit(lambda *both: [each.sum() for each in both], numbers, new).result() == [6, 0]
    assert cluster.submit(lambda each: each.filename is not None, new).result()


def test_annotations_that_raise_do_so_on_a_node(cluster):
    names = notebook(
        "class Order:\n    total: 1 / 0\n    def add(self): return 1\n"
        "def price(order: 1 / 0): return order.add()\n"
        "def of_class(): return Order().add(), Order.__annotations__\n"
        "def of_function(): return price.__annotations__"
    )

    assert cluster.submit(names["price"], names["Order"]()).result() == 1
    for name in ("of_class", "of_function"):
        assert type(cluster.submit(names[name]).exception()) is ZeroDivisionError, name


def test_nodes_follow_the_first_weekday(cluster):
    for day in (calendar.SUNDAY, calendar.MONDAY):
        calendar.setfirstweekday(day)
        try:
            assert cluster.submit(calendar.monthcalendar, 2024, 2).result() == calendar.monthcalendar(2024, 2)
        finally:
            calendar.setfirstweekday(calendar.MONDAY)


@pytest.mark.skipif(sys.platform == "win32", reason="a process cannot change its zone there")
def test_nodes_follow_a_time_zone_whose_variable_is_gone(cluster):
    try:
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv("TZ", "NPT-5:45")
            time.tzset()

        assert cluster.submit(time.localtime, 0).result() == time.localtime(0)
    finally:
        time.tzset()
    assert cluster.submit(time.localtime, 0).result() == time.localtime(0)


@pytest.mark.skipif(sys.platform == "win32", reason="it has no such signal")
def test_a_step_on_a_thread_fails_if_an_interrupt_ends_its_program():
    def output_of_interrupted():
        try:
            return subprocess.getoutput("echo 1; kill -INT $$; echo 2")
        except OSError:
            return ""

    def interrupting():
        with subprocess.Popen(["sleep", "60"]) as program:
            os.kill(program.pid, 2)
        return program.returncode

    with LocalCluster(1) as threads:
        assert type(threads.submit(output_of_interrupted).exception()) is InterruptedError
        assert threads.submit(interrupting).result() == -2
