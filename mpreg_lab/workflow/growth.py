"""Workflows that grow: fan-outs over results, whose number of steps becomes known during the run."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial

import msgspec

from mpreg_lab.errors import ReferenceValueError, WorkflowError
from mpreg_lab.types import StepName

from .model import (
    EACH,
    FanOut,
    Group,
    GrowingWorkflow,
    ParameterValue,
    PlainArguments,
    Ref,
    Step,
    Workflow,
    references,
    with_references,
)
from .plan import MAX_STEPS, unused
from .record import StepStatus

Status = Callable[[StepName], StepStatus | None]
"""Returns the status of a step. None: it has not started."""
Parameters = dict[str, tuple[ParameterValue, ...]]
Describe = Callable[[FanOut], tuple[int, Parameters]]
"""Returns the number of items of a fan-out whose list of items is available, and their parameters."""


def sketch(workflow: Workflow) -> Workflow:
    """Return the workflow as if each fan-out over a result had one step, to validate or draw it.

    If steps refer to further members, such as `scores[2]`, the fan-outs have as many steps as necessary.
    """
    if not isinstance(workflow, GrowingWorkflow):
        return workflow
    growth = Growth(workflow)
    names = {fan_out.step.name for fan_out in workflow.fan_outs}
    steps = (*workflow.steps, *(fan_out.step for fan_out in workflow.fan_outs))
    indices = (
        ref.path[0] for step in steps for ref in references(step, growth._plain) if ref.step in names and ref.path
    )
    length = max([1, *(index + 1 if index >= 0 else -index for index in indices if type(index) is int)])
    growth.expand(lambda _: StepStatus.DONE, lambda _: (length, {}))
    return Workflow(tuple(growth.waiting.values()), workflow.returns, growth.groups, workflow.name)


class Skipped(msgspec.Struct, frozen=True):
    """A step, or a fan-out of unknown length, that never starts because another step failed."""

    step: Step
    because: StepName


class Growth:
    """The steps of a growing workflow that have not started.

    Attributes:
        groups: The fan-outs whose number of steps is known.
        waiting: The steps of these fan-outs, and all others, that have not started.
        skipped: The steps that never start, and fan-outs that have no steps, because another step failed.
        returns: The steps and fan-outs whose results the workflow returns.
    """

    def __init__(self, workflow: GrowingWorkflow) -> None:
        self.groups = workflow.groups
        self.waiting = {step.name: step for step in workflow.steps}
        self.skipped: dict[StepName, Skipped] = {}
        self._fan_outs = {fan_out.step.name: fan_out for fan_out in workflow.fan_outs}
        self._members: dict[StepName, Group] = {}
        self._items: dict[StepName, tuple[int, Parameters]] = {}
        self._plain: PlainArguments = {}
        names = (*self.waiting, *self._fan_outs)
        self.returns = unused(names, self.groups, self._needed) if workflow.returns is None else workflow.returns

    @property
    def left(self) -> bool:
        """Whether some steps have not started."""
        return bool(self.waiting or self._fan_outs)

    def take(self, status: Status, describe: Describe) -> list[Step]:
        """Remove and return the steps that can start now.

        Steps start when all results that they need are available, or are computed by steps that start with them. Steps
        that can never start are added to `skipped`.

        Raises:
            WorkflowError: If there are too many steps.
            ReferenceValueError: If a step refers to a member that a fan-out does not have.
        """
        self.expand(status, describe)
        dependents: dict[StepName, list[StepName]] = {}
        blocked: dict[StepName, StepName] = {}
        lost: dict[StepName, StepName] = {}
        for step in self.waiting.values():
            for need in {ref.step for ref in references(step, self._plain) if ref.run is None}:
                if need in self.waiting:
                    dependents.setdefault(need, []).append(step.name)
                elif cause := self._lost_with(need, status(need)):
                    lost[step.name] = cause
                elif need in self._fan_outs or not _has_result(status(need)):
                    blocked[step.name] = need
        for name, cause in with_dependents(lost, dependents).items():
            self.skipped[name] = Skipped(self.waiting.pop(name), cause)
        later = with_dependents(blocked, dependents)
        return [self.waiting.pop(name) for name in tuple(self.waiting) if name not in later]

    def returned(self, steps: Iterable[Step]) -> tuple[StepName, ...]:
        """Return the names of the steps whose results the workflow returns."""
        group_of = {member: group.name for group in self.groups for member in group.steps}
        wanted = set(self.returns)
        return tuple([step.name for step in steps if not wanted.isdisjoint((step.name, group_of.get(step.name)))])

    def needed_later(self, names: Iterable[StepName]) -> tuple[StepName, ...]:
        """Return those of these steps whose results are needed by steps that have not started."""
        needed = self._needed
        return tuple([name for name in names if name in needed])

    @property
    def _needed(self) -> set[StepName]:
        """The steps and fan-outs whose results are needed by steps that have not started."""
        left = (*self.waiting.values(), *(fan_out.step for fan_out in self._fan_outs.values()))
        needed = {ref.step for step in left for ref in references(step, self._plain)}
        return needed | {fan_out.items for fan_out in self._fan_outs.values()}

    def expand(self, status: Status, describe: Describe) -> None:
        """Replace each fan-out by its steps if their number is known. See `take`."""
        changed = True
        while changed:
            changed = False
            for name, fan_out in tuple(self._fan_outs.items()):
                step, items = fan_out.step, fan_out.items
                if cause := self._lost_with(items, status(items)):
                    self.skipped[name] = Skipped(self._fan_outs.pop(name).step, cause)
                elif items in self._members:
                    group = self._members[items]
                    self._add_steps(step, len(group.steps), group.parameters)
                elif items not in self._fan_outs and _has_result(status(items)):
                    if items not in self._items:
                        self._items[items] = describe(fan_out)
                    self._add_steps(step, *self._items[items])
                else:
                    continue
                changed = True

    def _lost_with(self, name: StepName, status: StepStatus | None) -> StepName | None:
        """Return the step whose failure prevents the result of this one."""
        if name in self.skipped:
            return self.skipped[name].because
        return name if status is not None and status.ended and not status.succeeded else None

    def _add_steps(self, template: Step, count: int, parameters: Parameters) -> None:
        if len(self.waiting) + count > MAX_STEPS:
            # The notation stops reading items after the first one that is too many.
            many = f"more than {MAX_STEPS:,}" if count == MAX_STEPS + 1 else f"{count:,}"
            raise WorkflowError(
                f"{template.name!r} would have {many} steps. The maximum is {MAX_STEPS:,}: do more work in each",
                step=template.name,
            )
        names = tuple([StepName(f"{template.name}[{i}]") for i in range(count)])
        del self._fan_outs[template.name]
        self._members[template.name] = Group(template.name, names, parameters)
        self.groups = (*self.groups, self._members[template.name])
        for name, step in self.waiting.items():
            if any(ref.step == template.name for ref in references(step, self._plain)):
                self.waiting[name] = with_references(step, self._member, plain=self._plain)
        for i, name in enumerate(names):
            step = with_references(template, partial(self._member, position=i), plain=self._plain)
            self.waiting[name] = msgspec.structs.replace(step, name=name)

    def _member(self, ref: Ref, position: int = 0) -> Ref | list[Ref]:
        """Return the reference that replaces one to a fan-out, or to the item at a position."""
        path = (position, *ref.path[1:]) if ref.path[:1] == (EACH,) else ref.path
        if ref.run is not None or ref.step not in self._members:
            return Ref(ref.step, path, ref.otherwise, ref.run)
        members = self._members[ref.step].steps
        if not path:
            return [Ref(member) for member in members]
        if type(path[0]) is not int or not -len(members) <= path[0] < len(members):
            known = f"{len(members)} step{'' if len(members) == 1 else 's'}"
            raise ReferenceValueError(f"the reference {ref} has no value: {ref.step!r} has {known}", step=ref.step)
        return Ref(members[path[0]], path[1:], ref.otherwise)


def _has_result(status: StepStatus | None) -> bool:
    return status is not None and status.succeeded


def with_dependents(
    names: Mapping[StepName, StepName], dependents: Mapping[StepName, Sequence[StepName]]
) -> dict[StepName, StepName]:
    """Return the steps and their direct and indirect dependents, which inherit the value of the step they need."""
    found = dict(names)
    todo = list(names)
    for name in todo:
        for dependent in dependents.get(name, ()):
            if dependent not in found:
                found[dependent] = found[name]
                todo.append(dependent)
    return found
