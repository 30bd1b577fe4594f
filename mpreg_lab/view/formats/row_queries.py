"""Filters and sorts the rows of a table, in the same way for a fan-out and for a DataFrame."""

from __future__ import annotations

import math
import operator
import re
from collections.abc import Callable, Iterator, Sequence
from datetime import timedelta
from decimal import Decimal
from functools import partial
from numbers import Real
from typing import Any, NamedTuple

from .durations import DAY_NS, nanoseconds_of
from .spreads import float_text

TIME = "Time"
"""The heading of a column whose numbers are seconds."""
_WORD = re.compile(r'(?:[^\s"]|"[^"]*"?)+')
_CONDITION = re.compile(r"(.+?)([<>!=]=|[<>=])(.*)")
_SPACED_SIGN = re.compile(r'("[^"]*")|\s*([<>!=]=|[<>=])(?:\s+|(?=[-.\d]))')
_IN_NUMBER = re.compile(r"[-+.e\d]+|nan|-?inf")
_COMPARISONS = {"<": operator.lt, "<=": operator.le, ">": operator.gt, ">=": operator.ge}


class _Absent:
    def __str__(self) -> str:
        return ""


ABSENT = _Absent()
"""The cell of a dict that lacks a key of other rows."""


class Condition(NamedTuple):
    """A test that one of some cells of a row must pass.

    Attributes:
        skips_numbers: Whether no number can pass. Writing a million of them as texts takes a second.
    """

    columns: Sequence[int]
    accepts: Callable[[Any], bool]
    skips_numbers: bool


def matching_rows(
    words: str, headings: Sequence[str], column: Callable[[int], Sequence[Any]], count: int
) -> Sequence[int]:
    """Return the positions of the rows that match all words, in any case.

    A word is a part of any cell, or a condition such as `C=10`, `price>5`, `city="New York"` or `wait>90min`.

    Args:
        column: Returns the cells below the heading at a position.
    """
    rows: Sequence[int] = range(count)
    for columns, accepts, skips_numbers in conditions_in(words, headings):
        found: set[int] = set()
        for cells in map(column, columns):
            if not (skips_numbers and set(map(type, cells)) <= {int, float}):
                found.update(row for row in rows if accepts(cells[row]))
        rows = sorted(found)
    return rows


def conditions_in(words: str, headings: Sequence[str]) -> Iterator[Condition]:
    """Yield the condition for each word of a filter."""
    positions = {heading.lower(): at for at, heading in enumerate(headings)}
    positions |= {heading: at for at, heading in enumerate(headings)}
    for quoted in _WORD.findall(_SPACED_SIGN.sub(r"\1\2", words)):
        word = quoted.replace('"', "")
        condition = _CONDITION.fullmatch(word)
        if condition and (at := positions.get(condition[1], positions.get(condition[1].lower()))) is not None:
            test = _test(condition[2], condition[3].lower(), has_seconds=headings[at] == TIME)
            yield Condition([at], test, skips_numbers=False)
        else:
            word = word.lower()
            yield Condition(range(len(headings)), partial(_contains, word), not _IN_NUMBER.fullmatch(word))


def sorted_rows(rows: Sequence[int], cells: Sequence[Any], *, descending: bool) -> list[int]:
    """Sort positions by their cells. Equal ones keep their order, and missing ones come last."""
    numbers: list[int] = []
    others: list[int] = []
    missing: list[int] = []
    for row in rows:
        cell = cells[row]
        (missing if is_missing(cell) else numbers if _is_number(cell) else others).append(row)
    numbers.sort(key=cells.__getitem__, reverse=descending)
    keys = _durations(others, cells) or cells
    try:
        others = sorted(others, key=keys.__getitem__, reverse=descending)
    except (TypeError, ValueError):
        others.sort(key=lambda row: str(cells[row]), reverse=descending)
    return [*others, *numbers, *missing] if descending else [*numbers, *others, *missing]


def _durations(rows: Sequence[int], cells: Sequence[Any]) -> dict[int, Any]:
    """Return the lengths of texts such as `10 days`, which a fan-out has for durations. Empty: some are no such."""
    found = {}
    for row in rows:
        if type(cells[row]) is not str or (length_ns := nanoseconds_of(cells[row])) is None:
            return {}
        found[row] = length_ns
    return found


def is_missing(cell: object) -> bool:
    """Return whether a cell is None, NaN, or one of their kin in pandas."""
    if isinstance(cell, float | Decimal):
        return math.isnan(cell)
    return cell is None or cell is ABSENT or type(cell).__name__ in ("NAType", "NaTType")


def _is_number(cell: object) -> bool:
    return isinstance(cell, (float, int, Decimal, Real))


def _text(cell: object) -> str:
    return float_text(cell) if isinstance(cell, float) else str(cell).lower()


def _contains(word: str, cell: object) -> bool:
    return cell is not None and word in _text(cell)


def _test(sign: str, wanted: str, *, has_seconds: bool) -> Callable[[Any], bool]:
    try:
        number = int(wanted) if wanted.removeprefix("-").isdecimal() else float(wanted)
    except ValueError:
        number = math.nan
    wanted_ns = nanoseconds_of(wanted)
    if has_seconds and wanted_ns is not None:
        number = wanted_ns / 1e9

    def holds(cell: Any, compare: Callable[[Any, Any], bool]) -> bool:
        if is_missing(cell):
            return False
        if _is_number(cell):
            return compare(float(cell) if type(cell) is Decimal else cell, number)
        is_duration = isinstance(cell, timedelta) or (type(cell) is str and " " in cell)  # `12:30` may be a time.
        if (is_duration or wanted_ns is not None) and (cell_ns := nanoseconds_of(cell)) is not None:
            return compare(cell_ns, number * DAY_NS if wanted_ns is None else wanted_ns)
        return compare(_text(cell).removesuffix(" 00:00:00"), wanted)  # Dates sort as their texts do.

    if sign in _COMPARISONS:
        return lambda cell: holds(cell, _COMPARISONS[sign])
    return lambda cell: (holds(cell, operator.eq) or _text(cell) == wanted) != (sign == "!=")
