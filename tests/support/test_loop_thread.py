from __future__ import annotations

import asyncio
import subprocess
import sys
import threading
import time

import pytest

from mpreg_lab.support.loop_thread import LoopThread

PROGRAM = """
import asyncio, threading
from mpreg_lab import LocalCluster, Step, Workflow

begun = threading.Event()

async def stubborn():
    begun.set()
    while True:
        try:
            await asyncio.sleep(3600)
        except asyncio.CancelledError:
            pass

cluster = LocalCluster(1)
cluster.register(stubborn)
run = cluster.submit(Workflow([Step("s", "stubborn")]))
begun.wait()
"""


@pytest.mark.weekly
@pytest.mark.slow
def test_the_end_does_not_wait_for_a_step_that_ignores_its_cancellation():
    for end in ("cluster.stop()", ""):  # An empty one: the program ends by itself.
        done = subprocess.run(
            [sys.executable, "-c", PROGRAM + end], capture_output=True, text=True, timeout=60, check=False
        )
        assert (done.returncode, done.stdout, done.stderr) == (0, "", ""), end


def test_stop_ends_the_threads_that_the_loop_has_started():
    loop = LoopThread()
    began, threads = threading.Event(), []

    def work():
        threads.append(threading.current_thread())
        began.set()
        time.sleep(0.1)

    loop.spawn(asyncio.to_thread(work))
    began.wait()
    loop.stop()

    assert not threads[0].is_alive()


def test_stop_abandons_a_thread_that_does_not_end():
    loop = LoopThread()
    began, release, threads = threading.Event(), threading.Event(), []

    def work():
        threads.append(threading.current_thread())
        began.set()
        release.wait(60)

    loop.spawn(asyncio.to_thread(work))
    began.wait()
    loop.stop()
    is_alive = threads[0].is_alive()
    release.set()

    assert is_alive
