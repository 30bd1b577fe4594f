"""The batches of a run on its entry node: the form in which their calls are sent, and their outcomes as events."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from operator import add, length_hint
from typing import Any

from mpreg_lab.node.execution.journal import RESULT_BYTES_PER_S
from mpreg_lab.protocol.messages import BatchReturned
from mpreg_lab.types import StepName
from mpreg_lab.values.items import BRIEF_TYPES, Item, as_payload, item_of, payload_of, plain_pickle
from mpreg_lab.values.payload import Payload
from mpreg_lab.workflow.columns import compact
from mpreg_lab.workflow.model import Ref
from mpreg_lab.workflow.scheduler import ReturnedMany


@dataclass(frozen=True)
class ItemArguments:
    """The arguments of the steps of a `map`. Calling it with a position returns those of one step.

    Attributes:
        shared: The shared argument that precedes those in each item, which is a function. None: there is none.
    """

    items: Sequence[Item]
    shared: StepName | None

    def __call__(self, position: int) -> Payload:
        return as_payload(self.items[position], *(() if self.shared is None else (Ref(self.shared),)))


def item_for(
    arguments: Payload, needs: Sequence[int], result_of: Callable[[StepName], Any], shared: StepName | None
) -> Item | None:
    """Return the arguments of a step as an item, with its inputs in place. None if they are not small, plain data.

    Args:
        result_of: Returns the result of a step, or its location.
        shared: A shared argument that must be the first one, and is left out. None: the step has none.
    """
    if not needs and shared is None and arguments.packed_bytes:
        return plain_pickle(arguments)
    if not arguments.is_loaded:
        return None
    args, kwargs = arguments.value()
    if shared is not None:
        if not args or type(args[0]) is not Ref or args[0].step != shared or args[0].path:
            return None
        args = args[1:]
    if kwargs or not needs:
        return None if kwargs else item_of(args)
    parts = []
    for value in args:
        if type(value) is Ref:
            result = None if value.path else result_of(value.step)
            parts.append(plain_pickle(result) if type(result) is Payload else None)
        else:
            parts.append(plain_pickle(Payload(value)))
    # A result that is passed twice must arrive as one object.
    return None if None in parts or list(map(type, args)).count(Ref) != len(needs) else parts  # type: ignore[return-value]


def returned_many(outcome: BatchReturned, count: int, now_s: float, *, as_payloads: bool) -> ReturnedMany | None:
    """Convert the outcome of a batch to an event. None if it does not fit a run with so many steps."""
    keys = outcome.keys
    if not keys or {len(outcome.began_s), len(outcome.ran_s), len(outcome.values)} != {len(keys)}:
        return None
    if type(rows := compact(list(keys))) is not range and len(set(keys)) < len(keys):
        return None
    if min(keys) < 0 or max(keys) >= count or not BRIEF_TYPES.issuperset(map(type, outcome.values)):
        return None
    offset_s = now_s - outcome.now_s
    started_s = [began_s + offset_s for began_s in outcome.began_s]
    ended_s = list(map(add, started_s, outcome.ran_s))
    values = list(map(payload_of, outcome.values)) if as_payloads else outcome.values
    size_bytes = sum(map(length_hint, outcome.values))  # It is 0 for numbers.
    return ReturnedMany(now_s, rows, started_s, ended_s, values, sum(outcome.ran_s) + size_bytes / RESULT_BYTES_PER_S)
