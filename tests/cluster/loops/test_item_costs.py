"""The time and the memory of an item are its own."""

import importlib
import sys
import time

import pytest

from mpreg_lab import LocalCluster
from mpreg_lab.client.runs.stuck import step_at
from mpreg_lab.view.reports.state import detail


@pytest.fixture(scope="module")
def cluster():
    with LocalCluster(1, processes=True, slots=1) as cluster:
        yield cluster


def test_an_import_does_not_count_as_the_time_of_the_first_item(cluster, tmp_path, monkeypatch):
    (tmp_path / "slow_library.py").write_text("import time\ntime.sleep(0.5)\n")
    monkeypatch.syspath_prepend(tmp_path)

    def fit(name):
        began_s = time.monotonic()
        importlib.import_module(name)
        time.sleep(0.1)
        return time.monotonic() - began_s

    whole_s, _ = cluster.map(fit, ["slow_library"] * 2)

    assert 0.05 < cluster.runs[-1].record.steps["fit[0]"].ran_s < whole_s


def test_large_items_in_a_batch_report_their_memory(cluster):
    def fill(size):
        held = b"x" * size
        time.sleep(0.006)
        return len(held)

    sizes = [1000] * 30
    sizes[10] = sizes[25] = 100_000_000
    sizes[23] = 5_000_000

    assert list(cluster.map(fill, sizes, chunksize=10)) == sizes

    usage = cluster.runs[-1].record.table.usage
    large = {row for row, used in usage.items() if (used.memory_bytes or 0) > 50_000_000}
    assert large == ({10, 25} if sys.platform == "linux" else set())


def test_the_slowest_items_are_listed_with_their_values(cluster):
    items = ["short", "long " * 20 + "text", {"day": 7}]
    list(cluster.map(lambda item: None, items))
    run = cluster.runs[-1]

    shown = detail(run.record.copy(), {}, step_at=lambda row: step_at(run, row))

    assert {step["value"] for step in shown["slowest"]} == set(map(repr, items))
