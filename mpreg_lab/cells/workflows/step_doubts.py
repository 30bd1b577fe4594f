"""Says what follows for a cell if a node has doubted one of its steps, as for a copy that lacks an attribute."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from mpreg_lab.values.copies.differences import OF_ARGUMENTS, OWN_GENERATOR
from mpreg_lab.workflow.steps.findings import Findings
from mpreg_lab.workflow.steps.notices import Notice, NoticeKind

from .damage import Doubt
from .observed import Observed
from .uses import lines_of_step

_OF_ANY_LINE = (NoticeKind.REPEATED_DRAWS, NoticeKind.COMPARED_COPY, NoticeKind.CHANGED_PROCESS)
"""These are wrong even for items that the user has declared independent."""
_OF_PLAIN_LINES = (
    NoticeKind.INCOMPLETE_COPY,
    NoticeKind.UNCOPIED_TASKS,
    NoticeKind.SHARED_GENERATORS,
    NoticeKind.SHARED_CONNECTION,
)
_REASONS = {
    NoticeKind.REPEATED_DRAWS: "its steps have drawn from copies of a random generator",
    NoticeKind.COMPARED_COPY: "its step has compared a copy with the original",
    NoticeKind.CHANGED_PROCESS: "steps have disturbed each other in one process",
    NoticeKind.INCOMPLETE_COPY: "its step has lacked something that the notebook has",
    NoticeKind.UNCOPIED_TASKS: "the tasks of joblib have shared an object in its step",
    NoticeKind.SHARED_GENERATORS: "its steps have not followed a seed",
    NoticeKind.SHARED_CONNECTION: "steps have used one connection at the same time",
}


def step_doubts(observed: Observed) -> Iterator[Doubt]:
    """Yield one doubt for each line and subject. The other notices are only shown, in the output of their steps."""
    uses = observed.uses
    yield from _repeated_draws(observed)
    seen: set[tuple[int, str]] = set()
    for step, findings in observed.findings.items():
        statements = observed.statements_of(step)
        for notice in (notice for each in findings for notice in each.doubts) if statements else ():
            group = statements[0].group
            is_wrong = notice.kind in _OF_ANY_LINE or (notice.kind in _OF_PLAIN_LINES and not uses.is_declared(group))
            if notice.kind == NoticeKind.REPEATED_DRAWS and uses.is_declared(group) and _generators_in(findings):
                continue  # One step may use the copy of its node.
            if is_wrong and (group, notice.subject) not in seen:
                seen.add((group, notice.subject))
                yield _doubt(notice, group, lines_of_step(statements), observed)


def _generators_in(findings: Iterable[Findings]) -> set[str]:
    """Return the variables of a step's function from whose random generators it has drawn."""
    return {name for each in findings for name in each.drawn if not name.startswith(OF_ARGUMENTS)}


def _repeated_draws(observed: Observed) -> Iterator[Doubt]:
    """Yield a doubt for each generator of which several steps have used copies."""
    groups: dict[str, list[int]] = {}
    for step, findings in observed.findings.items():
        statements = observed.statements_of(step)
        for name in _generators_in(findings) if statements else ():
            groups.setdefault(name, []).append(statements[0].group)
    for name, found in groups.items():
        if len(found) > 1:
            text = (
                f"several steps have drawn from copies of the random generator in {name.splitlines()[0]}, so they get "
                f"the same numbers. {OWN_GENERATOR}"
            )
            yield Doubt(set(found), name, text, _REASONS[NoticeKind.REPEATED_DRAWS], kind=NoticeKind.REPEATED_DRAWS)


def _doubt(notice: Notice, group: int, place: str, observed: Observed) -> Doubt:
    kind, uses = NoticeKind(notice.kind), observed.uses
    doubt = Doubt([group], notice.subject, f"{place}: {notice.text}", _REASONS[kind], kind=kind)
    if kind is NoticeKind.SHARED_GENERATORS:
        return doubt._replace(is_of_draws=True)
    if kind in (NoticeKind.CHANGED_PROCESS, NoticeKind.SHARED_CONNECTION):
        # Only one of the two steps has the notice.
        beside = [
            use.group for use in uses.statements if uses.may_overtake(max(use.group, group), min(use.group, group))
        ]
        return doubt._replace(groups=[group, *[each for each in beside if not uses.is_declared(each)]])
    return doubt
