"""Reads DataFrames, arrays, dicts and lists of dicts as the same kind of table, without importing their libraries."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import chain
from typing import Any

from .cells import as_written
from .row_queries import ABSENT, Condition, conditions_in, matching_rows, sorted_rows

_ROWS_AT_ONCE = 10_000
_NARROW_FLOATS = {"float32": "f4", "float": "f4", "float16": "f2", "halffloat": "f2"}


class TableReader:
    """The cells of a value, which is never modified.

    Attributes:
        headings: Those of all columns.
        labels: How many of the first columns are an index.
        count: The number of rows.
        to_csv: The code that writes such a value to a file, with places for both.
    """

    headings: list[str]
    labels = 0
    count: int
    to_csv = "pandas.DataFrame({value}).to_csv({file})"

    def cells(self, at: int, rows: Sequence[int]) -> Sequence[Any]:
        """Return the cells of a column in these rows."""
        raise NotImplementedError

    def parts(self, rows: Sequence[int]) -> Iterator[list[Sequence[Any]]]:
        """Yield the columns of these rows, for some of the rows at a time."""
        for start in range(0, len(rows), _ROWS_AT_ONCE):
            yield [self.cells(at, rows[start : start + _ROWS_AT_ONCE]) for at in range(len(self.headings))]

    def select(self, words: str, order: int | None, *, descending: bool) -> Sequence[int]:
        """Return the rows that match a filter, sorted by the column at a position."""
        rows = self._matching(words)
        if order is None or order >= len(self.headings):
            return rows
        return self._sorted(order, rows, descending=descending)

    def _matching(self, words: str) -> Sequence[int]:
        return matching_rows(words, self.headings, lambda at: self.cells(at, range(self.count)), self.count)

    def _sorted(self, at: int, rows: Sequence[int], *, descending: bool) -> Sequence[int]:
        return sorted_rows(rows, self.cells(at, range(self.count)), descending=descending)


def reader_of(value: Any) -> TableReader | None:
    """Return None if a value is no table."""
    match type(value).__module__.partition(".")[0], type(value).__name__:
        case ("pandas" | "polars", "Series"):
            return reader_of(value.to_frame())
        case ("pandas", "DataFrame"):
            return _Pandas(value)
        case ("polars", "DataFrame"):
            return _Polars(value)
        case ("pyarrow", "Table"):
            return _Arrow(value)
        case ("numpy", "ndarray") if value.size and value.ndim and value.dtype.names is None:
            return _Array(value)
    if isinstance(value, Mapping) and value:
        return _Records(list(value.values()), list(value))
    return _Records(value) if isinstance(value, (list, tuple)) and _are_records(value) else None


def _are_records(values: Sequence[object]) -> bool:
    return all(isinstance(value, (dict, Mapping)) for value in values) and any(values)


def _indexer(rows: Sequence[int]) -> Any:
    return slice(rows.start, rows.stop) if isinstance(rows, range) else rows


def _plain(cell: Any) -> Any:
    """Return a narrow float or a duration of NumPy in the form in which an array has it."""
    if type(cell).__module__ != "numpy":
        return cell
    if type(cell).__name__ == "timedelta64":
        return str(cell)
    return as_written(cell).item() if type(cell).__name__ in ("float32", "float16") else cell


def _with_own_digits(cells: list[Any], kind: object) -> list[Any]:
    """Undo the conversion of narrow floats, given the type of their column in any library. See `as_written`."""
    name = str(kind).lower().removesuffix("[pyarrow]")
    narrow = _NARROW_FLOATS.get(name)
    if narrow is None:
        return cells
    try:
        import numpy as np
    except ImportError:  # Polars does without it.
        return cells

    numbers = as_written(np.array([cell if type(cell) is float else 0 for cell in cells], narrow)).tolist()
    return [number if type(cell) is float else cell for cell, number in zip(cells, numbers, strict=True)]


def _cells_of_series(series: Any) -> list[Any]:
    kind = series.dtype.categories.dtype if series.dtype.name == "category" else series.dtype
    cells = series.tolist()
    return list(map(_plain, cells)) if kind.name == "object" else _with_own_digits(cells, kind)


class _Pandas(TableReader):
    to_csv = "{value}.to_csv({file})"

    def __init__(self, frame: Any) -> None:
        self._frame = frame
        self.labels = frame.index.nlevels
        self.headings = ["" if name is None else str(name) for name in (*frame.index.names, *frame.columns)]
        self.count = len(frame)

    def _series(self, at: int, rows: Sequence[int]) -> Any:
        if at < self.labels:
            return self._frame.index[_indexer(rows)].get_level_values(at).to_series()
        return self._frame.iloc[:, at - self.labels].iloc[_indexer(rows)]

    def cells(self, at: int, rows: Sequence[int]) -> Sequence[Any]:
        return _cells_of_series(self._series(at, rows))

    def _matching(self, words: str) -> Sequence[int]:
        import numpy as np

        rows: Any = range(self.count)
        for condition in conditions_in(words, self.headings):
            found = np.zeros(len(rows), bool)
            for at in condition.columns:
                found |= self._accepted(self._series(at, rows), condition)
            rows = np.flatnonzero(found) if isinstance(rows, range) else rows[found]
        return rows if isinstance(rows, range) else list(rows.tolist())

    @staticmethod
    def _accepted(series: Any, condition: Condition) -> Any:
        """Test each different value once. A Python object for each of a million cells takes seconds."""
        import numpy as np

        if condition.skips_numbers and isinstance(series.dtype, np.dtype) and series.dtype.kind in "iuf":
            return False
        if series.dtype.kind == "M":
            series = series.astype(str).where(series.notna())
        positions = slice(None)
        if series.dtype != object:  # Objects can be equal and have different texts, as 1 and True have.
            with suppress(TypeError, NotImplementedError):  # Its cells are lists.
                positions, series = series.factorize(use_na_sentinel=False)
        return np.fromiter(map(condition.accepts, _cells_of_series(series)), bool)[positions]

    def _sorted(self, at: int, rows: Sequence[int], *, descending: bool) -> Sequence[int]:
        series = self._series(at, rows).set_axis(rows)
        with suppress(TypeError, ValueError):  # Its objects cannot be compared.
            return list(series.sort_values(ascending=not descending, kind="stable").index.tolist())
        return super()._sorted(at, rows, descending=descending)


class _Polars(TableReader):
    to_csv = "polars.DataFrame({value}).write_csv({file})"

    def __init__(self, frame: Any) -> None:
        self._frame = frame
        self.headings = frame.columns
        self.count = frame.height

    def cells(self, at: int, rows: Sequence[int]) -> Sequence[Any]:
        column = self._frame.to_series(at)
        return _with_own_digits(column[_indexer(rows)].to_list(), column.dtype)


class _Arrow(TableReader):
    to_csv = "pyarrow.csv.write_csv({value}, {file})"

    def __init__(self, table: Any) -> None:
        self._table = table
        self.headings = table.column_names
        self.count = table.num_rows

    def cells(self, at: int, rows: Sequence[int]) -> Sequence[Any]:
        column = self._table.column(at)
        part = column[_indexer(rows)] if isinstance(rows, range) else column.take(rows)
        return _with_own_digits(part.to_pylist(), column.type)


class _Array(TableReader):
    """Each row of an array with more than two dimensions has the indices of all but the last one."""

    labels = 1

    def __init__(self, array: Any) -> None:
        self._array = array if array.ndim > 1 else array[:, None]
        width = self._array.shape[-1]
        self.headings = ["", *(map(str, range(width)) if array.ndim > 1 else ["value"])]
        self.count = array.size // width
        self.to_csv = f"pandas.DataFrame({{value}}.reshape(-1, {width})).to_csv({{file}})"

    def cells(self, at: int, rows: Sequence[int]) -> Sequence[Any]:
        import numpy as np

        index = np.unravel_index(rows, self._array.shape[:-1])
        if not at:
            return rows if len(index) == 1 else [", ".join(map(str, each)) for each in zip(*index, strict=True)]
        cells = self._array[(*index, at - 1)]
        # `tolist` turns dates and durations in nanoseconds into integers.
        return list(map(str, cells) if cells.dtype.kind in "mM" else as_written(cells).tolist())


class _Records(TableReader):
    """A list of dicts, or the values of a dict with their keys."""

    def __init__(self, values: Sequence[Any], keys: Sequence[Any] = ()) -> None:
        self._values = values
        self._keys = keys
        self._names = list(dict.fromkeys(chain.from_iterable(values))) if _are_records(values) else []
        self.labels = int(bool(keys))
        self.headings = [*[""] * self.labels, *map(str, self._names or ["value"])]
        self.count = len(values)
        if keys:
            self.to_csv = 'pandas.DataFrame.from_dict({value}, orient="index").to_csv({file})'

    def cells(self, at: int, rows: Sequence[int]) -> Sequence[Any]:
        if at < self.labels:
            return [_plain(self._keys[row]) for row in rows]
        if not self._names:
            return [_plain(self._values[row]) for row in rows]
        name = self._names[at - self.labels]
        return [_plain(self._values[row].get(name, ABSENT)) for row in rows]
