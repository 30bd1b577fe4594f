"""Workflows that grow: fan-outs over results, whose number of steps becomes known during the run."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial
from typing import NoReturn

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
from .plan import MAX_STEPS, SENT_FUNCTION, function_name, unused
from .steps.stand_ins import TooManyStepsError, failing_with

Parameters = dict[str, tuple[ParameterValue, ...]]
Items = tuple[int, Parameters]
"""The number of items of a list, and their parameters."""
NO_ITEMS: Items = (-1, {})
"""The list has no value, because its step has failed."""
Describe = Callable[[FanOut], Items | None]
"""Describes the list of a fan-out. None: it is not known yet."""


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
    growth.expand(lambda _: (length, {}))
    return Workflow(tuple(growth.waiting.values()), workflow.returns, growth.groups, workflow.name, cell=workflow.cell)


class Growth:
    """The steps of a growing workflow that have not been added to its run.

    Attributes:
        groups: The fan-outs whose number of steps is known.
        waiting: The steps of these fan-outs, and all others, that have not been taken.
        returns: The steps and fan-outs whose results the workflow returns.
    """

    def __init__(self, workflow: GrowingWorkflow) -> None:
        self.groups = workflow.groups
        self._is_of_cell = workflow.cell is not None
        self.waiting = {step.name: step for step in workflow.steps}
        self._fan_outs = {fan_out.step.name: fan_out for fan_out in workflow.fan_outs}
        self._members: dict[StepName, Group] = {}
        self._plain: PlainArguments = {}
        names = (*self.waiting, *self._fan_outs)
        self.returns = unused(names, self.groups, self.needed) if workflow.returns is None else workflow.returns

    def forget_arguments(self) -> None:
        """Let go of the arguments that were searched for references."""
        self._plain.clear()

    @property
    def left(self) -> bool:
        """Whether some steps have not been taken."""
        return bool(self.waiting or self._fan_outs)

    @property
    def lists(self) -> set[StepName]:
        """The steps whose results decide the lengths of the remaining fan-outs."""
        return {fan_out.items for fan_out in self._fan_outs.values()}

    def take(self) -> list[Step]:
        """Remove and return the steps that do not depend on a fan-out of unknown length."""
        dependents: dict[StepName, list[StepName]] = {}
        for step in self.waiting.values() if self._fan_outs else ():
            for need in {ref.step for ref in references(step, self._plain) if ref.run is None}:
                dependents.setdefault(need, []).append(step.name)
        later, todo = set(), list(self._fan_outs)
        for name in todo:  # The loop extends this list.
            if name not in later:
                later.add(name)
                todo += dependents.get(name, ())
        return [self.waiting.pop(name) for name in tuple(self.waiting) if name not in later]

    def returned(self, steps: Iterable[Step]) -> tuple[StepName, ...]:
        """Return the names of the steps whose results the workflow returns."""
        group_of = {member: group.name for group in self.groups for member in group.steps}
        wanted = set(self.returns)
        return tuple([step.name for step in steps if not wanted.isdisjoint((step.name, group_of.get(step.name)))])

    @property
    def needed(self) -> set[StepName]:
        """The steps and fan-outs whose results are needed by steps that have not been taken."""
        left = (*self.waiting.values(), *(fan_out.step for fan_out in self._fan_outs.values()))
        needed = {ref.step for step in left for ref in references(step, self._plain)}
        return needed | {fan_out.items for fan_out in self._fan_outs.values()}

    def expand(self, describe: Describe) -> None:
        """Replace each fan-out by its steps if their number is known.

        A fan-out over a list that has no value becomes one step that needs the list, and is therefore skipped.

        Raises:
            WorkflowError: If there are too many steps.
            ReferenceValueError: If a step refers to a member that a fan-out does not have.
        """
        count = len(self._fan_outs) + 1
        while len(self._fan_outs) < count:
            count = len(self._fan_outs)
            for name, fan_out in tuple(self._fan_outs.items()):
                step, items = fan_out.step, fan_out.items
                if name not in self._fan_outs:  # Its line has become one step.
                    continue
                if items in self._members:
                    group = self._members[items]
                    self._add_items(fan_out, len(group.steps), group.parameters)
                elif items in self._fan_outs or (found := describe(fan_out)) is None:
                    continue
                elif found is NO_ITEMS:
                    del self._fan_outs[name]
                    inputs = [Ref(ref.step) for ref in references(step, self._plain) if ref.run is None]
                    self.waiting[name] = with_references(_needing(step, [Ref(items), *inputs]), self._member)
                else:
                    self._add_items(fan_out, *found)

    def _add_items(self, fan_out: FanOut, count: int, parameters: Parameters) -> None:
        whole = fan_out.whole
        if whole is not None:
            of_line = [name for name, each in self._fan_outs.items() if each.whole and each.whole.name == whole.name]
            if len(self.waiting) + count * len(of_line) > MAX_STEPS:
                for name in of_line:
                    del self._fan_outs[name]
                self.waiting[whole.name] = with_references(whole, self._member, plain=self._plain)
                return
        self._add_steps(fan_out.step, count, parameters, fan_out.follows)

    def _add_steps(self, template: Step, count: int, parameters: Parameters, follows: StepName | None) -> None:
        if len(self.waiting) + count > MAX_STEPS:
            # The notation stops reading items after the first one that is too many.
            many = f"more than {MAX_STEPS:,}" if count == MAX_STEPS + 1 else f"{count:,}"
            others = f", beside {len(self.waiting):,} of other lines and stages" if count <= MAX_STEPS else ""
            message = (
                f"{template.name!r} would have {many} steps{others}. "
                f"The maximum is {MAX_STEPS:,} for all together: do more work in each"
            )
            if not self._is_of_cell:
                raise WorkflowError(message, step=template.name)
            # The other lines go on. Afterwards, the cell can make this one a single step.
            function = failing_with(TooManyStepsError(message, step=template.name), function_name(template))
            self.waiting[template.name] = Step(template.name, SENT_FUNCTION, (function,), cache=False, always_run=True)
            del self._fan_outs[template.name]
            self._skip_fan_outs_over(template.name)
            return
        names = tuple([StepName(f"{template.name}[{i}]") for i in range(count)])
        del self._fan_outs[template.name]
        self._members[template.name] = Group(template.name, names, parameters)
        self.groups = (*self.groups, self._members[template.name])
        for name, step in self.waiting.items():
            if any(ref.step == template.name for ref in references(step, self._plain)):
                self.waiting[name] = with_references(step, self._member, plain=self._plain)
        for i, name in enumerate(names):
            step = with_references(template, partial(self._member, position=i), plain=self._plain)
            if follows is not None and i:
                step = step_after(step, StepName(f"{follows}[{i - 1}]"))
            self.waiting[name] = msgspec.structs.replace(step, name=name)

    def _skip_fan_outs_over(self, failed: StepName) -> None:
        """Replace the fan-outs over a step that will fail by one step each, which is skipped."""
        for name in [name for name, each in self._fan_outs.items() if each.items == failed]:
            self.waiting[name] = _needing(self._fan_outs.pop(name).step, [Ref(failed)])
            self._skip_fan_outs_over(name)

    def _member(self, ref: Ref, position: int = 0) -> Ref | list[Ref]:
        """Return the reference that replaces one to a fan-out, or to the item at a position."""
        path = (position, *ref.path[1:]) if ref.path[:1] == (EACH,) else ref.path
        if ref.run is not None or ref.step not in self._members:
            return Ref(ref.step, path, ref.otherwise, ref.run)
        members = self._members[ref.step].steps
        if not path:
            return [Ref(member) for member in members]
        if not members and ref.otherwise is not None:
            return []
        if type(path[0]) is not int or not -len(members) <= path[0] < len(members):
            known = f"{len(members)} step{'' if len(members) == 1 else 's'}"
            raise ReferenceValueError(f"the reference {ref} has no value: {ref.step!r} has {known}", step=ref.step)
        return Ref(members[path[0]], path[1:], ref.otherwise)


def step_after(step: Step, previous: StepName) -> Step:
    """Return a step that also waits for the item before it. That wait alone does not outdate its cached result."""
    outdates = bool(step.after) and step.outdated_by_after
    return msgspec.structs.replace(step, after=(*step.after, previous), outdated_by_after=outdates)


def _needing(step: Step, inputs: list[Ref]) -> Step:
    """Return a step that needs these inputs, and is shown with the function of another step."""
    function = partial(_no_items, step.name)
    vars(function)["__name__"] = function_name(step)
    return Step(step.name, SENT_FUNCTION, (function, *inputs))


def _no_items(name: StepName, *_: object) -> NoReturn:
    raise WorkflowError(f"{name!r} has no steps, because its list had no value. Run the workflow again", step=name)
