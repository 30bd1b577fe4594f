"""The steps of a run and their dependencies, by key. Those of an open run can grow."""

from __future__ import annotations

from collections.abc import Sequence

from mpreg_lab.errors import DuplicateStepError, UnknownStepError
from mpreg_lab.types import StepName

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
        return len(self.steps)


class GrowingRows(Rows):
    """The steps of an open run."""

    __slots__ = ()
    steps: list[Step]
    needs: list[tuple[int, ...]]
    dependents: list[list[int]]
    order: list[int]

    def __init__(self) -> None:
        self.steps, self.keys, self.needs, self.dependents, self.order = [], {}, [], [], []

    def add(self, steps: Sequence[Step], needs: Sequence[tuple[int, ...]]) -> Sequence[int]:
        """Append steps, which can need earlier ones and each other. Return their keys in topological order.

        Raises:
            WorkflowError: If a name is in use, a step needs an unknown one, or steps depend on each other. Nothing was
                added.
        """
        first, end = len(self.steps), len(self.steps) + len(steps)
        keys = {step.name: key for key, step in enumerate(steps, first)}
        if len(keys) != len(steps) or not self.keys.keys().isdisjoint(keys):
            raise DuplicateStepError("a step that is added to a run must have a new name")
        linked = [(key, wanted) for key, wanted in enumerate(needs, first) if wanted]
        if len(needs) != len(steps) or any(
            min(wanted) < 0 or max(wanted) >= end or len({*wanted}) < len(wanted) for _, wanted in linked
        ):
            raise UnknownStepError("the dependencies of the added steps do not match the steps of the run")
        order: Sequence[int] = range(first, end)
        if any(max(wanted) >= key for key, wanted in linked):
            inner = [[need - first for need in wanted if need >= first] for wanted in needs]
            order = [first + key for key in plan_of(Workflow(steps), keys, inner).order]
        self.keys.update(keys)
        self.steps += steps
        self.needs += needs
        self.order += order
        self.dependents += [[] for _ in steps]
        for key, wanted in linked:
            for need in wanted:
                self.dependents[need].append(key)
        return order


NO_STEPS = Plan(Workflow(()), {}, (), (), (), ())
"""The plan with which an open run begins."""
