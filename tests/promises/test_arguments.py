"""Entrances that return before the work is done use the arguments as they were at that time."""

import numpy as np
import pytest

from mpreg_lab import Step, Workflow
from tests.promises.table import CLUSTERS

ROUNDS = 4


def submit(cluster, array):
    return cluster.submit(np.sum, array).result


def map_one(cluster, array):
    return cluster.map(np.sum, [array]).__next__


def start_workflow(cluster, array):
    cluster.register(np.sum, name="total")
    run = cluster.submit(Workflow((Step("total", "total", (array,)),)))
    return lambda: run.wait()["total"]


@pytest.mark.parametrize("kind", CLUSTERS, scope="module")
@pytest.mark.parametrize("start", [submit, map_one, start_workflow])
@pytest.mark.parametrize("length", [10, 100_000, 600_000])  # Inside a message, in shared memory, larger than a chunk.
def test_an_array_can_be_refilled_at_once(cluster_of_kind, kind, start, length):
    cluster = cluster_of_kind(kind)
    array = np.empty(length)
    results = []
    for number in range(ROUNDS):
        array[:] = number
        results.append(start(cluster, array))
    array[:] = -1

    assert [result() for result in results] == [number * length for number in range(ROUNDS)]
