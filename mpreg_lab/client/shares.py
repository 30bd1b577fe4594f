"""Gives the steps of a run their shares of this machine's processors, before they are submitted."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from msgspec.structs import replace

from mpreg_lab.engine.settings.thread_pools import limits_here
from mpreg_lab.system.machine import usable_processors
from mpreg_lab.workflow.model import Group, GrowingWorkflow, Workflow
from mpreg_lab.workflow.plan import Plan
from mpreg_lab.workflow.shares import Share, Work, shares_of
from mpreg_lab.workflow.steps.names import line_of
from mpreg_lab.workflow.work_graph import graph_of_growing, graph_of_items, graph_of_plan, lists_of

Limits = tuple[tuple[str, int], ...]


class Processors:
    """The processors that the node processes of a cluster divide."""

    def __init__(self) -> None:
        self._count = usable_processors()

    def for_plan(self, plan: Plan, limits: Limits | None = None) -> dict[str, Share]:
        """Return the shares of the steps of a workflow, by their names. By default, with this thread's limits."""
        count = self.within(_jobs_of(plan.workflow))
        return _shares(graph_of_plan(plan, count), count, limits)

    def for_items(self, line: str, items: int, n_jobs: int | None) -> dict[str, Share]:
        """Return the shares of the items of a loop, by the names of their steps."""
        count = self.within(n_jobs)
        return _shares(graph_of_items(line, items, count), count)

    def within(self, jobs: int | None) -> int:
        """Return how many processors a run may use with `--jobs` or `n_jobs`."""
        if not jobs:
            return self._count
        return min(self._count, jobs) if jobs > 0 else max(1, self._count + 1 + jobs)


class GrowingShares:
    """The shares of a workflow with fan-outs over results.

    The length of a list counts only for the fan-outs over that list. Whether it is known when other steps begin
    depends on timing, and their shares must not.
    """

    def __init__(self, processors: Processors, workflow: GrowingWorkflow, limits: Limits | None = None) -> None:
        self._workflow = workflow
        self._count = processors.within(_jobs_of(workflow))
        # Another thread adds the fan-outs, and OpenMP has a limit for each thread.
        self._limits = limits_here() if limits is None else limits
        self._lists = lists_of(workflow.fan_outs)

    def of_single_steps(self) -> dict[str, Share]:
        """Return the shares of the steps that belong to no such fan-out."""
        return self._with_lengths({})

    def of_fan_outs(self, groups: Iterable[Group]) -> dict[str, Share]:
        """Return the shares of the items of those fan-outs that are given for the first time."""
        by_list: dict[str, dict[str, int]] = {}
        for group in groups:
            items = self._lists.pop(group.name, None)
            if items is not None and graph_of_items(group.name, len(group.steps), self._count):
                by_list.setdefault(items, {})[group.name] = len(group.steps)
        found: dict[str, Share] = {}
        for lengths in by_list.values():
            found |= {name: share for name, share in self._with_lengths(lengths).items() if line_of(name) in lengths}
        return found

    def _with_lengths(self, lengths: Mapping[str, int]) -> dict[str, Share]:
        return _shares(graph_of_growing(self._workflow, self._count, lengths), self._count, self._limits)


def _jobs_of(workflow: Workflow) -> int | None:
    return None if workflow.cell is None else workflow.cell.jobs


def _shares(graph: Mapping[str, Work], processors: int, limits: Limits | None = None) -> dict[str, Share]:
    shares = shares_of(graph, processors)
    if not shares:
        return shares
    if limits is None:
        limits = limits_here()
    return {name: replace(share, limits=limits) for name, share in shares.items()}
