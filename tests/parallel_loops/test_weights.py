"""The estimate of what variables cost, and of the memory that is free for their copies."""

import numpy as np
import polars as pl
import psutil
import pytest

from mpreg_lab.parallel_loops.runtime.planning.weights import Weight
from mpreg_lab.system.machine import free_memory_bytes
from mpreg_lab.values import shared_memory


def test_many_arrays_count_together_and_one_that_all_records_share_counts_once():
    shared = np.zeros(1000)

    own = Weight({"records": [{"data": np.zeros(1000)} for _ in range(1000)]})
    once = Weight({"records": [{"data": shared} for _ in range(1000)]})

    assert own.shared_bytes + own.copied_bytes == pytest.approx(8e6, rel=0.1)
    assert once.shared_bytes + once.copied_bytes == pytest.approx(8e3, rel=0.1)


def test_only_arrays_that_nodes_map_count_as_shared(monkeypatch):
    variables = {"mapped": np.zeros(1_000_000), "pickled": pl.Series(np.zeros(500_000))}

    monkeypatch.setattr(shared_memory, "available", lambda: True)
    weight = Weight(variables)
    monkeypatch.setattr(shared_memory, "available", lambda: False)
    without_memory = Weight(variables)

    assert (weight.shared_bytes, weight.copied_bytes) == (8e6, 4e6)
    assert (without_memory.shared_bytes, without_memory.copied_bytes) == (0, 12e6)


def test_the_variables_of_functions_count_and_the_search_ends_at_its_limit():
    names = {"__name__": "__main__", "records": [[n] for n in range(100_000)], "small": [1]}
    exec("def f(): return records, small", names)

    weight = Weight({"f": names["f"]})

    assert (weight.heaviest, weight.is_complete) == ("records", True)
    assert not Weight({"f": names["f"]}, weight.pass_s / 2).is_complete


def test_a_mapped_file_weighs_nothing(tmp_path):
    assert Weight({"film": np.memmap(tmp_path / "film", "u1", "w+", shape=10**6)}).shared_bytes == 0


@pytest.mark.parametrize(
    ("files", "free_bytes"),
    [
        ({"memory.max": "max"}, 10_240),
        ({"memory.max": "5000", "memory.stat": "anon 1000\nfile 3000\nshmem 500"}, 3500),
        ({"memory/memory.limit_in_bytes": "5000", "memory/memory.stat": "total_cache 3000\ntotal_rss 1000"}, 4000),
    ],
)
def test_the_free_memory_is_that_of_the_machine_or_of_the_container(tmp_path, monkeypatch, files, free_bytes):
    files = {f"sys/fs/cgroup/{name}": text for name, text in files.items()}
    memory = psutil.virtual_memory()._replace(available=10_240)
    monkeypatch.setattr(psutil, "virtual_memory", lambda: memory)
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)

    assert free_memory_bytes(tmp_path) == free_bytes
