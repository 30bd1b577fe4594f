"""The Append messages of open runs: their order, and the checks of the steps in them."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from itertools import chain, repeat

from mpreg_lab.errors import ArgumentsError, MpregError, ProtocolError, RoutingError
from mpreg_lab.protocol.messages import Append, NewSteps, Submit
from mpreg_lab.workflow.model import Step
from mpreg_lab.workflow.scheduling.retries import patience_s

MOST_EARLY = 10_000
"""The maximum number of messages that wait for an earlier one."""

Check = Callable[[Step, int | None, tuple[str, ...]], None]
"""See `Router.check`."""


class AppendQueue:
    """Puts the messages of one run in order. They can arrive twice, and overtake each other.

    Attributes:
        applied: The number of messages that `take` has yielded.
    """

    __slots__ = ("_early", "applied")

    def __init__(self) -> None:
        self.applied = 0
        self._early: dict[int, Append] = {}

    def take(self, message: Append) -> Iterator[Append]:
        """Add a message, and yield those whose turn it is.

        Raises:
            ProtocolError: If too many messages wait for an earlier one.
        """
        if message.number >= self.applied + MOST_EARLY:
            raise ProtocolError(f"the next Append of this run has the number {self.applied}, not {message.number}")
        if message.number >= self.applied:
            self._early[message.number] = message
        while self.applied in self._early:
            self.applied += 1
            yield self._early.pop(self.applied - 1)


def check_each(new: NewSteps, *, is_binary: bool) -> None:
    """Raise ProtocolError if a message repeats its step for several items, and its other fields do not match that."""
    if new.each is None:
        return
    if not is_binary:
        raise ProtocolError("`each` has pickles, so it needs binary frames and the token")
    most_shared = 1 if new.loop is None or new.loop.repeated is None else 2
    is_one = len(new.steps) == 1 and new.needs == ((),) and len(new.shared) <= most_shared and new.together
    if not is_one or not new.each.blocks or new.earlier or new.results or new.awaited:
        raise ProtocolError("with `each`, a message must have one step without inputs, and at least one item")


def problems(new: Submit | NewSteps, steps: Sequence[Step], check: Check) -> Iterator[tuple[int, MpregError]]:
    """Yield the position of each step that no node can run, and the reason.

    Raises:
        ProtocolError: If the fields of the message do not match its steps.
    """
    if len(new.arguments) != len(steps):
        raise ProtocolError("`arguments` must have one entry for each step of the workflow")
    earlier = set(chain(new.results, *new.earlier.values()))
    if earlier and not earlier <= {step.name for step in steps}:
        raise ProtocolError("`earlier` and `results` must only name steps of the workflow")
    if new.shapes and len(new.shapes) != len(steps):
        raise ProtocolError("`shapes` must be empty or have one entry for each step of the workflow")
    checked: set[object] = set()
    for position, (step, shape) in enumerate(zip(steps, new.shapes or repeat((None, ())), strict=False)):
        kind = step.function, step.resources, step.node, shape
        if kind in checked or step.name in earlier:  # A step in `earlier` only runs if its result is lost.
            continue
        try:
            check(step, *shape)
            checked.add(kind)
        except ArgumentsError as error:
            yield position, error.with_traceback(None)
        except RoutingError as error:
            # A single call is checked when it is ready, as a suitable node can appear until then.
            can_wait = step.wait_for_s is not None or patience_s(step, 0, error) > 0
            if not can_wait and (isinstance(new, Submit) or new.together):
                yield position, error.with_traceback(None)
