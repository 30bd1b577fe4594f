"""A cluster is an executor, and a future can be an argument of further calls, on every kind of cluster."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import gc
import pickle
import sys
import threading
import time
import weakref
from collections import Counter, defaultdict, deque
from collections.abc import Iterator
from concurrent.futures import CancelledError, Executor, as_completed, wait
from pathlib import Path
from types import SimpleNamespace
from typing import Any, ClassVar

import numpy as np
import pytest

from mpreg_lab import Client, LocalCluster, Ref, Run, RunCancelledError, Step, Workflow, WorkflowError, runtime
from mpreg_lab.errors import (
    ClusterStoppedError,
    InvalidStepError,
    NodeLostError,
    StepNotFinishedError,
    UnserialisableArgumentError,
)
from tests.cluster.launching import ON_DASK, WAYS, launched
from tests.support.waiting import until


class Table:
    """A result that is not plain data. The class knows its instances in this process."""

    alive: ClassVar[weakref.WeakSet[Table]] = weakref.WeakSet()

    def __init__(self, number: int) -> None:
        self.__setstate__({"number": number})

    def __setstate__(self, state: dict[str, int]) -> None:
        self.number = state["number"]
        self.alive.add(self)


class LargeTable(Table):
    """A batch would keep the pickle of a smaller one."""

    def __getstate__(self) -> dict[str, Any]:
        return {"number": self.number, "cells": bytes(2000)}


def double(x: Any) -> Any:
    return 2 * x


def add(a: Any, b: Any = 0) -> Any:
    return a + b


def fail(text: str) -> None:
    raise ValueError(text)


def zeros(count: int) -> np.ndarray:
    return np.zeros(count)


def length(values: Any) -> int:
    return len(values)


def touch(path: str, value: Any = None) -> Any:
    Path(path).touch()
    return value


def wait_for(path: str) -> str:
    until(Path(path).exists)
    return path


async def later(x: int) -> int:
    await asyncio.sleep(0)
    return x + 1


class Empty(Exception):  # noqa: N818
    def __len__(self) -> int:
        return 0


def raise_empty() -> None:
    raise Empty


class Scale:
    def __init__(self, factor: int) -> None:
        self.factor = factor

    def __call__(self, x: int) -> int:
        return self.factor * x


@pytest.fixture(scope="module", params=[*WAYS, ON_DASK])
def cluster(request: pytest.FixtureRequest) -> Iterator[LocalCluster]:
    with launched({"a": [], "b": []}, request.param) as cluster:
        cluster.register(double)
        yield cluster


def test_any_callable_is_called_on_a_node(cluster: LocalCluster):
    factor = 3
    calls: list[tuple[Any, int]] = [
        (double, 8),
        ("double", 8),
        (lambda x: factor * x, 12),
        (Scale(5), 20),
        (functools.partial(add, 6), 10),
        (later, 5),
        (hash, 4),
    ]

    assert {str(work): cluster.submit(work, 4).result() for work, _ in calls} == {str(w): r for w, r in calls}


def test_a_future_as_an_argument_represents_its_result(cluster: LocalCluster):
    one, two = cluster.submit(double, 1), cluster.submit(double, 2)
    nested = cluster.submit(length, [one, {"deep": (two,)}])

    assert cluster.submit(add, one, b=two).result() == 6
    assert nested.result() == 2
    assert cluster.submit(add, [one], [two, 5]).result() == [2, 4, 5]


def test_a_call_starts_when_its_arguments_are_available(cluster: LocalCluster, tmp_path: Path):
    path = str(tmp_path / "go")
    first = cluster.submit(wait_for, path)
    second = cluster.submit(add, first, ".")
    until(first.running)

    assert second.run is None
    assert [call.running() for call in (first, second)] == [True, False]
    assert ["running" in repr(first), "pending" in repr(second)] == [True, True]
    with pytest.raises(StepNotFinishedError, match="is waiting for other calls"):
        second.ref()
    with pytest.raises(TimeoutError, match=r"has not ended after 0.01 s and continues"):
        second.result(0.01)
    Path(path).touch()
    assert second.result() == path + "."


def test_a_long_chain_of_calls_needs_no_thread_of_its_own(
    cluster: LocalCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
):
    started: list[str] = []

    class NotedThread(threading.Thread):
        def start(self) -> None:
            started.append(self.name)
            super().start()

    monkeypatch.setattr(runtime, "Thread", NotedThread)
    path = str(tmp_path / "go")
    last = cluster.submit(wait_for, path)
    for _ in range(50):
        last = cluster.submit(add, last, ".")
    Path(path).touch()

    assert last.result() == path + 50 * "."
    assert [name for name in started if not name.startswith(("mpreg-worker", "mpreg-waits", "mpreg-pipe"))] == []


def test_a_large_result_is_used_where_it_is(cluster: LocalCluster):
    rows = cluster.submit(zeros, 100_000)
    counted = cluster.submit(length, rows)

    assert counted.result() == 100_000
    assert rows.run is not None
    assert counted.run is not None
    assert [step.node for step in counted.run.record.steps.values()] == [rows.run.record.table.node[0]] * 2
    assert len(rows.result()) == 100_000


def test_a_step_cannot_modify_the_result_of_a_future(cluster: LocalCluster):
    rows = cluster.submit(zeros, 3)

    cluster.submit(lambda values: values.fill(7), rows).result()
    mine = rows.result()
    mine += 1

    assert cluster.submit(list, rows).result() == [0, 0, 0]
    assert list(rows.result()) == [1, 1, 1]


def test_the_exception_of_a_call_is_raised_by_all_that_need_it(cluster: LocalCluster, tmp_path: Path):
    path = str(tmp_path / "called")
    failed = cluster.submit(fail, "no data")
    dependent = cluster.submit(touch, path, failed)

    for future in (failed, dependent):
        with pytest.raises(ValueError, match="no data"):
            future.result()
        assert isinstance(future.exception(), ValueError)
    assert not Path(path).exists()


def test_a_call_can_be_cancelled_while_it_runs_or_waits(cluster: LocalCluster, tmp_path: Path):
    path = str(tmp_path / "never")
    running = cluster.submit(wait_for, path)
    waiting = cluster.submit(double, running)

    assert waiting.cancel()
    assert waiting.cancel()
    assert running.cancel()
    assert all(future.cancelled() for future in as_completed([running, waiting]))
    with pytest.raises(CancelledError):
        waiting.result()
    Path(path).touch()  # A function in a thread cannot be stopped.


def test_a_future_that_has_ended_cannot_be_cancelled(cluster: LocalCluster):
    ended = cluster.submit(double, 1)

    assert ended.result() == 2
    assert not ended.cancel()


def test_a_future_and_its_open_run_are_freed_with_their_last_reference(cluster: LocalCluster):
    gc.disable()
    try:
        with cluster.open_run() as run:
            future = cluster.submit(double, 1)
        freed = weakref.ref(future), weakref.ref(run)
        assert future.result() == 2
        del future, run
        with cluster.open_run():  # The cluster keeps the newest run.
            pass
        until(lambda: [each() for each in freed] == [None, None])
    finally:
        gc.enable()


def test_the_functions_of_the_standard_library_work(cluster: LocalCluster):
    async def awaited() -> Any:
        loop = asyncio.get_running_loop()
        return await asyncio.gather(*(loop.run_in_executor(cluster, double, i) for i in range(5)))

    assert isinstance(cluster, Executor)
    assert list(cluster.map(add, range(20), range(20))) == list(range(0, 40, 2))
    assert sorted(future.result() for future in as_completed([cluster.submit(double, i) for i in range(5)])) == [
        *range(0, 10, 2)
    ]
    assert asyncio.run(awaited()) == list(range(0, 10, 2))


def test_a_done_callback_may_submit_a_call_and_wait_for_it(cluster: LocalCluster):
    got: list[int] = []
    called = threading.Event()

    def go_on(future: Any) -> None:
        got.append(cluster.submit(add, cluster.submit(double, future), 1).result())
        called.set()

    cluster.submit(double, 1).add_done_callback(go_on)

    assert called.wait(30)
    assert got == [5]


def test_a_client_of_the_cluster_is_an_executor_too(cluster: LocalCluster):
    cluster.register(double)

    with Client(cluster.url) as client:
        last = client.submit(lambda a, b: a + b, client.submit("double", 1), client.submit(Scale(3), 1))
    assert last.result() == 5


def test_workflows_use_results_of_earlier_runs_and_of_futures(cluster: LocalCluster):
    cluster.register(add)
    first = cluster.run(Workflow([Step("x", "echo", (1,)), Step("y", "echo", (Ref("x"),))]))
    future = cluster.submit(double, 5)
    future.result()

    steps = [Step("x", "add", (first.ref("x"), future.ref())), Step("z", "add", ([first.ref("y")], [Ref("x")]))]
    run = cluster.run(Workflow(steps))

    assert run.results == {"z": [1, 11]}
    assert {name: step.status for name, step in run.record.steps.items()} == {
        "x": "done",
        "z": "done",
        "x 2": "reused",
        "double": "reused",
        "y": "reused",
    }
    del first, future
    assert run.rerun().results == {"z": [1, 11]}
    assert run.rerun(from_step="z").results == {"z": [1, 11]}


def test_a_function_can_submit_calls_to_its_cluster(cluster: LocalCluster):
    def total(n: int) -> int:
        return sum(cluster.map(double, range(n))) if n < 4 else cluster.submit(total, n - 1).result()

    calls = [cluster.submit(total, 5) for _ in range(6)]  # More than there are slots.

    assert [call.result(10) for call in calls] == [6] * 6
    assert cluster.submit(lambda executor: executor.submit(double, 2).result(), cluster).result() == 4


def test_calls_and_runs_that_a_cancelled_function_has_started_are_cancelled(cluster: LocalCluster, tmp_path: Path):
    async def hang(path: str) -> None:
        touch(f"{path}/began")
        try:
            await asyncio.sleep(1000)
        finally:
            touch(f"{path}/ended")

    def outer(paths: list[str]) -> None:
        call = cluster.submit("hang", paths[0])
        cluster.submit(double, call)
        cluster.submit(Workflow([Step("hang", "hang", (paths[1],))]))
        call.result()

    cluster.register(hang)
    places = [tmp_path / "call", tmp_path / "run"]
    for place in places:
        place.mkdir()
    call = cluster.submit(outer, list(map(str, places)))
    until(lambda: all((place / "began").exists() for place in places))

    call.cancel()

    until(lambda: all((place / "ended").exists() for place in places))


def test_map_is_one_run(cluster: LocalCluster):
    results = cluster.map(add, range(3), [10, 20, 30])

    assert list(results) == [10, 21, 32]
    assert [str(step) for step in cluster.runs[-1].record.steps] == ["add[0]", "add[1]", "add[2]"]
    assert list(cluster.map(double, [cluster.submit(double, 1), 2])) == [4, 4]
    assert list(cluster.map(lambda x: x, [])) == []
    for counts in ([2, 4], [cluster.submit(double, 1), 4]):
        assert [len(array) for array in cluster.map(zeros, counts)] == [2, 4]  # Arrays have no truth value.


def test_map_releases_large_results(cluster: LocalCluster):
    assert [table.number for table in cluster.map(LargeTable, range(20))] == list(range(20))

    until(lambda: not Table.alive)
    with pytest.raises(StepNotFinishedError, match=r"map\(\) had returned it"):
        cluster.runs[-1]["LargeTable[3]"]
    assert cluster.runs[-1].record.summary == "20 steps: 20 done"


def test_map_releases_its_arguments_without_the_garbage_collector(cluster: LocalCluster):
    argument = np.zeros(10)
    held = weakref.ref(argument)
    gc.disable()
    try:
        assert list(cluster.map(len, [argument])) == [10]
        del argument
        list(cluster.map(len, [""]))  # The history keeps the newest run.

        until(lambda: held() is None)
    finally:
        gc.enable()


def test_nodes_release_the_arguments_of_a_call_when_it_has_ended(cluster: LocalCluster):
    calls = [cluster.submit(type, Table(i)) for i in range(8)]

    wait(calls)
    until(lambda: len(Table.alive) <= len(calls))  # The futures still have the original arguments.


def test_failed_and_cancelled_runs_are_freed_with_their_last_reference(cluster: LocalCluster, tmp_path: Path):
    path = str(tmp_path / "end")
    cluster.register(fail)
    cluster.register(wait_for)

    def ended(function: str) -> weakref.ref[Run]:
        run = cluster.submit(Workflow([Step("a", function, (path,))]))
        if function == "wait_for":
            run.cancel()
        with contextlib.suppress(ValueError, RunCancelledError):
            run.wait()  # The traceback of the exception refers to the run.
        return weakref.ref(run)

    held = [ended("fail"), ended("wait_for")]
    cluster.run(Workflow([Step("a", "double", (1,))]))  # The history keeps the newest run.

    until(lambda: gc.collect() >= 0 and [run() for run in held] == [None, None])
    Path(path).touch()


def test_map_raises_the_exception_of_a_call_at_its_place(cluster: LocalCluster, tmp_path: Path):
    results = cluster.map(lambda x: 1 // x, [1, 0, 2])

    assert next(results) == 1
    with pytest.raises(ZeroDivisionError) as raised:
        next(results)
    assert [entry.path for entry in raised.traceback] == [Path(__file__)] * 2  # No frames of the package.
    path = str(tmp_path / "go")
    for gate in (path, cluster.submit(str, path)):
        with pytest.raises(TimeoutError, match="not available in time, so the remaining calls were cancelled"):
            list(cluster.map(wait_for, [gate], timeout=0.01))
    Path(path).touch()


def test_map_prints_the_output_of_each_call_before_its_result(
    cluster: LocalCluster, capsys: pytest.CaptureFixture[str]
):
    for result in cluster.map(lambda i: sys.stdout.write(f"call {i}, "), range(2)):
        sys.stdout.write(f"result {result}\n")

    assert capsys.readouterr().out == "call 0, result 8\ncall 1, result 8\n"


def test_map_raises_the_exception_of_a_call_while_others_run(cluster: LocalCluster, tmp_path: Path):
    file = str(tmp_path / "end")

    with pytest.raises(ValueError, match="first"):
        list(cluster.map(lambda text: wait_for(text) if text == file else fail(text), ["first", file]))

    assert cluster.runs[-1].record.summary == "2 steps: 1 failed, 1 cancelled"
    Path(file).touch()


def test_hundreds_of_results_are_available(cluster: LocalCluster):
    parts = [cluster.submit(double, i) for i in range(200)]

    assert cluster.submit(sum, parts).result() == 2 * sum(range(200))


def test_a_future_of_another_cluster_is_an_argument_too(cluster: LocalCluster):
    with LocalCluster(1) as other:
        assert cluster.submit(double, other.submit(double, 1)).result() == 4


def test_a_reference_to_a_run_of_another_cluster_is_refused(cluster: LocalCluster):
    with LocalCluster(1) as other:
        run = other.run(Workflow([Step("x", "echo", (1,))]))

        with pytest.raises(WorkflowError, match=r"a run on another cluster. Pass its value: run\['step'\]"):
            cluster.run(Workflow([Step("y", "echo", (run.ref("x"),))]))


def test_leaving_the_context_waits_for_calls_but_an_exception_cancels_them(tmp_path: Path):
    never = str(tmp_path / "never")
    with LocalCluster(1) as cluster:
        last = cluster.submit(length, [cluster.submit(time.sleep, 0.1)])
    assert last.result() == 1
    with pytest.raises(ClusterStoppedError):
        cluster.submit(double, 1)

    cancelled = []

    def leave_with_an_exception() -> None:
        with LocalCluster(1) as cluster:
            cancelled.append(cluster.submit(wait_for, never))
            raise KeyError

    with pytest.raises(KeyError):
        leave_with_an_exception()
    assert cancelled[0].cancelled()
    Path(never).touch()


def test_calls_start_in_the_order_of_their_submission():
    all_submitted, started = threading.Event(), list[int]()

    def note(number: int) -> None:
        started.append(number)
        all_submitted.wait(30)

    with LocalCluster(1, slots=1) as cluster:
        calls = [cluster.submit(note, number) for number in range(20)]
        all_submitted.set()
        wait(calls)

    assert started == [*range(20)]


def test_a_function_in_this_process_can_submit_calls_and_wait():
    with LocalCluster(1, slots=1) as cluster:
        assert cluster.submit(lambda: cluster.submit(double, cluster.submit(double, 1)).result()).result() == 4


def test_a_lost_result_of_an_earlier_run_is_an_error():
    with LocalCluster({"a": [], "b": ["rows"]}, transport="ws") as cluster:
        cluster.register(zeros, resources="rows")
        rows = cluster.submit(zeros, 100_000)
        assert rows.exception() is None
        cluster.kill("b")

        with pytest.raises(NodeLostError, match=r"'zeros' (of an earlier run )?was lost"):
            cluster.submit(length, rows).result()


def test_an_object_that_cannot_be_sent_with_a_function_is_named():
    lock = threading.Lock()
    with LocalCluster(1, processes=True) as cluster:
        future = cluster.submit(lambda: lock.locked())

        with pytest.raises(TypeError, match=r"a lock .*'s variable 'lock' cannot be sent to another process"):
            future.result()


def test_the_given_version_of_a_function_is_called(cluster: LocalCluster):
    def version(number: int) -> Any:
        names: dict[str, Any] = {"__name__": "__main__"}
        exec(f"def score(x): return {number}", names)  # like a cell of a notebook
        return names["score"]

    first, second = version(1), version(2)

    assert [cluster.submit(score, 0).result() for score in (first, second, first)] == [1, 2, 1]


def test_arguments_are_copied_when_the_call_is_submitted(cluster: LocalCluster, tmp_path: Path):
    path, values = str(tmp_path / "go"), [0]
    gate = cluster.submit(wait_for, path)
    futures = []
    for i in range(3):
        values[0] = i
        futures.append(cluster.submit(lambda _, x: x[0], gate, values))
    Path(path).touch()

    assert [future.result() for future in futures] == [0, 1, 2]


def test_an_exception_that_is_false_is_raised(cluster: LocalCluster):
    with pytest.raises(Empty):
        cluster.submit(raise_empty).result()


def test_the_results_of_map_are_available_after_the_cluster():
    with LocalCluster(1) as cluster:
        results = cluster.map(double, range(3))
    assert list(results) == [0, 2, 4]


def test_calls_during_the_end_of_a_cluster_end_too():
    cluster = LocalCluster(1)
    futures: list[Any] = []

    def submit() -> None:
        with contextlib.suppress(ClusterStoppedError):
            while True:
                futures.append(cluster.submit(double, 1))

    thread = threading.Thread(target=submit)
    thread.start()
    cluster.stop()
    thread.join()

    assert all(future.exception(timeout=30) is None or future.exception() for future in futures)


def test_printing_while_a_cluster_stops():
    for _ in range(3):
        cluster = LocalCluster(1)
        cluster.submit(double, 1).result()
        thread = threading.Thread(target=cluster.stop)
        thread.start()
        while thread.is_alive():
            print(end="")  # noqa: T201


def test_a_future_cannot_be_pickled(cluster: LocalCluster):
    with pytest.raises(TypeError, match=r"In a workflow, use future.ref\(\)"):
        pickle.dumps(cluster.submit(double, 1))


def test_containers_with_futures_arrive_as_they_would_with_the_results(cluster: LocalCluster, tmp_path: Path):
    def containers(x):
        ring = [x]
        ring.append(ring)
        return [Counter(tea=x), defaultdict(list, a=x), deque([x], 3), {x: 1, (x,): 2}, {x}, ring]

    def slow(path):
        until(path.exists)
        return 10

    ten = cluster.submit(slow, tmp_path / "go")
    waited = cluster.submit(repr, containers(ten))
    (tmp_path / "go").touch()

    assert waited.result() == repr(containers(10))
    assert cluster.submit(repr, containers(ten)).result() == repr(containers(10))


def test_a_future_that_cannot_be_replaced_and_deep_nesting_are_errors(cluster: LocalCluster, tmp_path: Path):
    deep: list[Any] = []
    for _ in range(5000):
        deep = [deep]
    first = cluster.submit(until, (tmp_path / "go").exists)
    try:
        calls = [cluster.submit(add, deep), cluster.submit(add, deep, first)]
        hidden = cluster.submit(add, SimpleNamespace(total=first))
    finally:
        (tmp_path / "go").touch()

    for call in calls:
        with pytest.raises(InvalidStepError, match="levels of nesting"):
            call.result()
    with pytest.raises(UnserialisableArgumentError, match=r"total.*\.result\(\)"):
        hidden.result()


def test_a_callable_with_getattr_is_not_asked_for_attributes(cluster: LocalCluster):
    class Model(dict):
        __getattr__ = dict.__getitem__

        def __call__(self, x):
            return x * self.factor

    with cluster.open_run():
        assert cluster.submit(Model(factor=2), 3).result() == 6
        assert list(cluster.map(Model(factor=2), [1, 2])) == [2, 4]
