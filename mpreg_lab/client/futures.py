"""Futures: single calls whose results can be arguments of further calls, as in `concurrent.futures`."""

from __future__ import annotations

import contextvars
import logging
from collections import deque
from collections.abc import Callable, Collection, Iterator
from concurrent.futures import CancelledError, Future, InvalidStateError
from contextlib import suppress
from functools import partial
from itertools import repeat
from typing import Any, NoReturn

from mpreg_lab import runtime
from mpreg_lab.errors import StepNotFinishedError, UnserialisableRunError
from mpreg_lab.loop_thread import uninterrupted
from mpreg_lab.protocol.copying import are_immutable, copied_arguments
from mpreg_lab.step_context import cancel_with_step
from mpreg_lab.workflow.containers import TooDeepError, find, is_container
from mpreg_lab.workflow.model import MAX_DEPTH, Ref, substitute

from .blocking import hide_internal_frames, wait
from .run import MAP_TIMEOUT, Run

_logger = logging.getLogger(__name__)


class CallFuture(Future[Any]):
    """The future result of a call, as returned by `cluster.submit(function, ...)`.

    As an argument of another call, it represents the result: that call starts when the result is available, and the
    result is only sent to the node that needs it. An interrupt of `result()` or `exception()` cancels the call.

    Attributes:
        run: The run of the call. None while the call waits for the results of others.
        thread: The id of the thread that submitted the call.
    """

    def __init__(self) -> None:
        super().__init__()
        self.run: Run | None = None
        self.thread = runtime.current_thread().ident
        self._done = runtime.Event()
        self._on_end: list[Callable[[], object]] = []
        self._context = contextvars.copy_context()
        self._printed = False
        self.error_seen = False
        """Whether `result` or `exception` has raised or returned the exception of the call."""
        cancel_with_step(self)

    @hide_internal_frames
    def result(self, timeout: float | None = None) -> Any:
        """Wait for the result and return it. The output of the call is printed, once.

        Raises:
            TimeoutError: If the call has not ended within the timeout. It continues.
            CancelledError: If the call was cancelled.
            Exception: The exception of the call.
        """
        self._wait(timeout)
        if self.run is not None and not self._printed:
            self._printed = True
            self.run.print_output()
        try:
            super().result(0)
        except Exception:
            self.error_seen = not self.cancelled()
            raise
        assert self.run is not None
        name = self.run.workflow.steps[0].name
        self.run.taken[name] = b""  # It counts as modified: the digests of many results would take too long.
        return self.run._item(name)

    @hide_internal_frames
    def exception(self, timeout: float | None = None) -> BaseException | None:
        """Wait for the end of the call, and return its exception or None.

        Raises:
            TimeoutError: If the call has not ended within the timeout. It continues.
            CancelledError: If the call was cancelled.
        """
        self._wait(timeout)
        error = super().exception(0)
        self.error_seen = self.error_seen or error is not None
        return error

    @uninterrupted  # As in `_end`.
    def cancel(self) -> bool:
        """Cancel the call. Return False if it has ended."""
        if self.cancelled():
            return True
        # In this order, because the run may end before the next line.
        if not super().cancel():
            return False
        with self._condition:
            if self._state == "CANCELLED":  # Otherwise, another thread was faster.
                self.set_running_or_notify_cancel()
        if self.run is not None:
            self.run.cancel()
        return True

    def running(self) -> bool:
        """Whether the call was sent to the cluster and has not ended."""
        return self.run is not None and not self.done()

    def __repr__(self) -> str:
        # The base class must not know that the call runs, because `cancel` would then refuse.
        return super().__repr__().replace("state=pending", "state=running" if self.running() else "state=pending")

    def ref(self) -> Ref:
        """Return a reference to the result, for use as an argument in workflows on the same cluster.

        Raises:
            StepNotFinishedError: If the call has not ended.
            Exception: The exception of the call.
        """
        if self.done():
            super().result()
        if self.run is None:
            raise StepNotFinishedError("the call is waiting for other calls. Wait for it: future.result()")
        found: Ref = self.run.ref(self.run.workflow.steps[0].name)
        return found

    def on_end(self, callback: Callable[[], object]) -> None:
        """Call `callback()` when the call has ended, on any thread. It must not block, unlike a done callback."""
        with self._condition:
            if not self.done():
                self._on_end.append(callback)
                return
        callback()

    def __reduce_ex__(self, protocol: object) -> NoReturn:
        raise UnserialisableRunError("a future cannot be pickled. In a workflow, use future.ref()")

    def start(self, start: Callable[[], Run], needs: list[CallFuture]) -> None:
        """Start the call when the futures in its arguments have ended. These are removed from the list `needs`."""
        while needs and needs[-1].done():
            needs.pop()
        if needs:
            _starts.call_after(needs.pop(), partial(self.start, start, needs))
            return
        if self.done():
            return  # It was cancelled in the meantime.
        try:
            self.run = start()
        except CancelledError:
            self.cancel()
            return
        except Exception as error:  # noqa: BLE001  # as in other executors, the future raises all errors
            self._end(error)
            return
        if self.cancelled():
            self.run.cancel()
        self.run.at_end(self._run_ended)

    # --- helpers ---

    @property
    def error(self) -> BaseException | None:
        """The exception, if the call has ended with one. Reading it does not change `error_seen`."""
        return super().exception(0) if self.done() and not self.cancelled() else None

    def _wait(self, timeout: float | None) -> None:
        if self.done():
            return
        try:
            ended = wait(self, self._done, timeout)
        except KeyboardInterrupt:
            self.cancel()
            raise
        if not ended:
            raise TimeoutError(f"the call has not ended after {timeout:g} s and continues. Use cancel() to stop it")

    def _run_ended(self) -> None:
        assert self.run is not None
        self._end(self.run.exception)

    @uninterrupted  # Otherwise, it could count as done without notifying those that wait for it.
    def _end(self, error: Exception | None) -> None:
        with suppress(InvalidStateError):  # It was cancelled.
            self.set_result(None) if error is None else self.set_exception(error)

    def _invoke_callbacks(self) -> None:
        """Called by the base class when the future has ended, once."""
        self._done.set()
        # The callbacks can refer to this future, which would then only be freed by the garbage collector.
        callbacks, self._on_end = self._on_end, []
        context, self._context = self._context, contextvars.Context()  # It refers to the open run, if any.
        for callback in callbacks:
            callback()
        if self._done_callbacks:  # type: ignore[attr-defined]
            # The current thread may be passing messages of a node, and a callback of the user may block.
            callback = partial(context.run, super()._invoke_callbacks)  # type: ignore[misc]
            runtime.Thread(target=callback, name="mpreg-callback", daemon=True).start()


