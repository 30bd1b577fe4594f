"""Nodes are removed and added during runs, and no step fails: `stop_node` and `scale`."""

from __future__ import annotations

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import distributed
import numpy as np
import pytest

from mpreg_lab import DaskCluster, LocalCluster, Ref, Step, Workflow, current_step
from mpreg_lab.errors import ClusterError, ClusterSpecError, NodeLostError, RoutingError
from mpreg_lab.node.entry.sender import Sender
from tests.cluster.launching import WAYS_TO_START_OFTEN
from tests.support.waiting import until

PATIENCE_S = 60.0
WAYS = [*WAYS_TO_START_OFTEN, "dask"]


def launched(nodes, way, **options):
    if way == "dask":
        return DaskCluster(nodes, **options)
    return LocalCluster(nodes, processes=way == "processes", transport="ws" if way == "ws" else "memory", **options)


def gated(folder):
    here = current_step()
    with Path(folder, f"started on {here.node}").open("a") as file:
        file.write("x")
    until(Path(folder, "open").exists)
    return here.node


def is_draining(cluster, name):
    if isinstance(cluster, DaskCluster):
        workers = tuple(cluster._launcher.own._cluster.scheduler.workers.values())
        return any(worker.name == name and worker.status.name.startswith("closing") for worker in workers)
    return all(name in node.router._draining for node in cluster._launcher.nodes_here)


@pytest.mark.weekly_except("b-processes")
@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("name", ["a", "b"])  # On threads, "a" also coordinates the run.
def test_running_steps_finish_and_waiting_ones_go_elsewhere(way, name, tmp_path):
    with launched({"a": [], "b": []}, way, slots=1) as cluster, ThreadPoolExecutor(1) as pool:
        cluster.register(gated)
        run = cluster.submit(Workflow([Step(f"s{i}", "gated", (str(tmp_path),)) for i in range(6)]))
        until(lambda: len([*tmp_path.iterdir()]) == 2)

        stopping = pool.submit(cluster.stop_node, name)
        until(lambda: is_draining(cluster, name))
        assert not stopping.done()
        (tmp_path / "open").touch()
        stopping.result(PATIENCE_S)

        assert [*run.wait().results.values()].count(name) == 1
        assert sum(len(file.read_text()) for file in tmp_path.iterdir()) == 6
        assert name not in cluster.nodes
        assert {node.name: node.life for node in cluster.status().nodes}[name] == "stopped"
        pinned = Workflow([Step("s", "gated", (str(tmp_path),), node=name)])
        if way != "dask":  # There, it waits for the worker.
            with pytest.raises(RoutingError):
                cluster.run(pinned)
        cluster.restart(name)
        assert cluster.run(pinned)["s"] == name


@pytest.mark.parametrize("way", WAYS)
def test_large_results_of_futures_and_of_ended_runs_are_handed_over(way):
    with launched({"a": [], "b": []}, way, memory_limit="8MB" if way != "processes" else None) as cluster:
        cluster.register(np.arange, name="arange")
        cluster.register(len)
        steps = [Step(f"x{name}", "arange", (10**6,), node=name) for name in "ab"]
        run = cluster.run(Workflow([*steps, *[Step(f"n{n}", "len", (Ref(f"x{n}"),), node=n) for n in "ab"]]))
        futures = [cluster.submit(np.full, 10**6, i) for i in range(6)]
        assert [future.exception() for future in futures] == [None] * 6
        cluster.add("c")

        cluster.stop_node("a")
        cluster.stop_node("b")

        assert cluster.submit(np.sum, futures).result() == 15 * 10**6
        assert [future.result()[-1] for future in futures] == [*range(6)]
        assert run["xa"][-1] == run["xb"][-1] == 10**6 - 1


def test_a_run_that_starts_while_its_input_is_handed_over_gets_it(tmp_path, monkeypatch):
    fetching, started, fetch = threading.Event(), threading.Event(), Sender.fetch

    async def slow_fetch(*arguments, **keywords):
        fetching.set()
        await asyncio.to_thread(started.wait, PATIENCE_S)
        return await fetch(*arguments, **keywords)

    with launched({"a": [], "b": []}, "ws") as cluster, ThreadPoolExecutor(1) as pool:
        cluster.register(gated)
        cluster.register(lambda values, _: len(values), name="count")
        large = cluster.options(node="b").submit(np.arange, 10**6)
        assert large.exception() is None
        monkeypatch.setattr(Sender, "fetch", slow_fetch)
        stopping = pool.submit(cluster.stop_node, "b")
        assert fetching.wait(PATIENCE_S)

        # With a single gate, the steps would be a chain, whose node fetches all inputs at once.
        gates = [Step(name, "gated", (str(tmp_path),)) for name in ("x", "y")]
        run = cluster.submit(Workflow([*gates, Step("count", "count", (large.ref(), [Ref("x"), Ref("y")]))]))
        until((tmp_path / "started on a").exists)
        started.set()
        stopping.result(PATIENCE_S)
        (tmp_path / "open").touch()

        assert run.wait()["count"] == 10**6


