"""Load tests on each kind of cluster. tests/simulation/test_load.py checks their figures, in virtual time."""

import asyncio
import decimal
import gc
import os
import signal
import threading
import time
import tracemalloc

import pytest

from mpreg_lab import (
    AsyncClient,
    Client,
    LocalCluster,
    RunStatus,
    Step,
    Workflow,
    load_test,
    load_test_async,
    parse_workflow,
)
from mpreg_lab.cluster.sending.versions import FunctionVersions
from mpreg_lab.errors import InvalidLoadError, LoadTestError, UnknownNodeError
from mpreg_lab.load import generator
from mpreg_lab.system.machine import usable_processors
from mpreg_lab.testing import AsyncTestContext
from mpreg_lab.testing.faults import Kill, Pause
from mpreg_lab.view.cluster import cluster_load
from tests.cluster.launching import launched
from tests.node.mpreg.mpreg_server import MpregCluster
from tests.support.waiting import until

BRIEF = {"callers": (1, 3), "seconds": 0.1, "warm_up": 0}
ENDLESS = {"callers": 2, "seconds": 600, "warm_up": 0}
ECHO = Workflow([Step("a", "echo", (1,))])


def assert_all_answered(load):
    frame = load.frame()
    assert list(frame["callers"]) == [1, 3]
    assert (frame["calls"] >= frame["callers"]).all()
    assert (load.errors, load.faults, load.status) == ({}, (), RunStatus.DONE)
    assert load.slowest.status is RunStatus.DONE
    assert all(step.node for step in load.slowest.record.steps.values())


def load_threads():
    return [thread for thread in threading.enumerate() if thread.name.startswith("mpreg-load")]


@pytest.fixture(scope="module")
def cluster():
    with LocalCluster(2) as cluster:
        yield cluster


@pytest.mark.parametrize(
    "way", ["memory", pytest.param("processes", marks=pytest.mark.slow), pytest.param("dask", marks=pytest.mark.dask)]
)
def test_it_loads_a_cluster_and_a_client_of_it(way):
    with launched({"a": [], "b": []}, way) as cluster, Client(cluster.url) as client:
        for target, work, args in ((cluster, "echo", (1,)), (cluster, lambda x: -x, (1,)), (cluster, ECHO, ())):
            assert_all_answered(load_test(target, work, args=args, **BRIEF))
        assert_all_answered(load_test(client, "echo", args=(1,), **BRIEF))
        with pytest.raises(LoadTestError, match=r"only fails.*ZeroDivisionError"):
            load_test(client, lambda: 1 / 0, **BRIEF)
        assert len(cluster.runs) == len(client.runs) == 0
    assert load_threads() == []


def test_it_loads_an_mpreg_server():
    with MpregCluster() as theirs, LocalCluster(1) as cluster:
        server = theirs.start({"len": len}, ["cpu"])
        cluster.join(server.url)

        load = load_test(cluster, "len", args=("abc",), **BRIEF)

    assert_all_answered(load)
    assert load.slowest.record.steps["len"].node == server.url


@pytest.mark.asyncio
async def test_the_async_form_takes_the_servers_and_clients_of_fixtures():
    async with AsyncTestContext() as context:
        server = await context.serve()
        client = await context.connect(server)
        async with AsyncClient(server.url) as plain:
            for target in (server, client, plain):
                assert_all_answered(await load_test_async(target, "echo", args=(1,), **BRIEF))


@pytest.mark.asyncio
async def test_cancelling_the_awaiting_task_ends_the_test(cluster):
    loop, numbers = asyncio.get_running_loop(), []

    def args(number):
        numbers.append(number)
        if number == 5:
            loop.call_soon_threadsafe(task.cancel)
        return (number,)

    task = asyncio.ensure_future(load_test_async(cluster, "echo", args=args, **ENDLESS))
    await asyncio.wait([task])

    assert task.cancelled()
    assert load_threads() == []


def test_an_interrupt_keeps_what_was_measured(cluster):
    def args(number):
        if number == 10:
            signal.raise_signal(signal.SIGINT)
        return (number,)

    with pytest.raises(KeyboardInterrupt) as raised:
        load_test(cluster, "echo", args=args, **ENDLESS)

    load = raised.value.load
    assert (load.status, len(load.requests()) >= 8) == (RunStatus.CANCELLED, True)
    assert raised.value.__notes__ == [repr(load)]
    assert load_threads() == []
    until(lambda: not len(cluster.submitter.aio._session))


