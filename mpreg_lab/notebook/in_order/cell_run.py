"""The run of a workflow cell that the notebook has run in order, and what is left of the cell afterwards.

Only the variable of `-o` keeps values alive. The history and the views have an `EndedCell`, which knows the variables
by their names, and tells from their addresses whether they still are the cell's.
"""

from __future__ import annotations

import ast
import weakref
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from os import PathLike
from typing import TYPE_CHECKING, Any, NamedTuple, Self

from mpreg_lab.client.blocking import hide_internal_frames
from mpreg_lab.client.exports import exported
from mpreg_lab.client.frontend import frontend
from mpreg_lab.client.runs import failed_items
from mpreg_lab.errors import DebugError, RunError, SavedRunError, StepSkippedError, UnknownStepError, WorkflowError
from mpreg_lab.notebook.clusters import Notebook
from mpreg_lab.notebook.lineage.cell_names import cell_names
from mpreg_lab.notebook.lineage.executions import Execution
from mpreg_lab.notebook.parallel.observed_run import CellVariables, ObservedRun
from mpreg_lab.parallel_loops.analysis.compiling import Origin, compile_expression
from mpreg_lab.step_context import CurrentStep
from mpreg_lab.types import RunId, StepName
from mpreg_lab.view.summaries.statements import NOTEBOOK, ObservedRecord
from mpreg_lab.view.summaries.tables import items_frame
from mpreg_lab.workflow.model import Workflow
from mpreg_lab.workflow.parameters import step_with
from mpreg_lab.workflow.record import RunRecord, RunStatus, StepStatus
from mpreg_lab.workflow.steps.names import by_name

from .cell_text import CellText

if TYPE_CHECKING:
    from pandas import DataFrame

    from mpreg_lab.client.debug import StepCall
    from mpreg_lab.client.runs.run import Run

    from .offer import Offer
    from .rerunning import FinishedItems
    from .stretch import Stretch

ABSENT: Any = object()
"""The value of a variable that does not exist."""


class RerunRequest(NamedTuple):
    """See `Run.rerun`."""

    from_failed: bool = False
    from_step: str | None = None
    from_outdated: bool = False
    timeout: float | None = None


@dataclass
class KeptValues:
    """The values that `-o` keeps.

    Attributes:
        variables: What the cell has assigned.
        versions: The earlier values of these, by the name of their step.
        runs: The run of each statement that ran as steps, by the statement's position.
    """

    variables: dict[str, Any] = field(default_factory=dict)
    versions: dict[str, Any] = field(default_factory=dict)
    runs: dict[int, Run] = field(default_factory=dict)


@dataclass(eq=False)
class Failure:
    """What a failed cell leaves for a debugger and a rerun. It refers to values, as a traceback does.

    Attributes:
        line: The line of the cell that has raised.
        offers: The calls below that line which nodes have finished.
        stretch: The steps that have failed. None: a line in the notebook has.
    """

    error: BaseException
    line: int | None
    offers: list[Offer]
    items: FinishedItems | None
    stretch: Stretch | None

    @property
    def run(self) -> Run | None:
        """The run of its stretch, if that has failed or was cancelled."""
        run = None if self.stretch is None else self.stretch.run()
        return run if run is not None and run.done and run.status is not RunStatus.DONE else None


