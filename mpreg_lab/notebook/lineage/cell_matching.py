"""Decides whether a cell is an earlier one that runs again, or a further one that reuses its names.

Only a cell that runs again outdates others. An id settles the question, and so does Run All, whose cells all differ.
Otherwise, the texts decide: some front ends send no ids, and a cell that is cut and pasted gets a new one.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence

from mpreg_lab.notebook.kernel.current_cell import Request

from .executions import Cell, Execution, upstream


def earlier_cell(new: Execution, cells: Sequence[Cell], outdated: Collection[Execution]) -> Cell | None:
    """Return the cell that an execution repeats. Its own cell is a draft, which is not among `cells`."""
    draft = new.cell
    request = draft.request
    # One cell can call the magic several times.
    cells = [each for each in cells if each.request.turn != request.turn or each.text == draft.text]
    if own := [each for each in cells if request.id in each.ids or each.request.turn == request.turn > 0]:
        return next((each for each in own if each.text == draft.text), own[0])
    others = [each for each in cells if may_repeat(request, each.request)]
    unknown = [each for each in others if not each.ids]
    if same := [each for each in unknown if each.text == draft.text]:
        return min(same, key=lambda each: each.request.turn)
    above = upstream(new)
    others = [each for each in reversed(others) if each not in above]
    for each in () if request.reports_deletions else others:
        is_copy = each.text == draft.text and each.magic_line == draft.magic_line
        if is_copy and (each.latest in outdated or _is_pasted(new, each)):
            return each
    edited = [each for each in others if not each.ids and _is_edit(new, each)]
    return max(edited, key=lambda each: _shared_lines(draft, each), default=None)


def may_repeat(request: Request, earlier: Request) -> bool:
    """Whether two requests can come from the same cell. A program runs each cell once, and so does Run All."""
    return not request.is_of_program and request.batch != earlier.batch


def overrides(new: Execution, name: str, earlier: Execution) -> bool:
    """Whether a plain cell without an id changes a setting or a function of another cell, as `LIMIT = 7` does."""
    request = new.cell.request
    if request.id is not None or not may_repeat(request, earlier.cell.request):
        return False
    if not (new.is_setting(name) and earlier.is_setting(name)):
        return False
    # `k = 3` above the lines that use it is their own variable.
    has_only_settings = new.constants >= new.versions.keys() and not new.inputs
    return has_only_settings or name.isupper() or new.kind_of(name) == "code"


def may_replace(new: Execution, name: str, earlier: Execution) -> bool:
    """Whether a further cell that assigns a name again may be meant to replace the earlier value."""
    request = new.cell.request
    if not may_repeat(request, earlier.cell.request) or new.kind_of(name) not in ("value", "code"):
        return False
    if any(used == name for used, _ in new.inputs):  # `df = df.dropna()` continues.
        return False
    return not request.reports_deletions or earlier.is_setting(name)


def _is_pasted(new: Execution, cell: Cell) -> bool:
    """Whether a cell with an equal text stands for the original, and is no copy that works on other data."""
    assert cell.latest is not None
    before = {(name, source.cell) for name, source in cell.latest.inputs}
    moved = [(name, source) for name, source in new.inputs if (name, source.cell) not in before]
    return all(cell.kind == "workflow" and source.is_setting(name) for name, source in moved)


def _is_edit(new: Execution, cell: Cell) -> bool:
    draft = new.cell
    old = cell.latest
    assert old is not None
    if draft.name or cell.name:
        return draft.name == cell.name
    if draft.kind == cell.kind == "workflow" and draft.names and set(draft.names) == set(cell.names):
        return True
    before = _own_names(old)
    now = _own_names(new)
    common = before & now
    if not common:
        return False
    if 2 * _shared_lines(draft, cell) >= 1:
        return True
    if common not in (before, now) or 2 * len(common) < len(before):
        return False
    if before == now and all(old.writes[name].calls == new.writes[name].calls for name in common):
        return True
    return any(old.writes[name].calls & new.writes[name].calls for name in common)


def _own_names(execution: Execution) -> set[str]:
    return {name for name, write in execution.writes.items() if write.kind in ("value", "code")}


def _shared_lines(first: Cell, second: Cell) -> float:
    """Return the share of all their lines that both cells have."""
    ours, theirs = ({line for line in each.text.splitlines() if line and line[0] != "%"} for each in (first, second))
    return len(ours & theirs) / max(1, len(ours | theirs))
