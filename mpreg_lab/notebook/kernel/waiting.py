"""Keep the kernel responsive while a cell waits for a run: asyncio tasks, widgets and the Stop button.

A kernel executes cells on its event loop. A blocking cell therefore blocks the loop, and a click on Cancel would not be
processed before the cell ends. This module runs the loop again from within the cell (nest-asyncio2). Messages of
widgets, and the first questions of a reloaded page, are passed to their handlers. All other messages on the shell
channel, such as the next cell, are held back and passed to the kernel afterwards, in order. The change of a
control waits while a callback is running: see `controls`.

This requires private parts of ipykernel, pyzmq and asyncio. If one of them is missing, the cell only waits, and a
message appears once. Tested with ipykernel 7.0 to 7.4.

With the archived nest-asyncio, ipykernel 7.1 and later drop queued cells, so this uses its fork, as ipykernel 7.3 does.
Async methods alone would need `await` in every cell, and magics and displays cannot run on another thread.
"""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import inspect
import signal
import sys
import threading
from collections import deque
from collections.abc import Callable, Iterator
from types import FrameType
from typing import Any

from mpreg_lab.client import blocking
from mpreg_lab.client.blocking import plain_wait
from mpreg_lab.client.frontend import Waitable
from mpreg_lab.support.loop_thread import LoopThread
from mpreg_lab.values.inspection.libraries import imported

from .controls import OF_WIDGETS, Backlog, ShellMessage, has_callback, is_in_callback, read_message

_WAITS = (LoopThread.wait.__code__, blocking.wait.__code__)
"""The functions in which a callback waits for a cluster."""
_BEAT_S = 0.1
"""The interval at which the loop checks for signals. A signal that arrives on another thread does not wake it."""
_OF_NEW_PAGES = frozenset({"kernel_info_request", "comm_info_request"})
"""A page that was reloaded restores no widgets until these are answered."""
_NEEDED = ("get_parent", "iopub_socket", "session", "set_parent", "shell_handlers", "_parent_ident", "_publish_status")


class _UnknownKernelError(Exception):
    """The kernel is not supported. The message contains the reason."""


def wait(run: Waitable, ended: threading.Event, timeout_s: float | None) -> bool:
    """Wait for a run while the kernel stays responsive. An interrupt cancels the run at once.

    Raises:
        KeyboardInterrupt: If the wait was interrupted, or the kernel is shutting down.
    """
    base = imported("ipykernel.kernelbase")
    if base is None or not base.Kernel.initialized():
        return plain_wait(ended, timeout_s)
    kernel = base.Kernel.instance()
    try:
        loop = asyncio.get_running_loop()
    except RuntimeError:
        return plain_wait(ended, timeout_s)
    if loop is not getattr(getattr(kernel, "io_loop", None), "asyncio_loop", None):
        return plain_wait(ended, timeout_s)  # This is the loop of a subshell.
    try:
        channel = _ShellChannel(kernel, loop)
        _make_reentrant(loop)
    except _UnknownKernelError as reason:
        text = f"While a cell waits for a run, Cancel and asyncio tasks wait too: {reason}. The Stop button still works"
        if text not in _said:
            _said.add(text)
            sys.stderr.write(f"mpreg_lab: {text}.\n")
        return plain_wait(ended, timeout_s)
    _NestedLoop(loop, run).run(channel, timeout_s)
    return ended.is_set()


_said: set[str] = set()
"""The messages that have been printed. Each appears once."""


