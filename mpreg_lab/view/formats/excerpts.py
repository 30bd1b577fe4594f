"""The part of a value that the tab Results shows: its type, its size, and a page of its rows.

The node that holds a large result makes its excerpt, so that the result stays there. An excerpt travels as plain data.
"""

from __future__ import annotations

import sys
from collections.abc import Mapping, Sequence
from numbers import Number
from typing import Annotated, Any

import msgspec

from mpreg_lab.workflow.steps.masking import Mask

from .cells import cell_of
from .colour_maps import array_picture, has_picture
from .exports import Export, Target, export, whole_cell
from .full_tables import MOST_COLUMNS, table_of
from .row_queries import note_on_filter
from .spreads import Spread, float_text, spread_of, spread_of_array
from .style import counted, line
from .table_readers import TableReader, reader_of
from .values import Preview, Sweep, is_picture, is_rich, masked_columns, result_preview, short_text

_TEXT = 4000
_MOST_COUNTED = 10_000
"""The most rows of a list of dicts that has histograms, and of any table that is saved with them."""
_TIMES = " \N{MULTIPLICATION SIGN} "
_TABLE_LIBRARIES = ("pandas", "polars", "pyarrow")
_MARK = "mpreg_lab excerpt"


class TableQuery(msgspec.Struct, frozen=True, omit_defaults=True):
    """Which rows of a table are wanted.

    Attributes:
        words: See `matching_rows`.
        order: The position of the column to sort by.
        target: Where all these rows go. None: a page of them is shown.
        name, code: For a target, the name of the value, and an expression for it.
    """

    words: str = ""
    order: Annotated[int, msgspec.Meta(ge=0)] | None = None
    descending: bool = False
    target: Target | None = None
    name: str = ""
    code: str = ""

    @property
    def text(self) -> str:
        """The form in which it travels. Empty: all rows in their order."""
        return "" if self == TableQuery() else msgspec.json.encode(self).decode()


class Excerpt(msgspec.Struct, frozen=True):
    """A value, or a part of it.

    Attributes:
        size: Its shape or its length, or the value itself if `is_scalar`.
        is_rich: Whether it shows itself as a picture or as HTML, for which the whole value is needed.
        preview: The rows from `first_row` on, or a text. None if only the type and the size were requested.
        row_count: The number of all rows that match, if `preview` has a page of them.
        types, spreads: For each column of `preview`, if it has any.
        image, html, height_px, note: See `Rendered`.
        can_select: Whether it has followed the query. Other values than tables do not.
        export: The answer to a query with a target.
    """

    type_name: str
    size: str
    is_picture: bool = False
    is_rich: bool = False
    preview: Preview | None = None
    first_row: int = 0
    row_count: int = 0
    types: list[str] = []
    spreads: list[Spread | None] = []
    image: str = ""
    html: str = ""
    height_px: int = 0
    note: str = ""
    is_scalar: bool = False
    can_select: bool = False
    export: Export | None = None


def excerpt_of(value: object, first_row: int, count: int, query: str = "") -> Excerpt:
    """Return so many rows of a value. With a count of 0, return only its type and size. Never raises."""
    name = line(type(value).__name__)
    try:
        is_scalar = isinstance(value, Number) or _shape(value) == ()
        found = Excerpt(name, _size(value), is_picture(value) or _is_image(value), is_rich(value), is_scalar=is_scalar)
        wanted = msgspec.json.decode(query or "{}", type=TableQuery)
        return _with_rows(found, value, first_row, count, wanted) if count else found
    except Exception:  # noqa: BLE001 - __len__, __getitem__ and the like are a user's functions
        return Excerpt(name, "", preview=result_preview(value, _TEXT) if count else None)


def spreads_by_heading(value: Any) -> dict[str, Spread]:
    """Return the histograms of the numeric columns of a small table. Never raises."""
    is_table = _kind(value)[1] in ("DataFrame", "Series", "Table") and _kind(value)[0] in _TABLE_LIBRARIES
    if not (is_table or type(value) in (list, Sweep)) or len(value) > _MOST_COUNTED:
        return {}
    if not is_table and not all(type(row) is dict and row for row in value):
        return {}  # A preview of a fan-out has only its first rows.
    found = excerpt_of(value, 0, 1)
    headings = () if found.preview is None else found.preview.columns
    pairs = zip(headings, found.spreads, strict=False)
    return {heading: spread for heading, spread in pairs if spread and headings.count(heading) == 1}


def to_plain(excerpt: Excerpt) -> dict[str, object]:
    """Return an excerpt in a form whose pickle names no class."""
    return {_MARK: msgspec.to_builtins(excerpt)}


def from_reply(reply: object, first_row: int, count: int, query: str = "") -> Excerpt:
    """Return the excerpt that a node has sent. A store sends the whole value instead."""
    if type(reply) is dict and _MARK in reply:
        return msgspec.convert(reply[_MARK], Excerpt)
    return excerpt_of(reply, first_row, count, query)


def _shape(value: Any) -> Any:
    shape = getattr(value, "shape", None) if hasattr(type(value), "shape") else None
    return shape if isinstance(shape, tuple) else None


