"""Lays out a loop as a table, which is one box of the graph: a row for each item, and a column for each line.

The layout has places for rows. `loop_rows` decides which items they show, because that changes during a run.
"""

from __future__ import annotations

import math
import re
from collections.abc import Sequence
from heapq import nlargest
from typing import NamedTuple

import msgspec

from mpreg_lab.view.formats.style import BOLD, line, shorten, shorten_end, text_width
from mpreg_lab.view.summaries.cell_lines import unlisted_items
from mpreg_lab.view.summaries.loops import LoopColumn, LoopSummary
from mpreg_lab.view.summaries.reasons import reason_on_box
from mpreg_lab.view.summaries.stretches import value_counts
from mpreg_lab.workflow.model import ParameterValue
from mpreg_lab.workflow.record import RunRecord

from .fitting import Needs, wrapped
from .layout import Box, Size

ALL_ROWS = 16
"""A loop with more items shows `FEW_ROWS` of them, and a band for the others."""
FEW_ROWS = 10
MOST_ROWS = 200
"""A loop with at most so many items can be unfolded."""
TEXT_PX, SMALL_PX = 12.0, 11.0
HEAD_LINE_PX = 14.0
ROW_PX, BAND_PX = 23.0, 32.0
GAP_PX = 3.0
"""The distance between cells, which is part of their rows and columns."""
INSET_PX = 5.0
"""The distance from the side of a cell to its text."""
_BORDER_PX = 7.0
_AFTER_NAME_PX = 14.0
_MORE_PX = 92.0
"""The width of the label of the band."""
_SEPARATOR = re.compile(r"[/\\ _\-]|(?<!\d)\.")  # Without `0.`, the rest of `0.944` would be another number.


class TableVariable(msgspec.Struct, frozen=True):
    """The column of a loop variable. Its text begins at x."""

    heading: str
    x: float
    width: float


class TableColumn(msgspec.Struct, frozen=True):
    """The column of a line.

    Attributes:
        heading: The lines of its code.
        below: Further lines, with the variable of a fan-out, the resources, and why it ran.
        steps: The rows of its first steps in the record.
    """

    code: str
    heading: tuple[str, ...]
    below: tuple[str, ...]
    x: float
    width: float
    steps: Sequence[int]


class LoopTable(msgspec.Struct, frozen=True):
    """The places in the box of a loop, in px of the scene.

    Attributes:
        top: Where the first row begins. The headings are above it.
        rows: The number of rows for items. 0: the table is folded.
        items: The number of all items, also of those that are no steps.
        more: The label of the band below them. Empty: it has none.
        can_fold: Whether the user can choose between fewer and more rows.
        is_unfolded: Whether the user has asked for more.
    """

    variables: tuple[TableVariable, ...]
    columns: tuple[TableColumn, ...]
    top: float
    rows: int
    items: int
    more: str
    can_fold: bool = False
    is_unfolded: bool = False
    row_px: float = ROW_PX
    band_px: float = BAND_PX
    gap_px: float = GAP_PX
    inset_px: float = INSET_PX
    line_px: float = HEAD_LINE_PX


class _Widths(NamedTuple):
    """The widths at which a column is legible, has its texts in a short form, and has them whole."""

    floor_px: float
    least_px: float
    best_px: float


class ValueTexts:
    """The values of a loop variable as texts. If they are too wide, what all have in common is left out first."""

    def __init__(self, values: Sequence[ParameterValue]) -> None:
        self._values = values
        texts = list(dict.fromkeys(map(_as_text, values)))
        start = end = 0
        if len(texts) > 1 and all(type(value) is str for value in values):
            start = _common_words(texts)
            end = _common_words([text[start:][::-1] for text in texts])
        longest = nlargest(8, texts, key=len)
        self._cuts = {
            cut: max(text_width(_without(text, *cut), TEXT_PX) for text in longest)
            for cut in ((0, 0), (start, 0), (start, end))
        }
        self.whole_px, self.short_px = self._cuts[0, 0], min(self._cuts.values())

    def whole(self, item: int) -> str:
        return _as_text(self._values[item])

    def fitted(self, item: int, room_px: float) -> str:
        cuts = self._cuts
        cut = next((cut for cut in cuts if cuts[cut] <= room_px), min(cuts, key=cuts.__getitem__))
        return shorten(_without(self.whole(item), *cut), room_px, TEXT_PX)


def _as_text(value: ParameterValue) -> str:
    return f"{value:.6g}" if type(value) is float else line(str(value), 200)


def _common_words(texts: Sequence[str]) -> int:
    """Return the length of the whole words with which all texts begin, with their separators."""
    first, last = min(texts), max(texts)  # All others lie between them.
    ends = (found.end() for found in _SEPARATOR.finditer(first[:-1]))
    return max((end for end in ends if last.startswith(first[:end])), default=0)


def _without(text: str, start: int, end: int) -> str:
    return text[start : len(text) - end]


