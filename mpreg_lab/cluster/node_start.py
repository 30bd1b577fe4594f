"""How the Python of a node process starts: its code, its environment, and the template from which nodes are forked.

This module must import little. `parallel_map` uses it to start the template before it imports the rest of the package,
so that both processes import at the same time.
"""

from __future__ import annotations

import asyncio
import json
import math
import os
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Any, NamedTuple

from mpreg_lab import runtime
from mpreg_lab.errors import ClusterError, ClusterSpecError
from mpreg_lab.system.forks import Template
from mpreg_lab.system.machine import allow_open_files, usable_processors

from .preloading import safe_to_fork

_READ_PATH = (
    # The working directory comes first, and may have a file that is named like a standard module.
    "import sys; sys.path[:] = filter(None, sys.path); import json; "
    # Unbuffered, because other code reads the following lines.
    "sys.path[:] = json.loads(open(0, 'rb', buffering=0, closefd=False).readline())"
)
BOOT = f"{_READ_PATH}; from mpreg_lab.cluster.node_process import main; main()"
"""The code that starts the process. It first reads the import path."""
_BOOT_SEVERAL = (
    f"{_READ_PATH}; import gc; gc.disable(); "
    "from mpreg_lab.cluster.node_process import fork; from mpreg_lab.cluster.preloading import preload, reseed; "
    f"preload(); fork(); reseed(); gc.enable(); {BOOT}"
)
"""The code for a template. Its imports leave little garbage, and looking for it would take a fifth of their time."""

MATPLOTLIB_BACKEND = {"MPLBACKEND": "module://mpreg_lab.engine.pyplot"}
"""The environment variable for node processes. Otherwise, `plt.show()` would use the backend of the notebook there."""
_THREAD_LIMITS = (
    "OMP_NUM_THREADS",
    "OPENBLAS_NUM_THREADS",
    "MKL_NUM_THREADS",
    "BLIS_NUM_THREADS",
    "NUMBA_NUM_THREADS",
    "NUMEXPR_NUM_THREADS",
    "VECLIB_MAXIMUM_THREADS",
)
_PROCESSOR_LIMITS = ("LOKY_MAX_CPU_COUNT", "POLARS_MAX_THREADS")
"""Variables for all functions of a node together. joblib counts processors for `n_jobs=-1`, as in scikit-learn."""
_START_S = 60.0
"""How long a process may take to start. Each one that starts with it adds a second."""
_UNUSED_S = 60.0
"""How long a template waits for the next loop, if its own has ended before it was ready."""
_LOOK_S = 0.5
_FILES_PER_NODE = 9
"""The pipes, connections and journal that this process has open for a node."""


class Start(NamedTuple):
    """What a template is started with."""

    nodes: int
    environment: dict[str, str]
    import_path: tuple[str, ...]


_early: list[tuple[Start, Template]] = []
"""The template of `early_template`, until a launcher takes it."""
_lock = runtime.Lock()


@contextmanager
def early_template() -> Iterator[None]:
    """Start the template for a cluster with a node per processor, which is launched in this context."""
    template = _start_early(())
    try:
        yield
    finally:
        if template is not None:
            discard_template(template)


def start_template(modules: Sequence[str]) -> None:
    """The same for a cluster that may be launched soon. The template also imports these modules, if that is safe."""
    template = _start_early(modules)
    if template is None:
        return

    def expire() -> None:
        until_s = runtime.monotonic() + _UNUSED_S
        while _early and runtime.monotonic() < until_s:
            runtime.sleep(_LOOK_S)
        discard_template(template)

    runtime.Thread(target=expire, name="mpreg-unused-template", daemon=True).start()


def _start_early(modules: Sequence[str]) -> Template | None:
    nodes = usable_processors()
    with _lock:
        if nodes == 1 or _early:
            return None
        start = Start(nodes, environment(1, 1, choose_hash_seed()), import_path(working_directory()))
        # With a higher limit, these libraries start threads when they are imported.
        has_threads = any(start.environment[name] != "1" for name in _THREAD_LIMITS)
        template = _new_template(start, [] if has_threads else safe_to_fork(modules))
        _early.append((start, template))
    return template


def discard_template(template: Template | None = None) -> None:
    """End a template that was started early, unless a launcher has taken it. None: any."""
    with _lock:
        if _early and template in (None, _early[0][1]):
            _early.pop()[1].close()


def is_template_importing() -> bool:
    """Whether a cluster would have to wait for the template of `early_template`."""
    with _lock:
        return any(template.is_importing() for _, template in _early)


def template_for(start: Start) -> Template:
    """Return the template that was started early if it fits, and otherwise a new one."""
    with _lock, suppress(IndexError):
        started, template = _early.pop()
        if started == start:
            return template
        template.close()
    return _new_template(start)


def _new_template(start: Start, modules: Sequence[str] = ()) -> Template:
    allow_open_files(start.nodes * _FILES_PER_NODE)
    path_line = json.dumps(start.import_path).encode() + b"\n"
    modules_line = " ".join(modules).encode() + b"\n"
    return Template(start.nodes, ("-c", _BOOT_SEVERAL, "mpreg node"), start.environment, path_line + modules_line)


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
    limits = dict.fromkeys(_THREAD_LIMITS, threads)
    limits |= dict.fromkeys(_PROCESSOR_LIMITS, threads * slots)
    variables = {name: str(limit) for name, limit in limits.items()} | os.environ | MATPLOTLIB_BACKEND
    variables.pop("MPREG_TOKEN", None)
    return variables | {"PYTHONHASHSEED": hash_seed}


def choose_hash_seed() -> str:
    """Return the hash seed for all nodes of a cluster. Python cannot tell the seed that it has chosen itself."""
    given = os.environ.get("PYTHONHASHSEED", "")
    if given not in ("", "random"):
        return given
    for start, _ in tuple(_early):
        return start.environment["PYTHONHASHSEED"]
    return str(int(runtime.token_hex(4), 16) or 1)


def working_directory() -> str:
    """Return the working directory for nodes."""
    try:
        return os.getcwd()  # noqa: PTH109  # `Path.cwd` takes five times as long
    except FileNotFoundError:
        return "/"  # It was deleted.


def import_path(directory: str) -> tuple[str, ...]:
    """Return the import path for nodes, in which the working directory has its name."""
    return tuple([entry or directory for entry in sys.path])
