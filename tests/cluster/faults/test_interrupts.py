"""Interrupts (Ctrl-C, the Stop button) at any moment: the cluster and later calls work."""

from __future__ import annotations

import signal
import sys
import threading
from collections.abc import Callable
from types import FrameType
from typing import Any

import pytest

from mpreg_lab import LocalCluster
from mpreg_lab.engine.calling.workers import WorkerThreads
from mpreg_lab.engine.output import Printed

# An interrupt can arrive before a coroutine starts, or while Python calls a destructor, which ignores it.
pytestmark = pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning")

PATIENCE_S = 30.0
_LOCKS = {"__enter__", "__exit__", "wait", "_release_save", "_acquire_restore"}
"""Methods of `threading` in which an interrupt can leave a lock in the wrong state."""


class Interrupt:
    """A profile function that sends SIGINT at the nth point where Python handles signals: at a call, and after one."""

    def __init__(self, number: int) -> None:
        self.left = number

    def __call__(self, frame: FrameType, event: str, function: Any) -> None:
        code = frame.f_code
        if event not in ("call", "c_return") or function is sys.setprofile:
            return
        if code.co_filename == threading.__file__ and code.co_name in _LOCKS:
            return
        if event == "c_return" and function.__name__ == "__enter__":
            # Since 3.14, `with lock:` reports this call. Only 3.14 handles signals here, which no code can guard.
            return
        self.left -= 1
        if not self.left:
            sys.setprofile(None)
            signal.raise_signal(signal.SIGINT)


def interrupt_everywhere(work: Callable[[], object]) -> None:
    """Call a function repeatedly, and interrupt it later each time, until it ends before."""
    work()  # The first call also imports modules.
    number = 1
    interrupted = True
    while interrupted:
        interrupt = Interrupt(number)
        try:
            sys.setprofile(interrupt)
            work()
        except KeyboardInterrupt:
            pass
        finally:
            sys.setprofile(None)
        interrupted = interrupt.left <= 0
        number += 1


@pytest.mark.weekly
def test_calls_and_open_runs_end_after_an_interrupt():
    with LocalCluster(1) as cluster:

        def work() -> None:
            with cluster.open_run():
                cluster.submit(abs, -1).result()

        interrupt_everywhere(work)

        assert cluster.submit(abs, -1).result() == 1
        cluster.shutdown()  # It waits for all calls.


def test_a_call_that_has_ended_says_so_after_an_interrupt():
    with LocalCluster(1) as cluster:
        calls = []

        def work() -> None:
            calls.append(cluster.submit(abs, -1))
            calls[-1]._ended()
            calls[-1].cancel()

        interrupt_everywhere(work)

        assert all(call._ended().wait(PATIENCE_S) for call in calls)


def test_functions_can_be_registered_after_an_interrupt():
    with LocalCluster(1) as cluster:
        interrupt_everywhere(lambda: cluster.register(abs))

        cluster.register(abs, name="size")
        assert cluster.call("size", -1) == 1


class Work:
    """A task that sets an event."""

    def __init__(self) -> None:
        self.done = threading.Event()

    def execute(self, printed: Printed) -> Callable[[], object]:
        return self.done.set


def test_tasks_have_a_thread_after_an_interrupt():
    def work() -> None:
        workers, last = WorkerThreads(), Work()
        workers.open()
        try:
            workers.put(Work())
        finally:
            sys.setprofile(None)
            workers.put(last)
            assert last.done.wait(PATIENCE_S)
            workers.close()

    interrupt_everywhere(work)
