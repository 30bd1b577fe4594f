"""The tables of the tab Results: a row for each item of a fan-out or a loop. See also item_tables.js.

A page asks for the rows that it shows. They are in no trait, so a notebook is never saved with them.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from decimal import Decimal
from itertools import chain, islice
from typing import Annotated, Any, NamedTuple

import msgspec

from mpreg_lab.view.formats.cells import MOST_COLUMNS, Cell, is_summary
from mpreg_lab.view.formats.exports import Export, Target, export
from mpreg_lab.view.formats.row_queries import TIME, matching_rows, sorted_rows
from mpreg_lab.view.formats.spreads import Spread, float_text, spread_of
from mpreg_lab.view.formats.style import counted, duration, line
from mpreg_lab.workflow.record import StepRecord, StepStatus
from mpreg_lab.workflow.steps.masking import Mask

from .reasons import reason_of, saved_s


class Item(NamedTuple):
    """An item of a fan-out, or an iteration of a loop. `step` is None if it has no step of its own.

    Attributes:
        is_in_view: Whether the view has its step. That of another inner loop only gives it a time and a status.
    """

    position: int
    step: StepRecord | None
    variables: Mapping[str, Cell]
    results: Mapping[str, Cell]
    is_in_view: bool = True


class ChartQuery(msgspec.Struct, frozen=True):
    """The columns that the user has chosen for the chart. None: no choice. See `ChartColumns`.

    Attributes:
        fixed: For further parameters, the chosen one of `Selector.values`.
    """

    result: str | None = None
    first: str | None = None
    second: str | None = None
    fixed: dict[str, str] = {}


class ItemQuery(msgspec.Struct, frozen=True):
    """What a table shows.

    Attributes:
        words: See `matching_rows`.
        order: The heading of the column to sort by. Rows without a value there come last.
        selected: The numbers of the items that were clicked in the chart. One is shown among the others, also beyond
            the limit. Several are shown alone.
    """

    words: str = ""
    order: str = "#"
    descending: bool = False
    limit: Annotated[int, msgspec.Meta(ge=1, le=5000)] = 200
    selected: frozenset[int] = frozenset()
    chart: ChartQuery = ChartQuery()


class ItemRow(msgspec.Struct, frozen=True):
    """The texts of an item. `step` is its row in the run."""

    number: int
    step: int | None
    status: StepStatus
    texts: list[str]


class ItemPage(msgspec.Struct, frozen=True):
    """The first rows of a table that match a query.

    Attributes:
        spreads: The histogram of each numeric column.
        note: How many items there are, and how many of them are shown.
        has_more: Whether a higher limit would show more rows.
        is_loading: Whether results are still on their nodes, so that the page should ask again.
    """

    name: str
    columns: list[str]
    numeric: list[bool]
    spreads: list[Spread | None]
    rows: list[ItemRow]
    note: str
    has_more: bool
    is_loading: bool


class ItemTable(NamedTuple):
    """The first items of a fan-out or a loop, and the number of all.

    Attributes:
        lacks_results: Whether a remark stands for some results of an export.
        lacking: What it lacks apart from the last items, such as `some combinations`. May be empty.
    """

    name: str
    items: Sequence[Item]
    total: int
    noun: str = "item"
    is_loading: bool = False
    lacks_results: bool = False
    lacking: str = ""

    @property
    def coverage(self) -> str:
        """What it lacks, as a sentence. Empty if it has all rows."""
        if len(self.items) < self.total:
            return f"It covers only {len(self.items):,} of {counted(self.total, self.noun)}."
        return f"It is partial, and lacks {self.lacking}." if self.lacking else ""


class Columns(NamedTuple):
    """The cells of some items by their headings.

    Attributes:
        variables, results: The headings of these columns. The others are the number, the time and the status.
    """

    items: Sequence[Item]
    cells: dict[str, list[Cell]]
    variables: list[str]
    results: list[str]


_OWN_HEADINGS = ("#", TIME, "Status", "Why")
_NUMBER = re.compile(r"-?(?:(?:0|[1-9]\d*)(?:\.\d+)?(?:E[+-]\d+)?|NaN|Infinity)|(-?\d+)/([1-9]\d*)", re.ASCII)
"""Matches the text of a Decimal or a Fraction."""


def item_page(table: ItemTable, query: ItemQuery, columns: Columns | None = None) -> ItemPage:
    """Answer a query.

    Args:
        columns: Those of the items that match its words, if the caller has them.
    """
    columns = columns or matching(columns_of(table.items, table.name), query.words)
    items, cells, _, _ = with_numbers(columns)
    found = _ordered(items, cells, query)
    shown = found[: query.limit]
    if len(query.selected) == 1:
        shown += [at for at in found[query.limit :] if items[at].position in query.selected]
    rows = [_row(items[at], _texts(columns, at)) for at in shown]
    numeric = [is_numeric(column) for column in cells.values()]
    spreads = [
        spread_of(cells[name]) if wanted and name != "#" else None for name, wanted in zip(cells, numeric, strict=True)
    ]
    if TIME in cells and (times := spreads[at := list(cells).index(TIME)]) is not None:
        known_s = [cell for cell in cells[TIME] if type(cell) is float]
        spreads[at] = Spread(times.counts, duration(min(known_s)), duration(max(known_s)))
    note = _note(table, len(found), len(rows))
    return ItemPage(table.name, list(cells), numeric, spreads, rows, note, len(rows) < len(found), table.is_loading)


def export_items(table: ItemTable, whole: ItemTable, query: ItemQuery, target: Target, code: str) -> Export:
    """Write all rows that match a query. See `export` for the last arguments.

    Args:
        whole: The same items with results that are not shortened, or `table` if only its cells were kept.
    """
    lacking = f"The table has only {len(table.items):,} of {counted(table.total, table.noun)}. For all of them: {code}"
    if len(table.items) < table.total and target == "file":
        return Export("", lacking)
    items, cells, _, _ = with_numbers(matching(columns_of(table.items, table.name), query.words))
    mask = Mask()
    columns = columns_of(whole.items, whole.name, mask)
    written = columns.cells | (_with_decimals(columns) if whole is table else {})
    by_number = {row[0]: row for row in zip(*written.values(), strict=True)}
    rows = [by_number[items[at].position] for at in _ordered(items, cells, query)]
    headings = [f"{TIME} (s)" if name == TIME else name for name in written]
    found = export(headings, [list(zip(*rows, strict=True))], len(rows), target, code, mask)
    if len(table.items) < table.total:
        return Export(found.text, f"{found.note} {lacking}")
    if table.lacking:
        return Export(found.text, f"{found.note} {table.coverage}")
    if found.text and (whole.lacks_results or _has_summaries(whole.items, table.items)):
        return Export(found.text, f"{found.note} Long values are shortened or missing. For whole ones: {code}")
    return found


def _with_decimals(columns: Columns) -> dict[str, list[Any]]:
    """Return the results that are texts of Decimals as numbers. As a text, `19.90` would get an apostrophe."""
    return {
        name: [Decimal(cell) if type(cell) is str and "/" not in cell else cell for cell in columns.cells[name]]
        for name in columns.results
        if _as_numbers(columns.cells[name])
    }


def _has_summaries(items: Sequence[Item], shown: Sequence[Item]) -> bool:
    """Variables are always as they are shown, and so are results that could not be loaded again."""
    rows = [item.variables for item in items]
    rows += [item.results for item, short in zip(items, shown, strict=False) if item is short]
    return any(is_summary(cell) for row in rows for cell in row.values())


def _ordered(items: Sequence[Item], cells: Mapping[str, Sequence[Cell]], query: ItemQuery) -> list[int]:
    found = [at for at, item in enumerate(items) if len(query.selected) < 2 or item.position in query.selected]
    return sorted_rows(found, cells.get(query.order, cells["#"]), descending=query.descending)


def columns_of(items: Sequence[Item], variable: str = "", mask: Mask | None = None) -> Columns:
    """Return the columns of items, without secrets. Empty ones are left out.

    Args:
        variable: The name of the list of their results.
    """
    mask = mask or Mask()
    columns: dict[str, list[Cell]] = {"#": [item.position for item in items]}
    variables = _add_columns(columns, [item.variables for item in items])
    results = _add_columns(columns, [item.results for item in items])
    steps = [item.step for item in items if item.step is not None]
    own: dict[str, list[Cell]] = {TIME: [saved_s(step) or step.ran_s for step in steps]}
    if any(step.status is not StepStatus.DONE for step in steps):
        own["Status"] = [step.status.value for step in steps]
    own["Why"] = [_why(step) or None for step in steps]
    columns |= {name: cells for name, cells in own.items() if cells.count(None) < len(cells)}
    for name, cells in columns.items():
        if name not in ("#", TIME):
            heading = variable if name == "result" else name
            columns[name] = list(mask.column(cells, heading, are_results=name in results))
    return Columns(items, columns, variables, results)


def matching(columns: Columns, words: str) -> Columns:
    """Return the columns with only the items that a filter accepts."""
    if not words:
        return columns
    items, cells, variables, results = columns
    searched = with_numbers(columns).cells.copy()
    if TIME in cells and TIME.lower() not in words.lower():  # A condition compares seconds, and a word finds the text.
        searched[TIME] = [_text(TIME, cell) for cell in cells[TIME]]
    found = matching_rows(words, list(searched), list(searched.values()).__getitem__, len(items))
    kept = {name: [column[at] for at in found] for name, column in cells.items()}
    return Columns([items[at] for at in found], kept, variables, results)


def with_numbers(columns: Columns) -> Columns:
    """Return the columns with numbers in place of results that are Decimals or Fractions. Their cells are texts."""
    found = {name: numbers for name in columns.results if (numbers := _as_numbers(columns.cells[name]))}
    return columns._replace(cells=columns.cells | found)


def _as_numbers(cells: Sequence[Cell]) -> list[Cell] | None:
    """Return None if there is no such text, or another one. Mere digits are more likely a name, such as an ID."""
    numbers: dict[Cell, float] = {}
    for text in (cell for cell in cells if type(cell) is str):
        if (found := _NUMBER.fullmatch(text)) is None:
            return None
        numbers[text] = float(found[1]) / float(found[2]) if found[1] else float(text)
    if all(str(text).removeprefix("-").isdecimal() for text in numbers):
        return None
    return [numbers.get(cell, cell) for cell in cells]


def is_numeric(cells: Sequence[Cell]) -> bool:
    """Return whether all cells are numbers or empty."""
    return set(map(type, cells)) <= {int, float, type(None)}


def _add_columns(columns: dict[str, list[Cell]], rows: Sequence[Mapping[str, Cell]]) -> list[str]:
    """Add the columns of these rows, and return their headings."""
    added = []
    for name in islice(dict.fromkeys(chain.from_iterable(rows)), MOST_COLUMNS):
        cells = [row.get(name) for row in rows]
        heading = line(name, 40) or "_"
        if cells.count(None) == len(cells) or repeats(cells, columns.get(heading)):
            continue
        while heading in columns or heading in _OWN_HEADINGS:
            heading += "_"
        columns[heading] = cells
        added.append(heading)
    return added


def _row(item: Item, texts: list[str]) -> ItemRow:
    if item.step is None:
        return ItemRow(item.position, None, StepStatus.DONE, texts)
    return ItemRow(item.position, item.step._key if item.is_in_view else None, item.step.status, texts)


def _texts(columns: Columns, at: int) -> list[str]:
    """Return the texts of a row. None is a value of a parameter, but a result that is None may be yet to come."""
    return [
        "None" if cells[at] is None and heading in columns.items[at].variables else _text(heading, cells[at])
        for heading, cells in columns.cells.items()
    ]


def repeats(cells: list[Cell], earlier: list[Cell] | None) -> bool:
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
        return duration(cell) if heading == TIME else float_text(cell)
    return line(str(cell), 200)


def _note(table: ItemTable, matching: int, shown: int) -> str:
    note = counted(table.total, table.noun)
    if len(table.items) < table.total:
        note = f"the first {len(table.items):,} of {note}"
    if matching < len(table.items):
        note = f"{matching:,} of {note}"
    if shown < matching:
        note += f", {shown:,} are shown"
    if table.lacking:
        note += f". Partial: it lacks {table.lacking}"
    if table.is_loading:
        note += ". Loading results…"
    return note
