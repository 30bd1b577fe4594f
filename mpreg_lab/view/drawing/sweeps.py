"""The chart of a sweep: a result against one or two parameters, or its histogram.

All places and sizes are shares of the plot, from its lower left corner. sweep_chart.js and sweep_svg.py draw them.
A chart has a limited number of marks. A mark that stands for several items shows their mean.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Hashable, Iterable, Sequence
from typing import Any, Literal, NamedTuple

import msgspec

from mpreg_lab.view.formats.colour_maps import colour_at, scale_colours
from mpreg_lab.view.formats.spreads import is_drawable, number_text
from mpreg_lab.view.formats.style import counted, shorten, text_width
from mpreg_lab.view.summaries.item_tables import TIME, ChartQuery, Columns, is_numeric, with_numbers
from mpreg_lab.view.summaries.sweep_columns import MOST_NAMES, ChartColumns, chart_columns, dates_of, is_axis

from .axes import Axis, AxisLabel, NameScale, NumberScale, is_geometric, round_step, value_text
from .date_axes import DateScale

_MOST_POINTS = 300
"""With more values of a parameter, neighbours share a point."""
_MERGED_POINTS = 150
_MERGED_GRID = 20
_MOST_LABELLED = 8
"""A heat map with at most so many columns has room for its numbers."""
_HEIGHT_PX = 240
_ROW_PX = 26
_LABEL_PX = 11
_WIDEST_LABEL_PX = 130


class Mark(msgspec.Struct, frozen=True, omit_defaults=True):
    """A point, bar or cell that the user can click.

    Attributes:
        x, y: Its middle.
        items: The numbers of its items.
        text: Its parameters and its result.
        width, height: 0 for a point.
        label: The text in a cell, or beside a bar.
        colour: In a heat map. Empty if no item of the mark has a result.
        reach: The places of the least and the greatest result on their axis, if the mark has several.
        is_failed: Whether it has no result because an item has failed.
    """

    x: float
    y: float
    items: list[int]
    text: str
    width: float = 0.0
    height: float = 0.0
    label: str = ""
    colour: str = ""
    is_dark: bool = False
    reach: tuple[float, float] | None = None
    is_failed: bool = False


class ColourScale(msgspec.Struct, frozen=True):
    """The legend of a heat map."""

    title: str
    least: str
    most: str
    colours: list[str]


class SweepChart(msgspec.Struct, frozen=True):
    """A chart.

    Attributes:
        summary: The highest and the lowest result, or the mean and the deviation of replicates.
        note: What the marks leave out or combine. May be empty.
        height_px: The height of the plot.
        left_px: The room that the labels of the vertical axis need.
        is_joined: Whether a line goes through the points. One result against another has none.
    """

    kind: Literal["line", "bars", "heat map", "histogram"]
    title: str
    columns: ChartColumns
    x: Axis
    y: Axis
    marks: list[Mark]
    summary: str
    note: str
    height_px: int
    left_px: int
    is_joined: bool = False
    legend: ColourScale | None = None


class _Point(NamedTuple):
    """An item. `result` is None if it has no finite one."""

    number: int
    first: Any
    second: Any
    result: float | None
    is_failed: bool


class _Plot(NamedTuple):
    kind: Literal["line", "bars", "heat map", "histogram"]
    x: Axis
    y: Axis
    marks: list[Mark]
    height_px: int = _HEIGHT_PX
    legend: ColourScale | None = None
    note: str = ""


def sweep_chart(columns: Columns, query: ChartQuery) -> SweepChart | None:
    """Return the chart of a table. None if none of its results is a finite number."""
    columns = with_numbers(columns)
    chosen = chart_columns(columns, query)
    if chosen is None:
        return None
    points = _points(columns, chosen)
    if not _results(points):
        chosen = msgspec.structs.replace(chosen, first="", second="")
        points = _points(columns, chosen)
    if not _results(points):
        return None
    plot = _plot(points, chosen)
    widths_px = [text_width(label.text, _LABEL_PX) for label in plot.y.labels]
    parameters = " and ".join(filter(None, (chosen.first, chosen.second)))
    return SweepChart(
        plot.kind,
        f"{chosen.result} by {parameters}" if parameters else f"histogram of {chosen.result}",
        chosen,
        plot.x,
        plot.y,
        plot.marks,
        _summary(points, chosen),
        " ".join(filter(None, (plot.note, _note(plot, columns.cells[chosen.result])))),
        plot.height_px,
        math.ceil(min(_WIDEST_LABEL_PX, max(widths_px, default=0))) + 10,
        is_joined=plot.kind == "line" and chosen.first not in columns.results,
        legend=plot.legend,
    )


def _points(columns: Columns, chosen: ChartColumns) -> list[_Point]:
    cells = columns.cells
    numbers: list[Any] = cells["#"]
    nothing = [None] * len(numbers)
    results: list[Any] = [cell if is_drawable(cell) else None for cell in cells[chosen.result]]
    failed = [status == "failed" for status in cells.get("Status", nothing)]
    points = list(
        map(_Point, numbers, cells.get(chosen.first, nothing), cells.get(chosen.second, nothing), results, failed)
    )
    # An item without a result has no place on the axis of a result.
    for field, name in ((1, chosen.first), (2, chosen.second)):
        if name in columns.results:
            has_place = is_drawable if is_numeric(cells[name]) else lambda cell: cell is not None
            points = [point for point in points if has_place(point[field])]
    return points


def _plot(points: Sequence[_Point], chosen: ChartColumns) -> _Plot:
    if not chosen.first:
        return _histogram(points, chosen)
    if chosen.second:
        return _heat_map(points, chosen)
    firsts = [point.first for point in points]
    return _line(points, chosen) if is_axis(firsts) or dates_of(firsts) else _bars(points, chosen)


# --- what all charts share ---


def _results(points: Iterable[_Point]) -> list[float]:
    return [point.result for point in points if point.result is not None]


def _mean(values: Sequence[float]) -> float:
    return values[0] if len(values) == 1 else math.fsum(values) / len(values)


def _grouped(points: Iterable[_Point], key: Callable[[_Point], Hashable]) -> dict[Any, list[_Point]]:
    groups: dict[Hashable, list[_Point]] = {}
    for point in points:
        groups.setdefault(key(point), []).append(point)
    return groups


def _result_title(chosen: ChartColumns) -> str:
    return f"{TIME} (s)" if chosen.result == TIME else chosen.result


def _place_text(points: Sequence[_Point], chosen: ChartColumns) -> str:
    """Return a text such as `C=10, kernel=rbf`. Merged neighbours have a range."""
    texts = []
    for field, name in ((1, chosen.first), (2, chosen.second)):
        values: set[Any] = {point[field] for point in points}
        if name and len(values) > 1 and (dates := dates_of(values)):
            first, *_, last = sorted(dates, key=dates.__getitem__)
            texts.append(f"{name}={value_text(first)} to {value_text(last)}")
        elif name and len(values) > 1 and not is_axis(list(values)):
            texts.append(f"{len(values):,} values of {name}")
        elif name and len(values) > 1:
            texts.append(f"{name}={value_text(min(values))} to {value_text(max(values))}")
        elif name:
            texts.append(f"{name}={value_text(values.pop())}")
    return ", ".join(texts)


def _mark(points: Sequence[_Point], chosen: ChartColumns, x: float, y: float, **looks: Any) -> Mark:
    results = _results(points)
    failures = sum(point.is_failed for point in points)
    if not results:
        outcome = "failed" if failures else "no result"
    else:
        outcome = f"{_result_title(chosen)} {number_text(_mean(results), 6)}"
    if len(results) > 1:
        outcome += f", the mean of {len(results):,} from {number_text(min(results))} to {number_text(max(results))}"
    if results and failures:
        outcome += f", {failures:,} failed"
    text = f"{_place_text(points, chosen)}: {outcome}"
    return Mark(x, y, [point.number for point in points], text, is_failed=bool(failures) and not results, **looks)


def _reach(results: Sequence[float], scale: NumberScale) -> tuple[float, float] | None:
    return (scale.at(min(results)), scale.at(max(results))) if len(results) > 1 else None


def _summary(points: Sequence[_Point], chosen: ChartColumns) -> str:
    known = [point for point in points if point.result is not None]
    if not chosen.first:
        results = sorted(_results(known))
        mean = _mean(results)
        median = _mean(results[(len(results) - 1) // 2 : len(results) // 2 + 1])
        text = f"{counted(len(results), 'result')}: mean {number_text(mean)}, median {number_text(median)}"
        if len(results) == 1:
            return text
        deviation = math.hypot(*[result - mean for result in results]) / math.sqrt(len(results) - 1)
        return f"{text}, standard deviation {number_text(deviation, 3)}"
    groups = _grouped(known, lambda point: (point.first, point.second)).values()
    means = [(_mean(_results(group)), group) for group in groups]
    ends = {"Highest": max(means, key=lambda pair: pair[0]), "Lowest": min(means, key=lambda pair: pair[0])}
    if ends["Highest"][0] == ends["Lowest"][0]:
        return ""
    digits = 4 if number_text(ends["Highest"][0]) != number_text(ends["Lowest"][0]) else 8
    return " ".join(
        f"{word} {number_text(mean, digits)} at {_place_text(group, chosen)}." for word, (mean, group) in ends.items()
    )


def _note(plot: _Plot, results: Sequence[object]) -> str:
    texts = []
    if plot.kind != "histogram" and (most := max(len(mark.items) for mark in plot.marks)) > 1:
        is_equal = all(len(mark.items) == most for mark in plot.marks)
        texts.append(f"Each mark is the mean of {'' if is_equal else 'up to '}{most:,} items.")
    if lacking := sum(cell is not None and not is_drawable(cell) for cell in results):
        texts.append(f"Left out: {counted(lacking, 'result')} of NaN or infinity.")
    return " ".join(texts)


# --- the kinds of charts ---


def _line(points: Sequence[_Point], chosen: ChartColumns) -> _Plot:
    values = {point.first for point in points}
    across: NumberScale | DateScale
    if dates := dates_of(point.first for point in points):
        across = DateScale(dates)
        numbers = across.seconds
    else:
        across = NumberScale(values, is_log=is_geometric(values, 30))
        numbers = {value: value for value in values}
    every = _results(points)
    up = NumberScale(every, is_log=is_geometric(every, 1000), margin=0.08)
    if len(values) > _MOST_POINTS:
        groups = _grouped(points, lambda point: int(across.at(numbers[point.first]) * _MERGED_POINTS))
    else:
        groups = _grouped(points, lambda point: point.first)
    marks = []
    for group in groups.values():
        x = across.at(_mean([numbers[point.first] for point in group]))
        if results := _results(group):
            marks.append(_mark(group, chosen, x, up.at(_mean(results)), reach=_reach(results, up)))
        elif any(point.is_failed for point in group):
            marks.append(_mark(group, chosen, x, 0.0))
    marks.sort(key=lambda mark: mark.x)
    return _Plot("line", across.axis(chosen.first), up.axis(_result_title(chosen)), marks)


def _bars(points: Sequence[_Point], chosen: ChartColumns) -> _Plot:
    groups = _grouped(points, lambda point: point.first)
    note = ""
    if len(groups) > MOST_NAMES:
        means = {name: _mean(results) for name, group in groups.items() if (results := _results(group))}
        highest = sorted(means, key=means.__getitem__, reverse=True)[:MOST_NAMES]
        note = f"The highest {len(highest)} of {len(groups):,} are shown."
        groups = {name: groups[name] for name in highest}
    rows = NameScale(groups, from_top=True)
    every = [0, *(result for group in groups.values() for result in _results(group))]
    # The labels stand to the right of the bars.
    across = NumberScale([*every, max(every) + (max(every) - min(every)) / 5], margin=0.0)
    zero = across.at(0)
    marks = []
    for name, group in groups.items():
        if results := _results(group):
            end = across.at(_mean(results))
            looks: dict[str, Any] = {"label": number_text(_mean(results)), "reach": _reach(results, across)}
            looks |= {"width": max(0.005, round(abs(end - zero), 4)), "height": round(0.68 * rows.room, 4)}
            marks.append(_mark(group, chosen, round((zero + end) / 2, 4), rows.at(name), **looks))
        elif any(point.is_failed for point in group):
            marks.append(_mark(group, chosen, zero + 0.02, rows.at(name)))
    marks.sort(key=lambda mark: -mark.y)
    height_px = max(min(_HEIGHT_PX + 80, (_ROW_PX + 8) * len(rows)), 15 * len(rows))
    return _Plot(
        "bars", across.axis(_result_title(chosen)), _rows_axis(rows, chosen.first), marks, height_px, note=note
    )


def _rows_axis(rows: NameScale, title: str) -> Axis:
    axis = rows.axis(title, MOST_NAMES)
    labels = [AxisLabel(label.at, shorten(label.text, _WIDEST_LABEL_PX, _LABEL_PX)) for label in axis.labels]
    return msgspec.structs.replace(axis, labels=labels)


def _heat_map(points: Sequence[_Point], chosen: ChartColumns) -> _Plot:
    """Draw a grid as cells. Parameters with many values, as in a random search, give coloured points instead."""
    firsts, seconds = [point.first for point in points], [point.second for point in points]
    pairs = len(set(zip(firsts, seconds, strict=True)))
    is_scattered = pairs > 4 and 3 * pairs < len(set(firsts)) * len(set(seconds))
    across, up = _heat_scale(firsts, is_scattered=is_scattered), _heat_scale(seconds, is_scattered=is_scattered)
    is_grid = isinstance(across, NameScale) and isinstance(up, NameScale) and pairs <= MOST_NAMES**2
    is_merged = not is_grid and pairs > _MOST_POINTS

    def place(scale: NameScale | NumberScale, value: Any) -> float:
        if is_merged and (isinstance(scale, NumberScale) or len(scale) > MOST_NAMES):
            return (int(scale.at(value) * _MERGED_GRID) + 0.5) / _MERGED_GRID
        return scale.at(value)

    def length(scale: NameScale | NumberScale) -> float:
        if is_merged and (isinstance(scale, NumberScale) or len(scale) > MOST_NAMES):
            return 1 / _MERGED_GRID
        return round(scale.room, 4) if isinstance(scale, NameScale) and (is_grid or is_merged) else 0.0

    groups = _grouped(points, lambda point: (place(up, point.second), place(across, point.first)))
    means = {key: _mean(results) for key, group in groups.items() if (results := _results(group))}
    shades = NumberScale(means.values(), is_log=is_geometric(means.values(), 1000), margin=0.0)
    is_labelled = is_grid and length(across) * _MOST_LABELLED > 0.99 and length(up) > 1 / 16
    marks = []
    for (y, x), group in sorted(groups.items(), key=lambda pair: (-pair[0][0], pair[0][1])):
        looks: dict[str, Any] = {"width": length(across), "height": length(up)}
        if (mean := means.get((y, x))) is not None:
            share = shades.at(mean)
            looks |= {"colour": colour_at(share), "is_dark": share < 0.5}
            looks |= {"label": number_text(mean, 3)} if is_labelled else {}
        marks.append(_mark(group, chosen, x, y, **looks))
    title = _result_title(chosen) + " (log scale)" * shades.is_log
    legend = ColourScale(title, number_text(min(means.values())), number_text(max(means.values())), scale_colours())
    most_labels = _MOST_LABELLED // 2 if dates_of(firsts) else _MOST_LABELLED  # Dates are wide.
    x_axis = across.axis(chosen.first, most_labels) if isinstance(across, NameScale) else across.axis(chosen.first)
    if isinstance(up, NumberScale):
        return _Plot("heat map", x_axis, up.axis(chosen.second), marks, legend=legend)
    height_px = max(min(_HEIGHT_PX, 48 * len(up)), 14 * min(len(up), MOST_NAMES))
    return _Plot("heat map", x_axis, _rows_axis(up, chosen.second), marks, height_px, legend)


def _heat_scale(cells: Sequence[Any], *, is_scattered: bool) -> NameScale | NumberScale:
    values = set(cells)
    if is_axis(cells) and (is_scattered or len(values) > MOST_NAMES):
        return NumberScale(values, is_log=is_geometric(values, 30))
    return NameScale(cells)


def _histogram(points: Sequence[_Point], chosen: ChartColumns) -> _Plot:
    results = _results(points)
    least, most = min(results), max(results)
    # The number of all items decides, so that the bins do not change with each result.
    wanted = min(30, max(6, round(1.5 * math.sqrt(len(points)))))
    span = most - least if most - least > max(1e-9 * abs(most), 1e-290) else max(abs(most), 1.0)
    step = round_step(span / wanted / 1.4)
    is_whole = all(type(result) is int for result in results) and step <= 1
    step = 1.0 if is_whole else step
    shift = 0.5 if is_whole else 0.0  # A whole number is in the middle of its bar.
    known = (point for point in points if point.result is not None)
    bins = _grouped(known, lambda point: math.floor((point.result or 0) / step + shift + 1e-9))
    across = NumberScale([(min(bins) - shift) * step, (max(bins) + 1 - shift) * step], margin=0.02)
    highest = max(map(len, bins.values()))
    up = NumberScale([0, highest + 1 + highest // 20], margin=0.0)
    marks = []
    for at, group in sorted(bins.items()):
        low, high = (at - shift) * step, (at + 1 - shift) * step
        where = f"{at:,}" if is_whole else f"{number_text(low, 6)} to {number_text(high, 6)}"
        text = f"{_result_title(chosen)} {where}: {counted(len(group), 'item')}"
        width, height = round(across.at(high) - across.at(low), 4), up.at(len(group))
        marks.append(
            Mark(across.at((low + high) / 2), height / 2, [each.number for each in group], text, width, height)
        )
    return _Plot("histogram", across.axis(_result_title(chosen)), up.axis("items"), marks)
