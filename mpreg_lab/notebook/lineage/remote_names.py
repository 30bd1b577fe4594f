"""Leaves the large results of a cell on another machine, and lets later cells use them without fetching them.

How a cell is read depends on the types of its variables. So it is read with an empty value of the same type. If it only
passes the variable to steps, these get a reference. Otherwise, the result is fetched, and the cell is read again.
"""

from __future__ import annotations

import weakref
from collections.abc import Callable, Collection, Iterable
from contextlib import suppress
from itertools import accumulate
from typing import Any

from mpreg_lab.cells.reading.objects import is_array
from mpreg_lab.cells.workflows.notation import Draft
from mpreg_lab.cells.workflows.observed import Observed
from mpreg_lab.cells.workflows.outcome import Outcome
from mpreg_lab.cells.workflows.uses import Holder
from mpreg_lab.client.runs.run import Run
from mpreg_lab.cluster.base_cluster import BaseCluster
from mpreg_lab.errors import MpregError
from mpreg_lab.stages.splitter import Splitter
from mpreg_lab.types import StepName
from mpreg_lab.workflow.plan import EARLIER_RESULT
from mpreg_lab.workflow.steps.names import line_of

_LARGE_BYTES = 250_000
"""The smallest results become variables at once, up to this sum. It crosses a link of 100 Mbit/s in 20 ms."""
_SAMPLE = 8
"""So many items stand for a fan-out whose size is unknown."""


def names_left_remote(cluster: BaseCluster, run: Run, outcome: Outcome, observed: Observed | None) -> list[list[str]]:
    """Return the variables of a run on another machine that need not be fetched, in groups that share objects.

    A variable that shares objects with a value in the notebook must be fetched, or it would miss changes of that value.
    """
    if run.workflow.keep != "all":
        return []
    with_callbacks = {name for use in outcome.uses.statements for name in use.with_callbacks}
    steps = {name: places[-1].step for name, places in outcome.results.items() if places and not places[-1].path}
    sizes = _remote_bytes(cluster, run, {step for name, step in steps.items() if name not in with_callbacks})
    by_size = sorted(sizes, key=lambda step: (sizes[step], step))
    sums = accumulate(map(sizes.__getitem__, by_size))
    staying = {step for step, sum_bytes in zip(by_size, sums, strict=True) if sum_bytes >= _LARGE_BYTES}
    large = {name for name, step in steps.items() if step in staying and name not in with_callbacks}
    # A changed view may prove to be a copy, and only a cell that still runs can make up for that.
    in_doubt = large & {name for view in outcome.views if view.changed for name in view.names}
    large -= {name for name in in_doubt if _may_be_array(cluster, run, steps[name])}
    if not large:
        return []
    groups: dict[Holder, set[Holder]] = {}
    for first, second in _sharing(outcome, observed):
        joined = groups.get(first, {first}) | groups.get(second, {second})
        groups |= dict.fromkeys(joined, joined)
    names_of: dict[Holder, list[str]] = {}
    for name, places in outcome.results.items():
        for place in places:
            names_of.setdefault(("step", place.step), []).append(name)
    found = []
    for name in sorted(large):
        holder = "step", steps[name]
        holders = groups.get(holder, {holder})
        names = sorted({other for each in holders for other in names_of.get(each, ())})
        is_own = all(kind == "step" and step in outcome.uses.groups for kind, step in holders)
        if is_own and large.issuperset(names) and name == names[0]:
            found.append(names)
    return found


def large_remote_results(cluster: weakref.ref[BaseCluster], run: Run, steps: Collection[StepName]) -> list[StepName]:
    """Return those of some steps whose results are large, and have not been fetched from another machine."""
    sizes = {} if (far := cluster()) is None else _remote_bytes(far, run, steps)
    return [step for step, size_bytes in sizes.items() if size_bytes >= _LARGE_BYTES]


def _may_be_array(cluster: BaseCluster, run: Run, step: StepName) -> bool:
    empty_copies = getattr(cluster, "_empty_copies", None)
    copies = None if empty_copies is None else empty_copies(run, run.record.members(step)[:1])
    return copies is None or any(map(is_array, copies))