def futures_in(values: Collection[Any]) -> list[CallFuture]:
    """Return the futures in some values, including those in containers."""
    if are_immutable(values):
        return []
    return find((values,), CallFuture)


class _Place(int):
    """Represents a future while arguments are copied: its position in a list."""


def copied_except_futures(
    args: tuple[Any, ...], kwargs: dict[str, Any], futures: list[CallFuture]
) -> tuple[tuple[Any, ...], dict[str, Any]]:
    """Copy arguments, but not the futures in them, which would keep their containers from being copied."""
    values = (*args, *kwargs.values())
    if are_immutable([value for value in values if type(value) is not CallFuture]):
        return args, kwargs
    try:
        find(filter(is_container, values), CallFuture, MAX_DEPTH)
    except TooDeepError:
        return args, kwargs  # The call fails when it starts.
    places = {future: _Place(position) for position, future in enumerate(futures)}
    copies = copied_arguments(*substitute((args, kwargs), places.__getitem__, CallFuture))
    args, kwargs = substitute(copies, futures.__getitem__, _Place)
    return args, kwargs


def results_of(calls: list[CallFuture], timeout: float | None) -> Iterator[Any]:
    """Yield the results of calls in order. At the end, cancel the others. See `results_in_order`."""
    until_s = None if timeout is None else runtime.monotonic() + timeout
    left = deque(calls)

    def results() -> Iterator[Any]:
        try:
            while left:
                try:
                    left[0]._wait(None if until_s is None else max(0.0, until_s - runtime.monotonic()))
                except TimeoutError:
                    raise TimeoutError(MAP_TIMEOUT) from None
                yield left.popleft().result()
        finally:
            for call in left:
                call.cancel()

    return map(hide_internal_frames(next), repeat(results()))


def close_after(
    calls: Collection[CallFuture | Run], close: Callable[[], object], *, blocks: bool, cancel: bool
) -> None:
    """Close a client or cluster after its calls have ended.

    Args:
        blocks: Whether to block until it is closed.
        cancel: Whether to cancel the calls instead of waiting for them.
    """

    def end() -> None:
        try:
            for call in tuple(calls):
                wait(call, call._done, None)
        finally:
            close()

    if cancel:
        for call in tuple(calls):
            call.cancel()
    if blocks or not calls:
        end()
    else:
        runtime.Thread(target=end, name="mpreg-shutdown", daemon=True).start()


class _StartThread:
    """Starts calls that wait for others, on a daemon thread, which exists while there are any."""

    def __init__(self) -> None:
        self._lock = runtime.Lock()
        self._waiting = 0

    def call_after(self, future: CallFuture, function: Callable[[], object]) -> None:
        with self._lock:
            if not self._waiting:
                self._ready: runtime.SimpleQueue[Callable[[], object]] = runtime.SimpleQueue()
                runtime.Thread(target=self._work, args=(self._ready,), name="mpreg-starts", daemon=True).start()
            self._waiting += 1
            ready = self._ready
        future.on_end(partial(ready.put, function))

    def _work(self, ready: runtime.SimpleQueue[Callable[[], object]]) -> None:
        while True:
            try:
                ready.get()()
            except BaseException:
                _logger.exception("a call could not be started")  # The others must still start.
            with self._lock:
                self._waiting -= 1
                if not self._waiting:
                    return


_starts = _StartThread()
