"""A cluster is an executor as `concurrent.futures` documents it, and its calls are released one by one."""

import gc
import subprocess
import sys
import threading
import time
import weakref
from concurrent.futures import CancelledError, wait
from functools import partial
from itertools import count, islice, repeat
from pathlib import Path

import numpy as np
import pytest
from msgspec.structs import replace

from mpreg_lab import Client, LocalCluster, Ref, Step, Workflow, WorkflowError, parse_workflow
from mpreg_lab.client.blocking import plain_wait
from mpreg_lab.client.calls import call_runs, kept_arguments, shutdown
from mpreg_lab.client.loop import loop_runs
from mpreg_lab.client.weak import release_unused
from mpreg_lab.errors import (
    MpregError,
    NodeLostError,
    RemoteError,
    RunTimeoutError,
    StepNotFinishedError,
    UnserialisableArgumentError,
)
from tests.support.waiting import until


class Model:
    def fit(self):
        return 1


def wait_for(path):
    until(Path(path).exists)
    return "went"


def add(a, b):
    return a + b


async def doubled(x):
    return 2 * x


@pytest.fixture(scope="module", params=[False, True], ids=["threads", "processes"])
def cluster(request):
    with LocalCluster(2, processes=request.param, name=f"executor-{request.param}") as cluster:
        yield cluster


@pytest.fixture
def without_collector():
    gc.collect()
    gc.disable()
    yield
    gc.enable()


# --- shutdown ---


@pytest.mark.parametrize("processes", [False, True])
def test_results_can_be_read_after_the_block(processes):
    with LocalCluster(2, processes=processes) as cluster:
        large, failed = cluster.submit(np.ones, 200_000), cluster.submit(add, 1, "")
        total, mapped = cluster.submit(np.sum, large), cluster.map(bytes, [3, 100_000])
        with cluster.open_run():
            in_run = cluster.submit(bytes, 100_000)

    assert (large.result().sum(), total.result(), type(failed.exception())) == (200_000, 200_000, TypeError)
    assert [len(value) for value in (*mapped, in_run.result())] == [3, 100_000, 100_000]


def test_after_shutdown_waiting_calls_are_cancelled_running_ones_end_and_new_ones_are_refused(tmp_path):
    cluster = LocalCluster(1, slots=1)
    running, waiting = cluster.submit(wait_for, tmp_path / "go"), cluster.submit(add, 1, 2)
    dependent = cluster.submit(add, running, "")
    until(running.running)

    cluster.shutdown(wait=False, cancel_futures=True)

    for verb in (lambda: cluster.submit(abs, 1), lambda: cluster.map(abs, [1])):
        with pytest.raises(RuntimeError, match="after shutdown"):
            verb()
    until(lambda: waiting.cancelled() and dependent.cancelled())
    (tmp_path / "go").touch()
    assert running.result() == "went"
    until(lambda: not cluster.running)


def test_a_call_that_shutdown_waits_for_can_submit_others():
    def outer():
        until(lambda: cluster._client.submitter.is_shut_down)
        return cluster.submit(add, 1, 2).result()

    with LocalCluster(1) as cluster:
        future = cluster.submit(outer)

    assert future.result() == 3


def test_shutdown_waits_for_done_callbacks(tmp_path, monkeypatch):
    events, waits = [], threading.Event()

    def collect(future):
        waits.wait(30)
        events.append((future.result(), cluster.running))

    monkeypatch.setattr(shutdown, "plain_wait", lambda *args: (waits.set(), plain_wait(*args)))
    with LocalCluster(1) as cluster:
        cluster.submit(wait_for, tmp_path / "go").add_done_callback(collect)
        (tmp_path / "go").touch()

    assert events == [("went", True)]


def test_a_done_callback_can_shut_the_cluster_down(tmp_path):
    cluster = LocalCluster(1)
    cluster.submit(wait_for, tmp_path / "go").add_done_callback(lambda _: cluster.shutdown())

    (tmp_path / "go").touch()

    until(lambda: not cluster.running)


def test_a_result_that_shutdown_cannot_fetch_names_the_cause():
    with LocalCluster(2, transport="ws") as cluster:
        future = cluster.options(node="node-2").submit(bytes, 1_000_000)
        future.exception()
        cluster.kill("node-2")

    with pytest.raises(NodeLostError, match="node-2"):
        future.result()


def test_calls_keep_a_cluster_that_nothing_else_refers_to(tmp_path):
    cluster = LocalCluster(1)
    future, alive = cluster.submit(wait_for, tmp_path / "go"), weakref.ref(cluster)
    del cluster
    gc.collect()

    (tmp_path / "go").touch()

    assert future.result() == "went"
    until(lambda: alive() is None)


