"""How a large result passes from a step in a node process to the next, without being copied object by object.

The next step of a chain is the only one that uses the result, so it receives the object itself. If the result must stay
readable, it is pickled before. Steps outside the chain unpickle it. Arrays and tables that stay readable are copied
instead, which is as fast. The object is handed over only if it is certain that no variable or cache of the node has
any part of it: the next step would change that part for later runs. In doubt, the step receives a copy.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from mpreg_lab import runtime
from mpreg_lab.protocol.messages import Call
from mpreg_lab.values.comparing.tables import is_container_of_library
from mpreg_lab.values.copies.copying import StepMemo, copied, owns_parts
from mpreg_lab.values.copies.differences import warn_of_uncopied
from mpreg_lab.values.copies.sizes import estimated_bytes
from mpreg_lab.values.packing.blame import CannotTravelError, is_table
from mpreg_lab.values.packing.pickling import snapshot
from mpreg_lab.values.payload import Payload
from mpreg_lab.workflow.chunks import WithCaught

from .jobs import Job

_LARGE_BYTES, _LARGE_TABLE_BYTES = 200_000, 4_000_000
"""Smaller results are quick to copy. They are then available if the next step fails, whatever the workflow keeps."""
TOO_HEAVY_BYTES = 1 << 40
"""A weight for which no run has room."""


@dataclass(slots=True)
class Captured:
    """A result that needs no copy.

    Attributes:
        value: The object for the next step. None: that step unpickles `kept`.
        kept: Its pickle. None: it is only for the next step.
        took_s: How long it took to pickle.
    """

    value: Any
    kept: Payload | None
    size_bytes: int
    took_s: float = 0.0


def capture(job: Job, call: Call, value: Any, is_held: bool) -> Captured | None:
    """Take the result of the current call as it is now. None: it must be treated like a small result."""
    size_bytes = estimated_bytes(value)
    if size_bytes < _LARGE_BYTES or isinstance(value, BaseException | WithCaught):
        return None
    is_flat = is_table(value)
    is_worth_it = size_bytes >= _LARGE_TABLE_BYTES or not is_flat
    may_hand_over = is_worth_it and not is_held and job.position + 1 < len(job.calls)
    if may_hand_over and call.is_temporary and _next_needs_only_object(job):
        if owns_parts(value):
            return Captured(value, None, size_bytes)
        if is_container_of_library(type(value)):
            # The copy of a table can share its columns until they change, which is much faster than a pickle.
            memo = StepMemo()
            copy = copied(value, memo)
            warn_of_uncopied(memo)
            return Captured(copy, None, size_bytes)
    began_s = runtime.monotonic()
    try:
        packed = None if is_flat else snapshot(value)
    except CannotTravelError:  # The caller finds it again, and names the step.
        return None
    if packed is None:
        return None
    kept = Payload.packed(*packed)
    took_s = runtime.monotonic() - began_s
    is_own = may_hand_over and owns_parts(value)
    return Captured(value if is_own else None, kept, kept.size_bytes, took_s)


def weight_of(value: Any) -> int:
    """Return the size of a result that may stay readable, or TOO_HEAVY_BYTES if it may be handed over.

    Whether a step is in a chain depends on timing. So such a result is released even if it was not handed over.
    """
    size_bytes = estimated_bytes(value)
    if size_bytes < _LARGE_BYTES or (size_bytes < _LARGE_TABLE_BYTES and is_table(value)):
        return size_bytes
    return TOO_HEAVY_BYTES


def _next_needs_only_object(job: Job) -> bool:
    """Whether the chain continues with a call that has all other inputs, and no cache key that depends on this one."""
    following = job.calls[job.position + 1 : job.position + 2]
    return bool(following) and following[0].caching is None and job.unfetched is None
