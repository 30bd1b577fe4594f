"""The decorators `per_node` and `per_thread`: a value that is built once, such as a model or a connection."""

from __future__ import annotations

import asyncio
import atexit
import functools
import inspect
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Coroutine, Generator, Hashable, Iterator
from contextlib import contextmanager, nullcontext
from contextvars import Context, ContextVar, copy_context
from typing import Any, ParamSpec, Protocol, TypeVar, overload

from mpreg_lab import runtime
from mpreg_lab.engine.settings.library_follower import follower
from mpreg_lab.errors import FunctionError
from mpreg_lab.step_context import current_step, is_in_step, place_of_step, report_set_up
from mpreg_lab.values.copies.copying import copied
from mpreg_lab.values.payload import add_note
from mpreg_lab.workflow.record import SetUp
from mpreg_lab.workflow.steps.text import whole

from .calling.fresh_generators import keeping_seeds
from .program import program
from .set_ups.definitions import family_of
from .set_ups.per_node_values import POLL_S, Entry, PerNodeValues, Use, nodes_here
from .set_ups.set_up_arguments import ArgumentsKey
from .settings.caller_context import awaited_in
from .tracking import FileWatch, KeptFiles

P = ParamSpec("P")
T = TypeVar("T")


class _HasClose(Protocol):
    def close(self) -> object: ...


Closable = TypeVar("Closable", bound=_HasClose)

_MARK = "_is_per_node"
_building: ContextVar[tuple[Entry, ...]] = ContextVar("mpreg_set_ups", default=())


@overload
def per_node(function: Callable[P, Generator[T]], /) -> Callable[P, T]:  # type: ignore[overload-overlap]  # noqa: D418
    """For a function that yields its value."""


@overload
def per_node(function: Callable[P, AsyncIterator[T]], /) -> Callable[P, Coroutine[Any, Any, T]]:  # noqa: D418
    """For an async function that yields its value."""


@overload
def per_node(function: Callable[P, Closable], /) -> Callable[P, Closable]:  # noqa: D418
    """For a function that returns a file or a cursor, which is an iterator too."""


@overload
def per_node(function: Callable[P, Iterator[T]], /) -> Callable[P, T]:  # noqa: D418
    """For a function that yields its value, and is annotated as for `contextmanager`."""


@overload
def per_node(function: Callable[P, T], /) -> Callable[P, T]:  # noqa: D418
    """For a function that returns its value."""


def per_node(function: Callable[..., Any], /) -> Callable[..., Any]:
    """Decorator for a function whose result each node builds once, on first use. All steps of the node share it.

    It is built again after a change of the function or of its variables, and after a restart of the node. Each set of
    arguments has its own value. If the function yields the value, the code after `yield` cleans it up. See
    docs/guide/retries.md.

    Raises:
        FunctionError: If the object is not callable.
    """
    if not callable(function):
        raise FunctionError(f"per_node needs a function that builds the value, not {function!r:.60}")

    # These are sent as code with the functions that call them, so they must only name functions of this module.
    def value(*args: Any, **kwargs: Any) -> Any:
        return _value(function, args, kwargs)

    async def value_async(*args: Any, **kwargs: Any) -> Any:
        return await _value_async(function, args, kwargs)

    is_async = inspect.iscoroutinefunction(function) or inspect.isasyncgenfunction(function)
    wrapper = functools.update_wrapper(value_async if is_async else value, function, updated=())
    setattr(wrapper, _MARK, True)
    return wrapper


@overload
def per_thread(function: Callable[P, Generator[T]], /) -> Callable[P, T]: ...  # type: ignore[overload-overlap]
@overload
def per_thread(function: Callable[P, Closable], /) -> Callable[P, Closable]: ...
@overload
def per_thread(function: Callable[P, Iterator[T]], /) -> Callable[P, T]: ...
@overload
def per_thread(function: Callable[P, T], /) -> Callable[P, T]: ...
def per_thread(function: Callable[..., Any], /) -> Callable[..., Any]:
    """Like `per_node`, but each thread builds its own value, as a connection of sqlite3 requires.

    The code after `yield` runs on the thread that has built the value, at the latest when that ends.

    Raises:
        FunctionError: If the object is not callable, or is an async function.
    """
    if not callable(function):
        raise FunctionError(f"per_thread needs a function that builds the value, not {function!r:.60}")
    if inspect.iscoroutinefunction(function) or inspect.isasyncgenfunction(function):
        raise FunctionError("per_thread needs a function without async, as async calls share a thread. Use per_node")

    # As in `per_node`.
    def value(*args: Any, **kwargs: Any) -> Any:
        return _value(function, args, kwargs, is_per_thread=True)

    wrapper = functools.update_wrapper(value, function, updated=())
    setattr(wrapper, _MARK, True)
    return wrapper


