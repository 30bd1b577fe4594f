from __future__ import annotations

import subprocess
import sys

import pytest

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


@pytest.mark.slow
def test_the_end_does_not_wait_for_a_step_that_ignores_its_cancellation():
    for end in ("cluster.stop()", ""):  # An empty one: the program ends by itself.
        done = subprocess.run(
            [sys.executable, "-c", PROGRAM + end], capture_output=True, text=True, timeout=60, check=False
        )
        assert (done.returncode, done.stdout, done.stderr) == (0, "", ""), end
