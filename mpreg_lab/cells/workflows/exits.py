"""Finds where `sys.exit` ends a cell. For its run, that is a failed step, so that other callers do not exit."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any, NamedTuple

from mpreg_lab.errors import RemoteError
from mpreg_lab.types import StepName
from mpreg_lab.workflow.record import RunRecord, StepRecord
from mpreg_lab.workflow.steps.blocks import Missing

from .outcome import Outcome, ResultOf

_BLOCK_LINE = re.compile(r'File "<workflow>", line (\d+), in <module>')


class Exit(NamedTuple):
    """The exception with which plain Python ends a cell, and its line."""

    error: SystemExit
    line: int


def line_in_block(traceback: str) -> int:
    """Return the line of the cell at which a step of several lines has failed. 0: its traceback has none."""
    found = _BLOCK_LINE.findall(traceback)
    return int(found[-1]) if found else 0


def has_exited(step: StepRecord) -> bool:
    """Whether a step has called `sys.exit`. This can be asked during a run, because it loads no exception."""
    return step.failure is not None and step.failure.type_name == "SystemExit"


def exit_in(error: BaseException | None) -> SystemExit | None:
    """Return the SystemExit that the exception of a step replaces. None: it is an ordinary one."""
    if not isinstance(error, RemoteError):
        return None
    if isinstance(error._exit, SystemExit):
        return error._exit
    # Its code could not be sent.
    return SystemExit(str(error._exit or error)) if error.type_name == "SystemExit" else None


def first_exit(record: RunRecord, errors: Mapping[StepName, Exception], line_of: Callable[[str], int]) -> Exit | None:
    """Return the exit of a run that has ended. None: it has none, or plain Python stops at an error before it."""
    if not any(map(exit_in, errors.values())):
        return None

    def line_of_failure(step: StepRecord) -> int:
        return line_in_block(step.failure.traceback if step.failure else "") or line_of(step.name)

    failed = [step for step in record.failed if step.name in errors]
    first = min(failed, key=line_of_failure)
    error = exit_in(errors[first.name])
    return None if error is None else Exit(error, line_of_failure(first))


def variables_at(end: Exit, outcome: Outcome, result_of: ResultOf, notebook: Mapping[str, Any]) -> dict[str, Any]:
    """Return the known values at an exit of those variables that lines below it would assign again."""
    values = {name: notebook[name] for name, line in outcome.started_at.items() if line < end.line and name in notebook}
    above = [use for use in outcome.uses.statements if use.line <= end.line]
    below = outcome.uses.statements[len(above) :]
    steps: dict[str, str | None] = {}
    for use in above:
        # A step returns only the last version of a variable.
        replaced = {name for other in below if other.group == use.group for name in other.outputs}
        steps |= dict.fromkeys(use.mentions & replaced) | use.outputs
    for name, step in steps.items():
        if outcome.names.get(name, 0) < end.line or not name.isidentifier():
            continue
        values[name] = Missing()
        if step is not None:
            with suppress(Exception):  # It is the exception of the step, which the run reports.
                values[name] = result_of(step)
    return {name: value for name, value in values.items() if type(value) is not Missing}
