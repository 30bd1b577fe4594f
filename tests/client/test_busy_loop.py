"""Work that its caller gives up while the cluster's event loop is busy does not start afterwards."""

import asyncio
import gc
import signal
import sys
import threading
import time
import traceback
from concurrent.futures import Future
from contextlib import contextmanager
from functools import partial

import pytest

from mpreg_lab import AsyncClient, LocalCluster, RunStatus, Step, Workflow, load_test
from mpreg_lab.client.session import Session
from mpreg_lab.cluster import local
from tests.support.waiting import until

MARK = Workflow([Step("a", "mark")])


@pytest.fixture
def marks():
    return []


@pytest.fixture
def cluster(marks):
    with LocalCluster(1, share_values=True) as cluster:
        cluster.register(lambda: marks.append(1), name="mark")
        yield cluster


@contextmanager
def busy_loop(cluster):
    is_busy, may_go_on = threading.Event(), threading.Event()
    cluster._loop.call_soon(lambda: (is_busy.set(), may_go_on.wait(60)))
    is_busy.wait()
    try:
        yield
    finally:
        may_go_on.set()


async def cancel_soon(work):
    task = asyncio.ensure_future(work)
    await asyncio.sleep(0)
    task.cancel()
    await asyncio.wait([task])
    assert task.cancelled()


def assert_only_ran(cluster, marks, times):
    cluster.run(MARK, timeout=60)  # It queues behind anything that was left.
    assert (len(cluster.runs), len(marks)) == (times + 1, times + 1)


async def test_a_cancelled_task_starts_no_run(cluster, marks):
    with busy_loop(cluster):
        await cancel_soon(cluster.run_async(MARK, timeout=60))  # With a timeout, only the loop can start a run.

    assert_only_ran(cluster, marks, 0)


async def test_a_cancelled_task_starts_no_rerun(cluster, marks):
    run = await cluster.run_async(MARK)
    with busy_loop(cluster):
        await cancel_soon(run.rerun_async(from_step="a"))

    assert_only_ran(cluster, marks, 1)


def is_waiting(thread):
    return any(
        frame.f_code is Future.result.__code__ for frame, _ in traceback.walk_stack(sys._current_frames()[thread])
    )


def interrupt_soon(function, *args, **kwargs):
    """Interrupt a function once it waits for the cluster's loop."""
    caller = threading.get_ident()

    def interrupt():
        until(partial(is_waiting, caller))
        signal.pthread_kill(caller, signal.SIGINT)

    interrupter = threading.Thread(target=interrupt)
    with pytest.raises(KeyboardInterrupt):  # noqa: PT012
        interrupter.start()
        function(*args, **kwargs)
    interrupter.join()


def test_an_interrupted_caller_starts_no_run(cluster, marks):
    with busy_loop(cluster):
        interrupt_soon(cluster.run, MARK, timeout=60)

    assert_only_ran(cluster, marks, 0)


def test_an_interrupted_caller_starts_no_rerun(cluster, marks):
    run = cluster.run(MARK)
    with busy_loop(cluster):
        interrupt_soon(run.rerun, from_step="a")

    assert_only_ran(cluster, marks, 1)


def test_a_rerun_that_has_just_started_when_its_caller_is_interrupted_is_cancelled(cluster, marks, monkeypatch):
    may_end, is_interrupted, reruns, rerun = threading.Event(), threading.Event(), [], AsyncClient.rerun

    async def interrupted_rerun(*args, **kwargs):
        reruns.append(await rerun(*args, **kwargs))
        until(partial(is_waiting, threading.main_thread().ident))
        signal.pthread_kill(threading.main_thread().ident, signal.SIGINT)
        is_interrupted.wait(60)
        return reruns[0]

    cluster.register(lambda: marks and may_end.wait(60), name="wait_after_a_mark")
    run = cluster.run(Workflow([Step("a", "wait_after_a_mark")]))
    marks.append(1)
    monkeypatch.setattr(AsyncClient, "rerun", interrupted_rerun)
    try:
        with pytest.raises(KeyboardInterrupt):
            run.rerun(from_step="a")
        is_interrupted.set()
        until(lambda: reruns[0].status is RunStatus.CANCELLED)
    finally:
        is_interrupted.set()
        may_end.set()


def test_an_interrupted_look_at_the_nodes_leaves_no_coroutine_behind(cluster, monkeypatch, recwarn):
    monkeypatch.setattr(local, "_ANSWER_S", 60)
    with busy_loop(cluster):
        interrupt_soon(cluster._members)

    cluster.run(MARK, timeout=60)
    gc.collect()
    assert [str(warning.message) for warning in recwarn] == []


def test_a_coroutine_that_is_cancelled_while_its_task_waits_for_its_turn_never_begins(cluster, marks):
    async def mark():
        marks.append(1)

    with busy_loop(cluster):
        future = cluster._loop.spawn(mark())
        cluster._loop.call_soon(future.cancel)  # The loop gets here after it has created the task.

    assert_only_ran(cluster, marks, 0)


@pytest.mark.slow
def test_a_request_that_reaches_the_loop_after_its_timeout_does_not_start(cluster, marks, monkeypatch):
    timeout_s = 5  # The first request must succeed, also on a busy machine.

    def args(number):
        if number == 1:  # The cluster's loop gets to this request after its timeout, but before the generator wakes.
            monkeypatch.setattr(Session, "accepts_runs", False)  # As when other messages wait.
            monkeypatch.setattr(Session, "is_direct", False)
            cluster._loop.call_soon(time.sleep, timeout_s + 0.2)
            generator = asyncio.get_running_loop()
            generator.call_soon(generator.call_soon, time.sleep, timeout_s + 1)
        return () if number < 2 else next(iter(()))

    load = load_test(cluster, "mark", args=args, callers=1, seconds=60, timeout=timeout_s, warm_up=0)

    assert (load.errors, len(marks)) == ({"timeout": 1}, 1)
