"""The benchmark of large data, with small data: the results of all loads, a measurement, and the table."""

from __future__ import annotations

import re

import pytest

from benchmarks.memory.engines import Engine, on_cluster
from benchmarks.memory.loads import LOADS, Size
from benchmarks.memory.measuring import Figures, LoadError, measure
from benchmarks.memory.page import table
from mpreg_lab import LocalCluster

SMALL = Size(array=400, table=400, divisor=5000)


def test_every_load_gives_the_result_of_the_loop():
    with LocalCluster(2) as cluster:
        engines = {form: make() for form, make in on_cluster(lambda: cluster).items()}
        for name, load in LOADS.items():
            assert load.run(engines[load.form], SMALL) == pytest.approx(load.run(Engine(), SMALL)), name


@pytest.mark.weekly
def test_a_measurement_finds_the_memory_of_the_workers_and_reports_a_failure():
    size = SMALL._replace(table=50_000_000 // 8)

    figures = measure("mpreg_lab", "shared-array/workflow", size)

    assert figures.value == pytest.approx(LOADS["shared-array/workflow"].run(Engine(), size))
    assert figures.added_mb > 45
    with pytest.raises(LoadError, match="negative dimensions"):
        measure("loop", "shared-array/workflow", SMALL._replace(table=-1))


def test_the_table_has_memory_and_time_and_names_what_has_failed():
    results = {
        "many-20k/futures": {"mpreg_lab": Figures(1, 90, 100, 0.5), "Dask": Figures(1, 100, 400, 4)},
        "items/map": {"mpreg_lab": Figures(1, 90, 170, 6), "Dask": "takes too long"},
    }

    text = re.sub(" +", " ", table(results))

    assert "| 20,000 calls | futures | | 100 (0.5) | 400 (4.0) |" in text
    assert "- items/map, Dask: takes too long" in text
