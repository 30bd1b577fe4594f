"""Measures what it costs to compare a large variable of a function before each call: `python benchmarks/variables.py`.

1,000 calls of a function that reads one item of a global array of 100 MB run on two node processes. The floor is the
time that NumPy takes to read the array once for each call.
"""

from __future__ import annotations

import time
from collections.abc import Callable

import numpy as np

from mpreg_lab import LocalCluster

CALLS = 1000
TABLE = np.arange(12_500_000)


def item(index: int) -> int:
    return int(TABLE[index])


def timed(title: str, work: Callable[[], object]) -> None:
    begun_s = time.perf_counter()
    work()
    print(f"{title:<10}{(time.perf_counter() - begun_s) / CALLS * 1000:8.2f} ms per call")


if __name__ == "__main__":
    with LocalCluster(2, processes=True) as cluster:
        cluster.submit(item, 0).result()
        timed("submit", lambda: [call.result() for call in [cluster.submit(item, i) for i in range(CALLS)]])
        timed("map", lambda: list(cluster.map(item, range(CALLS))))
    timed("floor", lambda: [TABLE.max() for _ in range(CALLS)])
