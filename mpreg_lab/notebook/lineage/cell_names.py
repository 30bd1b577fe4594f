"""What becomes of the names of a workflow cell: variables, or with `--no-assign` inputs of later such cells.

A run assigns its names after its end, between cells. Until then they are pending: see `pending_names.py`. It never
overwrites a variable that a later cell has assigned or deleted, and neither does a rerun of its failed steps. A rerun
of all steps, or from a step, assigns what it computes, as running these lines again would.
"""

from __future__ import annotations

import builtins
import re
import sys
import weakref
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass, field, replace
from functools import cache, partial
from types import ModuleType
from typing import Any, NamedTuple

from mpreg_lab import terminal
from mpreg_lab.cells.workflows.damage import Apart, Doubt
from mpreg_lab.cells.workflows.exits import variables_at
from mpreg_lab.cells.workflows.left_seeds import left_seeds
from mpreg_lab.cells.workflows.links import Links, with_notebook_functions
from mpreg_lab.cells.workflows.made_functions import attach_functions, with_original_functions
from mpreg_lab.cells.workflows.observed import Observed
from mpreg_lab.cells.workflows.outcome import FinalValues, Linker, Outcome
from mpreg_lab.cells.workflows.resuming import Rest
from mpreg_lab.client.blocking import wait
from mpreg_lab.client.history import Runs
from mpreg_lab.client.runs.run import Run
from mpreg_lab.cluster.base_cluster import BaseCluster
from mpreg_lab.earlier_cells import note_seeds
from mpreg_lab.errors import MagicError, MpregError
from mpreg_lab.notebook.earlier_runs import Mentioned, UsedResults, is_refused, item_of, variable_of
from mpreg_lab.notebook.output.cell_stages import kept_result
from mpreg_lab.notebook.output.resumption import Resumption
from mpreg_lab.notebook.output.step_output import exit_of, line_of
from mpreg_lab.stages.draws import Places
from mpreg_lab.stages.review import NO_CELL_WAITS, final_steps, find_damage, observed_in, refuse
from mpreg_lab.support.remarks import noting_doubts
from mpreg_lab.types import StepName
from mpreg_lab.view.formats.style import line, listed
from mpreg_lab.workflow.record import RunStatus, StepStatus
from mpreg_lab.workflow.steps.blocks import Missing
from mpreg_lab.workflow.steps.left_states import restore_state
from mpreg_lab.workflow.steps.notices import NoticeKind, as_notices

from .cell_log import log_of
from .changed_inputs import ask_cache
from .executions import Execution, upstream
from .lineage import Lineage
from .pending_names import PendingNames, RemoteValue
from .remote_names import RemoteNames, earlier_results, large_remote_results, names_left_remote
from .used_names import ANY, used_by_functions

_VARIABLE = "_mpreg_cell_names"
_UNDEFINED = re.compile(r"name '(\w+)' is not defined")
_SILENT_S = 5.0
"""A cell that waits longer for a pending name says why."""


class DoubtedLines(NamedTuple):
    """The lines of a cell that the notebook should run itself, for as long as its functions have this code."""

    lines: frozenset[int]
    reason: str
    code: frozenset[Any]


class _Prepared(NamedTuple):
    """The values that a run is about to assign.

    Attributes:
        remote: The names whose values stay on their nodes, each with those that share objects with it.
        causes: Why some values are missing.
    """

    final: FinalValues
    remote: Mapping[str, Collection[str]]
    causes: list[str]


@dataclass
class BuiltCell:
    """A workflow cell, as its run and its reruns have it in common.

    Attributes:
        history: The runs of its cluster. None: it has no steps.
        execution: What the other cells know of its first run.
        doubts: The warnings that were shown while its magic ran. They become notices of its runs.
        outdated: The warnings about its outdated inputs, which become notices too.
        uncertain: What it reads after a loop or a branch has assigned it. Its next version needs no value either.
        withheld: Its constants below a failed line, which a rerun can still assign.
        resumption: What its first run leaves to its magic. None: that is not waiting.
        prepared: Its values, between their check and their assignment.
        reported: The names that it has called unassigned. A rerun by a button would repeat that under another cell.
        own_variables: What it assigns instead of the notebook's, if it is a stretch of a cell with `--no-assign`.
        far_cluster: Its cluster, if its large results stay there until a cell uses them.
        taken: The names that its runs have assigned.
        left: The id and the origin of each of its variables, when its latest run had assigned them.
        newer: Its names that later cells have assigned or deleted.
    """

    outcome: Outcome
    assigns: bool
    history: weakref.ref[Runs] | None
    execution: Execution
    doubts: list[str]
    outdated: list[str]
    uncertain: Collection[str] = ()
    withheld: set[str] = field(default_factory=set)
    resumption: Resumption | None = None
    prepared: _Prepared | None = None
    own_variables: dict[str, Any] | None = None
    far_cluster: weakref.ref[BaseCluster] | None = None
    taken: set[str] = field(default_factory=set)
    left: dict[str, tuple[int, Execution | None]] = field(default_factory=dict)
    newer: set[str] = field(default_factory=set)

    def clearings(self) -> int | None:
        """Return how often its history was cleared. None: it has none, or no longer."""
        runs = None if self.history is None else self.history()
        return None if runs is None else runs._clearings

    reported: set[str] = field(default_factory=set)


