"""What a cluster of processes needs for each node, and not for each pair of nodes."""

from __future__ import annotations

import os
import signal

import pytest

from mpreg_lab import Client, LocalCluster
from mpreg_lab.cluster.processes import ProcessHandle
from mpreg_lab.protocol.messages import Described
from mpreg_lab.view.cluster_status import Belief
from tests.cluster.test_watching import Onlooker


@pytest.fixture
def cluster():
    with LocalCluster({name: [] for name in "abcd"}, processes=True) as cluster:
        yield cluster


def test_nodes_do_not_connect_to_each_other_until_a_link_has_a_fault(cluster):
    cluster.add("e")
    cluster.register(abs)
    assert list(cluster.map("abs", range(-20, 0))) == list(range(20, 0, -1))
    assert [node.connected for node in cluster.status().nodes] == [frozenset()] * 5

    cluster.faults.delay("a", "b", 0.001)

    Onlooker(cluster).sees(lambda status: all(len(node.connected) == 4 for node in status.nodes))


def test_an_idle_node_that_is_frozen_from_outside_is_lost_to_all_and_returns(cluster):
    onlooker, pid = Onlooker(cluster), cluster.nodes["b"].process.pid
    onlooker.sees(lambda status: status.thinking("b", Belief.ALIVE) == ("a", "c", "d"))

    os.kill(pid, signal.SIGSTOP)
    onlooker.sees(lambda status: status.thinking("b", Belief.LOST) == ("a", "c", "d"))
    os.kill(pid, signal.SIGCONT)

    onlooker.sees(lambda status: status.thinking("b", Belief.ALIVE) == ("a", "c", "d"))
    assert cluster.options(node="b", wait_for=30).submit(os.getpid).result() == pid


def test_a_new_function_is_described_once_to_each_node_and_once_by_each(cluster, monkeypatch):
    def unusual_name():
        return "called"

    orders, described = [], []
    write, request = ProcessHandle._write, ProcessHandle._request

    def written(handle, line):
        orders.append(line)
        write(handle, line)

    async def requested(*arguments):
        reply = await request(*arguments)
        if isinstance(reply, Described):
            described.extend(reply.members)
        return reply

    cluster.register(abs)  # The first function can bring settings with it.
    monkeypatch.setattr(ProcessHandle, "_write", written)
    monkeypatch.setattr(ProcessHandle, "_request", requested)

    cluster.register(unusual_name, nodes=["b", "c", "d"])

    assert b"".join(orders).count(b'"unusual_name"') == 4
    assert sorted(member.name for member in described) == ["b", "c", "d"]
    with Client(cluster.nodes["a"].url) as client:
        assert client.call("unusual_name") == "called"
