"""Runs a cell of `%%mpreg_workflow` on one of two paths, which `paths.py` chooses. See `in_order` for the other one.

On this path, all lines are steps, and a cell has six phases: options, read, build, submit, show, assign.
`WorkflowOptions`, `read_cell` and `build` give a workflow and its cluster, and submit nothing. Another magic can use
them alone. If a line below the steps needs the notebook, `divided_cell.py` takes the parts through these phases.
"""

from __future__ import annotations

from contextlib import ExitStack
from functools import partial

from mpreg_lab import runtime
from mpreg_lab.cells.workflows.outcome import Outcome
from mpreg_lab.cells.workflows.shared_tables import SharedTable
from mpreg_lab.client.cache.prediction import Prediction
from mpreg_lab.client.calls.advice import advise
from mpreg_lab.client.runs.run import Run
from mpreg_lab.notebook import settings
from mpreg_lab.notebook.clusters import AnyCluster, is_connection
from mpreg_lab.notebook.display.run_display import WorkflowPreview, watch
from mpreg_lab.notebook.earlier_runs import UsedResults, names_of_cell
from mpreg_lab.notebook.in_order.cell_text import CellText
from mpreg_lab.notebook.in_order.magic import CellInOrder, Flags
from mpreg_lab.notebook.lineage.cell_names import cell_names
from mpreg_lab.notebook.lineage.remote_names import RemoteNames
from mpreg_lab.notebook.output.cell_stages import LoopFailures
from mpreg_lab.notebook.output.resumption import without_repeating
from mpreg_lab.notebook.run_without_steps import RunWithoutSteps
from mpreg_lab.parallel_loops.runtime.options import CellOptions
from mpreg_lab.workflow.model import Workflow
from mpreg_lab.workflow.record import RunRecord, RunStatus
from mpreg_lab.workflow.steps.notices import NoticeKind, as_notices

from .building import BuiltWorkflow, build, say_what_ran_here, uses_cache
from .options import WorkflowOptions, can_use_threads
from .paths import choose_path
from .reading import ReadCell, WorkflowCell, read_quietly, say_doubts
from .resumed_cell import ResumedCell
from .submitting import Submission, begin_execution, outdated_inputs, record_cell, submit


def run_cell(cell: WorkflowCell) -> object:
    """Run a cell whose options have been read, and return its value."""
    __tracebackhide__ = True
    with cell.without_traceback():
        read = choose_path(cell)
    if isinstance(read, CellText):
        return _run_in_order(cell, read)
    if read is None:
        _keep_without_steps(cell, Outcome())
        return None
    if isinstance(read, ReadCell):
        say_doubts(read)
        return _run_read(read)
    value = read.run(_run_read)
    if cell.parts.run is None:
        _keep_without_steps(cell, read.outcome)
    return value


def _run_in_order(cell: WorkflowCell, text: CellText) -> object:
    __tracebackhide__ = True
    options, variables = cell.options, cell.variables
    names = cell_names(variables)
    with cell.without_traceback():
        # An earlier cell with `--no-assign` has left its names to workflow cells.
        mentioned, used = names_of_cell(cell.text, variables), UsedResults()
        earlier = names.values_for(mentioned, used, RemoteNames(lambda: None))
        origins = names.origins(mentioned.read, earlier)
        variables.update(earlier)
        names.lineage.note_assigned({name: source for name, source in origins.items() if name in earlier})
        reads = {name for statement in text.statements for name in statement.reads}
        execution = begin_execution(cell, text.variables, reads, origins, (), used)
    loops = CellOptions(
        options.jobs, always=options.always, cluster=options.cluster or settings.current.cluster, keeps_effects=True
    )
    flags = Flags(options.name, options.notebook, loops, options.out, options.timeout)
    return CellInOrder(cell.shell, text, flags, partial(_as_workflow, options, cell.text), cell.outdated).run(execution)


def _as_workflow(options: WorkflowOptions, text: str) -> Workflow:
    """Return the steps that `--dry-run` would show for a cell."""
    dry = WorkflowCell(WorkflowOptions(options.notebook, options.name, dry_run=True), text[1:])
    read = read_quietly(dry)
    return Workflow(()) if read is None else build(read).workflow


