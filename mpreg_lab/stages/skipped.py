"""Computes a stage when a program asks for its items, if the cache had only the result of the whole loop.

A job caches a loop as one step. The cell takes that result, and `run["amount", shop]` still has an answer.
"""

from __future__ import annotations

import weakref
from collections.abc import Collection
from typing import Any

from msgspec.structs import replace

from mpreg_lab import terminal
from mpreg_lab.client.runs.run import Run
from mpreg_lab.workflow.cell_lines import CellLines
from mpreg_lab.workflow.model import GrowingWorkflow, Ref, Workflow, with_references
from mpreg_lab.workflow.plan import map_steps
from mpreg_lab.workflow.steps.names import line_of


class SkippedStages:
    """The stages that a run lacks.

    Args:
        staged: The workflow of its cell with all stages.
        cluster: Where it has run.
    """

    def __init__(self, staged: Workflow, cluster: Any) -> None:
        assert staged.cell is not None
        self._staged = staged
        self._cell = staged.cell
        self._cluster = weakref.ref(cluster)
        self._runs: dict[str, Run] = {}

    def run_with(self, run: Run, name: str) -> Run | None:
        """Return a run that has the stage which a name means. None: it means no skipped stage."""
        stage = self._cell.stage_of(name) or name
        needed = self._lines_for(stage)
        cluster = self._cluster()
        if not needed or cluster is None or run.record.group(name) or run.record.group(stage):
            return None
        if stage not in self._runs:
            terminal.say(
                f"The cache had only the result of the whole loop, so the items of {name!r} run now. They can differ "
                "from that result if they draw random numbers, or if their inputs have changed"
            )
            computed: Run = cluster.submit(self._workflow_of(run, stage, needed))
            computed.cell_has_output = True  # The cell has shown what these calls log.
            self._runs[stage] = computed.wait()
        return self._runs[stage]

    def _lines_for(self, stage: str) -> list[str]:
        """Return a stage, the earlier ones of its loop, and the step that lists their items."""
        lines = self._cell.lines
        for rest, line in lines.items():
            for stages in line.stages:
                if stage in stages:
                    listing = [name for name, each in lines.items() if each.lists_for == rest]
                    return [*listing, *stages[: stages.index(stage) + 1]]
        return []

    def _workflow_of(self, run: Run, stage: str, needed: Collection[str]) -> Workflow:
        def is_needed(step: str) -> bool:
            return step in needed or line_of(step) in needed

        def resolved(ref: Ref) -> Any:
            if ref.run is not None or is_needed(ref.step):
                return ref
            found = run.ref(ref.step)
            return replace(ref, run=run) if type(found) is Ref else found

        staged = self._staged
        lines = {name: replace(self._cell.lines[name], lists_for="") for name in needed}
        lines[stage] = replace(lines[stage], is_temporary=False, is_reduced=False)
        steps = [step for step in staged.steps if is_needed(step.name)]
        groups = [group for group in staged.groups if group.name in needed]
        fan_outs = staged.fan_outs if isinstance(staged, GrowingWorkflow) else ()
        fan_outs = tuple([each for each in fan_outs if each.step.name in needed])
        workflow = Workflow(steps, [stage], groups, cell=CellLines(lines))
        if fan_outs:
            workflow = GrowingWorkflow(workflow.steps, workflow.returns, workflow.groups, fan_outs=fan_outs)
            workflow = replace(workflow, cell=CellLines(lines))
        return map_steps(workflow, lambda step: with_references(replace(step, after=()), resolved))
