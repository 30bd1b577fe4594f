from __future__ import annotations

import os
import signal
import threading
from collections.abc import Iterator
from pathlib import Path

import dask.config
import distributed
import pytest

from mpreg_lab.cluster.dask import DaskCluster
from mpreg_lab.errors import (
    ArgumentsError,
    ClusterStoppedError,
    ConnectError,
    FunctionError,
    NodeLostError,
    RoutingError,
    RunCancelledError,
    RunTimeoutError,
    UnserialisableResultError,
)
from mpreg_lab.step_context import current_step
from mpreg_lab.workflow.model import Ref, Step, Workflow
from tests.support.waiting import until

pytestmark = pytest.mark.dask


@pytest.fixture(scope="module")
def cluster() -> Iterator[DaskCluster]:
    """Two workers in separate processes."""
    with DaskCluster({"ingest": ["csv-parser"], "train": ["gpu"]}, processes=True, slots=2) as cluster:
        yield cluster


@pytest.fixture
def here() -> Iterator[DaskCluster]:
    """Two workers in this process."""
    with DaskCluster(2) as cluster:
        yield cluster


def test_steps_run_on_workers_with_their_resources_and_results_go_from_worker_to_worker(cluster):
    @cluster.function(resources=["csv-parser"])
    def parse(text):
        return [int(word) for word in text.split(",")], os.getpid()

    @cluster.function(resources=["gpu"])
    def total(numbers):
        return sum(numbers), os.getpid()

    rows = Step("rows", "parse", ("1,2,3",), resources=("csv-parser",))
    run = cluster.run(Workflow((rows, Step("sum", "total", (Ref("rows")[0],), resources=("gpu",)))))

    assert run["sum"][0] == 6
    assert {step.name: step.node for step in run.record.steps.values()} == {"rows": "ingest", "sum": "train"}
    assert len({run["rows"][1], run["sum"][1], os.getpid()}) == 3


def test_a_workflow_that_no_worker_can_run_is_rejected_before_it_starts(cluster):
    def train(rows):
        return rows

    cluster.register(train, resources=["gpu"])
    with pytest.raises(RoutingError, match="'tpu'"):
        cluster.run(Workflow((Step("x", "train", (1,), resources=("tpu",)),)))
    with pytest.raises(ArgumentsError, match=r"step 'x' cannot call train\(rows\): no value for 'rows'"):
        cluster.run(Workflow((Step("x", "train"),)))
    with pytest.raises(RoutingError, match="Did you mean 'train'"):
        cluster.run(Workflow((Step("x", "trian", (1,)),)))
    with pytest.raises(RoutingError, match="Define it first"):
        cluster.run(Workflow((Step("x", "zebra", (1,)),)))


def test_printed_output_and_failures_come_back_with_their_steps(cluster):
    def speak(word):
        print(word)  # noqa: T201
        raise KeyError(word)

    cluster.register(speak)
    run = cluster.run(Workflow((Step("a", "speak", ("one",)), Step("b", "speak", ("two",)))), check=False)

    assert {name: step.printed for name, step in run.record.steps.items()} == {"a": "one\n", "b": "two\n"}
    assert run.errors["a"].args == ("one",)
    failure = run.record.steps["a"].failure
    assert "raise KeyError(word)" in failure.traceback
    assert "dask_worker.py" not in failure.traceback


def test_a_step_can_pickle_a_class_of_the_notebook_and_start_processes(cluster):
    names = {"__name__": "__main__"}
    exec(
        "import multiprocessing, pickle\n"
        "class Model: size = 3\n"
        "def save():\n"
        "    with multiprocessing.get_context('fork').Pool(1) as pool:\n"
        "        return pickle.loads(pickle.dumps(Model())).size, pool.map(abs, [-1])\n",
        names,
    )
    assert cluster.submit(names["save"]).result() == (3, [1])


def test_launched_workers_can_be_added_retired_and_restarted(here):
    here.register(lambda: current_step().node, name="where", resources=["gpu"])
    here.add("gpu-1", ["gpu"])
    assert here.call("where") == "gpu-1"
    here.stop_node("gpu-1")
    assert (list(here.nodes), here.status().state("gpu-1")) == (["node-1", "node-2"], "stopped")
    waiting = here.submit("where")
    here.restart("gpu-1")
    assert waiting.result() == "gpu-1"


