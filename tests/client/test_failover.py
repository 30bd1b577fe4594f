"""If its entry node has ended, a connected cluster uses another node and repeats no call. A client stays with it."""

import threading

import pytest

from mpreg_lab import Client, ConnectError, ConnectionLostError, LocalCluster
from mpreg_lab.cluster.connected import ConnectedCluster
from tests.support.waiting import until


def kill_entry(cluster: LocalCluster, client: Client | ConnectedCluster, name: str) -> None:
    cluster.kill(name)
    until(lambda: not client._aio._session.is_connected or client._aio._address.url != cluster._handle(name).member.url)


def test_a_client_fails_with_its_node():
    with LocalCluster({"a": [], "b": []}) as cluster, Client(cluster.url) as client:
        assert client.call("echo", 1) == 1

        kill_entry(cluster, client, "a")
        with pytest.raises(ConnectError, match="nothing listens"):
            client.call("echo", 2)


def test_later_calls_use_a_node_that_has_joined_after_the_client():
    with LocalCluster({"a": []}) as cluster, ConnectedCluster(cluster.url, name="guest") as client:
        cluster.add("b")
        cluster.add("c")
        until(lambda: len(client._aio._address._members) == 3)

        kill_entry(cluster, client, "a")
        assert client.call("echo", 1) == 1
        kill_entry(cluster, client, "b")
        assert client.call("echo", 2) == 2
        assert client.status().state("c") == "up"

        kill_entry(cluster, client, "c")
        with pytest.raises(ConnectError, match="nothing listens"):
            client.call("echo", 3)


def test_a_call_in_progress_fails_and_is_not_repeated():
    calls, release = [], threading.Event()
    with LocalCluster({"a": [], "b": ["work"]}) as cluster, ConnectedCluster(cluster.url, name="guest") as client:
        cluster.register(lambda n: (calls.append(n), n == 1 and release.wait(60)), name="charge", resources="work")
        future = client.submit("charge", 1)
        until(lambda: calls)

        cluster.kill("a")
        error = future.exception(60)
        release.set()
        client.call("charge", 2)

    assert isinstance(error, ConnectionLostError)
    assert "may or may not have run" in str(error)
    assert "'a'" in str(error)
    assert calls == [1, 2]


def test_a_call_of_which_nothing_was_heard_may_have_run(monkeypatch):
    with LocalCluster({"a": [], "b": ["work"]}) as cluster, Client(cluster.url) as client:
        # The node ends before its first message about the call arrives.
        monkeypatch.setattr(client._aio._session, "_answer_call", lambda message: True)
        cluster.register(lambda: cluster.kill("a"), name="charge", resources="work")

        with pytest.raises(ConnectionLostError, match="'charge' may or may not have run"):
            client.call("charge")


def test_a_stopped_node_in_this_process_goes_on_serving_a_client_that_has_called():
    with LocalCluster({"a": [], "b": []}) as cluster, Client(cluster.nodes["b"].url) as client:
        client.call("echo", 1)
        cluster.stop_node("b")

        assert client.call("echo", 2) == 2


@pytest.mark.parametrize(
    ("end", "name", "state"), [("stop_node", "a", "stopped"), ("stop_node", "c", "stopped"), ("kill", "c", "dead")]
)
def test_only_a_connected_cluster_lists_a_node_that_has_ended(end, name, state):
    """The node "a" goes on coordinating the runs of its cluster, so it still answers."""
    with LocalCluster({"a": [], "b": [], "c": []}) as cluster:
        url = cluster.nodes["b"].url
        with Client(url) as client, ConnectedCluster(url, name="guest") as guest:
            assert client.status().states == guest.status().states == dict.fromkeys("abc", "up")
            getattr(cluster, end)(name)
            others = {each: "up" for each in "abc" if each != name}

            until(lambda: client.status().states == others)
            until(lambda: guest.status().states == others | {name: state})
