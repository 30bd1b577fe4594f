from __future__ import annotations

import asyncio
import gc
import subprocess
import sys
import threading
from collections.abc import Iterator
from typing import Any

import psutil
import pytest

from mpreg_lab.client.aio import AsyncClient
from mpreg_lab.client.arguments import check_arguments
from mpreg_lab.client.sync import Client
from mpreg_lab.cluster.local import LocalCluster
from mpreg_lab.errors import (
    ConnectError,
    ConnectionLostError,
    RunCancelledError,
    StepNotFinishedError,
    UnserialisableArgumentError,
    WorkflowError,
    WrongThreadError,
)
from mpreg_lab.workflow.model import Ref, Step, Workflow
from tests.cluster.ledger import Hanging
from tests.support.waiting import until

PATIENCE_S = 30.0


class TotalError(Exception):
    pass


def total(values: list[int]) -> int:
    if not values:
        raise TotalError("nothing to add")
    return sum(values)


@pytest.fixture(scope="module", params=["memory", "ws"])
def cluster(request: pytest.FixtureRequest) -> Iterator[LocalCluster]:
    with LocalCluster({"a": [], "b": ["adder"]}, transport=request.param) as cluster:
        cluster.register(total, resources="adder")
        yield cluster


@pytest.fixture
def client(cluster: LocalCluster) -> Iterator[Client]:
    with Client(cluster.url, token=cluster.token) as client:
        yield client


def pipeline() -> Workflow:
    return Workflow([Step("values", "echo", ([1, 2, 3],)), Step("total", "total", (Ref("values"),), resources="adder")])


# --- clients of a cluster started elsewhere -----------------------------------------------------------------------


def test_a_client_has_the_methods_of_a_cluster(client):
    assert client.call("total", [4, 5]) == 9
    assert client.run(pipeline()).results == {"total": 6}
    assert client.submit(pipeline()).wait(PATIENCE_S)["values"] == [1, 2, 3]
    assert {member.name: member.resources for member in client.members()} == {"a": (), "b": ("adder",)}


def test_a_client_receives_the_complete_record(client):
    run = client.run(pipeline())

    assert repr(run) == "Run(2 steps: 2 done)"
    assert run.record.steps["total"].node == "b"


def test_exceptions_keep_their_type(client):
    with pytest.raises(TotalError, match="nothing to add") as caught:
        client.call("total", [])
    assert caught.value.__notes__ == ["in step 'total' (total) on node 'b', attempt 1"]


def test_a_function_that_is_registered_later_can_be_called(cluster, client):
    cluster.register(len, name="size")

    assert client.call("size", "four") == 4


async def test_an_async_client_has_async_methods(cluster):
    async with AsyncClient(cluster.url, token=cluster.token) as client:
        assert await client.call("total", [4, 5]) == 9
        assert (await client.run(pipeline())).results == {"total": 6}
        run = await client.submit(pipeline())
        assert (await run).results == {"total": 6}
        assert len(await client.members()) == 2
        with pytest.raises(TotalError):
            await client.call("total", [])


async def test_many_runs_share_a_connection(cluster):
    async with AsyncClient(cluster.url, token=cluster.token) as client:
        assert await asyncio.gather(*(client.call("echo", i) for i in range(50))) == list(range(50))


async def test_fetching_a_result_on_the_event_loop_of_the_client_is_an_error(cluster):
    async with AsyncClient(cluster.url, token=cluster.token) as client:
        run = await client.run(pipeline())
        with pytest.raises(WrongThreadError) as caught:
            run["values"]
        assert str(caught.value) == (
            "fetching a result on the event loop of the cluster would deadlock. "
            "Request it in advance: Workflow(..., returns=['values'])"
        )
        assert await asyncio.to_thread(run.__getitem__, "values") == [1, 2, 3]


