"""Futures: single calls whose results can be arguments of further calls, as in `concurrent.futures`."""

from __future__ import annotations

import contextvars
from collections.abc import Callable, Collection
from concurrent.futures import Future, InvalidStateError
from contextlib import suppress
from functools import partial
from typing import Any, NoReturn, TypeVar
from weakref import WeakKeyDictionary

from msgspec.structs import replace

from mpreg_lab import runtime, terminal
from mpreg_lab.client.blocking import hide_internal_frames
from mpreg_lab.client.runs.rows import RowRun
from mpreg_lab.client.runs.run import Run
from mpreg_lab.client.runs.step_queue import SubmittedStep, when_ended
from mpreg_lab.errors import RemoteError, StepNotFinishedError, UnserialisableRunError
from mpreg_lab.log_records import deliver
from mpreg_lab.step_context import cancel_with_step
from mpreg_lab.support.loop_thread import uninterrupted
from mpreg_lab.support.public import public_dir
from mpreg_lab.types import Result
from mpreg_lab.values.copies.copying import are_immutable
from mpreg_lab.values.copies.differences import warn_again
from mpreg_lab.workflow.model import Ref, Step, Workflow, with_references
from mpreg_lab.workflow.plan import EARLIER_RESULT, validate
from mpreg_lab.workflow.steps.containers import find

from .call_runs import RunOfRows
from .progress import Waiters, progress_of_calls
from .repeated_draws import Draws, PassedGenerators

E = TypeVar("E", bound=BaseException)

CALLBACK_THREAD = "mpreg-callback"

new_future_listeners: list[Callable[[CallFuture[Any]], object]] = []
"""Each gets every new future, on the thread that submits it."""


