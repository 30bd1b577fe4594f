"""Runs what remains of a cell after a run that could not make all its values. See `cells/workflows/resuming.py`.

The remaining lines are cells of their own with `--assign`. If the whole cell lacks that flag, they assign a copy of
the notebook's variables, which the run and later workflow cells then receive.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable
from contextlib import ExitStack
from typing import Any

from mpreg_lab.cells.workflows.resuming import Rest
from mpreg_lab.notebook.display.run_display import displays_of, show_end
from mpreg_lab.notebook.lineage.cell_names import cell_names
from mpreg_lab.notebook.output import outlets
from mpreg_lab.workflow.steps.blocks import with_globals

from .options import WorkflowOptions
from .reading import WorkflowCell
from .submitting import Submission


class ResumedCell:
    """A cell whose first run has ended.

    Args:
        run_part: Takes some lines through all phases, and returns their value.
    """

    def __init__(self, submission: Submission, rest: Rest, run_part: Callable[[WorkflowCell], object]) -> None:
        self._built = submission.built
        self._noted = submission.noted
        self._cell = submission.built.read.cell
        self._first_run = self._cell.parts.run or submission.run
        self._rest = rest
        self._run_part = run_part
        self._variables = self._cell.variables if self._cell.options.assign else self._own_variables()
        self._replacements, self._evaluated = self._built.early.for_lines(rest.lines - rest.stale_lines)

    def run(self, *, shows_runs: bool) -> object:
        """Run the remaining lines, and return the value of the cell."""
        cell, parts = self._cell, self._cell.parts
        with ExitStack() as cleanup:
            cleanup.callback(self._release_variables)
            cleanup.callback(parts.held.write_above)
            self._begin()
            try:
                last = self._run_lines()
            except BaseException:
                self._show_failure()
                raise
            if not cell.options.assign:
                self._pass_on()
        parts.finish(self._first_run)
        if not shows_runs:
            return last
        if last is not None:
            outlets.show(last)
        return parts.run

    def _own_variables(self) -> dict[str, Any]:
        """Return a copy of the notebook's variables. The functions that the cell has defined use it already."""
        read, variables = self._built.read, self._built.scope
        for name, value in (read.earlier | self._cell.variables).items():
            variables.setdefault(name, value)
        flow = read.flow
        for name in {name for each in flow.steps for name in each.detached} - flow.made_here.keys():
            variables[name] = with_globals(variables[name], variables)
        return variables

    def _begin(self) -> None:
        rest, parts, variables = self._rest, self._cell.parts, self._variables
        cell_names(variables).assign_finished(self._first_run, rest, variables)
        parts.repeat(rest.lines)
        parts.add_values({name: variables[name] for name in rest.versions if name in variables})
        variables.update(self._evaluated)

    def _run_lines(self) -> object:
        """Return the value of the last line of the cell, unless a run has shown it."""
        rest, options = self._rest, self._cell.options
        last = None
        if rest.in_notebook.strip():
            plain = WorkflowOptions(options.notebook, cluster=options.cluster, assign=True)
            last = self._run_part(self._part(plain, rest.in_notebook, rest.reason))
            self._add_values()
        if rest.on_nodes.strip():
            assigning = dataclasses.replace(options, assign=True, no_assign=False)
            last = self._run_part(self._part(assigning, rest.on_nodes + ("" if rest.has_last else "\npass")))
        if not rest.has_last:
            return self._noted.outcome.value(self._first_run.__getitem__)
        return last if self._cell.parts.run is self._first_run else None

    def _add_values(self) -> None:
        """Let `run[name]` return what the notebook has assigned, or has changed after its step had returned it."""
        lines = self._noted.outcome.names
        names = [name for name in lines if name in self._rest.versions or lines[name] in self._rest.lines]
        self._cell.parts.add_values({name: self._variables[name] for name in names if name in self._variables})

    def _part(self, options: WorkflowOptions, text: str, stays: str = "") -> WorkflowCell:
        part = self._cell.part(options, text[1:], stays)
        part.variables = self._variables
        part.continues = self._noted
        part.replacements = part.replacements.joined(self._replacements)
        part.whole_lines |= self._rest.whole_lines
        return part

    def _show_failure(self) -> None:
        parts = self._cell.parts
        parts.show()
        if parts.run is self._first_run and not self._cell.options.notebook.silent:
            show_end(parts.run, next(iter(displays_of(parts.run)), None))

    def _pass_on(self) -> None:
        """Give the variables to later workflow cells, and to the run."""
        outcome, variables = self._noted.outcome, self._variables
        values = {name: variables[name] for name in outcome.names if name in variables}
        final = dataclasses.replace(outcome, values=values, results={}, generators=None)
        self._cell.parts.add_values(values)
        names = cell_names(self._cell.variables)
        names.add_values(dataclasses.replace(self._noted, outcome=final, resumption=None), self._cell.parts.run)
        names.update()

    def _release_variables(self) -> None:
        """Functions of the cell keep its variables alive. With all those of the notebook, they would keep old runs."""
        unused = set(self._evaluated)
        flow = self._built.read.flow
        if not self._cell.options.assign:
            unused |= self._variables.keys() - {"__name__", "__builtins__", *flow.needed}
        for name in unused:
            self._variables.pop(name, None)