def test_runs_and_cached_results_are_found_in_the_store_by_the_next_cluster(tmp_path):
    workflow = Workflow((Step("a", "echo", (1,), cache=True),))
    for status in ("done", "cached"):
        with DaskCluster(1, store=tmp_path) as cluster:
            assert cluster.run(workflow).record.steps["a"].status == status
            found = [run["a"] for run in cluster.runs]
    assert found == [1, 1]


def test_a_function_can_call_current_step(cluster):
    def where():
        step = current_step()
        return step.step, step.node, step.attempt

    cluster.register(where, resources=["gpu"])
    assert cluster.run(Workflow((Step("here", "where"),)))["here"] == ("here", "train", 1)


def test_a_function_that_is_registered_again_is_replaced(here):
    for number in (1, 2):
        here.register(lambda number=number: number, name="version")
        assert here.call("version") == number


def test_within_one_process_values_are_passed_by_reference(here):
    lock = threading.Lock()
    here.register(lambda value: value is lock, name="same")
    here.register(lambda: lock, name="give")

    assert here.run(Workflow((Step("a", "give"), Step("b", "same", (Ref("a"),)))))["b"] is True


@pytest.mark.parametrize("processes", [False, True])
def test_launched_workers_have_no_profiler(processes):
    with dask.config.set({"distributed.worker.profile.enabled": True}):
        with (
            DaskCluster(1, processes=processes) as cluster,
            distributed.Client(cluster._launcher._address, set_as_default=False) as client,
        ):
            [callbacks] = client.run(lambda dask_worker: [*dask_worker.periodic_callbacks]).values()

        assert dask.config.get("distributed.worker.profile.enabled")
    assert ("heartbeat" in callbacks, "profile" in callbacks) == (True, False)


def test_a_result_that_cannot_be_sent_fails_its_step(cluster):
    cluster.register(lambda: threading.Lock(), name="lock")
    with pytest.raises(UnserialisableResultError, match="step 'lock'"):
        cluster.call("lock")


def test_a_function_that_cannot_be_sent_is_rejected(cluster):
    lock = threading.Lock()
    with pytest.raises(FunctionError, match=r"'locked' cannot be sent.*a lock"):
        cluster.register(lambda: lock, name="locked")


@pytest.mark.slow
def test_a_killed_worker_loses_its_step_which_started_once(tmp_path):
    ledger = tmp_path / "starts"
    with DaskCluster({"fragile": ["gpu"], "other": []}, processes=True) as cluster:

        @cluster.function(resources=["gpu"])
        def die(path):
            with Path(path).open("a") as file:
                file.write("started\n")
            os.kill(os.getpid(), signal.SIGKILL)

        with pytest.raises(NodeLostError, match="fragile"):
            cluster.run(Workflow((Step("x", "die", (str(ledger),), resources=("gpu",)),)))
        assert ledger.read_text() == "started\n"


def test_a_cluster_stops_without_waiting_for_its_functions(tmp_path, caplog):
    begun = tmp_path / "begun"
    with DaskCluster(1, processes=True) as cluster:

        @cluster.function
        def hang(path):
            Path(path).touch()
            threading.Event().wait()

        cluster.submit(Workflow((Step("x", "hang", (str(begun),)),)))
        until(begun.exists)

    assert "killing" not in caplog.text  # Dask kills a worker after 4 s.


@pytest.mark.slow
def test_a_step_with_retries_runs_on_another_worker(tmp_path):
    ledger = tmp_path / "starts"
    with DaskCluster(2, processes=True) as cluster:

        @cluster.function
        def die_once(path):
            first = not Path(path).exists()
            with Path(path).open("a") as file:
                file.write(f"{current_step().node}\n")
            if first:
                os.kill(os.getppid(), signal.SIGKILL)  # The worker, whose end also ends this process.
                threading.Event().wait()
            return "survived"

        run = cluster.run(Workflow((Step("x", "die_once", (str(ledger),), retries=1),)))
        first, second = ledger.read_text().split()
        assert run["x"] == "survived"
        assert first != second


def test_cancelling_stops_an_async_step_at_its_worker(here):
    begun, ended = threading.Event(), threading.Event()

    @here.function
    async def hang():
        import asyncio

        try:
            begun.set()
            await asyncio.get_running_loop().create_future()
        finally:
            ended.set()

    run = here.submit(Workflow((Step("x", "hang"),)))
    assert begun.wait(30)
    run.cancel()
    with pytest.raises(RunCancelledError):
        run.wait(30)
    assert ended.wait(30)