class CallFuture(Future[Result]):
    """The future result of a call, as returned by `cluster.submit(function, ...)`.

    As an argument of another call, it represents the result: that call starts when the result is available, and the
    result is only sent to the node that needs it. An interrupt of `result()` or `exception()` cancels the call.

    Attributes:
        thread: The id of the thread that submitted the call.
    """

    row: SubmittedStep | None = None
    """None: the call could not be submitted."""
    _run: Run | None = None
    _done: runtime.Event | None = None
    output: list[str] | None = None
    """What the call has printed, until it is printed here."""
    cluster: object = None
    """The cluster, while only it has the result."""
    _fetch_error: Exception | None = None
    """Why the result could not be fetched before the cluster ended."""
    _generators: PassedGenerators | None = None
    _callbacks_done: runtime.Event | None = None
    _after_callbacks: Callable[[], object] | None = None

    __dir__ = public_dir

    def __init__(self) -> None:
        super().__init__()
        self.thread = runtime.current_thread().ident
        self._on_end: list[Callable[[], object]] = []
        self._context: contextvars.Context | None = contextvars.copy_context()
        self.error_seen = False
        """Whether `result` or `exception` has raised or returned the exception of the call."""
        cancel_with_step(self)
        for listener in new_future_listeners:
            listener(self)

    @hide_internal_frames
    def result(self, timeout: float | None = None) -> Result:
        """Wait for the result and return it. The output of the call is printed, once.

        Raises:
            TimeoutError: If the call has not ended within the timeout. It continues.
            CancelledError: If the call was cancelled.
            Exception: The exception of the call.
        """
        if self._state != "FINISHED":  # The methods of the base class take a lock each.
            self._wait(timeout)
        row = self.row
        if self.output:
            print_output(self.output)
        if (error := self._exception) is not None:
            self._note_error()
            raise with_exit(error)
        value: Any = self._result if self._state == "FINISHED" else super().result(0)
        if row is not None:
            if self._fetch_error is not None:
                raise self._fetch_error
            value, self.cluster = _run_of(row).result_of(row), None
        return value  # type: ignore[no-any-return]  # A cast would be a call.

    def _get_snapshot(self) -> tuple[bool, bool, Any, BaseException | None]:
        """Return whether it is done and cancelled, its result and its exception.

        From Python 3.15, asyncio calls this instead of `result`, and would miss a value that is still in the run.
        """
        if not self.done():
            return False, False, None, None
        if self.cancelled():
            return True, True, None, None
        if (error := self.exception()) is not None:
            return True, False, None, error
        try:
            return True, False, self.result(), None
        except Exception as unloadable:  # noqa: BLE001  # the caller that awaits it would otherwise wait for ever
            return True, False, None, unloadable

    @hide_internal_frames
    def exception(self, timeout: float | None = None) -> BaseException | None:
        """Wait for the end of the call, and return its exception or None.

        Raises:
            TimeoutError: If the call has not ended within the timeout. It continues.
            CancelledError: If the call was cancelled.
        """
        self._wait(timeout)
        self._note_error()
        return super().exception(0)

    @uninterrupted  # As in `_end`.
    def cancel(self) -> bool:
        """Cancel the call. Return False if it has ended."""
        if self.cancelled():
            return True
        # In this order, because the row may end before the next line.
        if not super().cancel():
            return False
        with self._condition:
            if self._state == "CANCELLED":  # Otherwise, another thread was faster.
                self.set_running_or_notify_cancel()
        if (row := self.row) is not None and not row.ended:
            _run_of(row).queue.drop([row])
        return True

    def running(self) -> bool:
        """Whether the call was sent to a node and has not ended."""
        row = self.row
        if row is None or self.done():
            return False
        table = row.run.record.table
        return 0 <= row.key < len(table) and table.sent_s[row.key] is not None

    def __repr__(self) -> str:
        # The base class must not know that the call runs, because `cancel` would then refuse.
        return super().__repr__().replace("state=pending", "state=running" if self.running() else "state=pending")

    @property
    def run(self) -> Run | None:
        """The run of the call, with its node, times and output. None while the call waits for the results of others."""
        row = self.row
        if self._run is not None or row is None:
            return self._run
        whole = _run_of(row)
        whole.queue.number()
        if row.key < 0:
            return None
        table = whole.record.table
        needs = table.needs[row.key]
        if not all(table.status[need].succeeded for need in needs):
            return None
        step = whole.step_of(row)
        # An input keeps its name in the whole run, unless this is the name of the call.
        names = {name: name if name != step.name else f"{name} 2" for name in (table.names[need] for need in needs)}
        if len({*names.values()}) < len(names):
            names[step.name] = f"earlier {step.name}"
        step = with_references(step, lambda ref: replace(ref, step=names[ref.step]), plain={})
        plan = validate(Workflow((step, *[Step(n, EARLIER_RESULT, (n,)) for n in names.values()]), step.name))
        run = RunOfRows(whole, plan, (row.key, *needs), (row.key,), row=row)
        with self._condition:
            self._run = self._run or run
        when_ended(row, lambda ended: run.row_ended(ended.key))
        return self._run

    def ref(self) -> Ref:
        """Return a reference to the result, for use as an argument in workflows on the same cluster.

        Raises:
            StepNotFinishedError: If the call has not ended.
            Exception: The exception of the call.
        """
        if self.done():
            super().result()
        if (run := self.run) is None:
            raise StepNotFinishedError("the call is waiting for other calls. Wait for it: future.result()")
        found: Ref = run.ref(run.workflow.steps[0].name)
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

    @property
    def error(self) -> BaseException | None:
        """The exception, if the call has ended with one. Reading it does not change `error_seen`."""
        return super().exception(0) if self.done() and not self.cancelled() else None

    # --- for the client ---

    def follow(self, row: SubmittedStep) -> None:
        """End when a row ends. Must be called before the row is added."""
        self.row = row
        row.on_end.append(self._row_ended)
        waiters = Waiters()
        waiters.run = _run_of(row)
        self._waiters: list[Any] = waiters  # With a narrower type, pyright would reject `as_completed(futures)`.

    def withdraw(self) -> None:
        """Cancel the call, unless it has started."""
        if self.row is not None:
            _run_of(self.row).queue.drop([self.row], unless_started=True)

    @property
    def is_unfetched(self) -> bool:
        """Whether the call, which has ended, has a result that is only on a node."""
        row = self.row
        return row is not None and not _run_of(row).holds_result(row) and not self.cancelled() and self.error is None

    def _fetch(self) -> None:
        """Bring the result into this process, because the cluster is about to end."""
        try:
            if self.row is not None:
                _run_of(self.row).fetch_result(self.row)
        except Exception as error:  # noqa: BLE001  # `result` raises it
            self._fetch_error = error.with_traceback(None)

    def _row_ended(self, row: SubmittedStep) -> None:
        run = _run_of(row)
        error = None
        if printed := run.table.printed.get(row.key):
            if self._generators is not None:
                error = _draws.setdefault(run, Draws(self._generators)).error_for(printed)
            deliver(printed, waits=False)  # Now, because the result may never be requested.
            self.output = [terminal.without_repeats(printed, _notes.setdefault(run, set()))]
        if run.was_cancelled(row.key):
            self.cancel()
        else:
            own = None if run.replaces(row.key) else run.error_of(row.key)
            self.end(error if own is None else own)

    @uninterrupted  # Otherwise, it could count as done without notifying those that wait for it.
    def end(self, error: Exception | None) -> None:
        try:
            if error is None:
                self.set_result(None)  # type: ignore[arg-type]  # `result` takes the value from the run.
            else:
                self.set_exception(error)
        except InvalidStateError:
            return  # It was cancelled.

    def _ended(self) -> runtime.Event:
        """Return an event that is set when the call has ended. Most futures never need one."""
        with self._condition:
            if self._done is None:
                self._done = runtime.Event()
                if self.done():
                    self._done.set()
            return self._done

    def _called_back(self) -> runtime.Event | None:
        """Return an event that is set when the done callbacks have returned. None: the ended call has none."""
        if not self._done_callbacks:  # type: ignore[attr-defined]
            return None
        with self._condition:
            self._callbacks_done = self._callbacks_done or runtime.Event()
            return self._callbacks_done

    def after_callbacks(self, function: Callable[[], object]) -> bool:
        """Call a function when the done callbacks have returned. Return False instead if the ended call has none."""
        if self._called_back() is None:
            return False
        self._after_callbacks = function
        return True

    def _wait(self, timeout: float | None) -> None:
        if self.done():
            return
        try:
            runs = () if self.row is None else (_run_of(self.row),)
            ended = progress_of_calls(runs).wait(self, self._ended(), timeout)
        except KeyboardInterrupt:
            self.cancel()
            raise
        if not ended:
            raise TimeoutError(f"the call has not ended after {timeout:g} s and continues. Use cancel() to stop it")

    def _note_error(self) -> None:
        if (error := self.error) is not None:
            self.error_seen = True
            if self.row is not None:
                _run_of(self.row).received(error)

    def _invoke_callbacks(self) -> None:
        """Called by the base class when the future has ended, once."""
        # The callbacks can refer to this future, which would then only be freed by the garbage collector.
        callbacks, self._on_end = self._on_end, []
        context, self._context = self._context, None  # It refers to the open run, if any.
        if self._done is not None:
            self._done.set()  # First, because a cell that a callback wakes reads this event.
        for callback in callbacks:
            callback()
        if self._done_callbacks and context is not None:  # type: ignore[attr-defined]
            # The current thread may be passing messages of a node, and a callback of the user may block.
            try:
                runtime.Thread(target=partial(context.run, self._call_back), name=CALLBACK_THREAD, daemon=True).start()
            except RuntimeError:  # Python is shutting down, or there is no memory for a thread.
                context.run(self._call_back)

    def _call_back(self) -> None:
        try:
            super()._invoke_callbacks()  # type: ignore[misc]
        finally:
            after, self._after_callbacks = self._after_callbacks, None
            if after is not None:
                after()
            if (called_back := self._called_back()) is not None:
                called_back.set()


