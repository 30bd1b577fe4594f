"""Filters and sorts the steps of a run that is too large for a page to do so. See also table_tabs.js."""

from __future__ import annotations

from array import array
from collections.abc import Callable, Iterable, Sequence
from heapq import nlargest, nsmallest
from itertools import chain, compress, islice, repeat
from operator import contains, itemgetter
from typing import Annotated, Any

import msgspec

from mpreg_lab.view.formats.style import line
from mpreg_lab.workflow.columns import read
from mpreg_lab.workflow.record import Fallback, RunRecord, StepRecord, StepTable

from .reasons import reason_of
from .skipped_calls import leaves_out_item
from .stretches import Stretch, stretches


class StepQuery(msgspec.Struct, frozen=True):
    """What the tab Steps shows.

    Attributes:
        words: Each of them must occur in the row, in any case.
        order: The heading of the column to sort by. Rows without a value there come last.
    """

    words: str = ""
    order: str = "Step"
    descending: bool = False
    limit: Annotated[int, msgspec.Meta(ge=1, le=5000)] = 200


class StepPage(msgspec.Struct, frozen=True):
    """The first rows that match a query, and the number of all."""

    rows: list[int]
    matching: int
    note: str


def step_page(record: RunRecord, query: StepQuery) -> StepPage:
    """Answer a query."""
    table = record.table
    words = query.words.lower().split()
    found = [(each, rows) for each in stretches(table) if (rows := _matching(record, each, words))]
    matching = sum([len(rows) for _, rows in found])
    note = "The values of so many items are not searched" if words and record.items else ""
    value_of = (_TEXTS | _NUMBERS).get(query.order)
    if value_of is None:
        parts = [rows[::-1] for _, rows in reversed(found)] if query.descending else [rows for _, rows in found]
        return StepPage(list(islice(chain.from_iterable(parts), query.limit)), matching, note)
    pairs: list[Iterable[tuple[Any, int]]] = []
    without_value = []
    for stretch, rows in found:
        value = value_of(StepRecord(table, rows[0]))
        if query.order == "Ran" and value is None and stretch.started_s[0] is not None:
            value = record.now_s - stretch.started_s[0]
        if value in (None, ""):
            without_value.append(rows)
        else:
            pairs.append(_with_values(table, stretch, rows, query, value))
    first = (nlargest if query.descending else nsmallest)(query.limit, chain.from_iterable(pairs), key=itemgetter(0))
    return StepPage(list(islice(chain(map(itemgetter(1), first), *without_value), query.limit)), matching, note)


def _with_values(
    table: StepTable, stretch: Stretch, rows: Sequence[int], query: StepQuery, first: object
) -> Iterable[tuple[Any, int]]:
    """Yield some rows of a stretch with their values, given that of the first one."""
    if len(rows) == 1 or query.order not in ("Ran", "Queued"):
        yield from zip(repeat(first), rows[: query.limit])
        return
    values = stretch.ran_s
    if query.order == "Queued":
        values = map(float(table.ready_s[rows[0]] or 0.0).__rsub__, stretch.started_s)
    pairs = zip(values, stretch.rows, strict=True)
    yield from compress(pairs, map(set(rows).__contains__, stretch.rows))


def _matching(record: RunRecord, stretch: Stretch, words: Sequence[str]) -> Sequence[int]:
    if not words:
        return stretch.rows
    step = StepRecord(record.table, stretch.rows[0])
    shared = " ".join([text(step) for text in _TEXTS.values()]).lower()
    others = [word for word in words if word not in shared]
    if not others:
        return stretch.rows
    matching = array("q")
    for first in range(0, len(stretch.rows), _NAMES_AT_ONCE):
        rows: Sequence[int] = stretch.rows[first : first + _NAMES_AT_ONCE]
        names = read(record.table.names, rows)
        titles = list(map(str.lower, map(record.title, names) if record.other_groups else names))
        for word in others:
            has_word = list(map(contains, titles, repeat(word)))
            rows = list(compress(rows, has_word))
            titles = list(compress(titles, has_word))
        matching.extend(rows)
    return matching


def instead(fallback: Fallback | None) -> str:
    """Return what later steps receive in place of a result. Empty: the result itself."""
    if fallback is None:
        return ""
    return (
        "left out"
        if fallback.is_left_out or leaves_out_item(fallback)
        else f"replaced by {line(repr(fallback.value), 80)}"
    )


def _error(step: StepRecord) -> str:
    if step.failure is not None:
        return f"{step.failure.type_name}: {step.failure.message}"
    return "" if step.because is None else f"needs {step.because}"


_NAMES_AT_ONCE = 10_000
_TEXTS: dict[str, Callable[[StepRecord], Any]] = {
    "Status": lambda step: step.status,
    "Waits for": lambda step: step.waits_for,
    "Result": lambda step: instead(step.fallback),
    "Function": lambda step: step.plan.function,
    "Node": lambda step: step.node or "",
    "Resources": lambda step: ", ".join(step.plan.resources),
    "Why": reason_of,
    "Error": _error,
}
_NUMBERS: dict[str, Callable[[StepRecord], Any]] = {
    "Attempts": lambda step: step.attempts,
    "Queued": lambda step: step.queued_s,
    "Ran": lambda step: step.ran_s,
    "Memory": lambda step: step.usage.memory_bytes,
}
