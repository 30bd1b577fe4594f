from __future__ import annotations

import threading
from collections.abc import Callable, Iterator

import pytest

from mpreg_lab.engine.calling.workers import WorkerThreads
from mpreg_lab.engine.output import Printed
from tests.support.waiting import until


class Work:
    """A task that records its thread. `then` is called when it reports its result."""

    def __init__(
        self, function: Callable[[], object] = lambda: None, then: Callable[[], object] = lambda: None
    ) -> None:
        self.done = threading.Event()
        self.thread = threading.current_thread()
        self._function, self._then = function, then

    def execute(self, printed: Printed) -> Callable[[], object]:
        self.thread = threading.current_thread()
        self._function()
        return self._report

    def _report(self) -> None:
        self._then()
        self.done.set()


@pytest.fixture
def workers() -> Iterator[WorkerThreads]:
    workers = WorkerThreads()
    workers.open()
    yield workers
    workers.close()
    workers.join(10)


def test_a_task_never_waits_for_a_thread(workers):
    together = threading.Barrier(20)
    tasks = [Work(lambda: together.wait(10)) for _ in range(20)]

    for task in tasks:
        workers.put(task)

    assert all(task.done.wait(10) for task in tasks)
    assert len({task.thread for task in tasks}) == 20


def test_the_first_task_that_a_report_adds_continues_on_the_same_thread(workers):
    following = [Work(), Work()]
    first = Work(then=lambda: [workers.put(task) for task in following])

    workers.put(first)

    assert all(task.done.wait(10) for task in (first, *following))
    assert following[0].thread == first.thread


def test_a_report_that_fails_does_not_stop_the_others(workers, caplog):
    failing, last = Work(then=lambda: 1 // 0), Work()
    workers.put(Work(then=lambda: [workers.put(task) for task in (failing, last)]))

    assert last.done.wait(10)
    until(lambda: caplog.records)
    assert [record.exc_info[0] for record in caplog.records] == [ZeroDivisionError]


def test_tasks_that_a_report_adds_run_also_if_the_pool_is_closed_meanwhile():
    workers, following = WorkerThreads(), [Work(), Work(), Work()]
    workers.open()

    def add_and_close() -> None:
        for task in following:
            workers.put(task)
        workers.close()

    workers.put(Work(then=add_and_close))

    assert all(task.done.wait(10) for task in following)


def test_the_threads_end_after_their_last_user():
    workers = WorkerThreads()
    workers.open()
    workers.open()
    workers.put(task := Work())
    assert task.done.wait(10)

    workers.close()
    workers.put(task := Work())
    assert task.done.wait(10)
    workers.close()
    workers.join(10)

    assert not task.thread.is_alive()