@dataclass(eq=False)
class EndedCell:
    """An execution that has ended. It has no values of the user.

    Attributes:
        addresses: Those of the values that the cell's variables had at its end.
        own: The variables that it has assigned or changed.
        code: The code of the user's functions with which each statement has run.
        failure: Returns None if it has succeeded, or if a later cell has failed too.
        rerun: Runs some of its statements again, and returns the new run and the exception.
        show_rerun: The same as a magic does it, with a view and a variable for the run.
        to_workflow: Translates the cell into steps, given whether its loops may get stages.
        failed_steps: The positions of the stretch that has failed.
        runs: Return those of its stretches, as long as they exist.
        is_private: Whether its variables are not the notebook's, because it has `--no-assign`.
        successor: Its rerun. None: it has had none.
    """

    text: CellText
    record: ObservedRecord
    view: CellVariables
    variables: dict[str, Any]
    addresses: dict[str, int]
    own: frozenset[str]
    code: Mapping[int, frozenset[Any]]
    execution: Execution
    failure: Callable[[], Failure | None]
    rerun: Callable[[CellRun, RerunRequest], tuple[CellRun, BaseException | None]]
    show_rerun: Callable[[CellRun, RerunRequest, Notebook, str | None], Any]
    to_workflow: Callable[[bool], Workflow]
    is_plain: bool = False
    failed_steps: Sequence[int] = ()
    runs: Sequence[Callable[[], Run | None]] = ()
    is_private: bool = False
    successor: EndedCell | None = None
    _run: Callable[[], CellRun | None] = lambda: None

    def new_run(self, kept: KeptValues | None) -> CellRun:
        """Return a run, which `run` returns too for as long as it exists."""
        run = CellRun(self, kept)
        self._run = weakref.ref(run)
        return run

    def run(self) -> CellRun:
        """Return its run. That has no values of its own, unless a variable has kept it."""
        return self._run() or self.new_run(None)

    def refers_to(self, run: object) -> bool:
        """Whether a run is that of this execution."""
        return isinstance(run, CellRun) and run._ended is self

    def is_replaced(self, name: str) -> bool:
        """Whether other code has given a variable another value since the end of the cell."""
        if self.is_private:
            return False
        if id(self.variables.get(name, ABSENT)) != self.addresses[name]:
            return True
        if name not in self.variables:
            return False
        # A new object can have the address of an old one.
        lineage = cell_names(self.variables).lineage
        lineage.read_log()
        owner = lineage.owner_of(name) if name in self.own else None
        return owner is not None and owner.cell is not self.execution.cell and owner.kind_of(name) != "change"


