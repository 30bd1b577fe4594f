"""`parallel_map` and `apply`: parallel work in one line, on a cluster that starts when it is needed."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable
from contextlib import ExitStack, suppress
from typing import TYPE_CHECKING, Any

from mpreg_lab import runtime
from mpreg_lab.client.blocking import hide_internal_frames
from mpreg_lab.client.options import CallOptions
from mpreg_lab.engine.program import program
from mpreg_lab.errors import NoClusterError
from mpreg_lab.step_context import is_in_step
from mpreg_lab.system import IN_BROWSER

from .node_start import early_template

if TYPE_CHECKING:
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
    executor = _cluster().options(**options)
    return list(executor.map(function, items, *more_items, return_exceptions=return_exceptions, **sizes))


@hide_internal_frames
def apply(data: Any, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    """Return `data.apply(function, ...)` of a Series, a DataFrame or a groupby of pandas, computed in parallel.

    It uses the same cluster as `parallel_map`. See `LocalCluster.apply`.
    """
    return _cluster().apply(data, function, *args, **kwargs)


def options(**options: Any) -> CallOptions:
    """Return an executor whose calls have options: `options(retries=2).apply(table, function, axis=1)`.

    It uses the same cluster as `parallel_map`. See `Client.options`.
    """
    return _cluster().options(**options)


def _cluster() -> Launched:
    has_processors = not IN_BROWSER and not is_in_step() and program.is_here  # On a node, they are in use already.
    with _starting, ExitStack() as starting:
        if has_processors and "mpreg_lab.cluster.base_cluster" not in sys.modules:
            # No cluster can be running. The nodes import the package while this process does.
            starting.enter_context(early_template())
        from .local import AUTOMATIC, LocalCluster, find_cluster

        with suppress(NoClusterError):
            return find_cluster()
        if has_processors:
            _kept[:] = [LocalCluster(-1, name=AUTOMATIC, processes=True)]
        else:
            _kept[:] = [LocalCluster(1, name=AUTOMATIC)]
        return _kept[0]
