"""Finds the cached cells whose functions or files have changed. As in a dry run, no function is called."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from mpreg_lab.cluster.local import running_clusters
from mpreg_lab.notebook.earlier_runs import UsedResults
from mpreg_lab.notebook.kernel import current_cell
from mpreg_lab.workflow.record import RunStatus

from .cell_matching import may_repeat
from .executions import Cell, Execution
from .lineage import Lineage

_LOOK_UP_S = 5.0


def check_cells(lineage: Lineage, cells: Iterable[Cell], variables: Mapping[str, object], *, only_files: bool) -> None:
    """Tell the lineage what has changed for some cells.

    Args:
        only_files: Whether to ask the cache only about cells whose files were written. A lookup hashes all arguments.
    """
    touched: dict[Execution, str] = {}
    for cell in cells:
        execution = cell.latest
        if execution is None or (only_files and not may_repeat(current_cell.request, cell.request)):
            continue
        files = execution.files
        path = "" if files is None else files.touched()
        if path or execution.touched or not only_files or (files is not None and not files.is_complete):
            touched[execution] = path
    for execution in ask_cache(lineage, [each for each in touched if lineage.can_ask_cache(each)], variables):
        if touched[execution] and execution.files is not None and not execution.changes:
            execution.files.accept()
        touched[execution] = ""
    lineage.note_touched(touched)


def ask_cache(lineage: Lineage, executions: list[Execution], variables: Mapping[str, object]) -> list[Execution]:
    """Look up the results of some executions. Return those whose runs were available for that."""
    asked = []
    for cluster in running_clusters() if executions else ():
        if any(record.status is RunStatus.RUNNING for record in cluster.runs.records):
            continue  # The lookups would wait for its slots.
        used = UsedResults()
        for execution in executions:
            run = execution.cell.run()
            if run is not None and execution.steps and run.status is RunStatus.DONE and run in cluster.runs:
                asked.append(execution)
                for step in execution.steps.values():
                    # A cell that has gone on in the notebook has several runs, and this is its last one.
                    if step in run.record.steps or run.record.group(step) is not None:
                        used.add(run, step)
        used.check(cluster._client, variables, _LOOK_UP_S)
        lineage.note_changes(used.reasons)
    return asked
