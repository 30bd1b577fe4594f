"""Finds the cells that have missed a name, because a cell above them has only begun to assign it since they ran.

The kernel does not see the page. The live graph tells it the order of the cells in JupyterLab. Otherwise, the order of
their first executions stands for it, so a cell that was inserted counts as the last one.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping, Sequence

from .cell_matching import may_repeat
from .executions import Cell, Execution, upstream


def note_missed(cells: Sequence[Cell], page: Mapping[str, int]) -> None:
    """Set `missed` of the latest execution of each cell.

    Args:
        page: The position of each cell id. May be empty or incomplete.
    """
    executions = [cell.latest for cell in cells if cell.latest is not None and not cell.is_gone]
    writers = defaultdict[str, list[Execution]](list)
    for execution in executions:
        execution.missed = {}
        for name in execution.cell.assigns_since.keys() & execution.versions.keys() - execution.imports:
            writers[name].append(execution)
    for user in executions:
        for name, source in user.inputs:
            nearest = source
            for writer in writers.get(name, ()):
                if _is_new_to(user, name, source, writer) and _are_in_order(page, nearest.cell, writer.cell, user.cell):
                    nearest = writer
            if nearest.versions.get(name) == source.versions.get(name):
                continue
            _correct_source(nearest, name, source, user.cell)
            if user.cell not in upstream(nearest):  # The graph must have no cycle.
                user.missed[name] = nearest


def _correct_source(writer: Execution, name: str, above: Execution, below: Cell) -> None:
    """A new `df = df.dropna()` has got the latest `df`. If a cell below has made that, it was meant to get another."""
    for used, source in writer.inputs:
        if used == name and (source.cell is below or below in upstream(source)):
            writer.fed_back[name] = source.cell
            writer.inputs = tuple([(name, above) if each[0] == name else each for each in writer.inputs])


def _is_new_to(user: Execution, name: str, source: Execution, writer: Execution) -> bool:
    """Whether a cell has begun to assign a name after another has used it, other than further down in Run All."""
    if writer.cell.assigns_since[name] <= user.cell.request.turn or name not in user.passed.reads:
        return False
    # The names of a workflow cell without `--assign` do not replace variables.
    is_visible = name in writer.variables or name not in source.variables
    return is_visible and may_repeat(writer.cell.request, user.cell.request)


def _are_in_order(page: Mapping[str, int], *cells: Cell) -> bool:
    places = [page[cell.ids[-1]] for cell in cells if cell.ids and cell.ids[-1] in page]
    if len(places) < len(cells):
        places = [cell.first_turn for cell in cells]
    first, middle, last = places
    # The cells that have run before the extension was loaded have the same turn.
    return cells[0] is not cells[1] and first <= middle < last
