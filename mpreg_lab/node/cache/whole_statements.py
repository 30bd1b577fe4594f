"""Makes the cached result of a statement with stages equal to the one that it has as a single step.

A job runs a loop as one step, and so does a notebook if a stage cannot be cached. That result has the files and the
output of all calls. The entry node collects those of the stages, and the node of the rest adds its own.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence

from msgspec.structs import replace

from mpreg_lab.protocol.file_states import Observed
from mpreg_lab.protocol.lookups import StagesSeen
from mpreg_lab.workflow.record import StepTable
from mpreg_lab.workflow.stage_output import with_turns
from mpreg_lab.workflow.steps.findings import Findings
from mpreg_lab.workflow.steps.names import line_of
from mpreg_lab.workflow.steps.output_codec import encode, find, substitute


def stages_seen(
    table: StepTable, loops: Sequence[Sequence[str]], observed: Mapping[int, Observed | None]
) -> StagesSeen | None:
    """Return what the steps of some fan-outs have done. None: that is unknown for one of them."""
    rows: dict[str, dict[str, int]] = {stage: {} for stages in loops for stage in stages}
    for row, name in enumerate(table.names):
        rows.get(line_of(name), {})[name] = row
    turns = [
        [rows[stage].get(f"{stage}[{item}]", -1) for item in range(len(rows[stages[0]])) for stage in stages]
        for stages in loops
    ]
    all_rows = [row for of_loop in turns for row in of_loop]
    seen = [each for row in all_rows if (each := observed.get(row)) is not None]
    if len(seen) < len(all_rows):
        return None
    outputs = [[table.printed.get(row, "") for row in of_loop] for of_loop in turns]
    return StagesSeen(joined(seen), outputs, sum(table.cache[row].ran_s or 0.0 for row in all_rows))


def joined(seen: Sequence[Observed]) -> Observed:
    """Return all that some calls have used."""
    files = dict.fromkeys(file for each in seen for file in each.files)
    return Observed(tuple(files), tuple(dict.fromkeys(source for each in seen for source in each.untracked)))


def whole_output(of_rest: str, stages: StagesSeen, keywords: Collection[str]) -> str | None:
    """Return the output of the whole statement. None: its findings cannot be told from those of its parts.

    Args:
        keywords: The keyword arguments that the whole statement has in common with its rest.
    """
    kept: list[Findings] = []
    for printed, known in [(of_rest, keywords), *((text, ()) for texts in stages.outputs for text in texts)]:
        for findings in find(printed, Findings):
            slots = {each.slot for each in findings.links} | {each.slot for each in findings.arguments}
            # Arguments in angle brackets are results of stages, which the whole statement makes itself.
            if not all(str(slot).startswith("<") for slot in slots.difference(known)):
                return None
            if findings.common and printed is not of_rest:
                return None
            links = tuple([each for each in findings.links if each.slot in known])
            changed = tuple([each for each in findings.arguments if each.slot in known])
            kept.append(replace(findings, links=links, arguments=changed))
    return encode(*dict.fromkeys(kept)) + substitute(with_turns(of_rest, stages.outputs), Findings)
