"""The part of a value that the tab Results shows: its type, its size, and a page of its rows.

The node that holds a large result makes its excerpt, so that the result stays there. An excerpt travels as plain data.
"""

from __future__ import annotations

import sys
from collections.abc import Mapping
from itertools import islice
from numbers import Number
from typing import Any

import msgspec

from .cells import cell_of
from .colour_maps import array_picture, has_picture
from .full_tables import MOST_COLUMNS, full_table
from .spreads import Spread, spread_of, spread_of_array
from .style import counted, line
from .values import Preview, Sweep, is_picture, is_rich, result_preview, short_text

_TEXT = 4000
_DIGITS = 6
_MOST_COUNTED = 10_000
"""The most rows of a list of dicts that has histograms, and of any table that is saved with them."""
_TIMES = " \N{MULTIPLICATION SIGN} "
_TABLE_LIBRARIES = ("pandas", "polars", "pyarrow")
_MARK = "mpreg_lab excerpt"


class Excerpt(msgspec.Struct, frozen=True):
    """A value, or a part of it.

    Attributes:
        size: Its shape or its length, or the value itself if `is_scalar`.
        is_rich: Whether it shows itself as a picture or as HTML, for which the whole value is needed.
        preview: The rows from `first_row` on, or a text. None if only the type and the size were requested.
        row_count: The number of all rows, if `preview` has a page of them.
        types, spreads: For each column of `preview`, if it has any.
        image, html, height_px, note: See `Rendered`.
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


def excerpt_of(value: object, first_row: int, count: int) -> Excerpt:
    """Return so many rows of a value. With a count of 0, return only its type and size. Never raises."""
    name = line(type(value).__name__)
    try:
        is_scalar = isinstance(value, Number) or _shape(value) == ()
        found = Excerpt(name, _size(value), is_picture(value) or _is_image(value), is_rich(value), is_scalar=is_scalar)
        return _with_rows(found, value, first_row, count) if count else found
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


def from_reply(reply: object, first_row: int, count: int) -> Excerpt:
    """Return the excerpt that a node has sent. Stores and earlier releases send the whole value instead."""
    if type(reply) is dict and _MARK in reply:
        return msgspec.convert(reply[_MARK], Excerpt)
    return excerpt_of(reply, first_row, count)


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
        return f"{value:.{_DIGITS}g}"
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


def _with_rows(found: Excerpt, value: Any, first_row: int, count: int) -> Excerpt:
    library, name = _kind(value)
    if (library, name) == ("numpy", "ndarray") and value.size and value.ndim and value.dtype.names is None:
        return _of_array(found, value, first_row, count)
    if library in ("pandas", "polars") and name == "Series":
        value, name = value.to_frame(), "DataFrame"
    is_frame = (library, name) in (("pandas", "DataFrame"), ("polars", "DataFrame"), ("pyarrow", "Table"))
    table = None
    if is_frame or (isinstance(value, (list, tuple, Mapping)) and not found.is_rich):
        first_row = max(0, min(first_row, len(value) - 1))
        table = full_table(_rows(value, first_row, first_row + count), _DIGITS)
    if table is None:
        return msgspec.structs.replace(found, preview=result_preview(value, _TEXT))
    types, spreads = _frame_headings(value, library) if is_frame else ([], _record_spreads(value, table))
    labels = len(table.columns) - len(spreads)
    return msgspec.structs.replace(
        found,
        is_rich=False,
        preview=msgspec.structs.replace(table, note=_rows_note(value, is_frame=is_frame)),
        first_row=first_row,
        row_count=len(value),
        types=[""] * (len(table.columns) - len(types)) + types,
        spreads=[*[None] * labels, *spreads],
        note=f"The first {MOST_COLUMNS} columns are shown." if table.cut else "",
    )


def _rows_note(value: Any, *, is_frame: bool) -> str:
    return f"{counted(len(value), 'row')}, {counted(value.shape[1], 'column')}" if is_frame else _size(value)


def _rows(value: Any, start: int, stop: int) -> object:
    if isinstance(value, Mapping):
        return dict(islice(value.items(), start, stop))
    return getattr(value, "iloc", value)[start:stop]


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


def _of_array(found: Excerpt, array: Any, first_row: int, count: int) -> Excerpt:
    """Show an array as a grid. An image is only a picture, and a matrix has a picture too."""
    about = Preview("table", found.type_name, f"shape {array.shape}, {line(str(array.dtype), 40)}")
    image = array_picture(array) if has_picture(array) else ""
    if image and array.ndim == 3:
        return msgspec.structs.replace(found, preview=about, image=image)
    # Each row of an array with more dimensions has the indices of all but the last one.
    outer = array.shape[:-1] or array.shape
    width = array.shape[-1] if array.ndim > 1 else 1
    row_count = array.size // width
    first_row = max(0, min(first_row, row_count - 1))
    has_times = _has_times(array)
    rows = []
    for row in range(first_row, min(first_row + count, row_count)):
        index = _index_of(row, outer)
        cells = array[index][:MOST_COLUMNS] if array.ndim > 1 else array[row : row + 1]
        rows.append((", ".join(map(str, index)), *map(_cell_text, map(str, cells) if has_times else cells.tolist())))
    names = [str(at) for at in range(min(width, MOST_COLUMNS))] if array.ndim > 1 else ["value"]
    columns = array.reshape(row_count, width).T[:MOST_COLUMNS] if array.ndim <= 2 and not image else ()
    numeric = (True, *[array.dtype.kind in "iufc"] * len(names))
    return msgspec.structs.replace(
        found,
        preview=msgspec.structs.replace(about, columns=("", *names), numeric=numeric, rows=tuple(rows)),
        first_row=first_row,
        row_count=row_count,
        spreads=[None, *map(spread_of_array, columns)],
        image=image,
        note=f"The first {MOST_COLUMNS} columns are shown." if width > MOST_COLUMNS else "",
    )


def _index_of(row: int, shape: tuple[int, ...]) -> tuple[int, ...]:
    index = []
    for length in reversed(shape):
        row, at = divmod(row, length)
        index.append(at)
    return tuple(reversed(index))


def _cell_text(cell: object) -> str:
    if type(cell) is float:
        return f"{cell:.{_DIGITS}g}"
    return line(cell if type(cell) is str else short_text(cell, 80))