def _remote_bytes(cluster: BaseCluster, run: Run, names: Iterable[StepName]) -> dict[StepName, float]:
    """Return how much the notebook would fetch for each step or fan-out that has succeeded."""
    record = run.record
    sizes: dict[StepName, float] = {}
    samples: list[tuple[StepName, StepName, float]] = []
    for name in names:
        members = record.members(name)
        if all(each in record.steps and record.steps[each].status.succeeded for each in members):
            remote = {each: record.steps[each].usage.out_bytes for each in members if each not in run._arrived.payloads}
            sizes[name] = sum(filter(None, remote.values()))
            # A node only knows the size of a result that it has packed.
            unknown = [each for each, size in remote.items() if size is None and sizes[name] < _LARGE_BYTES]
            samples += [(name, each, max(1, len(unknown) / _SAMPLE)) for each in unknown[:_SAMPLE]]
    measured = cluster._result_bytes(run, [step for _, step, _ in samples]) if samples else []
    for (name, _, weight), size in zip(samples, measured, strict=True):
        sizes[name] += weight * size
    return sizes


def _sharing(outcome: Outcome, observed: Observed | None) -> Iterable[tuple[Holder, Holder]]:
    """Yield the pairs of values that may share objects."""

    def holder_of(name: str) -> Holder:
        return ("step", outcome.results[name][-1].step) if name in outcome.results else ("variable", name)

    for places in outcome.results.values():  # The variables of a block come from its one result.
        yield from ((("step", place.step), ("step", places[-1].step)) for place in places[:-1])
    for view in outcome.views:
        yield from ((holder_of(name), holder_of(whole)) for name in view.names for whole in view.wholes)
    if observed is None:
        return
    for step, link in observed.links():
        result = observed.result_at(step, link.in_result).holder
        yield from ((result, source.holder) for source in observed.sources(step, link.slot, link.in_argument))
    for step, findings in observed.findings.items():
        for slot in {str(changed.slot) for found in findings for changed in found.arguments}:
            if slot in observed.variables and observed.argument(step, slot) is observed.variables[slot]:
                yield holder_of(slot), ("variable", slot)


def earlier_results(run: Run, runs: Iterable[Run]) -> dict[str, tuple[Run, str]]:
    """Return the steps and fan-outs of other runs that a run has used, by the names that it has for them."""
    if not run.inputs:
        return {}
    by_id = {each.id: each for each in runs}
    functions = dict(zip(run.record.table.names, run.record.table.functions, strict=True))
    found: dict[str, tuple[Run, str]] = {}
    for here, (run_id, there) in run.inputs.items():
        if run_id in by_id and functions.get(here) == EARLIER_RESULT:
            name = line_of(here)
            found[name] = by_id[run_id], there if name == here else line_of(there)
    return found


class RemoteNames:
    """The names of one cell whose results have not been fetched.

    Args:
        cluster: Returns the cluster of the cell. None: all results are needed in the notebook.
    """

    def __init__(self, cluster: Callable[[], object]) -> None:
        self._cluster = cluster
        self._results: dict[str, tuple[Run, str]] = {}
        self._fetch: dict[str, Callable[[], Any]] = {}

    @property
    def names(self) -> frozenset[str]:
        """The names for which the cell has stand-ins or references."""
        return frozenset(self._results)

    def stand_in(self, name: str, run: Run, step: str, fetch: Callable[[], Any]) -> Any:
        """Return what stands for a step or fan-out while the cell is read. None: its result must be fetched."""
        empty_copies = None
        with suppress(MpregError):  # The magic reports an unknown cluster, if it needs one.
            empty_copies = getattr(self._cluster(), "_empty_copies", None)
        if empty_copies is None or not run.done or step in run.constants:
            return None
        members = run.record.members(run.record.known(step))
        if any(each in run.taken for each in (step, *members)):  # The notebook may have changed its copy.
            return None
        if (copies := empty_copies(run, members)) is None:
            return None
        self._results[name] = run, step
        self._fetch[name] = fetch
        return copies[0] if run.record.group(step) is None else copies

    def parse(self, parse: Callable[[], tuple[Draft, Splitter]], values: dict[str, Any]) -> tuple[Draft, Splitter]:
        """Return what `parse` makes of a cell, and replace the stand-ins among the values with which it is read."""
        while True:
            draft, splitter = parse()
            needed = [
                name
                for name, (run, step) in self._results.items()
                if splitter.reads(name) or not draft.only_passes(name, is_list=run.record.group(step) is not None)
            ]
            if not needed:
                values.update({name: run.ref(step) for name, (run, step) in self._results.items()})
                return draft, splitter
            for name in needed:
                del self._results[name]
                values[name] = self._fetch[name]()
