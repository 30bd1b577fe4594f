"""Reads and sets how many threads the numerical libraries of this process use.

A library reads an environment variable when it is loaded, so the name of that variable stands for it here.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Iterable, Mapping
from functools import lru_cache
from typing import Any

from mpreg_lab.system.machine import physical_cores, usable_processors
from mpreg_lab.values.inspection.libraries import imported

OPENMP = "OMP_NUM_THREADS"
NUMBA = "NUMBA_NUM_THREADS"
JOBLIB = "LOKY_MAX_CPU_COUNT"
POLARS = "POLARS_MAX_THREADS"
_BLAS = {"openblas": "OPENBLAS_NUM_THREADS", "mkl": "MKL_NUM_THREADS", "blis": "BLIS_NUM_THREADS"}
_BY_API = {"openmp": OPENMP, "flexiblas": OPENMP, **_BLAS}
"""The variables by threadpoolctl's names of the libraries."""
VARIABLES = (OPENMP, *_BLAS.values(), NUMBA, JOBLIB, POLARS)


def limits_in(environment: Mapping[str, str]) -> dict[str, int]:
    """Return the limits that the user has set with environment variables."""
    limits = {name: count_in(environment[name]) or 1 for name in VARIABLES if name in environment}
    if OPENMP in limits:  # BLAS follows it, unless it has its own.
        return dict.fromkeys(_BLAS.values(), limits[OPENMP]) | limits
    return limits


def count_in(text: str) -> int | None:
    """Return the number in a variable. None for any other text, such as OpenMP's `4,2`."""
    return int(text) or None if text.isascii() and text.isdecimal() else None


def limits_here() -> tuple[tuple[str, int], ...]:
    """Return how many threads libraries have in this program, as far as it may be fewer than the processors."""
    found = list(limits_in(os.environ).items())
    # By default, scikit-learn and PyTorch leave out hyper-threads, on which OpenMP waits for its slowest thread.
    if (cores := physical_cores()) is not None:
        found.append((OPENMP, cores))
    found += _threads_of_libraries()
    if (numba := imported("numba")) is not None and _has_started(numba):
        found.append((NUMBA, numba.get_num_threads()))
    return tuple(_lowest(found).items())


def _threads_of_libraries() -> list[tuple[str, int]]:
    """Return the numbers that `threadpool_limits` and `torch.set_num_threads` can have set for this thread."""
    found = []
    if imported("threadpoolctl") is not None:  # Otherwise, it has set no limit.
        found += [(name, pool.get_num_threads()) for name, pool in _pools(len(sys.modules))]
    if (torch := imported("torch")) is not None:
        # It sets both. If a step imports PyTorch, the variable of MKL takes precedence.
        found += [(name, torch.get_num_threads()) for name in (OPENMP, _BLAS["mkl"])]
    return found


def _lowest(counts: Iterable[tuple[str, int | None]]) -> dict[str, int]:
    limits: dict[str, int] = {}
    for name, count in counts:
        if count is not None and count > 0:
            limits[name] = min(count, limits.get(name, count))
    return limits


class CallerLimits:
    """The limits of `threadpool_limits` and PyTorch with which work was last submitted. Node processes follow them.

    A share has them too, but most steps have none. They are only read if such steps can have several threads.

    Attributes:
        latest: The threads by the variables of the libraries, as far as these have fewer than by default.
    """

    def __init__(self) -> None:
        self.latest: tuple[tuple[str, int], ...] = ()
        self._default = 0

    def watch(self) -> None:
        """Read the limits from now on."""
        processors = usable_processors()
        self._default = min(processors, physical_cores() or processors)  # MKL leaves out hyper-threads.

    def note(self) -> None:
        """Read the limits of the thread that submits work. OpenMP has one for each thread."""
        if not self._default or not (counts := _threads_of_libraries()):
            return
        of_variables = limits_in(os.environ)
        self.latest = tuple(
            (name, count)
            for name, count in _lowest(counts).items()
            if count < min(self._default, of_variables.get(name, self._default))
        )


caller_limits = CallerLimits()


def use_threads(of_thread: Mapping[str, int], of_process: Mapping[str, int]) -> None:
    """Set the threads of the libraries that are loaded. OpenMP and numba have a number for each calling thread."""
    for name, pool in _pools(len(sys.modules)):
        count = of_thread.get(name) if name == OPENMP else of_process.get(name)
        if count is not None and count != pool.get_num_threads():
            _release(pool)
            pool.set_num_threads(count)
            _release(pool)
    if (torch := imported("torch")) is not None and OPENMP in of_thread:
        torch.get_num_threads()  # The first use on a thread would otherwise set the number of another thread.
        torch.set_num_threads(of_thread[OPENMP])
    # The call would start the pool, after which a fork crashes and the user cannot choose the threading layer.
    if (numba := imported("numba")) is not None and NUMBA in of_thread and _has_started(numba):
        numba.set_num_threads(min(of_thread[NUMBA], numba.config.NUMBA_NUM_THREADS))


def limit_new_pool(numba: Any, ask: Callable[[], int | None]) -> None:
    """Limit the thread on which numba compiles or loads its first parallel function, which starts the pool."""
    events: Any = getattr(getattr(numba, "core", None), "event", None)
    if events is None:  # It is a module of the user with that name.
        return

    class Listener(events.Listener):  # type: ignore[misc]
        is_done = False

        def on_start(self, _event: object) -> None:
            """Wait for the end."""

        def on_end(self, _event: object) -> None:
            if self.is_done or not _has_started(numba):
                return
            self.is_done = True
            count = ask()
            size = numba.config.NUMBA_NUM_THREADS
            if count is not None and numba.get_num_threads() == size:  # Otherwise, the user has set a number.
                numba.set_num_threads(min(count, size))

    events.register("numba:compiler_lock", Listener())


def _has_started(numba: Any) -> bool:
    try:
        numba.threading_layer()
    except ValueError, AttributeError:
        return False
    return True


def _release(pool: Any) -> None:
    """Threadpoolctl 3.8 ignores all threads but the first one that has set a limit for OpenBLAS."""
    if hasattr(pool, "clear_controlling_thread"):
        pool.clear_controlling_thread(force=True)


@lru_cache(1)
def _pools(_modules: int) -> list[tuple[str, Any]]:
    """Return the loaded libraries with their variables. That takes milliseconds, so it is only done after imports."""
    try:
        import threadpoolctl
    except ModuleNotFoundError:  # A browser has none, and a Dask worker need not have it.
        return []
    pools = threadpoolctl.ThreadpoolController().lib_controllers
    return [(_BY_API[pool.internal_api], pool) for pool in pools if pool.internal_api in _BY_API]
