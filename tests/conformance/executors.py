"""Clusters with the names and constructors of the standard executors, for the tests of CPython."""

from __future__ import annotations

from mpreg_lab import LocalCluster


class ThreadPoolExecutor(LocalCluster):
    def __init__(self, max_workers: int = 5) -> None:
        super().__init__(1, slots=max_workers, store="")


class ProcessPoolExecutor(LocalCluster):
    def __init__(self, max_workers: int = 5, mp_context: object = None) -> None:
        super().__init__(1, slots=max_workers, processes=True, store="")
