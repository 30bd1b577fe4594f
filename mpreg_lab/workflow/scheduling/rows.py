"""The steps of a run and their dependencies, by key. Those of an open run can grow."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from itertools import compress
from typing import Any, cast

from mpreg_lab.errors import DuplicateStepError, UnknownStepError
from mpreg_lab.types import StepName
from mpreg_lab.workflow.columns import LazyColumn, RepeatedStep
from mpreg_lab.workflow.model import Step, Workflow
from mpreg_lab.workflow.plan import Plan, plan_of
from mpreg_lab.workflow.ranges import Same, StepKeys

_NEEDS_NEW_NAME = "a step that is added to a run must have a new name"


class Rows:
    """The steps of a run. The key of a step is its position.

    Attributes:
        keys: The key of each step, by name.
        needs: For each step, the keys of the steps that it refers to, without duplicates.
        dependents: For each step, the keys of the steps that refer to it so far.
        awaited: For the steps with `after`, those of their needs whose results they do not receive.
        order: All keys in topological order.
    """

    __slots__ = ("awaited", "dependents", "keys", "needs", "order", "steps")

    def __init__(self, plan: Plan) -> None:
        self.steps: Sequence[Step] = plan.workflow.steps
        self.keys: dict[StepName, int] = plan.keys
        self.needs: Sequence[tuple[int, ...]] = plan.needs
        self.dependents: Sequence[Sequence[int]] = plan.dependents
        self.order: Sequence[int] = plan.order
        self.awaited: dict[int, frozenset[int]] = {}
        self._note_awaited(self.steps, 0)

    def _note_awaited(self, steps: Sequence[Step], first: int) -> None:
        for key, step in enumerate(steps, first):
            if step.after:
                named = [self.keys.get(name) for name in step.after if isinstance(name, str)]
                self.awaited[key] = frozenset(self.needs[key]).intersection(named)

    def inputs(self, key: int) -> tuple[int, ...]:
        """Return the keys of the steps whose results a step receives."""
        if key not in self.awaited:
            return self.needs[key]
        return tuple([need for need in self.needs[key] if need not in self.awaited[key]])

    def __len__(self) -> int:
        return len(self.needs)

    def common_step(self, keys: Sequence[int]) -> Step | None:
        """Return a step from which these differ only in their names, if they were added as one range of items."""
        return None

    def added_with(self, key: int) -> range:
        """Return the range of items that a step belongs to, or else only its own key."""
        return range(key, key + 1)


class GrowingRows(Rows):
    """The steps of an open run.

    Args:
        new_column: See `StepTable.new_column`.
    """

    __slots__ = ("_steps",)
    keys: StepKeys
    needs: list[tuple[int, ...]]
    dependents: list[Sequence[int]]
    order: list[int]

    def __init__(self, new_column: Callable[[], list[Any]] = list) -> None:
        self._steps = LazyColumn[Step]()
        self.steps = cast("Sequence[Step]", self._steps)
        self.keys = StepKeys()
        self.needs = new_column()
        self.dependents = new_column()
        self.order = new_column()
        self.awaited = {}

    def common_step(self, keys: Sequence[int]) -> Step | None:
        found = self._steps.maker_of(keys)
        return found[1].step if found is not None and isinstance(found[1], RepeatedStep) else None

    def added_with(self, key: int) -> range:
        found = self._steps.maker_of((key,))
        if found is None or not isinstance(found[1], RepeatedStep):
            return range(key, key + 1)
        return range(found[0], found[0] + len(found[1]))

    def add_items(self, steps: RepeatedStep) -> range:
        """Append the steps of items, which have no inputs. Return their keys.

        Raises:
            DuplicateStepError: If a name is in use. Nothing was added.
        """
        if self.keys.has_any(steps.names):
            raise DuplicateStepError(_NEEDS_NEW_NAME)
        keys = range(len(self), len(self) + len(steps))
        self.keys.add_items(steps.names, keys.start)
        self._steps.extend_lazily(len(keys), steps)
        self.needs.extend(Same((), len(keys)))
        self.dependents.extend(Same((), len(keys)))
        self.order.extend(keys)
        return keys

    def add(self, steps: Sequence[Step], needs: Sequence[tuple[int, ...]]) -> Sequence[int]:
        """Append steps, which can need earlier ones and each other. Return their keys in topological order.

        Raises:
            WorkflowError: If a name is in use, a step needs an unknown one, or steps depend on each other. Nothing was
                added.
        """
        first, end = len(self), len(self) + len(steps)
        keys = {step.name: key for key, step in enumerate(steps, first)}
        if len(keys) != len(steps) or self.keys.has_any(keys):
            raise DuplicateStepError(_NEEDS_NEW_NAME)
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
        self._steps.extend(steps)
        self.needs.extend(needs)
        if linked:
            self._note_awaited(steps, first)
        self.order.extend(order)
        self.dependents.extend([()] * len(steps))
        for key, wanted in linked:
            for need in wanted:
                if isinstance(dependents := self.dependents[need], list):
                    dependents.append(key)
                else:
                    self.dependents[need] = [key]
        return order


NO_STEPS = Plan(Workflow(()), {}, (), (), (), ())
"""The plan with which an open run begins."""
