"""Rows of tables, and other small Series, as their cells.

Pickling or comparing a Series takes hundreds of microseconds, nearly all for its labels. The rows of a batch share
their labels, so that the batch is a part of the table. Rows are taken as pandas has made them, with their types.
"""

from __future__ import annotations

import sys
from typing import Any, NamedTuple

from mpreg_lab.values.copies.class_rules import adapter, package_of


class Row(NamedTuple):
    """A snapshot of a Series whose cells cannot change.

    Attributes:
        form: Its index and its dtype. Equal ones are one object.
    """

    form: tuple[Any, Any]
    name: Any
    cells: Any

    @property
    def size_bytes(self) -> int:
        """The approximate size of its cells."""
        return len(self.cells) if type(self.cells) is bytes else sum(map(sys.getsizeof, self.cells))

    def series(self) -> Any:
        """Return a new Series."""
        return adapter("pandas").series_of(*self.form, self.name, self.cells)

    def equals(self, other: Row | None) -> bool:
        """Whether another row of the same `RowReader` has the same data."""
        if other is None or other.form is not self.form or not is_same_constant(self.name, other.name):
            return False
        if type(self.cells) is bytes:
            return bool(self.cells == other.cells)
        return all(map(is_same_constant, self.cells, other.cells))


def is_same_constant(one: Any, other: Any) -> bool:
    """Whether two values that cannot change are the same. `==` confuses 0.0 and -0.0, and denies it for NaN."""
    if one is other:
        return True
    kind = type(one)
    if kind is not type(other):
        return False
    if kind is tuple:
        return len(one) == len(other) and all(map(is_same_constant, one, other))
    if kind is str or kind is int or (kind is float and one and one == other):
        return bool(one == other)
    return repr(one) == repr(other)


class RowReader:
    """Turns Series into rows."""

    def __init__(self) -> None:
        self._forms: dict[Any, tuple[Any, Any]] = {}
        self._last: tuple[Any, Any, Any] = None, None, None
        """An index, a dtype and their form. The rows of a table all have the same objects, or views of that index."""

    def read(self, value: Any) -> Row | None:
        """Return a snapshot of a value. None: it is not a Series, or has more than a snapshot would keep."""
        kind = type(value)
        if kind.__name__ != "Series" or package_of(kind) != "pandas":
            return None
        pandas = adapter("pandas")
        cells = pandas.cells_of_row(value)
        if cells is None:
            return None
        index, dtype, name = pandas.labels_of_row(value)
        last_index, last_dtype, form = self._last
        if form is None or not index.is_(last_index) or dtype is not last_dtype or index.name is not form[0].name:
            form = self._form_of(index, dtype)
            self._last = index, dtype, form
        return None if form is None else Row(form, name, cells)

    def _form_of(self, index: Any, dtype: Any) -> tuple[Any, Any] | None:
        labels = adapter("pandas").key_of_labels(index)
        if labels is None:
            return None
        key = labels, index.name, dtype
        if (form := self._forms.get(key)) is None:
            form = self._forms[key] = index.copy(), dtype
        return form
