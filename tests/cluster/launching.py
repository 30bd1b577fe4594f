"""Start clusters in every way that is supported. Most guarantees are tested with each of them."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

import pytest

from mpreg_lab import DaskCluster, LocalCluster

__all__ = ["ON_DASK", "ON_WEBSOCKETS", "WAYS", "WAYS_TO_START_OFTEN", "launched"]

ON_WEBSOCKETS = pytest.param("ws", marks=pytest.mark.weekly)
"""Nodes in processes use websockets too, so each commit tests those."""
WAYS = ["memory", ON_WEBSOCKETS, "processes"]
WAYS_TO_START_OFTEN = ["memory", ON_WEBSOCKETS, pytest.param("processes", marks=pytest.mark.slow)]
"""For tests that start a cluster each: three processes need a second of processor time."""
ON_DASK = pytest.param("dask-processes", marks=[pytest.mark.dask, pytest.mark.weekly])
"""Add it to the ways of a fixture that the tests of a module share. Each worker needs a second of processor time."""


def launched(nodes: Mapping[str, Sequence[str]], way: str) -> LocalCluster | DaskCluster:
    """Start a cluster whose nodes exchange objects by reference, use websockets, or run in separate processes."""
    if way.startswith("dask"):
        return DaskCluster(nodes, processes=way == "dask-processes", slots=None if way == "dask" else 2)
    if way == "processes":
        return LocalCluster(nodes, processes=True)
    return LocalCluster(nodes, transport="ws" if way == "ws" else "memory")
