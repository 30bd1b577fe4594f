"""The chart of a sweep: a result against one or two parameters, or its histogram.

All places and sizes are shares of the plot, from its lower left corner. sweep_chart.js and sweep_svg.py draw them.
Only replicates are averaged. A further parameter has a selector, or a panel for each value. A chart has a limited
number of marks, so a mark can still stand for several settings, and then shows the best of them.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Hashable, Iterable, Mapping, Sequence
from typing import Any, Literal, NamedTuple

import msgspec

from mpreg_lab.view.formats.colour_maps import colour_at, scale_colours
from mpreg_lab.view.formats.row_queries import TIME
from mpreg_lab.view.formats.spreads import is_drawable, number_text
from mpreg_lab.view.formats.style import counted, shorten, text_width
from mpreg_lab.view.summaries.item_tables import ChartQuery, Columns, is_numeric, with_numbers
from mpreg_lab.view.summaries.sweep_columns import (
    MOST_NAMES,
    ChartColumns,
    best_end,
    chart_columns,
    count_distinct,
    dates_of,
    is_axis,
    is_index,
    parameters_in,
    varying_in,
)

from .axes import Axis, AxisLabel, NameScale, NumberScale, is_geometric, round_step, value_text
from .date_axes import DateScale
from .sweep_captions import Setting, distribution_text, extremes_text, label_text, mean_of, result_text, setting_text

_MOST_POINTS = 300
"""With more values of a parameter, neighbours share a point."""
_MERGED_POINTS = 150
_MERGED_GRID = 20
_MOST_LABELLED = 8
"""A heat map with at most so many columns has room for its numbers."""
_MOST_PANELS = 6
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


class Selector(msgspec.Struct, frozen=True):
    """A parameter that has no axis. The chart shows the items with one of its values."""

    name: str
    values: list[str]
    chosen: str


class SweepChart(msgspec.Struct, frozen=True):
    """A chart.

    Attributes:
        summary: The highest and the lowest result of all items, whatever the selectors choose.
        note: What the marks leave out or combine. May be empty.
        height_px: The height of the plot.
        left_px: The room that the labels of the vertical axis need.
        is_joined: Whether a line goes through the points. One result against another has none.
        heading: The chosen values of the selectors as a text.
        panels: The charts for their other values, where there is no kernel to ask.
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
    selectors: list[Selector] = []
    heading: str = ""
    panels: list[SweepChart] = []


class _Point(NamedTuple):
    """An item. `result` is None if it has no finite one."""

    number: int
    first: Any
    second: Any
    result: float | None
    is_failed: bool
    setting: Setting


class _Sweep(NamedTuple):
    """What all panels share.

    Attributes:
        names: Those of the values in a setting.
        replicates: The other variables in which items differ.
        means: The result of each setting that has one.
        results: Those of all items. The panels have the same scale, so that they can be compared.
    """

    chosen: ChartColumns
    names: list[str]
    replicates: list[str]
    means: dict[Setting, float]
    results: list[float]
    wants_lowest: bool

    def best(self, points: Iterable[_Point]) -> Setting:
        """Return the best setting of items, of which one must have a result."""
        settings = (point.setting for point in points if point.result is not None)
        return (min if self.wants_lowest else max)(settings, key=self.means.__getitem__)

    def value(self, points: Iterable[_Point]) -> float:
        """Return what the mark of these items shows."""
        return self.means[self.best(points)]


class _Plot(NamedTuple):
    kind: Literal["line", "bars", "heat map", "histogram"]
    x: Axis
    y: Axis
    marks: list[Mark]
    height_px: int = _HEIGHT_PX
    legend: ColourScale | None = None
    note: str = ""