class PerNode(Protocol):
    """The type of `per_node` as a method. Of a function in `staticmethod`, type checkers keep only one overload."""

    @overload
    def __call__(self, function: Callable[P, Generator[T]], /) -> Callable[P, T]: ...  # type: ignore[overload-overlap]
    @overload
    def __call__(self, function: Callable[P, AsyncIterator[T]], /) -> Callable[P, Coroutine[Any, Any, T]]: ...
    @overload
    def __call__(self, function: Callable[P, Closable], /) -> Callable[P, Closable]: ...
    @overload
    def __call__(self, function: Callable[P, Iterator[T]], /) -> Callable[P, T]: ...
    @overload
    def __call__(self, function: Callable[P, T], /) -> Callable[P, T]: ...


def family_to_clear(function: Any) -> str:
    """Return the argument of `clear_here` for a function. Raises FunctionError if it has no `per_node`."""
    if not getattr(function, _MARK, False):
        raise FunctionError(f"expected a function with @cluster.per_node, not {function!r:.60}")
    return family_of(function.__wrapped__)


def clear_here(family: str | None) -> None:
    """Clean up the values of one function, or of all, on the node of this step."""
    _place()[0].clear(family)


def _value(
    function: Callable[..., Any], args: tuple[Any, ...], kwargs: dict[str, Any], *, is_per_thread: bool = False
) -> Any:
    request = _Request(function, args, kwargs, None, runtime.current_thread() if is_per_thread else None)
    while (entry := request.entry) is None:
        with request.claim() as (claimed, builds):
            if builds:
                with request.set_up(claimed) as variables:
                    variables.run(_build, claimed, function, args, kwargs)
            else:
                claimed.ready.wait()
        if claimed.error is not None:
            raise _own_copy(claimed)
    return entry.value


