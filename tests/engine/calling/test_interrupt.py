"""Functions on other threads can be interrupted, but not the code after them."""

from __future__ import annotations

import cProfile
import random
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from types import ModuleType

import pytest

from mpreg_lab import LocalCluster
from mpreg_lab.engine.calling.interrupt import _running, interrupt, interruptible
from tests.support.waiting import until


def count(end: int | None = None) -> int:
    number = 0
    while number != end:
        number += 1
    return number


def test_a_function_can_have_parameters_of_any_name():
    assert interruptible("it", dict, key=1, function=2) == {"key": 1, "function": 2}


def test_a_function_is_interrupted():
    with ThreadPoolExecutor() as threads:
        counting = threads.submit(interruptible, "it", count)
        interrupt("another")
        time.sleep(0.01)
        assert not counting.done()

        while not counting.done():
            interrupt("it")

        assert isinstance(counting.exception(), KeyboardInterrupt)


def test_only_the_function_is_interrupted():
    """Interrupts arrive at all moments, also when the function has just ended."""
    finished, interrupted, outside = 0, 0, 0
    ended = threading.Event()

    def work() -> None:
        nonlocal finished, interrupted, outside
        while not ended.is_set():
            try:
                try:
                    interruptible("it", count, random.randrange(3000))
                    finished += 1
                except KeyboardInterrupt:
                    interrupted += 1
                for _ in range(100):
                    abs(1)
            except KeyboardInterrupt:
                outside += 1

    thread = threading.Thread(target=work)
    thread.start()
    while thread.is_alive():
        interrupt("it")
        time.sleep(random.random() * 1e-4)
        if finished > 100 and interrupted > 100:
            ended.set()

    assert outside == 0


def test_functions_can_be_profiled_after_an_interrupt():
    """With a pending interrupt, profilers hang in Python 3.11."""

    def profiled() -> None:
        with cProfile.Profile():
            count(10)

    with ThreadPoolExecutor(1) as threads:
        counting = threads.submit(interruptible, "it", count)
        while not counting.done():
            interrupt("it")
        for _ in range(2):
            threads.submit(interruptible, "it", profiled).result(10)


def test_code_of_this_package_is_not_interrupted():
    begun, goes_on = threading.Event(), threading.Event()

    def wait() -> None:
        begun.set()
        goes_on.wait()

    with LocalCluster(1) as cluster, ThreadPoolExecutor() as threads:
        calling = threads.submit(interruptible, "it", cluster.submit(wait).result)
        try:
            assert begun.wait(10)
            until(lambda: "it" in _running.values())
            assert not interrupt("it")
        finally:
            goes_on.set()

        assert calling.result() is None


def test_an_import_is_not_interrupted(tmp_path, monkeypatch: pytest.MonkeyPatch):
    """Some libraries, such as NumPy, cannot be imported again after an interrupted import."""
    events = ModuleType("events_of_import")
    events.begun, events.goes_on = begun, goes_on = threading.Event(), threading.Event()  # type: ignore[attr-defined]
    monkeypatch.setitem(sys.modules, "events_of_import", events)
    (tmp_path / "slow_library.py").write_text("from events_of_import import *\nbegun.set()\ngoes_on.wait()\n")
    monkeypatch.syspath_prepend(tmp_path)

    with ThreadPoolExecutor() as threads:
        importing = threads.submit(interruptible, "it", __import__, "slow_library")
        assert begun.wait(10)
        assert not interrupt("it")
        goes_on.set()

        assert importing.result().__name__ == "slow_library"
