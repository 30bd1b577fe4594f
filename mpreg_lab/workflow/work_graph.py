"""Reduces a workflow or a loop to the graph from which `shares_of` divides the processors.

Its size does not depend on the number of items: two of them stand for a fan-out that occupies all processors anyway.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from .model import EACH, FanOut, GrowingWorkflow, PlainArguments, Ref, Step, Workflow, references
from .plan import EARLIER_RESULT, Plan
from .shares import Work, most_at_once
from .steps.names import line_of

_MOST_STEPS = 5000
"""The steps of a larger graph keep the shares of their nodes, because the sets of `shares_of` grow with it."""


def graph_of_items(line: str, count: int, processors: int) -> dict[str, Work]:
    """Return the graph of a loop. Empty if each item has one processor anyway."""
    if _is_wide(count, processors):
        return {}
    return {f"{line}[{position}]": Work() for position in range(count)}


def graph_of_plan(plan: Plan, processors: int) -> dict[str, Work]:
    """Return the graph of a workflow whose steps are all known."""
    graph = _Graph(plan.workflow, processors)
    steps = plan.workflow.steps
    for step in graph.steps:
        graph.add(step.name, step, [steps[need].name for need in plan.needs[plan.keys[step.name]]])
    return graph.finished()


def width_of(workflow: Workflow, lengths: Mapping[str, int], most: int) -> int | None:
    """Return how many steps of a workflow can run at once. None: it may be more than `most`.

    Args:
        lengths: See `graph_of_growing`. A fan-out of unknown length counts as two items.
    """
    counts = [*lengths.values(), *(len(group.steps) for group in workflow.groups)]
    if max(counts, default=0) > most or len(workflow.steps) > _MOST_STEPS:
        return None
    return most_at_once(graph_of_growing(workflow, 2 * most, lengths))


def graph_of_growing(workflow: Workflow, processors: int, lengths: Mapping[str, int]) -> dict[str, Work]:
    """Return the graph of a workflow with fan-outs over results.

    Args:
        lengths: The number of items of some fan-outs, by their names. The others may have any number.
    """
    graph = _Graph(workflow, processors)
    members: dict[str, Sequence[str]] = {group.name: group.steps for group in workflow.groups}
    fan_outs = workflow.fan_outs if isinstance(workflow, GrowingWorkflow) else ()
    for fan_out in fan_outs:
        name = fan_out.step.name
        count = lengths.get(name)
        if not count or _is_wide(count, processors):
            members[name] = f"{name}[0]", f"{name}[1]"
            graph.wide.update(members[name])
        else:
            members[name] = [f"{name}[{position}]" for position in range(count)]

    def needs_of(refs: Sequence[Ref], position: int) -> list[str]:
        return [need for ref in refs if ref.run is None for need in _referred(ref, position, members)]

    plain: PlainArguments = {}
    for step in graph.steps:
        graph.add(step.name, step, needs_of(references(step, plain), 0))
    lists = lists_of(fan_outs)
    for fan_out in fan_outs:
        step = fan_out.step
        refs = [*references(step, plain), Ref(lists[step.name])]
        for position, item in enumerate(members[step.name]):
            graph.add(item, step, needs_of(refs, position))
    return graph.finished()


def lists_of(fan_outs: Sequence[FanOut]) -> dict[str, str]:
    """Return the step whose result decides the length of each fan-out."""
    lists: dict[str, str] = {}
    for fan_out in fan_outs:
        lists[fan_out.step.name] = lists.get(fan_out.items, fan_out.items)
    return lists


def _is_wide(count: int, processors: int) -> bool:
    return count > max(1, processors // 2)


def _referred(ref: Ref, position: int, members: Mapping[str, Sequence[str]]) -> Sequence[str]:
    """Return the steps that a reference of the item at a position waits for."""
    steps = members.get(ref.step)
    if steps is None:
        return (ref.step,)
    if not ref.path:
        return steps
    index = position if ref.path[0] == EACH else ref.path[0]
    return steps[index:][:1] or steps[:1] if type(index) is int else steps[:1]


class _Graph:
    """Collects the work of a workflow.

    Attributes:
        steps: The steps of the workflow that must be added.
        wide: The items that stand for wide fan-outs.
    """

    def __init__(self, workflow: Workflow, processors: int) -> None:
        self._brief = frozenset() if workflow.watch is None else workflow.watch.brief
        if workflow.cell is not None:
            self._brief = frozenset(name for name, line in workflow.cell.lines.items() if line.is_brief)
        self._work: dict[str, Work] = {}
        self._stand_ins: dict[str, str] = {}
        self.wide: set[str] = set()
        for group in workflow.groups:
            if _is_wide(len(group.steps), processors):
                # Two, so that a step which waits for only one item still has the other beside it.
                first = group.steps[0]
                middle = group.steps[len(group.steps) // 2]
                self.wide.update((first, middle))
                self._stand_ins |= dict.fromkeys(group.steps, first)
        for name in self.wide:
            del self._stand_ins[name]
        self.steps = [step for step in workflow.steps if step.name not in self._stand_ins]
        self._is_too_large = len(self.steps) > _MOST_STEPS
        if self._is_too_large:
            self.steps = []

    def add(self, name: str, step: Step, needs: Sequence[str]) -> None:
        is_brief = step.function == EARLIER_RESULT or name in self._brief or line_of(name) in self._brief
        standing = dict.fromkeys(map(self._stand_ins.get, needs, needs))
        self._work[name] = Work(tuple(standing), is_brief, name in self.wide)

    def finished(self) -> dict[str, Work]:
        return {} if self._is_too_large else self._work