def test_a_run_that_takes_too_long_is_cancelled(here):
    free = threading.Event()
    here.register(lambda: free.wait(30), name="slow")
    try:
        with pytest.raises(RunTimeoutError, match=r"longer than 0\.1 s"):
            here.run(Workflow((Step("x", "slow"),)), timeout=0.1)
    finally:
        free.set()


def test_dask_counts_amounts_exactly_and_labels_take_nothing(here):
    here.add("gpu-1", {"gpu": 1, "ssd": None}, slots=12)
    all_there, free = threading.Barrier(12), threading.Event()
    here.register(lambda: all_there.wait(30) < 12 and free.wait(30), name="meet")
    try:
        futures = [here.options(resources=each).submit("meet") for each in [{"gpu": 0.1}] * 10 + [["gpu", "ssd"]]]
        all_there.wait(30)
        whole = here.options(resources={"gpu": 1}).submit("echo", 1)

        until(lambda: ("gpu:1",) in [node.in_use for node in here.status().nodes])
        assert here.nodes["gpu-1"].resources == ("gpu:1", "ssd")
        with pytest.raises(RoutingError, match=r"gpu=1\.5"):
            here.options(resources={"gpu": 1.5}).submit("echo", 1).result()
        assert not whole.done()
    finally:
        free.set()

    assert [future.result() for future in (*futures, whole)] == [True] * 11 + [1]


def test_an_existing_scheduler_is_used_and_left_running():
    with (
        distributed.LocalCluster(
            n_workers=1, processes=False, dashboard_address="127.0.0.1:0", resources={"gpu": 1}
        ) as theirs,
    ):
        with DaskCluster(theirs) as cluster:
            assert [member.resources for member in cluster.nodes.values()] == [("gpu:1",)]
            assert cluster.call("echo", 1) == 1
        with distributed.Client(theirs, set_as_default=False) as client:
            assert client.submit(sum, [1, 2]).result() == 3


async def test_blocking_methods_have_async_variants(here):
    assert await here.call_async("echo", 1) == 1
    run = await here.submit_async(Workflow((Step("x", "echo", (2,)),)))
    assert (await run)["x"] == 2
    assert (await here.run_async(Workflow((Step("x", "echo", (3,)),)))).results == {"x": 3}


def test_a_rerun_reuses_successful_steps(here):
    starts = []

    def double(value):
        starts.append(value)
        return 2 * value

    def fail_once(value):
        starts.append(value)
        if len(starts) < 3:
            raise ValueError("not yet")
        return value

    here.register(double)
    here.register(fail_once)
    first = here.run(Workflow((Step("a", "double", (1,)), Step("b", "fail_once", (Ref("a"),)))), check=False)
    again = first.rerun(from_failed=True)

    assert starts == [1, 2, 2]
    assert again["b"] == 2
    assert again.record.steps["a"].status == "reused"


def test_an_address_without_a_scheduler_is_an_error_that_names_it():
    with pytest.raises(ConnectError, match=r"no Dask scheduler answers at 'nonsense://x'"):
        DaskCluster("nonsense://x")


def test_a_stopped_cluster_is_reported():
    cluster = DaskCluster(1)
    assert repr(cluster).startswith("DaskCluster('dask-")
    cluster.stop()
    cluster.stop()
    with pytest.raises(ClusterStoppedError):
        cluster.call("echo", 1)
    assert "stopped" in repr(cluster)


def test_stop_cancels_runs_and_does_not_wait_for_their_functions():
    started, end = threading.Event(), threading.Event()

    def wait() -> None:
        started.set()
        end.wait()

    cluster = DaskCluster(1)
    cluster.register(wait)
    run = cluster.submit(Workflow([Step("a", "echo", (1,)), Step("b", "wait")]))
    started.wait()
    cluster.stop()  # Otherwise, it would wait for 30 s, and fail then.

    assert run.join(0)
    assert not end.is_set()
    end.set()
    with pytest.raises(RunCancelledError, match="was stopped"):
        run.wait()


@pytest.mark.slow
def test_a_run_can_have_more_steps_than_slots(cluster):
    cluster.register(lambda i: i, name="same")

    run = cluster.run(Workflow([Step(f"s{i}", "same", (i,)) for i in range(100)]), timeout=60)

    assert run.results == {f"s{i}": i for i in range(100)}


def test_functions_can_wait_for_more_calls_than_there_are_threads(here):
    @here.function
    def depth(n):
        return 1 + here.call("depth", n - 1) if n else 0

    assert here.call("depth", 10) == 10
