"""Lets the change of a control, such as a slider, wait until the running callback of a widget has ended.

A callback that waits for a run keeps the kernel's loop running: see `waiting`. The callback of a newer change would run
inside of it and end first, so that the older result would stay on the page.
"""

from __future__ import annotations

import asyncio
import contextvars
import sys
import traceback
from collections import deque
from collections.abc import Callable
from typing import Any, NamedTuple

OF_WIDGETS = frozenset({"comm_open", "comm_msg", "comm_close"})


class ShellMessage(NamedTuple):
    """A message that has arrived on the shell channel.

    Attributes:
        kind: Its type. Empty: it is invalid or not signed correctly, which the kernel handles.
        context: The context of its arrival, because the next cell must not see that of the waiting one.
        control: The widget that it is for. None: there is none, or it is one of our views.
        is_change: Whether it sets a value of `control`.
    """

    frames: Any
    kind: str
    context: contextvars.Context
    control: Any = None
    is_change: bool = False


def read_message(session: Any, frames: Any) -> ShellMessage:
    """Describe a message, which the kernel can still receive afterwards."""
    context = contextvars.copy_context()
    kind, content = peek(session, frames)
    match content:
        case {"comm_id": str(comm_id), "data": {"method": method}} if (control := _control(comm_id)) is not None:
            return ShellMessage(frames, kind, context, control, is_change=method == "update")
    return ShellMessage(frames, kind, context)


def peek(session: Any, frames: Any) -> tuple[str, object]:
    """Return the kind of a message, and its content if it is for a widget. See `ShellMessage.kind`."""
    try:
        _, parts = session.feed_identities(frames, copy=False)
        # With its content, the session would note the signature, and refuse it the next time.
        message = session.deserialize(parts, content=False, copy=False)
        kind = str(message["header"]["msg_type"])
        return kind, session.unpack(message["content"]) if kind == "comm_msg" else None
    except KeyError, TypeError, ValueError:
        return "", None


def is_in_callback(kernel: Any) -> bool:
    """Whether this thread is handling a message of a widget. The parent message also outlasts that, in tasks."""
    handler = getattr(kernel.shell_handlers.get("comm_msg"), "__code__", None)
    return any(frame.f_code is handler for frame, _ in traceback.walk_stack(sys._getframe()))


def has_callback(control: Any) -> bool:
    """Whether code observes a control, besides the methods of the control itself."""
    from traitlets import EventHandler

    observers = [each for kinds in control._trait_notifiers.values() for of_kind in kinds.values() for each in of_kind]
    return not all(isinstance(each, EventHandler) for each in observers)


class Backlog:
    """Receives the shell channel until a callback has ended, and then passes its messages to the kernel in order.

    The kernel's own queue does not do: ipykernel 7.4 lets messages of widgets pass it, so they would run in the next
    wait. Create it in the task of the callback.

    Attributes:
        usual: The kernel's own receiver.
    """

    def __init__(self, session: Any, stream: Any) -> None:
        self.messages: deque[ShellMessage] = deque()
        self.has_ended = False
        self._session = session
        self._stream = stream
        self.usual: Callable[[Any], Any] = stream._recv_callback
        stream.on_recv(self._receive, copy=False)
        self._task = asyncio.ensure_future(self._pass_on(asyncio.current_task()))

    def _receive(self, frames: Any) -> None:
        self.messages.append(read_message(self._session, frames))

    async def _pass_on(self, callback: asyncio.Task[Any] | None) -> None:
        try:
            if callback is not None:
                await asyncio.wait([callback])
            while first := next((each for each in self.messages if each.kind in OF_WIDGETS), None):
                self.messages.remove(first)
                await asyncio.wait([asyncio.create_task(self.usual(first.frames), context=first.context)])
        finally:
            self.has_ended = True
            if self._stream._recv_callback == self._receive:  # Otherwise, a cell or a task has begun to wait.
                self._stream.on_recv(self.usual, copy=False)
            for message in self.messages:
                message.context.run(self._stream._run_callback, self.usual, message.frames)


def _control(comm_id: str) -> Any:
    module = sys.modules.get("ipywidgets.widgets.widget")
    if module is None:
        return None
    widgets = module._instances if hasattr(module, "_instances") else module.Widget.widgets  # ipywidgets 7
    widget = widgets.get(comm_id)
    # Adding a trait, as anywidget does, gives a widget a subclass.
    is_ours = any(kind.__module__.startswith("mpreg_lab.") for kind in type(widget).__mro__)
    return None if is_ours else widget
