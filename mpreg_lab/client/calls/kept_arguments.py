"""What a call keeps of its arguments after it has succeeded, so that it can run again.

It refers to the objects of the caller weakly. It keeps the copies that were made at submission: small ones always, and
others as long as they fit into a budget for the whole process. The calls that gave its inputs count towards it too.
"""

from __future__ import annotations

import weakref
from collections import OrderedDict, deque
from collections.abc import Mapping
from contextlib import suppress
from types import FunctionType, MethodType
from typing import Any

from msgspec.structs import replace

from mpreg_lab import runtime
from mpreg_lab.client.runs.run import Run
from mpreg_lab.client.runs.step_queue import SubmittedStep
from mpreg_lab.client.weak import Watched, Weak, release_unused, weak_reference
from mpreg_lab.types import SCALARS, StepName
from mpreg_lab.values.copies.sizes import estimated_bytes
from mpreg_lab.values.inspection.libraries import imported
from mpreg_lab.values.payload import Payload
from mpreg_lab.workflow.model import Ref, Step

BUDGET_BYTES = 128 << 20
"""The memory for larger arguments of the calls that have succeeded last."""
COPY_BYTES = 16 << 10
"""The copy of a smaller argument is kept."""
_STRONG_BYTES = 256 << 10
"""Smaller lists, dicts, strings and so on are kept, because their weak references must be checked regularly."""
_TINY = SCALARS | {Ref}
_WEAK = frozenset((Weak, Watched))
_CALL_BYTES, _RUN_BYTES = 1 << 10, 32 << 10
"""What a kept call needs apart from its arguments, and what another run needs that it keeps alive."""


class KeptCall:
    """A single call, which the calls that have used its result can outlive. It does not keep that result.

    Attributes:
        run, name: Where its result is, unless the nodes have released it.
        row: Returns its row, which holds the result on the nodes. None: nothing refers to it any more.
        inputs: The calls whose results it has used, by the names in its references. Empty beyond the budget.
    """

    __slots__ = ("__weakref__", "_copies", "_spares", "_step", "inputs", "name", "row", "run")

    def __init__(self, row: SubmittedStep) -> None:
        self.run: Run = row.run
        self.name, self.row, self._step = row.name, weakref.ref(row), row.step
        self.inputs: Mapping[StepName, KeptCall] = {}
        self._spares: Payload | None = None
        self._copies: tuple[Any, ...] | None = None

    def release(self, row: SubmittedStep, inputs: Mapping[StepName, KeptCall], *, were_pickled: bool) -> None:
        """Let the row of this call, which has succeeded, stop keeping its arguments alive.

        Args:
            were_pickled: Whether `row.arguments` has the originals, so that only its pickle can be kept.
        """
        sent, row.arguments, values = row.arguments, None, _values(row.step)
        kept = [value if type(value) in _TINY else _weakly(value) for value in values]
        size_bytes = sum([each._own_bytes + _RUN_BYTES * (each.run is not self.run) for each in inputs.values()])
        if not _WEAK.isdisjoint(map(type, kept)):
            self._step = row.step = _with_values(row.step, kept)
            copies = values
            if sent is not None and were_pickled and 0 < sent.packed_bytes < COPY_BYTES:
                head, buffers = sent.pack()
                self._spares = Payload.packed(head, tuple(map(bytes, buffers)))  # They are those of the originals.
                copies = ()
            elif sent is not None and not were_pickled and sent.is_loaded:
                args, kwargs = sent.value()
                copies = (*args, *kwargs.values())
                spares = [
                    copy if type(each) is Weak and _is_spare(copy, value) else None
                    for each, value, copy in zip(kept, values, copies, strict=True)
                ]
                self._spares = Payload((tuple(spares), {}))
                copies = tuple([None if spare is not None else c for spare, c in zip(spares, copies, strict=True)])
            others = tuple([copy if type(each) in _WEAK else None for each, copy in zip(kept, copies, strict=False)])
            if sizes := [_size_of(copy) for copy in others if copy is not None]:
                self._copies, size_bytes = others, size_bytes + _CALL_BYTES + sum(sizes)
        if size_bytes:
            self.inputs = inputs
            _budget.add(self, size_bytes)

    def step(self) -> Step | None:
        """Return the step with its arguments. None: some of them were released."""
        values, copies = list(_values(self._step)), self._copies
        for position, kept in enumerate(values):
            if type(kept) in _WEAK:
                values[position] = kept()
                if values[position] is None and copies is not None:
                    values[position] = copies[position]
                if values[position] is None and self._spares is not None:
                    args, kwargs = self._spares.value()
                    values[position] = (*args, *kwargs.values())[position]
                if values[position] is None:
                    return None
        return _with_values(self._step, values)

    @property
    def bare_step(self) -> Step:
        """The step, with weak references in place of some arguments."""
        return self._step

    def give_up(self) -> object:
        """Let go of what counts towards the budget, and return it."""
        held = self._copies, self.inputs
        self._copies, self.inputs = None, {}
        return held

    @property
    def _own_bytes(self) -> int:
        """What it keeps in any case."""
        strong = [value for value in _values(self._step) if type(value) not in _TINY and type(value) not in _WEAK]
        return _CALL_BYTES + sum(map(estimated_bytes, strong)) + (0 if self._spares is None else COPY_BYTES)


