"""The axes of the charts of sweeps: where a number or a name lies, from 0 to 1, and which of them have labels."""

from __future__ import annotations

import math
from collections.abc import Collection, Iterable

import msgspec

from mpreg_lab.view.formats.cells import Cell
from mpreg_lab.view.formats.spreads import float_text, is_drawable, number_text
from mpreg_lab.view.formats.style import line
from mpreg_lab.view.summaries.sweep_columns import dates_of

_MOST_TICKS = 7
_LONGEST_LABEL = 6
_MARGIN = 0.05
"""The share of the range that stays free at each end, so that no point lies on the edge."""


class AxisLabel(msgspec.Struct, frozen=True):
    """A text at a place of an axis."""

    at: float
    text: str


class Axis(msgspec.Struct, frozen=True):
    """An axis. One of names has no grid lines, and `room` is the share of its length that a label may use."""

    title: str
    labels: list[AxisLabel]
    has_grid: bool = True
    room: float = 1.0


def value_text(cell: Cell) -> str:
    """Return the value of a parameter as a short text, with as many digits as in its table."""
    if type(cell) is float:
        return float_text(cell).replace("e-0", "e-")
    return line(str(cell).removesuffix(" 00:00:00"), 40)  # The days of pandas have a time.


def _brief_text(cell: Cell) -> str:
    """Return a label that fits below a column, such as `4.6e-4` for a value of `np.logspace`."""
    text = value_text(cell)
    if type(cell) is not float or len(text) <= _LONGEST_LABEL or not abs(cell) < 1000:
        return text
    if abs(cell) >= 0.01:
        return number_text(cell, 3)
    digits, _, power = f"{cell:.1e}".partition("e")
    return f"{digits.removesuffix('.0')}e{int(power)}"


def round_step(width: float) -> float:
    """Return the least of 1, 2, 5, 10, 20 and so on, or of their fractions, that is at least `width`."""
    power = 10.0 ** math.floor(math.log10(width))
    return next(power * factor for factor in (1, 2, 5, 10) if power * factor >= width * 0.999)


def is_geometric(values: Collection[float], least_ratio: float) -> bool:
    """Return whether most of these numbers would crowd at the beginning of a linear axis."""
    ordered = sorted(set(values))
    if len(ordered) < 3 or ordered[0] <= 0 or ordered[-1] < least_ratio * ordered[0]:
        return False
    return ordered[(len(ordered) - 1) // 2] < ordered[-1] / 6


class NumberScale:
    """A linear or logarithmic scale that has room for these numbers."""

    def __init__(self, values: Collection[float], *, is_log: bool = False, margin: float = _MARGIN) -> None:
        self.is_log = is_log
        self._is_whole = all(type(value) is int for value in values)
        low, high = self._raw(min(values)), self._raw(max(values))
        # Numbers that differ only by rounding are equal.
        is_flat = high - low <= max(1e-12 * abs(high), 1e-300)
        extra = (abs(high) / 10 if abs(high) > 1e-290 else 1.0) if is_flat else (high - low) * margin
        self._low, self._high = low - extra, high + extra

    def _raw(self, value: float) -> float:
        return math.log10(value) if self.is_log else float(value)

    def at(self, value: float) -> float:
        """Return the place of a number."""
        return round((self._raw(value) - self._low) / (self._high - self._low), 4)

    def axis(self, title: str) -> Axis:
        """Return the axis, with labels at round numbers."""
        step = round_step((self._high - self._low) / _MOST_TICKS)
        if self.is_log or self._is_whole:
            step = max(1.0, step)
        ticks = [count * step for count in range(math.ceil(self._low / step), math.floor(self._high / step) + 1)]
        digits = 4
        if self.is_log:
            ticks = [10.0**power for power in ticks if abs(power) < 308]
            title += " (log scale)"
        elif ticks:
            largest = max(step, *map(abs, ticks))
            digits = max(digits, math.floor(math.log10(largest)) - math.floor(math.log10(step)) + 1)
        return Axis(title, [AxisLabel(self.at(tick), number_text(tick, digits)) for tick in ticks])


class NameScale:
    """A scale with an equal part for each value. Numbers and dates are sorted, and names keep their order.

    Attributes:
        room: The length of a part.
    """

    def __init__(self, cells: Iterable[Cell], *, from_top: bool = False) -> None:
        distinct = list(dict.fromkeys(cells))
        if dates := dates_of(distinct):
            distinct.sort(key=dates.__getitem__)
        numbers = sorted(cell for cell in distinct if isinstance(cell, (int, float)) and is_drawable(cell))
        ordered = [*numbers, *(cell for cell in distinct if not is_drawable(cell))]
        self.room = 1 / len(ordered)
        self._places = {cell: at for at, cell in enumerate(reversed(ordered) if from_top else ordered)}

    def __len__(self) -> int:
        return len(self._places)

    def at(self, cell: Cell) -> float:
        """Return the middle of the part of a value."""
        return round((self._places[cell] + 0.5) * self.room, 4)

    def axis(self, title: str, most_labels: int) -> Axis:
        """Return the axis. If there are too many values, only every n-th has a label."""
        stride = math.ceil(len(self._places) / most_labels)
        cells = list(self._places)[::stride]
        as_text = _brief_text if len(set(map(_brief_text, self._places))) == len(self._places) else value_text
        labels = [AxisLabel(self.at(cell), as_text(cell)) for cell in cells]
        return Axis(title, labels, has_grid=False, room=round(self.room * stride, 4))
