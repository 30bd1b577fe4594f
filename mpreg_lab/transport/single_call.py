"""SingleCall: a call that is not part of a run."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from mpreg_lab import runtime, terminal
from mpreg_lab.errors import MpregError, RunCancelledError
from mpreg_lab.protocol.messages import CallFailed, CallReturned
from mpreg_lab.step_context import cancel_with_step
from mpreg_lab.types import NodeName, RunId
from mpreg_lab.values.copies.differences import warn_again
from mpreg_lab.values.payload import add_note, loaded_error
from mpreg_lab.workflow.model import Step
from mpreg_lab.workflow.plan import function_name

Answer = CallReturned | CallFailed | MpregError | None
"""The outcome, or why there is none. None: the call has not started and needs a run, for example to wait for a slot."""


class SingleCall:
    """A call that a client gives to a node in the same process. It is passed as an object, and never sent in a frame.

    Attributes:
        id: Unique, like the id of a run.
        step: The function and its arguments.
        node: The node that executes it, as soon as it is known.
        sent: Whether the node received it in a message.
        lends_slot: Whether the function has released its slot while it waits for other steps.
        waited_s: How long it has waited for a slot of an MPREG server. Infinite while it waits.
        has_ended: Whether there is an answer.
        answer: See Answer.
    """

    def __init__(self, call_id: RunId, step: Step, cancel: Callable[[RunId], object]) -> None:
        self.id = call_id
        self.step = step
        self.node: NodeName | None = None
        self.sent = False
        self.lends_slot = False
        self.waited_s = 0.0
        self.has_ended = False
        self.answer: Answer = None
        self._cancel = cancel
        self._callbacks: list[Callable[[], object]] = []
        cancel_with_step(self)

    def end(self, answer: Answer) -> None:
        """Set the answer. Can be called on any thread; further calls have no effect."""
        if not self.has_ended:
            self.answer = answer
            self.has_ended = True
            self._notify()

    def on_end(self, callback: Callable[[], object]) -> None:
        """Call a function when there is an answer, immediately if this is already the case. It must not block."""
        self._callbacks.append(callback)
        if self.has_ended:
            self._notify()

    def new_event(self) -> runtime.Event:
        """Return an event that is set at the end. Awaited calls need none, and it is a fifth of their objects."""
        ended = runtime.Event()
        self.on_end(ended.set)
        return ended

    def cancel(self) -> None:
        self.end(RunCancelledError("the call was cancelled"))
        self._cancel(self.id)

    def result(self) -> Any:
        """Print the output of the call, and return its result or raise its exception."""
        answer = self.answer
        if isinstance(answer, MpregError):
            raise answer
        assert answer is not None
        if answer.printed:
            terminal.write(warn_again(answer.printed))
        if isinstance(answer, CallReturned):
            assert answer.value is not None
            return answer.value.value()
        error = loaded_error(answer.error)
        add_note(error, f"in step {self.step.name!r} ({function_name(self.step)}) on node {self.node!r}, attempt 1")
        raise error

    def _notify(self) -> None:
        while self._callbacks:
            try:
                callback = self._callbacks.pop()
            except IndexError:  # Another thread may have called the last one.
                return
            callback()
