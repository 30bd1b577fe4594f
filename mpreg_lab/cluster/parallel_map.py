"""`parallel_map` and `apply`: parallel work in one line, on a cluster that starts when it is needed."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable
from contextlib import ExitStack
from typing import TYPE_CHECKING, Any, Literal, Never, TypeVar, Unpack, overload

from mpreg_lab.client.blocking import checking_arguments, hide_internal_frames
from mpreg_lab.client.keywords import NoResult, Options, lists_options
from mpreg_lab.types import Fallback
from mpreg_lab.workflow.steps.limits import length_of, length_of_shortest

from .automatic_cluster import executor_for

if TYPE_CHECKING:
    from mpreg_lab.client.options import CallOptions


T = TypeVar("T")
Item = TypeVar("Item")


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

    It uses the newest running cluster. If there is none, it starts one of processes that suits the work, and keeps it.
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
        executor = executor_for(afterwards, options, function, length_of_shortest((items, *more_items)))
        return executor._all(function, (items, *more_items), return_exceptions=return_exceptions, **sizes)


@hide_internal_frames
def apply(data: Any, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    """Return `data.apply(function, ...)` of a Series, a DataFrame or a groupby of pandas, computed in parallel.

    It uses the same cluster as `parallel_map`. See `LocalCluster.apply`. All keywords go to pandas and the function,
    so options come first: `options(retries=2).apply(...)`.
    """
    with ExitStack() as afterwards:
        return executor_for(afterwards, {}, calls=length_of(data)).apply(data, function, *args, **kwargs)


@overload
def options(*, on_error: NoResult = "raise", **options: Unpack[Options]) -> CallOptions[Never]: ...
@overload
def options(*, on_error: Fallback, **options: Unpack[Options]) -> CallOptions[Fallback]: ...
@lists_options
@hide_internal_frames
def options(**options: Any) -> CallOptions:
    """Return an executor whose calls have options: `options(retries=2).apply(table, function, axis=1)`.

    They hold for each call of its `call`, `submit`, `map` and `apply`. It uses the same cluster as `parallel_map`.
    """
    return executor_for(ExitStack(), options)
