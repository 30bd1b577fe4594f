"""Runs a cell of `%%mpreg_workflow` in six phases: options, read, build, submit, show, assign.

`WorkflowOptions`, `read_cell` and `build` give a workflow and its cluster, and submit nothing. Another magic can use
them alone. If a line below the steps needs the notebook, `divided_cell.py` takes the parts through these phases.
"""

from __future__ import annotations

from contextlib import ExitStack

from mpreg_lab import runtime
from mpreg_lab.cells.workflows.outcome import Outcome
from mpreg_lab.cells.workflows.shared_tables import SharedTable
from mpreg_lab.client.cache.prediction import Prediction
from mpreg_lab.client.calls.advice import advise
from mpreg_lab.client.runs.run import Run
from mpreg_lab.notebook import settings
from mpreg_lab.notebook.clusters import AnyCluster, is_connection
from mpreg_lab.notebook.display.run_display import WorkflowPreview, watch
from mpreg_lab.notebook.lineage.cell_names import cell_names
from mpreg_lab.notebook.output.cell_stages import LoopFailures
from mpreg_lab.notebook.output.resumption import without_repeating
from mpreg_lab.notebook.run_without_steps import RunWithoutSteps
from mpreg_lab.workflow.record import RunRecord, RunStatus
from mpreg_lab.workflow.steps.notices import NoticeKind, as_notices

from .building import BuiltWorkflow, build, say_what_ran_here, uses_cache
from .divided_cell import read_or_divide
from .options import can_use_threads
from .reading import ReadCell, WorkflowCell, say_doubts
from .resumed_cell import ResumedCell
from .submitting import Submission, outdated_inputs, record_cell, submit


def run_cell(cell: WorkflowCell) -> object:
    """Run a cell whose options have been read, and return its value."""
    with cell.without_traceback():
        read = read_or_divide(cell)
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
