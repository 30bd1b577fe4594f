"""Libraries that accept an executor of `concurrent.futures` run their work on a cluster."""

from __future__ import annotations

import io
from collections.abc import Iterator
from concurrent.futures import as_completed
from typing import Any

import pytest
from dask.base import compute
from dask.delayed import delayed
from pipefunc import Pipeline, pipefunc
from tqdm import tqdm

from mpreg_lab import LocalCluster, current_step
from tests.cluster.launching import launched


@pytest.fixture(scope="module", params=[pytest.param("memory", marks=pytest.mark.weekly), "processes"])
def cluster(request: pytest.FixtureRequest) -> Iterator[LocalCluster]:
    with launched({"a": [], "b": []}, request.param) as cluster:
        yield cluster


def square(x: int) -> int:
    current_step()  # raises an error outside of a node
    return x * x


def total(squares: Any) -> int:
    current_step()
    return int(sum(squares))


def test_pipefunc_runs_a_pipeline(cluster: LocalCluster):
    squares = pipefunc("squares", mapspec="x[i] -> squares[i]")(square)
    pipeline = Pipeline([squares, pipefunc("total")(total)])

    results = pipeline.map({"x": [1, 2, 3]}, executor=cluster, chunksizes=1, show_progress=False)

    assert results["total"].output == 14


@pytest.mark.dask
def test_dask_computes_a_graph(cluster: LocalCluster):
    squares = [delayed(square)(i) for i in range(10)]

    assert compute(delayed(total)(squares), squares[3], scheduler=cluster) == (285, 9)


@pytest.mark.slow
def test_tqdm_shows_the_progress_of_futures(cluster: LocalCluster):
    bar = io.StringIO()
    futures = [cluster.submit(square, i) for i in range(10)]

    assert sum(future.result() for future in tqdm(as_completed(futures), total=10, file=bar)) == 285
    assert "10/10" in bar.getvalue()
