"""Convert tabular results for reports and the tab Results, which show more than a preview."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from numbers import Number

from msgspec.structs import replace

from .spreads import float_text
from .style import counted, line
from .table_readers import TableReader, reader_of
from .values import Preview, short_text

MOST_ROWS = 1000
MOST_COLUMNS = 50
_CELL = 500


def full_table(value: object) -> Preview | None:
    """Return a table with up to 1,000 rows and 50 columns. None if the value is not tabular. Never raises."""
    try:
        reader = None if type(value).__name__ == "ndarray" else reader_of(value)
        if reader is None:
            return None
        table = table_of(value, reader, range(min(reader.count, MOST_ROWS)), _report_text)
        return replace(table, cut=table.cut or reader.count > MOST_ROWS)
    except Exception:  # noqa: BLE001 - __len__, __str__ and the like are a user's functions
        return None


def table_of(value: object, reader: TableReader, positions: Sequence[int], as_text: Callable[[float], str]) -> Preview:
    """Return some rows of a value, with up to 50 columns."""
    names = reader.headings[: reader.labels + MOST_COLUMNS]
    rows = list(zip(*(reader.cells(at, positions) for at in range(len(names))), strict=True)) if positions else []
    return Preview(
        "table",
        "list" if isinstance(value, list) else line(type(value).__name__),
        f"{counted(reader.count, 'row')}, {counted(len(reader.headings) - reader.labels, 'column')}",
        columns=tuple(line(name, _CELL) for name in names),
        numeric=tuple(any(_is_number(row[i]) for row in rows) for i in range(len(names))),
        rows=tuple(tuple(_cell(cell, as_text) for cell in row) for row in rows),
        cut=len(names) < len(reader.headings),
    )


def _report_text(value: float) -> str:
    return f"{value:.12g}" if abs(value) < 1e10 else float_text(value)


def _is_number(value: object) -> bool:
    return isinstance(value, Number) and not isinstance(value, bool)


def _cell(value: object, as_text: Callable[[float], str]) -> str:
    if isinstance(value, float):
        return as_text(value)
    is_container = isinstance(value, (list, tuple, dict, set, bytes)) or getattr(value, "shape", ()) != ()
    is_object = type(value).__str__ is object.__str__ and not isinstance(value, Number)
    return line(short_text(value, _CELL) if is_container or is_object else str(value), _CELL)