class _Budget:
    """Makes the oldest calls give up their arguments when all together have more than BUDGET_BYTES."""

    def __init__(self) -> None:
        self._lock = runtime.RLock()
        self._sizes: OrderedDict[weakref.ref[KeptCall], int] = OrderedDict()
        self._deleted: deque[weakref.ref[KeptCall]] = deque()  # The garbage collector cannot wait for a lock.
        self._total_bytes = 0

    def add(self, call: KeptCall, size_bytes: int) -> None:
        if size_bytes > BUDGET_BYTES:
            call.give_up()
            return
        released = []
        with self._lock:
            self._sizes[weakref.ref(call, self._deleted.append)] = size_bytes
            self._total_bytes += size_bytes
            while self._deleted:
                self._total_bytes -= self._sizes.pop(self._deleted.popleft(), 0)
            while self._total_bytes > BUDGET_BYTES:
                oldest, freed_bytes = self._sizes.popitem(last=False)
                self._total_bytes -= freed_bytes
                if (found := oldest()) is not None:
                    released.append(found.give_up())
        del released  # Without the lock, because this can run code of the user.


_budget = _Budget()


def has_tiny_arguments(step: Step) -> bool:
    """Whether a step needs no KeptCall to release its arguments."""
    return _TINY.issuperset(map(type, _values(step)))


def _values(step: Step) -> tuple[Any, ...]:
    return (*step.args, *step.kwargs.values()) if step.kwargs else step.args


def _size_of(value: Any) -> int:
    """Return what a copy keeps alive. A view of an array keeps all of it, and a function its variables."""
    if type(value) is FunctionType:
        return _bound_bytes(value)
    numpy = imported("numpy")
    base = value.base if numpy is not None and type(value) is numpy.ndarray else None
    return max(estimated_bytes(value), estimated_bytes(base))


def _bound_bytes(function: FunctionType) -> int:
    """Return the size of the defaults of a function, and of the variables of its closure."""
    bound = [*(function.__defaults__ or ()), *(function.__kwdefaults__ or {}).values()]
    for cell in function.__closure__ or ():
        with suppress(ValueError):  # The variable has no value.
            bound.append(cell.cell_contents)
    return sum(map(estimated_bytes, bound))


def _weakly(value: Any) -> Any:
    if type(value) is FunctionType and value.__closure__ is None and _bound_bytes(value) < COPY_BYTES:
        return value
    if not type(value).__weakrefoffset__:
        if estimated_bytes(value) < _STRONG_BYTES:
            return value
        release_unused()  # Otherwise, many could accumulate before the next regular check.
    return weak_reference(value)


def _is_spare(copy: Any, original: Any) -> bool:
    """Whether a copy is small, and can be kept instead of the original. Files and locks are their own copies."""
    if type(copy) is FunctionType:
        return _bound_bytes(copy) < COPY_BYTES
    if type(copy) is MethodType:
        copy, original = copy.__self__, original.__self__
    return (copy is not original or isinstance(copy, type)) and estimated_bytes(copy) < COPY_BYTES


def _with_values(step: Step, values: list[Any]) -> Step:
    count = len(step.args)
    return replace(step, args=tuple(values[:count]), kwargs=dict(zip(step.kwargs, values[count:], strict=True)))