class _NestedLoop:
    """Runs the loop until the run has ended, the timeout has expired, or an interrupt arrives."""

    def __init__(self, loop: asyncio.AbstractEventLoop, run: Waitable) -> None:
        self._loop = loop
        self._run = run
        self._over: asyncio.Future[None] = loop.create_future()
        self._interrupted = False

    def run(self, channel: _ShellChannel, timeout_s: float | None) -> None:
        self._run.on_end(self._finish_soon)
        beat = self._loop.call_later(_BEAT_S, self._beat)
        timer = self._loop.call_later(timeout_s, self._finish) if timeout_s is not None else None
        try:
            # This must be the outermost context, so that no interrupt arrives between the others.
            with self._interrupts_between_callbacks(), channel.for_widgets_only():
                self._run_loop()
        finally:
            self._over.cancel()
            beat.cancel()
            if timer is not None:
                timer.cancel()
        if self._interrupted:
            raise KeyboardInterrupt

    def _run_loop(self) -> None:
        try:
            self._loop.run_until_complete(self._over)
        except RuntimeError:
            if self._over.done():
                raise
            # The loop was stopped because the kernel is shutting down, and it is waiting for this cell.
            self._run.cancel()
            self._interrupted = True

    def _beat(self) -> None:
        if not self._over.done():
            self._loop.call_later(_BEAT_S, self._beat)

    def _finish(self) -> None:
        if not self._over.done():
            self._over.set_result(None)

    def _finish_soon(self) -> None:
        # The loop was closed in the meantime, so no caller is waiting on it.
        with contextlib.suppress(RuntimeError):
            self._loop.call_soon_threadsafe(self._finish)

    @contextlib.contextmanager
    def _interrupts_between_callbacks(self) -> Iterator[None]:
        """End the wait between two callbacks of the loop.

        An interrupt inside a callback would end a task, or lose a message, that does not belong to us. Only a second
        interrupt does that, in case a callback blocks. The first one does it if the callback waits for the cluster.
        """
        usual = signal.signal(signal.SIGINT, self._interrupt)
        try:
            yield
        finally:
            signal.signal(signal.SIGINT, signal.SIG_DFL if usual is None else usual)

    def _interrupt(self, _signal: int, frame: FrameType | None) -> None:
        if self._interrupted and not self._over.done():
            raise KeyboardInterrupt
        self._interrupted = True
        self._run.cancel()
        self._finish_soon()
        while frame is not None and frame.f_code is not _NestedLoop._run_loop.__code__:
            if frame.f_code in _WAITS:
                raise KeyboardInterrupt  # A callback waits for the cluster, possibly for a long time.
            frame = frame.f_back


class _ShellChannel:
    """The shell channel of a kernel during a cell.

    Must be created in the cell, where the kernel knows the parent message.
    """

    def __init__(self, kernel: Any, loop: asyncio.AbstractEventLoop) -> None:
        missing = [name for name in _NEEDED if not hasattr(kernel, name)]
        if missing:
            raise _UnknownKernelError(f"this kernel has no {', '.join(missing)}")
        self._kernel = kernel
        self._loop = loop
        self._stream = _stream_of_main_shell(kernel)
        self._usual: Callable[[Any], object] = self._stream._recv_callback
        self._arrived: deque[ShellMessage] = deque()
        self._changes: deque[ShellMessage] = deque()
        self._held: list[ShellMessage] = []
        self._context = contextvars.copy_context()
        self._cell = (kernel._parent_ident["shell"], kernel.get_parent("shell"))

    @contextlib.contextmanager
    def for_widgets_only(self) -> Iterator[None]:
        """Handle messages of widgets, and hold back all others until the end."""
        receiver = getattr(self._usual, "__self__", None)
        if isinstance(receiver, _ShellChannel):
            # A callback of a waiting cell is itself waiting for another run.
            yield
            return
        backlog = receiver if isinstance(receiver, Backlog) else None
        while backlog is not None and backlog.messages:
            self._sort(backlog.messages.popleft())
        self._stream.on_recv(self._receive, copy=False)
        try:
            yield
        finally:
            try:
                while self._arrived:
                    self._deliver_next()
            finally:
                self._hand_back(backlog)

    def _hand_back(self, backlog: Backlog | None) -> None:
        """Pass on what was held back. At once, because the loop may already be about to receive the next message."""
        if backlog is not None and backlog.has_ended:
            self._usual, backlog = backlog.usual, None
        self._stream.on_recv(self._usual, copy=False)
        # ipykernel 6 handles all messages in one endless task, whose queue keeps their order.
        has_task_for_each = backlog is not None or inspect.iscoroutinefunction(self._usual)
        if has_task_for_each and is_in_callback(self._kernel):
            backlog = backlog or Backlog(self._kernel.session, self._stream)
            backlog.messages.extend((*self._changes, *self._held))
            return
        for message in (*self._changes, *self._held):  # The kernel only queues them here.
            message.context.run(self._stream._run_callback, self._usual, message.frames)

    def _receive(self, frames: Any) -> None:
        self._sort(read_message(self._kernel.session, frames))

    def _sort(self, message: ShellMessage) -> None:
        if message.kind in OF_WIDGETS | _OF_NEW_PAGES:
            # Schedule the handler, because no messages could be received while it waits for a run.
            self._arrived.append(message)
            self._loop.call_soon(self._deliver_next)
        else:
            self._held.append(message)

    def _deliver_next(self) -> None:
        if not self._arrived:
            return
        message = self._arrived.popleft()
        if message.is_change:
            self._changes.append(message)
        else:
            if message.control is not None:
                self._deliver_form()
            self._context.copy().run(self._deliver, message.frames)
        while self._changes and not is_in_callback(self._kernel):
            self._context.copy().run(self._deliver, self._changes.popleft().frames)

    def _deliver_form(self) -> None:
        """Deliver the changes that start no callback, because that of a click reads them, as in `interact_manual`."""
        for change in [each for each in self._changes if not has_callback(each.control)]:
            self._changes.remove(change)
            self._context.copy().run(self._deliver, change.frames)

    def _deliver(self, frames: Any) -> None:
        """Like the kernel's dispatch_shell, but without replacing the signal handler and the parent message."""
        kernel = self._kernel
        ident, message = kernel.session.feed_identities(frames, copy=False)
        message = kernel.session.deserialize(message, content=True, copy=False)
        kernel.set_parent(ident, message, channel="shell")
        kernel._publish_status("busy", "shell")
        try:
            handled = kernel.shell_handlers[message["header"]["msg_type"]](_replies(kernel), ident, message)
            if inspect.iscoroutine(handled):  # The answers to new pages are coroutines that never wait.
                with contextlib.closing(handled), contextlib.suppress(StopIteration):
                    handled.send(None)
        finally:
            _flush()
            kernel._publish_status("idle", "shell")
            kernel.set_parent(*self._cell, channel="shell")
            # Restore the busy status, because the notebook shows the latest one and the cell is still running.
            kernel._publish_status("busy", "shell")


