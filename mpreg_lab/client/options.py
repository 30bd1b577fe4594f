"""`cluster.options(...)`: the options of steps for `submit` and `map`, apart from the arguments of the function."""

from __future__ import annotations

import difflib
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import Executor
from typing import TYPE_CHECKING, Any

from mpreg_lab.values.blocks import Parts
from mpreg_lab.workflow.model import OPTION_DEFAULTS, Step, Workflow
from mpreg_lab.workflow.step_options import SKIP, exceptions_in

from .blocking import hide_internal_frames
from .futures import CallFuture
from .loop.mapping import Mapping as MapCalls
from .loop.mapping import MapResults
from .submitter import Submitting

if TYPE_CHECKING:
    from .loop.apply import PandasEngine

_FIELDS = ("resources", *OPTION_DEFAULTS)
_SHORT = {"retry": "retries", "on": "node", "per_node": "limit_per_node"} | {
    field.removesuffix("_s"): field for field in _FIELDS if field.endswith("_s")
}
"""The names that the notation uses for some fields."""


class CallOptions(Executor):
    """An executor whose calls have options, such as a limit or retries. `options` of a cluster or client returns it.

    It has no resources of its own. `shutdown` and the end of a `with` block leave the cluster running.
    """

    def __init__(self, client: Submitting, options: Mapping[str, Any], check: Callable[[], object]) -> None:
        self._client, self._check = client, check
        self._options = _fields(options)
        # `map` with `return_exceptions` needs no `on_error` for `max_failures`.
        checked = Step("options()", "function", **{"on_error": SKIP, **self._options})
        self._options = {field: getattr(checked, field) for field in self._options}

    def options(self, **options: Any) -> CallOptions:
        """Return an executor with these options in addition."""
        return CallOptions(self._client, self._options | _fields(options), self._check)

    @hide_internal_frames
    def submit(self, fn: str | Callable[..., Any], /, *args: Any, **kwargs: Any) -> CallFuture:
        """Call a function without waiting for it. All keyword arguments go to the function. See Client.submit."""
        if isinstance(fn, Workflow):
            raise TypeError("options() are for calls of functions. In a workflow, give them to the steps")
        self._check()
        self._client.submitter.check_accepts_calls()
        return self._client.submitter.submit_call(fn, args, kwargs, self._options)

    @hide_internal_frames
    def map(
        self,
        fn: str | Callable[..., Any],
        *iterables: Iterable[Any],
        timeout: float | None = None,
        chunksize: int = 1,
        buffersize: int | None = None,
        return_exceptions: bool = False,
    ) -> Iterator[Any]:
        """Call a function for each item, and yield the results in order. The options hold for each item.

        `timeout` is that of the whole `map`: see Client.map. Calls with a limit or a rate are not sent in
        batches, so `chunksize` has no effect on them.
        """
        self._check()
        self._client.submitter.check_accepts_calls()
        return MapCalls(
            self._client.submitter,
            fn,
            iterables,
            timeout=timeout,
            chunksize=chunksize,
            buffersize=buffersize,
            return_exceptions=return_exceptions,
            options=self._options,
        ).start()

    @hide_internal_frames
    def apply(self, data: Any, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
        """Return `data.apply(function, ...)` of pandas. The options hold for each value, row, column or group.

        With `on_error="skip"`, the result lacks the rows of those that have failed. See `LocalCluster.apply`.
        """
        return self.__pandas_udf__.like_pandas(data, function, *args, **kwargs)

    @property
    def __pandas_udf__(self) -> PandasEngine:
        """With this attribute, pandas accepts the executor as the `engine` of `DataFrame.apply` and `Series.map`."""
        from .loop.apply import PandasEngine  # It imports pandas.

        return PandasEngine(self._start_parts)

    @hide_internal_frames
    def _all(self, function: str | Callable[..., Any], iterables: Sequence[Iterable[Any]], **more: Any) -> list[Any]:
        """Return the list of the results of `map`. The caller waits, so large arguments need no copies."""
        self._check()
        self._client.submitter.check_accepts_calls()
        loop = MapCalls(self._client.submitter, function, iterables, options=self._options, waits=True, **more)
        return loop.start().rest()

    def _start_parts(self, function: Callable[..., Any], parts: Parts) -> MapResults:
        self._check()
        self._client.submitter.check_accepts_calls()
        return MapCalls(self._client.submitter, function, parts, options=self._options, waits=True).start()

    def __repr__(self) -> str:
        return f"CallOptions({', '.join(f'{name}={value!r}' for name, value in self._options.items())})"


def _fields(options: Mapping[str, Any]) -> dict[str, Any]:
    """Return options by the names of the fields of Step."""
    found: dict[str, Any] = {}
    for name, value in options.items():
        field = _SHORT.get(name, name)
        if name == "on" and not isinstance(value, str) and exceptions_in(value):
            raise TypeError("in options(), `on` names a node. For the exceptions to retry, write retry_on=...")
        if name == "store":
            raise TypeError("`store` is an option of the cluster, not of a call. First start LocalCluster(store=...)")
        if field not in _FIELDS:
            near = difflib.get_close_matches(name, [*_FIELDS, *_SHORT], 1)
            hint = f"Did you mean {near[0]!r}?" if near else f"Its options: {', '.join(_FIELDS)}."
            raise TypeError(
                f"a call has no option {name!r}. {hint} "
                f"If it is an argument of the function, pass functools.partial(function, {name}=...)"
            )
        if field in found:
            raise TypeError(f"options() has received {field!r} twice, also as {name!r}. Remove one")
        found[field] = value
    if found.get("cache") is False:
        found.setdefault("always_run", True)
    return found
