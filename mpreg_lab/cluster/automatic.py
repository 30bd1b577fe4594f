"""`parallel_map` and `apply`: parallel work in one line, on a cluster that starts when it is needed."""

from __future__ import annotations

import sys
from collections.abc import Awaitable, Callable, Iterable
from contextlib import AbstractContextManager, ExitStack, nullcontext
from typing import TYPE_CHECKING, Any, Literal, Never, TypeVar, Unpack, overload

from mpreg_lab import runtime
from mpreg_lab.client.blocking import checking_arguments, hide_internal_frames
from mpreg_lab.client.keywords import NoResult, Options, lists_options
from mpreg_lab.client.loop.settings import LoopSettings, settings_in
from mpreg_lab.engine.program import program
from mpreg_lab.engine.settings import unfinished_imports
from mpreg_lab.frames import without_collections
from mpreg_lab.step_context import is_in_step, release_slot
from mpreg_lab.system import IN_BROWSER, after_fork
from mpreg_lab.system.machine import usable_processors
from mpreg_lab.types import Fallback

from .automatic_size import AutomaticSize, nodes_for
from .node_start import early_template
from .spec import MAX_NODES

if TYPE_CHECKING:
    from mpreg_lab.client.options import CallOptions

    from .local import Launched, LocalCluster

T = TypeVar("T")
Item = TypeVar("Item")

_kept: dict[str, LocalCluster] = {}
"""The clusters that were started here, by name. They would stop if nothing referred to them."""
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
        function: Any callable, or the name of a registered function. That runs on the newest cluster that has it.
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
        executor = _executor(afterwards, options, function)
        return executor._all(function, (items, *more_items), return_exceptions=return_exceptions, **sizes)


@hide_internal_frames
def apply(data: Any, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    """Return `data.apply(function, ...)` of a Series, a DataFrame or a groupby of pandas, computed in parallel.

    It uses the same cluster as `parallel_map`. See `LocalCluster.apply`. All keywords go to pandas and the function,
    so options come first: `options(retries=2).apply(...)`.
    """
    with ExitStack() as afterwards:
        return _executor(afterwards, {}).apply(data, function, *args, **kwargs)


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


def automatic_cluster() -> Launched:
    """Return the cluster that `parallel_map` would use. It is started if there is none."""
    return _cluster(ExitStack(), LoopSettings())


def preparing_start(n_jobs: int | None) -> AbstractContextManager[None]:
    """Return a context in which the nodes of the automatic cluster import the package, before it is started."""
    processors = usable_processors()
    is_of_full_size = nodes_for(n_jobs, processors) >= processors
    return early_template() if is_of_full_size and _has_processors() else nullcontext()


def _has_processors() -> bool:
    return not IN_BROWSER and not is_in_step() and program.is_here  # On a node, they are in use already.


def _executor(afterwards: ExitStack, options: dict[str, Any], function: object = None) -> CallOptions:
    with checking_arguments():
        settings = settings_in(options)
    cluster = _cluster_with(function) if isinstance(function, str) else None
    return (cluster or _cluster(afterwards, settings)).options(**options)


def _cluster_with(function: str) -> Launched | None:
    """Return the newest cluster on which a name is registered."""
    from .local import running_clusters

    having = [each for each in running_clusters() if not each._is_inherited and function in each._registry.placed]
    return having[-1] if having else None


def _cluster(afterwards: ExitStack, settings: LoopSettings) -> Launched:
    """Return the cluster for a loop. `afterwards` ends with the loop."""
    processors = usable_processors()
    # Further nodes are added when the loop begins, and its function is known to need them.
    nodes = min(nodes_for(settings.n_jobs, processors), processors)
    if program.is_here:
        unfinished_imports.note()  # Also for the file of a job, which is executed without an import.
    else:
        unfinished_imports.warn_of_repetition()
    needs_processes = _has_processors() and not settings.threads
    with ExitStack() as starting:
        with release_slot():  # The step that is starting the cluster may need the turn of this one: see `seed=`.
            starting.enter_context(_starting)
        if needs_processes and "mpreg_lab.cluster.base_cluster" not in sys.modules:
            # No cluster can be running. The nodes import the package while this process does.
            starting.enter_context(preparing_start(settings.n_jobs))
        with without_collections():  # They would take a fifth of the time of these imports.
            from .local import AUTOMATIC, AUTOMATIC_THREADS, LocalCluster, running_clusters

        running = [cluster for cluster in running_clusters() if not cluster._is_inherited]
        if running and (settings.threads or running[-1].name != AUTOMATIC_THREADS):
            return running[-1]
        if needs_processes:
            # The slots of a cluster of full size, because nodes can be added later.
            slots = max(1, processors // MAX_NODES)
            started = LocalCluster(nodes, name=AUTOMATIC, processes=True, slots=slots)
            started._fit = AutomaticSize(started, processors).fit
        else:
            started = LocalCluster(1, name=AUTOMATIC_THREADS if settings.threads else AUTOMATIC)
        if running:
            # What earlier loops on threads have cached stays within reach.
            started._threads = running[-1]._threads
        _kept[started.name] = started
        if runtime.is_exiting():  # Nothing else would stop it, and save its runs.
            afterwards.callback(started.stop)
        return started


def _renew_lock() -> None:
    global _starting  # the thread that holds it may not exist in a fork
    _starting = runtime.Lock()


after_fork(_renew_lock)
