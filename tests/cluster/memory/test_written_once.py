"""A node writes a large result once, and other processes map it from there."""

from __future__ import annotations

import gc
import os
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
import pytest

from mpreg_lab import LocalCluster, Ref, Step, Workflow
from mpreg_lab.client.runs.run_results import is_modified

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="other systems cannot open the files of a process")

MB = 1_000_000


@dataclass
class Scan:
    pixels: np.ndarray


def block(number: int, size_bytes: int = 8 * MB) -> np.ndarray:
    return np.full(size_bytes // 8, float(number))


def table(number: int, size_bytes: int = 8 * MB) -> pd.DataFrame:
    return pd.DataFrame({"x": block(number, size_bytes)})


def scan(number: int) -> Scan:
    return Scan(block(number))


def numbers_in(value: Any) -> np.ndarray:
    return value.pixels if isinstance(value, Scan) else np.asarray(value).ravel()


def mean(value: Any) -> float:
    return float(numbers_in(value).mean())


def written_bytes() -> int:
    return int(Path("/proc/self/io").read_text().partition("wchar:")[2].split()[0])


def mapping_of(values: np.ndarray) -> tuple[str, int]:
    """The file that contains an array, and how many kB of its mapping this process has read."""
    lines = Path("/proc/self/smaps").read_text().splitlines()
    for number, line in enumerate(lines):
        begin, is_range, end = line.split()[0].partition("-")
        if is_range and int(begin, 16) <= values.ctypes.data < int(end, 16):
            resident = next(each for each in lines[number:] if each.startswith("Rss:"))
            return " ".join(line.split()[5:]), int(resident.split()[1])
    raise AssertionError("the array is not mapped")


def is_on_disk(values: np.ndarray) -> bool:
    file = mapping_of(values)[0]
    return file.endswith("(deleted)") and not file.startswith("/memfd:")


def launch() -> LocalCluster:
    cluster = LocalCluster({"a": [], "b": []}, slots=1, processes=True)
    for function in (block, table, scan, mean, written_bytes):
        cluster.register(function)
    return cluster


@pytest.fixture(scope="module")
def cluster() -> Iterator[LocalCluster]:
    with launch() as cluster:
        yield cluster


def written_by_nodes(cluster: LocalCluster) -> int:
    run = cluster.run(Workflow([Step(node, "written_bytes", node=node) for node in "ab"]))
    return run["a"] + run["b"]


def stages(function: str, count: int) -> Workflow:
    first = [Step(f"made {n}", function, (n,), node="a") for n in range(count)]
    return Workflow([*first, *[Step(f"mean {n}", "mean", (Ref(f"made {n}"),), node="a") for n in range(count)]])


@pytest.mark.parametrize("function", ["block", "table", "scan"])
@pytest.mark.weekly
def test_results_that_the_caller_takes_are_written_once_and_not_read(cluster, function):
    before_bytes = written_by_nodes(cluster)

    run = cluster.run(stages(function, 20))
    arrays = [numbers_in(run[f"made {n}"]) for n in range(20)]

    assert written_by_nodes(cluster) - before_bytes < 20 * 8 * MB + MB
    assert [mapping_of(array)[1] for array in arrays] == [0] * 20
    assert [(array.min(), array.max()) for array in arrays] == [(n, n) for n in range(20)]


def test_a_table_that_both_nodes_and_the_caller_use_is_written_once(cluster):
    users = [Step(f"mean {n}", "mean", (Ref("table"),), node=node) for n, node in enumerate("abab")]
    before_bytes = written_by_nodes(cluster)

    run = cluster.run(Workflow([Step("table", "table", (3, 136 * MB), node="a"), *users]))

    assert [mean(run["table"]), *run.results.values()] == [3] * 5
    assert written_by_nodes(cluster) - before_bytes < 137 * MB


def test_a_change_of_a_mapped_result_is_noticed_and_does_not_reach_its_node(cluster):
    run = cluster.run(Workflow([Step("block", "block", (3, 40 * MB)), Step("mean", "mean", (Ref("block"),))]))
    values = run["block"]
    assert is_on_disk(values)
    assert not is_modified(values, run.taken["block"])

    values[-1] = 1e9

    assert is_modified(values, run.taken["block"])
    assert cluster.run(Workflow([Step("mean", "mean", (run.ref("block"),))]))["mean"] == 3


@pytest.mark.weekly
def test_only_kept_results_of_a_node_with_many_move_to_disk_to_be_sent():
    def sent(size_bytes: int) -> np.ndarray:
        runs.append(cluster.run(Workflow([Step("block", "block", (1, size_bytes), node="a")])))
        return runs[-1]["block"]

    runs = []

    with launch() as cluster:
        assert not is_on_disk(sent(30 * MB))
        assert is_on_disk(sent(4 * MB))
        assert not is_on_disk(sent(MB - 8000))
        assert not is_on_disk(cluster.submit(block, 1, 40 * MB).result())


@pytest.mark.weekly
def test_mapped_results_outlive_their_cluster_and_release_their_files():
    gc.collect()
    with launch() as cluster:
        run = cluster.run(stages("block", 20))
        arrays = [run[f"made {n}"] for n in range(20)]
    files = {mapping_of(array)[0] for array in arrays}
    assert all(map(is_on_disk, arrays))
    del run, cluster
    gc.collect()

    for array in arrays:
        array[::1000] += 0.5

    assert [(array.min(), array.max()) for array in arrays] == [(n, n + 0.5) for n in range(20)]
    del arrays, array
    gc.collect()
    assert files.isdisjoint(map(os.path.realpath, Path("/proc/self/fd").iterdir()))
