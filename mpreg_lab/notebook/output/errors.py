"""Format exceptions for notebook cells: the step, its line, and the user's own frames."""

from __future__ import annotations

import re
import shlex
from collections import Counter
from collections.abc import Mapping, Sequence

from msgspec.structs import replace

from mpreg_lab.cells.workflows.exits import line_in_block
from mpreg_lab.cells.workflows.notation import format_error
from mpreg_lab.client.runs.run import Run
from mpreg_lab.cluster.local import running_clusters
from mpreg_lab.errors import (
    EmptyWorkflowError,
    FunctionError,
    MpregError,
    NotationError,
    RoutingError,
    RunCancelledError,
    RunError,
    RunFailedError,
    RunTimeoutError,
    UnknownNodeError,
    UnserialisableArgumentError,
)
from mpreg_lab.notebook.earlier_runs import words_for
from mpreg_lab.types import StepName
from mpreg_lab.values.packing.error_pickling import notes_of
from mpreg_lab.view.formats.style import counted, listed
from mpreg_lab.view.formats.tracebacks import cell_number, folded_trace, own_frame, trace_parts
from mpreg_lab.view.summaries.alerts import note_on_reused_inputs
from mpreg_lab.view.summaries.failures import failure_groups, name_of, title_of
from mpreg_lab.workflow.cell_lines import EXCERPT
from mpreg_lab.workflow.record import StepRecord
from mpreg_lab.workflow.steps.names import line_of as line_of_step
from mpreg_lab.workflow.steps.text import plain

from .step_output import line_of

_RED, _BOLD, _END = "\x1b[31m", "\x1b[1m", "\x1b[0m"
_SHOWN = 5
_PER_NODE = """\
If it is an engine, a client or a connection, let each node create its own, and call connect() in the step's function:
    @mpreg_lab.per_node  # for sqlite3: per_thread
    def connect():
        return ..."""


def displayed_as(error: BaseException, lines: Sequence[str]) -> BaseException:
    """Return an exception that a notebook displays as these lines only.

    Exception groups, their exceptions, SyntaxError and SystemExit are replaced, because IPython displays them in
    special ways.
    """
    shown = [line for text in lines for line in text.split("\n")]
    own_way = isinstance(error, (SyntaxError, SystemExit)) or _has_group(error)
    raised = RunError(str(error), run=getattr(error, "run", None)) if own_way else error
    raised._render_traceback_ = lambda: shown  # type: ignore[attr-defined]  # IPython asks for this attribute
    return raised


def _has_group(error: BaseException | None) -> bool:
    while error is not None and not isinstance(error, BaseExceptionGroup):
        error = error.__context__
    return error is not None


def error_lines(
    error: BaseException,
    cell: str = "",
    lines: Mapping[StepName, int] | None = None,
    run: Run | None = None,
    variable: str = "run",
) -> list[str]:
    """Return the lines to display for an error of a workflow cell.

    Args:
        cell: The text of the cell. lines: The line of each step in the cell.
        run: The failed run, if there is one.
        variable: The code by which the user gets the run. Empty: its live view is the easier way.
    """
    lines = lines or {}
    if isinstance(error, EmptyWorkflowError):
        return [_title(error, "the cell has no steps. Write at least one, such as: hello = echo('hi')")]
    if isinstance(error, NotationError):
        return [_title(error, "the workflow is invalid"), "", *format_error(error).split("\n"), *_per_node(error)]
    if run is not None and run.record.failed:
        return [*_failed(run, cell, lines, variable), *_per_node(error)]
    if isinstance(error, KeyboardInterrupt):
        return [_title(error, "the run was cancelled"), *map(plain, notes_of(error)), *_kept(run)]
    if isinstance(error, (RunCancelledError, RunTimeoutError)):
        return [_title(error, plain(str(error))), *map(plain, notes_of(error)), *_kept(run)]
    step = getattr(error, "step", None) if isinstance(error, MpregError) else None
    return [_title(error, plain(str(error))), *_mark(cell, lines, step or ""), *_elsewhere(error), *_per_node(error)]


def earlier_error_lines(rest: Run, run: Run) -> list[str]:
    """Return the lines to display for the error of a rest that has run apart from the run of its cell."""
    return _failed_step(rest, rest.record.failed[0], *run.cell)


def interrupt_lines(error: KeyboardInterrupt) -> list[str]:
    """Return the lines to display for an interrupt of a magic that was not waiting for a run."""
    return [_title(error, "the cell was stopped"), *map(plain, notes_of(error))]


