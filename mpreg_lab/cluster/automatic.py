"""`parallel_map` and `apply`: parallel work in one line, on a cluster that starts when it is needed."""

from __future__ import annotations

import sys
from collections.abc import Awaitable, Callable, Iterable
from contextlib import ExitStack
from typing import TYPE_CHECKING, Any, Literal, Never, TypeVar, Unpack, overload

from mpreg_lab import runtime
from mpreg_lab.client.blocking import checking_arguments, hide_internal_frames
from mpreg_lab.client.keywords import NoResult, Options, lists_options
from mpreg_lab.client.loop.settings import jobs_among, settings_in
from mpreg_lab.engine.program import program
from mpreg_lab.engine.settings import unfinished_imports
from mpreg_lab.step_context import is_in_step, release_slot
from mpreg_lab.system import IN_BROWSER, after_fork
from mpreg_lab.system.machine import usable_processors
from mpreg_lab.types import Fallback

from .node_start import early_template
from .spec import MAX_NODES

if TYPE_CHECKING:
    from mpreg_lab.client.options import CallOptions

    from .local import Launched, LocalCluster

T = TypeVar("T")
Item = TypeVar("Item")

_kept: list[LocalCluster] = []
"""The cluster that was started here. It would stop if nothing referred to it."""
_size = [0]
"""The most nodes that a loop has asked of it. It grows only beyond that, so that `scale` by the user stays."""
_starting = runtime.Lock()