def _size(value: Any) -> str:
    shape = _shape(value)
    if shape:
        return _TIMES.join(f"{length:,}" for length in shape)
    if shape == ():
        value = str(value) if _has_times(value) else value.item()
        if type(value) is str:
            return line(value, 24)
    if isinstance(value, float):
        return float_text(value)
    if _kind(value)[0] in ("decimal", "fractions") and isinstance(value, Number):
        return line(str(cell_of(value)), 24)
    if isinstance(value, Number) or shape == ():
        return line(short_text(value, 24), 24)
    if isinstance(value, (str, bytes, bytearray)):
        return counted(len(value), "character" if isinstance(value, str) else "byte")
    if isinstance(value, (list, tuple, set, frozenset, Mapping)):
        return counted(len(value), "item")
    if _kind(value) == ("matplotlib", "Figure"):
        return _TIMES.join(f"{side:.0f}" for side in value.bbox.size)
    if type(value).__module__.startswith("PIL.") and hasattr(value, "size"):
        return _TIMES.join(map(str, value.size))
    return ""


def _has_times(value: Any) -> bool:
    """Whether NumPy holds dates or durations. Its `item` and `tolist` turn those in nanoseconds into integers."""
    return _kind(value)[0] == "numpy" and value.dtype.kind in "mM"


def _kind(value: object) -> tuple[str, str]:
    return type(value).__module__.partition(".")[0], type(value).__name__


def _is_image(value: Any) -> bool:
    return _kind(value) == ("numpy", "ndarray") and value.ndim == 3 and has_picture(value)


def _with_rows(found: Excerpt, value: Any, first_row: int, count: int, query: TableQuery) -> Excerpt:
    library, name = _kind(value)
    is_frame = library in _TABLE_LIBRARIES and name in ("DataFrame", "Series", "Table")
    reader = reader_of(value) if is_frame or not found.is_rich else None
    if reader is None:
        return msgspec.structs.replace(found, preview=result_preview(value, _TEXT))
    rows = reader.select(query.words, query.order, descending=query.descending)
    if query.target is not None:
        return msgspec.structs.replace(found, export=_export(reader, rows, query, query.target))
    first_row = max(0, min(first_row, len(rows) - 1))
    table = table_of(value, reader, rows[first_row : first_row + count], float_text)
    types: list[str] = []
    image = ""
    if is_frame:
        about = table.note
        types, spreads = _frame_headings(value.to_frame() if name == "Series" else value, library)
    elif library == "numpy":
        about = f"shape {value.shape}, {line(str(value.dtype), 40)}"
        image = array_picture(value) if has_picture(value) else ""
        if image and value.ndim == 3:  # An image is only a picture, and a matrix has a picture too.
            return msgspec.structs.replace(found, preview=Preview("table", found.type_name, about), image=image)
        columns = value.reshape(reader.count, -1).T[:MOST_COLUMNS] if value.ndim <= 2 and not image else ()
        spreads = list(map(spread_of_array, columns))
    else:
        about = _size(value)
        spreads = _record_spreads(value, table)
    unread = note_on_filter(query.words, reader.headings, reader.cells, reader.count)
    return msgspec.structs.replace(
        found,
        is_rich=False,
        preview=msgspec.structs.replace(table, note=about),
        first_row=first_row,
        row_count=len(rows),
        types=[""] * (len(table.columns) - len(types)) + types,
        spreads=[*[None] * (len(table.columns) - len(spreads)), *spreads],
        image=image,
        note=unread or (f"The first {MOST_COLUMNS} columns are shown." if table.cut else ""),
        can_select=True,
    )


def _export(reader: TableReader, positions: Sequence[int], query: TableQuery, target: Target) -> Export:
    mask = Mask()
    whole = ([list(map(whole_cell, cells)) for cells in part] for part in reader.parts(positions))
    parts = (masked_columns(mask, reader.headings, part, query.name) for part in whole)
    code = reader.to_csv.format(value=query.code, file='"table.csv"')
    return export(reader.headings, parts, len(positions), target, code, mask)


def _frame_headings(frame: Any, library: str) -> tuple[list[str], list[Spread | None]]:
    """Return the type and the histogram of each column, without those of an index."""
    types = []
    spreads = []
    for at in range(min(frame.shape[1], MOST_COLUMNS)):
        if library == "pyarrow":
            column = frame.column(at)
            kind = str(column.type)
        else:
            column = frame.iloc[:, at] if library == "pandas" else frame.to_series(at)
            kind = str(column.dtype)
        types.append(line(kind, 20))
        is_numeric = kind.lower().startswith(("int", "uint", "float", "double"))
        has_numpy = "numpy" in sys.modules  # Polars does without it.
        spreads.append(spread_of_array(column) if is_numeric and has_numpy else None)
    return types, spreads


def _record_spreads(records: Any, table: Preview) -> list[Spread | None]:
    if isinstance(records, Mapping) or len(records) > _MOST_COUNTED:
        return []
    columns = ([row.get(name) for row in records if isinstance(row, Mapping)] for name in table.columns)
    return [spread_of(map(cell_of, column)) for column in columns]