# --- connecting ---------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("token", ["wrong", ""])
def test_a_missing_or_wrong_token_is_rejected(cluster, token):
    before = set(threading.enumerate())
    with pytest.raises(ConnectError) as caught:
        Client(cluster.url, token=token)

    assert str(caught.value) == f"cannot connect to {cluster.url}: wrong or missing token"
    assert set(threading.enumerate()) <= before


def test_a_cluster_without_a_token_accepts_clients_without_one():
    with LocalCluster(1, token=None) as cluster, Client(cluster.url) as client:
        assert client.call("echo", 1) == 1


def test_an_address_where_nothing_listens_is_an_error():
    with LocalCluster(1) as cluster:
        url = cluster.url
    with pytest.raises(ConnectError) as caught:
        Client(url)
    assert str(caught.value) == f"cannot connect to {url}: nothing listens there"


# --- closing ------------------------------------------------------------------------------------------------------


def test_using_a_closed_client_is_an_error(cluster):
    client = Client(cluster.url, token=cluster.token)
    run = client.run(pipeline())
    client.close()
    client.close()

    assert run.results == {"total": 6}
    for use in (lambda: client.call("echo", 1), lambda: client.run(pipeline()), client.members):
        with pytest.raises(ConnectionLostError) as caught:
            use()
        assert str(caught.value) == "the client was closed. Create another one: Client(url, token=...)"


@pytest.mark.weekly
@pytest.mark.slow
def test_clients_that_were_not_closed_are_garbage_collected(cluster):
    def left() -> list[threading.Thread]:
        return [thread for thread in threading.enumerate() if thread.name == "mpreg-client"]

    process, threads = psutil.Process(), len(left())
    files = process.num_fds()
    for i in range(8):
        client = Client(cluster.url, token=cluster.token)
        assert client.call("echo", i) == i
        assert client.run(pipeline()).results == {"total": 6}
        client.status()
    del client

    def ended() -> bool:
        gc.collect()
        return len(left()) <= threads and process.num_fds() <= files + 20  # A leaked client holds 5 files.

    until(ended)


def test_a_run_continues_though_nothing_refers_to_its_client(cluster):
    run = Client(cluster.url, token=cluster.token).submit(pipeline())
    gc.collect()
    assert run.wait(PATIENCE_S)["values"] == [1, 2, 3]


async def test_an_async_client_reconnects_when_it_is_used_after_close(cluster):
    client = AsyncClient(cluster.url, token=cluster.token)
    assert await client.call("echo", 1) == 1
    await client.close()
    await client.close()
    assert await client.call("echo", 2) == 2
    await client.close()


def test_runs_end_with_the_client_that_began_them(cluster):
    hanging = Hanging()
    cluster.register(hanging.hang)
    client = Client(cluster.url, token=cluster.token)
    run = client.submit(Workflow([Step("s", "hang")]))
    assert hanging.begun.wait(PATIENCE_S)
    until(lambda: run.record.steps["s"].status == "running")  # The client hears of it some milliseconds later.
    client.close()

    with pytest.raises(ConnectionLostError) as caught:
        run.wait(PATIENCE_S)
    assert str(caught.value) == (
        "the connection to the cluster ended before the run did. These steps may or may not have run: 's'"
    )
    assert hanging.cancelled.wait(PATIENCE_S)


def test_runs_end_with_the_cluster_that_they_run_on():
    begun = threading.Event()

    async def hang() -> None:
        begun.set()
        await asyncio.get_running_loop().create_future()

    with LocalCluster(1) as cluster, Client(cluster.url, token=cluster.token) as client:
        cluster.register(hang)
        run = client.submit(Workflow([Step("s", "hang")]))
        assert begun.wait(PATIENCE_S)
        cluster.stop()
        with pytest.raises((RunCancelledError, ConnectionLostError)):
            run.wait(PATIENCE_S)
        # The cancellation can arrive before the connection ends, and the call is then sent over it.
        with pytest.raises((ConnectError, ConnectionLostError), match="cannot connect"):
            client.call("echo", 1)


