"""Submits the workflow of a cell, and tells the lineage which names of other cells it uses."""

from __future__ import annotations

import weakref
from collections.abc import Callable, Collection, Sequence
from contextlib import ExitStack
from functools import partial
from typing import NamedTuple

from msgspec.structs import replace

from mpreg_lab import terminal
from mpreg_lab.cells.workflows.resuming import Rest
from mpreg_lab.client.cache.outdated import mark_outdated
from mpreg_lab.client.loop.cookie_watch import CookieWatch
from mpreg_lab.client.runs.run import Run
from mpreg_lab.cluster.base_cluster import BaseCluster
from mpreg_lab.engine.displays import displays_in_output
from mpreg_lab.engine.program import program
from mpreg_lab.errors import UnserialisableArgumentError
from mpreg_lab.notebook.clusters import AnyCluster, client_of
from mpreg_lab.notebook.display.run_display import RunDisplay, WorkflowPreview, shown_if_slow
from mpreg_lab.notebook.earlier_runs import UsedResults, item_of, variable_of
from mpreg_lab.notebook.kernel import current_cell
from mpreg_lab.notebook.lineage.cell_names import BuiltCell, cell_names
from mpreg_lab.notebook.lineage.changed_inputs import check_cells
from mpreg_lab.notebook.lineage.executions import Execution, upstream
from mpreg_lab.notebook.output.cell_stages import without_stages
from mpreg_lab.notebook.output.resumption import Resumption, with_stand_ins
from mpreg_lab.stages.review import review_of
from mpreg_lab.types import StepName
from mpreg_lab.view.formats.style import line, listed
from mpreg_lab.workflow.cache_notes import CacheNote
from mpreg_lab.workflow.model import Workflow
from mpreg_lab.workflow.plan import with_earlier_results
from mpreg_lab.workflow.review import with_review

from .building import BuiltWorkflow, say_what_ran_here, uses_cache
from .cell_clock import CellClock
from .reading import WorkflowCell


class Submission(NamedTuple):
    """A cell whose run has started."""

    built: BuiltWorkflow
    run: Run
    noted: BuiltCell
    shown: Sequence[RunDisplay]
    """The view of the workflow, if submitting took long enough to show it."""
    clock: CellClock
    resumption: Resumption | None
    """None: the cell does not wait."""

    @property
    def rest(self) -> Rest | None:
        """The lines that its steps have left to the notebook, after their end. None: there are none."""
        return None if self.resumption is None else self.resumption.rest


def submit(built: BuiltWorkflow, cluster: AnyCluster, until_shown: ExitStack) -> Submission:
    """Warn of outdated inputs, and start the run. `until_shown` receives what must last while the cell waits."""
    cell, options = built.read.cell, built.read.cell.options
    with cell.without_traceback():
        preview = WorkflowPreview(built.workflow)
        outdated = outdated_inputs(built, cluster)
        noted = record_cell(built)
        if not options.detach:
            _note_placed_lines(built)
            noted.resumption = Resumption(built.outcome, cell.variables, cell.needed, cell.held)
        say_what_ran_here(built, caches=options.cache or client_of(cluster).caches)

    workflow = _watched(built, cluster, until_shown)
    run = None
    try:
        with cell.without_traceback(), shown_if_slow(options.notebook, preview, options.out) as shown:
            clock = CellClock(cell.began_at)
            run = _start(workflow, cluster, built)
            clock.note_submitted(built.read.mentioned.read, cell.variables)
        run.record.start_s = max(0.0, (run.record.began_at or 0.0) - cell.began_at)
        mark_outdated(run, outdated)
        run_with_stage = None if built.skipped_stages is None else built.skipped_stages.run_with
        run.note_cell(built.outcome.values, run_with_stage, builder_without_stages(built))
        run._left_out = cell.left_out
        cell.above.add_run(run, built.outcome, cell.lines)
        cell_names(cell.variables).add(noted, run)
    except KeyboardInterrupt:
        if run is not None:
            run.cancel()
        raise
    return Submission(built, run, noted, shown, clock, noted.resumption)


def _note_placed_lines(built: BuiltWorkflow) -> None:
    """The resources of a function count like the options of its line. With `--assign`, a warning is enough."""
    cell, uses = built.read.cell, built.outcome.uses
    placements = cell.options.placements()
    if cell.options.assign or not placements.places:
        return
    for use in uses.statements:
        if placements.reached([cell.variables[name] for name in use.names & cell.variables.keys()]):
            uses.placed.add(use.group)


def _start(workflow: Workflow, cluster: AnyCluster, built: BuiltWorkflow) -> Run:
    """Start a run. A cell that waits for it finishes the lines itself whose arguments cannot be sent."""
    options = built.read.cell.options
    try:
        return cluster.submit(workflow, timeout=options.timeout)
    except UnserialisableArgumentError:
        if options.detach or (changed := with_stand_ins(workflow, built.outcome.uses)) is None:
            raise
    return cluster.submit(changed, timeout=options.timeout)


