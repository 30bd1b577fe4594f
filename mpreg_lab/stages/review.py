"""Turns what nodes have observed during the run of a text into notices, for cells, jobs and `parse_workflow` alike."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from msgspec.structs import replace

from mpreg_lab.cells.workflows.lost_changes import Damage, LostChanges
from mpreg_lab.cells.workflows.notation import Draft, Script
from mpreg_lab.cells.workflows.observed import Observed
from mpreg_lab.cells.workflows.outcome import Outcome
from mpreg_lab.cells.workflows.overtaking import overtaking_warnings
from mpreg_lab.client.runs.run import Run
from mpreg_lab.earlier_cells import observed_seeds
from mpreg_lab.engine.calling.copied_locks import are_locks_separate
from mpreg_lab.view.summaries.alerts import notices_of
from mpreg_lab.workflow.cell_lines import CellLine
from mpreg_lab.workflow.model import Group, Workflow
from mpreg_lab.workflow.record import RunRecord, StepStatus
from mpreg_lab.workflow.steps.findings import OWN_LOCKS, OWNS, Findings
from mpreg_lab.workflow.steps.notices import Notice, NoticeKind, as_notices
from mpreg_lab.workflow.steps.output_codec import find, may_have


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


def find_notices(
    outcome: Outcome, variables: Mapping[str, object], run: Run, lines: Mapping[str, CellLine] | None = None
) -> list[Notice]:
    """Return the changes that a run has lost, and the files that it has used out of order.

    Args:
        lines: The lines of a text that is no cell, whose record lacks them.
    """
    findings = _findings_in(run)
    notices: list[Notice] = []
    if (observed := _observed(run, findings, outcome, variables)) is not None:
        lost = _lost_changes(observed, outcome).notices(with_damage=run.record.cell is None)  # See `find_damage`.
        # Outside of cells, a node warns of most changed variables itself.
        warned = {each.values[-1] for each in notices_of(run.record) if each.kind == NoticeKind.CHANGED_VARIABLE}
        notices += [each for each in lost if run.record.cell is not None or each.values[0] not in warned]
    texts: list[str] = []
    for record in (*run._continues, run.record):  # Only the times of one run can be compared.
        own = _findings_of(record, record.table.printed.copy()) if run._continues else findings
        if any(each.files or each.stamped for of_step in own.values() for each in of_step):
            captions = (lines or {}) if record.cell is None else record.cell.lines
            texts += overtaking_warnings(outcome.uses, own, record, captions)
    return [*notices, *as_notices(NoticeKind.SHARED_FILE, dict.fromkeys(texts))]


def find_damage(outcome: Outcome, variables: Mapping[str, object], run: Run) -> Damage | None:
    """Return what the steps that have ended make doubtful. A cell repeats or refuses that, and needs no notice."""
    findings = _findings_in(run)
    if not any(has_changed_value(each) for of_step in findings.values() for each in of_step):
        return None
    observed = _observed(run, findings, outcome, variables)
    return None if observed is None else _lost_changes(observed, outcome).damage()


def has_changed_value(findings: Findings) -> bool:
    """Whether a step has changed an argument or a global variable."""
    return bool(findings.arguments) or "value" in _kinds(findings)


def _lost_changes(observed: Observed, outcome: Outcome) -> LostChanges:
    return LostChanges(observed, final_steps(outcome), outcome.results.keys(), observed_seeds())


def observed_in(run: Run, outcome: Outcome, variables: Mapping[str, object]) -> Observed | None:
    """Return the findings of a run that has ended. None: it has none."""
    return _observed(run, _findings_in(run), outcome, variables)


def final_steps(outcome: Outcome) -> dict[str, str]:
    """Return the variable of each step or fan-out that is the last version of one."""
    return {places[-1].step: name for name, places in outcome.results.items()}


def _findings_in(run: Run) -> dict[str, list[Findings]]:
    return _findings_of(run.record, run._whole_output() if run._continues else run.record.table.printed.copy())


def _findings_of(record: RunRecord, output: Mapping[int, str]) -> dict[str, list[Findings]]:
    rows = sorted(row for row, printed in output.items() if may_have(printed, Findings))
    return {str(record.table.names[row]): find(output[row], Findings) for row in rows}


def _observed(
    run: Run, findings: Mapping[str, list[Findings]], outcome: Outcome, variables: Mapping[str, object]
) -> Observed | None:
    if not findings:
        return None
    found = [each for of_step in findings.values() for each in of_step]
    has_only_draws = not any(each.arguments or each.links or _kinds(each) - {"draw"} for each in found)
    if has_only_draws and not outcome.uses.seeded and not observed_seeds():
        return None  # Listing the steps of a long fan-out takes time.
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
