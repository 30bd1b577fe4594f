"""Group the failed steps of a run, so that views show one traceback for equal errors."""

from __future__ import annotations

import re
from collections.abc import Hashable

import msgspec

from mpreg_lab.types import StepName
from mpreg_lab.view.formats.style import counted, line, listed
from mpreg_lab.workflow.record import Failure, RunRecord, StepStatus
from mpreg_lab.workflow.steps.masking import Mask

_PLACE = re.compile(r'File "[^"\n]*", line \d+')
_NUMBER = re.compile(r"\d+")
MOST_NAMED = 4


class FailureGroup(msgspec.Struct, frozen=True):
    """Steps whose function raised the same type of exception at the same place.

    Attributes:
        steps: Their rows, in order. Views show the traceback of the first one.
        others: Lines about the other steps: their names, and their messages if these differ.
    """

    steps: tuple[int, ...]
    others: tuple[str, ...]


def failure_groups(record: RunRecord) -> list[FailureGroup]:
    """Return the groups in the order of their first steps."""
    table = record.table
    keys: dict[Failure, Hashable] = {}
    groups: dict[Hashable, list[int]] = {}
    for row, failure in sorted(table.failure.items()):
        if table.status[row] is StepStatus.FAILED:
            if failure not in keys:
                # Without frames, only the message tells errors apart. It may name the step or its node.
                places = tuple(_PLACE.findall(failure.traceback))
                keys[failure] = failure.type_name, places or _NUMBER.sub("", failure.message)
            groups.setdefault((table.functions[row], keys[failure]), []).append(row)
    return [FailureGroup(tuple(rows), _others(record, rows)) for rows in groups.values()]


def name_of(record: RunRecord, step: StepName) -> str:
    """Return the name of a step, or its title if it is that of a stage, whose name is nowhere in the cell."""
    return record._in_words(step) or step


def title_of(record: RunRecord, step: StepName) -> str:
    """The same with the label of any other item."""
    return record._in_words(step) or record.title(step)


def _short_name(record: RunRecord, step: StepName) -> str:
    name = name_of(record, step)
    return line(name, 60 if name == step else 160)


def _others(record: RunRecord, rows: list[int]) -> tuple[str, ...]:
    table = record.table
    first, *others = rows
    if not others:
        return ()
    if all(table.failure[row].message == table.failure[first].message for row in others):
        names = listed((_short_name(record, table.names[row]) for row in others), MOST_NAMED)
        return (f"The same error in {counted(len(others), 'more step')}: {names}",)
    shown = (
        f"  {line(title_of(record, table.names[row]))}: {line(Mask().message(table.failure[row].message), 160)}"
        for row in others[:MOST_NAMED]
    )
    more = [f"  and {len(others) - MOST_NAMED:,} more"] if len(others) > MOST_NAMED else []
    return (f"The same kind of error, at the same place, in {counted(len(others), 'more step')}:", *shown, *more)
