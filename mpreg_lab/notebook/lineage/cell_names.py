"""What becomes of the names of a workflow cell: variables with `--assign`, and otherwise inputs of later such cells."""

from __future__ import annotations

import builtins
import re
import sys
import weakref
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field
from functools import cache, partial
from types import ModuleType
from typing import Any, NamedTuple

from mpreg_lab import terminal
from mpreg_lab.cells.workflows.exits import variables_at
from mpreg_lab.cells.workflows.left_seeds import left_seeds
from mpreg_lab.cells.workflows.links import Links, with_notebook_functions
from mpreg_lab.cells.workflows.made_functions import attach_functions, with_original_functions
from mpreg_lab.cells.workflows.observed import Observed
from mpreg_lab.cells.workflows.outcome import Linker, Outcome
from mpreg_lab.cells.workflows.resuming import Rest
from mpreg_lab.client.history import Runs
from mpreg_lab.client.runs.run import Run
from mpreg_lab.earlier_cells import note_seeds
from mpreg_lab.errors import MagicError, MpregError
from mpreg_lab.notebook.earlier_runs import Mentioned, UsedResults, is_refused, item_of, variable_of
from mpreg_lab.notebook.output.cell_stages import kept_result
from mpreg_lab.notebook.output.resumption import Resumption, refuse
from mpreg_lab.notebook.output.step_output import exit_of, line_of
from mpreg_lab.stages.draws import Places
from mpreg_lab.stages.review import final_steps, find_damage, observed_in
from mpreg_lab.support.remarks import noting_doubts
from mpreg_lab.view.formats.style import line, listed
from mpreg_lab.workflow.record import RunStatus
from mpreg_lab.workflow.steps.blocks import Missing
from mpreg_lab.workflow.steps.left_states import restore_state
from mpreg_lab.workflow.steps.notices import NoticeKind, as_notices

from .cell_log import log_of
from .executions import Execution
from .lineage import Lineage
from .remote_names import RemoteNames

_VARIABLE = "_mpreg_cell_names"
_UNDEFINED = re.compile(r"name '(\w+)' is not defined")


