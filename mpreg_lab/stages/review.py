"""Turns what nodes have observed during the run of a text into a verdict, for cells, jobs and `parse_workflow`."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from functools import partial

from msgspec.structs import replace

from mpreg_lab.cells.workflows.damage import Damage, Doubt, damage_of
from mpreg_lab.cells.workflows.lost_changes import LostChanges
from mpreg_lab.cells.workflows.notation import Draft, Script
from mpreg_lab.cells.workflows.observed import Observed
from mpreg_lab.cells.workflows.outcome import Outcome
from mpreg_lab.cells.workflows.overtaking import file_doubts
from mpreg_lab.cells.workflows.step_doubts import step_doubts
from mpreg_lab.cells.workflows.uses import Uses
from mpreg_lab.client.runs.run import Run
from mpreg_lab.earlier_cells import observed_seeds
from mpreg_lab.effects import Effect
from mpreg_lab.engine.calling.copied_locks import are_locks_separate
from mpreg_lab.errors import RunError
from mpreg_lab.view.summaries.alerts import notices_of
from mpreg_lab.workflow.cell_lines import CellLine
from mpreg_lab.workflow.model import Group, Workflow
from mpreg_lab.workflow.record import RunRecord, StepStatus
from mpreg_lab.workflow.review import Review
from mpreg_lab.workflow.steps.findings import OWN_LOCKS, OWNS, Findings
from mpreg_lab.workflow.steps.notices import Notice, NoticeKind
from mpreg_lab.workflow.steps.output_codec import doubts_in, find, may_have

NO_CELL_WAITS = "Only a cell that waits for its run can repeat lines"


def watched_lines(draft: Draft, script: Script, variables: Mapping[str, object]) -> dict[str, CellLine]:
    """Return what each step and fan-out is in its text, and what its node must watch."""
    lines = draft.captions(script, variables)
    owned = _owned_inputs(script.outcome, lines)
    for step, watched in script.outcome.uses.watched().items():
        if step in lines and not lines[step].is_part:
            lines[step] = replace(lines[step], watched=(*watched, *[OWNS + name for name in owned.get(step, ())]))
    for name in _with_own_locks(script.workflow):
        if name in lines:
            lines[name] = replace(lines[name], watched=(*lines[name].watched, OWN_LOCKS))
    return lines


def _with_own_locks(workflow: Workflow) -> list[str]:
    """Return the fan-outs whose items have locks in their arguments, if no two of all these items share one."""
    steps = {step.name: step for step in workflow.steps} if workflow.groups else {}

    def calls_of(*groups: Group) -> Iterator[tuple[object, ...]]:
        return ((*steps[name].args, *steps[name].kwargs.values()) for group in groups for name in group.steps)

    groups = [group for group in workflow.groups if are_locks_separate(calls_of(group))]
    return [group.name for group in groups] if are_locks_separate(calls_of(*groups)) else []


def _owned_inputs(outcome: Outcome, lines: Mapping[str, CellLine]) -> dict[str, list[str]]:
    """Return the results that only one step uses: the version that it replaces, and the values of its arguments."""
    owned: dict[str, list[str]] = {}
    members: dict[int, list[str]] = {}
    for step, group in outcome.uses.groups.items():
        line = lines.get(step)
        if line is None or not line.is_part:
            members.setdefault(group, []).append(step)
        if line is not None and line.owner:
            owned.setdefault(line.owner, []).append(step)
    for group, version in outcome.uses.replaced().items():
        if len(steps := members.get(group, [])) == 1:  # In `df = f(df, g(df))`, two steps have it.
            owned.setdefault(steps[0], []).append(version)
    return owned


def review_of(
    outcome: Outcome,
    variables: Mapping[str, object],
    doubts: Sequence[str],
    lines: Mapping[str, CellLine] | None = None,
) -> Review:
    """Return the review for the runs of a text.

    Args:
        doubts: See `Review`.
        lines: The lines of a text that is no cell, whose record lacks them.
    """
    return Review(
        partial(_find_notices, outcome, variables),
        partial(_refuse_if_damaged, outcome, variables, lines),
        tuple(doubts),
    )


def _find_notices(outcome: Outcome, variables: Mapping[str, object], run: Run) -> list[Notice]:
    """Return the warnings about the state that steps have left on their nodes, where no result needs it."""
    observed = observed_in(run, outcome, variables)
    doubts = () if observed is None else _lost_changes(observed, outcome).doubts()
    is_repeated = run._review is not None and run._review.is_left_to_cell
    found = {each.subject: each for each in doubts if not (each.groups and (each.concerns_results or is_repeated))}
    # Outside of cells, a node warns of most changed variables itself.
    warned = {each.values[-1] for each in notices_of(run.record) if each.kind == NoticeKind.CHANGED_VARIABLE}
    return [each.notice for each in found.values() if run.record.cell is not None or each.subject not in warned]


def find_damage(
    outcome: Outcome,
    variables: Mapping[str, object],
    run: Run,
    *,
    lines: Mapping[str, CellLine] | None = None,
    known: Sequence[Doubt] = (),
    with_notebook: bool = False,
) -> Damage | None:
    """Return what the steps that have ended make invalid.

    Args:
        lines: See `review_of`.
        known: Further doubts.
        with_notebook: Whether the state of the notebook after the run counts too.
    """
    findings = _findings_in(run)
    if not known and not any(may_be_doubted(each, outcome.uses) for found in findings.values() for each in found):
        return None
    observed = _observed(run, findings, outcome, variables)
    changes = _lost_changes(observed, outcome)
    doubts = [*changes.doubts(), *step_doubts(observed), *known]
    for record in (*run._continues, run.record):  # Only the times of one run can be compared.
        own = _findings_of(record, record.table.printed.copy()) if run._continues else findings
        if any(each.files or each.stamped for of_step in own.values() for each in of_step):
            doubts += file_doubts(
                outcome.uses, own, record, (lines or {}) if record.cell is None else record.cell.lines
            )
    return damage_of(
        [each for each in doubts if with_notebook or each.concerns_results], observed, changes.with_aliases
    )


def may_be_doubted(findings: Findings, uses: Uses) -> bool:
    """Whether the findings of a step are worth a search. Listing the steps of a long fan-out takes time."""
    has_written = any(effect is not Effect.READ for _, effect in findings.files)
    if findings.doubts or findings.drawn:
        return True
    if findings.arguments or has_written or any(each.has_changed for each in findings.stamped):
        return True
    return bool(_kinds(findings) - {"draw"} or (findings.others and (uses.seeded or observed_seeds())))


def _refuse_if_damaged(
    outcome: Outcome, variables: Mapping[str, object], lines: Mapping[str, CellLine] | None, run: Run
) -> None:
    """Take the invalid results out of a run for which no cell waits."""
    if (damage := find_damage(outcome, variables, run, lines=lines)) is not None:
        refuse(run, outcome.uses, damage, NO_CELL_WAITS)


def refuse(run: Run, uses: Uses, damage: Damage, why: str) -> RunError:
    """Take the results from the first invalid one on out of a run, as if that line had failed. Return the error."""
    error = RunError(damage.doubt.text, run=run)
    error.add_note(f"{why}, so no result counts from line {damage.line} on.")
    run.record.add_notices([damage.doubt.notice])
    withdraw(run, uses, groups_from(damage.line, uses), damage.doubt.text)
    run._verdict = error
    return error


def groups_from(line: int, uses: Uses) -> set[int]:
    """Return the groups that have a statement in a line or below it."""
    return {use.group for use in uses.statements if use.line >= line}


def withdraw(run: Run, uses: Uses, groups: Collection[int], why: str) -> None:
    """Let a run raise an error in place of the results of some groups, also after a restart and in its reruns."""
    names = tuple([name for name, group in uses.groups.items() if group in groups])
    run.record.add_notices([Notice(NoticeKind.WITHDRAWN, names, f"this result is not in the run: {why}")])
    run._follow_withdrawals()


def _lost_changes(observed: Observed, outcome: Outcome) -> LostChanges:
    return LostChanges(observed, final_steps(outcome), outcome.results.keys(), observed_seeds())


def observed_in(run: Run, outcome: Outcome, variables: Mapping[str, object]) -> Observed | None:
    """Return the findings of a run that has ended. None: it has none that matter."""
    findings = _findings_in(run)
    every = (each for found in findings.values() for each in found)
    if not any(each.links or each.common or may_be_doubted(each, outcome.uses) for each in every):
        return None
    return _observed(run, findings, outcome, variables)


def final_steps(outcome: Outcome) -> dict[str, str]:
    """Return the variable of each step or fan-out that is the last version of one."""
    return {places[-1].step: name for name, places in outcome.results.items()}


def _findings_in(run: Run) -> dict[str, list[Findings]]:
    return _findings_of(run.record, run._whole_output() if run._continues else run.record.table.printed.copy())


def _findings_of(record: RunRecord, output: Mapping[int, str]) -> dict[str, list[Findings]]:
    rows = sorted(row for row, printed in output.items() if may_have(printed, Notice))
    found = {str(record.table.names[row]): findings_of_step(output[row]) for row in rows}
    return {step: findings for step, findings in found.items() if findings}


def findings_of_step(printed: str) -> list[Findings]:
    """Return the findings in the output of a step."""
    found = find(printed, Findings)
    known = {notice for each in found for notice in each.doubts}
    shown = tuple([notice for notice in doubts_in(printed) if notice not in known])
    return [*found, Findings(doubts=shown)] if shown else found


def _observed(
    run: Run, findings: Mapping[str, list[Findings]], outcome: Outcome, variables: Mapping[str, object]
) -> Observed:
    steps = {str(step.name): step for step in run.workflow.steps}
    findings = dict(findings)
    for name in findings if run.sent_functions else ():
        if name in steps and steps[name].function in run.sent_functions:
            findings[name] = [each.without_function() for each in findings[name]]
    cached: set[str] = set()
    for record in (*run._continues, run.record):
        table = record.table
        cached |= {str(table.names[row]) for row in table.printed.copy() if table.status[row] is StepStatus.CACHED}
    return Observed(outcome.uses, steps, findings, {**variables, **outcome.values}, cached)


def _kinds(findings: Findings) -> set[str]:
    return {kind for _, kind in findings.others}
