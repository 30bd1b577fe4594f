"""Prediction: which steps of a workflow will run, why, and how long that will take."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from statistics import fmean
from typing import TYPE_CHECKING, Any

from mpreg_lab import terminal
from mpreg_lab.client.view_guard import guard_of
from mpreg_lab.types import ByName, FunctionName, StepName
from mpreg_lab.view.formats.style import counted, duration, line
from mpreg_lab.view.summaries.cell_lines import by_lines
from mpreg_lab.view.summaries.outlook import Freshness, Outlook, reason_rows
from mpreg_lab.view.summaries.reasons import untracked_line
from mpreg_lab.view.summaries.tables import data_frame
from mpreg_lab.workflow.cache_notes import CacheNote
from mpreg_lab.workflow.cache_options import every_step
from mpreg_lab.workflow.model import GrowingWorkflow, Step, Workflow
from mpreg_lab.workflow.plan import EARLIER_RESULT
from mpreg_lab.workflow.record import RunRecord, StepRecord, StepStatus, StepTable
from mpreg_lab.workflow.steps.names import line_of
from mpreg_lab.workflow.steps.text import whole

if TYPE_CHECKING:
    import pandas as pd

_MOST_REASONS = 10
_Line = tuple[StepName, FunctionName]


class Prediction:
    """What a run of a workflow would do now. `cluster.outdated(workflow)` and `--dry-run` return it.

    Args:
        lookups: The record of the run that has looked for the results in the cache.
        stale: Why results of earlier runs are outdated, by their names in the record.
        changed: Why steps that follow outdated ones will run in any case.
        earlier: The records of earlier runs, the newest last.
        slots: How many steps the cluster runs at once.

    Attributes:
        workflow: The workflow.
        record: The record of a run that has not begun. A fan-out over an outdated result is one step in it.
        states: For each step "current", "outdated", or "dependent": it runs if a result that it uses changes.
        reasons: Why each outdated step will run.
        will_run: The steps that are outdated or dependent.
        expected_s: How long they will take, judging by earlier runs. None: none of them has run before.
        headline: A summary, such as `88 of 129 steps will run, about 40 s`.
    """

    def __init__(
        self,
        workflow: Workflow,
        lookups: RunRecord,
        stale: Mapping[StepName, CacheNote],
        changed: Mapping[StepName, CacheNote],
        earlier: Sequence[RunRecord],
        slots: int,
    ) -> None:
        table, steps = lookups.table, {step.name: step for step in every_step(workflow)}
        given = [steps.get(name) or steps.get(line_of(name)) for name in table.names]
        resources = [() if step is None else step.resources for step in given]
        plain = StepTable([*table.names], [*table.functions], [*table.needs], resources)
        plain.after.update(table.after)
        self.workflow = workflow
        self.record = RunRecord(plain, groups=lookups.groups, name=lookups.name, cell=lookups.cell)
        self.states: ByName[StepName, Freshness] = ByName()
        self.reasons: ByName[StepName, str] = ByName()
        first: dict[str, StepName] = {}
        for found, step in zip(lookups.steps.values(), given, strict=True):
            self.states[found.name], reason = _state(found, step, stale, first)
            if found.name in changed:
                self.states[found.name], reason = Freshness.OUTDATED, changed[found.name].why
            if reason:
                self.reasons[found.name] = reason
        self._drawn = by_lines(self.record)
        own = [key for key, function in enumerate(table.functions) if function != EARLIER_RESULT]
        running = [key for key in own if self.states[table.names[key]] is not Freshness.CURRENT]
        self.will_run = tuple([table.names[key] for key in running])

        lines = {key: (line_of(table.names[key]), table.functions[key]) for key in running}
        known = _durations(earlier, set(lines.values()))
        fan_outs = {each.step.name for each in workflow.fan_outs} if isinstance(workflow, GrowingWorkflow) else set()
        # A fan-out over an outdated result is assumed to be as long as it was.
        sizes = {key: len(known.get(lines[key], ())) for key in running if table.names[key] in fan_outs}
        self._ran_s = {key: fmean(known[each]) for key, each in lines.items() if each in known}
        self.expected_s = _expected_s(plain, self._ran_s, sizes, slots) if self._ran_s or not running else None
        more = sum(max(0, size - 1) for size in sizes.values())
        shown = {key for key in own if table.names[key] in self._drawn.steps}
        self.headline = f"{len(shown.intersection(running)) + more:,} of {counted(len(shown) + more, 'step')} will run"
        if sizes:
            self.headline = f"{'about' if all(sizes.values()) else 'at least'} {self.headline}"
        if running and self.expected_s is not None:
            bound = "about" if len(self._ran_s) == len(running) else "at least"
            self.headline += f", {bound} {duration(self.expected_s)}"
        if untracked := untracked_line(table.cache.values()):
            self.headline += f"; {untracked}"

    def frame(self) -> pd.DataFrame:
        """Return one row per step, with the columns function, state, reason and expected_s (NaN if unknown)."""
        table = self.record.table
        rows = (
            (whole(name), whole(table.functions[key]), state.value, self.reasons.get(name, ""), self._ran_s.get(key))
            for key, (name, state) in enumerate(self.states.items())
        )
        columns = {"function": "string", "state": [*map(str, Freshness)], "reason": "string", "expected_s": "float64"}
        return data_frame(rows, step="str", **columns).set_index("step")

    def __repr__(self) -> str:
        rows = reason_rows(self._drawn, self._outlook().reasons)
        texts = [f"  {row.steps}: {row.reason}" for row in rows[:_MOST_REASONS]]
        more = [f"  and {counted(len(rows) - _MOST_REASONS, 'other reason')}"] if len(rows) > _MOST_REASONS else []
        return terminal.readable("\n".join([self._outlook().headline, *texts, *more]))

    def _repr_html_(self) -> str | None:
        from mpreg_lab.view.reports.html import run_html

        return guard_of(self).draw(run_html, self._drawn, {}, begun=False, outlook=self._outlook())

    def _repr_mimebundle_(self, **_: Any) -> Any:
        """Return only the metadata. IPython adds the HTML and the text."""
        from mpreg_lab.view.reports.compared import metadata_of_plan

        return {}, guard_of(self).draw(metadata_of_plan, self._drawn, self._outlook().states) or {}

    def _outlook(self) -> Outlook:
        name = f"{line(self.record.name)}, " if self.record.name else ""
        steps = self._drawn.table.names
        reasons = [self.reasons.get(step, "") for step in steps]
        return Outlook(name + self.headline, [self.states[step] for step in steps], reasons)


def _state(
    found: StepRecord, step: Step | None, stale: Mapping[StepName, CacheNote], first: dict[str, StepName]
) -> tuple[Freshness, str]:
    """Return the state of a step and its reason.

    Args:
        step: The step of the workflow. None: it is a result of an earlier run.
        first: The outdated steps so far, by their keys. This one is added.
    """
    if found.name in stale:
        return Freshness.OUTDATED, f"this result of an earlier run is outdated: {stale[found.name].why}"
    if step is not None and not step.cache and step.function != EARLIER_RESULT:
        return Freshness.OUTDATED, "it always runs" if step.always_run else "it does not use the cache"
    if found.status.succeeded:
        return Freshness.CURRENT, ""
    if found.status is not StepStatus.FAILED:
        return Freshness.DEPENDENT, ""
    if found.cache is None:
        return Freshness.OUTDATED, "" if found.failure is None else found.failure.message
    if found.cache.key and first.setdefault(found.cache.key, found.name) != found.name:
        return Freshness.CURRENT, ""  # It gets the result of the equal step.
    return Freshness.OUTDATED, found.cache.why


def _durations(records: Sequence[RunRecord], wanted: set[_Line]) -> dict[_Line, list[float]]:
    """Return how long the steps of some lines took to compute, from the last run of each line."""
    found: dict[_Line, list[float]] = {}
    for record in reversed(records):
        if len(found) == len(wanted):
            break
        of_run = defaultdict[_Line, list[float]](list)
        for step, function in zip(record.steps.values(), record.table.functions, strict=False):
            ran_s = step.ran_s if step.cache is None or step.cache.ran_s is None else step.cache.ran_s
            if step.status.succeeded and ran_s is not None and (each := (line_of(step.name), function)) in wanted:
                of_run[each].append(ran_s)
        found = of_run | found
    return dict(found)


def _expected_s(table: StepTable, ran_s: Mapping[int, float], sizes: Mapping[int, int], slots: int) -> float:
    """Return the duration of the longest chain, or of all steps on all slots, whichever is longer."""
    from mpreg_lab.view.drawing.layout import topological

    links: Iterable[tuple[int, int]] = ((need, key) for key, needs in enumerate(table.needs) for need in needs)
    end_s = [0.0] * len(table)
    for key in topological(len(table), [*links]):
        end_s[key] = max((end_s[need] for need in table.needs[key]), default=0.0) + ran_s.get(key, 0.0)
    return max(*end_s, sum(each_s * sizes.get(key, 1) for key, each_s in ran_s.items()) / max(1, slots))