# `client/keywords.py` explains the overloads.
@overload
def parallel_map(
    function: Callable[[Item], Awaitable[T]],
    items: Iterable[Item],
    /,
    *,
    chunksize: int | None = None,
    on_error: NoResult = "raise",
    return_exceptions: Literal[False] = False,
    **options: Unpack[Options],
) -> list[T]: ...
@overload
def parallel_map(
    function: Callable[[Item], T],
    items: Iterable[Item],
    /,
    *,
    chunksize: int | None = None,
    on_error: NoResult = "raise",
    return_exceptions: Literal[False] = False,
    **options: Unpack[Options],
) -> list[T]: ...
@overload
def parallel_map(
    function: Callable[..., Awaitable[T]],
    items: Iterable[Any],
    /,
    *more_items: Iterable[Any],
    chunksize: int | None = None,
    on_error: NoResult = "raise",
    return_exceptions: Literal[False] = False,
    **options: Unpack[Options],
) -> list[T]: ...
@overload
def parallel_map(
    function: Callable[..., T],
    items: Iterable[Any],
    /,
    *more_items: Iterable[Any],
    chunksize: int | None = None,
    on_error: NoResult = "raise",
    return_exceptions: Literal[False] = False,
    **options: Unpack[Options],
) -> list[T]: ...
@overload
def parallel_map(
    function: Callable[[Item], Awaitable[T]],
    items: Iterable[Item],
    /,
    *,
    chunksize: int | None = None,
    on_error: Fallback,
    return_exceptions: Literal[False] = False,
    **options: Unpack[Options],
) -> list[T | Fallback]: ...
@overload
def parallel_map(
    function: Callable[[Item], T],
    items: Iterable[Item],
    /,
    *,
    chunksize: int | None = None,
    on_error: Fallback,
    return_exceptions: Literal[False] = False,
    **options: Unpack[Options],
) -> list[T | Fallback]: ...
@overload
def parallel_map(
    function: Callable[..., Awaitable[T]],
    items: Iterable[Any],
    /,
    *more_items: Iterable[Any],
    chunksize: int | None = None,
    on_error: Fallback,
    return_exceptions: Literal[False] = False,
    **options: Unpack[Options],
) -> list[T | Fallback]: ...
@overload
def parallel_map(
    function: Callable[..., T],
    items: Iterable[Any],
    /,
    *more_items: Iterable[Any],
    chunksize: int | None = None,
    on_error: Fallback,
    return_exceptions: Literal[False] = False,
    **options: Unpack[Options],
) -> list[T | Fallback]: ...
@overload
def parallel_map(
    function: Callable[[Item], Awaitable[T]],
    items: Iterable[Item],
    /,
    *,
    chunksize: int | None = None,
    on_error: NoResult | Fallback = "raise",
    return_exceptions: bool,
    **options: Unpack[Options],
) -> list[T | Fallback | Exception]: ...
@overload
def parallel_map(
    function: Callable[[Item], T],
    items: Iterable[Item],
    /,
    *,
    chunksize: int | None = None,
    on_error: NoResult | Fallback = "raise",
    return_exceptions: bool,
    **options: Unpack[Options],
) -> list[T | Fallback | Exception]: ...
@overload
def parallel_map(
    function: Callable[..., Awaitable[T]],
    items: Iterable[Any],
    /,
    *more_items: Iterable[Any],
    chunksize: int | None = None,
    on_error: NoResult | Fallback = "raise",
    return_exceptions: bool,
    **options: Unpack[Options],
) -> list[T | Fallback | Exception]: ...
@overload
def parallel_map(
    function: Callable[..., T],
    items: Iterable[Any],
    /,
    *more_items: Iterable[Any],
    chunksize: int | None = None,
    on_error: NoResult | Fallback = "raise",
    return_exceptions: bool,
    **options: Unpack[Options],
) -> list[T | Fallback | Exception]: ...
@overload
def parallel_map(
    function: str,
    items: Iterable[Any],
    /,
    *more_items: Iterable[Any],
    chunksize: int | None = None,
    on_error: object = "raise",
    return_exceptions: bool = False,
    **options: Unpack[Options],
) -> list[Any]: ...
@lists_options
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
    The options hold for each item: `timeout` is per item here, whereas that of `Client.map` is for all items together.

    Args:
        function: Any callable, or the name of a registered function.
        items: The argument of each call.
        more_items: Further arguments of the function, as for `map`.
        chunksize: How many calls a node receives together. None: it follows from their durations.
        return_exceptions: Whether the exception of a failed call takes the place of its result.

    Raises:
        Exception: The exception of the first item that has failed. The other calls are cancelled.
    """
    with checking_arguments():
        if not callable(function) and not isinstance(function, str):
            raise TypeError(f"parallel_map(function, items) needs the function first, not {type(function).__name__}")
    sizes = {} if chunksize is None else {"chunksize": chunksize}
    with ExitStack() as afterwards:
        executor = _executor(afterwards, options)
        return executor._all(function, (items, *more_items), return_exceptions=return_exceptions, **sizes)


@hide_internal_frames
def apply(data: Any, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    """Return `data.apply(function, ...)` of a Series, a DataFrame or a groupby of pandas, computed in parallel.

    It uses the same cluster as `parallel_map`. See `LocalCluster.apply`. All keywords go to pandas and the function,
    so options come first: `options(retries=2).apply(...)`.
    """
    with ExitStack() as afterwards:
        return _cluster(afterwards).apply(data, function, *args, **kwargs)


@overload
def options(*, on_error: NoResult = "raise", **options: Unpack[Options]) -> CallOptions[Never]: ...
@overload
def options(*, on_error: Fallback, **options: Unpack[Options]) -> CallOptions[Fallback]: ...
@lists_options
@hide_internal_frames
def options(**options: Any) -> CallOptions:
    """Return an executor whose calls have options: `options(retries=2).apply(table, function, axis=1)`.

    They hold for each call of its `submit`, `map` and `apply`. It uses the same cluster as `parallel_map`.
    """
    return _executor(ExitStack(), options)


def _executor(afterwards: ExitStack, options: dict[str, Any]) -> CallOptions:
    with checking_arguments():
        n_jobs = settings_in(options).n_jobs
    cluster = _cluster(afterwards, n_jobs)
    if n_jobs is not None and n_jobs < -1 and cluster in _kept:
        # It can have fewer or more nodes than there are processors.
        options = options | {"n_jobs": jobs_among(n_jobs, usable_processors())}
    return cluster.options(**options)


def _cluster(afterwards: ExitStack, n_jobs: int | None = None) -> Launched:
    """Return the cluster for a loop. The automatic one gets a node for each job. `afterwards` ends with the loop."""
    processors = usable_processors()
    nodes = min(jobs_among(n_jobs or -1, processors), MAX_NODES)
    if program.is_here:
        unfinished_imports.note()  # Also for the file of a job, which is executed without an import.
    else:
        unfinished_imports.warn_of_repetition()
    has_processors = not IN_BROWSER and not is_in_step() and program.is_here  # On a node, they are in use already.
    with ExitStack() as starting:
        with release_slot():  # The step that is starting the cluster may need the turn of this one: see `seed=`.
            starting.enter_context(_starting)
        if has_processors and nodes == processors and "mpreg_lab.cluster.base_cluster" not in sys.modules:
            # No cluster can be running. The nodes import the package while this process does.
            starting.enter_context(early_template())
        from .local import AUTOMATIC, LocalCluster, running_clusters

        for cluster in reversed(running_clusters()):
            if cluster._is_inherited:
                continue
            if has_processors and cluster in _kept and nodes > _size[0]:
                if nodes > len(cluster.nodes):
                    cluster.scale(nodes)
                _size[0] = nodes
            return cluster
        if has_processors:
            # The slots of a cluster of full size, because nodes can be added later.
            slots = max(1, processors // MAX_NODES)
            _kept[:] = [LocalCluster(nodes, name=AUTOMATIC, processes=True, slots=slots)]
            _size[0] = nodes
        else:
            _size[0] = MAX_NODES
            _kept[:] = [LocalCluster(1, name=AUTOMATIC)]
        if runtime.is_exiting():  # Nothing else would stop it, and save its runs.
            afterwards.callback(_kept[0].stop)
        return _kept[0]


def _renew_lock() -> None:
    global _starting  # the thread that holds it may not exist in a fork
    _starting = runtime.Lock()


after_fork(_renew_lock)