class TableContent:
    """The texts of a table, which can be laid out at several widths.

    Args:
        is_unfolded: Whether the user has asked for all rows.
        is_condensed: Whether it has no rows otherwise.
    """

    def __init__(self, record: RunRecord, loop: LoopSummary, *, is_unfolded: bool, is_condensed: bool = False) -> None:
        self.loop = loop
        self.names = [ValueTexts(values) for values in loop.variables.values()]
        count = len(loop)
        self._items = count + unlisted_items(record, loop.columns[0].steps[0]).total()
        few = count if self._items <= ALL_ROWS else min(count, FEW_ROWS)
        least = 0 if is_condensed else few
        most = count if count <= MOST_ROWS else few
        self.rows = most if is_unfolded else least
        self._can_fold = least < most
        self._is_unfolded = is_unfolded
        self._has_band = self._can_fold or self.rows < self._items
        self._below = [_facts(record, column) for column in loop.columns]
        of_names = [_of_variable(name, names) for name, names in zip(loop.variables, self.names, strict=True)]
        if self._has_band:
            others_px = sum(widths.floor_px for widths in of_names[:-1])
            of_names[-1] = _Widths(*(max(width, _MORE_PX - others_px) for width in of_names[-1]))
        self._widths = of_names + [_of_line(*pair) for pair in zip(loop.columns, self._below, strict=True)]

    def needs(self) -> Needs:
        _, least_px, best_px = self._totals()
        return Needs(least_px, best_px, self.size, is_table=True)

    def size(self, width: float) -> Size:
        """Return the size that is closest to this width."""
        floor_px, _, best_px = self._totals()
        width = min(max(width, floor_px), best_px)
        head_px = _head_px(self._columns(0.0, width, 0))
        foot_px = BAND_PX * self._has_band + HEAD_LINE_PX * (0 < self.rows < self._items)
        return width, head_px + self.rows * ROW_PX + foot_px + _BORDER_PX - GAP_PX

    def table(self, box: Box, most_steps: int) -> LoopTable:
        """Return the places in a box of a size that `size` has returned."""
        places = self._places(box.x, box.width)
        variables = tuple(
            TableVariable(shorten_end(line(name), width - GAP_PX, SMALL_PX), x + INSET_PX, width - _AFTER_NAME_PX)
            for name, (x, width) in zip(self.loop.variables, places, strict=False)
        )
        columns = self._columns(box.x, box.width, most_steps)
        others = self._items - self.rows
        more = f"{others:,} {'more' if self.rows else 'items'}" if others else "fewer" * self._has_band
        top = box.y + _head_px(columns)
        return LoopTable(variables, columns, top, self.rows, self._items, more, self._can_fold, self._is_unfolded)

    def _totals(self) -> _Widths:
        return _Widths(*(sum(widths) + 2 * _BORDER_PX - GAP_PX for widths in zip(*self._widths, strict=True)))

    def _places(self, left: float, width: float) -> list[tuple[float, float]]:
        """Return the left side and the width of all columns. Each gets the same share of what it could use."""
        totals = self._totals()
        level = 1 if width >= totals.least_px else 0
        share = (width - totals[level]) / max(1.0, totals[level + 1] - totals[level])
        places = []
        left += _BORDER_PX
        for widths in self._widths:
            own_px = widths[level] + share * (widths[level + 1] - widths[level])
            places.append((round(left, 1), round(own_px, 1)))
            left += own_px
        return places

    def _columns(self, left: float, width: float, most_steps: int) -> tuple[TableColumn, ...]:
        columns = []
        places = self._places(left, width)[len(self.names) :]
        for column, facts, (x, own_px) in zip(self.loop.columns, self._below, places, strict=True):
            room_px = _room(own_px)
            heading = tuple(wrapped(column.code, room_px, TEXT_PX * BOLD))
            below = tuple([part for text in facts for part in wrapped(text, room_px, SMALL_PX)])
            columns.append(TableColumn(column.code, heading, below, x, own_px - GAP_PX, column.steps[:most_steps]))
        return tuple(columns)


def _head_px(columns: Sequence[TableColumn]) -> float:
    return max(len(column.heading) + len(column.below) for column in columns) * HEAD_LINE_PX + 2 * _BORDER_PX


def _room(width: float) -> float:
    """Return the space for the heading of a column."""
    return width - GAP_PX - INSET_PX


def _facts(record: RunRecord, column: LoopColumn) -> list[str]:
    needed = value_counts(record.table.resources, column.steps)
    resources = list(dict.fromkeys(name for names in needed for name in sorted(names)))
    where = "@ " + ", ".join(resources[:3]) if resources else ""
    reason = "" if record.cell is None else reason_on_box(record, column.steps)
    variable = f"→ {column.name}" if column.name.isidentifier() else ""
    return [line(text, 500) for text in (variable, where, reason) if text]


def _of_variable(name: str, names: ValueTexts) -> _Widths:
    heading_px = text_width(name, SMALL_PX) - INSET_PX
    short_px = max(names.short_px, heading_px)
    widths = (min(short_px, 76.0), min(short_px, 130.0), min(max(names.whole_px, heading_px), 280.0))
    return _Widths(*(math.ceil(width) + _AFTER_NAME_PX + 1 for width in widths))


def _of_line(column: LoopColumn, facts: Sequence[str]) -> _Widths:
    texts = [(column.code, TEXT_PX * BOLD), *((text, SMALL_PX) for text in facts)]

    def is_whole(width: float, most_lines: int, *, breaks_names: bool = False) -> bool:
        parts = [wrapped(text, _room(width), size_px, breaks_names=breaks_names) for text, size_px in texts]
        return all(len(lines) <= most_lines and not any(each.endswith("…") for each in lines) for lines in parts)

    # A short call is not broken.
    tried = ((1, 136), (2, 156), (3, 180))
    least_px = next((width for lines, most in tried for width in range(96, most, 4) if is_whole(width, lines)), 180)
    best_px = next((width for width in range(max(least_px, 100), 320, 4) if is_whole(width, 1)), 320)
    floor_px = next((width for width in range(74, 96, 2) if is_whole(width, 3, breaks_names=True)), 96)
    return _Widths(floor_px, least_px, best_px)
