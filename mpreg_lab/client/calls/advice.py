"""Tells the user, once, why a run was not faster."""

from __future__ import annotations

from collections.abc import Collection

from mpreg_lab import terminal
from mpreg_lab.step_context import is_in_step
from mpreg_lab.support.remarks import WORTH_ADVICE_S, may_advise
from mpreg_lab.system.machine import has_gil, usable_processors
from mpreg_lab.view.summaries.lost_time import CellTimes, lost_time
from mpreg_lab.view.summaries.slowness import mostly_waited, why_not_faster
from mpreg_lab.workflow.record import RunRecord

from .progress import is_wanted

_said: set[tuple[str, str]] = set()


def advise_on_loss(record: RunRecord, times: CellTimes) -> bool:
    """Say so, once for each cause, if much of a workflow cell was our own work. Return whether it was."""
    if not is_wanted() or (found := lost_time(record, times)) is None:
        return False
    if (found.kind, found.function) not in _said and may_advise():
        _said.add((found.kind, found.function))
        terminal.advise(found.text)
    return True


def advise(
    record: RunRecord,
    *,
    may_use_threads: bool = False,
    kinds: Collection[str] = (),
    in_magic: bool = False,
) -> None:
    """Give the cause, unless it was given for the same function before.

    Args:
        may_use_threads: Whether it is a loop that `threads=True` would let run more items at once.
        kinds: The only causes to give. Empty: all.
        in_magic: Whether the user has written a magic, and needs its flags in place of Python's keywords.
    """
    if record.now_s < WORTH_ADVICE_S or is_in_step() or not is_wanted():
        return
    found = why_not_faster(record, usable_processors()) if has_gil() else None
    if found is None and may_use_threads:
        found = mostly_waited(record)
    if found is None or (kinds and found.kind not in kinds):
        return
    if (found.kind, found.function) not in _said and may_advise():
        _said.add((found.kind, found.function))
        terminal.advise(found.text_for_magic(usable_processors()) if in_magic else found.text)
