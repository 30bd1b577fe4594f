"""Runs the rest of a loop for the items before a failure, because plain Python would have shown their output."""

from __future__ import annotations

from typing import Any

from msgspec.structs import replace

from mpreg_lab.client.runs.run import Run
from mpreg_lab.types import StepName
from mpreg_lab.workflow.cell_lines import CellLines
from mpreg_lab.workflow.model import Ref, Workflow, references, with_references
from mpreg_lab.workflow.stage_output import steps_in_turn
from mpreg_lab.workflow.steps.blocks import STAGES

from .running import LINKED_STAGES


def rest_until_failure(run: Run, name: StepName) -> Workflow | None:
    """Return a workflow with a rest that has not run, which stops at the first call without a result.

    None: plain Python would not have begun its loop either.
    """
    record = run.record
    assert record.cell is not None
    line = record.cell.lines[name]
    if name not in record.steps or record.steps[name].attempts:
        return None

    def has_result(step: StepName) -> bool:
        return record.steps[step].status.succeeded or record.steps[step].fallback is not None

    def earlier(ref: Ref) -> Any:
        if ref.run not in (None, run):
            return ref
        if not has_result(ref.step):
            return None
        found = run.ref(ref.step)
        return replace(ref, run=run) if type(found) is Ref else found

    step = run.workflow.step(name)
    turns = [steps_in_turn(record, stages) for stages in line.stages]
    of_stages = {each for steps in turns for each in steps}
    inputs = [ref.step for ref in references(step) if ref.run in (None, run) and ref.step not in of_stages]
    if not all(map(has_result, inputs)) or all(map(has_result, of_stages)):
        return None
    keyword = STAGES if STAGES in step.kwargs else LINKED_STAGES
    loops = []
    for loop, stages, steps in zip(step.kwargs[keyword], line.stages, turns, strict=True):
        turn = next((turn for turn, each in enumerate(steps) if not has_result(each)), None)
        loops.append(loop if turn is None else loop | {"last": {}, "stop": divmod(turn, len(stages))})
    step = replace(step, kwargs=step.kwargs | {keyword: loops}, after=(), cache=False, always_run=True, retries=0)
    return Workflow([with_references(step, earlier)], cell=CellLines({name: replace(line, stages=())}))
