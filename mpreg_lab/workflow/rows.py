"""The steps of a run and their dependencies, by key. Those of an open run can grow."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import compress
from typing import cast

from mpreg_lab.errors import DuplicateStepError, UnknownStepError
from mpreg_lab.types import StepName

from .columns import LazyColumn, RepeatedStep, names_of
from .model import Step, Workflow
from .plan import Plan, plan_of


class Rows:
    """The steps of a run. The key of a step is its position.

    Attributes:
        keys: The key of each step, by name.
        needs: For each step, the keys of the steps that it refers to, without duplicates.
        dependents: For each step, the keys of the steps that refer to it so far.
        order: All keys in topological order.
    """

    __slots__ = ("dependents", "keys", "needs", "order", "steps")

    def __init__(self, plan: Plan) -> None:
        self.steps: Sequence[Step] = plan.workflow.steps
        self.keys: dict[StepName, int] = plan.keys
        self.needs: Sequence[tuple[int, ...]] = plan.needs
        self.dependents: Sequence[Sequence[int]] = plan.dependents
        self.order: Sequence[int] = plan.order

    def __len__(self) -> int:
        return len(self.needs)

    def common_step(self, keys: Sequence[int]) -> Step | None:
        """Return a step from which these differ only in their names, if they were added as such."""
        return None


class GrowingRows(Rows):
    """The steps of an open run."""

    __slots__ = ("_steps",)
    needs: list[tuple[int, ...]]
    dependents: list[Sequence[int]]
    order: list[int]

    def __init__(self) -> None:
        self._steps = LazyColumn[Step]()
        self.steps = cast("Sequence[Step]", self._steps)
        self.keys, self.needs, self.dependents, self.order = {}, [], [], []

    def common_step(self, keys: Sequence[int]) -> Step | None:
        found = self._steps.maker_of(keys)
        return found[1].step if found is not None and isinstance(found[1], RepeatedStep) else None

    def add(self, steps: Sequence[Step], needs: Sequence[tuple[int, ...]]) -> Sequence[int]:
        """Append steps, which can need earlier ones and each other. Return their keys in topological order.

        Raises:
            WorkflowError: If a name is in use, a step needs an unknown one, or steps depend on each other. Nothing was
                added.
        """
        first, end = len(self), len(self) + len(steps)
        keys = dict(zip(names_of(steps), range(first, end), strict=True))
        if len(keys) != len(steps) or not self.keys.keys().isdisjoint(keys):
            raise DuplicateStepError("a step that is added to a run must have a new name")
        linked = list(compress(enumerate(needs, first), needs)) if any(needs) else []
        if len(needs) != len(steps) or any(
            min(wanted) < 0 or max(wanted) >= end or len({*wanted}) < len(wanted) for _, wanted in linked
        ):
            raise UnknownStepError("the dependencies of the added steps do not match the steps of the run")
        order: Sequence[int] = range(first, end)
        if any(max(wanted) >= key for key, wanted in linked):
            inner = [[need - first for need in wanted if need >= first] for wanted in needs]
            order = [first + key for key in plan_of(Workflow(steps), keys, inner).order]
        self.keys.update(keys)
        if isinstance(steps, RepeatedStep):
            self._steps.extend_lazily(len(steps), steps)
        else:
            self._steps.extend(steps)
        self.needs += needs
        self.order += order
        self.dependents += [()] * len(steps)
        for key, wanted in linked:
            for need in wanted:
                if isinstance(dependents := self.dependents[need], list):
                    dependents.append(key)
                else:
                    self.dependents[need] = [key]
        return order


NO_STEPS = Plan(Workflow(()), {}, (), (), (), ())
"""The plan with which an open run begins."""
