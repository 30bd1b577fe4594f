"""The batches of a run on its entry node: the form in which their calls are sent, and their outcomes as events."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from mpreg_lab.node.execution.journal import RESULT_BYTES_PER_S
from mpreg_lab.protocol.messages import BatchReturned, Call, CallBatch, Each, keys_in, spans_of
from mpreg_lab.types import ATOMS, NodeName, StepName
from mpreg_lab.values.blocks import Blocks, InBlock, size_of
from mpreg_lab.values.items import (
    Item,
    item_of,
    last_large,
    payload_of,
    plain_pickle,
    size_of_results,
    with_classes_shared,
)
from mpreg_lab.values.payload import Payload
from mpreg_lab.workflow.model import Ref
from mpreg_lab.workflow.ranges import Times
from mpreg_lab.workflow.scheduling.events import ReturnedMany

_BATCH_BYTES = 4 << 20
"""The items of a batch take at most about this much, unless the user has chosen its size."""
_SMALL_RESULTS = ATOMS | {tuple}


class ItemArguments:
    """The arguments of consecutive items of a loop. Calling it with a position returns those of one step.

    Args:
        shared: The shared argument that precedes those in each item, which is a function. None: there is none.
        is_local: Whether the client is in this process. The arguments of other clients are not unpickled here.
    """

    def __init__(self, each: Each, shared: StepName | None, *, is_local: bool) -> None:
        self._each = each
        self._blocks = Blocks(each.blocks)
        self._shared = shared
        self._is_local = is_local

    def __call__(self, position: int) -> Payload | InBlock:
        return self._blocks.arguments(position, self._shared, may_load=self._is_local)

    def batch(self, keys: range, position: int, first: Call) -> CallBatch:
        """Return the batch for the items from this position on, which have these keys."""
        blocks, skipped = self._blocks.covering(range(position, position + len(keys)))
        line, start = self._each.line, self._each.first + position
        return CallBatch(
            spans_of(keys),
            tuple(blocks),
            skipped,
            line,
            start,
            calls={0: first},
            shared=self._shared,
            stays_whole=self._each.stays_whole,
        )


def most_in_batch(each: Each) -> int:
    """Return how many of these items a batch may have."""
    item_bytes = sum(map(size_of, each.blocks)) / max(1, len(each.names))
    return max(1, int(_BATCH_BYTES / max(1.0, item_bytes)))


def item_for(
    arguments: Payload | InBlock, needs: Sequence[int], result_of: Callable[[StepName], Any], shared: StepName | None
) -> Item | None:
    """Return the arguments of a step as an item, with its inputs in place. None if they are not small, plain data.

    Args:
        result_of: Returns the result of a step, or its location.
        shared: A shared argument that must be the first one, and is left out. None: the step has none.
    """
    if isinstance(arguments, InBlock):
        return None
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


def returned_many(
    node: NodeName, outcome: BatchReturned, count: int, now_s: float, one_way_s: float, *, by_range: bool
) -> list[ReturnedMany]:
    """Convert the outcome of a batch to events. There are none if it does not fit a run with so many steps.

    Args:
        one_way_s: How long the transfer of the outcome took.
        by_range: Whether each range of consecutive keys has an event of its own.
    """
    values = with_classes_shared(outcome.values)
    if not _is_valid(outcome, count) or not _SMALL_RESULTS.issuperset(map(type, values)):
        return []
    origin_s = now_s - one_way_s - (outcome.now_s - outcome.origin_s)
    started_s = Times.unpacked(origin_s, outcome.began)
    ended_s = Times.unpacked(origin_s, outcome.ended)
    known_s = Times(origin_s + one_way_s, ended_s.offsets)
    size_bytes = size_of_results(values)
    size_bytes += sum(map(len, outcome.printed.values()))
    mean_s = (outcome.total_s + size_bytes / RESULT_BYTES_PER_S) / len(values)
    events = []
    start = 0
    for keys in [keys_in((span,)) for span in outcome.spans] if by_range else [outcome.keys]:
        part = slice(start, start + len(keys))
        total_s = mean_s * len(keys)
        cached = [key for key in keys if key in outcome.cached] if outcome.cached else ()
        printed = {key: outcome.printed[key] for key in keys if key in outcome.printed} if outcome.printed else {}
        usage = {key: outcome.usage[key] for key in keys if key in outcome.usage} if outcome.usage else {}
        times = started_s[part], ended_s[part]
        events.append(
            ReturnedMany(
                now_s, keys, *times, values[part], total_s, payload_of, node, cached, printed, usage, known_s[part]
            )
        )
        start = part.stop
    return events


class LargeInRanges:
    """Limits the large results that wait for the caller in ranges. Only a result with a Payload can move to disk."""

    def __init__(self) -> None:
        self._waiting: list[tuple[list[Any], int, int]] = []
        """The results of each range, the position of its last large one, and its size."""

    def admit(self, results: list[Any], most_bytes: int) -> bool:
        """Return whether these results may stay a range. If so, they count until the caller has released them."""
        position = last_large(results)
        if position is None:
            return True
        self._waiting = [(values, last, size) for values, last, size in self._waiting if values[last] is not ...]
        size_bytes = size_of_results(results)
        if size_bytes + sum([size for _, _, size in self._waiting]) > most_bytes:
            return False
        self._waiting.append((results, position, size_bytes))
        return True


def _is_valid(outcome: BatchReturned, count: int) -> bool:
    calls = sum([length for _, length in outcome.spans])
    if not calls or calls != len(outcome.values) or {len(outcome.began), len(outcome.ended)} != {4 * calls}:
        return False
    end = 0
    for first, length in sorted(outcome.spans):
        if first < end:
            return False
        end = first + length
    return end <= count