def sweep_chart(
    columns: Columns, query: ChartQuery | None = None, name: str = "", *, is_partial: bool = False
) -> SweepChart | None:
    """Return the chart of a table. None if none of its results is a finite number.

    Args:
        query: The choices of the user. None: the chart has no menus, so it gets panels.
        name: That of the fan-out.
        is_partial: Whether the table lacks results, so that the best one is not known.
    """
    columns = with_numbers(columns)
    chosen = chart_columns(columns, query or ChartQuery())
    if chosen is None:
        return None
    end = best_end(columns, chosen.result, name)
    sweep, points = _sweep(columns, chosen, wants_lowest=end == "lowest")
    if not sweep.means:
        sweep, points = _sweep(columns, msgspec.structs.replace(chosen, first="", second=""), wants_lowest=False)
    if not sweep.means:
        return None
    summary = "" if is_partial else extremes_text(sweep.names, sweep.means)
    if not sweep.chosen.first:
        summary = f"{distribution_text(sweep.results)} {summary}".strip()
    further = _further(columns, sweep)
    selectors, selected = _select(points, sweep, further, {} if query is None else query.fixed)
    chart = _chart(columns, sweep, selected, further)
    if query is None and further:
        parts = _grouped(points, lambda point: tuple(point.setting[at] for at in further)).values()
        ranked = sorted(filter(_results, parts), key=sweep.value, reverse=not sweep.wants_lowest)
        # In the order of the items.
        first, *panels = (_chart(columns, sweep, part, further) for part in sorted(ranked[:_MOST_PANELS]))
        note = chart.note
        if len(ranked) > _MOST_PANELS:
            note = f"The {_MOST_PANELS} of {len(ranked):,} charts with the {_end(sweep)} results are shown. {note}"
        chart = msgspec.structs.replace(first, panels=panels, note=note.strip())
    is_guessed = query is not None and end is None and any(each.name not in query.fixed for each in selectors)
    guess = "The menus begin at the highest result, which may not be the best." if is_guessed else ""
    note = " ".join(filter(None, (guess, chart.note, "" if is_partial else _single_items(columns, sweep))))
    return msgspec.structs.replace(chart, summary=summary, note=note, selectors=selectors)


def _single_items(columns: Columns, sweep: _Sweep) -> str:
    """Name the best items if those of a mean may be no replicates. They can differ in a table, which has no column."""
    if len(sweep.means) == len(sweep.results):
        return ""
    names = varying_in(columns)
    if count_distinct(columns, names) < len(columns.items):
        names = ["#", *names]
    elif not any(is_index(name, columns.cells[name]) for name in sweep.replicates):
        return ""
    points = _points(columns, sweep.chosen, names)
    results = {point.setting: point.result for point in points if point.result is not None}
    return f"Without averaging: {extremes_text(names, results)}"


def _sweep(columns: Columns, chosen: ChartColumns, *, wants_lowest: bool) -> tuple[_Sweep, list[_Point]]:
    varying = varying_in(columns)
    axes = [name for name in (chosen.first, chosen.second) if name]
    if axes and set(axes) <= set(varying):
        kept = {*parameters_in(columns), *axes}
        names = [name for name in varying if name in kept]
    else:  # Each item has a place of its own, so nothing is averaged.
        names = varying if count_distinct(columns, varying) == len(columns.items) else ["#", *varying]
    points = _points(columns, chosen, names)
    groups = _grouped(points, lambda point: point.setting)
    means = {setting: mean_of(results) for setting, group in groups.items() if (results := _results(group))}
    replicates = [name for name in varying if name not in names]
    return _Sweep(chosen, names, replicates, means, _results(points), wants_lowest), points


def _further(columns: Columns, sweep: _Sweep) -> list[int]:
    """Return the positions in a setting of the parameters that need a selector, because items would share a mark."""
    shown = [name for name in (sweep.chosen.first, sweep.chosen.second) if name]
    if not shown or not set(shown) <= set(sweep.names):
        return []
    further: list[str] = []
    most_parts = count_distinct(columns, sweep.names) // 2  # In a random search, each value would select one item.
    for name in sweep.names:
        separates = count_distinct(columns, [*shown, name]) > count_distinct(columns, shown)
        if separates and count_distinct(columns, [*further, name]) <= min(most_parts, _MOST_POINTS):
            shown.append(name)
            further.append(name)
    return list(map(sweep.names.index, further))


def _select(
    points: list[_Point], sweep: _Sweep, further: Sequence[int], fixed: Mapping[str, str]
) -> tuple[list[Selector], list[_Point]]:
    """Return the selectors and their items. One that the user has not set has the value of the best item."""
    selectors = []
    for at in further:
        values = dict.fromkeys(point.setting[at] for point in points if point.result is not None)
        as_text = value_text if len(set(map(value_text, values))) == len(values) else repr
        by_text: dict[str | None, Any] = {as_text(value): value for value in values}
        value = by_text.get(fixed.get(sweep.names[at]), sweep.best(points)[at])
        selectors.append(Selector(sweep.names[at], [as_text(each) for each in values], as_text(value)))
        points = [point for point in points if point.setting[at] is value or point.setting[at] == value]
    return selectors, points


def _chart(columns: Columns, sweep: _Sweep, points: Sequence[_Point], further: Sequence[int]) -> SweepChart:
    chosen = sweep.chosen
    plot = _plot(points, sweep)
    widths_px = [text_width(label.text, _LABEL_PX) for label in plot.y.labels]
    parameters = " and ".join(filter(None, (chosen.first, chosen.second)))
    return SweepChart(
        plot.kind,
        f"{chosen.result} by {parameters}" if parameters else f"histogram of {chosen.result}",
        chosen,
        plot.x,
        plot.y,
        plot.marks,
        "",
        " ".join(filter(None, (plot.note, _note(plot, points, sweep, columns.cells[chosen.result])))),
        plot.height_px,
        math.ceil(min(_WIDEST_LABEL_PX, max(widths_px, default=0))) + 10,
        is_joined=plot.kind == "line" and chosen.first not in columns.results,
        legend=plot.legend,
        heading=setting_text([sweep.names[at] for at in further], tuple(points[0].setting[at] for at in further)),
    )


