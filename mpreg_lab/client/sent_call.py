"""SentCall: a single call over a socket. Its client builds a run only if something unusual happens."""

from __future__ import annotations

from collections.abc import Callable
from contextvars import Context
from functools import partial
from typing import Any

from msgspec.structs import replace

from mpreg_lab import runtime
from mpreg_lab.protocol.messages import CallReturned, Message, RunDone, Submit
from mpreg_lab.support.user_warnings import user_line
from mpreg_lab.transport.single_call import SingleCall
from mpreg_lab.types import RunId
from mpreg_lab.values.payload import Payload
from mpreg_lab.workflow.model import Step, Workflow
from mpreg_lab.workflow.plan import Plan, plan_of, shape_of
from mpreg_lab.workflow.record import RecordChanges, RunRecord

from .runs.run import Run

_SEE_RUN = CallReturned(0, 1, 0.0, 0.0, 0.0)
"""The answer of a call whose outcome is that of its run."""


def plan_of_call(step: Step) -> Plan:
    """Return the plan of a run that has only this step."""
    return plan_of(Workflow((step,)), {step.name: 0}, ((),))


class SentCall(SingleCall):
    """A call in the messages of a run of one step, so it can wait for a slot and outlast a connection.

    Output, errors, progress and the loss of the connection are all left to `Run`.

    Args:
        step: The call. It has no references.
        arguments: `(args, kwargs)`, already pickled.
        new_run: Returns a run with this id and this plan.

    Attributes:
        is_sent: Whether its Submit has left.
        result_bytes: The size of the result that `take` has found.
        run: None until `as_run` has been called.
    """

    def __init__(
        self,
        step: Step,
        arguments: Payload,
        settings: str,
        new_run: Callable[[RunId, Plan], Run],
        cancel: Callable[[RunId], object],
    ) -> None:
        super().__init__(RunId(runtime.token_hex(16)), step, cancel)
        self.is_sent = False
        self.result_bytes = 0
        self.run: Run | None = None
        self._changes: RecordChanges | None = None
        self._arguments = arguments
        self._settings = settings
        self._new_run = new_run
        self._user_line = user_line()

    def submit(self) -> Submit:
        """Return the message that starts it. It is not kept: the garbage collector would visit it for each call."""
        step = self.step
        workflow = Workflow((replace(step, args=(), kwargs={}),))
        shapes = (shape_of(step),)
        return Submit(
            self.id, workflow, ((),), (self._arguments,), shapes, keep=True, settings=self._settings, is_call=True
        )

    def take(self, message: Message) -> bool:
        """End the call if the first message about it has nothing but its result. Otherwise, return False."""
        if not isinstance(message, RunDone) or message.changes.since or message.errors or message.refused:
            return False
        value, row = message.results.get(self.step.name), message.changes.rows.get(0)
        if value is None or row is None or row.printed:
            return False
        self.result_bytes = value.packed_bytes
        self._changes = message.changes
        self.end(CallReturned(0, 1, 0.0, 0.0, 0.0, value))
        return True

    def record(self) -> RunRecord | None:
        """Build the record that the entry node has sent with the result. None: `take` has not ended the call."""
        if self._changes is None:
            return None
        record = plan_of_call(self.step).record()
        record.apply(self._changes)
        return record

    @property
    def changes(self) -> RecordChanges | None:
        """What `record` is built from."""
        return self._changes

    def as_run(self) -> Run:
        """Build the run that the call is from now on."""
        # In an empty context, because the current one is not that of the caller, and may belong to a step.
        run = self.run = Context().run(self._new_run, self.id, plan_of_call(self.step))
        run._user_line = self._user_line
        run.at_end(partial(self.end, _SEE_RUN))
        return run

    def result(self) -> Any:
        if self.run is None or self.answer is not _SEE_RUN:
            return super().result()
        try:
            return self.run.wait().single_result()
        finally:
            self.run.print_output()
