"""Finds how much of a workflow cell went into the package's own work, and which value or loop has caused most of it.

Only known work counts. The start of nodes, imports and waits for a limit or a busy slot do not.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from typing import NamedTuple

from mpreg_lab.support.remarks import WORTH_ADVICE_S
from mpreg_lab.view.formats.style import counted, line
from mpreg_lab.workflow.cell_lines import CellLines
from mpreg_lab.workflow.record import RunRecord, RunStatus, StepRecord, StepTable
from mpreg_lab.workflow.steps.names import line_of

from .gain import seconds
from .slowness import Slowness

_LONGEST_GAP_S = 0.05
"""Scheduling an item takes 3 to 12 ms. After a longer gap, a node has waited for something else."""


class CellTimes(NamedTuple):
    """What the notebook has measured of a cell.

    Attributes:
        sending_s: Its work on the variables before the run. `sent` names the largest one, if there is any.
        loading_s: Its work on the results after the run.
        is_throttled: Whether steps have a limit or a rate, so that gaps between them are intended.
    """

    total_s: float
    sending_s: float = 0.0
    loading_s: float = 0.0
    sent: str = ""
    is_throttled: bool = False


class _Span(NamedTuple):
    """A time in which a slot has worked. `cause` is the row of the step to blame. None: the user's function ran."""

    start_s: float
    end_s: float
    cause: int | None


def lost_time(record: RunRecord, times: CellTimes) -> Slowness | None:
    """Return a message if the own work took several seconds, and over a third of a cell that has succeeded."""
    cell = record.cell
    table = record.table
    if cell is None or record.status is not RunStatus.DONE or record.faults:
        return None
    spans = list(_spans(table, cell, counts_gaps=not (times.is_throttled or cell.jobs or table.earlier)))
    own_s = min(times.total_s, _own_elapsed_s(spans) + times.sending_s + times.loading_s)
    if own_s <= max(WORTH_ADVICE_S, times.total_s / 3):
        return None
    cause = _main_cause(record, cell, spans, times)
    text = (
        f"Copies, checks and scheduling took {seconds(own_s)} of this cell's {seconds(times.total_s)}, above all for "
        f"{cause}."
    )
    return Slowness("overhead", f"{cause} {cell.identities}", text)


def _spans(table: StepTable, cell: CellLines, *, counts_gaps: bool) -> Iterator[_Span]:
    free_s: dict[str | None, float] = {}
    for row in sorted(range(len(table)), key=lambda row: table.started_s[row] or 0.0):
        step = StepRecord(table, row)
        if step.started_s is None or step.ended_s is None:
            continue
        overhead = table.overhead(row)
        arrived_s = step.started_s - overhead.before_s
        left_s = step.ended_s + overhead.after_s + overhead.packing_s
        is_item = line_of(step.name) != step.name
        previous_s = free_s.get(step.node, arrived_s)
        if counts_gaps and is_item and 0 < arrived_s - previous_s <= _LONGEST_GAP_S:
            yield _Span(previous_s, arrived_s, row)
        free_s[step.node] = max(previous_s, left_s)
        yield _Span(step.started_s, step.ended_s, row if cell.is_part(step.name) else None)
        if overhead.total_s:
            given = row if is_item else max(table.needs[row], key=lambda need: _weight(table, need), default=row)
            yield _Span(arrived_s, step.started_s, given)
            # The arguments are compared again afterwards, which takes at most as long as it did before.
            compared_s = step.ended_s + min(overhead.before_s, overhead.after_s)
            yield _Span(step.ended_s, compared_s, given)
            yield _Span(compared_s, left_s, row)


def _weight(table: StepTable, row: int) -> tuple[int, float]:
    """Return a key that sorts results by their cost. Sizes are only known between processes."""
    usage = StepRecord(table, row).usage
    return usage.out_bytes or 0, usage.overhead.after_s + usage.overhead.packing_s


def _own_elapsed_s(spans: list[_Span]) -> float:
    """Divide each moment among the slots that were busy then, and return the part of the own work."""
    edges = [(span.start_s, 1, span.cause is not None) for span in spans]
    edges += [(span.end_s, -1, span.cause is not None) for span in spans]
    total_s = 0.0
    previous_s = 0.0
    busy = 0
    own = 0
    for at_s, change, is_own in sorted(edges):
        if busy > 0:
            total_s += (at_s - previous_s) * own / busy
        previous_s = at_s
        busy += change
        own += change * is_own
    return total_s


def _main_cause(record: RunRecord, cell: CellLines, spans: list[_Span], times: CellTimes) -> str:
    table = record.table
    by_line = defaultdict[str, float](float)
    for span in spans:
        if span.cause is not None:
            name = table.names[span.cause]
            by_line[name if name in cell.lines else line_of(name)] += span.end_s - span.start_s
    largest = table.names[max(range(len(table)), key=lambda row: _weight(table, row))]
    by_line[largest if largest in cell.lines else line_of(largest)] += times.loading_s
    by_words = defaultdict[str, float](float)
    for each, spent_s in by_line.items():
        by_words[_in_words(record, cell, each)] += spent_s
    cause = max(by_words, key=by_words.__getitem__)
    # What takes long to send also takes long to load and to compare, in the steps that receive it.
    if times.sent and 10 * times.sending_s > by_words[cause]:
        return f"{cause} and the input `{times.sent}`"
    return cause


def _in_words(record: RunRecord, cell: CellLines, name: str) -> str:
    """Name a value by its variable, so that its versions count together, and a loop by its line."""
    found = cell.lines.get(name)
    if found is None:
        return "the results of earlier cells"
    if (group := record.group(name)) is not None:
        rests = (each for each in cell.lines.values() if any(name in stages for stages in each.stages))
        return f"the loop over {counted(len(group.steps), 'item')} in {next(rests, found).place}"
    variable = name.partition(" (")[0]
    if variable.isidentifier() and (found.is_part or not found.is_helper):
        return f"`{variable}`"
    return f"`{line(found.label, 40)}` in {found.place}"