def _failed(run: Run, cell: str, lines: Mapping[StepName, int], variable: str) -> list[str]:
    failed = run.record.failed
    error = run.exception
    shown = []
    groups = failure_groups(run.record)
    if isinstance(error, RunFailedError) or len(failed) > 1:
        shown.append(
            f"{_RED}{len(failed)} steps failed{_END}: {listed((plain(name_of(run.record, s.name)) for s in failed), 8)}"
        )
        shown += [""] if len(groups) > 1 else []
    for group in groups[:_SHOWN]:
        shown += [*_failed_step(run, StepRecord(run.record.table, group.steps[0]), cell, lines), *group.others, ""]
    if others := sum(len(group.steps) for group in groups[_SHOWN:]):
        shown += [f"... and {others} more" + (f": {variable}.record.failed" if variable else ""), ""]
    shown += map(plain, run._advice_for(variable))
    if reused := note_on_reused_inputs(run.record):
        shown.append(plain(reused))
    # The debugger cannot show why a result was not sent, or why a reference was wrong.
    # After a timeout, it would call a function that hangs.
    failure = failed[0].failure
    if failure is not None and 'File "' in failure.traceback and failure.type_name != "StepTimeoutError":
        shown.append(_how_to_debug(run))
    if not shown[-1]:
        shown.pop()
    return shown if run.record.cell is None else [run.record.cell.worded(text) for text in shown]


def _how_to_debug(run: Run) -> str:
    command = shlex.join(["%mpreg", "debug", *words_for(run, {})])
    return f"To debug the failed step with its variables: {plain(command)}"


def _failed_step(run: Run, step: StepRecord, cell: str, lines: Mapping[StepName, int]) -> list[str]:
    assert step.failure is not None
    where = f" on node {plain(step.node)}" if step.node else ""
    attempts = f", attempt {step.attempts}" if step.attempts > 1 else ""
    name = f"{_BOLD}{plain(title_of(run.record, step.name))}{_END}"
    title = f"{_RED}{plain(step.failure.type_name)}{_END} in step {name}{where}{attempts}"
    trace = plain(step.failure.traceback)
    parts = trace_parts(trace)
    frames = folded_trace(parts).rstrip("\n").split("\n") if trace else []
    if len(frames) < 3:
        frames = [f"{plain(step.failure.type_name)}: {plain(step.failure.message)}"]
    lead = []
    if (own := own_frame(trace)) is not None and ((number := cell_number(own)) or len(parts) > 1):
        place = replace(own, file=f"Cell In[{number}]") if number else own
        above = f'  File "{own.file}", line {own.number}{own.function}'
        last = max((row for row, text in enumerate(frames) if text.startswith(("  File ", "  ["))), default=0)
        if frames[last] == above:  # The traceback ends with this line, so it only lacks the number of the cell.
            frames[last] = f"  {replace(place, code='')}" if number else above
        else:
            lead = [f"  {place}"]
    return [title, *lead, *_mark(cell, lines, step.name, trace), "", *frames]


def _mark(cell: str, lines: Mapping[StepName, int], step: str, trace: str = "") -> list[str]:
    """Return the line of the cell that defines a step. Of several lines, return the one in its traceback."""
    text = cell.split("\n")
    number = line_in_block(trace) or line_of(step, lines)
    if not 1 <= number <= len(text):
        return []
    return [f"  line {number}: {plain(text[number - 1].strip())[:200]}"]


def _elsewhere(error: BaseException) -> list[str]:
    """Point out that the missing object may be on a cluster other than the newest."""
    names = [plain(cluster.name) for cluster in running_clusters()]
    if len(names) < 2 or not isinstance(error, (RoutingError, UnknownNodeError)):
        return []
    running = f"Several clusters are running: {', '.join(names)}"
    return [f"{running}. Select one with -c. The default is the newest. Example: -c {names[0]}"]


def _per_node(error: BaseException) -> list[str]:
    """Show how a step gets a value that cannot be sent. nbval compares the message of an error, and not these lines."""
    is_refusal = isinstance(error, UnserialisableArgumentError | FunctionError | NotationError)
    text = str(error)
    # The lock of a client is one of its attributes, so the path to it has a dot.
    is_bare_lock = re.search(r"argument [^\s.]+ of \S+ is a lock", text)
    return ["", _PER_NODE] if is_refusal and "cannot be sent to" in text and not is_bare_lock else []


def _title(error: BaseException, message: str) -> str:
    return f"{_RED}{type(error).__name__}{_END}: {message}"


def _succeeded(run: Run) -> list[str]:
    """Return the names of the steps with results."""
    ended = [step.name for step in run.record.steps.values() if step.status.succeeded]
    # Those that begin with "for" only list the items of a fan-out.
    ended = [name for name in ended if not name.startswith(("for ", EXCERPT))]
    cell = run.record.cell
    counts = Counter(line_of_step(name) if cell is not None and cell.code_of(name) else name for name in ended)
    return [
        plain(f"{code} ({counted(count, 'item')})" if cell is not None and (code := cell.code_of(name)) else name)
        for name, count in counts.items()
    ]


def _kept(run: Run | None) -> list[str]:
    """Return the lines that say what is left of a run that was ended early."""
    if run is None:
        return ["", "Nothing was started."]
    ended = _succeeded(run)
    return ["", f"Available results: {listed(ended, 6)}"] if ended else []
