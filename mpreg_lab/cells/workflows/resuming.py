"""Continues a cell whose run has failed because a value could not leave its node. That line runs in the notebook."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import NamedTuple

from mpreg_lab.cells.reading.library_calls import Act

from .uses import Use, Uses


class Rest(NamedTuple):
    """What remains of a cell. Its texts have empty lines in place of the other statements.

    Attributes:
        versions: The step with the latest value of each variable, among the statements that have succeeded.
        line: The first line whose value could not be sent.
        in_notebook: The statements up to the last such line.
        on_nodes: The statements after it.
        has_last: Whether the last statement of the cell is among them.
        groups: The groups of the statements that are left.
    """

    versions: dict[str, str]
    line: int
    in_notebook: str
    on_nodes: str
    has_last: bool
    groups: frozenset[int]


def rest_of(text: str, uses: Uses, done: Collection[int], failed: Collection[int]) -> Rest | None:
    """Return what remains to do. None: that would repeat more than the failed lines, or what they have written.

    Args:
        done: The groups whose steps have all succeeded.
        failed: Those with a result that cannot be sent.
    """
    repeated = [use for use in uses.statements if use.group in failed]
    if any(Act.WRITES_FILE in use.acts for use in repeated) or _in_the_way(uses, done):
        return None
    return _rest(text, uses, done, repeated)


def needed_rest(text: str, uses: Uses, done: Collection[int], failed: Collection[int]) -> Rest | None:
    """Like `rest_of`, for steps above a line in the notebook. It repeats as much as it takes to reach that line.

    The seeded generators must be as they were before the run. None: a statement would add its data twice.
    """
    kept = set(done) - set(failed)
    kept -= {use.group for use in uses.statements if use.keeps_seed or Act.SEEDS in use.acts}
    while others := _in_the_way(uses, kept) or _downstream(uses, kept):
        kept -= others
    repeated = {*done, *failed} - kept
    if any(use.accumulates for use in uses.statements if use.group in repeated):
        return None
    return _rest(text, uses, kept, [use for use in uses.statements if use.group in failed])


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
            if use.acts or use.calls_own_code:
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
    return found - {use.group for use in uses.statements if use.accumulates}


def _rest(text: str, uses: Uses, done: Collection[int], failed: Sequence[Use]) -> Rest | None:
    if not failed:
        return None
    boundary = max(max(use.lines) for use in failed)
    left = [use for use in uses.statements if use.group not in done]
    if any(use.has_options and use.line <= boundary for use in left):
        return None
    open_lines = _open_lines(uses, done)
    versions: dict[str, str] = {}
    for use in uses.statements:
        if open_lines.isdisjoint(use.lines):
            versions |= use.outputs

    def only(is_kept: Collection[int]) -> str:
        return "\n".join(line if number in is_kept else "" for number, line in enumerate(text.split("\n"), 1))

    first = only({line for line in open_lines if line <= boundary})
    second = only({line for line in open_lines if line > boundary})
    groups = frozenset(use.group for use in left)
    return Rest(versions, failed[0].line, first, second, has_last=uses.last_line in open_lines, groups=groups)
