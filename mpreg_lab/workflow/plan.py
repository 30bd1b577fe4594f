"""Validation of workflows: names, cycles and order, and the results that a rerun can reuse."""

from __future__ import annotations

import difflib
import sys
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from collections.abc import Set as AbstractSet
from functools import partial
from itertools import chain, compress, count
from types import CodeType, FunctionType
from typing import Any, TypeVar

import msgspec
from msgspec.structs import replace

from mpreg_lab.errors import (
    CycleError,
    DuplicateStepError,
    EmptyWorkflowError,
    InvalidStepError,
    UnknownStepError,
    WorkflowError,
)
from mpreg_lab.support.public import public_dir
from mpreg_lab.types import FunctionName, NodeName, Resource, StepName
from mpreg_lab.workflow.steps.latest import latest_version

from .chunks import arguments_per_call
from .model import SENT_FUNCTION as SENT_FUNCTION
from .model import (
    Group,
    GrowingWorkflow,
    ParameterValue,
    PlainArguments,
    Ref,
    Step,
    Workflow,
    inputs_of,
    references,
    with_references,
)
from .parameters import parameters_of_calls
from .record import RunRecord, StepRecord, StepTable
from .steps.blocks import body_of, detached, is_detached, without_waits
from .steps.limits import MAX_STEPS as MAX_STEPS
from .steps.names import normal_name
from .steps.text import plain
from .steps.wrappers import name_of

W = TypeVar("W", bound=Workflow)

EARLIER_RESULT = FunctionName("earlier result")
"""The function of a step that represents a result of an earlier run. It is only called if the result was lost."""
INTERNAL_FUNCTIONS = frozenset((EARLIER_RESULT, SENT_FUNCTION))
"""Available on every node, but not listed."""


class Plan(msgspec.Struct, frozen=True):
    """A validated workflow. The key of a step is its position in the workflow."""

    workflow: Workflow
    keys: dict[StepName, int]
    needs: tuple[tuple[int, ...], ...]
    """For each step, the keys of the steps that it refers to, without duplicates."""
    dependents: tuple[tuple[int, ...], ...]
    """For each step, the keys of the steps that refer to it."""
    order: tuple[int, ...]
    """The keys of all steps in topological order."""
    returns: tuple[StepName, ...]
    """The names of the steps and groups whose results are returned."""
    earlier: dict[StepName, tuple[Any, StepName]] = {}
    """Steps that represent results of earlier runs: the run, and the name of the step there."""
    fresh: tuple[StepName, ...] = ()
    """Steps that run even if the cache has their results."""
    cache_keys: dict[StepName, str] = {}
    """The keys of the cached results that steps reuse."""

    __dir__ = public_dir

    @property
    def wanted(self) -> frozenset[int]:
        """The keys of the steps whose results are returned."""
        if not self.workflow.groups:
            return frozenset([self.keys[step] for step in self.returns])
        groups = {group.name: group.steps for group in self.workflow.groups}
        return frozenset(self.keys[step] for name in self.returns for step in groups.get(name, (name,)))

    def record(self) -> RunRecord:
        """Return the record for a new run. It does not refer to the arguments of the steps."""
        steps = self.workflow.steps
        table = StepTable(
            tuple(self.keys),
            tuple(map(function_name, steps)),
            self.needs,
            tuple([step.resources for step in steps]),
        )
        table.note_waits(steps)
        return RunRecord(table, groups=self.workflow.groups, name=self.workflow.name, cell=self.workflow.cell)


def shape_of(step: Step) -> tuple[int, tuple[str, ...]]:
    """Return the number of positional arguments that the function of a step receives, and the keywords."""
    if not step.kwargs:
        return len(step.args), ()
    if (count := arguments_per_call(step.kwargs)) is not None:
        return count, ()
    return len(step.args), tuple(without_waits(step.kwargs)) if step.kwargs else ()


