"""`parallel_map` and `apply`: parallel work in one line, on a cluster that starts when it is needed."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable
from contextlib import ExitStack
from typing import TYPE_CHECKING, Any

from mpreg_lab import runtime
from mpreg_lab.client.blocking import hide_internal_frames
from mpreg_lab.engine import unfinished_imports
from mpreg_lab.engine.program import program
from mpreg_lab.step_context import is_in_step
from mpreg_lab.system import IN_BROWSER, after_fork

from .node_start import early_template

if TYPE_CHECKING:
    from mpreg_lab.client.options import CallOptions

    from .local import Launched, LocalCluster

_kept: list[LocalCluster] = []
"""The cluster that was started here. It would stop if nothing referred to it."""
_starting = runtime.Lock()


@hide_internal_frames
def parallel_map(
    function: Callable[..., Any] | str,
    items: Iterable[Any],
    /,
    *more_items: Iterable[Any],
    chunksize: int | None = None,
    return_exceptions: bool = False,
    **options: Any,
) -> list[Any]:
    """Return `list(map(function, items))`, computed in parallel.

    It uses the newest running cluster. If there is none, it starts one with a process per processor, and keeps it.

    Args:
        function: Any callable, or the name of a registered function.
        more_items: Further arguments of the function, as for `map`.
        chunksize: See Client.map.
        return_exceptions: Whether the exception of a failed call takes the place of its result.
        options: The options of each call, such as `retries`, `timeout` or `cache`. See Client.options.

    Raises:
        Exception: The exception of the first item that has failed. The other calls are cancelled.
    """
    if not callable(function) and not isinstance(function, str):
        raise TypeError(f"parallel_map(function, items) needs the function first, not {type(function).__name__}")
    sizes = {} if chunksize is None else {"chunksize": chunksize}
    with ExitStack() as afterwards:
        executor = _cluster(afterwards).options(**options)
        return executor._all(function, (items, *more_items), return_exceptions=return_exceptions, **sizes)


@hide_internal_frames
def apply(data: Any, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    """Return `data.apply(function, ...)` of a Series, a DataFrame or a groupby of pandas, computed in parallel.

    It uses the same cluster as `parallel_map`. See `LocalCluster.apply`.
    """
    with ExitStack() as afterwards:
        return _cluster(afterwards).apply(data, function, *args, **kwargs)


def options(**options: Any) -> CallOptions:
    """Return an executor whose calls have options: `options(retries=2).apply(table, function, axis=1)`.

    It uses the same cluster as `parallel_map`. See `Client.options`.
    """
    return _cluster(ExitStack()).options(**options)


def _cluster(afterwards: ExitStack) -> Launched:
    """Return the cluster for a loop. `afterwards` ends with the loop."""
    if program.is_here:
        unfinished_imports.note()  # Also for the file of a job, which is executed without an import.
    else:
        unfinished_imports.warn_of_repetition()
    has_processors = not IN_BROWSER and not is_in_step() and program.is_here  # On a node, they are in use already.
    with _starting, ExitStack() as starting:
        if has_processors and "mpreg_lab.cluster.base_cluster" not in sys.modules:
            # No cluster can be running. The nodes import the package while this process does.
            starting.enter_context(early_template())
        from .local import AUTOMATIC, LocalCluster, running_clusters

        for cluster in reversed(running_clusters()):
            if not cluster._is_inherited:
                return cluster
        if has_processors:
            _kept[:] = [LocalCluster(-1, name=AUTOMATIC, processes=True)]
        else:
            _kept[:] = [LocalCluster(1, name=AUTOMATIC)]
        if runtime.is_exiting():  # Nothing else would stop it, and save its runs.
            afterwards.callback(_kept[0].stop)
        return _kept[0]


def _renew_lock() -> None:
    global _starting  # the thread that holds it may not exist in a fork
    _starting = runtime.Lock()


after_fork(_renew_lock)
