"""Chooses the columns that the chart of a fan-out shows, until the user chooses others.

The choice of parameters does not depend on which items have ended, so a chart keeps its form while it fills.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from datetime import datetime
from typing import Literal

import msgspec

from mpreg_lab.view.formats.cells import Cell
from mpreg_lab.view.formats.row_queries import TIME
from mpreg_lab.view.formats.spreads import is_drawable

from .item_tables import ChartQuery, Columns, is_numeric, repeats

MOST_NAMES = 30
"""A chart has at most this many bars, and a heat map this many rows and columns."""

_SEED = re.compile(r"(\w+_)?seed|random_state|rng")
_REPETITION = re.compile(r"(?!(n|k|num|min|max)_)(\w+_)?(fold|rep|replicate|replica|repeat|repetition|trial|run)|split")
"""`split` has no prefix, because `min_samples_split` is a parameter of a model."""
_ID = re.compile(r"(?i:(.*[_ .-])?(id|uid|uuid|pid|pk)|idx|index)|.*[a-z](Id|ID)")
_INDEX = re.compile(r"_*|i|j|idx|index|item")
_DATE = re.compile(r"(?:Period\(')?(\d{4}-\d\d(-\d\d([ T][^']+)?)?)(?:', '\w+'\))?")
_MANY_REPLICATES = 30
"""Fewer items that are only numbered are plotted in their order."""
_SCORE = re.compile(r"score|accuracy|loss|error|auc|f1|r2|mse|mae|reward|objective", re.IGNORECASE)
_NAME_PART = re.compile(r"[A-Z]+(?![a-z])\d*|[A-Za-z][a-z]*\d*")
_LOW = re.compile(
    r"(\w*loss|err|error|r?msl?e|mae|s?mape|aic|bic|cost|(run)?time|second|duration|latenc(y|ie)|residual|deviance|"
    r"perplexity|inertia|regret|wer)(e?s)?"
)
_HIGH = re.compile(r"(score|acc|accurac(y|ie)|auc|f1|r2|precision|recall|reward|profit|likelihood)s?")
_ASIDE = re.compile(r"train|time|seconds|std|^n_", re.IGNORECASE)


class ChartColumns(msgspec.Struct, frozen=True):
    """The columns of a chart, and those that the user can choose instead.

    Attributes:
        result: The column whose numbers are shown.
        first: The column of the horizontal axis or of the bars. Empty: the chart is a histogram.
        second: The column of the rows of a heat map. May be empty.
    """

    result: str
    first: str
    second: str
    results: list[str]
    parameters: list[str]


def chart_columns(columns: Columns, query: ChartQuery) -> ChartColumns | None:
    """Return the columns of the chart. None if there is no result to plot."""
    cells = columns.cells
    results = [name for name in columns.results if any(map(is_drawable, cells[name])) and is_numeric(cells[name])]
    measured = [name for name in results if not _ID.fullmatch(name) and not _is_echo(columns, name)]
    if not measured or len(cells["#"]) < 2:
        return None
    varying = varying_in(columns)
    first, second = _axes(columns)
    result = min(
        measured, key=lambda name: (bool(_ASIDE.search(name)), not _SCORE.search(name), cells[name] == cells["#"])
    )
    # A result can be plotted against another one, as a score against the size of its model.
    parameters = [*varying, *(name for name in columns.results if len(columns.results) > 1), "#"]
    results += [TIME] if TIME in cells else []
    if query.result in results:
        result = query.result
    if query.first is not None and query.first in ("", *parameters):
        first = query.first
    if query.second is not None and query.second in ("", *parameters):
        second = query.second
    return ChartColumns(result, first, second if first and second != first else "", results, parameters)


def best_end(columns: Columns, result: str, name: str) -> Literal["lowest", "highest"] | None:
    """Guess which results are the best. None: no name tells.

    Args:
        name: That of the fan-out. It and the function only count for a result without a heading of its own.
    """
    names = [result]
    if result == "result":
        names += [name, *(item.step.plan.function for item in columns.items[:1] if item.step is not None)]
    for each in names:
        words = [word.lower() for word in _NAME_PART.findall(each)]
        if any(map(_LOW.fullmatch, words)):
            return "highest" if "neg" in words else "lowest"
        if any(map(_HIGH.fullmatch, words)):
            return "highest"
    return None


def varying_in(columns: Columns) -> list[str]:
    """Return the variables in which the items differ."""
    return [name for name in columns.variables if len(set(columns.cells[name])) > 1]


def parameters_in(columns: Columns) -> list[str]:
    """Return the variables that do more than number the items. Items that agree in all of them are replicates."""
    cells = columns.cells
    names = [name for name in varying_in(columns) if not _numbers_replicates(name, cells[name])]
    others = [name for name in names if not is_index(name, cells[name])]
    if count_distinct(columns, others) == count_distinct(columns, names):
        return others
    return [*others, *(name for name in names if name not in others)]


def count_distinct(columns: Columns, names: Iterable[str]) -> int:
    """Return the number of combinations that these columns have."""
    return len(set(zip(*(columns.cells[name] for name in names), strict=True)))


def _numbers_replicates(name: str, cells: Sequence[Cell]) -> bool:
    """Whether a variable only tells repetitions apart. `split="test"` and `dry_run=True` do more."""
    if _REPETITION.fullmatch(name.lower()):
        return all(type(cell) is int for cell in cells)
    return bool(_SEED.fullmatch(name.lower())) or (is_index(name, cells) and len(set(cells)) >= _MANY_REPLICATES)


def _is_echo(columns: Columns, name: str) -> bool:
    """Whether a part of the results repeats a variable, as in `return k, score`."""
    if len(columns.results) == 1:
        return False
    return any(repeats(columns.cells[name], columns.cells[variable]) for variable in columns.variables)


def _axes(columns: Columns) -> tuple[str, str]:
    """Return the first two parameters that fit on an axis. A missing one is empty."""
    cells = columns.cells
    names = parameters_in(columns)
    names = [name for name in names if _is_ordered(cells[name]) or len(set(cells[name])) <= MOST_NAMES]
    if not names:
        return "", ""
    first, *rest = names
    second = next((name for name in rest if _are_independent(cells[first], cells[name])), "")
    # Names are easier to read in rows.
    if second and not _is_ordered(cells[first]) and _is_ordered(cells[second]):
        return second, first
    return first, second


def is_axis(cells: Sequence[Cell]) -> bool:
    """Return whether each value of a parameter has a place on an axis. None, as in `max_depth=None`, is a name."""
    return all(map(is_drawable, set(cells)))


def dates_of(cells: Iterable[Cell]) -> dict[Cell, datetime]:
    """Return the date of each text, on the clock of the first one. Empty unless all are dates or months."""
    dates: dict[Cell, datetime] = {}
    zone = None
    for cell in dict.fromkeys(cells):
        if type(cell) is not str or (found := _DATE.fullmatch(cell)) is None:
            return {}
        try:
            date = datetime.fromisoformat(found[1] if found[2] else f"{found[1]}-01")
            zone = zone or date.tzinfo
            dates[cell] = date.astimezone(zone).replace(tzinfo=None) if date.tzinfo else date
        except ValueError, OverflowError:
            return {}
    return dates


def _is_ordered(cells: Sequence[Cell]) -> bool:
    return is_axis(cells) or bool(dates_of(cells))


def is_index(name: str, cells: Sequence[Cell]) -> bool:
    """Return whether a variable such as `i` counts from 0."""
    if not _INDEX.fullmatch(name) or any(type(cell) is not int for cell in cells):
        return False
    values = set(cells)
    return values == set(range(len(values)))


def _are_independent(first: Sequence[Cell], second: Sequence[Cell]) -> bool:
    """Whether two parameters form a grid, or were drawn at random. Otherwise, one is only a label of the other."""
    if len(set(zip(first, second, strict=True))) > max(len(set(first)), len(set(second))):
        return True
    if not is_axis(first) or not is_axis(second):
        return False
    ordered = [value for _, value in sorted(zip(first, second, strict=True))]
    return ordered not in (sorted(ordered), sorted(ordered, reverse=True))  # type: ignore[type-var]  # numbers
