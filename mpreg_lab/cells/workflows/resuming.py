"""Continues a cell whose run has failed because a value could not leave its node. That line runs in the notebook."""

from __future__ import annotations

from collections.abc import Collection
from typing import NamedTuple

from mpreg_lab.cells.reading.library_calls import Act

from .uses import Uses


class Rest(NamedTuple):
    """What remains of a cell. Its texts have empty lines in place of the other statements.

    Attributes:
        versions: The step with the latest value of each variable, among the statements that have succeeded.
        line: The first line whose value could not be sent.
        in_notebook: The statements up to the last such line.
        on_nodes: The statements after it.
        has_last: Whether the last statement of the cell is among them.
    """

    versions: dict[str, str]
    line: int
    in_notebook: str
    on_nodes: str
    has_last: bool


def rest_of(text: str, uses: Uses, done: Collection[int], failed: Collection[int]) -> Rest | None:
    """Return what remains to do. None: that would repeat more than the failed lines, or what they have written.

    Args:
        done: The groups whose steps have all succeeded.
        failed: Those with a result that cannot be sent.
    """
    repeated = [use for use in uses.statements if use.group in failed]
    left = [use for use in uses.statements if use.group not in done]
    if not repeated or any(Act.WRITES_FILE in use.acts for use in repeated):
        return None
    boundary = max(max(use.lines) for use in repeated)
    if any(use.has_options and use.line <= boundary for use in left):
        return None
    open_lines = {line for use in left for line in use.lines}
    versions: dict[str, str] = {}
    needed: set[str] = set()
    for use in uses.statements:
        if use.group not in done:
            needed |= use.mentions
        elif not open_lines.isdisjoint(use.lines):
            if use.acts or use.calls_own_code:
                return None  # It is a part of a statement that must run again.
        elif needed.isdisjoint(use.outputs):
            versions |= use.outputs
        else:
            return None  # An earlier statement would see its result.

    def only(is_kept: Collection[int]) -> str:
        return "\n".join(line if number in is_kept else "" for number, line in enumerate(text.split("\n"), 1))

    first = only({line for line in open_lines if line <= boundary})
    second = only({line for line in open_lines if line > boundary})
    return Rest(versions, repeated[0].line, first, second, has_last=uses.last_line in open_lines)
