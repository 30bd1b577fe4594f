"""Clusters whose results do not fit into the memory of their nodes."""

from __future__ import annotations

import numpy as np
import pytest

from mpreg_lab import LocalCluster, Ref, Step, Workflow
from mpreg_lab.cluster.spec import memory_limit_bytes
from mpreg_lab.errors import ClusterSpecError
from mpreg_lab.system.machine import usable_memory_bytes

MB = 1_000_000


def load(number: int) -> np.ndarray:
    return np.full(10 * MB // 8, float(number))


def total(*arrays: np.ndarray) -> float:
    return sum(float(array[-1]) for array in arrays)


def test_limits_can_be_written_in_several_ways():
    for limit, expected in {"600MB": 600 * MB, " 1.5 gb": 1500 * MB, "2GiB": 2 << 30, "4G": 4000 * MB}.items():
        assert memory_limit_bytes(limit) == expected, limit
    assert {*map(memory_limit_bytes, (600 * MB, 6e8, "600000000", np.int64(600 * MB)))} == {600 * MB}
    assert memory_limit_bytes(None, 4) == usable_memory_bytes() // 4


def test_an_invalid_limit_is_refused():
    for limit in ("much", "", "600", "-1GB", "1e999GB", 0, 0.5, True, float("nan"), float("inf"), [MB]):
        with pytest.raises(ClusterSpecError, match=r"memory_limit.*600MB"):
            LocalCluster(1, memory_limit=limit)


@pytest.mark.parametrize("processes", [False, True])
def test_a_load_that_needs_more_than_the_limit_finishes_with_one_message(processes, caplog):
    loads = [Step(f"load {i}", "load", (i,), node=f"node-{1 + i % 2}") for i in range(30)]
    workflow = Workflow([*loads, Step("total", "total", tuple(Ref(step.name) for step in loads))])
    with LocalCluster(2, processes=processes, slots=1, memory_limit="120MB") as cluster:
        cluster.register(load)
        cluster.register(total)

        run = cluster.run(workflow)

        assert run["total"] == sum(range(30))
        assert np.array_equal(run["load 0"], load(0))
        nodes = cluster.status().nodes
        assert [node.memory_limit_bytes for node in nodes] == [120 * MB] * 2
        assert all(node.spilled_bytes > 50 * MB and node.results_bytes < 120 * MB for node in nodes)
    (message,) = caplog.messages
    assert "120 MB" in message
