"""The results that only later stages of a loop read. The nodes keep small ones: see `CellLines.rooms`."""

from __future__ import annotations

from typing import Any

from msgspec.structs import replace

from mpreg_lab.errors import StepNotFinishedError
from mpreg_lab.types import StepName
from mpreg_lab.workflow.cell_lines import CellLine, CellLines
from mpreg_lab.workflow.model import Ref, Step, Workflow, references, with_references
from mpreg_lab.workflow.plan import validate
from mpreg_lab.workflow.steps.names import line_of

from .run import Run


def is_released(run: Run, name: StepName) -> bool:
    """Return whether a step has succeeded, and its node has not kept the result. The result does not travel."""
    if name in run._arrived.payloads or not run.record.steps[name].status.succeeded:
        return False
    try:
        run._owner.fetch(run.id, name, (0, 0, "")).result()
    except StepNotFinishedError:
        return True
    return False


def computed_again(run: Run, name: StepName) -> Any:
    """Repeat a step, and those whose released results it needs. Return its result, which the run does not get."""
    cell, workflow = run.record.cell, run.workflow
    assert cell is not None
    steps: dict[StepName, Step] = {}

    def add(step: Step) -> None:
        for ref in references(step):
            if ref.run in (None, run) and ref.step not in steps and is_released(run, ref.step):
                add(replace(workflow.step(ref.step), after=()))
        steps[step.name] = step

    def resolved(ref: Ref) -> Any:
        if ref.run not in (None, run):
            return ref
        if ref.step in steps:
            return replace(ref, run=None)
        found = run.ref(ref.step)
        return replace(ref, run=run) if type(found) is Ref else found

    add(replace(workflow.step(name), after=()))
    lines: dict[str, CellLine] = {
        line_of(step): replace(line, is_temporary=False) for step in steps if (line := cell.of(step))
    }
    again = Workflow([with_references(step, resolved) for step in steps.values()], [name], cell=CellLines(lines))
    repeated: Run = run._owner.look_up(validate(again), None).result()
    repeated.cell_has_output = True  # The cell has shown what these steps log.
    return repeated.wait()[name]
