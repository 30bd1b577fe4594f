"""How the Python of a node process starts: its code, its environment and its time limit.

This module must import little, because `templates` does.
"""

from __future__ import annotations

import asyncio
import math
import os
import sys
from contextlib import suppress
from typing import Any

from mpreg_lab.errors import ClusterError, ClusterSpecError
from mpreg_lab.system.directory import current_directory
from mpreg_lab.system.environment import variables
from mpreg_lab.system.interrupts import SURVIVE_START
from mpreg_lab.system.machine import allow_open_files

_READ_PATH = (
    # The working directory comes first, and may have a file that is named like a standard module.
    f"import sys; sys.path[:] = filter(None, sys.path); {SURVIVE_START}; import json; "
    # Unbuffered, because other code reads the following lines.
    "sys.path[:] = json.loads(open(0, 'rb', buffering=0, closefd=False).readline())"
)
BOOT = f"{_READ_PATH}; from mpreg_lab.cluster.node_process import main; main()"
"""The code that starts the process. It first reads the import path."""
BOOT_TEMPLATE = (
    f"{_READ_PATH}; import gc; gc.disable(); "
    f"from mpreg_lab.cluster.preloading import preload_and_fork; preload_and_fork(); gc.enable(); {BOOT}"
)
"""The code for a template. Its imports leave little garbage, and looking for it would take a fifth of their time."""

MATPLOTLIB_BACKEND = {"MPLBACKEND": "module://mpreg_lab.engine.pyplot"}
"""The environment variable for node processes. Otherwise, `plt.show()` would use the backend of the notebook there."""
THREAD_LIMITS = (
    "OMP_NUM_THREADS",
    "OPENBLAS_NUM_THREADS",
    "MKL_NUM_THREADS",
    "BLIS_NUM_THREADS",
    "NUMBA_NUM_THREADS",
    "NUMEXPR_NUM_THREADS",
    "VECLIB_MAXIMUM_THREADS",
)
PROCESSOR_LIMITS = ("LOKY_MAX_CPU_COUNT", "POLARS_MAX_THREADS")
"""Variables for all functions of a node together. joblib counts processors for `n_jobs=-1`, as in scikit-learn."""
_START_S = 60.0
"""How long a process may take to start. Each one that starts with it adds a second."""
_FILES_PER_NODE = 9
"""The pipes, connections and journal that this process has open for a node."""


def make_room_for(nodes: int) -> None:
    """Let this process open the files for more node processes. Raises ClusterError if the system does not."""
    limit = allow_open_files(nodes * _FILES_PER_NODE)
    if limit is not None:
        raise ClusterError(
            f"the limit of {limit} open files is too low: each node needs {_FILES_PER_NODE}. "
            "Use fewer nodes, or raise the hard limit (ulimit -Hn)"
        )


def start_limit_s(together: int) -> float:
    """Return how long each of some processes that start together may take."""
    text = os.environ.get("MPREG_START_TIMEOUT")
    if not text:
        return _START_S + together - 1
    with suppress(ValueError):
        if 0 < float(text) < math.inf:
            return float(text)
    raise ClusterSpecError(f"MPREG_START_TIMEOUT must be a positive number of seconds, not {text!r}")


async def starts_in_time(start: asyncio.Future[Any], limit_s: float) -> bool:
    """Wait for a start, and return whether it has ended within the limit. Cancelling this cancels the start."""
    # Second by second, so that it does not count when this process stands still, as at a breakpoint.
    periods = math.ceil(limit_s)
    try:
        for _ in range(periods):
            await asyncio.wait((start,), timeout=limit_s / periods)
            if start.done():
                return True
    except asyncio.CancelledError:
        await abandon(start)
        raise
    return False


async def abandon(start: asyncio.Future[Any]) -> None:
    """Cancel a start, and wait until it has cleaned up."""
    start.cancel()
    await asyncio.gather(start, return_exceptions=True)


def late_start(name: str, limit_s: float, output: str = "") -> ClusterError:
    """Return the error for a process that has not started in time."""
    text = (
        f"the process of node {name!r} did not start within {limit_s:g} s. It may be waiting for a debugger, a slow "
        "file system, or code that runs when Python starts. To wait longer, set the environment variable "
        "MPREG_START_TIMEOUT to a number of seconds"
    )
    if output:
        text += f". Its last output, after an interrupt:\n{output}"
    return ClusterError(text)


def environment(threads: int, slots: int, hash_seed: str) -> dict[str, str]:
    """Return the environment variables of a node that has none of its own."""
    limits = dict.fromkeys(THREAD_LIMITS, threads)
    limits |= dict.fromkeys(PROCESSOR_LIMITS, threads * slots)
    # A copy, because another thread may be changing them.
    own = {os.fsdecode(name): os.fsdecode(value) for name, value in variables().copy().items()}
    found = {name: str(limit) for name, limit in limits.items()} | own | MATPLOTLIB_BACKEND
    found.pop("MPREG_TOKEN", None)
    return found | {"PYTHONHASHSEED": hash_seed}


def working_directory() -> str:
    """Return the working directory for nodes."""
    try:
        return current_directory()
    except FileNotFoundError:
        return "/"  # It was deleted.


def import_path(directory: str) -> tuple[str, ...]:
    """Return the import path for nodes, in which the working directory has its name."""
    return tuple([str(entry or directory) for entry in sys.path])  # People also add `Path` objects.
