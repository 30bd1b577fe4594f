"""Keeps the lines that the notebook has run before the steps of a cell, so that its run shows all its lines."""

from __future__ import annotations

import ast
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any

from msgspec.structs import replace

from mpreg_lab import runtime
from mpreg_lab.cells.workflows.dividing import has_work
from mpreg_lab.cells.workflows.outcome import Outcome
from mpreg_lab.cells.workflows.rewriting import statements_of
from mpreg_lab.cells.workflows.syntax import Source
from mpreg_lab.client.runs.run import Run
from mpreg_lab.types import FunctionName, StepName
from mpreg_lab.view.summaries.statements import NOTEBOOK, instant_state
from mpreg_lab.workflow.cell_lines import CellLines
from mpreg_lab.workflow.other_lines import OtherLines, Part
from mpreg_lab.workflow.record import RunRecord, StepState, StepTable, Usage


class LinesAbove:
    """The times of these lines. A cell of nothing but steps has none.

    Attributes:
        has_failed: Whether one of them has raised. The cell raises that exception, as it does that of a step.
        lines_of_steps: After `add_run`, the first lines of the statements of each row in the view of the run.
    """

    def __init__(self, text: str, variables: Mapping[str, Any]) -> None:
        self._text = text
        self._variables = variables
        self.has_failed = False
        self._began_at = 0.0
        self._states: dict[int, StepState] = {}
        self.lines_of_steps: dict[str, Sequence[int]] = {}

    @contextmanager
    def running(self, node: ast.stmt) -> Iterator[None]:
        """Time a statement that runs in the notebook in this context. If it fails, the cell has no run."""
        if not has_work(node):
            yield
            return
        self._began_at = self._began_at or runtime.time()
        began_s, processor_s = runtime.time() - self._began_at, runtime.process_time()
        self.has_failed = True
        yield
        self.has_failed = False
        ended_s = runtime.time() - self._began_at
        usage = Usage(runtime.process_time() - processor_s)
        self._states[node.lineno] = replace(instant_state(began_s), ended_s=ended_s, known_s=ended_s, usage=usage)

    def add_run(self, run: Run, outcome: Outcome, lines: Mapping[StepName, int]) -> None:
        """Note that the run has started, given the line of each of its steps."""
        by_group: dict[int, list[int]] = {}
        for use in outcome.uses.statements:
            by_group.setdefault(use.group, []).append(use.line)
        own: dict[str, Sequence[int]] = {name: (line,) for name, line in lines.items()}
        own |= {name: by_group[group] for name, group in outcome.uses.groups.items() if group in by_group}
        self.lines_of_steps = own
        if self._states:
            above, needs = self._in_notebook()
            run.record.other_lines = OtherLines(Part(None, own), above, needs)
            self.lines_of_steps = {**above.lines, **own}

    def _in_notebook(self) -> tuple[Part, dict[int, Sequence[int]]]:
        """Return the lines as steps, and `OtherLines.needs`."""
        from mpreg_lab.notebook.parallel.statements import (
            read_statements,
            with_first_line,
        )  # It imports the analysis of loops.

        nodes = [each.node for each in statements_of(Source(self._text, self._variables), self._variables)]
        lines = [node.lineno for node in nodes]
        every = dict(
            zip(lines, read_statements(nodes, with_first_line(self._text, "pass"), self._variables), strict=True)
        )
        needs: dict[int, Sequence[int]] = {
            line: [lines[need] for need in each.needs if lines[need] < line] for line, each in every.items()
        }
        statements = {line: every[line] for line in sorted(self._states.keys() & every.keys())}
        rows = {line: row for row, line in enumerate(statements)}
        table = StepTable.growing()
        for line, statement in statements.items():
            needed = [rows[earlier] for earlier in needs[line] if earlier in rows]
            table.set(table.append(statement.name, FunctionName(statement.code), needed, ()), self._states[line])
        captions: dict[str, Any] = {statement.name: statement.caption for statement in statements.values()}
        record = RunRecord(table, nodes=(NOTEBOOK,), began_at=self._began_at, cell=CellLines(captions))
        record.now_s = max(state.ended_s or 0.0 for state in self._states.values())
        return Part(record, {statement.name: (line,) for line, statement in statements.items()}), needs