def function_name(step: Step) -> FunctionName:
    """Return the name of the function that a step calls, also if the function is sent with the step."""
    if step.function != SENT_FUNCTION or not step.args:  # Without arguments if only the plan of the step was received.
        return step.function
    return FunctionName(name_of(step.args[0], step.function))


def expression_of(step: Step) -> FunctionType | None:
    """Return the function of a step that evaluates an expression of the notation. Its name is the source code."""
    function = step.args[0] if step.function == SENT_FUNCTION and step.args else None
    return function if isinstance(function, FunctionType) and is_expression(function.__code__) else None


def is_expression(code: CodeType) -> bool:
    """Whether the code is from a text in the notation."""
    return code.co_filename.startswith("<workflow")  # See `FILENAME` in syntax.py.


class PlacedFunction(msgspec.Struct, frozen=True):
    """A function that is sent with its steps, and that only nodes with some resources may run."""

    function: Callable[..., Any]
    resources: frozenset[Resource]

    def __call__(self, *args: Any, **kwargs: Any) -> Any:
        return self.function(*args, **kwargs)

    def restrict(self, step: Step) -> Step:
        """Return a step that requires the resources."""
        return replace(step, resources=step.resources | self.resources)


def with_sent_functions(plan: Plan, functions: Mapping[FunctionName, Callable[..., Any]]) -> Plan:
    """Return a plan whose steps contain these functions, so that the nodes do not need them."""
    placed = {name: function for name, function in functions.items() if type(function) is PlacedFunction}
    bare = {**functions, **{name: each.function for name, each in placed.items()}}
    named = {name: named_function(name, function) for name, function in bare.items()}
    steps = list(plan.workflow.steps)
    if placed:
        steps = [placed[step.function].restrict(step) if step.function in placed else step for step in steps]
    steps = [with_sent_function(step, named[step.function]) if step.function in named else step for step in steps]
    return replace(plan, workflow=replace(plan.workflow, steps=tuple(steps)))


def named_function(name: str, function: Callable[..., Any]) -> Callable[..., Any]:
    """Return a function that records and views show under this name."""
    named = partial(function)
    vars(named)["__name__"] = name
    return named


def with_sent_function(step: Step, function: Callable[..., Any]) -> Step:
    """Return a step that contains its function in place of the name."""
    return replace(step, function=SENT_FUNCTION, args=(function, *step.args), **_keys_of_throttles(step))


def _keys_of_throttles(step: Step) -> dict[str, Any]:
    return {
        "limit_key": None if step.limit is None else step.limit_key or step.function,
        "rate_key": None if step.rate is None else step.rate_key or step.function,
    }


def with_latest_functions(workflow: W) -> W:
    """Let steps and expressions call the latest functions and classes of the notebook or main program.

    The function that evaluates an expression has a parameter for each variable in it.
    """
    program = vars(sys.modules["__main__"])

    def latest(name: str, value: Any) -> Any:
        found = program.get(name)
        if is_detached(value) and type(found) is FunctionType:
            return detached(found)
        return found if isinstance(value, (type, FunctionType)) and type(found) is type(value) else value

    sent: dict[int, Any] = {}  # The items of a loop share their function, so that it is sent once.

    def with_latest_sent(step: Step) -> Step:
        function, *args = step.args
        if id(function) not in sent:
            sent[id(function)] = latest_version(function)
        return replace(step, args=(sent[id(function)], *args))

    def updated(step: Step) -> Step:
        if step.args and body_of(step.args[0]) is not None:
            return replace(step, kwargs={name: latest(name, value) for name, value in step.kwargs.items()})
        function = expression_of(step)
        if function is None:
            return with_latest_sent(step) if step.function == SENT_FUNCTION and step.args else step
        return replace(step, args=(function, *map(latest, function.__code__.co_varnames, step.args[1:])))

    return map_steps(workflow, updated)