def _run_read(read: ReadCell) -> object:
    cell = read.cell
    with cell.without_traceback():
        built = build(read)
        if cell.options.is_dry:
            return _examine(built)
        if built.cluster is None:
            return _end_without_steps(built)

    with ExitStack() as until_shown:
        submission = submit(built, built.cluster, until_shown)
        value = show(submission)
    # After a failure in a loop, another run can have taken the place of the first.
    cell.parts.run = submission.noted.execution.cell.run() or submission.run
    if cell.options.detach and is_connection(built.cluster) and not cell.options.notebook.silent:
        cell.options.notebook.say("The run still ends with this kernel, although its cluster runs elsewhere.")
    _advise_on_speed(submission, built.cluster)
    return assign(submission, value)


def show(submission: Submission) -> Run | None:
    """Show the run and its output, and wait for its end. Raise its exception if it fails."""
    built, cell = submission.built, submission.built.read.cell
    return watch(
        cell.options.notebook,
        submission.run,
        cell.options.out,
        detach=cell.options.detach,
        cell=(cell.text, cell.lines),
        shown=submission.shown,
        loops=LoopFailures(built.rests, cell.options.placements()),
    )


def assign(submission: Submission, value: object) -> object:
    """Complete the variables of the cell, and return its value.

    `CellNames.update` takes the results as soon as a run ends, because failed runs, detached runs and reruns assign
    too. What is left are the lines with values that cannot be sent or with lost changes, and those that need them.
    """
    noted = submission.noted
    resumption, noted.resumption = noted.resumption, None
    if resumption is not None and resumption.error is not None:
        with submission.built.read.cell.without_traceback():
            raise resumption.error
    if resumption is None or resumption.rest is None:
        submission.built.read.cell.parts.unassigned |= noted.outcome.left_on_nodes | noted.reported
        return value
    with without_repeating(resumption.shown):
        return ResumedCell(submission, resumption.rest, run_cell).run(shows_runs=value is not None)


def _advise_on_speed(submission: Submission, cluster: AnyCluster) -> None:
    options = submission.built.read.cell.options
    resumption = submission.noted.resumption
    if options.notebook.silent or (resumption is not None and resumption.rest is not None):
        return
    has_lost = submission.clock.advise(submission.run)
    if not has_lost and not options.threads:  # The remedies are clusters, which --threads would not use.
        shares_table = any(isinstance(doubt, SharedTable) for doubt in submission.built.read.splitter.doubts)
        may_use_threads = not (options.jobs or shares_table) and can_use_threads(submission.built.workflow, cluster)
        advise(submission.run.record, may_use_threads=may_use_threads, in_magic=True)


# --- cells without a run ----------------------------------------------------------------------------------------------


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


def _end_without_steps(built: BuiltWorkflow) -> object:
    """Assign the names of a cell that has done all its work in the notebook, and return its value."""
    cell, outcome = built.read.cell, built.outcome
    empty = outcome.end_without_steps()
    cell.variables.update(empty if cell.options.assign else {})
    cell_names(cell.variables).add_values(record_cell(built), cell.parts.run)
    cell_names(cell.variables).update()
    _keep_without_steps(cell, outcome)
    return outcome.last if outcome.has_value else None


def _keep_without_steps(cell: WorkflowCell, outcome: Outcome) -> None:
    """Give the variable of `-o` the values of a cell that has no steps. It would keep the run of another cell."""
    out = cell.options.out or settings.current.variable
    if not out or cell.continues is not None or out in outcome.names:
        return
    record = RunRecord(name=cell.options.name, began_at=cell.began_at)
    record.end(RunStatus.DONE, runtime.time() - cell.began_at)
    record.add_notices(as_notices(NoticeKind.CODE, cell.doubts))
    record.add_notices(as_notices(NoticeKind.OUTDATED, cell.outdated))
    cell.variables[out] = RunWithoutSteps(record, outcome, cell.text)