class CellRun(ObservedRun):
    """One execution of a workflow cell that the notebook has run in order. Its results are the cell's variables."""

    done = True

    def __init__(self, ended: EndedCell, kept: KeptValues | None) -> None:
        super().__init__(ended.record, ended.view, ended.text.text)
        self.plain = ended.is_plain
        self._ended = ended
        self._kept = kept
        self._failure = None if kept is None else ended.failure()

    # --- results ---

    @property
    def results(self) -> dict[str, Any]:
        """The variables that the last line names. Otherwise, those that no other line uses."""
        return by_name({name: self[name] for name in filter(self._has_value, self._returned())})

    def _returned(self) -> list[str]:
        text = self._ended.text
        match text.nodes[-1:]:
            case [ast.Expr(ast.Name() as last)] | [ast.Expr(ast.Tuple() | ast.List() as last)]:
                parts = getattr(last, "elts", [last])
                if all(isinstance(part, ast.Name) and part.id in self.record.writers for part in parts):
                    return [part.id for part in parts]
        used = {need for statement in text.statements for need in statement.needs}
        return [name for name, row in self.record.writers.items() if row not in used]

    def _has_value(self, name: str) -> bool:
        row = self.record.writers.get(name)
        if row is not None and not (name in self.record.assigned and self._has_run(row)):
            return False
        if self._kept is not None:
            return name in self._kept.variables
        return name in self._ended.own and name in self._ended.variables and not self._ended.is_replaced(name)

    @hide_internal_frames
    def __getitem__(self, name: str | tuple[Any, ...]) -> Any:
        """Return a variable of the cell, or the result of one item of a loop: `run["scores", "svc", 10]`.

        Raises:
            UnknownStepError: If the cell has no such variable.
            SavedRunError: If the value is gone, because other code has replaced or changed it.
            Exception: The exception of its line, if that has failed.
        """
        if isinstance(name, tuple):
            variable, *values = name or ("",)
            if (run := self._run_with(variable)) is not None:
                return run[name]
            group = self._fan_out(variable)
            return self._item(variable, group.steps.index(step_with(group, values)))
        if self._has_value(name):
            return (self._ended.variables if self._kept is None else self._kept.variables)[name]
        if self._kept is not None and name in self._kept.versions:
            return self._kept.versions[name]
        variable, _, number = name.removesuffix("]").rpartition("[")
        if number.isdecimal() and variable in self.record.writers and name not in self.record.steps:
            return self._item(variable, int(number))
        raise self._why_no_value(name)

    def _why_no_value(self, name: str) -> BaseException:
        record = self.record
        step = record.steps.get(StepName(name))
        row = record.writers.get(name, None if step is None else step._key)
        if row is None and name not in self._ended.own:
            return self._unknown(name)
        status = StepStatus.DONE if row is None else record.table.status[row]
        if status in (StepStatus.FAILED, StepStatus.CANCELLED) and (error := self.exception) is not None:
            return error
        if not status.succeeded or (name in record.writers and name not in record.assigned):
            return StepSkippedError(f"{name!r} has no value: the cell has ended above its line", step=name, run=self)
        if name in self._ended.own and self._ended.addresses[name] == id(ABSENT):
            return UnknownStepError(f"{name!r} has no value: its cell has not assigned it, or has deleted it")
        if name in self._ended.own:
            why = "a later cell has assigned it again. To keep the values of a run, add -o run"
        elif self._kept is None:
            why = "only variables outlast their cell. To keep earlier versions too, add -o run"
        else:
            why = "a later line has changed it in place, or it is no variable. Assign a copy to a name of its own"
        return SavedRunError(f"the value of {name!r} is gone: {why}", step=name, run=self)

    def _collected(self, variable: str) -> list[Any] | None:
        """Return the results of a loop, if a variable has one for each of its items."""
        total = self.record.loops[self._fan_out(variable).name].total
        value = self[variable] if self._has_value(variable) else None
        if not isinstance(value, list | dict) or len(value) != total:
            return None
        return list(value.values() if isinstance(value, dict) else value)

    def _item(self, variable: str, position: int) -> Any:
        if (collected := self._collected(variable)) is not None and position < len(collected):
            return collected[position]
        logged = self.record.loops[self._fan_out(variable).name].logged
        cells = (logged[position][1].results or {}) if position < len(logged) else {}
        value = cells.get(variable, cells.get("result"))
        if isinstance(value, int | float):  # The log shortens texts, and only describes other values.
            return value
        raise SavedRunError(f"the run has not kept {variable!r} for each item. Collect it in a list", run=self)

    def _run_with(self, fan_out: str) -> Run | None:
        """Return the run of a variable whose items were steps. It has all their results. None: there is none."""
        run = None if self._kept is None else self._kept.runs.get(self.record.writers.get(fan_out, -1))
        if run is not None:
            with suppress(UnknownStepError):
                run._fan_out(fan_out)
                return run
        return None

    def _fan_out(self, name: str) -> Any:
        """Return the loop that gives a variable its value."""
        row = self.record.writers.get(name)
        stages = (
            ()
            if row is None or self.record.cell is None
            else self.record.cell.lines[self.record.table.names[row]].stages
        )
        return super()._fan_out(stages[-1][-1] if stages else name)

    def frame(self, fan_out: str | None = None) -> DataFrame:
        """Return a table of the statements and the items of their loops, with their places and times.

        Args:
            fan_out: A variable that a loop fills. The table then has a row for each item, with its result.
        """
        if fan_out is not None and (run := self._run_with(fan_out)) is not None:
            return run.frame(fan_out)
        if fan_out is None or not (fan_out in self.record.writers or fan_out in self.record.loops):
            return super().frame(fan_out)
        iterations = self.record.loops[self._fan_out(fan_out).name]
        if iterations.log.inner or iterations.log.combinations is not None:
            return self._frame_of_sweep(fan_out, iterations.frame())
        if (collected := self._collected(fan_out)) is None:
            return iterations.frame()
        steps = iterations.table.names
        table = items_frame(
            iterations, steps, iterations.groups[0].parameters, dict(enumerate(collected[: len(steps)]))
        )
        if len(steps) < len(collected):  # The log has only the first items of a long loop.
            table = table.reset_index(drop=True).reindex(range(len(collected)))
            table["result"] = collected
        table.index = [f"{fan_out}[{position}]" for position in range(len(collected))]
        return table.rename_axis("step")

    def _frame_of_sweep(self, variable: str, table: DataFrame) -> DataFrame:
        """Give the table of nested loops the whole results, if a variable has one for each row."""
        value = self[variable] if self._has_value(variable) else None
        if not isinstance(value, list | dict) or len(value) != len(table) or "note" in table.attrs:
            return table
        table = table if "result" in table else table.rename(columns={variable: "result"})
        if "result" not in table or table["result"].dtype.kind not in "iuf":  # The log only describes other values.
            table["result"] = list(value.values() if isinstance(value, dict) else value)
        table.index = [f"{variable}[{position}]" for position in range(len(table))]
        return table.rename_axis("step")

    def ref(self, name: str) -> Any:
        """Return a result for use as an argument in other workflows. It is in this process, so that is its value."""
        return self[name]

    def _ipython_key_completions_(self) -> list[str]:
        return sorted(filter(self._has_value, self._ended.own))

    def _requested_results(self) -> dict[str, Any]:
        return self.shown_results() | self.results

    def _reported_results(self, record: RunRecord) -> Mapping[str, object]:
        return self._requested_results()

    def _names_to_compare(self) -> Iterable[str]:
        return filter(self._has_value, self.record.writers)

    def _shown(self, name: str) -> Any:
        return self._results[name] if name in self._results else self[name]

    # --- the outcome ---

    @property
    def exception(self) -> BaseException | None:
        """The exception that has ended the cell. None if it has succeeded."""
        if self.status is RunStatus.DONE:
            return None
        if (failure := self._ended.failure()) is not None:
            return failure.error
        failed = next((step.failure for step in self.record.failed if step.failure), None)
        return RunError(
            "the run was cancelled" if failed is None else f"{failed.type_name}: {failed.message}", run=self
        )

    @property
    def errors(self) -> dict[str, BaseException]:
        """The exception of the failed line, by the name of its step."""
        rows = [step for step in self.record.failed if self.record.is_statement(step._key)]
        return by_name({str(step.name): error for step in rows if (error := self.exception) is not None})

    def wait(self, timeout: float | None = None) -> Self:
        """Return the run, which has ended, or raise its exception."""
        if (error := self.exception) is not None:
            raise error
        return self

    def join(self, timeout: float | None = None) -> bool:
        """Return True, because the run has ended."""
        return True

    def cancel(self) -> None:
        """Do nothing, because the run has ended."""

    @hide_internal_frames
    def rerun(
        self,
        *,
        from_failed: bool = False,
        from_step: str | None = None,
        timeout: float | None = None,
        check: bool = True,
        wait: bool = True,
        from_outdated: bool = False,
    ) -> CellRun:
        """Run lines of the cell again in the notebook, and return the new run. See `Run.rerun`. It always waits.

        Raises:
            WorkflowError: If a line needs a value that the cell or a later one has destroyed.
        """
        run, error = self._ended.rerun(self, RerunRequest(from_failed, from_step, from_outdated, timeout))
        if error is not None and (check or not isinstance(error, Exception)):
            raise error
        return run

    # --- debugging and exports ---

    @hide_internal_frames
    def debug(
        self, step: str | None = None, *, function: Callable[..., Any] | None = None, from_start: bool = False
    ) -> None:
        """Start the debugger where the cell has failed. For another line, make its call again in the debugger."""
        from mpreg_lab.client.debug import post_mortem  # It imports pdb.

        failure = self._ended.failure()
        has_failed = step is None or self.record.table.status[self._row_of(step)] is StepStatus.FAILED
        if failure is not None and has_failed and (run := failure.run) is not None and run.record.failed:
            run.debug(step if step in run.record.steps else None, function=function, from_start=from_start)
        elif failure is None or not has_failed or function is not None:
            super().debug(step, function=function, from_start=from_start)
        elif failed_items.note_of(failure.error, failed_items.DebugNote) is not None:  # An item has failed on a node.
            failed_items.debug(failure.error, from_start=from_start)
        elif from_start:
            super().debug(step, from_start=True)
        else:
            post_mortem(frontend().debugger(), failure.error)

    def _row_of(self, name: str) -> int:
        """Return the position of the statement of a variable, a step or an item."""
        record = self.record
        if name in record.writers:
            return record.writers[name]
        if name not in record.steps:
            raise self._unknown(name)
        row = record.steps[StepName(name)]._key
        statements = range(len(self._ended.text.nodes))
        return row if row in statements else next(each for each in statements if row in record.table.needs[each])

    def _step_to_profile(self, name: str | None) -> StepName:
        return super()._step_to_profile(None) if name is None else self.record.table.names[self._row_of(name)]

    def _call_of(self, name: str | None, function: Any) -> StepCall:
        """Return the call of a line, with the present values of its arguments."""
        from mpreg_lab.client.debug import StepCall  # It imports pdb.

        ended = self._ended
        row = self._row_of(self._step_to_debug(None) if name is None else name)
        node, statement = ended.text.nodes[row], ended.text.statements[row]
        call = getattr(node, "value", None)
        if not isinstance(call, ast.Call):
            raise DebugError(f"line {node.lineno} is not a single call. Use %debug after an error, or %prun", run=self)
        later = [each for at, each in enumerate(ended.text.statements) if at >= row and self._has_run(at)]
        for used in sorted(statement.reads & ended.own):
            if ended.is_replaced(used) or any(used in each.writes for each in later):
                raise DebugError(
                    f"line {node.lineno} has used {used!r} with a value that is gone. Run the cell again", run=self
                )
        collect = ast.Lambda(ast.arguments([], [], ast.arg("a"), [], [], ast.arg("k"), []), _names("a", "k"))
        parts = ast.Tuple([call.func, ast.Call(collect, call.args, call.keywords)], ast.Load())
        code = compile_expression(ast.copy_location(parts, call), Origin(ended.text.file, node.lineno))
        called, (args, kwargs) = eval(code, ended.variables)  # noqa: S307  # the user's own expression
        error = self.exception if self.record.table.status[row] is StepStatus.FAILED else None
        context = CurrentStep(RunId(""), statement.name, 1, NOTEBOOK)
        return StepCall(context, function or called, args, kwargs, error if isinstance(error, Exception) else None)

    def _has_run(self, row: int) -> bool:
        return self.record.has_succeeded(row)

    @property
    def workflow(self) -> Workflow:
        """The cell as steps, with the present values of its variables, as `--dry-run` shows it.

        If only one stretch of its lines were steps, it has these.
        """
        run = self._only_run()
        return self._ended.to_workflow(True) if run is None else run.workflow

    def _only_run(self) -> Run | None:
        runs = self._ended.runs
        return runs[0]() if len(runs) == 1 else None

    def to_python(self, path: str | PathLike[str] | None = None, *, secrets: bool = False) -> str:
        """Return a Python script that runs the lines of the cell as steps. See `Run.to_python`."""
        from mpreg_lab.cells.workflows.export import python_script

        if (run := self._only_run()) is not None:
            return run.to_python(path, secrets=secrets)
        try:
            text = python_script(self.workflow, secrets=secrets)
        except WorkflowError:  # A script needs the values of the calls inside arguments.
            text = python_script(self._ended.to_workflow(False), secrets=secrets)
        return exported(text, path, secrets=secrets)


def _names(*names: str) -> ast.expr:
    return ast.Tuple([ast.Name(name, ast.Load()) for name in names], ast.Load())