class _RemoteExitError(RemoteError, SystemExit):
    """The function has called `sys.exit`. As with other executors, this ends the program unless it is caught."""


def with_exit(error: E) -> E | RemoteError:
    """Return the exception to raise for that of a call. If the function has called `sys.exit`, it is a SystemExit."""
    if not isinstance(error, RemoteError) or type(error) is not RemoteError or error.type_name != "SystemExit":
        return error
    both = _RemoteExitError(*error.args)
    vars(both).update(vars(error))
    both.code = str(error)
    return both.with_traceback(error.__traceback__)


_notes: WeakKeyDictionary[RowRun, set[str]] = WeakKeyDictionary()
"""The notes that the calls of each run have printed."""
_draws: WeakKeyDictionary[RowRun, Draws] = WeakKeyDictionary()


def take_whole_output(future: CallFuture) -> str:
    """Return the output of a call that has some, for a loop that prints it. It has the notes of earlier loops too."""
    assert future.output
    printed = future.output.pop()
    row = future.row
    return printed if row is None else _run_of(row).table.printed.get(row.key, printed)


def print_output(output: list[str]) -> None:
    """Print the output of a call, unless this has been done."""
    with suppress(IndexError):
        terminal.write(warn_again(output.pop()))


def _run_of(row: SubmittedStep) -> RowRun:
    run: RowRun = row.run  # type: ignore[assignment]  # Only inputs are rows of other runs.
    return run


def futures_in(values: Collection[Any]) -> list[CallFuture]:
    """Return the futures in some values, including those in containers."""
    if are_immutable(values):
        return []
    return find((values,), CallFuture)
