"""Finds the tasks, callbacks and calls that have failed during a test, without the test having looked at them."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import inspect
import traceback
from collections.abc import Awaitable, Callable, Coroutine, Iterator
from typing import Any

from mpreg_lab.client.calls.futures import CallFuture, new_future_listeners
from mpreg_lab.client.calls.submitter import collecting
from mpreg_lab.values.inspection.libraries import is_library

from .context import unseen_error


class UnseenErrors:
    """Collects the failures of one test."""

    def __init__(self) -> None:
        self._tasks: dict[asyncio.Task[Any], None] = {}
        self._futures: list[CallFuture[Any]] = []
        self._of_callbacks: list[BaseException] = []

    @contextlib.contextmanager
    def following_calls(self) -> Iterator[None]:
        """Follow the futures that the test submits in this context."""
        new_future_listeners.append(self._follow)
        try:
            yield
        finally:
            new_future_listeners.remove(self._follow)

    def following_loop(self, test: Callable[..., Awaitable[Any]]) -> Callable[..., Any]:
        """Wrap an async test, to follow the tasks and callbacks on its loop."""

        @functools.wraps(test)
        async def followed(*args: Any, **kwargs: Any) -> Any:
            __tracebackhide__ = True
            with contextlib.ExitStack() as stack:
                with contextlib.suppress(RuntimeError):  # The loop is that of Trio.
                    self._install(asyncio.get_running_loop(), stack)
                return await test(*args, **kwargs)

        return followed

    def _install(self, loop: asyncio.AbstractEventLoop, stack: contextlib.ExitStack) -> None:
        # asyncio itself reports a task only when it is freed, which may be during another test.
        factory: Any = loop.get_task_factory()

        def create(loop: asyncio.AbstractEventLoop, work: Coroutine[Any, Any, Any], **options: Any) -> Any:
            task = factory(loop, work, **options) if factory else asyncio.Task(work, loop=loop, **options)
            self._tasks[task] = None
            task.add_done_callback(self._forget_unless_unseen)
            return task

        def handle(loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
            if "handle" in context and "exception" in context:
                self._of_callbacks.append(context["exception"])
            loop.default_exception_handler(context)

        loop.set_task_factory(create)
        stack.callback(loop.set_task_factory, factory)
        if loop.get_exception_handler() is None:
            loop.set_exception_handler(handle)
            stack.callback(loop.set_exception_handler, None)

    def _forget_unless_unseen(self, task: asyncio.Task[Any]) -> None:
        if not getattr(task, "_log_traceback", True):  # Asking for its exception would count as seeing it.
            self._tasks.pop(task, None)

    def _follow(self, future: CallFuture[Any]) -> None:
        """Keep a future if it fails. Loops, libraries and open runs report the errors of theirs themselves."""
        functions = set()
        for frame, _ in traceback.walk_stack(inspect.currentframe()):
            if not (module := str(frame.f_globals.get("__name__"))).startswith("mpreg_lab."):
                if "submit" in functions and not is_library(module) and collecting.get() is None:
                    future.on_end(functools.partial(self._keep_if_failed, future))
                return
            functions.add(frame.f_code.co_name)

    def _keep_if_failed(self, future: CallFuture[Any]) -> None:
        if future.error is not None:
            self._futures.append(future)

    def found(self) -> list[str]:
        """Return a text with a traceback for each failure."""
        errors = [("a callback", error) for error in self._of_callbacks]
        errors += [(f"task {task.get_name()!r}", error) for task in self._tasks if (error := unseen_error(task))]
        # The failure of an input is also that of the call which needs it.
        seen = {repr(each.error) for each in self._futures if each.error_seen or each._run is not None}
        of_calls = {repr(error): error for each in self._futures if (error := each.error) and repr(error) not in seen}
        errors += [("a submitted call", error) for error in of_calls.values()]
        return [f"{what} has failed:\n{''.join(traceback.format_exception(error)).rstrip()}" for what, error in errors]
