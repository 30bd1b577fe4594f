"""Finds the cells that have taken a name from another cell than a run from the top would take it from.

The kernel does not see the page. The live graph tells it the order of the cells in JupyterLab. Otherwise, the order of
their first executions stands for it, so a cell that was inserted counts as the last one.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence

from .cell_matching import may_repeat
from .executions import Cell, Execution, upstream


def in_page_order(cells: Sequence[Cell], page: Mapping[str, int]) -> list[Cell]:
    """Return cells from top to bottom. One that the page does not have follows the cell that has first run before it.

    Args:
        page: The position of each cell id. May be empty or incomplete.
    """
    places = {}
    place = -1
    for cell in sorted(cells, key=lambda each: each.first_turn):
        place = places[cell] = page[cell.ids[-1]] if _is_on(page, cell) else place
    return sorted(places, key=places.__getitem__)


def note_missed(cells: Sequence[Cell], page: Mapping[str, int], deleted: Collection[Cell]) -> None:
    """Set `missed` and `undefined` of the latest execution of each cell."""
    ordered = in_page_order(cells, page)
    places = {cell: place for place, cell in enumerate(ordered)}
    executions = [cell.latest for cell in ordered if cell.latest is not None and not cell.is_gone]
    writers = defaultdict[str, list[Execution]](list)
    for execution in executions:
        execution.missed = {}
        execution.undefined = []
        for name in execution.cell.assigns_since.keys() & execution.versions.keys():
            writers[name].append(execution)
    for user in executions:
        for name, source in user.inputs:
            # The names of a workflow cell with `--no-assign` do not replace variables.
            others = [each for each in writers.get(name, ()) if name in each.variables or name not in source.variables]
            above = [each for each in others if places[each.cell] < places[user.cell]]
            if name in source.cell.dropped or source.cell in deleted:
                # A definition may have moved to a new cell, whose place is not known.
                moved = [each for each in others if each is not user and not _is_on(page, each.cell)]
                nearest = above[-1] if above else next((each for each in moved if name not in each.passed.reads), None)
                if nearest is None or user.cell in upstream(nearest):
                    user.undefined += [name] * (source.cell not in deleted)
                elif name in source.imports or nearest.versions[name] == source.versions.get(name):
                    user.inputs = tuple([(name, nearest) if each == (name, source) else each for each in user.inputs])
                else:
                    user.missed[name] = nearest
                continue
            if not above or name not in user.passed.reads or name in above[-1].imports:
                continue
            nearest = above[-1]
            if nearest.cell is source.cell or nearest.versions[name] == source.versions.get(name):
                continue
            if places.get(source.cell, -1) > places[user.cell]:
                is_missed = name in user.strayed or _is_on(page, user.cell, source.cell)
            else:
                is_between = places.get(source.cell, -1) < places[nearest.cell]
                is_missed = is_between and _has_passed_over(user, name, source, nearest)
                if is_missed:
                    _correct_source(nearest, name, source, user.cell)
            if is_missed and user.cell not in upstream(nearest):  # The graph must have no cycle.
                user.missed[name] = nearest


def _correct_source(writer: Execution, name: str, above: Execution, below: Cell) -> None:
    """A new `df = df.dropna()` has got the latest `df`. If a cell below has made that, it was meant to get another."""
    for used, source in writer.inputs:
        if used == name and (source.cell is below or below in upstream(source)):
            writer.fed_back[name] = source.cell
            writer.inputs = tuple([(name, above) if each[0] == name else each for each in writer.inputs])


def _has_passed_over(user: Execution, name: str, source: Execution, writer: Execution) -> bool:
    """Whether a cell has not got the value of the cell above it. Run All shows that this is not above it after all."""
    if not may_repeat(writer.cell.request, user.cell.request):
        return False
    if writer.cell.assigns_since[name] > user.cell.request.turn:
        return True
    return bool(writer.cell.ids and user.cell.ids) and may_repeat(source.request, user.request)


def _is_on(page: Mapping[str, int], *cells: Cell) -> bool:
    return all(cell.ids and cell.ids[-1] in page for cell in cells)
