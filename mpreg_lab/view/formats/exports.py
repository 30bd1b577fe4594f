"""Writes the rows of a table with all their digits, for the clipboard or for a CSV file."""

from __future__ import annotations

import csv
import re
from collections.abc import Iterable, Sequence
from itertools import islice
from numbers import Number
from types import SimpleNamespace
from typing import Any, Literal

import msgspec

from mpreg_lab.workflow.steps.masking import Mask

from .cells import as_written
from .row_queries import is_missing
from .style import counted, listed

Target = Literal["clipboard", "file"]

MOST_ROWS = {"clipboard": 100_000, "file": 1_000_000}
MOST_CHARACTERS = 50_000_000
"""The text reaches the page in one message."""

_PLAIN_NUMBER = re.compile(r"(?!-0\Z)-?(?!(\.?\d){16})(0|[1-9]\d*)(\.\d*[1-9])?")
"""A spreadsheet shows such a text as it is, although it takes it for a number."""
_MISREAD = re.compile(r"\s*[=+\-@]|['\t\r]|\s*((\d[\d,]*(\.\d*)?|\.\d+)([eE][-+]?\d+)?|\d\d?[-/]\d\d?)\s*\Z")
"""It would evaluate other texts of this form, or turn them into numbers or dates. An apostrophe prevents that."""
_FORMULA = r"""(?=[ "]*(?:[=+@]|-(?!\d+(\.\d+)?(;|\Z))))"""
_LISTED_NUMBER = r" *-\d+(\.\d+)?(e[-+]\d+)?[\])}]*(,|\Z)"
"""A negative number after a comma, as in `[1, -2, -3]`. It is no formula."""
_INNER_FORMULA = {
    "file": re.compile(rf"(?<=[;\t\r\n]){_FORMULA}"),
    "clipboard": re.compile(rf"(?:(?<=;)|(?<=,)(?!{_LISTED_NUMBER})){_FORMULA}"),
}
"""Where a formula begins if a spreadsheet splits at other characters than we do, such as semicolons in Germany.

Quotes do not prevent that, because they only count at the beginning of a field.
"""


class _Missing(float):
    """An empty field. `csv.QUOTE_NONNUMERIC` would write None as `""`, which Polars takes for a text."""

    def __str__(self) -> str:
        return ""


_MISSING = _Missing()


class Export(msgspec.Struct, frozen=True):
    """The text of a table, and what to tell the user. Without a text, the note says why."""

    text: str
    note: str


def export(
    headings: Sequence[str], parts: Iterable[Sequence[Sequence[Any]]], count: int, target: Target, code: str, mask: Mask
) -> Export:
    """Write a table. The clipboard may get only its first rows, but a file has all or none.

    Args:
        parts: The columns of consecutive rows. Writing columns is several times as fast as writing rows.
        count: The number of all rows.
        code: The line of Python that writes a table of any size.
        mask: The one that the rows have passed.
    """
    limits = f"{MOST_ROWS['file']:,} rows and {MOST_CHARACTERS // 10**6} MB"
    refusal = Export("", f"A download has at most {limits}. In Python: {code}")
    if target == "file" and count > MOST_ROWS[target]:
        return refusal
    output = SimpleNamespace(write=lambda text: text.removesuffix("\r\n"))  # `writerow` returns this.
    # A file quotes all texts. Otherwise, `-4` and `5+A1` would be one formula where the comma is a decimal point.
    writer = csv.writer(output, quoting=csv.QUOTE_NONNUMERIC) if target == "file" else csv.writer(output, csv.excel_tab)
    lines = [writer.writerow(_fields(headings, target))]
    rows = (row for part in parts for row in zip(*(_fields(cells, target) for cells in part), strict=True))
    room = MOST_CHARACTERS
    for row in islice(rows, MOST_ROWS[target]):
        text = writer.writerow(row)
        room -= len(text) + 1
        if room < 0:
            break
        lines.append(text)
    taken = len(lines) - 1
    if taken == count:
        note = f"{'Downloaded' if target == 'file' else 'Copied'} {counted(count, 'row')}."
    elif target == "clipboard":
        note = f"Copied the first {taken:,} of {count:,} rows."
    else:
        return refusal
    if mask.names:
        note += f" Hidden as secret: {listed(sorted(mask.names), 5)}. For all values: {code}"
    return Export("\n".join(lines) + "\n", note)


def whole_cell(value: Any) -> Any:
    """Return a number, a text that is not shortened, or None for a missing value."""
    if type(value) in (int, float, str):
        return value
    if type(value).__module__ == "numpy" and hasattr(value, "tolist") and value.dtype.kind not in "mM":
        value = as_written(value).tolist()  # NumPy would round and shorten an array.
    match type(value).__module__.partition(".")[0], type(value).__name__:
        case ("torch", "Tensor"):
            value = value.tolist()
        case ("pandas", "Series"):
            value = list(value.items())
        case ("pandas", "DataFrame"):
            value = [(name, list(column.items())) for name, column in value.items()]
    if is_missing(value):
        return None
    return value if isinstance(value, Number) else str(value)


def _fields(cells: Sequence[Any], target: Target) -> list[Any]:
    if set(map(type, cells)) <= {int, float}:
        return [cell if cell == cell else _MISSING for cell in cells]  # NaN differs from itself.
    texts = {text: _guarded(text, target) for text in {cell for cell in cells if isinstance(cell, str)}}
    return [texts[cell] if isinstance(cell, str) else _MISSING if is_missing(cell) else cell for cell in cells]


def _guarded(text: str, target: Target) -> str:
    """Put an apostrophe wherever a spreadsheet would misread a text."""
    if _MISREAD.match(text) and not _PLAIN_NUMBER.fullmatch(text):
        text = f"'{text}"
    return _INNER_FORMULA[target].sub("'", text)