def map_steps(workflow: W, change: Callable[[Step], Step]) -> W:
    """Return a workflow with changed steps, also in fan-outs over results."""
    new: dict[str, Any] = {"steps": tuple(map(change, workflow.steps))}
    if isinstance(workflow, GrowingWorkflow):
        new["fan_outs"] = tuple(
            [
                replace(each, step=change(each.step), whole=each.whole and change(each.whole))
                for each in workflow.fan_outs
            ]
        )
    return replace(workflow, **new)


def validate(workflow: Workflow) -> Plan:
    """Validate a workflow.

    Raises:
        EmptyWorkflowError: If there are no steps.
        DuplicateStepError: If two steps, or a step and a group, have the same name.
        UnknownStepError: If a reference, a group or `returns` names an unknown step.
        CycleError: If steps depend on each other.
        InvalidStepError: If a reference is in a place where it cannot be replaced, such as the key of a dict.
    """
    if not isinstance(workflow, Workflow):
        raise InvalidStepError(
            f"expected a Workflow, not {type(workflow).__name__}. Write text in the notation in a %%mpreg_workflow "
            "cell, or convert it with parse_workflow(text, names).workflow"
        )
    if isinstance(workflow, GrowingWorkflow):
        names = ", ".join(repr(fan_out.step.name) for fan_out in workflow.fan_outs)
        raise WorkflowError(
            f"the number of steps of {names} depends on a result. Only `submit` and `run` of a LocalCluster or Client "
            "support this"
        )
    keys = _keys(workflow)
    if len(keys) == 1 and not workflow.groups and workflow.returns is None and not references(workflow.steps[0]):
        return Plan(workflow, keys, ((),), ((),), (0,), tuple(keys))  # A shortcut, because each future has a plan.
    needs = []
    plain: PlainArguments = {}
    if any(step.after for step in workflow.steps):
        members = {group.name: group.steps for group in workflow.groups}
        workflow = map_steps(workflow, partial(with_plain_waits, members=members, plain=plain))
    for step in workflow.steps:
        wanted: dict[int, None] = {}
        for ref in references(step, plain):
            if ref.run is not None:
                workflow, earlier = with_earlier_results(workflow)
                return replace(validate(workflow), earlier=earlier)
            if ref.step not in keys:
                raise UnknownStepError(
                    f"step {step.name!r} refers to {ref.step!r}, which is not a step of this workflow. "
                    + did_you_mean(ref.step, keys, "Its steps: "),
                    step=step.name,
                )
            wanted[keys[ref.step]] = None
        needs.append(tuple(wanted))
    return plan_of(workflow, keys, needs)


def with_plain_waits(
    step: Step, members: Mapping[StepName, Sequence[StepName]], plain: PlainArguments | None = None
) -> Step:
    """Return a step whose `after` has neither fan-outs nor its inputs. Nodes get no result of the steps in it."""
    if not step.after:
        return step
    inputs = {ref.step for ref in inputs_of(step, plain) if ref.run is None}
    names = [name for each in step.after if isinstance(each, str) for name in members.get(each, (each,))]
    of_other_runs = [each for each in step.after if not isinstance(each, str)]
    return replace(step, after=(*(name for name in dict.fromkeys(names) if name not in inputs), *of_other_runs))


def with_earlier_results(workflow: W) -> tuple[W, dict[StepName, tuple[Any, StepName]]]:
    """Add a step to the workflow for each result of an earlier run that it uses.

    Returns:
        The workflow, and for each of these steps the run and the name of the step there.
    """
    fan_outs = workflow.fan_outs if isinstance(workflow, GrowingWorkflow) else ()
    taken = {step.name for step in (*workflow.steps, *(fan_out.step for fan_out in fan_outs))}
    taken |= {group.name for group in workflow.groups}
    found: dict[tuple[Any, StepName], StepName] = {}
    numbers: dict[StepName, Iterator[int]] = {}

    def local(ref: Ref) -> Ref:
        if ref.run is None:
            return ref
        source = ref.run, ref.step
        if source not in found:
            numbered = (StepName(f"{ref.step} {number}") for number in numbers.setdefault(ref.step, count(2)))
            found[source] = next(name for name in chain((ref.step,), numbered) if name not in taken)
            taken.add(found[source])
        return Ref(found[source], ref.path, ref.otherwise)

    changed = map_steps(workflow, partial(with_references, resolve=local, plain={}))
    steps = (*changed.steps, *(Step(name, EARLIER_RESULT, (step,)) for (_, step), name in found.items()))
    return replace(changed, steps=steps), {name: source for source, name in found.items()}


