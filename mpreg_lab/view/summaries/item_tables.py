"""The tables of the tab Results: a row for each item of a fan-out or a loop. See also item_tables.js.

A page asks for the rows that it shows. They are in no trait, so a notebook is never saved with them.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping, Sequence
from itertools import islice
from typing import Annotated, NamedTuple

import msgspec

from mpreg_lab.view.formats.cells import MOST_COLUMNS, Cell
from mpreg_lab.view.formats.style import counted, duration, line
from mpreg_lab.workflow.record import StepRecord, StepStatus

from .reasons import reason_of, saved_s


class Item(NamedTuple):
    """An item of a fan-out, or an iteration of a loop."""

    position: int
    step: StepRecord
    variables: Mapping[str, Cell]
    results: Mapping[str, Cell]


class ItemQuery(msgspec.Struct, frozen=True):
    """What a table shows.

    Attributes:
        words: Each of them must occur in the row, in any case. `C=10` selects a value of a column.
        order: The heading of the column to sort by. Rows without a value there come last.
    """

    words: str = ""
    order: str = "#"
    descending: bool = False
    limit: Annotated[int, msgspec.Meta(ge=1, le=5000)] = 200


class ItemRow(msgspec.Struct, frozen=True):
    """The texts of an item. `step` is its row in the run."""

    step: int
    status: StepStatus
    texts: list[str]


class ItemPage(msgspec.Struct, frozen=True):
    """The first rows of a table that match a query.

    Attributes:
        note: How many items there are, and how many of them are shown.
        has_more: Whether a higher limit would show more rows.
        is_loading: Whether results are still on their nodes, so that the page should ask again.
    """

    name: str
    columns: list[str]
    numeric: list[bool]
    rows: list[ItemRow]
    note: str
    has_more: bool
    is_loading: bool


class ItemTable(NamedTuple):
    """The first items of a fan-out or a loop, and the number of all."""

    name: str
    items: Sequence[Item]
    total: int
    noun: str = "item"
    is_loading: bool = False


_TIME = "Time"
_OWN_HEADINGS = ("#", _TIME, "Status", "Why")


def item_page(table: ItemTable, query: ItemQuery) -> ItemPage:
    """Answer a query."""
    columns = _columns(table.items)

    def texts_at(at: int) -> list[str]:
        return [_text(heading, cells[at]) for heading, cells in columns.items()]

    found = list(range(len(table.items)))
    if words := query.words.lower().split():
        found = [at for at in found if _matches(words, columns, texts_at(at))]
    found = _sorted(found, columns.get(query.order, columns["#"]), descending=query.descending)
    rows = []
    for at in found[: query.limit]:
        step = table.items[at].step
        rows.append(ItemRow(step._key, step.status, texts_at(at)))
    numeric = [all(cell is None or type(cell) in (int, float) for cell in cells) for cells in columns.values()]
    note = _note(table, len(found), len(rows))
    return ItemPage(table.name, list(columns), numeric, rows, note, len(rows) < len(found), table.is_loading)


def _columns(items: Sequence[Item]) -> dict[str, list[Cell]]:
    """Return the cells by their headings. Empty columns are left out."""
    columns: dict[str, list[Cell]] = {"#": [item.position for item in items]}
    for rows in ([item.variables for item in items], [item.results for item in items]):
        for name in islice(dict.fromkeys(name for row in rows for name in row), MOST_COLUMNS):
            cells = [row.get(name) for row in rows]
            heading = line(name, 40)
            if _repeats(cells, columns.get(heading)):
                continue
            while heading in columns or heading in _OWN_HEADINGS:
                heading += "_"
            columns[heading] = cells
    steps = [item.step for item in items]
    columns[_TIME] = [saved_s(step) or step.ran_s for step in steps]
    if any(step.status is not StepStatus.DONE for step in steps):
        columns["Status"] = [step.status.value for step in steps]
    columns["Why"] = [_why(step) or None for step in steps]
    return {name: cells for name, cells in columns.items() if name == "#" or cells.count(None) < len(cells)}


def _repeats(cells: list[Cell], earlier: list[Cell] | None) -> bool:
    """Whether a result only repeats a variable, as in `{"depth": depth, "score": score}`."""
    return earlier is not None and all(cell in (None, other) for cell, other in zip(cells, earlier, strict=True))


def _why(step: StepRecord) -> str:
    if step.failure is not None:
        return f"{step.failure.type_name}: {step.failure.message}"
    return reason_of(step).replace("`", "")


def _text(heading: str, cell: Cell) -> str:
    if cell is None:
        return ""
    if type(cell) is float:
        return duration(cell) if heading == _TIME else f"{cell:.6g}"
    return line(str(cell), 200)


def _matches(words: Sequence[str], headings: Iterable[str], texts: Sequence[str]) -> bool:
    whole = " ".join(texts).lower()
    pairs = {f"{heading}={text}".lower() for heading, text in zip(headings, texts, strict=True)}
    return all(word in whole or word in pairs for word in words)


def _sorted(positions: Sequence[int], cells: Sequence[Cell], *, descending: bool) -> list[int]:
    known = []
    unknown = []
    for at in positions:
        cell = cells[at]
        if cell is None or (type(cell) is float and math.isnan(cell)):
            unknown.append(at)
        else:
            known.append(at)
    # Numbers and texts cannot be compared with each other.
    known.sort(key=lambda at: (type(cells[at]) is str, cells[at]), reverse=descending)
    return known + unknown


def _note(table: ItemTable, matching: int, shown: int) -> str:
    note = counted(table.total, table.noun)
    if len(table.items) < table.total:
        note = f"the first {len(table.items):,} of {note}"
    if matching < len(table.items):
        note = f"{matching:,} of {note}"
    if shown < matching:
        note += f", {shown:,} are shown"
    if table.is_loading:
        note += ". Loading results…"
    return note