@dataclass
class BuiltCell:
    """A workflow cell, as its run and its reruns have it in common.

    Attributes:
        history: The runs of its cluster. None: it has no steps.
        out_of_order: Its steps that it uses above their lines. The next time, they still mean its own steps.
        execution: What the other cells know of its first run.
        doubts: The warnings that were shown while its magic ran. They become notices of its runs.
        outdated: The warnings about its outdated inputs, which become notices too.
        uncertain: What it reads after a loop or a branch has assigned it. Its next version needs no value either.
        withheld: Its constants below a failed line, which a rerun can still assign.
        resumption: What its first run leaves to its magic. None: that is not waiting.
        reported: The names that it has called unassigned. A rerun by a button would repeat that under another cell.
        own_variables: What it assigns instead of the notebook's, if it is a part of a cell without `--assign`.
    """

    outcome: Outcome
    assigns: bool
    history: weakref.ref[Runs] | None
    out_of_order: Collection[str]
    execution: Execution
    doubts: list[str]
    outdated: list[str]
    uncertain: Collection[str] = ()
    withheld: set[str] = field(default_factory=set)
    resumption: Resumption | None = None
    own_variables: dict[str, Any] | None = None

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
    """

    cell: BuiltCell
    run: Run | None
    variables: dict[str, int]
    clearings: int | None

    def is_named_like_function(self, name: str) -> bool:
        """Whether a step is such as `clean = clean(raw)`. A later call of that name still means the function."""
        if self.run is None or name in self.cell.outcome.values:
            return False
        return hasattr(builtins, name) or name in self.run.record.table.functions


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


class CellNames:
    """The names of the workflow cells in one notebook."""

    def __init__(self, variables: dict[str, Any]) -> None:
        self._variables = variables
        self._cells = weakref.WeakKeyDictionary[Run, BuiltCell]()
        self._running: list[_Source] = []
        self._unassigned: dict[str, _Source] = {}
        """The latest cell that has each name. Like a variable, it keeps the results."""
        self.places = Places()
        self.lineage = Lineage(partial(log_of, variables))

    def add(self, cell: BuiltCell, run: Run | None) -> None:
        """Note that a cell has started."""
        self.lineage.follow(cell.execution, run, cell.outcome)
        self._add(cell, run)

    def add_values(self, cell: BuiltCell, run: Run | None) -> None:
        """Note that lines have run in the notebook, given the run of the other lines of their cell."""
        self.lineage.follow(cell.execution, run, cell.outcome)
        self._add(cell, None)

    def _add(self, cell: BuiltCell, run: Run | None) -> None:
        variables = self._variables if cell.own_variables is None else cell.own_variables
        ids = {name: id(variables.get(name)) for name in cell.outcome.names}
        self._running.append(_Source(cell, run, ids, cell.clearings()))
        if run is not None:
            self._cells[run] = cell
            run.record.add_notices(as_notices(NoticeKind.CODE, cell.doubts))
            run.record.add_notices(as_notices(NoticeKind.OUTDATED, cell.outdated))
            run.assigned_parts = cell.outcome.parts() if cell.assigns else {}
            hidden = () if cell.assigns and cell.own_variables is None else tuple(cell.outcome.names)
            run._arrived.with_own_functions = partial(with_original_functions, self._variables, hidden)

    def add_rerun(self, first: Run, rerun: Run) -> None:
        """Note that a run has started again. Has no effect unless it is that of a cell."""
        if first in self._cells:
            self._cells[first].resumption = None
            if text := first._rerun_warning():
                terminal.warn(text)
            self.lineage.follow_rerun(first, rerun, self._cells[first].outcome)
            self._add(self._cells[first], rerun)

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
        for source in ended:
            self._running = [each for each in self._running if each is not source]
            if source.run is None or not is_refused(source.run):
                said: list[str] = []
                with noting_doubts(said):
                    self._take(source)
                if source.run is not None:
                    source.run.record.add_notices(as_notices(NoticeKind.CODE, source.cell.doubts))
                    source.run.record.add_notices(as_notices(NoticeKind.ASSIGNMENT, said))
        for name, source in list(self._unassigned.items()):
            if source.clearings != source.cell.clearings():
                del self._unassigned[name]

    def _take(self, source: _Source) -> None:
        outcome = source.cell.outcome
        if source.run is not None and self.is_resumed(source.run):
            return  # Its magic calls `assign_finished`.
        if source.run is not None and source.cell.resumption is None:  # No cell waits that could repeat lines.
            damage = find_damage(outcome, source.cell.own_variables or self._variables, source.run)
            if damage is not None:
                terminal.highlight(str(refuse(source.run, outcome.uses, damage)))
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
            return
        if source.cell.assigns:
            self._assign(source, observed)
            execution = self._execution_of(source)
            has_failed = source.run is not None and source.run.status is not RunStatus.DONE
            for name in execution.versions.keys() & self._variables.keys():
                if not has_failed or id(self._variables[name]) != source.variables.get(name):
                    self.lineage.note_assigned({name: execution})
            return
        self._unassigned |= dict.fromkeys([*outcome.values, *outcome.results], source)
        if hidden := [name for name in outcome.names if self._has_other_value(name, source)]:
            remedy = self._remedy(hidden[0], source)
            # The variable of a loop is rarely used below it, and the results of this cell are right in any case.
            has_only_items = all(source.cell.execution.kind_of(name) == "item" for name in hidden)
            say = terminal.say if has_only_items else terminal.warn
            say(f"The notebook keeps its old {listed(map(repr, hidden), 8)}. For the new value, {remedy}")

    def assign_finished(self, run: Run, rest: Rest, variables: dict[str, Any]) -> None:
        """Assign the variables of the lines that have succeeded, so that the rest of their cell can follow."""
        cell = self._cells[run]
        outcome = cell.outcome
        for notice in run._take_notices():
            terminal.highlight(notice.text)

        def result_of(step: str) -> Any:
            if outcome.uses.group_of(step) in rest.groups:
                raise KeyError(step)
            return run._stored(step)

        if outcome.generators is not None and outcome.uses.group_of(outcome.generators.step) not in rest.groups:
            outcome.finish(result_of)
        # A line that has changed a copy runs again, and its change must then reach all that shares the object.
        observed = observed_in(run, outcome, variables) if cell.assigns or run._withdrawn else None
        if observed is not None and cell.assigns:
            _follow_seeds(observed, outcome, min(rest.lines))
        so_far = outcome.with_versions(rest.versions) if run._withdrawn else outcome
        final = so_far.variables(result_of, _linker(run, so_far, observed))[0]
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

    def _assign(self, source: _Source, observed: Observed | None) -> None:
        run = source.run
        if run is None:
            return  # Its statements have run with the variables of the notebook.
        outcome, withheld = source.cell.outcome, source.cell.withheld
        causes: list[str] = []

        def result_of(step: str) -> Any:
            try:
                return run._stored(step)
            except Exception as error:
                causes.append(f"{type(error).__name__}: {error}")
                raise

        values, deleted, messages = outcome.variables(result_of, _linker(run, outcome, observed))
        messages += attach_functions(values, outcome.uses, self._variables)
        # Python stops at the first error. If later lines counted, running the cell again would repeat their changes.
        failed = _failed_lines(run)
        if early := self._withhold(source.cell, min(failed, default=None)):
            names = listed(map(repr, early), 8)
            messages.append(f"line {min(failed)} has failed, but lines below it have already assigned {names}")
        at_exit = {} if (end := exit_of(run)) is None else variables_at(end, outcome, run._stored, self._variables)
        values |= at_exit
        missing = []
        for name in outcome.names:
            if name in outcome.values and name not in withheld:
                continue
            if failed and outcome.names[name] >= min(failed) and name not in at_exit:
                missing.append(name)
            elif id(self._variables.get(name)) != source.variables[name]:
                messages.append(f"{name!r} is not assigned from the run, because it got another value meanwhile")
            elif name in values:
                self._variables[name] = values[name]
                withheld.discard(name)
            elif name in deleted or name in outcome.left_on_nodes:  # The old value would be stale.
                self._variables.pop(name, None)
            elif causes:
                missing.append(name)
        for name in {name for use in outcome.uses.statements for name in use.with_callbacks} & values.keys():
            if self._variables.get(name) is values[name]:
                self._variables[name] = with_notebook_functions(values[name], self._variables)
        if missing:
            self._restore(outcome, missing, source.variables)
            if run.status is RunStatus.DONE and not failed:
                messages.append(f"Not assigned: {listed(missing, 8)}. {line(causes[0], 300)}")
            elif not source.cell.reported.issuperset(missing):
                cause = "The cell stops at the failed line" if failed else "The run has not finished their lines"
                messages.append(f"Not assigned: {listed(missing, 8)}. {cause}")
        source.cell.reported = set(missing)
        outcome.started = {}
        for message in messages:
            (terminal.warn if run.status is RunStatus.DONE else terminal.say)(message)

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

    def values_for(self, mentioned: Mentioned, used: UsedResults, remote: RemoteNames) -> dict[str, Any]:
        """Return the values that a cell needs from earlier ones. A variable of the notebook takes precedence.

        Args:
            used: Receives the results.
            remote: Has stand-ins for those that need not be fetched.

        Raises:
            MagicError: If an earlier cell has such a name, but no result for it.
        """
        found: dict[str, Any] = {}
        assigned = mentioned.assigned
        for name in sorted(mentioned.read):
            source = self._source_of(name)
            if source is None or (name in assigned and name in source.cell.out_of_order):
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

    def hidden_results(self, mentioned: Mentioned) -> list[str]:
        """Return the names that mean steps further down, where plain Python would use the results of earlier cells."""
        sources = {name: self._source_of(name) for name in sorted(mentioned.further_down - self._variables.keys())}
        return [name for name, source in sources.items() if source and name not in source.cell.out_of_order]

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
        running = [each for each in self._running if name in each.cell.outcome.names]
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
            stand_in = None if others or place.path else remote.stand_in(name, run, step)
            if stand_in is None:
                run[place.step]
        except Exception as error:  # noqa: BLE001  # It can be the exception of the step.
            cause = line(f"{type(error).__name__}: {error}", 300)
            raise MagicError(f"{name!r} is a step of an earlier cell, but has no result. {cause}") from None
        used.add(run, step)
        if number := outcome.unseen.get(name):
            terminal.warn(
                f"{name!r} does not have the change in line {number} of its cell. To keep that change, add --assign "
                "to that cell"
            )
        if stand_in is not None:
            return {name: stand_in}
        alone = Outcome(names=outcome.names, results={name: outcome.results[name]})
        return alone.variables(run._stored)[0]

    def explain(self, error: BaseException | None) -> None:
        """Say how to get a step, if an error is the NameError for it."""
        found = _UNDEFINED.match(str(error)) if type(error) is NameError else None
        if not found or (source := self._source_of(found[1])) is None:
            return
        name = found[1]
        remedy = self._remedy(name, source)
        if _is_imported(source.cell.outcome.values.get(name)):
            remedy = "move its import to an ordinary cell, or add --assign to %%mpreg_workflow"
        terminal.say(f"{name!r} belongs to a workflow cell, and is not a variable. To use it, {remedy}")

    def _remedy(self, name: str, source: _Source) -> str:
        if source.cell.assigns:
            return "wait for the run with %mpreg wait"
        remedy = "add --assign to %%mpreg_workflow"
        if source.run is None:
            return remedy
        if variable := variable_of(source.run, self._variables):
            return f"write {item_of(variable, name)}, or {remedy}"
        return f"{remedy}, or add -o run and write {item_of('run', name)}"


def _linker(run: Run, outcome: Outcome, observed: Observed | None) -> Linker:
    def link(values: dict[str, Any], deleted: list[str]) -> list[str]:
        if observed is None:
            return []
        return Links(observed, values, final_steps(outcome), cache(partial(kept_result, run))).repair(deleted)

    return link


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
