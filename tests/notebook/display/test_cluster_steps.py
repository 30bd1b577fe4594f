"""The view of a cluster names the steps on each node, with their runs and owners."""

import asyncio
from contextlib import ExitStack

import msgspec
import pytest

from mpreg_lab import Client, LocalCluster, Step, Workflow
from mpreg_lab.errors import ClusterSpecError, MpregError
from mpreg_lab.notebook.display.cluster_steps import ClusterSteps
from mpreg_lab.protocol.messages import MOST_NAMED_STEPS
from mpreg_lab.system.machine import usable_memory_bytes
from mpreg_lab.view.cluster import cluster_load
from mpreg_lab.view.cluster_status import ClusterStatus, Life, NodeStatus
from mpreg_lab.view.cluster_usage import usage_table
from mpreg_lab.workflow.record import StepStatus
from tests.support.waiting import until


async def hang(_item=None):
    await asyncio.Event().wait()


@pytest.fixture
def cluster():
    with LocalCluster({"a": [], "b": []}) as started:
        started.register(hang)
        yield started


def status_with(cluster, count: int) -> ClusterStatus:
    until(lambda: sum(node.running for node in cluster.status().nodes) == count)
    return cluster.status()


def test_steps_have_their_runs_and_owners_and_lead_to_the_run(cluster):
    own = cluster.submit(Workflow([Step("mine", "hang", node="a")], name="nightly"))
    with Client(cluster.url) as other, ExitStack() as cleanup:
        cleanup.callback(other.submit(Workflow([Step("theirs", "hang", node="b")], name="report")).cancel)
        status, steps = status_with(cluster, 2), ClusterSteps(cluster)

        rows = steps.rows(status)

        assert {node: [(r.name, r.function, r.run, r.owner) for r in found] for node, found in rows.items()} == {
            "a": [("mine", "hang", "nightly", "this notebook")],
            "b": [("theirs", "hang", "report", "another program")],
        }
        assert own.id not in str(msgspec.to_builtins(cluster_load(status, rows))) + repr(status.nodes)
        for node, name in (("a", "mine"), ("b", "theirs")):
            view, close = steps.open(rows[node][0].key)
            assert [step["name"] for step in view.scene["steps"]] == [name]
            close()
        seen_by_other = ClusterSteps(other).rows(status_with(other, 2))
        assert [(r.name, r.owner, r.key) for r in seen_by_other["a"]] == [("mine", "another program", "")]
        assert [r.owner for r in seen_by_other["b"]] == ["this notebook"]
    with pytest.raises(MpregError, match="history"):
        steps.open("unknown")


def test_a_node_names_only_its_oldest_steps_and_counts_the_others(cluster):
    run = cluster.submit(Workflow([Step(f"s{n}", "hang", node="b") for n in range(MOST_NAMED_STEPS + 3)]))
    status = status_with(cluster, MOST_NAMED_STEPS + 3)

    idle, busy = cluster_load(status, ClusterSteps(cluster).rows(status)).nodes

    assert (idle.running, len(busy.running), busy.unnamed) == ([], MOST_NAMED_STEPS, 3)
    run.cancel()


def test_the_record_names_the_steps_of_a_node_that_does_not(cluster):
    run = cluster.submit(Workflow([Step("stuck", "hang", node="b")]))
    until(lambda: run.record.steps["stuck"].status is StepStatus.RUNNING)
    status = ClusterStatus("c", "DaskCluster", True, (NodeStatus("b", heard=True, running=1),))

    assert [row.name for row in ClusterSteps(cluster).rows(status)["b"]] == ["stuck"]


def test_nodes_that_do_not_answer_run_no_steps():
    nodes = (NodeStatus("a", Life.ELSEWHERE, heard=False, running=1, slots=0),)

    load = cluster_load(ClusterStatus("c", "ConnectedCluster", True, nodes))

    assert (load.work, load.nodes[0].share, load.is_silent) == ("", 0, True)


def test_the_memory_of_added_nodes_stays_within_the_machine(cluster):
    cluster.scale(5)
    # A status has whole megabytes.
    assert sum(node.memory_limit_bytes for node in cluster.status().nodes) <= usable_memory_bytes() + 5 * 10**6

    nodes = tuple(NodeStatus(name, heard=True, memory_limit_bytes=4 * 10**9) for name in "abc")
    table = usage_table(ClusterStatus("c", "LocalCluster", True, nodes, machine_bytes=8 * 10**9))
    assert table.total.memory.text == "0 B of 8.00 GB"


@pytest.mark.slow
def test_a_node_process_cannot_have_the_name_of_the_entry_node():
    with LocalCluster(1, processes=True) as cluster:
        with pytest.raises(ClusterSpecError, match="'client'"):
            cluster.add("client")
        assert list(cluster.status().states) == ["node-1"]