def _stream_of_main_shell(kernel: Any) -> Any:
    """Return the stream of the main shell, behind the thread that distributes messages to subshells, if any."""
    thread = getattr(kernel, "shell_channel_thread", None)
    if thread is None:
        stream = getattr(kernel, "shell_stream", None)
    else:
        pair = getattr(getattr(thread, "manager", None), "_shell_channel_to_main", None)
        stream = getattr(pair, "to_stream", None)
    if not callable(getattr(stream, "_recv_callback", None)) or not hasattr(stream, "_run_callback"):
        raise _UnknownKernelError("this kernel has no known shell stream")
    return stream


def _replies(kernel: Any) -> Any:
    """Return the socket for replies of the main shell. With subshells, another thread owns the shell stream."""
    thread = getattr(kernel, "shell_channel_thread", None)
    return kernel.shell_stream if thread is None else thread.manager.get_subshell_to_shell_channel_socket(None)


def _make_reentrant(loop: asyncio.AbstractEventLoop) -> None:
    """Make this loop re-entrant, and nothing else.

    nest-asyncio2 patches all loops and tasks of the process, including those of clusters, and cannot be undone.
    Therefore, the loop first gets its own class, and all other changes are reverted.
    """
    if hasattr(loop, "_nest_patched"):
        if not hasattr(loop, "_nest_asyncio2"):
            # It loses queued cells with ipykernel 7.1 and later.
            raise _UnknownKernelError("the archived nest_asyncio was applied to its loop; use nest_asyncio2")
        return
    if not isinstance(loop, asyncio.BaseEventLoop):
        raise _UnknownKernelError(f"its event loop is a {type(loop).__name__}")
    import nest_asyncio2
    from tornado import concurrent

    with _unchanged(asyncio, asyncio.events, asyncio.futures, asyncio.tasks, concurrent):
        kind = type(loop)
        loop.__class__ = type(kind.__name__, (kind,), {})
        nest_asyncio2.apply(loop)


@contextlib.contextmanager
def _unchanged(*holders: object) -> Iterator[None]:
    """Restore the attributes of modules and classes on exit."""
    before = [dict(vars(holder)) for holder in holders]
    try:
        yield
    finally:
        for holder, attributes in zip(holders, before, strict=True):
            for name in vars(holder).keys() - attributes.keys():
                delattr(holder, name)
            for name, value in attributes.items():
                if vars(holder)[name] is not value:
                    setattr(holder, name, value)


def _flush() -> None:
    for stream in (sys.stdout, sys.stderr):
        if stream is not None:
            stream.flush()
