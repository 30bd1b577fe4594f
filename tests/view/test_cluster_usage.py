"""The table with the processor time, memory, spilled data and throughput of the nodes."""

from mpreg_lab.view.cluster_status import ClusterStatus, Life, NodeStatus
from mpreg_lab.view.cluster_usage import UsageRow, usage_table

USED = {"memory_bytes": 500_000_000, "memory_limit_bytes": 2_000_000_000, "spilled_bytes": 30_000_000}


def node(name: str, cpu_share: float, steps_per_s: float, **more: object) -> NodeStatus:
    return NodeStatus(name, heard=True, cpu_share=cpu_share, steps_per_s=steps_per_s, **USED, **more)


def texts(row: UsageRow) -> list[str]:
    return [row.name, row.cpu.text, row.memory.text, row.spilled.text, row.throughput.text]


def test_each_node_has_a_row_and_the_total_leaves_out_those_that_have_ended():
    nodes = node("a", 0.9, 12.5), node("b", 0.6, 1200.0), node("c", 1.0, 5.0, life=Life.DEAD)

    table = usage_table(ClusterStatus("lab", "LocalCluster", running=True, nodes=nodes))

    assert [texts(row) for row in (*table.rows, table.total)] == [
        ["a", "90%", "500 MB of 2.00 GB", "30.0 MB", "12.5"],
        ["b", "60%", "500 MB of 2.00 GB", "30.0 MB", "1,200"],
        ["c", "", "", "", ""],
        ["All nodes", "150%", "1.00 GB of 4.00 GB", "60.0 MB", "1,212"],
    ]
    assert (table.rows[0].memory.share, table.note) == (0.25, "")


def test_a_process_that_nodes_share_is_counted_once():
    nodes = node("a", 1.1, 2.0, shares_process=True), node("b", 1.1, 3.0, shares_process=True)

    table = usage_table(ClusterStatus("lab", "LocalCluster", running=True, nodes=nodes))

    assert texts(table.rows[0]) == ["a", "110%", "1.00 GB of 4.00 GB", "60.0 MB", "2.0"]
    assert texts(table.total) == ["All nodes", "110%", "1.00 GB of 4.00 GB", "60.0 MB", "5.0"]
    assert "share one process" in table.note


def test_the_note_leaves_out_a_node_with_its_own_process():
    nodes = node("a", 1.1, 2.0, shares_process=True), node("b", 1.1, 3.0, shares_process=True), node("c", 0.5, 1.0)

    table = usage_table(ClusterStatus("lab", "LocalCluster", running=True, nodes=nodes))

    assert table.note.startswith("2 of the nodes share")
