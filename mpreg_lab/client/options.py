"""`cluster.options(...)`: the options of steps for `call`, `submit`, `map` and `apply`, apart from their arguments."""

from __future__ import annotations

import difflib
import itertools
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from concurrent.futures import Executor
from typing import (
    TYPE_CHECKING,
    Any,
    Generic,
    Literal,
    NamedTuple,
    Never,
    ParamSpec,
    Protocol,
    TypeVar,
    Unpack,
    overload,
)

from mpreg_lab import runtime
from mpreg_lab.engine.program import program
from mpreg_lab.support.public import public_dir
from mpreg_lab.system.machine import usable_processors
from mpreg_lab.types import Fallback, Result
from mpreg_lab.values.blocks import TableBlocks
from mpreg_lab.workflow.model import Step, Workflow
from mpreg_lab.workflow.scheduling.job_limit import JOBS_KEY
from mpreg_lab.workflow.steps.limits import length_of_shortest
from mpreg_lab.workflow.steps.step_options import SKIP, SPELLINGS, VALUES, keywords_for

from .arguments import are_plain
from .blocking import checking_arguments, hide_internal_frames, hide_internal_frames_async, wait_async
from .calls.futures import CallFuture
from .calls.submitter import Submitter, Submitting
from .keywords import KEYWORDS, MapArguments, NoResult, Options, lists_options
from .loop.mapping import MapLoop, MapResults
from .loop.settings import LoopSettings, hint_for, settings_in, threads_for
from .runs.run import in_coroutine

if TYPE_CHECKING:
    from .loop.apply import PandasEngine

P = ParamSpec("P")
T = TypeVar("T")
M = TypeVar("M", bound=MapLoop)
Item = TypeVar("Item")


class _Host(Submitting, Protocol):
    """A cluster or a client. See Verbs."""

    def _jobs_for(self, function: str | Callable[..., Any], n_jobs: int | None, calls: int | None) -> int | None: ...

    def _call_step(self, step: Step) -> Any: ...

    def _on_threads(self, function: str | Callable[..., Any]) -> tuple[Submitter, str | Callable[..., Any]]: ...


class _Place(NamedTuple):
    """Where the calls of a function run, and how many at once. None: as many as the cluster takes."""

    submitter: Submitter
    function: str | Callable[..., Any]
    jobs: int | None


