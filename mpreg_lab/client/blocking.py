"""Support for blocking methods: async variants, shorter tracebacks, and waiting in a notebook."""

from __future__ import annotations

import asyncio
import concurrent.futures
import contextvars
from collections import deque
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager
from functools import partial, wraps
from pathlib import Path
from types import TracebackType
from typing import Any, ParamSpec, TypeVar

from mpreg_lab import runtime
from mpreg_lab.errors import MpregError, WrongThreadError
from mpreg_lab.step_context import release_slot
from mpreg_lab.support.loop_thread import on_node_loop

from .frontend import Waitable, frontend

P = ParamSpec("P")
T = TypeVar("T")

_PACKAGE = Path(__file__).parents[1]
_OURS = tuple(
    str(place)
    for place in (
        *(folder for folder in _PACKAGE.iterdir() if folder.is_dir() and folder.name != "examples"),
        Path(asyncio.__file__).parent,
        Path(concurrent.futures.__file__).parent,
        Path(asyncio.__file__).parents[1] / "bdb.py",
        Path(asyncio.__file__).parents[1] / "contextlib.py",
        Path(asyncio.__file__).parents[1] / "threading.py",
    )
)
"""The files whose frames are removed from tracebacks."""
_IS_MISTAKE = "_mpreg_is_mistake"


class NoteOfStep(str):
    """A note that marks an exception as that of a step, whose cause is not in the frames of this package."""

    __slots__ = ()


def hide_internal_frames(function: Callable[P, T]) -> Callable[P, T]:
    """Decorator that removes the frames of this package from the tracebacks of exceptions.

    If no other frames exist, the traceback is removed from errors of this package, errors of steps, interrupts,
    timeouts and cancelled calls, and kept for other exceptions.
    """

    @wraps(function)
    def call(*args: P.args, **kwargs: P.kwargs) -> T:
        __tracebackhide__ = True  # IPython and pytest omit this frame.
        try:
            return function(*args, **kwargs)
        except (Exception, KeyboardInterrupt) as error:
            # Assigning to __traceback__ would fail for a frozen dataclass.
            error.with_traceback(their_frames(error))
            raise

    return call


def hide_internal_frames_async(function: Callable[P, Coroutine[Any, Any, T]]) -> Callable[P, Coroutine[Any, Any, T]]:
    """Same as `hide_internal_frames`, for coroutine functions."""

    @wraps(function)
    async def call(*args: P.args, **kwargs: P.kwargs) -> T:
        __tracebackhide__ = True
        try:
            return await function(*args, **kwargs)
        except (Exception, KeyboardInterrupt) as error:
            error.with_traceback(their_frames(error))
            raise

    return call


def async_variant(blocking: Callable[P, T]) -> Callable[P, Coroutine[Any, Any, T]]:
    """Return an async variant of a blocking method, for any event loop.

    Use it for short methods: the method runs in a thread, and continues if the awaiting task is cancelled.
    """

    @wraps(blocking)
    async def awaited(*args: P.args, **kwargs: P.kwargs) -> T:
        return await in_a_thread(partial(blocking, *args, **kwargs))

    awaited.__name__ = f"{blocking.__name__}_async"
    awaited.__qualname__ = f"{blocking.__qualname__}_async"
    awaited.__doc__ = f"Async variant of `{blocking.__name__}`. Works on any event loop."
    return awaited


async def in_a_thread(work: Callable[[], T]) -> T:
    """Run a blocking function in a daemon thread. Other threads would delay the exit of the kernel."""
    done: concurrent.futures.Future[T] = concurrent.futures.Future()
    # Prevent cancellation, because the thread sets a result even if the awaiting task was cancelled.
    done.set_running_or_notify_cancel()
    context = contextvars.copy_context()

    def run() -> None:
        try:
            value = context.run(work)
        except BaseException as error:  # noqa: BLE001  # raised in the awaiting task
            done.set_exception(error)
        else:
            done.set_result(value)

    runtime.Thread(target=run, name="mpreg-async-variant", daemon=True).start()
    return await asyncio.wrap_future(done)


@contextmanager
def checking_arguments() -> Iterator[None]:
    """Mark a TypeError or ValueError as a mistake of the caller, so that `hide_internal_frames` removes all frames."""
    try:
        yield
    except (TypeError, ValueError) as error:
        vars(error)[_IS_MISTAKE] = True
        raise


def their_frames(error: BaseException) -> TracebackType | None:
    """Return the traceback that the caller should see. See `hide_internal_frames`."""
    frames = user_frames(error.__traceback__)
    known = isinstance(error, (MpregError, KeyboardInterrupt, TimeoutError, concurrent.futures.CancelledError))
    known = known or _IS_MISTAKE in vars(error)
    notes = getattr(error, "__notes__", None)
    known = known or (isinstance(notes, list) and any(isinstance(note, NoteOfStep) for note in notes))
    return frames if frames is not None or known else error.__traceback__