@pytest.mark.slow
def test_a_crash_is_marked(monkeypatch):
    def work(number):
        if number == 5:
            os._exit(1)

    def args(number):
        if marks and marks[0].notes:
            raise LoadTestError("the crash has a mark")
        return (number,)

    marks, make = [], generator.Marks
    monkeypatch.setattr(generator, "Marks", lambda *args: marks.append(make(*args)) or marks[0])
    with LocalCluster({"front": [], "worker": ["gpu"]}, processes=True) as cluster:
        cluster.register(work, resources=["gpu"])

        with pytest.raises(LoadTestError) as raised:
            load_test(cluster, "work", args=args, **ENDLESS | {"callers": 1})

    load = raised.value.load
    assert load.faults[0].nodes == ("worker",)
    assert "NodeLostError" in load.first_errors


def crunch(seconds):
    until_s = time.thread_time() + seconds
    while time.thread_time() < until_s:
        pass


@pytest.mark.parametrize("processes", [False, pytest.param(True, marks=pytest.mark.slow)])
def test_the_account_has_what_the_verdict_needs_of_the_machine(processes):
    """tests/load/test_load_machine.py has the verdicts, and benchmarks/bottlenecks.py tries them in real time."""

    async def blocks():
        time.sleep(0.05)  # noqa: ASYNC251

    with LocalCluster(1, slots=4, processes=processes) as cluster:
        cluster.register(blocks)
        computing, blocking = (
            load_test(cluster, work, args=args, callers=4, requests=8)._measured.busiest.account
            for work, args in ((crunch, (0.05,)), ("blocks", ()))
        )

    assert computing.steps["crunch"].total.cpu_s >= 8 * 0.045
    assert computing.machine.processors == usable_processors()
    assert 0 <= computing.machine.stolen_share <= 1
    assert [node.shares_process for node in computing.nodes] == [not processes]
    assert not blocking.steps["blocks"].demands.takes_slot
    assert blocking.parts.ran_s >= 8 * 0.045


@pytest.mark.parametrize("is_guest", [False, True])
@pytest.mark.weekly
def test_a_restart_by_a_timeout_is_reported(is_guest):
    def hangs_once(number):
        time.sleep(600 if number == 2 else 0.01)

    def args(number):
        restarts = cluster._launcher.handles["node-1"].pid != first_pid
        later.extend([number] * restarts)
        return (number,) if len(later) < 5 else next(iter(()))

    later = []
    with LocalCluster(1, slots=4, processes=True) as cluster, Client(cluster.url) as client:
        cluster.register(hangs_once)
        first_pid = cluster._launcher.handles["node-1"].pid
        options = {"rate": 20, "seconds": 60, "timeout": 2, "warm_up": 0}
        load = load_test(client if is_guest else cluster, "hangs_once", args=args, **options)

    assert "A timeout restarted node-1" in load.finding
    assert "node-1 restarts after a timeout" in [fault.text for fault in load.faults]


@pytest.mark.weekly
@pytest.mark.slow
@pytest.mark.parametrize("warm_up", [0, 0.01])  # With one, the first request finds that the nodes have the function.
def test_functions_and_settings_are_captured_once(monkeypatch, warm_up):
    def precision():
        assert decimal.getcontext().prec == 7

    fan_out = parse_workflow("xs = echo([1, 2])\nys = [precision() for x in xs]", {}).workflow
    with LocalCluster(1, processes=True) as cluster, decimal.localcontext(prec=7):
        cluster.register(precision)
        compared, changed = [], FunctionVersions.changed
        monkeypatch.setattr(FunctionVersions, "changed", lambda *args: compared.append(1) or changed(*args))
        for work in ("precision", Workflow([Step("a", "precision"), Step("b", "precision")]), fan_out):
            compared.clear()

            load = load_test(cluster, work, callers=1, requests=30, warm_up=warm_up)

            assert (load.errors, len(load.requests())) == ({}, 30)
            assert 0 < len(compared) < 10


