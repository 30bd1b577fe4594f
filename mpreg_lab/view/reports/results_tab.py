"""What the tab Results asks and receives: the variables of a cell, and the chosen one. See also results_tab.js.

None of this is in a trait. A notebook is only saved with `SavedVariables`, as a part of the static view.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Annotated

import msgspec

from mpreg_lab.view.drawing.sweeps import SweepChart, sweep_chart
from mpreg_lab.view.formats.cells import result_cells
from mpreg_lab.view.formats.excerpts import Excerpt, TableQuery
from mpreg_lab.view.formats.exports import Export, Target
from mpreg_lab.view.formats.row_queries import note_on_filter
from mpreg_lab.view.formats.style import counted
from mpreg_lab.view.summaries.item_tables import (
    ChartQuery,
    Columns,
    Item,
    ItemPage,
    ItemQuery,
    ItemTable,
    columns_of,
    item_page,
    matching,
)
from mpreg_lab.view.summaries.iterations import IterationsRecord
from mpreg_lab.workflow.record import RunRecord, StepStatus

_FINISHED = {status for status in StepStatus if status.succeeded} | {StepStatus.FAILED}
_MOST_SAVED = 2000
"""A larger fan-out has a chart only in the tab Results, because a cell must not wait for it."""


class Variable(msgspec.Struct, frozen=True):
    """An entry of the list.

    Attributes:
        key: The name of the step or fan-out. `name` is its printable form.
        type_name, size: Empty if they are not known.
        step: Its row in the view, if it has one.
    """

    key: str
    name: str
    status: StepStatus
    type_name: str = ""
    size: str = ""
    step: int | None = None


class SavedVariables(msgspec.Struct, frozen=True):
    """What a saved notebook or a report has of the tab. The list has no values, because they can be secrets.

    Attributes:
        omitted: The number of variables that the list has no room for.
        charts: Those of the fan-outs, by their names.
        unplotted: The fan-outs whose results would have taken too long to load.
    """

    variables: list[Variable] = []
    omitted: int = 0
    charts: dict[str, SweepChart] = {}
    unplotted: list[str] = []


class ResultsQuery(msgspec.Struct, frozen=True):
    """What a page shows.

    Attributes:
        key: The chosen variable. Empty: the kernel chooses the most informative one.
        first_row, table: Of a table or an array.
        target: Where all rows of the variable go. The answer then has only `export`.
        version: That of the last answer.
    """

    key: str = ""
    items: ItemQuery = ItemQuery()
    first_row: Annotated[int, msgspec.Meta(ge=0)] = 0
    version: str = ""
    table: TableQuery = TableQuery()
    target: Target | None = None


class ItemFigure(msgspec.Struct, frozen=True):
    """The figure that an item has returned, as a data URI."""

    step: int
    image: str


class ResultsPage(msgspec.Struct, frozen=True):
    """The answer to a query.

    Attributes:
        key: The variable that is shown. A fan-out has `items`, and perhaps `chart` and `figures`. Others have `value`.
        version: Identifies `value` and `figures`. They can be large, and are left out if the page has them.
        note: Why there is no value.
        omitted: The number of variables that the list has no room for.
        is_loading: Whether the page should ask again.
    """

    variables: list[Variable]
    key: str
    items: ItemPage | None = None
    chart: SweepChart | None = None
    figures: list[ItemFigure] = []
    value: Excerpt | None = None
    version: str = ""
    note: str = ""
    omitted: int = 0
    is_loading: bool = False
    export: Export | None = None


def page_of_items(table: ItemTable, query: ItemQuery, variables: Sequence[Variable] = ()) -> ResultsPage:
    """Return the table of a fan-out, with a chart of the items that its filter accepts."""
    whole = columns_of(table.items, table.name)
    columns = matching(whole, query.words)
    items = item_page(table, query, columns)
    cells = list(whole.cells.values())
    if unread := note_on_filter(query.words, list(whole.cells), lambda at, rows: cells[at][: len(rows)], len(cells[0])):
        items = msgspec.structs.replace(items, note=f"{items.note}. {unread}")
    chart = _chart_of(table, columns, query.chart)
    return ResultsPage(list(variables), table.name, items, chart, is_loading=table.is_loading)


def saved_chart(table: ItemTable) -> SweepChart | None:
    """Return the chart of a fan-out for a page without a kernel."""
    return _chart_of(table, columns_of(table.items, table.name), None)


def _chart_of(table: ItemTable, columns: Columns, query: ChartQuery | None) -> SweepChart | None:
    """Return a chart. If it lacks items, it says so and names no best, because one of these could be better."""
    unfinished = sum(item.step is not None and item.step.status not in _FINISHED for item in table.items)
    coverage = table.coverage
    if not coverage and unfinished:
        coverage = f"It covers only {len(table.items) - unfinished:,} of {counted(table.total, table.noun)}."
    chart = sweep_chart(columns, query, table.name, is_partial=bool(coverage) or table.is_loading)
    return chart and msgspec.structs.replace(chart, note=f"{coverage} {chart.note}".strip())


def chart_of_result(record: RunRecord, name: str, results: Mapping[str, object]) -> SweepChart | None:
    """Return the chart of a fan-out whose results a view has without a click. None for other results."""
    values = results.get(name)
    if values is not None and isinstance(record, IterationsRecord):
        return saved_chart(record.item_table())
    if type(values) is not list or len(values) > _MOST_SAVED or (whole := record.group(name)) is None:
        return None
    group = record.present(whole)
    if len(values) != len(group.steps):
        return None
    columns = group.parameters
    items = [
        Item(at, None, {key: column[at] for key, column in columns.items()}, result_cells(value))
        for at, value in enumerate(values)
    ]
    return sweep_chart(columns_of(items), name=name)
