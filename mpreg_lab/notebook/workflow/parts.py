"""Keeps what the parts of a cell have done, so that its last run shows all its lines."""

from __future__ import annotations

import ast
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any

from mpreg_lab import runtime
from mpreg_lab.cells.workflows.dividing import has_work
from mpreg_lab.cells.workflows.outcome import Outcome
from mpreg_lab.cells.workflows.rewriting import statements_of
from mpreg_lab.cells.workflows.syntax import Source
from mpreg_lab.client.runs.run import Run
from mpreg_lab.engine.output import failure
from mpreg_lab.notebook.display.run_display import redraw
from mpreg_lab.notebook.output.resumption import HeldOutput
from mpreg_lab.types import FunctionName, StepName
from mpreg_lab.view.summaries.statements import NOTEBOOK, Statement
from mpreg_lab.workflow.cell_lines import CellLines
from mpreg_lab.workflow.other_lines import OtherLines, Part
from mpreg_lab.workflow.record import RunRecord, StepState, StepStatus, StepTable, Usage


class CellParts:
    """The lines of a cell that run in the notebook, and its runs. A cell of nothing but steps leaves it unused.

    Attributes:
        run: The latest run of the cell.
        unassigned: The variables whose values have not come back from their nodes.
        held: The output of earlier runs that waits for the lines above it.
    """

    def __init__(self, text: str, variables: Mapping[str, Any]) -> None:
        self._text = text
        self._variables = variables
        self._began_at = 0.0
        self._statements: dict[int, Statement] = {}
        self._needs: dict[int, Sequence[int]] = {}
        self._states: dict[int, StepState] = {}
        self._earlier_runs: list[Part] = []
        self._values: dict[str, Any] = {}
        self._outcome = Outcome()
        self._lines: Mapping[StepName, int] = {}
        self._repeated = frozenset[int]()
        self.run: Run | None = None
        self.unassigned: set[str] = set()
        self.held = HeldOutput()

    def expect(self, nodes: Iterable[ast.stmt]) -> None:
        """Note that some statements will run in the notebook."""
        for node in filter(has_work, nodes):
            self._states.setdefault(node.lineno, StepState())

    @contextmanager
    def running(self, node: ast.stmt) -> Iterator[None]:
        """Time a statement that runs in the notebook in this context."""
        self.held.write_above(node.lineno)
        if not has_work(node):
            yield
            return
        self._began_at = self._began_at or runtime.time()
        now_s = runtime.time() - self._began_at
        processor_s = runtime.process_time()
        state = self._states[node.lineno] = StepState(
            status=StepStatus.RUNNING, node=NOTEBOOK, attempts=1, ready_s=now_s, sent_s=now_s, started_s=now_s
        )
        try:
            yield
            state.status = StepStatus.DONE
        except Exception as error:
            state.status = StepStatus.FAILED
            state.failure = failure(error)
            raise
        finally:
            if state.status is StepStatus.RUNNING:
                state.status = StepStatus.CANCELLED
            state.ended_s = state.known_s = runtime.time() - self._began_at
            state.usage = Usage(runtime.process_time() - processor_s)

    def add_values(self, values: Mapping[str, Any]) -> None:
        """Let `run[name]` return variables that are no steps of the latest run."""
        self._values.update(values)

    def add_run(self, run: Run, outcome: Outcome, lines: Mapping[StepName, int]) -> None:
        """Note that a run has started, given the line of each of its steps."""
        if self.run is not None:
            self._earlier_runs.append(self._own()._replace(record=self.run.record))
        self.run = run
        self._outcome = outcome
        self._lines = lines
        self._repeated = frozenset()
        if self._states or self._earlier_runs:
            self._values = {name: value for name, value in self._values.items() if name not in outcome.results}
            self._give_to(run)

    def repeat(self, lines: Iterable[int]) -> None:
        """Note that the statements in some lines run in a later part."""
        self._repeated = self._repeated.union(lines)

    def finish(self, first: Run) -> None:
        """Note that the cell has made up for the steps that have failed in one of its runs."""
        first._is_finished_by_cell = True
        if self.run is not None:
            self.run._returned_by_cell = tuple(dict.fromkeys((*first._returned, *self.run._returned_by_cell)))
        self.show()

    def show(self) -> None:
        """Update the latest run and its view, after its end."""
        if self.run is not None:
            self._give_to(self.run)
            self.run.cell = self._text, self.run.cell[1]
            redraw(self.run)

    def _own(self) -> Part:
        by_group: dict[int, list[int]] = {}
        for use in self._outcome.uses.statements:
            by_group.setdefault(use.group, []).append(use.line)
        lines: dict[str, Sequence[int]] = {name: (line,) for name, line in self._lines.items()}
        lines |= {name: by_group[group] for name, group in self._outcome.uses.groups.items() if group in by_group}
        return Part(None, lines, self._repeated)

    def _give_to(self, run: Run) -> None:
        if not self._statements:
            self._read_statements()
        run.constants = {**run.constants, **self._values}
        run.record.other_lines = OtherLines(self._own(), (self._in_notebook(), *self._earlier_runs), self._needs)

    def _read_statements(self) -> None:
        from mpreg_lab.notebook.parallel.statements import read_statements  # It imports the analysis of loops.

        nodes = [each.node for each in statements_of(Source(self._text, self._variables), self._variables)]
        statements = read_statements(nodes, f"pass{self._text}", self._variables)
        for node, statement in zip(nodes, statements, strict=True):
            self._statements[node.lineno] = statement
            self._needs[node.lineno] = [
                nodes[need].lineno for need in statement.needs if nodes[need].lineno < node.lineno
            ]

    def _in_notebook(self) -> Part:
        statements = {line: self._statements[line] for line in sorted(self._states.keys() & self._statements.keys())}
        rows = {line: row for row, line in enumerate(statements)}
        table = StepTable.growing()
        for line, statement in statements.items():
            needs = [rows[earlier] for earlier in self._needs[line] if earlier in rows]
            table.set(table.append(statement.name, FunctionName(statement.code), needs, ()), self._states[line])
        captions: dict[str, Any] = {statement.name: statement.caption for statement in statements.values()}
        record = RunRecord(table, nodes=(NOTEBOOK,), began_at=self._began_at or None, cell=CellLines(captions))
        record.now_s = max((state.ended_s or 0.0 for state in self._states.values()), default=0.0)
        return Part(record, {statement.name: (line,) for line, statement in statements.items()})
