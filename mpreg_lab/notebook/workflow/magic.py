"""Runs a cell of `%%mpreg_workflow` on one of two paths, which `paths.py` chooses. See `in_order` for the other one.

    rows = load()                           # the step "rows"
    fits = [fit(rows, k) for k in (1, 2)]   # the steps "fits[0]" and "fits[1]"
    best = max(fits)                        # the step "best"

On this path, all lines are steps. `WorkflowCell` owns the state of the cell, which has six phases: options, read,
build, submit, show, assign. The first three give a workflow and its cluster, and submit nothing, so another magic can
use them alone. If the steps leave a line to the notebook, the cell continues on the path in order.
"""

from __future__ import annotations

from functools import partial
from typing import Any

from mpreg_lab import runtime
from mpreg_lab.cells.workflows.outcome import Outcome
from mpreg_lab.cells.workflows.rewriting import statements_of
from mpreg_lab.cells.workflows.syntax import Source
from mpreg_lab.client.cache.prediction import Prediction
from mpreg_lab.errors import WorkflowError
from mpreg_lab.notebook import settings
from mpreg_lab.notebook.display.run_display import WorkflowPreview, displays_of
from mpreg_lab.notebook.earlier_runs import UsedResults, names_of_cell
from mpreg_lab.notebook.in_order.cell_text import CellText, text_of
from mpreg_lab.notebook.in_order.magic import CellInOrder, Flags
from mpreg_lab.notebook.in_order.stretch import StepLines
from mpreg_lab.notebook.lineage.cell_names import cell_names
from mpreg_lab.notebook.lineage.executions import Execution
from mpreg_lab.notebook.lineage.remote_names import RemoteNames
from mpreg_lab.notebook.run_without_steps import RunWithoutSteps
from mpreg_lab.parallel_loops.runtime.options import CellOptions
from mpreg_lab.workflow.model import Workflow
from mpreg_lab.workflow.record import RunRecord, RunStatus
from mpreg_lab.workflow.steps.notices import NoticeKind, as_notices

from .building import BuiltWorkflow, build, say_what_ran_here, uses_cache
from .division import divide
from .options import WorkflowOptions
from .paths import choose_path
from .reading import ReadCell, WorkflowCell, read_quietly, say_doubts
from .running import end_without_steps, run_steps
from .step_lines import CellSteps, own_variables
from .submitting import Submission, begin_execution, builder_without_stages, outdated_inputs


def run_cell(cell: WorkflowCell) -> object:
    """Run a cell whose options have been read, and return its value."""
    __tracebackhide__ = True
    with cell.without_traceback():
        path = choose_path(cell)
    if path is None:
        _keep_without_steps(cell, Outcome())
        return None
    if isinstance(path, ReadCell):
        return _run_as_steps(path)
    text = path if isinstance(path, CellText) else _text_without_options(cell)
    execution, earlier = _begin_in_order(cell, text)
    if isinstance(path, CellText):
        return _in_order(cell, text, has_steps=False).run(execution)
    steps = CellSteps(cell, text, execution, own_variables(cell, {}, earlier), path)
    return _in_order(cell, text, has_steps=True).run(execution, steps)


# --- in order ---------------------------------------------------------------------------------------------------------


def _text_without_options(cell: WorkflowCell) -> CellText:
    written = statements_of(Source(cell.text, cell.variables), cell.variables)
    return text_of(cell.shell, cell.text, [each.node for each in written])


def _begin_in_order(cell: WorkflowCell, text: CellText) -> tuple[Execution, dict[str, Any]]:
    """Add a cell to the lineage. Also return the names that earlier cells with `--no-assign` have left to it."""
    variables = cell.variables
    names = cell_names(variables)
    with cell.without_traceback():
        mentioned, used = names_of_cell(cell.text, variables), UsedResults()
        earlier = names.values_for(mentioned, used, RemoteNames(lambda: None))
        origins = names.origins(mentioned.read, earlier)
        if cell.options.assign:
            variables.update(earlier)
            names.lineage.note_assigned({name: source for name, source in origins.items() if name in earlier})
        reads = {name for statement in text.statements for name in statement.reads}
        return begin_execution(cell, text.variables, reads, origins, (), used), earlier