def test_results_of_too_many_runs_are_released(cluster, client, monkeypatch):
    monkeypatch.setattr("mpreg_lab.node.entry.client_runs.MOST_KEPT_RUNS", 3)
    runs = [client.run(pipeline()) for _ in range(5)]

    assert runs[-1]["values"] == [1, 2, 3]
    assert runs[0].results == {"total": 6}
    with pytest.raises(StepNotFinishedError) as caught:
        runs[0]["values"]
    assert "no longer has the result of step 'values'. Compute it again: run.rerun(" in str(caught.value)


def test_nodes_release_runs_that_no_variable_refers_to(cluster, client):
    kept = client.run(pipeline())
    for _ in range(70):
        client.run(pipeline())

    assert kept["values"] == [1, 2, 3]


# --- errors before anything is sent -------------------------------------------------------------------------------


@pytest.mark.parametrize("timeout", [0, -1, float("nan"), "5", True], ids=str)
def test_an_invalid_timeout_is_rejected(client, timeout):
    with pytest.raises(WorkflowError) as caught:
        client.run(pipeline(), timeout=timeout)
    assert str(caught.value) == f"timeout must be a number of seconds greater than 0, not {timeout!r}"


@pytest.mark.parametrize(
    ("args", "kwargs", "what"),
    [
        ((1, threading.Lock()), {}, "argument 2 of echos is a lock (_thread.lock)"),
        (([{"x": (i for i in [1])}],), {}, "argument 1[0]['x'] of echos is a generator"),
        ((), {"value": threading.Lock()}, "argument 'value' of echos is a lock (_thread.lock)"),
    ],
    ids=["a lock", "a generator inside", "a keyword"],
)
def test_an_argument_that_cannot_be_sent_is_named(client, args, kwargs, what):
    with pytest.raises(UnserialisableArgumentError) as caught:
        client.run(Workflow([Step("s", "echos", args, kwargs)]))
    assert str(caught.value) == f"step 's': {what}, which cannot be sent to another node. Pass plain data"
    assert client.call("echo", 1) == 1


def test_an_argument_of_several_steps_is_checked_once():
    table: list[int] = []
    checked: list[object] = []
    steps = [Step(f"s{i}", "f", (table,), {"x": table}) for i in range(3)]

    check_arguments(steps, lambda value, _: checked.append(value))

    assert checked == [table]


def test_an_argument_that_cannot_be_sent_is_found_in_a_long_list(client):
    rows: list[Any] = [0] * 5000
    rows.append(threading.Lock())
    with pytest.raises(UnserialisableArgumentError) as caught:
        client.call("echo", rows)

    assert str(caught.value) == (
        "step 'echo': argument 1[5000] of echo is a lock (_thread.lock), which cannot be sent to another node. "
        "Pass plain data"
    )
    assert client.call("echo", 1) == 1


FORK = """
import os, signal
from mpreg_lab import Client, LocalCluster, Step, Workflow
from mpreg_lab.errors import MpregError

with LocalCluster(1) as cluster, Client(cluster.url) as client:
    client.call("echo", 1)
    if child := os.fork():
        print(os.waitpid(child, 0)[1])
    else:
        signal.alarm(20)
        for each in (client, cluster):
            for work in (lambda: each.call("echo", 1), lambda: each.run(Workflow([Step("a", "echo", (1,))]))):
                try:
                    work()
                except MpregError as error:
                    print(type(error).__name__, flush=True)
        os._exit(0)
"""


def test_after_a_fork_clients_and_clusters_raise_errors_instead_of_waiting_forever():
    ran = subprocess.run([sys.executable, "-W", "ignore", "-c", FORK], capture_output=True, text=True, check=True)

    assert ran.stdout.split() == ["ConnectionLostError"] * 2 + ["ClusterStoppedError"] * 2 + ["0"]