def _points(columns: Columns, chosen: ChartColumns, names: Sequence[str]) -> list[_Point]:
    cells = columns.cells
    numbers: list[Any] = cells["#"]
    nothing = [None] * len(numbers)
    results: list[Any] = [cell if is_drawable(cell) else None for cell in cells[chosen.result]]
    failed = [status == "failed" for status in cells.get("Status", nothing)]
    firsts, seconds = cells.get(chosen.first, nothing), cells.get(chosen.second, nothing)
    settings = zip(*(cells[name] for name in names), strict=True)
    points = list(map(_Point, numbers, firsts, seconds, results, failed, settings))
    # An item without a result has no place on the axis of a result.
    for field, name in ((1, chosen.first), (2, chosen.second)):
        if name in columns.results:
            has_place = is_drawable if is_numeric(cells[name]) else lambda cell: cell is not None
            points = [point for point in points if has_place(point[field])]
    return points


def _plot(points: Sequence[_Point], sweep: _Sweep) -> _Plot:
    chosen = sweep.chosen
    if not chosen.first:
        return _histogram(points, chosen)
    if chosen.second:
        return _heat_map(points, sweep)
    firsts = [point.first for point in points]
    return _line(points, sweep) if is_axis(firsts) or dates_of(firsts) else _bars(points, sweep)


# --- what all charts share ---


def _results(points: Iterable[_Point]) -> list[float]:
    return [point.result for point in points if point.result is not None]


def _end(sweep: _Sweep) -> str:
    return "lowest" if sweep.wants_lowest else "highest"


def _grouped(points: Iterable[_Point], key: Callable[[_Point], Hashable]) -> dict[Any, list[_Point]]:
    groups: dict[Hashable, list[_Point]] = {}
    for point in points:
        groups.setdefault(key(point), []).append(point)
    return groups


def _result_title(chosen: ChartColumns) -> str:
    return f"{TIME} (s)" if chosen.result == TIME else chosen.result


def _mark(points: Sequence[_Point], sweep: _Sweep, x: float, y: float, **looks: Any) -> Mark:
    chosen = sweep.chosen
    setting = sweep.best(points) if _results(points) else points[0].setting
    own = [point for point in points if point.setting == setting]
    results = _results(own)
    failures = sum(point.is_failed for point in points)
    if not results:
        outcome = "failed" if failures else "no result"
    else:
        outcome = f"{_result_title(chosen)} {result_text(sweep.means[setting])}"
    if len(results) > 1:
        outcome += f", the mean of {len(results):,} from {label_text(min(results))} to {label_text(max(results))}"
    if results and len(own) < len(points):
        outcome += f", the {_end(sweep)} of {len({point.setting for point in points}):,}"
    if results and failures:
        outcome += f", {failures:,} failed"
    place = {chosen.first: own[0].first, chosen.second: own[0].second} | dict(zip(sweep.names, setting, strict=True))
    place.pop("", None)
    text = f"{setting_text(list(place), tuple(place.values()))}: {outcome}"
    return Mark(x, y, [point.number for point in points], text, is_failed=bool(failures) and not results, **looks)


def _reach(results: Sequence[float], scale: NumberScale) -> tuple[float, float] | None:
    return (scale.at(min(results)), scale.at(max(results))) if len(results) > 1 else None


def _note(plot: _Plot, points: Sequence[_Point], sweep: _Sweep, results: Sequence[object]) -> str:
    texts = []
    counts = {len(_results(group)) for group in _grouped(points, lambda point: point.setting).values()} - {0}
    over = f"over {' and '.join(sweep.replicates)}" if sweep.replicates else "with equal parameters"
    if max(counts) > 1:
        texts.append(f"Each value is the mean of {'up to ' * (len(counts) > 1)}{max(counts):,} items {over}.")
    elif len(sweep.means) < len(sweep.results):
        texts.append(f"The caption has the means of items {over}.")
    settings = {point.number: point.setting for point in points}
    if plot.kind != "histogram" and any(len({settings[item] for item in mark.items}) > 1 for mark in plot.marks):
        texts.append(f"Where different parameters share a mark, it shows the {_end(sweep)} result.")
    if lacking := sum(cell is not None and not is_drawable(cell) for cell in results):
        texts.append(f"Left out: {counted(lacking, 'result')} of NaN or infinity.")
    return " ".join(texts)


