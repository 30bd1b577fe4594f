"""Convert tabular results for reports, which show more rows and digits than a preview."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from itertools import islice
from numbers import Number
from typing import Any

from .style import counted, line
from .values import Preview, short_text

MOST_ROWS = 1000
MOST_COLUMNS = 50
_CELL = 500

_Table = tuple[Sequence[object], Sequence[Sequence[object]], int, int]
"""The names of the first columns, the first rows, and the numbers of rows and columns of the whole table."""


def full_table(value: object, digits: int = 12) -> Preview | None:
    """Return a table with up to 1,000 rows and 50 columns. None if the value is not tabular. Never raises."""
    try:
        found = _table(value)
        if found is None:
            return None
        names, rows, row_count, column_count = found
        return Preview(
            "table",
            "list" if isinstance(value, list) else line(type(value).__name__),
            f"{counted(row_count, 'row')}, {counted(column_count, 'column')}",
            columns=tuple(line(str(name), _CELL) for name in names),
            numeric=tuple(any(_is_number(row[i]) for row in rows) for i in range(len(names))),
            rows=tuple(tuple(_cell(cell, digits) for cell in row) for row in rows),
            cut=row_count > MOST_ROWS or column_count > MOST_COLUMNS,
        )
    except Exception:  # noqa: BLE001 - __len__, __str__ and the like are a user's functions
        return None


def _table(value: Any) -> _Table | None:
    match type(value).__module__.partition(".")[0], type(value).__name__:
        case ("pandas" | "polars", "Series"):
            return _table(value.to_frame())
        case ("pandas", "DataFrame"):
            head = value.iloc[:MOST_ROWS, :MOST_COLUMNS]
            labels = head.index if head.index.nlevels > 1 else zip(head.index)
            rows = [(*label, *row) for label, (_, *row) in zip(labels, head.itertuples(name=None), strict=True)]
            index = ["" if name is None else name for name in head.index.names]
            return [*index, *head.columns], rows, value.shape[0], value.shape[1]
        case ("polars", "DataFrame"):
            head = value[:MOST_ROWS, :MOST_COLUMNS]
            return head.columns, head.rows(), value.height, value.width
        case ("pyarrow", "Table"):
            columns = [column.to_pylist() for column in value.slice(0, MOST_ROWS).columns[:MOST_COLUMNS]]
            return (
                value.column_names[:MOST_COLUMNS],
                list(zip(*columns, strict=True)),
                value.num_rows,
                value.num_columns,
            )
    if isinstance(value, Mapping) and value:
        items = dict(islice(value.items(), MOST_ROWS))
        if not _are_records(list(items.values())):
            return ["", "value"], list(items.items()), len(value), 1
        names, records, _, width = _records(list(items.values()))
        return ["", *names], [(key, *row) for key, row in zip(items, records, strict=True)], len(value), width
    return _records(value) if isinstance(value, (list, tuple)) and _are_records(value) else None


def _are_records(values: Sequence[object]) -> bool:
    return bool(values) and all(isinstance(value, Mapping) and value for value in values[:MOST_ROWS])


def _records(records: Sequence[Mapping[Any, Any]]) -> _Table:
    head = records[:MOST_ROWS]
    keys = list(dict.fromkeys(key for record in head for key in record))
    names = keys[:MOST_COLUMNS]
    return names, [[record.get(name, "") for name in names] for record in head], len(records), len(keys)


def _is_number(value: object) -> bool:
    return isinstance(value, Number) and not isinstance(value, bool)


def _cell(value: object, digits: int) -> str:
    if isinstance(value, float):
        return f"{value:.{digits}g}"
    is_container = isinstance(value, (list, tuple, dict, set, bytes)) or getattr(value, "shape", ()) != ()
    is_object = type(value).__str__ is object.__str__ and not isinstance(value, Number)
    return line(short_text(value, _CELL) if is_container or is_object else str(value), _CELL)
