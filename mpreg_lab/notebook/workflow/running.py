"""Takes lines that are all steps through their phases: build, submit, show. They are a whole cell, or a stretch."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import ExitStack

from mpreg_lab import terminal
from mpreg_lab.cells.workflows.flow import Statement
from mpreg_lab.client.calls.advice import advise
from mpreg_lab.client.calls.progress import is_wanted
from mpreg_lab.client.runs.run import Run
from mpreg_lab.notebook.clusters import AnyCluster, is_connection
from mpreg_lab.notebook.display.run_display import watch
from mpreg_lab.notebook.lineage.cell_names import cell_names
from mpreg_lab.notebook.output.cell_stages import LoopFailures
from mpreg_lab.support.remarks import WORTH_ADVICE_S, may_advise

from .building import BuiltWorkflow
from .doubted_lines import remember_damage
from .options import can_use_threads
from .submitting import Submission, record_cell, submit


def run_steps(
    built: BuiltWorkflow, cluster: AnyCluster, on_start: Callable[[Submission], object] = lambda _: None
) -> tuple[Submission, Run | None]:
    """Start a run, show it and its output, and wait for its end. Raise its exception if it fails.

    `CellNames.update` assigns the results as soon as a run ends, because failed runs, detached runs and reruns assign
    too. What is left are the lines with values that cannot be sent or with lost changes: see `Submission.rest`.

    Returns:
        The submission, and the run if the cell shows it.
    """
    cell, options = built.read.cell, built.read.cell.options
    with ExitStack() as until_shown:
        submission = submit(built, cluster, until_shown)
        until_shown.callback(remember_damage, cell, submission.resumption)
        on_start(submission)
        shown = watch(
            options.notebook,
            submission.run,
            options.out,
            detach=options.detach,
            cell=(cell.text, cell.lines),
            shown=submission.shown,
            loops=LoopFailures(built.rests, options.placements()),
        )
    # After a failure in a loop, another run can have taken the place of the first.
    submission = submission._replace(run=submission.noted.execution.cell.run() or submission.run)
    submission.noted.resumption = None
    if options.detach and is_connection(cluster) and not options.notebook.silent:
        options.notebook.say("The run still ends with this kernel, although its cluster runs elsewhere.")
    if not options.notebook.silent and submission.rest is None:
        _advise_on_speed(submission, cluster)
    return submission, shown


def _advise_on_speed(submission: Submission, cluster: AnyCluster) -> None:
    options = submission.built.read.cell.options
    has_lost = submission.clock.advise(submission.run)
    if not has_lost and not options.threads:  # The remedies are clusters, which --threads would not use.
        if in_turn := [each for each in submission.built.read.flow.steps if each.in_turn]:
            _advise_on_turns(in_turn[0], submission.run)
            return
        may_use_threads = not options.jobs and can_use_threads(submission.built.workflow, cluster)
        advise(submission.run.record, may_use_threads=may_use_threads, in_magic=True)


def _advise_on_turns(loop: Statement, run: Run) -> None:
    if run.record.now_s >= WORTH_ADVICE_S and is_wanted() and may_advise():
        terminal.advise(
            f"line {loop.node.lineno}: the items {loop.in_turn}, so they have run in turn. "
            "If they are independent, add an option such as | limit(8)"
        )


def end_without_steps(built: BuiltWorkflow) -> object:
    """Assign the names of lines that have done all their work in the notebook, and return the value of the last."""
    cell, outcome = built.read.cell, built.outcome
    empty = outcome.end_without_steps()
    cell.variables.update(empty if cell.options.assign else {})
    cell_names(cell.variables).add_values(record_cell(built), None)
    cell_names(cell.variables).update()
    return outcome.last if outcome.has_value else None