# --- the kinds of charts ---


def _line(points: Sequence[_Point], sweep: _Sweep) -> _Plot:
    chosen = sweep.chosen
    values = {point.first for point in points}
    across: NumberScale | DateScale
    if dates := dates_of(point.first for point in points):
        across = DateScale(dates)
        numbers = across.seconds
    else:
        across = NumberScale(values, is_log=is_geometric(values, 30))
        numbers = {value: value for value in values}
    every = sweep.results
    up = NumberScale(every, is_log=is_geometric(every, 1000), margin=0.08)
    if len(values) > _MOST_POINTS:
        groups = _grouped(points, lambda point: int(across.at(numbers[point.first]) * _MERGED_POINTS))
    else:
        groups = _grouped(points, lambda point: point.first)
    marks = []
    for group in groups.values():
        x = across.at(mean_of([numbers[point.first] for point in group]))
        if results := _results(group):
            marks.append(_mark(group, sweep, x, up.at(sweep.value(group)), reach=_reach(results, up)))
        elif any(point.is_failed for point in group):
            marks.append(_mark(group, sweep, x, 0.0))
    marks.sort(key=lambda mark: mark.x)
    return _Plot("line", across.axis(chosen.first), up.axis(_result_title(chosen)), marks)


def _bars(points: Sequence[_Point], sweep: _Sweep) -> _Plot:
    chosen = sweep.chosen
    groups = _grouped(points, lambda point: point.first)
    note = ""
    if len(groups) > MOST_NAMES:
        means = {name: sweep.value(group) for name, group in groups.items() if _results(group)}
        best = sorted(means, key=means.__getitem__, reverse=not sweep.wants_lowest)[:MOST_NAMES]
        note = f"The {_end(sweep)} {len(best)} of {len(groups):,} are shown."
        groups = {name: groups[name] for name in best}
    rows = NameScale(groups, from_top=True)
    every = [0, *sweep.results]
    # The labels stand to the right of the bars.
    across = NumberScale([*every, max(every) + (max(every) - min(every)) / 5], margin=0.0)
    zero = across.at(0)
    marks = []
    for name, group in groups.items():
        if results := _results(group):
            end = across.at(sweep.value(group))
            looks: dict[str, Any] = {"label": label_text(sweep.value(group)), "reach": _reach(results, across)}
            looks |= {"width": max(0.005, round(abs(end - zero), 4)), "height": round(0.68 * rows.room, 4)}
            marks.append(_mark(group, sweep, round((zero + end) / 2, 4), rows.at(name), **looks))
        elif any(point.is_failed for point in group):
            marks.append(_mark(group, sweep, zero + 0.02, rows.at(name)))
    marks.sort(key=lambda mark: -mark.y)
    height_px = max(min(_HEIGHT_PX + 80, (_ROW_PX + 8) * len(rows)), 15 * len(rows))
    return _Plot(
        "bars", across.axis(_result_title(chosen)), _rows_axis(rows, chosen.first), marks, height_px, note=note
    )


def _rows_axis(rows: NameScale, title: str) -> Axis:
    axis = rows.axis(title, MOST_NAMES)
    labels = [AxisLabel(label.at, shorten(label.text, _WIDEST_LABEL_PX, _LABEL_PX)) for label in axis.labels]
    return msgspec.structs.replace(axis, labels=labels)


def _heat_map(points: Sequence[_Point], sweep: _Sweep) -> _Plot:
    """Draw a grid as cells. Parameters with many values, as in a random search, give coloured points instead."""
    chosen = sweep.chosen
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
    means = {key: sweep.value(group) for key, group in groups.items() if _results(group)}
    every = sweep.means.values()
    shades = NumberScale(every, is_log=is_geometric(every, 1000), margin=0.0)
    is_labelled = is_grid and length(across) * _MOST_LABELLED > 0.99 and length(up) > 1 / 16
    marks = []
    for (y, x), group in sorted(groups.items(), key=lambda pair: (-pair[0][0], pair[0][1])):
        looks: dict[str, Any] = {"width": length(across), "height": length(up)}
        if (mean := means.get((y, x))) is not None:
            share = shades.at(mean)
            looks |= {"colour": colour_at(share), "is_dark": share < 0.5}
            looks |= {"label": label_text(mean, 3)} if is_labelled else {}
        marks.append(_mark(group, sweep, x, y, **looks))
    title = _result_title(chosen) + " (log scale)" * shades.is_log
    legend = ColourScale(title, label_text(min(every)), label_text(max(every)), scale_colours())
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
