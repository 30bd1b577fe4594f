"""Converts the short messages of single calls to those of runs, which they stand for."""

from __future__ import annotations

from functools import lru_cache

import msgspec
from msgspec.structs import astuple, replace

from mpreg_lab.types import FunctionName, NodeName, Resource, RunId, StepName
from mpreg_lab.values.payload import Payload
from mpreg_lab.workflow.model import Step, Workflow
from mpreg_lab.workflow.record import RecordChanges, RunStatus, StepState, StepStatus
from mpreg_lab.workflow.steps.step_options import RAISE

from .messages import PlainAnswer, PlainCall, RunDone, Submit

MOST_TOGETHER = 64
"""The number of calls or answers in one message. The receiver can begin while the sender prepares the next one."""
SMALL_BYTES = 4096
"""A call or an answer with a larger value has a message of its own, so that it delays no others."""

_FIRST_OPTION = Step.__struct_fields__.index("retries")


@lru_cache(maxsize=1024)
def plain_step(name: StepName, function: FunctionName, resources: frozenset[Resource], node: NodeName | None) -> Step:
    """Return a step without arguments and without further options."""
    return Step(name, function, resources=resources, node=node)


def is_plain(step: Step) -> bool:
    """Whether a step has no options, except where it runs."""
    plain = plain_step(step.name, step.function, step.resources, step.node)
    # An array as `on_error` cannot be compared.
    return step.on_error is RAISE and astuple(step)[_FIRST_OPTION:] == astuple(plain)[_FIRST_OPTION:]


def submit_of_step(
    run: RunId, step: Step, arguments: Payload, shape: tuple[int, tuple[str, ...]], settings: str
) -> Submit:
    """Return the message that starts a single call as a run."""
    workflow = Workflow((replace(step, args=(), kwargs={}),))
    return Submit(run, workflow, ((),), (arguments,), (shape,), keep=True, settings=settings, is_call=True)


def submit_of(call: PlainCall) -> Submit:
    """Return the message that a call stands for."""
    step = plain_step(call.name, call.function, call.resources, call.node)
    return submit_of_step(call.u, step, call.arguments, call.shape, call.settings)


def changes_of(answer: PlainAnswer, nodes: tuple[NodeName, ...]) -> RecordChanges:
    """Return the whole record of a call that has ended."""
    row = StepState(
        status=StepStatus.DONE,
        node=answer.node,
        attempts=1,
        ready_s=0.0,
        sent_s=answer.sent_s,
        started_s=answer.started_s,
        ended_s=answer.ended_s,
        known_s=answer.known_s,
        usage=answer.usage,
    )
    return RecordChanges(0, 1, {0: row}, RunStatus.DONE, answer.duration_s, answer.duration_s, nodes, ())


class Answered(msgspec.Struct, frozen=True):
    """An answer, with what its RunDone needs besides."""

    answer: PlainAnswer
    name: StepName
    nodes: tuple[NodeName, ...]

    def as_done(self) -> RunDone:
        answer = self.answer
        return RunDone(answer.u, {self.name: answer.value}, version=1, changes=changes_of(answer, self.nodes))
