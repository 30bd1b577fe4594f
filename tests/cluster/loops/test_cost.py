"""The work for each step does not grow with the number of steps. It is counted in executed lines, not in seconds."""

from __future__ import annotations

import asyncio
import gc
import sys
import threading
import tracemalloc
from collections import Counter
from collections.abc import Callable, Iterator
from operator import getitem
from pathlib import Path
from types import FrameType
from typing import Any

import pytest

import mpreg_lab
from mpreg_lab import LocalCluster, Ref, Step, Workflow, parse_workflow
from mpreg_lab.node.execution.caller import INLINE_BYTES
from mpreg_lab.workflow.model import Group

PACKAGE = str(Path(mpreg_lab.__file__).parent)
TIMERS = ("Executor.report_running", "_JobsByRun.all", "Job.current")
"""These run regularly, so their work depends on the speed of the machine."""
OF_THREADS = ("_being_executed",)
"""It reads the stacks of all threads, so its work depends on those that earlier tests have left."""


def large(_: int) -> bytes:
    return bytes(INLINE_BYTES + 1)


def fan_out(function: str, count: int) -> list[Step]:
    return [Step(f"s{i}", function, (i,)) for i in range(count)]


def endless_function(cluster: LocalCluster) -> Callable[[int], None]:
    """Register `endless`. Return a function that waits until so many calls have started."""
    started = threading.Semaphore(0)

    async def endless(_: int) -> None:
        started.release()
        await asyncio.Event().wait()

    def wait(count: int) -> None:
        assert all(started.acquire(timeout=60) for _ in range(count))

    cluster.register(endless)
    return wait


def layers(cluster: LocalCluster, count: int) -> None:
    later = [Step(f"s{i}", "max", (Ref(f"s{i - 10}"), Ref(f"s{i - 7}"))) for i in range(10, count)]
    cluster.run(Workflow([*fan_out("echo", 10), *later]))


def large_results(cluster: LocalCluster, count: int) -> None:
    cluster.run(Workflow(fan_out("large", count)))


def many_fan_outs(cluster: LocalCluster, count: int) -> None:
    groups = [Group(f"g{i}", [f"s{i}"]) for i in range(count)]
    assert len(cluster.run(Workflow(fan_out("echo", count), groups=groups)).results) == count


def map_with_a_shared_table(cluster: LocalCluster, count: int) -> None:
    rows = [(i, i) for i in range(count)]
    assert list(cluster.map(len, [rows] * count)) == [count] * count


def growth_with_a_shared_table(cluster: LocalCluster, count: int) -> None:
    text = "items = echo(numbers)\npicked = [getitem(rows, i) for i in items]"
    names = {"numbers": list(range(count)), "rows": [(i, ()) for i in range(count)]}
    cluster.register(getitem)
    assert cluster.run(parse_workflow(text, names).workflow)["picked"] == names["rows"]


def call_with_many_futures(cluster: LocalCluster, count: int) -> None:
    assert cluster.submit(sum, [cluster.submit("echo", 1) for _ in range(count)]).result() == count


def cancelled_futures(cluster: LocalCluster, count: int) -> None:
    wait = endless_function(cluster)
    futures = [cluster.submit("endless", i) for i in range(count)]
    wait(count)
    for future in futures:
        future.cancel()
    assert all(future.run is not None and future.run.join() for future in futures)


@pytest.fixture
def lines() -> Iterator[Counter[str]]:
    """The number of executed lines of each function of the package, on this thread and all new ones."""
    counts = Counter[str]()

    def count(frame: FrameType, *_: object) -> Any:
        code = frame.f_code
        if not code.co_filename.startswith(PACKAGE) or code.co_qualname.startswith(TIMERS + OF_THREADS):
            return None
        counts[code.co_qualname] += 1
        return count

    before, before_in_threads = sys.gettrace(), threading.gettrace()
    sys.settrace(count)
    threading.settrace(count)
    yield counts
    sys.settrace(before)
    threading.settrace(before_in_threads)


@pytest.mark.slow
@pytest.mark.parametrize(
    "load",
    [
        layers,
        large_results,
        many_fan_outs,
        map_with_a_shared_table,
        growth_with_a_shared_table,
        call_with_many_futures,
        cancelled_futures,
    ],
)
@pytest.mark.weekly
def test_no_function_visits_all_steps_for_each_step(load, lines):
    count = 1000
    with LocalCluster(1, transport="ws") as cluster:
        cluster.register(large)
        cluster.register(max)

        load(cluster, count)

    # The threads of the scheduler and of the calls were traced. How often steps are placed depends on their batches.
    assert lines["RunScheduler._place"] > 0
    assert lines.total() > 10 * count
    assert {function: n // count for function, n in lines.items() if n > count * count / 3} == {}


@pytest.fixture
def allocations() -> Iterator[None]:
    tracemalloc.start()
    yield
    tracemalloc.stop()


@pytest.mark.usefixtures("allocations")
def test_cancelling_a_run_takes_little_memory_for_each_step():
    count = 1000
    with LocalCluster(1) as cluster:
        wait = endless_function(cluster)
        run = cluster.submit(Workflow(fan_out("endless", count)))
        wait(count)
        tracemalloc.clear_traces()

        run.cancel()
        run.join()

        assert tracemalloc.get_traced_memory()[1] < count * 5000


@pytest.mark.weekly
@pytest.mark.slow
@pytest.mark.parametrize(
    "options", [{}, pytest.param({"transport": "ws"}, marks=pytest.mark.weekly)], ids=["memory", "ws"]
)
def test_a_thousand_runs_leave_no_objects_behind(options):
    workflow = Workflow(fan_out("echo", 5))

    def objects_after(runs: int) -> int:
        for _ in range(runs):
            cluster.run(workflow)
            cluster.call("echo", 1)
        gc.collect()
        return len(gc.get_objects())

    with LocalCluster(3, **options) as cluster:
        before = objects_after(300)  # The history of runs is full then.

        assert objects_after(1000) - before < 1000