def with_further_needs(plan: Plan, changed: Workflow) -> Plan:
    """Return a plan whose steps also need what their namesakes in a changed workflow refer to.

    A node only receives the results that a step needs according to the plan.
    """
    plain: PlainArguments = {}
    needs = []
    for step, known in zip(changed.steps, plan.needs, strict=True):
        referred = [plan.keys[ref.step] for ref in references(step, plain) if ref.run is None and ref.step in plan.keys]
        needs.append(tuple(dict.fromkeys([*known, *referred])))
    wider = plan_of(plan.workflow, plan.keys, needs)
    return replace(plan, needs=wider.needs, dependents=wider.dependents, order=wider.order)


def make_plan(workflow: Workflow, needs: Sequence[Sequence[int]]) -> Plan:
    """Validate a workflow that was received without arguments.

    Args:
        workflow: The workflow.
        needs: For each step, the keys of the steps that it refers to.

    Raises:
        WorkflowError: Same as `validate`.
    """
    keys = _keys(workflow)
    if len(needs) != len(keys) or any(not 0 <= k < len(keys) for ks in needs for k in ks):
        raise UnknownStepError("the dependencies of the workflow do not match its steps")
    return plan_of(workflow, keys, needs)


def plan_of(workflow: Workflow, keys: dict[StepName, int], needs: Sequence[Sequence[int]]) -> Plan:
    """Return the plan of a workflow whose names have been checked. Raises CycleError and UnknownStepError."""
    dependents: list[list[int]] = [[] for _ in keys]
    is_sorted = True
    for key, wanted in enumerate(needs):
        for need in wanted:
            dependents[need].append(key)
            if need >= key:
                is_sorted = False
    order = tuple(range(len(needs))) if is_sorted else _order(workflow, needs, dependents)
    return Plan(
        workflow,
        keys,
        tuple(map(tuple, needs)),
        tuple(map(tuple, dependents)),
        order,
        _returns(workflow, keys, dependents),
    )


def levels(workflow: Workflow) -> tuple[tuple[StepName, ...], ...]:
    """Group step names so that every step depends only on earlier groups. Used by views, not for scheduling.

    Raises:
        WorkflowError: Same as `validate`.
    """
    plan = validate(workflow)
    level = [0] * len(plan.needs)
    for key in plan.order:
        level[key] = 1 + max((level[need] for need in plan.needs[key]), default=-1)
    groups: list[list[StepName]] = [[] for _ in range(max(level) + 1)]
    for key, step in enumerate(workflow.steps):
        groups[level[key]].append(step.name)
    return tuple(map(tuple, groups))


def named_groups(workflow: Workflow, latest: Callable[[FunctionName], Callable[..., Any] | None]) -> tuple[Group, ...]:
    """Return the fan-outs. If one has no parameters, derive them from the arguments that differ between its steps.

    Args:
        latest: Returns the function with this name, or None if it is not available.
    """
    if all(group.parameters or len(group.steps) < 2 for group in workflow.groups):
        return workflow.groups
    steps = {step.name: step for step in workflow.steps}
    return tuple(
        group
        if group.parameters or len(group.steps) < 2
        else Group(group.name, group.steps, _arguments([steps[name] for name in group.steps], latest))
        for group in workflow.groups
    )


