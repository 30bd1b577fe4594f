"""The errors of runs whose outcome the client will not receive. They name the steps that may have run."""

from __future__ import annotations

import copy
from itertools import groupby

from mpreg_lab.errors import ConnectionLostError
from mpreg_lab.types import StepName
from mpreg_lab.view.formats.style import listed
from mpreg_lab.workflow.record import RunRecord, in_doubt

_WHY = "_mpreg_why"
_MOST_NAMES = 40
"""Of more steps, consecutive items are named by the first and the last."""


def connection_lost(record: RunRecord, why: str, *, is_stale: bool = False) -> ConnectionLostError:
    """Return an error that names the steps that may or may not have run. They are not retried, as they may have run.

    Args:
        is_stale: See `in_doubt`.
    """
    steps = in_doubt(record, is_stale=is_stale)
    sent = in_doubt(record) or steps  # The steps that were known to be under way.
    error = ConnectionLostError(why + in_doubt_sentence(steps), step=sent[0] if len(sent) == 1 else None)
    vars(error)[_WHY] = why
    return error


def call_lost(why: str, step: StepName) -> ConnectionLostError:
    """Return the error of a single call."""
    return ConnectionLostError(f"{why}. The call of {step!r} may or may not have run", step=step)


def for_one_call(error: ConnectionLostError, label: StepName) -> ConnectionLostError:
    """Return an error for one of the calls that have lost a connection, which does not name the others."""
    own = copy.copy(error)
    own.args = (vars(error).get(_WHY, str(error)) + in_doubt_sentence([label]),)
    own.step = label
    return own


def in_doubt_sentence(steps: list[StepName]) -> str:
    """Return the end of an error message. Empty without steps."""
    names = list(map(repr, steps)) if len(steps) <= _MOST_NAMES else _as_ranges(steps)
    return f". These steps may or may not have run: {listed(names, _MOST_NAMES)}" if steps else ""


def _as_ranges(steps: list[StepName]) -> list[str]:
    def offset(entry: tuple[int, StepName]) -> tuple[str, int]:
        """Return what consecutive items have in common."""
        position, step = entry
        line, _, index = step.removesuffix("]").rpartition("[")
        return (line, int(index) - position) if index.isdecimal() else (step, 0)

    ranges = ([step for _, step in entries] for _, entries in groupby(enumerate(steps), offset))
    return [f"{names[0]!r} to {names[-1]!r}" if names[1:] else repr(names[0]) for names in ranges]
