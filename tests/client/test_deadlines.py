"""The client ends a run at its timeout if the entry node hangs."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from mpreg_lab import Client, LocalCluster, Ref, Step, Workflow
from mpreg_lab.errors import RunTimeoutError
from tests.cluster.ledger import PATIENCE_S, Ledger, first_hangs
from tests.cluster.timeouts import wait_for_entry_nodes
from tests.support.waiting import until

ECHO = Workflow([Step("s", "echo", (1,)), Step("t", "echo", (Ref("s"),))])


@pytest.fixture(scope="module")
def cluster() -> Iterator[LocalCluster]:
    with LocalCluster(2, processes=True) as cluster:
        yield cluster


@pytest.fixture
def client(cluster: LocalCluster) -> Iterator[Client]:
    with Client(cluster.nodes["node-1"].url, token=cluster.token) as client:
        yield client


def test_runs_end_at_their_timeout_though_the_entry_node_hangs(cluster, client, tmp_path):
    ledger = Ledger(tmp_path / "ledger")
    cluster.register(first_hangs(ledger), name="work")
    other = client.submit(Workflow([Step("s", "work")]))
    until(lambda: ledger.starts == 1)
    cluster.pause("node-1")
    ledger.gate.touch()

    submitted = client.submit(ECHO, timeout=0.3)
    with pytest.raises(RunTimeoutError, match=r"took longer than 0\.2 s, and its entry node, ws://.*, does not answer"):
        client.run(ECHO, timeout=0.2)
    with pytest.raises(RunTimeoutError):
        submitted.wait(PATIENCE_S)
    assert submitted.status == "cancelled"

    cluster.resume("node-1")
    assert other.wait(PATIENCE_S).status == "done"
    assert client.run(ECHO, timeout=PATIENCE_S).results == {"t": 1}


def test_a_client_that_cannot_connect_gives_up_at_the_timeout(cluster, client):
    client._loop.call(client._aio.close())
    cluster.pause("node-1")
    try:
        with pytest.raises(RunTimeoutError, match=r"did not begin within its timeout of 0\.1 s"):
            client.run(ECHO, timeout=0.1)
    finally:
        cluster.resume("node-1")
    assert client.run(ECHO).results == {"t": 1}


def test_the_timeout_error_names_the_running_steps(cluster, client, tmp_path, monkeypatch):
    ledger = Ledger(tmp_path / "ledger")
    cluster.register(first_hangs(ledger), name="work")
    wait_for_entry_nodes(monkeypatch)

    with pytest.raises(RunTimeoutError) as raised:
        client.run(Workflow([Step("s", "work")]), timeout=0.2)
    ledger.gate.touch()

    # `match` would read the note with the stack too.
    assert str(raised.value) == "the run took longer than 0.2 s. In progress: s"
