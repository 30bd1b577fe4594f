"""Gives loops of joblib that run at the same time in one process their own worker processes.

joblib has one pool for each process. A loop with another `n_jobs` resizes or replaces it, and meanwhile holds the lock
that the running loop needs for its next task. A loop that fails kills the workers. So joblib's pool goes to one loop at
a time, and the others get spare pools. Their workers end after the same idle time as joblib's.
"""

from __future__ import annotations

import functools
import sys
from collections.abc import Callable
from typing import Any
from weakref import WeakSet

from mpreg_lab import runtime
from mpreg_lab.support.patches import Patch, private_patch

_CONSEQUENCE = "steps that use joblib's processes at the same time can hang"

_lock = runtime.RLock()
"""Held from the choice of a pool until its backend refers to it."""
_backends: WeakSet[Any] = WeakSet()
"""The backends that have had a loop. Each refers to its pool until the loop ends."""
_spares: dict[Any, tuple[object, ...]] = {}
"""The further pools, each with the arguments that it was started for."""


def separate_pools(module: Any) -> list[Patch]:
    """Return the patches for `joblib._parallel_backends`."""
    return [
        *private_patch(module, "LokyBackend.configure", _noting_backend, _CONSEQUENCE),
        *private_patch(module, "get_memmapping_executor", _choosing_pool, _CONSEQUENCE),
    ]


def _noting_backend(original: Callable[..., Any]) -> Callable[..., Any]:
    @functools.wraps(original)
    def configure(self: Any, *args: Any, **kwargs: Any) -> Any:
        with _lock:
            _backends.discard(self)  # It gives up the pool that it has.
            n_jobs = original(self, *args, **kwargs)
            _backends.add(self)
        return n_jobs

    return configure


def _choosing_pool(original: Callable[..., Any]) -> Callable[..., Any]:
    @functools.wraps(original)
    def get_executor(n_jobs: int, *, context_id: str | None = None, **settings: Any) -> Any:
        in_use = {backend._workers for backend in _backends} - {None}
        if sys.modules["joblib.externals.loky.reusable_executor"]._executor not in in_use:
            return original(n_jobs, context_id=context_id, **settings)
        pool = _spare_pool(n_jobs, settings, in_use)
        pool._temp_folder_manager.register_new_context(context_id)
        return pool

    return get_executor


def _spare_pool(n_jobs: int, settings: dict[str, Any], in_use: set[Any]) -> Any:
    wanted = n_jobs, settings
    idle = [pool for pool in _spares if pool not in in_use]
    for pool in idle:
        if _spares[pool] == wanted and not (pool._flags.broken or pool._flags.shutdown):
            return pool
    if idle:
        # So there are never more pools than loops that have run at once.
        del _spares[idle[0]]
        idle[0].terminate()
    pool = _new_pool(n_jobs, **settings)
    _spares[pool] = wanted
    return pool


def _new_pool(n_jobs: int, *, temp_folder: str | None = None, **settings: Any) -> Any:
    """Return a pool that passes large arrays through files, as joblib's does, but has a lock of its own."""
    module = sys.modules["joblib.executor"]
    of_workers = {
        name: settings.pop(name) for name in ("timeout", "initializer", "initargs", "env") if name in settings
    }
    files = module.TemporaryResourcesManager(temp_folder)
    for_tasks, for_results = module.get_memmapping_reducers(
        unlink_on_gc_collect=True, temp_folder_resolver=files.resolve_temp_folder_name, **settings
    )
    pool = module.MemmappingExecutor(
        runtime.RLock(), max_workers=n_jobs, job_reducers=for_tasks, result_reducers=for_results, **of_workers
    )
    pool._temp_folder_manager = files
    return pool
