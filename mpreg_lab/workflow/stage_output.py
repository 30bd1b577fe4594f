"""Puts what the stages of a loop have printed or raised into the order of plain Python. See `mpreg_lab.stages`.

A *turn* counts the calls of a loop's stages in that order. Where the rest takes results, its output has a mark with the
turns so far.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from mpreg_lab.types import StepName

from .record import RunRecord
from .steps.findings import Findings
from .steps.output_codec import Turns, find, substitute
from .warning_places import with_warnings_at


def steps_in_turn(record: RunRecord, stages: Sequence[str]) -> list[StepName]:
    """Return the steps of a loop's stages in the order in which plain Python makes their calls."""
    groups = [record.group(name) for name in stages]
    items = zip(*[() if group is None else group.steps for group in groups], strict=False)
    return [step for steps in items for step in steps]


def items_with_linked_excerpts(record: RunRecord, stage: str) -> list[StepName]:
    """Return the steps of a reduced stage whose results share objects with their excerpts."""
    assert record.cell is not None
    [loop] = [stages for line in record.cell.lines.values() for stages in line.stages if stage in stages]
    steps = steps_in_turn(record, loop[loop.index(stage) :][:2])
    printed = [record.table.printed.get(record.steps[step]._key, "") for step in steps[1::2]]
    return [step for step, text in zip(steps[::2], printed, strict=True) if find(text, Findings)]


def with_stages(record: RunRecord, steps: Sequence[StepName]) -> list[StepName]:
    """Return some steps, and those that make a part of their calls or list their items."""
    found = list(steps)
    lines = record.cell.lines if record.cell is not None else {}
    for step in steps:
        found += [StepName(name) for name, line in lines.items() if line.lists_for == step and name in record.steps]
        for stages in lines[step].stages if step in lines else ():
            found += steps_in_turn(record, stages)
    return found


def output_of(record: RunRecord, key: int, output: Mapping[int, str]) -> str:
    """Return the output of a step at its place in the output of the run. A rest has that of its stages.

    Args:
        output: What each step has printed itself.
    """
    table = record.table
    printed = output.get(key, "")
    line = None if record.cell is None else record.cell.of(table.names[key])
    if line is None:
        return printed
    is_inner_call = line.is_stage and not line.below  # No rest shows its output.
    if is_inner_call or not (line.stages or line.is_stage):
        return with_warnings_at(line, printed)
    if line.is_stage:
        return ""
    loops = [[record.steps[step] for step in steps_in_turn(record, stages)] for stages in line.stages]
    outputs = [[output.get(step._key, "") for step in steps] for steps in loops]
    if not printed and not table.status[key].succeeded:
        return "".join(text for texts in outputs for text in texts)
    return with_turns(printed, outputs)


def with_turns(printed: str, outputs: Sequence[Sequence[str]]) -> str:
    """Return the output of a rest with that of its stages, which is given for each loop and turn."""
    shown = [0] * len(outputs)

    def inserted(turns: Turns) -> str:
        if turns.loop >= len(outputs):  # A function can print anything.
            return ""
        first = max(turns.first, shown[turns.loop])
        shown[turns.loop] = turns.last + 1
        return "".join(outputs[turns.loop][first : turns.last + 1])

    return substitute(printed, Turns, inserted)


def keys_with_output(record: RunRecord, output: Mapping[int, str]) -> list[int]:
    """Return the steps for which `output_of` may have a text, in order."""
    keys = set(output)
    lines = record.cell.lines if record.cell is not None else {}
    keys.update(
        record.steps[StepName(name)]._key for name, line in lines.items() if line.stages and name in record.steps
    )
    return sorted(keys)


def without_later_turns(record: RunRecord, errors: dict[StepName, Exception]) -> dict[StepName, Exception]:
    """Return only the first error among the stages of each statement, at which plain Python stops, and all others."""
    later: set[StepName] = set()
    for line in record.cell.lines.values() if record.cell is not None and len(errors) > 1 else ():
        failed = [step for stages in line.stages for step in steps_in_turn(record, stages) if step in errors]
        later.update(failed[1:])
    return {step: error for step, error in errors.items() if step not in later}
