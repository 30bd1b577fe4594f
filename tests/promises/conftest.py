"""The clusters of the table."""

from contextlib import ExitStack
from pathlib import Path

import pytest

from mpreg_lab import DaskCluster, LocalCluster
from tests.promises.table import CLUSTERS

NODES = {"a": [], "b": []}


def pytest_collection_modifyitems(items):
    """Sort the cells by their kind of cluster, so that each file starts each kind once."""
    folder = Path(__file__).parent
    places = [i for i, item in enumerate(items) if item.path.parent == folder and "cell" in item.fixturenames]
    cells = sorted((items[i] for i in places), key=_file_and_cluster)
    for place, item in zip(places, cells, strict=True):
        items[place] = item


def _file_and_cluster(item):
    return item.path, CLUSTERS.index(item.callspec.params["cell"].cluster)


@pytest.fixture(scope="module")
def cluster_of_kind():
    """Return the cluster of a kind. Only one runs at a time, because `parallel_map` uses the newest."""
    running = {}
    with ExitStack() as stack:

        def get(kind):
            if kind not in running:
                running.clear()
                stack.close()
                running[kind] = _started(kind)
                stack.callback(running[kind].stop)
            return running[kind]

        yield get


def _started(kind):
    # With one slot, a crash has one running item, and items that run at once share no process.
    if kind == "dask":
        return DaskCluster(NODES, processes=True, slots=1)
    if kind == "websockets":
        return LocalCluster(NODES, transport="ws", slots=1)
    return LocalCluster(NODES, processes=kind == "processes", slots=1)