class _Source(NamedTuple):
    """Where the values of some names are.

    Attributes:
        run: None if the cell has no steps.
        variables: The ids of the notebook's variables with these names, when the run began.
        clearings: `BuiltCell.clearings` at that time.
        overrules: The newer variables that it may replace nevertheless, because the user has asked for it since.
    """

    cell: BuiltCell
    run: Run | None
    variables: dict[str, int]
    clearings: int | None
    overrules: set[str]

    @property
    def newer(self) -> set[str]:
        """The variables that it must leave to later cells."""
        return self.cell.newer - (self.overrules - self.reused())

    def give_up(self, name: str) -> None:
        """Note that a later cell has assigned or deleted a variable."""
        self.cell.newer.add(name)
        self.overrules.discard(name)

    @property
    def assigns(self) -> bool:
        """Whether its run gives values to variables of the notebook."""
        return self.run is not None and self.cell.assigns and self.cell.own_variables is None

    def awaited(self) -> set[str]:
        """Return the variables that its run may still assign or delete."""
        outcome = self.cell.outcome
        names = (outcome.results.keys() | outcome.deleted) - outcome.values.keys() if self.assigns else set()
        return names - self.newer - self.reused()

    def reused(self) -> set[str]:
        """Return the variables that an earlier run of its cell has assigned, if its run only reuses their results."""
        if self.run is None or not self.cell.taken:
            return set()
        record, results = self.run.record, self.cell.outcome.results

        def is_reused(step: StepName) -> bool:
            members = record.members(step)
            return all(each in record.steps and record.steps[each].status is StepStatus.REUSED for each in members)

        return {name for name in self.cell.taken & results.keys() if is_reused(results[name][-1].step)}

    def is_named_like_function(self, name: str) -> bool:
        """Whether a step is such as `clean = clean(raw)`. A later call of that name still means the function."""
        if self.run is None or name in self.cell.outcome.values:
            return False
        return hasattr(builtins, name) or name in self.run.record.table.functions


class _Watched(NamedTuple):
    """A run for which a later cell waits. An interrupt ends only that wait. Implements Waitable."""

    run: Run

    def on_end(self, callback: Callable[[], object]) -> None:
        self.run.on_end(callback)

    def cancel(self) -> None:
        pass

    def wait(self, names: Collection[str]) -> None:
        named, ended = listed(map(repr, sorted(names)), 8), self.run._completion.done
        try:
            if not wait(self, ended, _SILENT_S):
                terminal.say(f"Waiting for {named} from the run of an earlier cell. The Stop button ends only the wait")
                wait(self, ended, None)
        except KeyboardInterrupt:
            raise KeyboardInterrupt(f"this cell has not run, because it needs {named}. That run continues") from None


def _is_imported(value: object) -> bool:
    """Whether a value is a module, or a class or function that a module defines."""
    if isinstance(value, ModuleType):
        return True
    if not callable(value) or (module := getattr(value, "__module__", None)) == "__main__":
        return False
    return getattr(sys.modules.get(str(module)), str(getattr(value, "__name__", "")), None) is value


def cell_names(variables: dict[str, Any]) -> CellNames:
    """Return the names of the workflow cells in a notebook. They are among its variables, so `%reset` removes them."""
    if _VARIABLE not in variables:
        variables[_VARIABLE] = CellNames(variables)
    found: CellNames = variables[_VARIABLE]
    return found


def has_cell_names(variables: Mapping[str, object]) -> bool:
    """Return whether `cell_names` would add no variable."""
    return _VARIABLE in variables


def changed_since(variables: Mapping[str, Any], names: Iterable[str], turn: int) -> set[str]:
    """Return those of some variables that a cell after this turn has assigned or visibly changed."""
    if not has_cell_names(variables):
        return set()
    lineage: Lineage = variables[_VARIABLE].lineage
    lineage.read_log()
    return {name for name in names if (owner := lineage.owner_of(name)) is not None and owner.request.turn > turn}


