"""Finds what remains of a cell whose run could not make all its values.

    roads = nx.path_graph(4)            # a step
    weak = list(nx.bridges(roads))      # The generator cannot leave its node, so the notebook runs this line.
    report = describe(weak)             # a step of a later run

The notebook also runs a line whose step is doubted, and those that have used its values run again: see
`damage.py`. A comprehension with more items than a workflow has steps is one step of the later run.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import NamedTuple

from mpreg_lab.cells.reading.library_calls import Act

from .damage import Damage, Doubt
from .uses import Use, Uses

OF_ITEMS = "the code that makes the items"
"""Begins the error of a step that stands for a loop which the notebook must run."""


class Progress(NamedTuple):
    """How far a run has come, by the groups of its statements.

    Attributes:
        done: The groups whose steps have all succeeded.
        started: The groups that have run some of their code.
        unsent: The groups with a value that cannot be sent.
        too_long: The fan-outs with too many items.
        damage: What doubts have made invalid. None: nothing.
        left_loops: Why the notebook must run the loop of a group.
    """

    done: Collection[int]
    started: Collection[int]
    unsent: Collection[int]
    too_long: Collection[int]
    damage: Damage | None
    left_loops: Mapping[int | None, str]


class Rest(NamedTuple):
    """What remains of a cell.

    Attributes:
        versions: The step with the latest value of each variable, among the statements that have succeeded.
        reason: Why the notebook runs lines. Empty: it runs none.
        last_in_notebook: The last line with a value that cannot be sent, or with a doubt. Later ones are steps.
        of_steps: The lines above it that are steps nevertheless, because they have options.
        lines: All lines of the statements that are left.
        stale_lines: Those whose arguments must be evaluated again, because they may lack a change.
        whole_lines: The lines of the comprehensions that must be one step.
        groups: The groups of the statements that are left.
    """

    versions: dict[str, str]
    reason: str
    last_in_notebook: int
    of_steps: frozenset[int]
    lines: frozenset[int]
    stale_lines: frozenset[int]
    whole_lines: frozenset[int]
    groups: frozenset[int]

    def has_step(self, line: int) -> bool:
        """Whether one of its lines is a step again."""
        return line > self.last_in_notebook or line in self.of_steps


def can_leave_to_notebook(uses: Uses, groups: Collection[int]) -> bool:
    """Whether the notebook can run the statements of some groups. Options and registered functions need a step."""
    if not uses.placed.isdisjoint(groups):
        return False
    return not any(use.needs_step for use in uses.statements if use.group in groups)


def rest_of(uses: Uses, progress: Progress) -> Rest | None:
    """Return what remains to do. None: the notebook cannot run it, or it would repeat an effect."""
    damage = progress.damage or Damage(0, 0, Doubt((), "", ""))
    kept = set(progress.done) - set(progress.unsent) - damage.lost - damage.stale
    while others := _in_the_way(uses, kept) or _downstream(uses, kept) or _seeded_too_early(uses, kept):
        kept -= others
    left = [use for use in uses.statements if use.group not in kept]
    here = [use for use in left if use.group in progress.unsent or use.group in damage.lost]
    too_long = [use for use in left if use.group in progress.too_long]
    if not (here or too_long) or any(use.has_options for use in too_long):
        return None
    repeated = [use for use in left if use.group in progress.started]
    if not all(use.can_repeat and use.group not in damage.unrepeatable for use in repeated):
        return None
    boundary = max((max(use.lines) for use in here), default=0)
    above = [use for use in left if use.line <= boundary]
    # A value that cannot be sent would not reach a step between two lines of the notebook.
    of_steps = {use.group for use in above if not progress.unsent and not can_leave_to_notebook(uses, [use.group])}
    if not can_leave_to_notebook(uses, {use.group for use in above} - (of_steps - damage.lost)):
        return None

    open_lines = _open_lines(uses, kept) | damage.look_ups
    versions: dict[str, str] = {}
    for use in uses.statements:
        if open_lines.isdisjoint(use.lines):
            versions |= use.outputs
    return Rest(
        versions,
        _reason(here, progress),
        boundary,
        frozenset(line for use in above if use.group in of_steps for line in use.lines),
        frozenset(open_lines),
        frozenset(line for use in left if use.group in damage.with_stale_arguments for line in use.lines),
        frozenset(use.line for use in too_long),
        frozenset(use.group for use in left),
    )


def _reason(here: Sequence[Use], progress: Progress) -> str:
    if not here:
        return ""
    first, damage = here[0], progress.damage
    if damage is not None and first.group in damage.lost:
        return f"line {damage.doubted_line} must run once more, because {damage.doubt.reason}"
    if first.group in progress.left_loops:
        return f"in line {first.line}, {progress.left_loops[first.group]}"
    if first.group in progress.started:
        return f"line {first.line} must run once more, because its value cannot be sent from the node"
    return f"line {first.line} has an argument that cannot be sent to a node"


def _open_lines(uses: Uses, done: Collection[int]) -> set[int]:
    return {line for use in uses.statements if use.group not in done for line in use.lines}


def _in_the_way(uses: Uses, done: Collection[int]) -> set[int]:
    """Return the groups that have succeeded, but must run again if the others run now."""
    open_lines = _open_lines(uses, done)
    found: set[int] = set()
    needed: set[str] = set()
    for use in uses.statements:
        if use.group not in done:
            needed |= use.mentions
        elif not open_lines.isdisjoint(use.lines):
            found.add(use.group)  # It is a part of a statement that must run again.
        elif not needed.isdisjoint(use.outputs):
            found.add(use.group)  # An earlier statement would see its result.
    return found


def _downstream(uses: Uses, done: Collection[int]) -> set[int]:
    """Return the groups that have used a value which is made again. It may be another one then."""
    found: set[int] = set()
    remade: set[str] = set()
    for use in uses.statements:
        if use.group not in done:
            remade.update(use.outputs)
        elif not remade.isdisjoint(use.mentions):
            found.add(use.group)
    return found - {use.group for use in uses.statements if not use.can_repeat}


def _seeded_too_early(uses: Uses, done: Collection[int]) -> set[int]:
    """Return the groups that have set or continued a seed, if a line that is left draws numbers too."""
    if not any(Act.DRAWS in use.acts for use in uses.statements if use.group not in done):
        return set()
    return {use.group for use in uses.statements if use.group in done and (use.keeps_seed or Act.SEEDS in use.acts)}