def _in_order(cell: WorkflowCell, text: CellText, *, has_steps: bool) -> CellInOrder:
    options = cell.options
    cluster = options.cluster or settings.current.cluster
    loops = CellOptions(
        options.jobs,
        options.threads,
        options.cache,
        always=options.always,
        cluster=cluster,
        is_of_workflow=True,
        keeps_effects=True,
    )
    flags = Flags(options.name, options.notebook, loops, options.out, options.timeout)
    steps = partial(_steps_for_rerun, options, text) if has_steps else None
    return CellInOrder(cell.shell, text, flags, partial(_as_workflow, options, cell.text), cell.outdated, steps)


def _steps_for_rerun(options: WorkflowOptions, text: CellText, execution: Execution, own: dict[str, Any]) -> StepLines:
    cell = WorkflowCell(options, text.text[1:])
    with cell.without_traceback():
        if (division := divide(cell)) is None:
            raise WorkflowError("the lines of this cell cannot be repeated apart. Run the cell again")
    return CellSteps(cell, text, execution, own_variables(cell, own, {}), division)


def _as_workflow(options: WorkflowOptions, text: str, has_stages: bool) -> Workflow:
    """Return the steps that `--dry-run` would show for a cell. Without stages, its arguments are evaluated."""
    dry = WorkflowCell(WorkflowOptions(options.notebook, options.name, dry_run=True), text[1:])
    read = read_quietly(dry)
    if read is None:
        return Workflow(())
    built = build(read)
    without_stages = None if has_stages else builder_without_stages(built)
    return built.workflow if without_stages is None else without_stages()


def _continue_in_order(ended: Submission) -> object:
    __tracebackhide__ = True
    built, cell, execution = ended.built, ended.built.read.cell, ended.noted.execution
    for live in displays_of(ended.run):
        live.hide()  # The view of the cell has these steps too.
    text = _text_without_options(cell)
    # The functions that the cell has defined use its scope already.
    steps = CellSteps(cell, text, execution, own_variables(cell, built.scope, built.read.earlier), ended)
    return _in_order(cell, text, has_steps=True).run(execution, steps)


# --- as steps ---------------------------------------------------------------------------------------------------------


def _run_as_steps(read: ReadCell) -> object:
    __tracebackhide__ = True
    cell = read.cell
    say_doubts(read)
    with cell.without_traceback():
        built = build(read)
        if cell.options.is_dry:
            return _examine(built)
        if built.cluster is None:
            value = end_without_steps(built)
            _keep_without_steps(cell, built.outcome)
            return value
    ended, shown = run_steps(built, built.cluster)
    return shown if ended.rest is None else _continue_in_order(ended)


def _examine(built: BuiltWorkflow) -> object:
    """Return the result of `--check` or `--dry-run`. With the cache, a dry run says which steps are outdated."""
    options, workflow, cluster = built.read.cell.options, built.workflow, built.cluster
    found: object
    if cluster is not None and options.check:
        found = cluster.check_cache(workflow, sample=options.sample, timeout=options.timeout)
    elif cluster is not None and (outdated_inputs(built, cluster) or options.cache or uses_cache(workflow, cluster)):
        found = cluster.outdated(workflow)
    else:
        found = WorkflowPreview(workflow)
    if options.dry_run:
        say_what_ran_here(built, caches=isinstance(found, Prediction))
    if options.out:
        options.notebook.names[options.out] = found
    return found


def _keep_without_steps(cell: WorkflowCell, outcome: Outcome) -> None:
    """Give the variable of `-o` the values of a cell that has no steps. It would keep the run of another cell."""
    out = cell.options.out or settings.current.variable
    if not out or out in outcome.names:
        return
    record = RunRecord(name=cell.options.name, began_at=cell.began_at)
    record.end(RunStatus.DONE, runtime.time() - cell.began_at)
    record.add_notices(as_notices(NoticeKind.CODE, cell.doubts))
    record.add_notices(as_notices(NoticeKind.OUTDATED, cell.outdated))
    cell.variables[out] = RunWithoutSteps(record, outcome, cell.text)