class CallOptions(Executor, Generic[Result]):
    """An executor whose calls have options, such as a limit or retries. `options` of a cluster or client returns it.

    It has no resources of its own. `shutdown` and the end of a `with` block leave the cluster running.
    Its type parameter is the type of the value of `on_error`.
    """

    __dir__ = public_dir

    def __init__(self, client: _Host, options: Mapping[str, Any], check: Callable[[], object]) -> None:
        self._client, self._check = client, check
        self._options, self._settings = _checked(options)
        self._after = _futures(options.get("after", ()))
        self._key = JOBS_KEY + runtime.token_hex(4)
        """The key of the limit that stands for `n_jobs`."""
        self._positions = itertools.count()
        """With a seed, the calls of `submit` are the items of a loop."""

    @overload
    def options(self, *, on_error: NoResult, **options: Unpack[Options]) -> CallOptions[Never]: ...
    @overload
    def options(self, *, on_error: Fallback, **options: Unpack[Options]) -> CallOptions[Fallback]: ...
    @overload
    def options(self, **options: Unpack[Options]) -> CallOptions[Result]: ...
    @lists_options
    @hide_internal_frames
    def options(self, **options: Any) -> CallOptions:
        """Return an executor with these options in addition."""
        with checking_arguments():
            added = _known(options)
        return CallOptions(self._client, self._given() | added, self._check)

    @overload  # type: ignore[override]  # The value of `on_error` can be the result.
    def submit(self, fn: Callable[P, Awaitable[T]], /, *args: P.args, **kwargs: P.kwargs) -> CallFuture[T | Result]: ...
    @overload
    def submit(self, fn: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> CallFuture[T | Result]: ...
    @overload
    def submit(self, fn: Callable[..., Awaitable[T]], /, *args: Any, **kwargs: Any) -> CallFuture[T | Result]: ...  # type: ignore[overload-cannot-match]
    @overload
    def submit(self, fn: Callable[..., T], /, *args: Any, **kwargs: Any) -> CallFuture[T | Result]: ...  # type: ignore[overload-cannot-match]
    @overload
    def submit(self, fn: str, /, *args: Any, **kwargs: Any) -> CallFuture[Any]: ...
    @hide_internal_frames
    def submit(self, fn: str | Callable[..., Any], /, *args: Any, **kwargs: Any) -> CallFuture:
        """Call a function without waiting for it. All keyword arguments go to the function. See `Client.submit`."""
        if isinstance(fn, Workflow):
            raise TypeError("options() are for calls of functions. In a workflow, give them to the steps")
        with checking_arguments():
            for name in ("desc", "progress", "star", "share_values"):
                if getattr(self._settings, name) != LoopSettings._field_defaults[name]:
                    raise TypeError(f"{name}= is an option of map() and apply(). Leave it out for submit()")
        place = self._place(fn, 1)
        options = self._with_jobs_as_limit(place.jobs)
        if options.get("seed") is not None and options.get("seed_position") is None:
            options = options | {"seed_position": next(self._positions)}
        return place.submitter.submit_call(place.function, args, kwargs, options, self._after)

    @hide_internal_frames
    def call(self, function: str | Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
        """Call a function and return its result: `options(resources="gpu", timeout=5).call("predict", row)`.

        All keyword arguments go to the function. An interrupt cancels the call.

        Raises:
            RoutingError: If no node has the function and the resources.
            StepTimeoutError: If the last attempt has exceeded the timeout.
            Exception: The exception of the function.
        """
        if isinstance(function, str) and self._needs_no_future((*args, *kwargs.values())):
            return self._client._call_step(Step(function, function, args, kwargs, **self._options))
        return self.submit(function, *args, **kwargs).result()

    def _needs_no_future(self, arguments: Iterable[Any]) -> bool:
        """Whether a call only says where it runs, and goes over a socket. It is then faster without an open run."""
        submitter = self._client.submitter
        only_has_place = self._given().keys() <= {"resources", "node"} and not self._after and not submitter.caches
        if not (only_has_place and are_plain(arguments) and submitter.aio._session.sends_bytes):
            return False
        submitter.check_accepts_calls()
        return True

    @hide_internal_frames_async
    async def call_async(self, function: str | Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
        """Async variant of `call`. Works on any event loop. Cancelling the awaiting task cancels the call."""
        future = self.submit(function, *args, **kwargs)
        await wait_async(future, future.on_end)
        try:
            return future.result()
        except StopIteration as stop:
            raise in_coroutine(stop) from stop

    @overload  # type: ignore[override]  # as for `submit`
    def map(
        self,
        fn: Callable[[Item], Awaitable[T]],
        items: Iterable[Item],
        /,
        *,
        return_exceptions: Literal[False] = False,
        **how: Unpack[MapArguments],
    ) -> MapResults[T | Result]: ...
    @overload
    def map(
        self,
        fn: Callable[[Item], T],
        items: Iterable[Item],
        /,
        *,
        return_exceptions: Literal[False] = False,
        **how: Unpack[MapArguments],
    ) -> MapResults[T | Result]: ...
    @overload
    def map(
        self,
        fn: Callable[..., Awaitable[T]],
        *iterables: Iterable[Any],
        return_exceptions: Literal[False] = False,
        **how: Unpack[MapArguments],
    ) -> MapResults[T | Result]: ...
    @overload
    def map(
        self,
        fn: Callable[..., T],
        *iterables: Iterable[Any],
        return_exceptions: Literal[False] = False,
        **how: Unpack[MapArguments],
    ) -> MapResults[T | Result]: ...
    @overload
    def map(
        self,
        fn: Callable[[Item], Awaitable[T]],
        items: Iterable[Item],
        /,
        *,
        return_exceptions: bool,
        **how: Unpack[MapArguments],
    ) -> MapResults[T | Result | Exception]: ...
    @overload
    def map(
        self, fn: Callable[[Item], T], items: Iterable[Item], /, *, return_exceptions: bool, **how: Unpack[MapArguments]
    ) -> MapResults[T | Result | Exception]: ...
    @overload
    def map(
        self,
        fn: Callable[..., Awaitable[T]],
        *iterables: Iterable[Any],
        return_exceptions: bool,
        **how: Unpack[MapArguments],
    ) -> MapResults[T | Result | Exception]: ...
    @overload
    def map(
        self, fn: Callable[..., T], *iterables: Iterable[Any], return_exceptions: bool, **how: Unpack[MapArguments]
    ) -> MapResults[T | Result | Exception]: ...
    @overload
    def map(
        self, fn: str, *iterables: Iterable[Any], return_exceptions: bool = False, **how: Unpack[MapArguments]
    ) -> MapResults[Any]: ...
    @hide_internal_frames
    def map(
        self,
        fn: str | Callable[..., Any],
        *iterables: Iterable[Any],
        timeout: float | None = None,
        chunksize: int = 1,
        buffersize: int | None = None,
        return_exceptions: bool = False,
    ) -> MapResults[Any]:
        """Call a function for each item, and yield the results in order. The options hold for each item.

        The arguments are those of `Client.map`. So `timeout` here is for all items together, whereas that of `options`
        is for each item. Calls with a limit or a rate are sent singly, so `chunksize` has no effect on them.
        """
        return self._start(
            fn,
            iterables,
            timeout=timeout,
            chunksize=chunksize,
            buffersize=buffersize,
            return_exceptions=return_exceptions,
        )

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

        return PandasEngine(self._start_parts, star=self._settings.star)

    @hide_internal_frames
    def _all(self, function: str | Callable[..., Any], iterables: Sequence[Iterable[Any]], **more: Any) -> list[Any]:
        """Return the list of the results of `map`. The caller waits, so large arguments need no copies."""
        with program:
            return self._start(function, iterables, waits=True, **more).rest()

    def _start_parts(self, function: Callable[..., Any], parts: TableBlocks) -> MapResults:
        return self._start(function, parts, waits=True)

    def _start(
        self, function: str | Callable[..., Any], items: Sequence[Iterable[Any]] | TableBlocks, **how: Any
    ) -> MapResults:
        """Start a loop. The keywords are those of `MapLoop`."""
        calls = len(items) if isinstance(items, TableBlocks) else length_of_shortest(items)
        return self._mapping(MapLoop, function, items, calls, **how).start()

    def _mapping(
        self, kind: Callable[..., M], function: str | Callable[..., Any], items: Any, calls: int | None, **how: Any
    ) -> M:
        with checking_arguments():
            if self._options.get("seed_position") is not None:
                raise TypeError("seed_position= would give all items the same numbers. Use it with submit()")
            if self._after:
                raise TypeError("after= is an option of submit(). Before a loop, call result() of these futures")
        submitter, function, jobs = self._place(function, calls)
        options = self._options
        # The entry node counts the jobs of a run, so the loop must have exactly one, and have it to itself.
        if how.get("buffersize") is not None or submitter.open_run() is not None:
            options = self._with_jobs_as_limit(jobs)
            jobs = None
        settings = self._settings._replace(n_jobs=jobs)
        return kind(submitter, function, items, options=options, settings=settings, **how)

    def _place(self, function: str | Callable[..., Any], calls: int | None) -> _Place:
        self._check()
        self._client.submitter.check_accepts_calls()
        n_jobs = self._settings.n_jobs
        if not self._settings.threads:
            return _Place(self._client.submitter, function, self._client._jobs_for(function, n_jobs, calls))
        n_jobs = threads_for(n_jobs or self._options.get("limit"), usable_processors())
        submitter, function = self._client._on_threads(function)
        return _Place(submitter, function, n_jobs)

    def _with_jobs_as_limit(self, jobs: int | None) -> dict[str, Any]:
        has_limit = self._options.get("limit") is not None
        is_default = self._settings.n_jobs in (None, -1)
        if jobs is None or (has_limit and is_default):
            return self._options
        with checking_arguments():
            if has_limit:
                raise TypeError("n_jobs= and limit= cannot be combined for these calls. Remove one")
        return self._options | {"limit": jobs, "limit_key": self._key}

    def _given(self) -> dict[str, Any]:
        defaults = LoopSettings._field_defaults
        changed = {name: value for name, value in self._settings._asdict().items() if value != defaults[name]}
        if self._after:
            changed["after"] = self._after
        return {SPELLINGS[field]: value for field, value in self._options.items()} | changed

    def __repr__(self) -> str:
        return f"CallOptions({', '.join(f'{name}={value!r}' for name, value in self._given().items())})"


def _checked(options: Mapping[str, Any]) -> tuple[dict[str, Any], LoopSettings]:
    """Return the options of the steps by the names of their fields, and those of the loop.

    Raises:
        TypeError, ValueError, InvalidStepError: If an option is unknown or invalid.
    """
    with checking_arguments():
        given = _known(options)
        settings = settings_in(given)
        for name in ("node", "resources"):
            if settings.threads and given.get(name):
                raise TypeError(f"threads=True runs the calls in this process, so {name}= cannot hold. Remove one")
    of_steps = {keyword: value for keyword, value in given.items() if keyword in VALUES}
    # `map` with `return_exceptions` needs no `on_error` for `max_failures`.
    checked = Step("options()", "function", **{"on_error": SKIP, **of_steps})
    return {VALUES[keyword].field: getattr(checked, keyword) for keyword in of_steps}, settings


def _futures(after: object) -> tuple[CallFuture, ...]:
    """Return the value of the option `after`."""
    futures: tuple[Any, ...] = tuple(after) if isinstance(after, Collection) else (after,)
    with checking_arguments():
        if not all(isinstance(each, CallFuture) for each in futures):
            raise TypeError(f"after= takes a future of submit(), or a list of them, not {after!r:.60}")
    return futures


def _known(options: Mapping[str, Any]) -> dict[str, Any]:
    """Return options with what `cache` implies. Raises TypeError if one is unknown."""
    for name in options:
        if name == "store":
            raise TypeError("`store` is an option of the cluster, not of a call. First start LocalCluster(store=...)")
        if name not in KEYWORDS:
            raise TypeError(
                f"a call has no option {name!r}. {hint_for(name) or _nearest(name)} "
                f"If it is an argument of the function, pass functools.partial(function, {name}=...)"
            )
    found = dict(options)
    if found.get("cache", True) is None:
        del found["cache"]  # The cluster decides.
    if found.get("cache") is False:
        found.setdefault("always_run", True)
    return found


def _nearest(name: str) -> str:
    """Return a hint for an unknown keyword."""
    near = keywords_for(name) or [keyword for keyword in KEYWORDS if name.endswith(f"_{keyword}")]
    near = near or difflib.get_close_matches(name, KEYWORDS, 1)
    if not near:
        return f"Its options: {', '.join(KEYWORDS)}."
    return f"Did you mean {' or '.join(map(repr, near))}?"
