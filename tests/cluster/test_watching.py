"""`cluster.status()` and `cluster.watch()`: what clients see of a cluster."""

from __future__ import annotations

import asyncio
import os
import signal
import threading
from collections.abc import Callable

import pytest

from mpreg_lab import Client, LocalCluster, Step, Workflow
from mpreg_lab.client.watch import StatusWatch
from mpreg_lab.cluster.processes import ProcessHandle
from mpreg_lab.errors import ClusterError
from mpreg_lab.view.cluster_status import Belief, ClusterStatus, Life, NodeState

WAIT_S = 30.0


class Onlooker:
    """Stores each status that it receives, and waits for a certain one."""

    def __init__(self, cluster: LocalCluster | Client) -> None:
        self.seen: list[ClusterStatus] = []
        self._news = threading.Condition()
        self.stop = cluster.watch(self._see)

    def _see(self, status: ClusterStatus) -> None:
        with self._news:
            self.seen.append(status)
            self._news.notify_all()

    def sees(self, wanted: Callable[[ClusterStatus], bool]) -> ClusterStatus:
        with self._news:
            assert self._news.wait_for(lambda: bool(self.seen) and wanted(self.seen[-1]), WAIT_S), self.seen[-1:]
            return self.seen[-1]

    def sees_states(self, **states: NodeState) -> ClusterStatus:
        return self.sees(lambda status: {node.name: status.state(node.name) for node in status.nodes} == states)


UP, DEAD, STOPPED, PAUSED = NodeState.UP, NodeState.DEAD, NodeState.STOPPED, NodeState.PAUSED


@pytest.mark.parametrize("processes", [False, True])
def test_nodes_that_die_restart_or_join_are_reported(processes: bool):
    with LocalCluster({"a": ["gpu"], "b": []}, processes=processes) as cluster:
        onlooker = Onlooker(cluster)
        onlooker.sees_states(a=UP, b=UP)

        cluster.kill("b")
        onlooker.sees(lambda s: s.state("b") is DEAD and s.thinking("b", Belief.LOST) == ("a",))
        cluster.restart("b")
        onlooker.sees(lambda s: s.state("b") is UP and s.thinking("b", Belief.ALIVE) == ("a",))
        cluster.stop_node("b")
        onlooker.sees(lambda s: s.state("b") is STOPPED and s.thinking("b", Belief.LEFT) == ("a",))
        cluster.add("c", ["disk"])
        status = onlooker.sees_states(a=UP, b=STOPPED, c=UP)

    assert [node.resources for node in status.nodes] == [("gpu",), (), ("disk",)]
    assert onlooker.seen[-1].running is False


def test_new_nodes_are_not_reported_as_silent():
    with LocalCluster(2) as cluster:
        onlooker, (a, b) = Onlooker(cluster), cluster.nodes
        onlooker.sees_states(**{a: UP, b: UP})
        cluster.add("new")
        onlooker.sees_states(**{a: UP, b: UP, "new": UP})

    assert not any(NodeState.SILENT in status.states.values() for status in onlooker.seen if status.running)


def test_a_paused_node_and_the_nodes_that_suspect_it_are_reported():
    with LocalCluster(2, processes=True) as cluster:
        onlooker, (a, b) = Onlooker(cluster), cluster.nodes

        cluster.pause(b)
        onlooker.sees(lambda s: s.state(b) is PAUSED)
        onlooker.sees(lambda s: s.thinking(b, Belief.SUSPECTED, Belief.LOST) == (a,))
        cluster.resume(b)

        onlooker.sees(lambda s: s.state(b) is UP and s.thinking(b, Belief.ALIVE) == (a,))


def test_a_process_that_was_killed_from_outside_is_reported(monkeypatch: pytest.MonkeyPatch):
    go = asyncio.Event()

    async def fail(_: object) -> None:
        await go.wait()
        raise ClusterError("there is no memory left")

    with LocalCluster(2, processes=True) as cluster:
        onlooker, (_, b) = Onlooker(cluster), cluster.nodes
        onlooker.sees(lambda s: s.state(b) is UP)
        handle = cluster._launcher.handles[b]
        assert isinstance(handle, ProcessHandle)
        monkeypatch.setattr(cluster._launcher, "start", fail)

        os.kill(handle.pid, signal.SIGKILL)

        onlooker.sees(lambda s: s.state(b) is NodeState.RESTARTING)
        cluster._loop.call_soon(go.set)
        onlooker.sees(lambda s: s.state(b) is DEAD)


