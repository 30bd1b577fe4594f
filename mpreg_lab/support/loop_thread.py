"""An event loop in a daemon thread, so that a busy notebook cell does not stop heartbeats.

A blocking method that is called on this thread raises instead of deadlocking. A thread that is no daemon would delay
kernel restarts and prevent `atexit` handlers.
"""

from __future__ import annotations

import asyncio
import os
import signal
from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from contextlib import suppress
from functools import partial, wraps
from typing import Any, ParamSpec, TypeVar
from weakref import WeakSet

from mpreg_lab import runtime
from mpreg_lab.errors import ClusterStoppedError, WrongThreadError
from mpreg_lab.step_context import release_slot
from mpreg_lab.system.loops import new_loop

from .user_warnings import started_at, user_line

P = ParamSpec("P")
T = TypeVar("T")

_CANCEL_S = 1.0
"""How long `stop()` waits for cancelled tasks. A function may ignore its cancellation."""
_SLICE_S = 0.2
"""The length of a single wait. On some systems, a signal does not interrupt longer waits."""

node_loops: WeakSet[asyncio.AbstractEventLoop] = WeakSet()
"""The loops of the nodes in this process, on which async functions run."""


def on_node_loop() -> bool:
    """Whether the caller is an async function of a node, which would be lost if its loop were blocked."""
    loop = asyncio._get_running_loop()
    return loop is not None and loop in node_loops


def uninterrupted(function: Callable[P, T]) -> Callable[P, T]:
    """Decorator for short methods that an interrupt must not leave half done. The interrupt is raised afterwards."""

    @wraps(function)
    def call(*args: P.args, **kwargs: P.kwargs) -> T:
        # Signals are handled on the main thread. None: a handler that Python cannot restore.
        if runtime.current_thread() is not runtime.main_thread() or signal.getsignal(signal.SIGINT) is None:
            return function(*args, **kwargs)
        arrived: list[int] = []
        handler = signal.signal(signal.SIGINT, lambda number, _: arrived.append(number))
        try:
            return function(*args, **kwargs)
        finally:
            signal.signal(signal.SIGINT, handler)
            if arrived:
                signal.raise_signal(signal.SIGINT)

    return call


def spawn_on(
    loop: asyncio.AbstractEventLoop, coroutine: Coroutine[Any, Any, T], undo: Callable[[T], object] | None = None
) -> Future[T]:
    """Start a coroutine from any thread. It never begins if its future is cancelled before the loop gets to it.

    `asyncio.run_coroutine_threadsafe` would still run it up to its first wait. That is enough to submit a run, after
    the caller has cancelled all runs that it knows of.

    Args:
        undo: Gets the result if the future was cancelled too late to stop the coroutine.
    """
    future: Future[T] = Future()

    def start() -> None:
        def cancel_if_asked() -> None:
            if future.cancelled():
                task.cancel()

        loop.call_soon(cancel_if_asked)  # It runs directly before the first step of the task.
        task: asyncio.Task[T] = loop.create_task(coroutine)
        task.add_done_callback(partial(_copy_outcome, future, undo))
        future.add_done_callback(partial(_forward_cancellation, task))

    loop.call_soon_threadsafe(start)
    return future


def _copy_outcome(future: Future[T], undo: Callable[[T], object] | None, task: asyncio.Task[T]) -> None:
    if task.cancelled():
        future.cancel()
    if not future.set_running_or_notify_cancel():
        if undo is not None and not task.cancelled() and task.exception() is None:
            undo(task.result())
    elif (error := task.exception()) is not None:
        future.set_exception(error)
    else:
        future.set_result(task.result())


def _forward_cancellation(task: asyncio.Task[T], future: Future[T]) -> None:
    if future.cancelled():
        with suppress(RuntimeError):  # The loop is closed.
            task.get_loop().call_soon_threadsafe(task.cancel)


