"""Time a loop that only waits, on 64 threads. Each tool has a new process, so that its memory can be measured."""

from __future__ import annotations

import subprocess
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any

THREADS = 64
WAIT_S = 0.05
TOOLS = ("ThreadPoolExecutor", "joblib", "mpreg_lab")


def table(count: int) -> str:
    """Measure each tool, and return the figures as Markdown."""
    lines = [
        f"| {count:,} waits of {WAIT_S * 1000:g} ms on {THREADS} threads | seconds | peak memory in MB |",
        "| --- | ---: | ---: |",
    ]
    for tool in TOOLS:
        figures = subprocess.check_output([sys.executable, __file__, tool, str(count)], text=True)
        lines.append(f"| {tool} | {figures.strip()} |")
    return "\n".join(lines)


def wait(item: int) -> int:
    """Stand for a request."""
    time.sleep(WAIT_S)
    return item


def _loop_of(tool: str) -> Callable[..., Any]:
    if tool == "mpreg_lab":
        from mpreg_lab import parallel_map

        return partial(parallel_map, threads=True, n_jobs=THREADS)
    if tool == "joblib":
        from joblib import Parallel, delayed

        return lambda function, items: Parallel(THREADS, prefer="threads")(map(delayed(function), items))
    return ThreadPoolExecutor(THREADS).map


def _measure(tool: str, count: int) -> None:
    loop = _loop_of(tool)
    list(loop(wait, [0]))  # It imports the rest of the tool.
    began_s = time.perf_counter()
    results = list(loop(wait, range(count)))
    seconds = time.perf_counter() - began_s
    if results != list(range(count)):
        raise SystemExit(f"wrong results with {tool}")
    # `ru_maxrss` would include the memory of the parent.
    peak_kib = int(Path("/proc/self/status").read_text().partition("VmHWM:")[2].split()[0])
    print(f"{seconds:.2f} | {peak_kib * 1024 / 1e6:.0f}")


if __name__ == "__main__":
    _measure(sys.argv[1], int(sys.argv[2]))
