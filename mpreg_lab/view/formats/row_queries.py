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
from .style import line

TIME = "Time"
"""The heading of a column whose numbers are seconds."""
_TEXT = r"""(?:'[^']*(?:'|$)|(?:[^\s"]|"[^"]*"?)+)"""
"""A word or a value. An apostrophe is only a quote at its beginning."""
_SIGN = r"[<>!=]=|[<>=]"
_AND = ("and", "&", "&&")
_OF_PYTHON = re.compile(r"or|not|in|is|\|\|?|~.*")
_CONSTANTS = ("true", "false", "none", "nan", "")
_LOOKED_AT = 100
"""So many cells decide whether a column has numbers. That only concerns the note below a filter."""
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


class _Term(NamedTuple):
    """A part of a filter. Without a column, `value` is a word to search for."""

    written: str
    column: int | None
    sign: str
    value: str


def matching_rows(
    words: str, headings: Sequence[str], column: Callable[[int], Sequence[Any]], count: int
) -> Sequence[int]:
    """Return the positions of the rows that match all words, in any case.

    A word is a part of any cell, or a condition such as `C=10`, `price>5`, `city != 'Rome'` or `wait>90min`.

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
    for _, at, sign, value in _terms(words, headings):
        if at is None:
            yield Condition(range(len(headings)), partial(_contains, value), not _IN_NUMBER.fullmatch(value))
        else:
            yield Condition([at], _test(sign, value, has_seconds=headings[at] == TIME), skips_numbers=False)


def note_on_filter(
    words: str, headings: Sequence[str], cells: Callable[[int, range], Sequence[Any]], count: int
) -> str:
    """Name the first part of a filter that may not mean what its author does. Empty: there is none.

    Args:
        cells: Returns some of the `count` cells below the heading at a position.
    """
    terms = _terms(words, headings)
    has_condition = any(term.column is not None for term in terms)
    for written, at, sign, value in terms:
        if at is None:
            is_operator = re.search(_SIGN, re.sub(r"^'[^']*'?|\"[^\"]*\"?", "", written))
            if is_operator or ((has_condition or len(terms) > 2) and _OF_PYTHON.fullmatch(written)):
                return (
                    f"The filter cannot read {line(written, 40)!r}, and searches for it as a text. "
                    "It takes words and conditions such as heading>5, which must all hold."
                )
        elif not (value in _CONSTANTS and sign not in _COMPARISONS) and not _is_quantity(value):
            known = [cell for cell in cells(at, range(min(count, _LOOKED_AT))) if not is_missing(cell)]
            if not value or (known and all(map(_is_number, known))):
                return f"The filter cannot read {line(written, 40)!r}: it needs a number after {sign}."
    return ""


def _terms(words: str, headings: Sequence[str]) -> list[_Term]:
    if not words:
        return []
    positions = {heading.lower(): at for at, heading in enumerate(headings)}
    positions |= {heading: at for at, heading in enumerate(headings)}
    names = "|".join(re.escape(heading) for heading in headings if heading) or "(?!)"
    condition = rf"""(?P<quote>["'`]?)(?P<name>{names})(?P=quote)\s*(?P<sign>{_SIGN})\s*(?P<value>{_TEXT})?"""
    terms = []
    for found in re.finditer(f"{condition}|{_TEXT}", words, re.IGNORECASE):
        name = found["name"]
        at = None if name is None else positions.get(name, positions.get(name.lower()))
        text = found[0] if at is None else found["value"] or ""
        value = text[1:].removesuffix("'") if text.startswith("'") else text.replace('"', "")
        terms.append(_Term(found[0], at, found["sign"] or "", value.lower()))
    if any(term.column is not None for term in terms):
        return [term for term in terms if term.written not in _AND]
    return terms


def _is_quantity(text: str) -> bool:
    try:
        return not math.isnan(float(text))
    except ValueError:
        return nanoseconds_of(text) is not None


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
    except TypeError, ValueError:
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
