"""Follows the doubts about some steps through their cell, and finds all results that must not count.

    moves = mark(board)        # A node has seen it change its copy of `board`: a doubt.
    weight = weigh(board)      # stale, because its step has the old board
    size = len(rows)           # valid

A cell that waits repeats these lines: see `resuming.py`. If it cannot, or if no cell waits, the run is refused.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from typing import NamedTuple

from mpreg_lab.cells.reading.library_calls import Act
from mpreg_lab.effects import POLICY
from mpreg_lab.workflow.steps.attributes import look_up
from mpreg_lab.workflow.steps.notices import Notice, NoticeKind

from .observed import Observed
from .uses import Holder, LookUp, Use, Uses

_NONE = frozenset[int]()


class Doubt(NamedTuple):
    """Why some steps may not have done what their lines do in plain Python.

    Attributes:
        groups: The groups that must run in the notebook. Empty: the user has declared the difference.
        subject: What it is about. Each gets one message.
        text: That message, with a remedy.
        reason: Continues "line 3 must run once more, because".
        changed: The values that lack a change.
        is_of_draws: Whether it concerns all lines that use a global random generator, because each follows the last.
        stale: The further groups that must run again.
        can_repeat: False if the steps have changed something that a second run would need.
        concerns_results: False if only the state of the notebook after the cell is wrong.
    """

    groups: Collection[int]
    subject: str
    text: str
    reason: str = ""
    changed: Collection[Holder] = ()
    is_of_draws: bool = False
    stale: Collection[int] = ()
    can_repeat: bool = True
    concerns_results: bool = True
    kind: NoticeKind = NoticeKind.LOST_CHANGE

    @property
    def notice(self) -> Notice:
        """It as a message of the run."""
        return Notice(self.kind, (self.subject,), self.text)


class Apart(NamedTuple):
    """A variable that is a copy, whereas it shares objects with another one in plain Python.

    Attributes:
        line: The line of the statement that has made the copy.
        misses_change: Whether the two already have different values.
    """

    line: int
    text: str
    misses_change: bool = False

    def doubt(self, uses: Uses) -> Doubt:
        """Return it as a doubt. A line with options has asked for a node, and so for copies."""
        groups = {use.group for use in uses.statements if self.line in use.lines}
        groups = {group for group in groups if self.misses_change or not uses.is_declared(group)}
        reason = "its variables must share objects with others"
        return Doubt(groups, self.text, self.text, reason, concerns_results=self.misses_change)


class Damage(NamedTuple):
    """What some doubts have made invalid in a run.

    Attributes:
        line: The first line that is.
        doubted_line, doubt: The first of them, and its line.
        lost: The groups that must run in the notebook.
        stale: The groups that have used an invalid value, directly or not.
        with_stale_arguments: The groups whose arguments the notebook has evaluated too early.
        look_ups: The lines that have missed a change in the notebook, before the run.
        unrepeatable: The groups that were seen to have a lasting effect, on a file or on a variable of the notebook.
        rewinds: Whether the global random generators must return to their states at `line`.
        loading: The lost groups that have only filled variables which were None, as for a model on its first use.
    """

    line: int
    doubted_line: int
    doubt: Doubt
    lost: frozenset[int] = _NONE
    stale: frozenset[int] = _NONE
    with_stale_arguments: frozenset[int] = _NONE
    look_ups: frozenset[int] = _NONE
    unrepeatable: frozenset[int] = _NONE
    rewinds: bool = False
    loading: frozenset[int] = _NONE


def damage_of(
    doubts: Sequence[Doubt], observed: Observed, with_aliases: Callable[[set[Holder], int], set[Holder]]
) -> Damage | None:
    """Return what must not count. None: all results are valid.

    Args:
        with_aliases: Adds the values that share objects with some changed ones at a line.
    """
    uses = observed.uses
    first_lines = {use.group: use.line for use in reversed(uses.statements)}
    doubts = sorted([each for each in doubts if each.groups], key=lambda each: min(each.groups))
    if not doubts:
        return None
    changes: dict[int, set[Holder]] = {}
    for doubt in doubts:
        for group in doubt.groups:
            changes.setdefault(group, set()).update(doubt.changed)
    early = {use.group for use in uses.statements if changes.get(use.group) and _has_several_calls(use, uses)}
    stale = {group for doubt in doubts for group in doubt.stale}
    early |= stale
    if rewinds := any(doubt.is_of_draws for doubt in doubts):
        changes = {group: set() for group in _drawing_groups(observed)} | changes
        line = min(map(first_lines.__getitem__, changes))
        drawn_here = {each for each in uses.drawn_here.lines if each >= line}
        early |= {use.group for use in uses.statements if not drawn_here.isdisjoint(use.lines)}
        changes = {group: set() for group in early - stale} | changes

    missed, look_ups = _follow(changes, stale, observed, with_aliases)
    unrepeatable = {group for doubt in doubts if not doubt.can_repeat for group in doubt.groups}
    lasting = {group for doubt in doubts if rewinds or not _loads(doubt, observed.variables) for group in doubt.groups}
    return Damage(
        min(first_lines[group] for group in (*changes, *stale)),
        first_lines[min(doubts[0].groups)],
        doubts[0],
        frozenset(changes),
        frozenset(stale | missed),
        frozenset(early | missed),
        frozenset(look_ups),
        frozenset(unrepeatable | _with_lasting_effects(observed)),
        rewinds,
        frozenset({group for doubt in doubts for group in doubt.groups} - lasting),
    )


def _loads(doubt: Doubt, variables: Mapping[str, object]) -> bool:
    """Whether a doubt is only about variables that have no value yet."""
    names = [name for kind, name in doubt.changed if kind == "variable"]
    return bool(names) and all(name.split(".")[0] in variables and look_up(name, variables) is None for name in names)


def _follow(
    changes: dict[int, set[Holder]],
    stale: Collection[int],
    observed: Observed,
    with_aliases: Callable[[set[Holder], int], set[Holder]],
) -> tuple[set[int], set[int]]:
    """Return the groups that have used an invalid value, and the lines of the notebook that have."""
    uses = observed.uses
    changed: set[Holder] = set()
    missed: set[int] = set()
    look_ups: set[int] = set()
    statements: list[Use | LookUp] = [*uses.statements, *uses.look_ups]
    for statement in sorted(statements, key=lambda each: each.line):
        names = {name for kind, name in changed if kind == "variable"}
        if isinstance(statement, LookUp):
            if not names.isdisjoint(statement.reads):
                look_ups |= statement.lines
                changed.update(("variable", name) for name in statement.assigns)
            continue
        # No line names the variable of a module or a closure, but any function of the user may read it.
        may_read = statement.calls_own_code and not observed.variables.keys() >= names
        if may_read or not (changed.isdisjoint(statement.reads) and names.isdisjoint(statement.names)):
            missed.add(statement.group)
        if statement.group in missed or statement.group in stale or statement.group in changes:
            changed |= with_aliases(changes.get(statement.group, set()) - changed, statement.line)
            changed.update(("step", step) for step in statement.outputs.values())
    return missed, look_ups


def _has_several_calls(use: Use, uses: Uses) -> bool:
    """Whether plain Python evaluates some arguments of a statement after its first call."""
    return use.is_fan_out or any(uses.groups.get(step) == use.group for step in uses.inner_calls)


def _drawing_groups(observed: Observed) -> set[int]:
    """Return the groups that have set a seed or have followed one, unless the user has asked for their steps."""
    uses = observed.uses
    found = {use.group for use in uses.statements if use.keeps_seed or use.acts & {Act.SEEDS, Act.DRAWS}}
    for step, findings in observed.findings.items():
        if any(kind in ("seed", "draw", "generator") for each in findings for _, kind in each.others):
            found.update(use.group for use in observed.statements_of(step))
    return {group for group in found if not uses.is_declared(group)}


def _with_lasting_effects(observed: Observed) -> set[int]:
    """Return the groups that were seen to do what must not happen twice. Their code need not show it."""
    found: set[int] = set()
    for step, findings in observed.findings.items():
        for each in findings if step not in observed.cached else ():
            has_originals = not each.has_copies and any(kind == "value" for _, kind in each.others)
            if has_originals or not all(POLICY[effect].can_repeat for _, effect in each.files):
                found.update(use.group for use in observed.statements_of(step))
    return found