async def _value_async(function: Callable[..., Any], args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
    request = _Request(function, args, kwargs, asyncio.get_running_loop())
    while (entry := request.entry) is None:
        with request.claim() as (claimed, builds):
            if builds:
                with request.set_up(claimed) as variables:
                    await awaited_in(variables, _build_async(claimed, function, args, kwargs))
            while not claimed.ready.is_set():  # noqa: ASYNC110  # any thread sets it
                await asyncio.sleep(POLL_S)
        if claimed.error is not None:
            raise _own_copy(claimed)
    return entry.value


class _Request:
    """One call of a function with `per_node`.

    Attributes:
        entry: The entry with the value, as soon as there is one.
    """

    def __init__(
        self,
        function: Callable[..., Any],
        args: tuple[Any, ...],
        kwargs: dict[str, Any],
        loop: asyncio.AbstractEventLoop | None,
        thread: runtime.Thread | None = None,
    ) -> None:
        self._thread = thread
        self._function, self._args, self._kwargs, self._loop = function, args, kwargs, loop
        self._values, self._use = _place()
        given: Hashable = (args, tuple(map(type, args)), tuple(sorted(kwargs.items())))
        self._call = function if inspect.isfunction(function) else id(function), given, loop, thread
        try:
            hash(given)
        except TypeError as error:
            raise FunctionError(
                f"the arguments of {self._name}() must be hashable, as it is per_node: {error}"
            ) from None
        self.entry = self._values.held(self._call, self._use)

    @property
    def _name(self) -> str:
        return whole(family_of(self._function).rpartition(":")[2].rpartition(".")[2])

    @contextmanager
    def claim(self) -> Iterator[tuple[Entry, bool]]:
        """Yield the entry, and whether to build its value. The block ends when the set-up has ended."""
        began_s = runtime.monotonic()
        self._arguments = ArgumentsKey(self._function, self._args, self._kwargs)
        entry, builds = self._values.claim(self._function, self._arguments, self._use, self._loop, self._thread)
        takes_time = builds or not entry.ready.is_set()
        is_reported = takes_time and is_in_step() and not _building.get()
        try:
            if entry in _building.get():
                raise FunctionError(f"the set-up of {self._name}() needs its own value")
            if is_reported:
                report_set_up(self._name)
            yield entry, builds
        finally:
            if is_reported:
                current_step().progress()
            set_up = SetUp(self._name, began_s, runtime.monotonic() - began_s, not builds) if takes_time else None
            self._values.hold(self._call, entry, self._use, set_up)
        if entry.files is not None:
            entry.files.add_to_call()
            self.entry = entry

    @contextmanager
    def set_up(self, entry: Entry) -> Iterator[Context]:
        """Yield the context variables for a set-up. Its files and its failure are kept in the entry."""
        try:
            self._arguments.read()
            variables = copy_context()
            variables.run(_building.set, (*_building.get(), entry))
            watch = FileWatch(entry.definition.parts, self._args, self._kwargs, notices_outages=False)
            try:
                variables.run(watch.start)
                seeds = nullcontext() if program.is_here else keeping_seeds(self._function)
                with follower.keeping_changes(), seeds:
                    yield variables
            finally:
                watch.stop()
            entry.files = KeptFiles(variables.run(watch.result))
        except Exception as error:  # noqa: BLE001 - code of the user; each step raises it
            add_note(error, f"in the set-up of {self._name}(), which is not repeated for the steps that are waiting")
            entry.error, entry.frames = error, _own_frames(error.__traceback__)
        finally:
            self._values.finish(entry)


def is_in_set_up() -> bool:
    """Whether the current context runs a function with `per_node` or `per_thread`."""
    return bool(_building.get())


def _build(entry: Entry, function: Callable[..., Any], args: tuple[Any, ...], kwargs: dict[str, Any]) -> None:
    made = function(*args, **kwargs)
    if not (inspect.isgenerator(made) and inspect.isgeneratorfunction(inspect.unwrap(function))):
        entry.value = made
        return
    entry.value = _yielded(function, next(made, _NOTHING))
    entry.clean_up = functools.partial(_resume, made)


async def _build_async(
    entry: Entry, function: Callable[..., Any], args: tuple[Any, ...], kwargs: dict[str, Any]
) -> None:
    made = function(*args, **kwargs)
    if not inspect.isasyncgen(made):
        entry.value = await made
        return
    entry.value = _yielded(function, await anext(made, _NOTHING))
    entry.clean_up = functools.partial(_resume_async, made)


_NOTHING = object()
_YIELDS_TWICE = "a function with per_node must yield only once"


def _yielded(function: Callable[..., Any], value: Any) -> Any:
    if value is _NOTHING:
        raise FunctionError(f"{family_of(function).partition(':')[2]}() has ended without yielding its value")
    return value


def _resume(generator: Generator[Any, Any, Any]) -> None:
    if next(generator, _NOTHING) is not _NOTHING:
        generator.close()
        raise FunctionError(_YIELDS_TWICE)


async def _resume_async(generator: AsyncGenerator[Any, Any]) -> None:
    if await anext(generator, _NOTHING) is not _NOTHING:
        await generator.aclose()
        raise FunctionError(_YIELDS_TWICE)


def _own_copy(entry: Entry) -> Exception:
    """Return the exception of a set-up for one step, which will add to its traceback and its notes."""
    error: Exception = copied(entry.error).with_traceback(entry.frames)
    return error


def _own_frames(frames: Any) -> Any:
    """Return a traceback from the frame of the set-up on."""
    while frames is not None and frames.tb_frame.f_globals.get("__name__", "").startswith(("contextlib", __package__)):
        frames = frames.tb_next
    return frames


def _place() -> tuple[PerNodeValues, Use | None]:
    """Return the values of the node that runs this code, or those of the program, and the current step."""
    if (found := place_of_step()) is not None:
        attempt, (values, key, submitted) = found
        return values, Use(attempt, key, submitted)
    # A thread that a step has started does not know the step.
    if not program.is_here and len(nodes := list(nodes_here)) == 1:
        return nodes[0], None
    return _of_program(), None


@functools.cache
def _of_program() -> PerNodeValues:
    values = PerNodeValues(of_node=False)
    atexit.register(values.clear)
    return values
