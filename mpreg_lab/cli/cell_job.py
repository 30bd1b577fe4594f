"""Runs a file with loops as a workflow cell, so that its loops get stages, run in parallel, and keep their calls.

The code of cells asks a shell for its variables and its compiler. `_Shell` has just these, because a job needs no
IPython, and a real shell would make libraries believe that they run in a notebook.
"""

from __future__ import annotations

import ast
import codeop
import linecache
from collections.abc import Iterator, Mapping
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

from mpreg_lab.cells.reading.scopes import Definition
from mpreg_lab.cells.reading.trees import Comprehension
from mpreg_lab.cells.workflows.notation import parse
from mpreg_lab.client.runs.run import Run
from mpreg_lab.notebook.kernel import job
from mpreg_lab.support.remarks import noting_doubts

if TYPE_CHECKING:
    from mpreg_lab.notebook.clusters import AnyCluster
    from mpreg_lab.notebook.in_order.cell_run import CellRun
    from mpreg_lab.workflow.record import RunRecord

_CLUSTER, _RUN = "_mpreg_job_cluster", "_mpreg_job_run"


def has_loops(text: str, variables: Mapping[str, object]) -> bool:
    """Return whether a text has a loop with calls that is not simply a fan-out.

    Raises:
        NotationError: If a line is invalid.
    """
    translated = parse(text, variables, has_stages=True).translation()[1]
    fan_outs = {line.group for line in translated.lines.values() if line.is_group or line.items is not None}
    steps = [each for number, group in enumerate(translated.groups) if number not in fan_outs for each in group]
    loops = [loop for each in (*translated.flow.here, *steps) for loop in _loops_in(each.node)]
    return any(isinstance(node, ast.Call) for loop in loops for node in ast.walk(loop))


def _loops_in(node: ast.AST) -> Iterator[ast.AST]:
    if isinstance(node, ast.For | ast.While | Comprehension):
        yield node
    elif not isinstance(node, Definition):
        for part in ast.iter_child_nodes(node):
            yield from _loops_in(part)


class CellJob:
    """A file as a cell. It assigns the variables of the program.

    Args:
        flags: See `WorkflowOptions`.
    """

    def __init__(self, text: str, file: str, variables: dict[str, Any], cluster: AnyCluster, **flags: Any) -> None:
        # Other jobs do without these modules.
        from mpreg_lab.notebook.clusters import Notebook
        from mpreg_lab.notebook.workflow.options import WorkflowOptions
        from mpreg_lab.notebook.workflow.reading import WorkflowCell

        shell = _Shell(variables, file)
        variables.update({"get_ipython": lambda: shell, _CLUSTER: cluster})
        self._variables = variables
        self._job = job.KernelJob(0)
        options = WorkflowOptions(Notebook(variables, silent=True), cluster=_CLUSTER, out=_RUN, assign=True, **flags)
        self._cell = WorkflowCell(options, text, has_magic=False)

    @property
    def run(self) -> Run | CellRun | None:
        """Its run. None: no step has begun, or its lines are still running in order."""
        found: Run | CellRun | None = self._variables.get(_RUN)
        return found

    def record(self) -> RunRecord | None:
        """Return its present state, on any thread. None: no line has begun."""
        if (of_lines := self._job.record) is not None:
            return of_lines()
        run = self.run
        return None if run is None else run.record.copy() if isinstance(run, Run) else run.record

    def execute(self) -> Any:
        """Run the cell, and raise its exception. Return the result of a dry run or a check."""
        from mpreg_lab.notebook.workflow.magic import run_cell
        from mpreg_lab.parallel_loops.runtime.planning import history

        job.current, history.is_only_execution = self._job, True
        try:
            with noting_doubts(self._cell.doubts):
                return run_cell(self._cell)
        finally:
            job.current, history.is_only_execution = None, False
            history.forget_loops()


class _Compiler(codeop.Compile):
    """Like `CachingCompiler` of IPython, for one file."""

    def __init__(self, file: str) -> None:
        super().__init__()
        self._file = file

    def cache(self, source: str, _number: int, raw_code: str) -> str:
        """Let tracebacks find the text, also that of standard input. Return the name of its file."""
        linecache.cache[self._file] = len(source), None, raw_code.splitlines(keepends=True), self._file
        return self._file

    def ast_parse(self, source: str, filename: str) -> ast.Module:
        return ast.parse(source, filename)


class _Shell:
    """The parts of `InteractiveShell` that a workflow cell uses."""

    ast_node_interactivity = "none"
    execution_count = 1
    display_pub = None
    displayhook = SimpleNamespace(exec_result=None)

    def __init__(self, variables: dict[str, Any], file: str) -> None:
        self.user_ns = self.user_global_ns = variables
        self.compile = _Compiler(file)

    def transform_cell(self, text: str) -> str:
        return text

    def transform_ast(self, tree: ast.Module) -> ast.Module:
        return tree
