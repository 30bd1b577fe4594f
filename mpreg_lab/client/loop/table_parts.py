"""The values, rows and groups of pandas as blocks of a loop. Each travels as one piece, and a node takes it apart.

Pickling a thousand small tables takes twenty times as long as pickling the same rows as one table.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterator, Sequence
from itertools import accumulate
from typing import Any

import numpy as np
import pandas as pd

from mpreg_lab.values.blocks import BLOCK_BYTES
from mpreg_lab.values.copies.class_rules import adapter
from mpreg_lab.values.copies.copying import are_constant
from mpreg_lab.values.copies.sizes import estimated_bytes
from mpreg_lab.values.items import Item, ToCopy

_MOST_ITEMS = 8192
_MOST_TABLES = 64
"""So many groups that cannot be joined fill a block, because the pickle of even a tiny table has a kilobyte or two."""
_REWRITES_MISSING = pd.__version__.startswith("2.")
"""Whether `concat` can turn one kind of missing value into another."""


class _WithNans:
    """Holds the data of a block. Stored runs of 0.4.0 restore it with `_with_nans`, as their pickles lose `np.nan`."""

    def __init__(self, data: Any) -> None:
        self.data = data


def _with_nans(data: Any, places: dict[int, list[int]]) -> _WithNans:
    put_nans(data, places)
    return _WithNans(data)


def places_of_nans(data: Any) -> dict[int, list[int]]:
    """Return the rows that have the object `np.nan`, by the numbers of their columns."""
    nan = np.nan
    places = {}
    for number, values in _object_columns(data).items():
        if rows := [row for row, value in enumerate(values) if value is nan]:
            places[number] = rows
    return places


def put_nans(data: Any, places: dict[int, list[int]]) -> None:
    """Put the object `np.nan` at these places."""
    for column, rows in places.items():
        if isinstance(data, pd.DataFrame):
            data.iloc[rows, column] = np.nan
        elif isinstance(data, pd.Series):
            data.iloc[rows] = np.nan
        else:
            for row in rows:
                data[row] = np.nan


def _object_columns(data: Any) -> dict[int, Any]:
    """Return the columns of a table that can hold any object, by their numbers. A Series or a list is one column."""
    if isinstance(data, pd.DataFrame):
        return {i: data.iloc[:, i].to_numpy() for i, dtype in enumerate(data.dtypes) if dtype == np.object_}
    if isinstance(data, list) or data.dtype == np.object_:
        return {0: data}
    return {}


def _has_only_constants(table: Any) -> bool:
    """Whether a function cannot change a value in a table in place, such as a list in a cell."""
    return not table.attrs and all(map(are_constant, _object_columns(table).values()))


class Values(Sequence[Item]):
    """Consecutive values of a Series."""

    def __init__(self, values: list[Any]) -> None:
        self._values = _WithNans(values)
        self._are_constant = are_constant(values)

    def __len__(self) -> int:
        return len(self._values.data)

    def __getitem__(self, position: Any) -> Any:
        item = (self._values.data[position],)
        return item if self._are_constant else ToCopy(item)


class Rows(Sequence[Item]):
    """Consecutive rows of a table, as pandas passes them to the function of `apply`.

    If they are read in order, they are one Series with changing values, as in pandas: creating a Series takes longer
    than most functions. A copy of this object reads on its own.
    """

    def __init__(self, table: pd.DataFrame, *, raw: bool) -> None:
        self._table = _WithNans(table)
        self._raw = raw
        self._next = -1
        self._rest: Iterator[Item] | None = None
        """The rows from `_next` on. None until two have been read in order."""

    def __getstate__(self) -> dict[str, Any]:
        return {**vars(self), "_next": -1, "_rest": None}

    def __len__(self) -> int:
        return len(self._table.data)

    def __getitem__(self, position: Any) -> Any:
        is_next = position == self._next
        self._next = position + 1
        if not is_next:
            self._rest = None
            return next(self._rows(position, position + 1))
        if self._rest is None:
            self._rest = self._rows(position, len(self))
        return next(self._rest)

    def _rows(self, start: int, stop: int) -> Iterator[Item]:
        table = self._table.data.iloc[start:stop].copy()  # Rows can be views of their table.
        items: Iterator[Item] = zip(table.to_numpy() if self._raw else adapter("pandas").rows_of(table), strict=True)
        return items if _has_only_constants(table) else map(ToCopy, items)


class Pieces(Sequence[Item]):
    """Consecutive groups or columns. The arguments of each are the piece and its label."""

    def __init__(self, tables: list[Any], labels: list[Hashable], starts: Sequence[int] = ()) -> None:
        self._labels = labels
        self._starts = starts
        """Where each piece begins in the only table. Empty: each is a table of its own."""
        self._tables = list(map(_WithNans, tables))

    def __len__(self) -> int:
        return len(self._labels)

    def __getitem__(self, position: Any) -> Any:
        if self._starts:
            piece = self._tables[0].data.iloc[self._starts[position] : self._starts[position + 1]]
        else:
            piece = self._tables[position].data
        return ToCopy((piece, self._labels[position]))


def _joined(pieces: list[Any]) -> Any:
    """Return one table whose slices are exactly these pieces. None if that is not certain."""
    first = pieces[0]
    if type(first) not in (pd.DataFrame, pd.Series) or first.attrs or not all(map(len, pieces)):
        return None
    # Joining loses a frequency, and the levels of a MultiIndex that a piece does not use.
    index = first.index
    if type(index) not in (pd.Index, pd.DatetimeIndex) or not first.flags.allows_duplicate_labels:
        return None
    if any(type(piece.index) is not type(index) or getattr(piece.index, "freq", None) for piece in pieces):
        return None
    joined = pd.concat(pieces)
    if _REWRITES_MISSING and any(pd.isna(values).any() for values in _object_columns(joined).values()):
        return None
    has_same_types = np.array_equal(joined.dtypes, first.dtypes) and joined.index.dtype == index.dtype
    return joined if has_same_types and type(joined.index) is type(index) else None


# --- cutting --------------------------------------------------------------------------------------------------------


def parts_of_values(values: list[Any]) -> list[Sequence[Item]]:
    """Return the values of a Series as blocks."""
    return [Values(values[part]) for part in _slices(len(values), estimated_bytes(values))]


def parts_of_rows(table: pd.DataFrame, *, raw: bool) -> list[Sequence[Item]]:
    """Return the rows of a table as blocks."""
    return [Rows(table.iloc[part], raw=raw) for part in _slices(len(table), estimated_bytes(table))]


def parts_of_groups(groups: list[Any], labels: list[Hashable]) -> list[Sequence[Item]]:
    """Return the groups of one table as blocks. A large group is a block of its own."""
    largest = max(groups, key=len)
    most_rows = BLOCK_BYTES * len(largest) // max(1, estimated_bytes(largest))
    parts: list[Sequence[Item]] = []
    start = rows = 0
    for position, group in enumerate(groups):
        rows += len(group)
        if position > start and (rows > most_rows or position - start == _MOST_ITEMS):
            parts += _as_pieces(groups[start:position], labels[start:position])
            start = position
            rows = len(group)
    return [*parts, *_as_pieces(groups[start:], labels[start:])]


def _as_pieces(groups: list[Any], labels: list[Hashable]) -> list[Pieces]:
    if len(groups) > 1 and (joined := _joined(groups)) is not None:
        return [Pieces([joined], labels, [0, *accumulate(map(len, groups))])]
    parts = [slice(start, start + _MOST_TABLES) for start in range(0, len(groups), _MOST_TABLES)]
    return [Pieces(groups[part], labels[part]) for part in parts]


def parts_of_pieces(pieces: list[Any], labels: list[Hashable]) -> list[Sequence[Item]]:
    """Return columns or rows as blocks. They can differ in their types, so each is a block of its own."""
    return [Pieces([piece], [label]) for piece, label in zip(pieces, labels, strict=True)]


def _slices(length: int, size_bytes: int) -> Iterator[slice]:
    count = max(1, min(_MOST_ITEMS, BLOCK_BYTES * length // max(1, size_bytes)))
    return (slice(start, start + count) for start in range(0, length, count))
