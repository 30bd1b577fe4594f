"""Remembers which steps of a run have left a global seed, so that any node can warn if a later step draws without it.

See `engine.calling.ended_seeds`.
"""

from __future__ import annotations

from mpreg_lab.protocol.messages import LeftSeeds
from mpreg_lab.types import StepName
from mpreg_lab.workflow.scheduling.rows import Rows


class RunSeeds:
    """The seeds that plain Python would pass from step to step.

    Attributes:
        by_step: For the steps that have left a seed or follow one, the value for `Call.earlier_seeds`.
    """

    def __init__(self, rows: Rows, *, is_open: bool) -> None:
        self._rows = rows
        self._is_open = is_open
        self._unused: set[int] = set()
        """The steps that have drawn nothing from their seeds, which are thus meant for the next step."""
        self.by_step: dict[StepName, dict[str, StepName]] = {}

    def pass_to(self, key: int) -> dict[str, StepName] | None:
        """Give a step the seeds of those that it needs, and return them."""
        steps = self._rows.steps
        seeds: dict[str, StepName] = {}
        for source in (*self._rows.needs[key], key):
            seeds |= self.by_step.get(steps[source].name, {})
        if key - 1 in self._unused:
            seeds |= self.by_step[steps[key - 1].name]
        if seeds:
            self.by_step[steps[key].name] = seeds
        return seeds or None

    def returned(self, key: int, left: LeftSeeds | None) -> None:
        """Note the end of a step. If it is in a chain, it was sent before the seeds above it were known."""
        seeds = self.pass_to(key) or {}
        if left is not None:
            name = self._rows.steps[key].name
            self.by_step[name] = seeds | dict.fromkeys(left.generators, name)
            if left.are_unused and self._is_open:  # The steps of a workflow have no order besides their needs.
                self._unused.add(key)

    def borrow(self, here: StepName, source: RunSeeds, there: StepName) -> None:
        """Note that a step stands for one of an earlier run."""
        if there in source.by_step:
            self.by_step[here] = source.by_step[there]