@pytest.mark.parametrize("values", [1, 5], ids=["the data ends before the level", "the level has requests"])
def test_a_fault_that_cannot_happen_fails_the_test(cluster, values):
    def args(number):
        if number < values:
            return (number,)
        until(lambda: any(each.error for each in cluster.faults.log))
        raise StopIteration

    with pytest.raises(LoadTestError, match="could not happen: node-1 paused at 0 s") as raised:
        load_test(cluster, "echo", args=args, faults=[(0, Pause("node-1"))], **ENDLESS)

    assert raised.value.load.status is RunStatus.FAILED


@pytest.mark.parametrize("way", ["memory", pytest.param("processes", marks=pytest.mark.slow)])
def test_the_status_has_the_steps_that_wait_at_the_entry_node(way, tmp_path):
    def blocked(path):
        while not path.exists():
            time.sleep(0.01)

    seen = []
    with LocalCluster(1, slots=1, processes=way == "processes") as cluster:
        cluster.register(blocked)
        stop = cluster.watch(seen.append)
        runs = [cluster.submit(Workflow([Step("s", "blocked", (tmp_path / "go",))])) for _ in range(12)]

        until(lambda: seen and cluster_load(seen[-1]).work == "1 step running, 11 waiting")
        if way == "memory":
            with Client(cluster.url) as client:
                until(lambda: cluster_load(client.status()).work == "1 step running, 11 waiting")
        (tmp_path / "go").touch()
        for run in runs:
            run.wait()
        until(lambda: not seen[-1].queued)
        stop()


def test_the_store_and_the_history_keep_only_the_runs_of_the_user(tmp_path):
    with LocalCluster(1, store=tmp_path, cache=True) as cluster:
        run = cluster.run(ECHO)

        assert_all_answered(load_test(cluster, ECHO, **BRIEF))

        assert list(cluster.runs) == [run]
        assert len(cluster.other_runs) == 0
        store = cluster.store
    assert len(store.runs) == 1


@pytest.mark.slow
@pytest.mark.parametrize("is_workflow", [False, pytest.param(True, marks=pytest.mark.weekly)])
def test_a_request_leaves_less_than_200_bytes(cluster, monkeypatch, is_workflow):
    def bytes_after(requests):
        monkeypatch.setattr(generator, "MOST_REQUESTS", requests)
        kept.append(load_test(cluster, *([ECHO] if is_workflow else ["echos"]), **ENDLESS))
        cluster.run(ECHO)  # It tells the nodes which runs are gone.
        cluster.runs.clear()
        gc.collect()
        return tracemalloc.get_traced_memory()[0]

    kept = []
    bytes_after(100)
    tracemalloc.start()
    try:
        # The closed connections of a test keep about 75 kB for some seconds, however many requests it has.
        before, after = bytes_after(100), bytes_after(2_000)
    finally:
        tracemalloc.stop()

    assert (after - before) / 2_000 < 200


@pytest.mark.parametrize(
    ("work", "options", "error", "named"),
    [
        (3, {}, InvalidLoadError, "the work must be"),
        ([], {}, InvalidLoadError, "the work must be"),
        ("echo", {"args": "row"}, InvalidLoadError, "args must be a tuple"),
        ("echo", {"args": lambda number: number}, InvalidLoadError, "args must be a tuple"),
        ("echo", {"kwargs": [1]}, InvalidLoadError, "kwargs must be a dict"),
        (ECHO, {"args": (1,)}, InvalidLoadError, "list of workflows"),
        (ECHO, {"faults": [Kill("node-1")]}, InvalidLoadError, "or a pair such as"),
        (ECHO, {"faults": [(1, Kill("nowhere"))]}, UnknownNodeError, "no node 'nowhere'"),
    ],
)
def test_bad_work_is_refused(cluster, work, options, error, named):
    with pytest.raises(error, match=named):
        load_test(cluster, work, **options)

    assert load_threads() == []


def test_only_a_cluster_of_this_program_takes_faults(cluster):
    with Client(cluster.url) as client, pytest.raises(InvalidLoadError, match="not a client"):
        load_test(client, ECHO, faults=[(1, Kill("node-1"))])
    with pytest.raises(InvalidLoadError, match="must be a cluster or a client"):
        load_test("echo", ECHO)
