"""The processor time and memory of steps: in threads, in separate processes, and on Dask."""

from __future__ import annotations

import asyncio
import mmap
import sys
import threading
import time

import numpy as np
import pytest

from mpreg_lab import DaskCluster, LocalCluster, Ref, Run, Step, Workflow
from mpreg_lab.client.history import SavedRun
from mpreg_lab.engine.calling.usage import Meter
from mpreg_lab.system.machine import PeakMemory
from mpreg_lab.types import NodeName, StepName
from mpreg_lab.workflow.record import MEASURED_S, Usage

MB = 1_000_000
MOST_OF_40_MB = 35 * MB
"""The system counts pages in batches, and may take some back from the process meanwhile."""


@pytest.fixture(autouse=True)
def _notebook(monkeypatch: pytest.MonkeyPatch) -> None:
    """Treat this process as that of a notebook, even if another test has started the program `mpreg-lab node` in it."""
    monkeypatch.setattr("mpreg_lab.engine.calling.usage._process", None)


def compute(seconds: float) -> None:
    end_s = time.thread_time() + seconds
    while time.thread_time() < end_s:
        pass


def compute_in_threads(seconds: float) -> None:
    threads = [threading.Thread(target=compute, args=(seconds,)) for _ in range(2)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()


def array(size_bytes: int) -> np.ndarray:
    time.sleep(2 * MEASURED_S)  # A shorter step is not measured, and a fast machine would be done before.
    return np.ones(size_bytes // 8)


def use_memory(size_bytes: int) -> int:
    return len(array(size_bytes))


def total(values: np.ndarray) -> float:
    time.sleep(2 * MEASURED_S)
    return float(values.sum())


def fail(size_bytes: int) -> None:
    values = array(size_bytes)
    raise ValueError(len(values))


async def wait() -> None:
    await asyncio.sleep(0.002)


FUNCTIONS = (compute, compute_in_threads, time.sleep, sum, array, use_memory, total, fail, wait)


def usage(run: Run | SavedRun, step: str) -> Usage:
    return run.record.steps[StepName(step)].usage


def test_only_the_processor_time_of_the_current_step_counts():
    meter = Meter()
    meter.read(0.0, alone=True)
    compute(0.02)
    first = meter.usage(0.02, alone=True)
    meter.read(1.0, alone=True)
    time.sleep(0.01)
    second = meter.usage(0.01, alone=True)

    assert first == Usage(0.02)
    assert second.cpu_s is not None
    assert second.cpu_s < 0.01


def test_nodes_of_one_process_know_only_the_processor_time():
    with LocalCluster(1) as cluster:
        for function in FUNCTIONS:
            cluster.register(function)
        steps = [Step("compute", "compute", (0.01,)), Step("sleep", "sleep", (0.01,)), Step("wait", "wait")]
        steps += [Step(f"short {i}", "sum", (np.ones(2),)) for i in range(20)]
        run = cluster.run(Workflow(steps))

    compute_s, sleep_s = usage(run, "compute").cpu_s, usage(run, "sleep").cpu_s
    assert compute_s is not None
    assert sleep_s is not None
    assert sleep_s < 0.01 <= compute_s
    assert usage(run, "compute") == Usage(compute_s, overhead=usage(run, "compute").overhead)
    assert usage(run, "wait") == Usage(overhead=usage(run, "wait").overhead)
    # On a busy machine, some of them take longer, and are measured.
    short = [step for name, step in run.record.steps.items() if "short" in name and (step.ran_s or 1) < MEASURED_S]
    assert short
    assert [step.usage.cpu_s for step in short] == [step.ran_s for step in short]


@pytest.mark.slow
def test_a_node_with_its_own_process_knows_threads_memory_and_sizes():
    with LocalCluster({"a": [], "b": []}, processes=True, slots=1) as cluster:
        for function in FUNCTIONS:
            cluster.register(function)
        a, b = NodeName("a"), NodeName("b")
        # These come first. A node keeps freed memory, so two earlier arrays of 20 MB would make room for one of 40 MB.
        filled = cluster.run(Workflow([Step("memory", "use_memory", (40 * MB,), node=a)]))
        with pytest.raises(ValueError, match="5000000"):
            cluster.run(Workflow([Step("fail", "fail", (40 * MB,), node=b)]))
        failed = cluster.runs[-1]
        run = cluster.run(
            Workflow(
                [
                    Step("threads", "compute_in_threads", (0.05,), node=a),
                    Step("array", "array", (20 * MB,), node=a),
                    Step("here", "total", (Ref("array"),), node=a),
                    Step("there", "total", (Ref("array"),), node=b),
                    Step("argument", "total", (np.ones(MB),), node=b),
                ]
            )
        )

    assert (usage(run, "threads").cpu_s or 0) >= 0.1
    assert (usage(filled, "memory").memory_bytes or 0) >= MOST_OF_40_MB
    assert sizes(filled, "memory") == (0, 0)
    assert sizes(run, "array") == (0, 20)
    assert sizes(run, "here") == (0, 0)
    assert sizes(run, "there") == (20, 0)
    assert sizes(run, "argument") == (8, 0)
    assert (usage(failed, "fail").memory_bytes or 0) >= MOST_OF_40_MB


def sizes(run: Run, step: str) -> tuple[int, int]:
    """The received and the returned data, in megabytes."""
    found = usage(run, step)
    assert found.in_bytes
    assert found.out_bytes
    return found.in_bytes // MB, found.out_bytes // MB


_both = threading.Barrier(2)


def meet(_: int) -> None:
    """Wait for another call in this process, compute, and wait again."""
    _both.wait(30)
    compute(0.01)
    _both.wait(30)


def test_of_steps_that_run_at_the_same_time_only_their_own_threads_are_measured():
    with LocalCluster({"a": []}, processes=True, slots=2) as cluster:
        cluster.register(meet)
        run = cluster.run(Workflow([Step("x", "meet", (1,)), Step("y", "meet", (2,))]))

    for step in ("x", "y"):
        found = usage(run, step)
        assert found.memory_bytes is None
        assert 0.01 <= (found.cpu_s or 0) < 0.02


@pytest.mark.slow
@pytest.mark.dask
def test_dask_workers_with_their_own_process_know_processor_time_and_memory():
    with DaskCluster({"a": []}, processes=True, slots=1) as cluster:
        cluster.register(use_memory)
        run = cluster.run(Workflow([Step("x", "use_memory", (40 * MB,))]))

    found = usage(run, "x")
    assert found.cpu_s
    assert (found.memory_bytes or 0) >= MOST_OF_40_MB
    assert found.in_bytes > 0
    assert found.out_bytes > 0


def test_page_faults_tell_whether_the_process_may_have_grown():
    memory = PeakMemory()
    memory.begin()
    assert not memory.may_have_grown_by(100_000 * MB)

    with mmap.mmap(-1, 30 * MB) as filled:
        filled.write(bytes(30 * MB))
    assert memory.may_have_grown_by(20 * MB) == (sys.platform == "linux")
