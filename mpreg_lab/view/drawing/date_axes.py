"""The axis of a sweep over dates. Parameters hold dates as their texts, such as `2024-03-01` or `2024-03-01 12:00`."""

from __future__ import annotations

import math
from collections.abc import Mapping
from datetime import datetime, timedelta

from mpreg_lab.view.formats.cells import Cell

from .axes import Axis, AxisLabel, NumberScale, round_step

_MOST_LABELS = 5
_ORIGIN = datetime.min  # noqa: DTZ901  # It is a Monday, so weeks begin on one.
_MINUTE_S, _HOUR_S, _DAY_S = 60, 3600, 86_400
_STEPS_S = (
    *(1, 2, 5, 15, 30),
    *(_MINUTE_S * count for count in (1, 2, 5, 15, 30)),
    *(_HOUR_S * count for count in (1, 2, 3, 6, 12)),
    *(_DAY_S * count for count in (1, 2, 7, 14)),
)
_MONTH_S = 30.44 * _DAY_S


class DateScale:
    """A linear scale with labels at round times, days, months or years.

    Args:
        dates: What `dates_of` returns.
    """

    def __init__(self, dates: Mapping[Cell, datetime]) -> None:
        self._first, self._last = min(dates.values()), max(dates.values())
        self.seconds = {cell: self._since_first(date) for cell, date in dates.items()}
        self._scale = NumberScale(self.seconds.values())
        self._has_times = any(date.time() != _ORIGIN.time() for date in dates.values())
        self._has_days = self._has_times or any(date.day > 1 for date in dates.values())

    def _since_first(self, date: datetime) -> float:
        return (date - self._first).total_seconds()

    def at(self, seconds: float) -> float:
        """Return the place of a value of `seconds`."""
        return self._scale.at(seconds)

    def axis(self, title: str) -> Axis:
        """Return the axis. If its labels are only times, its title has the day."""
        least_s = max(self._since_first(self._last) / _MOST_LABELS, 1 if self._has_times else _DAY_S)
        step_s = next((step_s for step_s in _STEPS_S if step_s >= least_s and self._has_days), None)
        texts = self._months(least_s / _MONTH_S) if step_s is None else self._equal_steps(step_s)
        if step_s is not None and self._has_times and self._first.date() == self._last.date():
            title += f" ({self._first.date()})"
        return Axis(title, [AxisLabel(self.at(self._since_first(date)), text) for date, text in texts.items()])

    def _equal_steps(self, step_s: int) -> dict[datetime, str]:
        first, last = ((date - _ORIGIN).total_seconds() / step_s for date in (self._first, self._last))
        ticks = [_ORIGIN + timedelta(seconds=count * step_s) for count in range(math.ceil(first), math.floor(last) + 1)]
        if step_s >= _DAY_S:
            return {tick: str(tick.date()) for tick in ticks}
        form = "%H:%M:%S" if step_s < _MINUTE_S else "%H:%M"
        if self._first.date() != self._last.date():
            form = f"%m-%d {form}"
        return {tick: tick.strftime(form) for tick in ticks}

    def _months(self, least: float) -> dict[datetime, str]:
        step = next((step for step in (1, 2, 3, 6, 12) if step >= least), None) or 12 * round(round_step(least / 12))
        first, last = (12 * date.year + date.month - 1 for date in (self._first, self._last))
        counts = range(first + -first % step, last + 1, step)
        ticks = [_ORIGIN.replace(year=count // 12, month=count % 12 + 1) for count in counts]
        length = len("2024-03") if step < 12 else len("2024")
        return {tick: tick.isoformat()[:length] for tick in ticks if tick >= self._first}