def _watched(built: BuiltWorkflow, cluster: AnyCluster, until_shown: ExitStack) -> Workflow:
    """Begin to observe where the cell differs from plain Python. Return its workflow with the review of its run."""
    cell, waits = built.read.cell, not built.read.cell.options.detach
    until_shown.enter_context(program)

    # The cookies of a client can make cached steps call a service again.
    used = sorted(built.read.mentioned.read & cell.variables.keys()) if uses_cache(built.workflow, cluster) else []
    cookies = CookieWatch({name: cell.variables[name] for name in used}, waits=waits)
    until_shown.callback(cookies.end)
    for text in cookies.warnings:
        terminal.say(text)

    # While it is open, the store waits for the notices that arise when the cell assigns its variables.
    review = review_of(built.outcome, cell.variables, cell.doubts)
    review.is_displayed, review.is_open = True, waits
    until_shown.callback(setattr, review, "is_open", False)
    if waits:
        until_shown.enter_context(displays_in_output())
    reviewed = with_review(review)
    return replace(built.workflow, watch=reviewed)


def builder_without_stages(built: BuiltWorkflow) -> Callable[[], Workflow] | None:
    """Return what builds the cell again for a script, if stages compute some of its arguments."""
    read, cell, options = built.read, built.read.cell, built.read.cell.options
    if not built.rests.moved or not read.draft.is_notation:
        return None
    known = {**read.earlier, **cell.variables}
    used = {name: known[name] for name in read.mentioned.read & known.keys()}
    like = Workflow((), name=options.name, keep=options.keep)
    return partial(without_stages, cell.text, used, like, cache=options.cache)


def outdated_inputs(built: BuiltWorkflow, cluster: AnyCluster) -> dict[StepName, CacheNote]:
    """Say which results of earlier runs are outdated. Return why, by their names in the run of the workflow."""
    cell, used = built.read.cell, built.read.used
    texts, notes = used.check(client_of(cluster), cell.variables)
    lineage = cell_names(cell.variables).lineage
    lineage.note_changes(used.reasons)
    for text, run in zip(texts, [run for (run, _), why in used.reasons.items() if why], strict=True):
        # The header has one alert for it: it calls the cell outdated if the run is that of another cell.
        if (source := lineage.execution_of(run)) is None:
            terminal.warn(text)
        elif lineage.can_ask_cache(source):
            _say_outdated(cell, text)
    inputs = with_earlier_results(built.workflow)[1] if notes else {}
    return {name: notes[source] for name, source in inputs.items() if source in notes}


def record_cell(built: BuiltWorkflow) -> BuiltCell:
    """Return the cell as later cells know it, and warn of the outdated names that it uses."""
    read, cell = built.read, built.read.cell
    if cell.continues is None:
        in_functions = {used for use in built.outcome.uses.statements for used in use.names}
        execution = begin_execution(cell, built.outcome.names, in_functions, read.origins, built.items, read.used)
    else:
        execution = cell.continues
    history = None if built.cluster is None else weakref.ref(built.cluster.runs)
    mentioned = read.mentioned
    early = (mentioned.assigned & mentioned.read) - read.earlier.keys()
    noted = BuiltCell(built.outcome, cell.options.assign, history, execution, cell.doubts, cell.outdated)
    noted.uncertain = early & mentioned.uncertain
    if cell.continues is None and isinstance(built.cluster, BaseCluster) and built.cluster._is_far:
        noted.far_cluster = weakref.ref(built.cluster)
    noted.own_variables = cell.variables if cell.has_own_variables else None
    return noted


def begin_execution(
    cell: WorkflowCell,
    assigned: Collection[str],
    in_functions: set[str],
    known: dict[str, Execution],
    items: Sequence[tuple[Run, str]],
    results: UsedResults,
) -> Execution:
    """Add a cell to the lineage, with the executions from which it has its names, and warn of the outdated ones.

    Args:
        in_functions: The variables that its functions use.
        known, results: See `ReadCell.origins` and `ReadCell.used`.
        items: See `BuiltWorkflow`.
    """
    variables = cell.variables
    names = cell_names(variables)
    lineage = names.lineage
    passed = lineage.read_workflow(cell.text, assigns=cell.options.assign)
    origins = names.origins((in_functions - {*assigned}) | passed.reads, ()) | known
    # A lambda in a loop mentions the loop's variable, but never sees its value from an earlier cell.
    of_loops = {used for used, write in passed.writes.items() if write.kind == "item"} - passed.reads
    written = {(used, source): repr(used) for used, source in origins.items() if used not in of_loops}
    for run, key in items:
        # A run that was kept from an earlier execution is used on purpose, so it is not outdated.
        if (source := lineage.execution_of(run)) is not None and source is source.cell.latest:
            written[key, source] = item_of(variable_of(run, variables) or "run", key)
    number = current_cell.number(variables)
    execution = lineage.begin(cell.text, cell.options.name, number, assigned, written, passed)
    check_cells(lineage, upstream(execution), variables, only_files=True)
    found = [(lineage.execution_of(run), step) for (run, step), why in results.reasons.items() if why]
    said = {(source, step) for source, step in found if source is not None and lineage.can_ask_cache(source)}
    by_cause: dict[str, list[str]] = {}
    for used, source in filter(written.__contains__, execution.inputs):
        if (source, source.steps.get(used, used)) not in said and (why := lineage.why_outdated(used, source)):
            by_cause.setdefault(why, []).append(line(written[used, source]))
    for why, outdated in by_cause.items():
        _say_outdated(cell, f"{listed(outdated, 8)} {'are' if len(outdated) > 1 else 'is'} outdated: {why}")
    return execution


def _say_outdated(cell: WorkflowCell, text: str) -> None:
    cell.outdated.append(text)
    terminal.highlight(text)
