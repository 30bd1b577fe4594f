"""Brief steps need no messages if all nodes are in this process. The simulator also treats long steps as brief ones."""

from __future__ import annotations

import gc
import threading
import weakref
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import islice

import pytest

from mpreg_lab import LocalCluster, Ref, Step, Workflow
from mpreg_lab.engine.calling.workers import WorkerThreads
from mpreg_lab.errors import RunCancelledError
from mpreg_lab.node.execution.dispatcher import Dispatcher
from mpreg_lab.node.state_lock import StateLock
from mpreg_lab.types import FunctionName, StepName
from tests.cluster.ledger import Hanging
from tests.support.waiting import until


class Gate:
    """A function that blocks for the argument 0 and returns others at once."""

    def __init__(self, cluster: LocalCluster) -> None:
        self.begun = threading.Event()
        self._open = threading.Event()
        cluster.register(self.enter, name="enter")
        for _ in range(3):
            assert cluster.call("enter", 1) == 1  # From now on, its calls are expected to be brief.

    def enter(self, number: int) -> int:
        if not number:
            self.begun.set()
            assert self._open.wait(30)
        return number

    @contextmanager
    def closed(self) -> Iterator[None]:
        """Open the gate at the end of the `with` statement."""
        self._open.clear()
        try:
            yield
        finally:
            self._open.set()


def steps(count: int) -> list[Step]:
    return [Step(f"s{i}", "enter", (i,)) for i in range(count)]


async def test_a_function_is_brief_unless_several_of_its_calls_were_slow():
    threads, function = Dispatcher(WorkerThreads(), StateLock()), FunctionName("f")
    brief = [threads.is_brief(function)]
    for ran_s in (0.0, 5.0, 0.0, 0.0, 5.0, 5.0, 5.0):
        threads.has_run(function, ran_s)
        brief.append(threads.is_brief(function))

    assert brief == [False, True, True, True, True, True, False, False]


def test_steps_do_not_wait_for_one_that_takes_longer_than_expected():
    with LocalCluster(1, slots=2) as cluster:
        gate = Gate(cluster)
        with gate.closed():
            run = cluster.submit(Workflow(steps(20)))
            arriving = run.as_completed()
            assert dict(islice(arriving, 19)) == {f"s{i}": i for i in range(1, 20)}
        assert list(arriving) == [("s0", 0)]


def test_a_brief_step_waits_for_the_slot_of_a_long_one():
    with LocalCluster(1, slots=1) as cluster:
        gate = Gate(cluster)
        cluster.call("echo", 1)
        with gate.closed():
            long = cluster.submit(lambda: gate.enter(0))
            assert gate.begun.wait(30)
            brief = cluster.submit("echo", 2)
            with pytest.raises(TimeoutError):
                brief.result(timeout=0.1)
        assert (long.result(), brief.result()) == (0, 2)


def test_a_cancelled_step_that_takes_longer_than_expected_releases_its_slot():
    with LocalCluster(1, slots=1) as cluster:
        gate = Gate(cluster)
        with gate.closed():
            run = cluster.submit(Workflow(steps(1)))
            assert gate.begun.wait(30)
            run.cancel()
            with pytest.raises(RunCancelledError):
                run.wait()
            assert cluster.call("enter", 5) == 5


def test_a_cancelled_call_that_takes_longer_than_expected_releases_its_slot():
    with LocalCluster(1, slots=1) as cluster:
        gate = Gate(cluster)
        with gate.closed():
            outer = cluster.submit(lambda: cluster.call("enter", 0))
            assert gate.begun.wait(30)
            outer.cancel()  # This also cancels the call.
            assert cluster.submit("enter", 5).result(timeout=20) == 5


def test_an_async_step_does_not_wait_for_other_steps_of_the_thread_that_ran_the_one_before_it():
    async def later(number: int) -> int:
        return number

    with LocalCluster(1, slots=1) as cluster:
        gate = Gate(cluster)
        # The second call after the warm-up blocks, whichever step it belongs to.
        numbers = iter((1, 1, 1, 1, 0))
        cluster.register(lambda: gate.enter(next(numbers)), name="next")
        cluster.register(later)
        for _ in range(3):
            assert cluster.call("later", cluster.call("next")) == 1
        with gate.closed():
            steps = [Step("a", "next"), Step("b", "later", (Ref("a"),))]
            run = cluster.submit(Workflow([*steps, Step("c", "next"), Step("d", "later", (Ref("c"),))]))
            assert gate.begun.wait(30)
            until(lambda: any(run.record.steps[StepName(name)].status.ended for name in "bd"))


def test_a_cancellation_does_not_overtake_its_call_on_the_way_to_the_node():
    busy, cancelled = threading.Event(), threading.Event()
    hanging = Hanging()

    async def block() -> None:
        busy.set()
        assert cancelled.wait(30)  # The event loop must be busy.

    with LocalCluster({"a": [], "b": []}, slots=1) as cluster:
        cluster.register(hanging.hang, name="hang")
        cluster.register(block, nodes=["a"])
        cluster.submit("block")
        assert busy.wait(30)
        run = cluster.submit(Workflow([Step("s", "hang", node="b")]))
        until(lambda: run.record.steps[StepName("s")].node == "b")
        run.cancel()
        cancelled.set()
        cluster.run(Workflow([Step("s", "echo", (1,), node="b")]))

        until(lambda: not hanging.begun.is_set() or hanging.cancelled.is_set())


class Thing:
    """An argument of a step."""


def test_the_threads_do_not_keep_the_arguments_of_brief_steps():
    with LocalCluster(2) as cluster:
        cluster.register(str, name="show")
        for _ in range(5):
            thing = Thing()
            run = cluster.run(Workflow([Step("s", "show", (thing,))]))
            assert "Thing object" in run["s"]
        freed = weakref.ref(thing)
        del thing, run
        cluster.runs.clear()
        gc.collect()

        until(lambda: freed() is None)  # The client tells the node later that it no longer needs the run.
