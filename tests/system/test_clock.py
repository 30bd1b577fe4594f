"""Durations are exact, also where `time.monotonic` advances only every 15.6 ms."""

import asyncio
import subprocess
import sys
from itertools import pairwise
from pathlib import Path

from mpreg_lab import InlineEngine, LocalCluster, Ref, Step, Workflow, runtime
from mpreg_lab.system import loops
from mpreg_lab.testing import VirtualClock

CHAIN = Workflow([Step(f"s{i}", "work", (Ref(f"s{i - 1}") if i else 0,)) for i in range(20)])


def work(_):
    return sum(range(1000))


def test_brief_steps_have_durations():
    with LocalCluster(1) as cluster:
        cluster.register(work)
        steps = cluster.run(CHAIN).record.steps.values()

    assert all(step.ran_s > 0 for step in steps)


def test_brief_steps_have_durations_on_the_event_loop_of_a_user():
    async def run():
        return [record async for record in InlineEngine({"work": work}).run(CHAIN)][-1]

    with asyncio.Runner(loop_factory=asyncio.new_event_loop) as runner:
        steps = runner.run(run()).steps.values()

    assert all(step.ran_s > 0 for step in steps)


def test_brief_waits_take_virtual_time():
    clock = VirtualClock()

    async def wait():
        asyncio.get_running_loop().call_soon(work, 0)
        await asyncio.sleep(0.001)

    clock.run_coroutine(wait())

    assert clock.now_s == 0.001


def test_loops_and_other_processes_read_the_clock_of_the_runtime():
    async def read():
        return asyncio.get_running_loop().time()

    command = [sys.executable, "-c", "from mpreg_lab import runtime; print(runtime.monotonic())"]
    times = [
        runtime.monotonic(),
        loops.run(read()),
        float(subprocess.check_output(command, cwd=Path(__file__).parents[2])),
        runtime.monotonic(),
    ]

    assert all(earlier < later for earlier, later in pairwise(times)), times