class CellNames:
    """The names of the workflow cells in one notebook."""

    def __init__(self, variables: dict[str, Any]) -> None:
        self._variables = variables
        self._cells = weakref.WeakKeyDictionary[Run, BuiltCell]()
        self._running: list[_Source] = []
        self._unassigned: dict[str, _Source] = {}
        """The latest cell that has each name. Like a variable, it keeps the results."""
        self._cached: dict[Execution, _Source] = {}
        """The runs with cached results that variables come from. The cache needs them to tell what is outdated."""
        self.pending = PendingNames(variables)
        self.places = Places()
        self.doubted: dict[tuple[str, bool], DoubtedLines] = {}
        self.lineage = Lineage(partial(log_of, variables))

    def add(self, cell: BuiltCell, run: Run | None) -> None:
        """Note that a cell has started."""
        self.lineage.follow(cell.execution, run, cell.outcome)
        self._add(cell, run)
        if cell.resumption is not None:
            cell.resumption.doubts_of_values = self._doubts_of_values
            if cell.far_cluster is not None:
                cell.resumption.large_remote = partial(large_remote_results, cell.far_cluster)

    def add_values(self, cell: BuiltCell, run: Run | None) -> None:
        """Note that lines have run in the notebook, given the run of the other lines of their cell."""
        self.lineage.follow(cell.execution, run, cell.outcome)
        self._add(cell, None)

    def _add(self, cell: BuiltCell, run: Run | None) -> None:
        own = cell.own_variables
        ids = {name: self.pending.address(name) if own is None else id(own.get(name)) for name in cell.outcome.names}
        overrules = cell.newer.copy() if run is not None and run._repeats_on_request else set()
        self._running.append(_Source(cell, run, ids, cell.clearings(), overrules))
        if run is not None:
            self._cells[run] = cell
            run.record.add_notices(as_notices(NoticeKind.CODE, cell.doubts))
            run.record.add_notices(as_notices(NoticeKind.OUTDATED, cell.outdated))
            run.assigned_parts = cell.outcome.parts() if cell.assigns else {}
            hidden = () if cell.assigns and cell.own_variables is None else tuple(cell.outcome.names)
            run._arrived.with_own_functions = partial(with_original_functions, self._variables, hidden)

    def add_rerun(self, first: Run, rerun: Run, *, is_whole_cell: bool = False) -> None:
        """Note that a run has started again, alone or with the other lines. Has no effect unless it has a cell."""
        if first in self._cells:
            self._cells[first].resumption = None
            if not is_whole_cell:  # Otherwise, the cell has made sure that no variable is newer.
                if text := first._rerun_warning():
                    terminal.warn(text)
                self._note_newer_since(self._cells[first])
            self.lineage.follow_rerun(first, rerun, self._cells[first].outcome)
            self._add(self._cells[first], rerun)

    def _note_newer_since(self, cell: BuiltCell) -> None:
        """Note the variables of a cell that others have replaced since its latest run, or are about to replace."""
        self.lineage.read_log()
        awaited = {name for each in self._running if each.cell is not cell for name in each.awaited()}
        for name, (address, origin) in cell.left.items():
            # A new object can have the address of the old one, and a cell can assign the same object again.
            owner = self.lineage.owner_of(name)
            is_assigned = owner is not None and owner is not origin and owner.kind_of(name) != "change"
            if is_assigned or name in awaited or self.pending.address(name) != address:
                cell.newer.add(name)

    def switch(self, run: Run, rerun: Run) -> None:
        """Note that a cell goes on with another run, before it has taken any names from the first."""
        self._cells[rerun] = self._cells[run]
        rerun._arrived.with_own_functions = run._arrived.with_own_functions
        self.lineage.follow_rerun(run, rerun, self._cells[run].outcome)
        self._running = [each._replace(run=rerun) if each.run is run else each for each in self._running]

    def outcome_of(self, run: Run) -> Outcome | None:
        """Return where the values of the cell of a run are. None if it is not the run of a cell."""
        return self._cells[run].outcome if run in self._cells else None

    def is_resumed(self, run: Run) -> bool:
        """Return whether the magic of a run that has failed goes on with the lines that are left."""
        resumption = self.resumption_of(run)
        return resumption is not None and resumption.decide(run) is not None

    def resumption_of(self, run: Run) -> Resumption | None:
        """Return what a run leaves to its cell. None if no cell is waiting for it."""
        return self._cells[run].resumption if run in self._cells else None

    def update(self) -> None:
        """Take the names of the runs that have ended. Called between cells, so that no variable changes during one."""
        ended = [each for each in self._running if each.run is None or each.run.done]
        self.lineage.settle()
        self._note_newer()
        if ended:
            self.pending.bring_back()
        for source in ended:
            position = next(number for number, each in enumerate(self._running) if each is source)
            del self._running[position]
            if source.run is None or not is_refused(source.run):
                said: list[str] = []
                with noting_doubts(said):
                    self._tell_other_runs(source, position, self._take(source))
                if source.run is not None:
                    source.run.record.add_notices(as_notices(NoticeKind.CODE, source.cell.doubts))
                    source.run.record.add_notices(as_notices(NoticeKind.ASSIGNMENT, said))
        for name, source in list(self._unassigned.items()):
            if source.clearings != source.cell.clearings():
                del self._unassigned[name]
        self.pending.forget_assigned()
        self._set_aside()
        self._cached = {each: source for each, source in self._cached.items() if self._is_in_use(each, source)}

    def _note_newer(self) -> None:
        """Note the variables that cells have assigned or deleted while runs were to assign them."""
        replaced = self.pending.take_replaced()
        for source in self._running:
            for name, address in source.variables.items() if source.assigns else ():
                if name in replaced or self.pending.address(name) != address:
                    source.give_up(name)

    def _tell_other_runs(self, source: _Source, position: int, names: set[str]) -> None:
        """Let a run's names overrule the runs that began before it. For later runs, they are the old values."""
        for number, other in enumerate(self._running):
            for name in other.variables.keys() & names if other.assigns else ():
                if number < position and other.cell is not source.cell:
                    other.give_up(name)
                other.variables[name] = self.pending.address(name)

    def _set_aside(self) -> None:
        """Remove the variables that runs in progress are about to replace."""
        awaited = {name for each in self._running for name in each.awaited()}
        if any(name in self._variables for name in awaited):
            # Functions on threads read the variables of the notebook. These stay, but cells still wait for them.
            uses = [use for each in self._running for use in each.cell.outcome.uses.statements]
            named = {name for use in uses for name in use.names}
            awaited -= self._variables.keys() & used_by_functions(named, self._variables)
        self.pending.set_aside(awaited)

    def _is_in_use(self, execution: Execution, source: _Source) -> bool:
        """Whether a variable still has its value from a run, changed in place or not."""
        if source.clearings != source.cell.clearings() or execution is not execution.cell.latest:
            return False
        owners = {name: self.lineage.owner_of(name) for name in execution.steps if name in self._variables}
        return any(owner is execution or (owner and owner.kind_of(name) == "change") for name, owner in owners.items())

    def _take(self, source: _Source) -> set[str]:
        """Take the names of a run that has ended. Return the variables of the notebook that it has replaced."""
        outcome = source.cell.outcome
        if source.run is not None and self.is_resumed(source.run):
            return set()  # Its magic calls `assign_finished`.
        if source.run is not None and source.cell.resumption is None and (verdict := source.run._judged()):
            terminal.highlight(str(verdict))  # No cell waits that could raise it.
        if source.run is not None and source.run.status is RunStatus.DONE:
            try:
                outcome.finish(source.run._stored)
            except MpregError as error:
                terminal.warn(f"The random generators of the notebook do not continue from this cell: {error}")
        observed = None
        if source.run is not None:
            for notice in source.run._take_notices():
                terminal.highlight(notice.text)
            if source.cell.assigns or outcome.generators is not None:
                observed = observed_in(source.run, outcome, source.cell.own_variables or self._variables)
        if observed is not None and source.run is not None:
            _follow_seeds(observed, outcome, min(_failed_lines(source.run), default=None))
        for name in outcome.names:
            self._unassigned.pop(name, None)
        if source.cell.own_variables is not None:
            CellNames(source.cell.own_variables)._assign(source, observed)
            return set()
        if source.cell.assigns:
            replaced = self._assign(source, observed)
            self._note_origins(source, replaced)
            return replaced
        self._unassigned |= dict.fromkeys([*outcome.values, *outcome.results], source)
        record = source.cell.execution.cell.record if source.run is None else source.run.record
        is_withdrawn = source.run is not None and bool(source.run._withdrawn)
        if (record is not None and record.status is not RunStatus.DONE) or is_withdrawn:
            return set()  # Its error matters more, and the new values may not exist.
        if hidden := [name for name in outcome.names if self._has_other_value(name, source)]:
            remedy = self._remedy(hidden[0], source)
            # The variable of a loop is rarely used below it, and the results of this cell are right in any case.
            has_only_items = all(source.cell.execution.kind_of(name) == "item" for name in hidden)
            say = terminal.say if has_only_items else terminal.warn
            say(f"The notebook keeps its old {listed(map(repr, hidden), 8)}. For the new value, {remedy}")
        return set()

    def _note_origins(self, source: _Source, replaced: Collection[str]) -> None:
        """Note where the variables of a cell come from, after its run has assigned them."""
        cell, run, execution = source.cell, source.run, self._execution_of(source)
        has_failed = run is not None and run.status is not RunStatus.DONE
        self.lineage.read_log()
        for name in execution.versions.keys() - cell.newer:
            if (name in self._variables or name in self.pending.remote) and (not has_failed or name in replaced):
                self.lineage.note_assigned({name: execution})
        cell.left = {name: (self.pending.address(name), self.lineage.owner_of(name)) for name in cell.outcome.names}
        if run is not None and run.record.table.cache:
            self._cached[execution] = source

    def _finished_values(self, run: Run, rest: Rest, variables: dict[str, Any]) -> FinalValues:
        """Return the values of the lines that need not run again."""
        cell = self._cells[run]
        is_doubted = bool(run._withdrawn) or (cell.resumption is not None and cell.resumption.damage is not None)
        # A line that has changed a copy runs again, and its change must then reach all that shares the object.
        observed = observed_in(run, cell.outcome, variables) if cell.assigns or is_doubted else None
        so_far = cell.outcome.with_versions(rest.versions) if is_doubted else cell.outcome
        source = _Source(replace(cell, outcome=so_far), run, {}, None, set())
        return so_far.variables(partial(_kept_result, run, cell.outcome, rest), self._linker(source, observed, rest))

    def assign_finished(self, run: Run, rest: Rest, variables: dict[str, Any]) -> None:
        """Assign the variables of the lines that have succeeded, so that the rest of their cell can follow."""
        cell = self._cells[run]
        outcome = cell.outcome
        for notice in run._take_notices():
            terminal.highlight(notice.text)
        if outcome.generators is not None and outcome.uses.group_of(outcome.generators.step) not in rest.groups:
            outcome.finish(run._stored)
        if cell.assigns and (observed := observed_in(run, outcome, variables)) is not None:
            _follow_seeds(observed, outcome, min(rest.lines))
        final = self._finished_values(run, rest, variables).values
        attach_functions(final, outcome.uses, variables)
        for name, step in rest.versions.items():
            if not name.isidentifier():
                continue
            value = final[name] if name in final else run._stored(step)
            if type(value) is not Missing:
                variables[name] = value
            elif not value.kind:  # The line has deleted it.
                variables.pop(name, None)
        for name in outcome.names:
            self._unassigned.pop(name, None)

    def _execution_of(self, source: _Source) -> Execution:
        return (source.run is not None and self.lineage.execution_of(source.run)) or source.cell.execution

    def _has_other_value(self, name: str, source: _Source) -> bool:
        if name not in self._variables or name == "_" or self._variables[name] is source.run:
            return False
        value = self._variables[name]
        if name in source.cell.outcome.values:
            return value is not source.cell.outcome.values[name]
        return not (callable(value) and source.is_named_like_function(name))

    def _final_values(
        self, source: _Source, observed: Observed | None, names: Collection[str], causes: list[str]
    ) -> FinalValues:
        """Like `Outcome.variables`, but fetch only some results. `causes` receives why some are missing."""
        run, outcome = source.run, source.cell.outcome
        assert run is not None
        # The new results of a rerun must share objects with the variables, and not with further copies of them.
        kept = {
            outcome.results[name][0].step: self._variables[name]
            for name in (source.reused() - source.cell.newer) & self._variables.keys()
            if len(outcome.results[name]) == 1 and not outcome.results[name][0].path
        }

        def result_of(step: str) -> Any:
            try:
                return kept[StepName(step)] if step in kept else run._stored(step)
            except Exception as error:
                causes.append(f"{type(error).__name__}: {error}")
                raise

        skipped = source.reused() & (self.pending.remote.keys() | source.cell.newer)
        results = {name: places for name, places in outcome.results.items() if name in names and name not in skipped}
        wanted = replace(outcome, results=results, deleted=outcome.deleted - (outcome.results.keys() - results.keys()))
        final = wanted.variables(result_of, self._linker(source, observed))
        outcome.left_on_nodes = wanted.left_on_nodes
        final.apart.extend(attach_functions(final.values, outcome.uses, self._variables))
        return final

    def _prepare(self, source: _Source, observed: Observed | None) -> _Prepared:
        """Fetch and link the values that a run assigns."""
        run, cell = source.run, source.cell
        assert run is not None
        far = None if cell.far_cluster is None or exit_of(run) is not None else cell.far_cluster()
        groups = [] if far is None else names_left_remote(far, run, cell.outcome, observed)
        remote = {name: group for group in groups for name in group}
        causes: list[str] = []
        final = self._final_values(source, observed, cell.outcome.results.keys() - remote, causes)
        return _Prepared(final, remote, causes)

    def _doubts_of_values(self, run: Run, rest: Rest | None) -> list[Doubt]:
        """Prepare the variables of a cell that waits, and return the doubts about those that are only copies."""
        source = next((each for each in self._running if each.run is run), None)
        if source is not None and rest is not None:
            variables = source.cell.own_variables or self._variables
            apart = self._finished_values(run, rest, variables).apart
            doubts = [each.doubt(source.cell.outcome.uses) for each in apart if each.line not in rest.lines]
            return [each for each in doubts if each.groups]
        if source is None or not source.cell.assigns or run.status is not RunStatus.DONE:
            return []
        cell = source.cell
        names = self if cell.own_variables is None else CellNames(cell.own_variables)
        prepared = names._prepare(source, observed_in(run, cell.outcome, names._variables))
        doubts = [doubt for each in prepared.final.apart if (doubt := each.doubt(cell.outcome.uses)).groups]
        cell.prepared = None if doubts else prepared
        return doubts

    def _linker(self, source: _Source, observed: Observed | None, rest: Rest | None = None) -> Linker:
        run, outcome = source.run, source.cell.outcome

        def link(values: dict[str, Any], deleted: list[str]) -> list[Apart]:
            if run is None or observed is None:
                return []
            # A result that shares objects with that of an earlier run must get the notebook's own copy of it.
            earlier = earlier_results(run, self._cells)
            outcome.uses.variables |= {here: there for here, (_, there) in earlier.items()}
            for name in (source.reused() - source.cell.newer) & self.pending.remote.keys():
                value = self.pending.remote[name]
                earlier[value.step] = value.run, value.step

            def result_of(step: str) -> Any:
                if rest is not None and outcome.uses.group_of(step) in rest.groups:
                    raise KeyError(step)
                return kept_result(*earlier.get(step, (run, step)))

            return Links(observed, values, final_steps(outcome), cache(result_of)).repair(deleted)

        return link

    def _assign(self, source: _Source, observed: Observed | None) -> set[str]:
        """Assign the variables of a run, and return those that it has replaced."""
        run, cell = source.run, source.cell
        if run is None:
            return set()  # Its statements have run with the variables of the notebook.
        outcome, withheld, reused, newer = cell.outcome, cell.withheld, source.reused(), source.newer
        prepared, cell.prepared = cell.prepared or self._prepare(source, observed), None
        doubts = [each.doubt(outcome.uses) for each in prepared.final.apart if each.misses_change]
        if doubts and not run._withdrawn and (damage := find_damage(outcome, self._variables, run, known=doubts)):
            terminal.highlight(str(refuse(run, outcome.uses, damage, NO_CELL_WAITS)))
            prepared = self._prepare(source, observed)
        (values, deleted, messages, apart), remote, causes = prepared
        messages += [] if run._withdrawn else [each.text for each in apart]
        # Python stops at the first error. If later lines counted, running the cell again would repeat their changes.
        failed = _failed_lines(run)
        if early := self._withhold(source.cell, min(failed, default=None)):
            names = listed(map(repr, early), 8)
            messages.append(f"line {min(failed)} has failed, but lines below it have already assigned {names}")
        at_exit = {} if (end := exit_of(run)) is None else variables_at(end, outcome, run._stored, self._variables)
        values |= at_exit
        missing = []
        replaced: set[str] = set()
        for name in outcome.names:
            if name in reused or (name in outcome.values and name not in withheld):
                continue
            if failed and outcome.names[name] >= min(failed) and name not in at_exit:
                missing.append(name)
            elif name in newer or id(self._variables.get(name)) != source.variables[name]:
                messages.append(f"{name!r} is not assigned from the run, because it got another value meanwhile")
            elif name in values or name in deleted or name in remote or name in outcome.left_on_nodes:
                replaced.add(name)
                withheld.discard(name)
                self.pending.remote.pop(name, None)
                if name in values:
                    self._variables[name] = values[name]
                else:
                    self._variables.pop(name, None)
            elif causes:
                missing.append(name)
        cell.taken |= replaced
        cell.newer -= replaced
        for name in replaced & remote.keys():
            fetch = partial(self._fetch, source, remote[name])
            self.pending.remote[name] = RemoteValue(run, outcome.results[name][-1].step, len(remote[name]) > 1, fetch)
        for name in {name for use in outcome.uses.statements for name in use.with_callbacks} & replaced & values.keys():
            if self._variables.get(name) is values[name]:
                self._variables[name] = with_notebook_functions(values[name], self._variables)
        if missing:
            self._restore(outcome, missing, source.variables)
            if run.status is RunStatus.DONE and not failed:
                for name in missing:  # Their lines have succeeded, so the old values would be stale.
                    self._variables.pop(name, None)
                messages.append(f"Not assigned: {listed(missing, 8)}. {line(causes[0], 300)}")
            elif not source.cell.reported.issuperset(missing):
                cause = "The cell stops at the failed line" if failed else "The run has not finished their lines"
                messages.append(f"Not assigned: {listed(missing, 8)}. {cause}")
        source.cell.reported = set(missing)
        outcome.started = {}
        for message in messages:
            (terminal.warn if run.status is RunStatus.DONE else terminal.say)(message)
        return replaced

    def _fetch(self, source: _Source, group: Collection[str]) -> None:
        """Assign some variables whose values have stayed on their nodes."""
        run, remote = source.run, self.pending.remote
        assert run is not None
        causes: list[str] = []
        observed = observed_in(run, source.cell.outcome, self._variables)
        values, _, messages, apart = self._final_values(source, observed, group, causes)
        if stale := [each.text for each in apart if each.misses_change]:
            raise MagicError(stale[0])
        messages += [each.text for each in apart]
        names = [name for name in group if name in remote and remote[name].run is run]
        if lost := [name for name in names if name not in values]:
            raise MagicError(
                f"{lost[0]!r} has stayed on its node, and cannot be fetched. Run its cell again. "
                f"{line(next(iter(causes + messages), ''), 300)}"
            )
        self.pending.bring_back()
        for name in names:
            del remote[name]
            self._variables[name] = values[name]
            if name in source.cell.left:
                source.cell.left[name] = id(values[name]), source.cell.left[name][1]
        self._tell_other_runs(source, 0, set(names))
        self._set_aside()
        for message in messages:
            terminal.warn(message)

    def _restore(self, outcome: Outcome, names: Collection[str], addresses: Mapping[str, int]) -> None:
        """Give back their old values to variables that have only got a first version, such as `parts = []`."""
        started = outcome.started
        for name in started.keys() & {*names}:
            if id(self._variables.get(name)) == addresses[name]:
                self._variables[name] = started[name]
                if type(started[name]) is Missing:
                    del self._variables[name]

    def _withhold(self, cell: BuiltCell, failed_line: int | None) -> list[str]:
        """Undo what lines below a failed one have assigned before the run. Return the names that must stay."""
        outcome = cell.outcome
        replaced, outcome.replaced = outcome.replaced, {}
        early = []
        for name, value in outcome.values.items():
            if failed_line is None or outcome.names[name] < failed_line or self._variables.get(name) is not value:
                continue
            if name not in replaced:
                early.append(name)
            elif replaced[name] is not value:
                cell.withheld.add(name)
                self._variables[name] = replaced[name]
                if type(replaced[name]) is Missing:
                    del self._variables[name]
        return early

    # --- in later cells ---

    @property
    def may_have_pending(self) -> bool:
        """Whether `pending_names` may return any. Every cell asks this."""
        return bool(self._running or self.pending.remote)

    def pending_names(self) -> set[str]:
        """Return the variables whose values are not in the notebook yet."""
        return set(self.pending.remote).union(*[each.awaited() for each in self._running])

    def provide(self, names: Collection[str]) -> None:
        """Wait for those of some variables that are pending, and fetch their values.

        Raises:
            MagicError: If a value is gone from its node.
            KeyboardInterrupt: If the wait was interrupted. The run continues.
        """
        self._wait_for(names)
        for name in sorted(names):
            if name in self.pending.remote and name not in self._variables:
                self.pending.remote[name].fetch()

    def _wait_for(self, names: Collection[str]) -> None:
        # The latest run comes first. If it succeeds, the earlier ones no longer assign these names.
        for source in self._running[::-1]:
            if source.run is not None and (awaited := source.awaited().intersection(names)):
                _Watched(source.run).wait(awaited)
                self.update()

    def _remote_values(self, names: Collection[str], remote: RemoteNames) -> dict[str, Any]:
        """Provide the pending names of a workflow cell. Return stand-ins for those that need not be fetched."""
        late = used_by_functions(names, self._variables)
        self.provide(self.pending_names() if ANY in late else late)
        self._wait_for(names)
        found = {}
        for name in sorted(self.pending.remote.keys() & names - self._variables.keys()):
            value = self.pending.remote.get(name)
            if value is not None and not value.is_shared:
                found[name] = remote.stand_in(name, value.run, value.step, partial(self._provided, name))
            if found.get(name) is None:
                found[name] = self._provided(name)
        return found

    def _provided(self, name: str) -> Any:
        self.provide([name])
        return self._variables[name]

    def _check_cached(self, names: Iterable[str]) -> None:
        """Let the cache tell the lineage whether the results are outdated that some variables come from."""
        lineage = self.lineage
        lineage.read_log()
        owners = {owner for name in names if (owner := lineage.owner_of(name)) is not None}
        above = {cell for owner in owners for cell in upstream(owner)}

        def has_other_inputs(execution: Execution) -> bool:
            return any(lineage.owner_of(name) is not origin for name, origin in execution.inputs)

        # A lookup hashes all arguments, so the cells further up need a reason.
        doubted = [each for each in self._cached if each in owners or (each.cell in above and has_other_inputs(each))]
        ask_cache(lineage, list(filter(lineage.can_ask_cache, doubted)), self._variables)

    def values_for(self, mentioned: Mentioned, used: UsedResults, remote: RemoteNames) -> dict[str, Any]:
        """Return the values that a cell needs from earlier ones. A variable of the notebook takes precedence.

        Args:
            used: Receives the results.
            remote: Has stand-ins for those that need not be fetched.

        Raises:
            MagicError: If an earlier cell has such a name, but no result for it.
        """
        found = self._remote_values(mentioned.read, remote) if self.may_have_pending else {}
        if self._cached:
            self._check_cached(mentioned.read & (self._variables.keys() | found))
        assigned = mentioned.assigned
        for name in sorted(mentioned.read):
            source = self._source_of(name)
            if source is None:
                continue
            if name in mentioned.uncertain and name in source.cell.uncertain:
                continue
            if name in mentioned.called and source.is_named_like_function(name):
                continue
            if name not in self._variables:
                found |= self._value(name, source, used, remote)
                continue
            is_older = id(self._variables[name]) == source.variables[name]
            if is_older and name not in assigned and self._has_other_value(name, source):
                said = f"{name!r} is the old variable of the notebook. For the value of the earlier cell"
                terminal.warn(f"{said}, {self._remedy(name, source)}")
        return found

    def origins(self, names: Iterable[str], earlier: Collection[str]) -> dict[str, Execution]:
        """Return the executions from which some names have their values.

        Args:
            earlier: The names that `values_for` has found. The others are variables of the notebook.
        """
        self.lineage.read_log()
        found = {}
        for name in sorted(names):
            if name in earlier and (source := self._source_of(name)) is not None:
                found[name] = self._execution_of(source)
            elif (owner := self.lineage.owner_of(name)) is not None:
                found[name] = owner
        return {name: execution for name, execution in found.items() if not execution.is_replaced(name)}

    def _source_of(self, name: str) -> _Source | None:
        running = [each for each in self._running if name in each.cell.outcome.names and not each.assigns]
        return running[-1] if running else self._unassigned.get(name)

    def _value(self, name: str, source: _Source, used: UsedResults, remote: RemoteNames) -> dict[str, Any]:
        outcome = source.cell.outcome
        if name in outcome.values:
            return {name: outcome.values[name]}
        run = source.run
        if run is None or name not in outcome.results:
            return {}
        step = outcome.results[name][-1].step
        place, *others = outcome.results[name]
        try:
            stand_in = None if others or place.path else remote.stand_in(name, run, step, lambda: run[step])
            if stand_in is None:
                run[place.step]
        except Exception as error:  # noqa: BLE001  # It can be the exception of the step.
            cause = line(f"{type(error).__name__}: {error}", 300)
            raise MagicError(f"{name!r} is a step of an earlier cell, but has no result. {cause}") from None
        used.add(run, step)
        if stand_in is not None:
            return {name: stand_in}
        alone = Outcome(names=outcome.names, results={name: outcome.results[name]})
        return alone.variables(run._stored)[0]

    def explain(self, error: BaseException | None) -> None:
        """Say how to get a step, if an error is the NameError for it."""
        found = _UNDEFINED.match(str(error)) if type(error) is NameError else None
        if found and found[1] in self.pending_names():
            terminal.say(f"The value of {found[1]!r} is not in the notebook yet. To get it, name it in the cell")
            return
        if not found or (source := self._source_of(found[1])) is None:
            return
        name = found[1]
        remedy = self._remedy(name, source)
        if _is_imported(source.cell.outcome.values.get(name)):
            remedy = "move its import to an ordinary cell, or remove --no-assign from %%mpreg_workflow"
        terminal.say(f"{name!r} belongs to a workflow cell, and is not a variable. To use it, {remedy}")

    def _remedy(self, name: str, source: _Source) -> str:
        remedy = "remove --no-assign from %%mpreg_workflow"
        if source.run is None:
            return remedy
        if variable := variable_of(source.run, self._variables):
            return f"write {item_of(variable, name)}, or {remedy}"
        return f"{remedy}, or add -o run and write {item_of('run', name)}"


def _kept_result(run: Run, outcome: Outcome, rest: Rest, step: str) -> Any:
    if outcome.uses.group_of(step) in rest.groups:
        raise KeyError(step)
    return run._stored(step)


def _follow_seeds(observed: Observed, outcome: Outcome, failed_line: int | None) -> None:
    """Let the notebook follow the seeds that steps have set."""
    if outcome.generators is not None:
        for findings in observed.findings.get(outcome.generators.step, ()):
            note_seeds([name for name, kind in findings.others if kind == "seed"])
    for name, seed in left_seeds(observed, failed_line).items():
        if seed.state is not None:
            restore_state(name, seed.state)
            note_seeds([name])


def _failed_lines(run: Run) -> list[int]:
    failed = [step.name for step in run.record.failed if step.fallback is None]
    withdrawn = [name for name in run._withdrawn if name in run.record.steps]
    return [line_of(name, run.cell[1]) for name in (*failed, *withdrawn)]