class LoopThread:
    """An asyncio loop that runs in a daemon thread from construction until `stop()`.

    A non-daemon thread would delay the restart of a kernel by seconds and prevent atexit handlers from running.

    If the runtime provides a loop, that loop is used instead. It has no separate thread and is never stopped.
    """

    def __init__(self, name: str = "mpreg-loop") -> None:
        self._stopped = False
        self._process = os.getpid()
        self._thread: runtime.Thread | None = None
        if runtime.loop is not None:
            self.loop = runtime.loop
            return
        self.loop = new_loop()
        self._thread = runtime.Thread(target=self._run, name=name, daemon=True)
        self._thread.start()

    @property
    def alive(self) -> bool:
        """Whether the loop accepts coroutines."""
        # Not `Thread.is_alive`: an interrupt in it makes Python 3.11 and 3.12 believe that the thread has ended.
        return not (self._stopped or self.loop.is_closed()) and os.getpid() == self._process

    def call(self, coroutine: Coroutine[Any, Any, T], *, doing: str = "this") -> T:
        """Run the coroutine on the loop and wait for its result. An interrupt cancels the coroutine.

        Raises:
            WrongThreadError: If called on the loop itself, where it would deadlock.
            ClusterStoppedError: If the loop has been stopped.
        """
        started: list[Future[T]] = []

        @uninterrupted
        def start() -> None:
            self.check_not_here(doing)
            started.append(self.spawn(coroutine))

        try:
            start()
            return self.wait(started[0])
        except KeyboardInterrupt, WrongThreadError, ClusterStoppedError:
            if started:
                started[0].cancel()
            else:
                coroutine.close()
            raise

    def spawn(self, coroutine: Coroutine[Any, Any, T]) -> Future[T]:
        """Start the coroutine on the loop without waiting. Thread-safe."""
        if not self.alive:
            raise ClusterStoppedError("the cluster was stopped. Create another one")
        token = started_at.set(user_line())  # The task gets a copy of this context.
        try:
            return spawn_on(self.loop, coroutine)
        finally:
            started_at.reset(token)

    def wait(self, future: Future[T]) -> T:
        """Wait for a future that `spawn` returned. An interrupt of the waiting thread cancels it."""
        try:
            with release_slot():
                while True:
                    try:
                        return future.result(_SLICE_S)
                    except TimeoutError:
                        if future.done():
                            return future.result()
        except KeyboardInterrupt:
            future.cancel()
            raise

    def call_soon(self, function: Callable[..., object], *args: object) -> None:
        """Schedule a function call on the loop. Thread-safe. Does nothing if the loop has been stopped."""
        try:
            self.loop.call_soon_threadsafe(function, *args)
        except RuntimeError:
            if not self.loop.is_closed():
                raise

    @property
    def here(self) -> bool:
        """Whether the caller runs on the loop."""
        return asyncio._get_running_loop() is self.loop

    def check_not_here(self, doing: str = "this", *, waits: bool = False) -> None:
        """Raise WrongThreadError if the caller runs on the loop, or if it waits for steps on the loop of any node."""
        if self.here or (waits and on_node_loop()):
            raise WrongThreadError(
                f"{doing} would deadlock: async functions run on the event loop of the cluster. "
                "Await run_async() or call_async() instead, or use a plain `def` function"
            )

    def stop(self) -> None:
        """Cancel the remaining tasks, end the thread and close the loop. May be called twice.

        Tasks and threads that are still running one second after their cancellation are abandoned.

        Raises:
            WrongThreadError: If called on the loop itself.
        """
        self.check_not_here("stop()")
        if self._stopped:
            return
        self._stopped = True
        if self._thread is not None:
            self.loop.call_soon_threadsafe(self.loop.stop)
            self._thread.join()

    def _run(self) -> None:
        asyncio.set_event_loop(self.loop)
        try:
            self.loop.run_forever()
            self._cancel_tasks()
            self._run_briefly(self.loop.create_task(self.loop.shutdown_asyncgens()))
        finally:
            asyncio.set_event_loop(None)
            # Closing a loop does not wait for the threads of `to_thread`, and `shutdown_default_executor` has no limit.
            # An executor of our own would need an import that fails once the interpreter has begun to exit.
            workers = list(getattr(getattr(self.loop, "_default_executor", None), "_threads", ()))
            self.loop.close()
        until_s = runtime.monotonic() + _CANCEL_S
        for worker in workers:
            worker.join(max(0.0, until_s - runtime.monotonic()))

    def _cancel_tasks(self) -> None:
        tasks = asyncio.all_tasks(self.loop)
        for task in tasks:
            task.cancel()
        self._run_briefly(*tasks)

    def _run_briefly(self, *tasks: asyncio.Task[Any]) -> None:
        if not tasks:
            return
        _, pending = self.loop.run_until_complete(asyncio.wait(tasks, timeout=_CANCEL_S))
        for task in pending:
            # Otherwise asyncio logs an error for each abandoned task.
            task._log_destroy_pending = False  # type: ignore[attr-defined]