def test_steps_that_no_other_node_can_run_are_finished_first(tmp_path):
    with LocalCluster({"a": [], "b": ["gpu"]}, slots=1) as cluster, ThreadPoolExecutor(1) as pool:
        cluster.register(gated)
        steps = [Step(f"s{i}", "gated", (str(tmp_path),), resources={"gpu"}) for i in range(3)]
        run = cluster.submit(Workflow(steps))
        until((tmp_path / "started on b").exists)
        stopping = pool.submit(cluster.stop_node, "b")
        until(lambda: is_draining(cluster, "b"))
        (tmp_path / "open").touch()
        stopping.result(PATIENCE_S)

        assert [*run.wait().results.values()] == ["b"] * 3


def test_steps_that_outlast_the_timeout_are_lost(tmp_path):
    with LocalCluster({"a": [], "b": []}) as cluster:
        cluster.register(gated)
        run = cluster.submit(Workflow([Step("s", "gated", (str(tmp_path),), node="b")]))
        until((tmp_path / "started on b").exists)
        with pytest.raises(ClusterSpecError, match="timeout"):
            cluster.stop_node("b", timeout=-1)

        cluster.stop_node("b", timeout=0)

        with pytest.raises(NodeLostError):
            run.wait()
        (tmp_path / "open").touch()


@pytest.mark.weekly_except("processes")
@pytest.mark.parametrize("way", WAYS)
def test_a_run_uses_added_nodes_and_outlives_their_removal(way, tmp_path):
    with launched(1, way, slots=1) as cluster, ThreadPoolExecutor(1) as pool:
        cluster.register(gated)
        run = cluster.submit(Workflow([Step(f"s{i}", "gated", (str(tmp_path),)) for i in range(6)]))

        cluster.scale(3)

        assert [*cluster.nodes] == ["node-1", "node-2", "node-3"]
        until(lambda: len([*tmp_path.iterdir()]) == 3)
        scaling = pool.submit(cluster.scale, 1)
        until(lambda: is_draining(cluster, "node-2") and is_draining(cluster, "node-3"))
        (tmp_path / "open").touch()
        scaling.result(PATIENCE_S)
        assert sorted(run.wait().results.values()) == ["node-1"] * 4 + ["node-2", "node-3"]
        assert [node.name for node in cluster.status().nodes] == ["node-1"]
        assert "node-3 stopped" not in [
            fault.text for fault in cluster.run(Workflow([Step("s", "echo", (1,))])).record.faults
        ]
        cluster.scale(2)
        assert cluster.run(Workflow([Step("s", "gated", (str(tmp_path),), node="node-2")]))["s"] == "node-2"


def test_scaling_keeps_each_resource_and_refuses_bad_numbers():
    with LocalCluster({"a": ["cpu"], "b": ["cpu"], "c": ["cpu", "gpu"], "d": ["cpu", "disk"]}) as cluster:
        for bad in (0, -1, 2.0, "2", True, None, 10**6):
            with pytest.raises(ClusterSpecError, match="number of nodes"):
                cluster.scale(bad)
        with pytest.raises(ClusterSpecError, match="c, d"):
            cluster.scale(1)
        assert len(cluster.nodes) == 4

        cluster.scale(2)
        assert [*cluster.nodes] == ["c", "d"]
        cluster.scale(3)
        assert cluster.nodes["node-1"].resources == ("cpu",)
        assert cluster.call("echo", 1) == 1


def test_results_outlive_the_last_worker_of_dask():
    with DaskCluster(1) as cluster:
        large = cluster.submit(np.ones, 10**6)
        assert large.exception() is None

        cluster.scale(0)

        assert cluster.nodes == {}
        total = cluster.submit(np.sum, large)
        cluster.scale(1)
        assert total.result() == large.result().sum() == 10**6


def test_a_cluster_object_of_dask_is_scaled_and_an_address_says_why_not():
    options = {"processes": False, "dashboard_address": "127.0.0.1:0"}
    with distributed.LocalCluster(n_workers=0, threads_per_worker=1, **options) as theirs:
        with DaskCluster(theirs) as cluster:
            cluster.scale(2)
            until(lambda: len(cluster.nodes) == 2)
            assert cluster.call("echo", 1) == 1
        with DaskCluster(theirs.scheduler_address) as cluster, pytest.raises(ClusterError, match="cluster object"):
            cluster.scale(1)