def test_a_program_waits_for_its_calls_and_prints_their_output():
    program = (
        "import time, mpreg_lab; mpreg_lab.LocalCluster(1).submit(lambda: (time.sleep(0.2), print('late')))"
        ".add_done_callback(lambda _: (time.sleep(0.1), print('callback')))"
    )

    ended = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True)

    assert (ended.stdout, ended.stderr) == ("callback\nlate\n", "")


def test_an_exit_in_a_call_is_raised_by_its_future(cluster):
    with pytest.raises(SystemExit, match=r"SystemExit\(3\)") as raised:
        cluster.submit(sys.exit, 3).result()

    assert isinstance(raised.value, RemoteError)


# --- map ---


def test_with_a_buffer_an_endless_input_is_read_as_the_results_are_used(cluster, monkeypatch):
    monkeypatch.setattr(loop_runs, "MOST_CALLS", 10)
    numbers = count()

    results = cluster.map(add, numbers, repeat(1), buffersize=4)

    assert list(islice(results, 35)) == list(range(1, 36))
    assert next(numbers) == 35 + 4
    assert len(cluster.runs[-1].record.table) <= 10
    results.close()
    assert (list(results), cluster.runs[-1].join(30)) == ([], True)


def test_with_a_buffer_items_and_results_are_released(cluster, without_collector):
    items = []

    def arrays():
        for number in range(20):
            items.append(weakref.ref(array := np.full(20_000, number)))
            yield array

    results = [weakref.ref(result) for result in cluster.map(np.negative, arrays(), buffersize=2)]

    until(lambda: not any(each() is not None for each in (*items, *results)))
    assert len(results) == 20


def test_an_input_that_raises_does_so_after_the_results_before_it(cluster):
    def numbers():
        yield from range(5)
        raise OSError("the file has gone")

    results = cluster.map(abs, numbers(), buffersize=2)

    assert list(islice(results, 5)) == [0, 1, 2, 3, 4]
    with pytest.raises(OSError, match="the file has gone"):
        next(results)


def test_a_map_that_shutdown_has_cut_short_says_so():
    with LocalCluster(1) as cluster:
        results = cluster.map(abs, range(5), buffersize=2)

    assert list(islice(results, 2)) == [0, 1]
    with pytest.raises(RuntimeError, match="after shutdown"):
        next(results)


@pytest.mark.parametrize("buffersize", [None, 2])
def test_each_item_is_one_step_whatever_the_chunksize(cluster, buffersize):
    cluster.register(doubled)
    one = cluster.submit(add, 0, 1)

    for function, iterables in ((add, (range(10), [one] * 10)), (lambda x: x + 1, (range(10),))):
        assert list(cluster.map(function, *iterables, chunksize=4, buffersize=buffersize)) == list(range(1, 11))
    assert list(cluster.map("doubled", range(10), chunksize=4, buffersize=buffersize)) == list(range(0, 20, 2))
    assert cluster.runs[-1].wait().record.summary == "10 steps: 10 done"


@pytest.mark.parametrize("buffersize", [None, 3])
def test_each_call_gets_its_item_as_it_was_yielded(cluster, buffersize):
    def windows():
        window = []
        for number in range(5):
            window[:] = [*window[-1:], number]
            yield window, number

    assert list(cluster.map(repr, windows(), buffersize=buffersize)) == list(map(repr, windows()))


def test_a_map_over_a_cancelled_future_is_cancelled_there(cluster, tmp_path):
    cancelled = cluster.submit(wait_for, tmp_path / "go")
    results = cluster.map(str, [1, cancelled])
    cancelled.cancel()

    assert next(results) == "1"
    with pytest.raises(CancelledError):
        next(results)
    (tmp_path / "go").touch()  # Only now, because a call that ends before its node learns of it has a result.


def test_sizes_must_be_positive_integers(cluster):
    assert list(cluster.map(abs, [-1], chunksize=0)) == [1]  # as from `len(items) // 100`
    with pytest.raises(ValueError, match="buffersize"):
        cluster.map(abs, [1], buffersize=0)
    for name in ("chunksize", "buffersize"):
        for size, error in ((-1, ValueError), (1.5, TypeError), ("2", TypeError)):
            with pytest.raises(error, match=name):
                cluster.map(abs, [1], **{name: size})


# --- calls as rows ---


