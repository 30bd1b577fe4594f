"""How the Python of a node process starts: its code, its environment, and the template from which nodes are forked.

This module must import little. `parallel_map` uses it to start the template before it imports the rest of the package,
so that both processes import at the same time.
"""

from __future__ import annotations

import json
import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import NamedTuple

from mpreg_lab import runtime
from mpreg_lab.system.forks import Template
from mpreg_lab.system.machine import usable_processors

_READ_PATH = (
    # The working directory comes first, and may have a file that is named like a standard module.
    "import sys; sys.path[:] = filter(None, sys.path); import json; "
    # Unbuffered, because other code reads the following lines.
    "sys.path[:] = json.loads(open(0, 'rb', buffering=0, closefd=False).readline())"
)
BOOT = f"{_READ_PATH}; from mpreg_lab.cluster.node_process import main; main()"
"""The code that starts the process. It first reads the import path."""
_BOOT_SEVERAL = f"{_READ_PATH}; from mpreg_lab.cluster.node_process import fork; fork(); {BOOT}"
"""The code for a template."""

MATPLOTLIB_BACKEND = {"MPLBACKEND": "module://mpreg_lab.engine.pyplot"}
"""The environment variable for node processes. Otherwise, `plt.show()` would use the backend of the notebook there."""
_THREAD_LIMITS = (
    "OMP_NUM_THREADS",
    "OPENBLAS_NUM_THREADS",
    "MKL_NUM_THREADS",
    "BLIS_NUM_THREADS",
    "NUMEXPR_NUM_THREADS",
    "VECLIB_MAXIMUM_THREADS",
)
_PROCESSOR_LIMITS = ("LOKY_MAX_CPU_COUNT", "POLARS_MAX_THREADS")
"""Variables for all functions of a node together. joblib counts processors for `n_jobs=-1`, as in scikit-learn."""


class Start(NamedTuple):
    """What a template is started with."""

    nodes: int
    environment: dict[str, str]
    import_path: tuple[str, ...]


_early: list[tuple[Start, Template]] = []
"""The template of `early_template`, until a launcher takes it."""


@contextmanager
def early_template() -> Iterator[None]:
    """Start the template for a cluster with a node per processor, which is launched in this context."""
    nodes = usable_processors()
    if nodes > 1:
        start = Start(nodes, environment(1, 1, choose_hash_seed()), import_path(working_directory()))
        _early.append((start, _new_template(start)))
    try:
        yield
    finally:
        with suppress(IndexError):  # A launcher has taken it.
            _, unused = _early.pop()
            unused.close()


def template_for(start: Start) -> Template:
    """Return the template that was started early if it fits, and otherwise a new one."""
    with suppress(IndexError):
        started, template = _early.pop()
        if started == start:
            return template
        template.close()
    return _new_template(start)


def _new_template(start: Start) -> Template:
    path_line = json.dumps(start.import_path).encode() + b"\n"
    return Template(start.nodes, ("-c", _BOOT_SEVERAL, "mpreg node"), start.environment, path_line)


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