def test_the_numbers_of_running_and_waiting_steps_are_reported():
    go = threading.Event()
    with LocalCluster({"a": []}, slots=2) as cluster:
        onlooker = Onlooker(cluster)
        cluster.register(lambda: go.wait(WAIT_S), name="wait")
        runs = [cluster.submit(Workflow([Step("s", "wait")])) for _ in range(3)]

        onlooker.sees(lambda s: (s.nodes[0].running, s.nodes[0].waiting) == (2, 0))
        go.set()
        for run in runs:
            run.wait()

        onlooker.sees(lambda s: (s.nodes[0].running, s.nodes[0].waiting, s.nodes[0].ended) == (0, 0, 3))
    assert [function.name for function in onlooker.seen[-1].nodes[0].functions][-1] == "wait"


@pytest.mark.parametrize("processes", [False, True])
def test_the_processor_time_and_the_throughput_of_a_busy_node_are_reported(processes: bool, monkeypatch):
    monkeypatch.setattr("mpreg_lab.engine.calling.usage._process", None)  # Other tests run the program of a node here.
    with LocalCluster({"busy": ["cpu"], "idle": []}, slots=1, processes=processes) as cluster:
        onlooker = Onlooker(cluster)
        cluster.register(lambda: sum(range(2_000_000)), name="add")
        run = cluster.submit(Workflow([Step(f"s{i}", "add", resources=["cpu"]) for i in range(2000)]))

        busy, idle = onlooker.sees(lambda s: bool(s.nodes[0].cpu_share and s.nodes[0].steps_per_s)).nodes

        run.cancel()
    assert (idle.cpu_share, idle.steps_per_s) == (0, 0)
    assert busy.shares_process is not processes


def test_faults_and_lost_nodes_are_reported_by_both_sides():
    with LocalCluster({"a": [], "b": []}) as cluster:
        onlooker = Onlooker(cluster)
        onlooker.sees(lambda s: "b" in s.nodes[0].connected)

        cluster.faults.cut("a", "b")
        status = onlooker.sees(lambda s: bool(s.faults) and s.state("a") is s.state("b") is NodeState.LOST)

        assert (status.faults[0].a, status.faults[0].b, status.faults[0].cut) == ("a", "b", True)
        assert status.nodes[0].connected == frozenset()
        cluster.faults.heal()
        onlooker.sees(lambda s: not s.faults and s.state("a") is s.state("b") is UP)


def test_nothing_is_reported_while_nothing_changes():
    with LocalCluster(2) as cluster:
        onlooker = Onlooker(cluster)
        onlooker.sees(lambda s: all(len(node.connected) == 1 for node in s.nodes))
        told = len(onlooker.seen)

        for _ in range(3):
            assert cluster.status() == onlooker.seen[-1]

        assert len(onlooker.seen) == told


def test_when_the_last_watcher_stops_the_subscriptions_end():
    with LocalCluster(2) as cluster:
        watch: StatusWatch = cluster._watch
        onlookers = [Onlooker(cluster), Onlooker(cluster)]
        for onlooker in onlookers:
            onlooker.sees(lambda s: all(node.heard for node in s.nodes))

        onlookers[0].stop()
        cluster.status()
        assert len(watch._subscriptions) == 2
        onlookers[1].stop()
        cluster._loop.call(_turn())

        assert watch._subscriptions == {}


def test_status_works_without_watching_and_after_the_cluster_has_stopped():
    cluster = LocalCluster({"a": [], "b": []})
    cluster.kill("b")

    assert repr(cluster.status()) == f"ClusterStatus({cluster.name!r}: a up, b dead)"
    cluster.stop()
    assert repr(cluster.status()) == f"ClusterStatus({cluster.name!r}, stopped)"


def test_a_client_can_watch_a_cluster_started_elsewhere_but_not_change_it():
    with LocalCluster({"a": ["gpu"], "b": []}, processes=True) as cluster, Client(cluster.url) as client:
        onlooker = Onlooker(client)

        status = onlooker.sees_states(a=UP, b=UP)
        cluster.kill("b")
        onlooker.sees_states(a=UP, b=DEAD)

        assert {node.life for node in status.nodes} == {Life.ELSEWHERE}
        assert (status.can_change, status.can_fault, status.can_pause) == (False, False, False)
        assert repr(client.status()) == "ClusterStatus('a': a up, b dead)"


def test_slowing_down_a_node_delays_all_its_links_including_the_client():
    with LocalCluster({"a": [], "b": [], "c": []}) as cluster:
        cluster.faults.slow("b", 0.05)

        faults = {(fault.a, fault.b): fault.delay_s for fault in cluster.status().faults}
        assert faults == {("a", "b"): 0.05, ("b", "c"): 0.05, ("b", "client"): 0.05}

        cluster.faults.slow("b", 0)
        assert cluster.status().faults == ()


async def _turn() -> None:
    """Callbacks that were scheduled on the loop before have run when this returns."""