def test_a_future_keeps_neither_its_arguments_nor_its_inputs(cluster, without_collector):
    model, array = Model(), np.ones(20_000)
    first = cluster.submit(np.negative, array)
    inside = np.ones(100_000)
    futures = [cluster.submit(model.fit), cluster.submit(np.sum, first), cluster.submit(len, {"x": inside})]
    gone = [weakref.ref(each) for each in (model, array, inside, first, first.row)]
    del model, array, inside, first

    assert [future.result() for future in futures] == [1, -20_000, 1]
    until(lambda: all(each() is None for each in gone))
    assert [np.sum(*future.run.rerun().results.values()) for future in futures] == [1, -20_000, 1]


def test_only_the_newest_calls_keep_large_arguments(cluster, without_collector, monkeypatch, tmp_path):
    monkeypatch.setattr(kept_arguments, "BUDGET_BYTES", 2_000_000)
    futures = []
    for size in (100_000, 100_001, 100_002, 300_000):
        futures.append(cluster.submit(len, np.ones(size)))
        futures[-1].result()
        cluster.submit(len, np.ones(10_000)).result()  # A call whose future is not held takes no room.
    oldest, older, newer, too_large = (future.run for future in futures)

    assert (older.rerun()["len"], newer.rerun()["len"]) == (100_001, 100_002)
    newer.save_failure("len", tmp_path / "call")
    assert [len(value) for value in newer.load_failure(tmp_path / "call").arguments.values()] == [100_002]
    for run in (oldest, too_large):
        for use in (run.rerun, run.to_python, partial(run.save_failure, "len", tmp_path / "gone", function=len)):
            with pytest.raises(MpregError, match=r"its arguments were released.* MiB"):
                use()
    assert not (tmp_path / "gone").exists()


@pytest.mark.parametrize(
    "bound_to",
    [lambda x: lambda y=x: len(y), lambda x: lambda *, y=x: len(y), lambda x, more=0: lambda y=x: len(y) + more],
    ids=["default", "keyword", "closure"],
)
def test_the_defaults_of_a_function_count_as_arguments(cluster, without_collector, monkeypatch, bound_to):
    monkeypatch.setattr(kept_arguments, "BUDGET_BYTES", 2_000_000)
    futures = []
    for size in range(100_000, 100_004):
        futures.append(cluster.submit(lambda function: function(), bound_to(np.ones(size))))
        assert futures[-1].result() == size
    cluster.submit(abs, 1).result()
    gc.collect()

    assert [*futures[-1].run.rerun().results.values()] == [100_003]
    with pytest.raises(WorkflowError, match="were released"):
        futures[0].run.rerun()


def test_a_call_runs_again_with_its_arguments_as_they_were_submitted(cluster, without_collector):
    def doubled_sum(array):
        array *= 2
        return array.sum()

    future = cluster.submit(doubled_sum, np.ones(50_000))

    assert (future.result(), future.run.rerun()["doubled_sum"]) == (100_000, 100_000)


def test_a_rerun_computes_only_the_inputs_again_that_were_released(cluster, without_collector, monkeypatch, tmp_path):
    def more(rows, name):
        with (tmp_path / "calls").open("a") as calls:
            calls.write(name)
        return [*rows, *range(1000)]

    for most in (10_000, 1):  # All calls in one run, and each in a run of its own.
        monkeypatch.setattr(call_runs, "MOST_CALLS", most)
        held = cluster.submit(more, [], "a")
        second = cluster.submit(more, cluster.submit(more, held, "b"), "c")
        future = cluster.submit(len, second)
        assert future.result() == 3000
        gone = weakref.ref(second.row)
        del second
        until(lambda gone=gone: gone() is None)
        cluster.submit(abs, 1).result()  # The release is sent before this call.
        (tmp_path / "calls").write_text("")

        assert future.run.rerun().results == {"len": 3000}
        assert (tmp_path / "calls").read_text() == "bc"
        assert repr(held.run) == "Run(1 step: 1 done)"


def test_a_long_chain_of_calls_keeps_only_its_newest_ones(cluster, without_collector, monkeypatch):
    monkeypatch.setattr(kept_arguments, "BUDGET_BYTES", 20_000)
    future = cluster.submit(bytes, 1000)
    for _ in range(100):
        future = cluster.submit(bytes, future)
    future.result()
    cluster.submit(abs, 1).result()

    with pytest.raises(WorkflowError, match="were released"):
        future.run.rerun()


def test_calls_can_run_again_as_long_as_the_caller_has_their_large_list(cluster, without_collector):
    items = [np.ones(100_000), 2]
    futures = [cluster.submit(len, items) for _ in range(2)]
    wait(futures)
    release_unused()

    assert futures[0].run.rerun()["len"] == 2


def test_a_large_list_of_several_calls_is_released_with_the_last_reference_of_the_caller(cluster, without_collector):
    items = [np.ones(100_000), 2]
    gone = weakref.ref(items[0])
    futures = [cluster.submit(len, items) for _ in range(2)]
    wait(futures)

    del items

    until(lambda: gone() is None)