def _arguments(
    steps: Sequence[Step], latest: Callable[[FunctionName], Callable[..., Any] | None]
) -> dict[str, tuple[ParameterValue, ...]]:
    first = steps[0]
    sent = first.function == SENT_FUNCTION
    function = first.args[0] if sent else latest(first.function)
    shape = first.function, len(first.args), first.kwargs.keys()
    if any((step.function, len(step.args), step.kwargs.keys()) != shape for step in steps):
        return {}
    positional = [[step.args[position] for step in steps] for position in range(sent, len(first.args))]
    keywords = {key: [step.kwargs[key] for step in steps] for key in first.kwargs}
    return parameters_of_calls(function, positional, keywords)


REGISTER = "Register it where the cluster was started: @cluster.function"
"""What to do if no node has a function."""
DEFINE = "Define it first (in a notebook, run its cell), or register it: @cluster.function"
"""The same for the program that has started the cluster, whose functions need no registration."""


def unknown_function(step: str, function: str, hint: str) -> str:
    """Return the message for a step whose function no node has."""
    return f"step {step!r}: no node has a function {function!r}. {hint}"


def did_you_mean(name: str, known: Iterable[str], listing: str) -> str:
    """Return a hint for a mistyped name: the most similar known name, or `listing` and the first known names."""
    names = list(known)
    if alike := [other for other in names[:10_000] if other != name and normal_name(other) == normal_name(name)]:
        return f"Did you mean {alike[0]!a}? It looks the same as {name!a}, but has other characters"
    near = difflib.get_close_matches(name, names[:10_000], 1, 0.75) if len(name) < 80 else []
    if near:
        return f"Did you mean {near[0]!r}?"
    more = f" and {len(names) - 8} more" if len(names) > 8 else ""
    return listing + plain(", ".join(names[:8])) + more if names else listing + "none"


def _keys(workflow: Workflow) -> dict[StepName, int]:
    if not workflow.steps:
        raise EmptyWorkflowError(
            "the workflow has no steps. Give it at least one, such as Step('hello', 'echo', args=('hi',))"
        )
    if len(workflow.steps) > MAX_STEPS:
        raise WorkflowError(
            f"the workflow has {len(workflow.steps):,} steps, the maximum is {MAX_STEPS:,}. Split it into several"
        )
    keys: dict[StepName, int] = {}
    for key, step in enumerate(workflow.steps):
        if keys.setdefault(step.name, key) != key:
            raise DuplicateStepError(f"two steps are named {step.name!r}. Rename one of them", step=step.name)
    names: set[StepName] = set()
    for group in workflow.groups:
        if group.name in keys or group.name in names:
            raise DuplicateStepError(f"the name of group {group.name!r} is already in use. Rename it", step=group.name)
        names.add(group.name)
        for member in group.steps:
            if member not in keys:
                raise UnknownStepError(
                    f"the group {group.name!r} has a member {member!r}, which is not a step of this workflow"
                )
    return keys


def _order(workflow: Workflow, needs: Sequence[Sequence[int]], dependents: list[list[int]]) -> tuple[int, ...]:
    # With `graphlib`, the plan of 100,000 unsorted steps takes three times as long.
    missing = [len(wanted) for wanted in needs]
    order = [key for key, left in enumerate(missing) if not left]
    for key in order:  # Kahn's algorithm: the loop extends this list.
        for dependent in dependents[key]:
            missing[dependent] -= 1
            if not missing[dependent]:
                order.append(dependent)
    if len(order) < len(missing):
        raise _cycle(workflow, needs, {key for key, left in enumerate(missing) if left})
    return tuple(order)