def user_frames(frames: TracebackType | None) -> TracebackType | None:
    """Return a traceback without the first frames that belong to this package. None if there are no others."""
    while frames is not None and frames.tb_frame.f_code.co_filename.startswith(_OURS):
        frames = frames.tb_next
    return frames


_AT_ONCE_S = 0.02
"""How long `wait` blocks before it uses the frontend, so that short runs do not need the frontend."""
_SLICE_S = 0.1
"""The maximum duration of one wait: on some systems, a signal does not interrupt a wait or wake an event loop."""


def wait(run: Waitable, ended: runtime.Event, timeout_s: float | None) -> bool:
    """Wait until a run or a call has ended, but no longer than the timeout. Return whether it has ended."""
    if on_node_loop() and not ended.is_set():
        raise WrongThreadError(
            "waiting in an async function would block its node. Use `await run`, `await cluster.call_async(...)` or "
            "`await asyncio.wrap_future(future)`"
        )
    with release_slot():
        if timeout_s is not None and timeout_s <= _AT_ONCE_S:
            return plain_wait(ended, timeout_s)
        if ended.wait(_AT_ONCE_S):
            return True
        return frontend().wait(run, ended, None if timeout_s is None else timeout_s - _AT_ONCE_S)


def plain_wait(ended: runtime.Event, timeout_s: float | None) -> bool:
    """Block the thread until the event is set or the timeout expires. Return whether the event is set."""
    end_s = None if timeout_s is None else runtime.monotonic() + timeout_s
    while True:
        left_s = _SLICE_S if end_s is None else min(_SLICE_S, end_s - runtime.monotonic())
        if ended.wait(max(0.0, left_s)):
            return True
        if end_s is not None and runtime.monotonic() >= end_s:
            return False


async def wait_async(
    work: Waitable, at_end: Callable[[Callable[[], object]], object], timeout: float | None = None
) -> None:
    """Wait on any event loop until a run or a call has ended. Cancelling the awaiting task cancels it.

    Args:
        at_end: Called with a function that must be called at the end, on any thread.

    Raises:
        TimeoutError: If it has not ended within the timeout.
    """
    loop = asyncio.get_running_loop()
    waiters = _waiters.get(loop) or _waiters.setdefault(loop, _Waiters(loop))
    ended = loop.create_future()
    at_end(_Wake(waiters, ended))
    waiters.enter()
    try:
        await (ended if timeout is None else asyncio.wait_for(ended, timeout))
    except asyncio.CancelledError as stop:
        work.cancel()
        _render(stop)
        raise
    finally:
        waiters.leave()


def _render(stop: asyncio.CancelledError) -> None:
    """Set the text that a notebook shows when an awaiting cell is interrupted, without frames of the event loop."""
    lines = [
        "\x1b[31mCancelledError\x1b[0m: the cell was interrupted while it awaited a run, so the run was cancelled",
        "",
        "The cluster is still running. To keep results, name the run: run = cluster.submit(workflow), then await run",
    ]
    stop._render_traceback_ = lambda: lines  # type: ignore[attr-defined]  # IPython asks for this attribute


class _Waiters:
    """The tasks of an event loop that wait for runs and calls. They share its timer and its wake-ups."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._count = 0
        self._ended: deque[asyncio.Future[None]] = deque()
        self._woken = False
        self._timer: asyncio.TimerHandle | None = None

    def enter(self) -> None:
        """Add a task. On the main thread, the loop then wakes regularly, so that Python can handle signals."""
        self._count += 1
        if self._count == 1 and runtime.current_thread() is runtime.main_thread():
            self._tick()

    def leave(self) -> None:
        self._count -= 1
        if not self._count:
            _waiters.pop(self._loop, None)
            if self._timer is not None:
                self._timer.cancel()

    def end(self, ended: asyncio.Future[None]) -> None:
        """Let a task continue. Can be called on any thread."""
        if asyncio._get_running_loop() is self._loop:
            if not ended.done():
                ended.set_result(None)
            return
        self._ended.append(ended)
        if self._woken:
            return
        self._woken = True
        try:
            self._loop.call_soon_threadsafe(self._end_all)
        except RuntimeError:
            # The event loop of the awaiting task may have been closed in the meantime.
            if not self._loop.is_closed():
                raise

    def _end_all(self) -> None:
        self._woken = False
        while self._ended:
            ended = self._ended.popleft()
            if not ended.done():
                ended.set_result(None)

    def _tick(self) -> None:
        self._timer = self._loop.call_later(_SLICE_S, self._tick)


class _Wake:
    """Lets a task continue. A partial would be four objects for the garbage collector, for each call in progress."""

    __slots__ = ("_ended", "_waiters")

    def __init__(self, waiters: _Waiters, ended: asyncio.Future[None]) -> None:
        self._waiters = waiters
        self._ended = ended

    def __call__(self) -> None:
        self._waiters.end(self._ended)


_waiters: dict[asyncio.AbstractEventLoop, _Waiters] = {}
