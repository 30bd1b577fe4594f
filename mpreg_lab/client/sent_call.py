"""SentCall: a single call over a socket. Its client builds a run only if something unusual happens."""

from __future__ import annotations

from collections.abc import Callable
from contextvars import Context
from functools import partial
from typing import Any

from mpreg_lab import runtime
from mpreg_lab.engine.settings.caller_context import contexts
from mpreg_lab.protocol.messages import CallReturned, Message, PlainAnswer, PlainCall, RunDone, Submit
from mpreg_lab.protocol.plain_calls import Answered, changes_of, is_plain, submit_of_step
from mpreg_lab.support.user_warnings import user_line
from mpreg_lab.transport.single_call import Answer, SingleCall
from mpreg_lab.types import NodeName, RunId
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
    """A call that stands for a run of one step, so it can wait for a slot and outlast a connection.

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
        self._changes: RecordChanges | Answered | None = None
        self._arguments = arguments
        self._settings = settings
        self._new_run = new_run
        self._user_line = user_line()

    def end(self, answer: Answer) -> None:
        contexts.pop(self.id, None)
        super().end(answer)

    def submit(self) -> Submit:
        """Return the message that starts it. It is not kept: the garbage collector would visit it for each call."""
        return submit_of_step(self.id, self.step, self._arguments, shape_of(self.step), self._settings)

    def plain(self) -> PlainCall | None:
        """Return the short form of that message. None: the call has options."""
        step = self.step
        if not is_plain(step):
            return None
        shape = shape_of(step)
        return PlainCall(
            self.id, step.name, step.function, step.resources, step.node, self._arguments, shape, self._settings
        )

    def take_answer(self, answer: PlainAnswer, nodes: tuple[NodeName, ...]) -> None:
        """End the call with its result."""
        self._changes = Answered(answer, self.step.name, nodes)
        self.end(CallReturned(0, 1, 0.0, 0.0, 0.0, answer.value))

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
        if (changes := self.changes) is None:
            return None
        record = plan_of_call(self.step).record()
        record.apply(changes)
        return record

    @property
    def changes(self) -> RecordChanges | None:
        """What `record` is built from."""
        found = self._changes
        return changes_of(found.answer, found.nodes) if isinstance(found, Answered) else found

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
