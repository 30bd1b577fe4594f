"""What a call keeps of its arguments after it has succeeded: enough to run it again, but nothing large.

It refers to the objects of the caller weakly. For small ones, it also keeps the copy that was made at submission.
"""

from __future__ import annotations

from contextlib import suppress
from types import FunctionType, MethodType
from typing import Any

from msgspec.structs import replace

from mpreg_lab.values.payload import Payload
from mpreg_lab.values.sizes import SCALARS, estimated_bytes
from mpreg_lab.workflow.model import Ref, Step

from .row_queue import Row
from .weak import Watched, Weak, release_unused, weak_reference

COPY_BYTES = 16 << 10
"""The copy of a smaller argument is kept."""
_STRONG_BYTES = 256 << 10
"""Smaller lists, dicts, strings and so on are kept, because their weak references must be checked regularly."""
_TINY = SCALARS | {Ref}
_WEAK = frozenset((Weak, Watched))


def release_arguments(row: Row, *, were_pickled: bool) -> None:
    """Let the row of a call that has succeeded stop keeping its arguments alive.

    Args:
        were_pickled: Whether `row.arguments` has the originals, so that only its pickle can be kept.
    """
    step, sent, row.arguments = row.step, row.arguments, None
    values = (*step.args, *step.kwargs.values()) if step.kwargs else step.args
    if _TINY.issuperset(map(type, values)):
        return
    kept = [value if type(value) in _TINY else _weakly(value) for value in values]
    if _WEAK.isdisjoint(map(type, kept)):
        return
    row.step = _with_values(step, kept)
    if sent is None or (were_pickled and not 0 < sent.packed_bytes < COPY_BYTES):
        return
    if were_pickled:
        head, buffers = sent.pack()
        row.arguments = Payload.packed(head, tuple(map(bytes, buffers)))  # The buffers are those of the originals.
    elif sent.is_loaded:
        args, kwargs = sent.value()
        copies = zip(kept, values, (*args, *kwargs.values()), strict=True)
        spares = [copy if type(each) is Weak and _is_spare(copy, value) else None for each, value, copy in copies]
        row.arguments = Payload((tuple(spares), {}))


def step_with_arguments(row: Row) -> Step | None:
    """Return the step of a row with its arguments. None: some of them were released."""
    step, spares = row.step, row.arguments
    values = [*step.args, *step.kwargs.values()]
    for position, kept in enumerate(values):
        if type(kept) in _WEAK:
            values[position] = kept()
            if values[position] is None and spares is not None:
                args, kwargs = spares.value()
                values[position] = (*args, *kwargs.values())[position]
            if values[position] is None:
                return None
    return _with_values(step, values)


def _weakly(value: Any) -> Any:
    if type(value) is FunctionType and value.__closure__ is None:
        return value
    if not type(value).__weakrefoffset__:
        if estimated_bytes(value) < _STRONG_BYTES:
            return value
        release_unused()  # Otherwise, many could accumulate before the next regular check.
    return weak_reference(value)


def _is_spare(copy: Any, original: Any) -> bool:
    """Whether a copy is small, and can be kept instead of the original. Files and locks are their own copies."""
    if type(copy) is FunctionType:
        with suppress(ValueError):  # A variable has no value.
            return estimated_bytes([cell.cell_contents for cell in copy.__closure__ or ()]) < COPY_BYTES
        return False
    if type(copy) is MethodType:
        copy, original = copy.__self__, original.__self__
    return (copy is not original or isinstance(copy, type)) and estimated_bytes(copy) < COPY_BYTES


def _with_values(step: Step, values: list[Any]) -> Step:
    count = len(step.args)
    return replace(step, args=tuple(values[:count]), kwargs=dict(zip(step.kwargs, values[count:], strict=True)))
