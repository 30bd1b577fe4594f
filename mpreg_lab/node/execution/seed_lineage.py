"""Lets a seed pass to dependent steps of a `Workflow` that are not in the chain of the step that has set it."""

from __future__ import annotations

from collections.abc import Collection

from mpreg_lab.protocol.messages import Call
from mpreg_lab.types import RunId, StepName
from mpreg_lab.workflow.steps.names import line_of


class SeedLineage:
    """The latest steps of a node process, which have passed the states of its global generators on to each other.

    A step joins them only if all its inputs are theirs. Otherwise, two steps with the same inputs could continue equal
    seeds on two nodes. Items never join, and a cell has its own warning. For a step without inputs, those that it
    waits for count.
    """

    def __init__(self) -> None:
        self._run: RunId | None = None
        self._steps: set[StepName] = set()

    def begin(self, run: RunId, call: Call, *, is_in_chain: bool, is_in_batch: bool) -> bool:
        """Note that a call begins. Return whether it keeps the generators, at least until `confirm`."""
        if is_in_batch or call.loop is not None or call.watched or call.is_part or line_of(call.step) != call.step:
            self._run = None
            return is_in_chain
        follows = is_in_chain or (bool(call.awaited) and self._steps.issuperset(call.awaited))
        if run != self._run or not (follows or call.refers):
            self._run = run
            self._steps = {call.step}
            return is_in_chain
        if follows:
            self._steps.add(call.step)
        return True

    def confirm(self, call: Call, inputs: Collection[StepName]) -> bool:
        """Return whether a call keeps the generators, given the results that it has received."""
        joins = bool(inputs) and self._steps.issuperset(inputs)
        if not joins:
            self._steps = set()
        self._steps.add(call.step)
        return joins