def _cycle(workflow: Workflow, needs: Sequence[Sequence[int]], stuck: set[int]) -> CycleError:
    # Each stuck step depends on another stuck step, so following these dependencies leads to a cycle.
    path: dict[int, None] = {}
    key = min(stuck)
    while key not in path:
        path[key] = None
        key = next(need for need in needs[key] if need in stuck)
    ring = list(path)[list(path).index(key) :]
    start = ring.index(min(ring))
    names = tuple(workflow.steps[k].name for k in ring[start:] + ring[:start])
    if len(names) == 1:
        return CycleError(f"step {names[0]!r} refers to itself. It can only refer to other steps", steps=names)
    shown = [repr(name) for name in (names if len(names) <= 8 else names[:7])]
    shown += [f"({len(names) - 7} more)"] if len(names) > 8 else []
    return CycleError(
        f"steps depend on each other: {' needs '.join([*shown, repr(names[0])])}. Remove one of these references",
        steps=names,
    )


def _returns(workflow: Workflow, keys: dict[StepName, int], dependents: list[list[int]]) -> tuple[StepName, ...]:
    groups = {group.name: group.steps for group in workflow.groups}
    if workflow.returns is not None:
        for name in workflow.returns:
            if name not in keys and name not in groups:
                raise UnknownStepError(
                    f"the workflow should return {name!r}, which is not one of its steps. "
                    + did_you_mean(name, [*keys, *groups], "Its steps: "),
                    step=name,
                )
        return tuple(dict.fromkeys(workflow.returns))
    return unused(keys, workflow.groups, set(compress(keys, dependents)))


def unused(steps: Iterable[StepName], groups: Iterable[Group], needed: AbstractSet[StepName]) -> tuple[StepName, ...]:
    """Return the steps that no other step needs. A fan-out represents its steps if none of them is needed."""
    whole = {step: group.name for group in groups if needed.isdisjoint(group.steps) for step in group.steps}
    return tuple(dict.fromkeys([whole.get(step, step) for step in steps if step not in needed]))


class Earlier(msgspec.Struct, frozen=True):
    """A result of an earlier run.

    Attributes:
        value: Represents the result, as in `Returned`.
        node: The node that computed it. None: unknown.
    """

    value: Any
    node: NodeName | None = None


class Reuse(msgspec.Struct, frozen=True):
    """The results that a run may reuse.

    Attributes:
        steps: The keys of the steps that should not run again.
        results: The results that are still available, by key.
    """

    steps: frozenset[int]
    results: Mapping[int, Earlier]


def kept_steps(
    plan: Plan, steps: Mapping[StepName, StepRecord], again: Collection[StepName], *, keeps_fallbacks: bool = False
) -> tuple[StepName, ...]:
    """Return the steps that succeeded in an earlier run, except those in `again` and all steps that depend on them.

    Steps that have used the fallback of a failed step are not kept either, nor are chunks with failed calls.

    Args:
        keeps_fallbacks: Whether they are kept all the same, because the failed steps get no second try.
    """
    below = {plan.keys[name] for name in again}
    if not keeps_fallbacks:
        below.update([key for name, key in plan.keys.items() if steps[name].fallback or steps[name].usage.failed_calls])
    for key in plan.order:
        if not below.isdisjoint(plan.needs[key]):
            below.add(key)
    names = (step.name for key, step in enumerate(plan.workflow.steps) if key not in below)
    return tuple(name for name in names if steps[name].status.succeeded)


def reusable(plan: Plan, reuse: Reuse) -> frozenset[int]:
    """Return the keys of the steps that need not run.

    A step whose result is no longer available runs again only if the result is returned or a step that runs needs it.
    """
    wanted = plan.wanted
    run: set[int] = set()
    awaited = [frozenset(step.after) for step in plan.workflow.steps]
    for key in reversed(plan.order):
        if key in reuse.steps:
            name = plan.workflow.steps[key].name
            asked_for = key in wanted or any(user in run and name not in awaited[user] for user in plan.dependents[key])
            if key in reuse.results or not asked_for:
                continue
        run.add(key)
    return frozenset(range(len(plan.needs))) - run