def test_a_call_with_small_arguments_can_always_run_again(cluster, without_collector):
    def times(factor):
        return lambda x: factor * x

    large = np.ones(20_000)
    futures = [
        cluster.submit(Model().fit),
        cluster.submit(times(2), 1),
        cluster.submit(partial(add, 1), 2),
        cluster.submit(np.dot, large, b=np.array(0.0)),
        cluster.submit(len, {1, 2, 3, 4}),
    ]
    wait(futures)

    assert [np.sum(*future.run.rerun().results.values()) for future in futures] == [1, 2, 3, 0, 4]


def test_a_client_can_run_a_call_with_small_arguments_again():
    with LocalCluster(1, transport="ws") as cluster, Client(cluster.url) as client:
        future = client.submit(np.sum, np.arange(4))
        future.result()

        assert future.run.rerun()["sum"] == 6


def test_a_call_whose_result_is_computed_again_has_no_exception(tmp_path):
    def once_quickly():
        if (tmp_path / "ran").exists():
            (tmp_path / "again").touch()
            wait_for(tmp_path / "go")
        (tmp_path / "ran").touch()
        return bytes(1_000_000)

    with LocalCluster(2, transport="ws") as cluster, cluster.open_run() as run:
        first = cluster.options(retries=1, node="node-2").submit(once_quickly)
        first.exception()
        cluster.kill("node-2")
        cluster.restart("node-2")
        second = cluster.submit(len, first)
        until((tmp_path / "again").exists)
        error = run.error_of(first.row.key)
        (tmp_path / "go").touch()

    assert (error, second.result()) == (None, 1_000_000)


def test_a_call_can_run_again_while_its_arguments_exist(cluster):
    array = np.ones(3)
    first = cluster.submit(np.negative, array)
    second = cluster.submit(add, first, array)
    second.result()

    assert second.run.rerun()["add"].tolist() == [0, 0, 0]


def test_calls_can_wait_for_those_of_an_earlier_table(cluster, monkeypatch, tmp_path):
    monkeypatch.setattr(call_runs, "MOST_CALLS", 5)
    last = cluster.submit(wait_for, tmp_path / "go")
    failed = after_failed = cluster.submit(add, last, 1)
    for _ in range(12):
        last, after_failed = cluster.submit(add, last, "."), cluster.submit(abs, after_failed)
    (tmp_path / "go").touch()

    assert last.result() == "went" + 12 * "."
    assert after_failed.exception() is failed.exception()


def test_a_call_that_cannot_be_sent_does_not_affect_others():
    lock = threading.Lock()
    with LocalCluster(1, processes=True) as cluster, Client(cluster.url) as client:
        for executor in (cluster, client):
            first = executor.submit(time.sleep, 0.05)
            futures = [executor.submit(lambda _, held=held: bool(held), first) for held in (1, lock, 1)]

            assert [futures[0].result(), futures[2].result()] == [True, True]
            assert isinstance(futures[1].exception(), UnserialisableArgumentError)


def test_errors_name_the_function_and_not_the_number_of_the_call(cluster):
    futures = [cluster.submit("unknown_function") for _ in range(3)]

    assert [future.exception().step for future in futures] == ["unknown_function"] * 3
    assert len({str(future.exception()) for future in futures}) == 1


def test_a_workflow_in_an_open_run_has_its_own_names_timeout_and_end(cluster, tmp_path):
    for function in (add, wait_for):
        cluster.register(function)
    workflow = Workflow([Step("a", "add", (1, 2)), Step("b", "add", (Ref("a"), 1))])
    with cluster.open_run() as whole:
        cluster.run(workflow)
        again = cluster.run(workflow)
        with pytest.raises(RunTimeoutError):
            cluster.run(Workflow([Step("slow", "wait_for", (tmp_path / "go",))]), timeout=0.05)
        (tmp_path / "go").touch()

    assert (again.results, again["a"], again.record.summary) == ({"b": 4}, 3, "2 steps: 2 done")
    assert list(whole.record.steps) == ["a", "b", "a 2", "b 2", "slow"]


def test_a_growing_workflow_can_keep_only_what_it_returns(cluster):
    text = "parts = range(3)\nsquares = [pow(part, 2) for part in parts]\ntotal = sum(squares)"
    workflow = parse_workflow(text, {}).workflow

    run = cluster.run(replace(workflow, keep="returned"))

    assert run.results == {"total": 5}
    with pytest.raises(StepNotFinishedError, match='keep="returned"'):
        run["squares[1]"]
