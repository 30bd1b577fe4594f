"""The charts of a load test as SVG: its course over time, latency against throughput, and where requests wait."""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping, Sequence
from itertools import groupby

from mpreg_lab.view.drawing.axes import round_step
from mpreg_lab.view.drawing.charts import INK, Chart, fault_bands, fault_rows, round_duration, ticks
from mpreg_lab.view.drawing.graph import EDGE, boxes, curve, edges_between, folds
from mpreg_lab.view.drawing.layout import Box, Point, layout
from mpreg_lab.view.formats.style import BOLD, PALETTE, duration, line, shorten_end, text_width
from mpreg_lab.view.summaries.cell_lines import by_lines
from mpreg_lab.workflow.record import RunRecord, RunStatus, StepStatus
from mpreg_lab.workflow.steps.names import line_of

from .findings import bottleneck, nodes_text
from .statistics import RANKS, LevelFigures, Measurement, StepTimes

_COURSE_PX = 440
_CURVE_PX = 360
"""The two charts stand side by side in a notebook. On a narrow page, each has a row."""
_HEIGHT_PX = 320
_LEFT_PX = 54
_TEXT_PX = 11
_FAULT_PX = 17
_MOST_TICKS = 4
_LOG_RATIO = 30
_BOX_WIDTH_PX = 176
_BOX_HEIGHT_PX = 68
_GAP_PX = 28
_NEAR = 4
"""A limit is drawn if it is at most this multiple of the highest latency. Otherwise, it would flatten the curve."""
_AHEAD_S = 30.0
"""The time axis of a test in progress grows in steps of at least this length."""
_BRIEF = 0.05

_BLUE, _AMBER, _PINK, _GREEN = "#2b8ccc", "#e69f00", "#cc79a7", "#009e73"
_GREY = "#a9b2bd"
"""A queue has this colour in the latency of a run too."""
_RED = PALETTE[StepStatus.FAILED].dark.stroke
_TEXT_STYLE = "text{fill:#57606a}@media(prefers-color-scheme:dark){text{fill:#b1bac4}}"
_RANK_COLOURS = dict(zip(RANKS, (_BLUE, _AMBER, _PINK), strict=True))


class _Scale:
    """Places numbers between two pixels, from 0 or from a power of ten. Infinity lies at the far end."""

    def __init__(self, values: Iterable[float], from_px: float, to_px: float, *, may_be_log: bool = False) -> None:
        shown = [value for value in values if 0 < value < math.inf] or [1.0]
        least, most = min(shown), max(shown)
        self.from_px, self.to_px = from_px, to_px
        self.is_log = may_be_log and most > _LOG_RATIO * least
        if self.is_log:
            powers = range(math.floor(math.log10(least)), math.ceil(math.log10(most)) + 1)
            self.ticks = [10.0**power for power in powers]
        else:
            step = round_step(most / _MOST_TICKS)
            self.ticks = [number * step for number in range(math.floor(most / step) + 2)]

    def at(self, value: float) -> float:
        low, high = self.ticks[0], self.ticks[-1]
        value = min(max(value, low), high)
        share = math.log(value / low, high / low) if self.is_log else value / high
        return round(self.from_px + share * (self.to_px - self.from_px), 1)


def course_svg(measured: Measurement) -> str:
    """Draw throughput, errors and latency over time, below the faults."""
    chart = _chart(_end_s(measured), _COURSE_PX - 18)
    return chart.document(_draw_course(chart, measured), "Requests over time", _COURSE_PX)


def curve_svg(tests: Mapping[str, Measurement]) -> str:
    """Draw latency against throughput, with a point for each level. Several tests are told apart by their names."""
    width = _CURVE_PX if len(tests) == 1 else _COURSE_PX
    chart = _chart(1.0, width - 18)
    _draw_curves(chart, tests)
    return chart.document(_HEIGHT_PX, "Latency against throughput", width)


def both_svg(measured: Measurement) -> str:
    """Draw both charts side by side. A single level has no curve."""
    if len(measured.levels) < 2:
        return course_svg(measured)
    chart = _chart(_end_s(measured), _COURSE_PX - 18)
    height = _draw_course(chart, measured)
    chart.left, chart.right = _COURSE_PX + _LEFT_PX, _COURSE_PX + _CURVE_PX - 18
    _draw_curves(chart, {"": measured})
    return chart.document(height, "Load test", _COURSE_PX + _CURVE_PX)


def _chart(end_s: float, right: float) -> Chart:
    chart = Chart(end_s, right, _LEFT_PX)
    chart.add("style", _TEXT_STYLE)
    return chart


def _end_s(measured: Measurement) -> float:
    if measured.status is not RunStatus.RUNNING:
        return measured.now_s
    ahead_s = _AHEAD_S
    while ahead_s < measured.now_s:
        ahead_s *= 2
    return max(measured.now_s, min(ahead_s, measured.plan.total_s))


def _draw_course(chart: Chart, measured: Measurement) -> float:
    """Draw the chart, and return its height."""
    end_s, points = _end_s(measured), measured.points
    record = RunRecord()
    record.faults = measured.faults
    bands = fault_bands(record, end_s, chart.right - chart.left)
    top = fault_rows(bands) * _FAULT_PX
    middle, bottom = top + 136, top + _HEIGHT_PX - 36

    rates = _Scale([max(point.calls_per_s, point.errors_per_s) for point in points], middle, top + 40)
    _draw_heading(chart, "requests per second", {"answered": _GREEN, "failed": _RED}, top + 13)
    _draw_grid(chart, rates, [f"{tick:,g}" for tick in rates.ticks])
    _draw_line(chart, [(chart.x(point.at_s), rates.at(point.calls_per_s)) for point in points], _GREEN)
    if any(point.errors_per_s for point in points):
        _draw_line(chart, [(chart.x(point.at_s), rates.at(point.errors_per_s)) for point in points], _RED)

    all_s = [each_s for point in points for each_s in point.latencies_s]
    latencies = _Scale(all_s, bottom, middle + 38, may_be_log=True)
    _draw_latency_axis(chart, latencies, {f"p{rank}": colour for rank, colour in _RANK_COLOURS.items()}, middle + 25)
    for position, colour in reversed(list(enumerate(_RANK_COLOURS.values()))):
        values = [(chart.x(point.at_s), point.latencies_s[position]) for point in points]
        _draw_line(
            chart, [(x, latencies.at(each_s)) if math.isfinite(each_s) else None for x, each_s in values], colour
        )
    _draw_crosses(chart, [(chart.x(point.at_s), latencies.to_px) for point in points if math.inf in point.latencies_s])

    for tick in ticks(end_s):
        chart.add("text", tick.label, class_="c", x=chart.x(tick.at_s), y=bottom + 15)
    _draw_levels(chart, measured, top + 22, bottom)
    for band in bands:
        x, y, colour = chart.x(band.start_s), band.row * _FAULT_PX, PALETTE[band.tone].dark.stroke
        lasted_px = chart.x(min(band.end_s, measured.now_s)) - x
        chart.add("rect", x=x, y=y + 1, width=round(max(2.0, lasted_px), 1), height=15, fill=colour, fill_opacity=0.2)
        chart.add("path", d=f"M{x:g} {y + 1:g}v15", stroke=colour, stroke_width=2.5)
        for scale in (rates, latencies):
            chart.add("path", d=f"M{x:g} {scale.from_px:g}V{scale.to_px:g}", stroke=colour, stroke_dasharray="4 3")
        place = (x - 4, "end") if band.before else (x + 5, "start")
        chart.add("text", f"{band.mark} {band.text}", x=place[0], y=y + 12, text_anchor=place[1])
    return top + _HEIGHT_PX


def _draw_levels(chart: Chart, measured: Measurement, top: float, bottom: float) -> None:
    """Name the levels above the time in which they ran, and shade every second one."""
    starts = [chart.x(figures.began_s) for figures in measured.levels]
    ends = [*starts[1:], chart.x(measured.now_s)]
    for number, (figures, start, end) in enumerate(zip(measured.levels, starts, ends, strict=False)):
        width = round(end - start, 1)
        if number % 2:
            chart.add("rect", x=start, y=top, width=width, height=bottom - top, fill=INK, fill_opacity=0.08)
        texts = str(figures.level), f"{figures.level.amount:,g}"
        if text := next((each for each in texts if text_width(each, _TEXT_PX) <= width), ""):
            chart.add("text", text, class_="c", x=round(start + width / 2, 1), y=top + 12)


def _draw_curves(chart: Chart, tests: Mapping[str, Measurement]) -> None:
    levels = [figures for measured in tests.values() for figures in measured.levels]
    all_s = [figures.latencies_s[rank] for figures in levels for rank in RANKS[:2]]
    near_s = _NEAR * max(filter(math.isfinite, all_s), default=0.0)
    every = (limit for measured in tests.values() for limit in measured.plan.limits)
    limits = {limit.text: limit for limit in every if limit.figure == "latency" and limit.value <= near_s}
    bottom = _HEIGHT_PX - 36
    across = _Scale([figures.calls_per_s for figures in levels], chart.left, chart.right)
    up = _Scale([*all_s, *(limit.value for limit in limits.values())], bottom, 40, may_be_log=True)
    is_alone = len(tests) == 1
    colours = {"p50": _BLUE, "p95": _AMBER} if is_alone else dict(zip(tests, (_BLUE, _AMBER), strict=True))
    _draw_latency_axis(chart, up, colours, 13)
    for tick in across.ticks:
        chart.add("path", class_="g", d=f"M{across.at(tick):g} {up.to_px:g}V{bottom}")
        chart.add("text", f"{tick:,g}", class_="c", x=across.at(tick), y=bottom + 15)
    chart.add("text", "answers per second", class_="c b", x=(chart.left + chart.right) / 2, y=bottom + 31)
    if not is_alone:
        chart.add("text", "solid: p50, dashed: p95", class_="r", x=chart.right, y=30)
    for text, limit in limits.items():
        y = up.at(limit.value)
        chart.add("path", d=f"M{chart.left:g} {y:g}H{chart.right:g}", stroke=_RED, stroke_dasharray="4 3")
        chart.add("text", line(text, 30), x=chart.left + 4, y=y - 4)
    labelled: list[Point] = []
    for name, measured in tests.items():
        for rank in (95, 50):
            colour = colours[f"p{rank}" if is_alone else name]
            places = [(across.at(each.calls_per_s), up.at(each.latencies_s[rank])) for each in measured.levels]
            is_finite = [math.isfinite(each.latencies_s[rank]) for each in measured.levels]
            drawn = [place if finite else None for place, finite in zip(places, is_finite, strict=True)]
            _draw_line(chart, drawn, colour, is_dashed=rank == 95 and not is_alone)
            for x, y in filter(None, drawn):
                chart.add("circle", cx=x, cy=y, r=3.5, fill=colour)
            _draw_crosses(chart, [place for place, finite in zip(places, is_finite, strict=True) if not finite])
        for figures, (x, y) in zip(measured.levels, places, strict=True):
            text = f"{figures.level.amount:,g}" if labelled else str(figures.level)
            if all(abs(x - other_x) > 26 or abs(y - other_y) > 12 for other_x, other_y in labelled):
                labelled.append((x, y))
                is_left = x - text_width(text, _TEXT_PX) > chart.left + 6
                place = (x - 6, "end") if is_left else (x + 2, "start")
                chart.add("text", text, x=place[0], y=y - 7, text_anchor=place[1])


def _draw_heading(chart: Chart, title: str, colours: Mapping[str, str], y: float) -> None:
    """Write a title at the left, and a legend at the right."""
    chart.add("text", title, class_="b", x=chart.left - _LEFT_PX, y=y)
    x = chart.right
    for text, colour in reversed(list(colours.items())):
        name = shorten_end(line(text), 120, _TEXT_PX)
        x = round(x - text_width(name, _TEXT_PX))
        chart.add("text", name, x=x, y=y)
        chart.add("rect", x=x - 14, y=y - 9, width=10, height=10, rx=2, fill=colour)
        x -= 22


def _draw_grid(chart: Chart, scale: _Scale, labels: Sequence[str]) -> None:
    for tick, label in zip(scale.ticks, labels, strict=True):
        y = scale.at(tick)
        chart.add("path", class_="g", d=f"M{chart.left:g} {y:g}H{chart.right:g}")
        chart.add("text", label, class_="r", x=chart.left - 6, y=y + 4)


def _draw_latency_axis(chart: Chart, scale: _Scale, colours: Mapping[str, str], y: float) -> None:
    _draw_heading(chart, "latency, log scale" if scale.is_log else "latency", colours, y)
    labels = [f"{tick:,g} s" if tick >= 1 else round_duration(tick) if tick else "0" for tick in scale.ticks]
    _draw_grid(chart, scale, labels)


def _draw_line(chart: Chart, places: Sequence[Point | None], colour: str, *, is_dashed: bool = False) -> None:
    """Join the places. None is a gap, and a place between gaps is a dot."""
    pieces = [list(filter(None, piece)) for is_drawn, piece in groupby(places, bool) if is_drawn]
    path = "".join("M" + "L".join(f"{x:g} {y:g}" for x, y in piece) + "h0" * (len(piece) == 1) for piece in pieces)
    if path:
        chart.add("path", class_="m", d=path, stroke=colour, **({"stroke_dasharray": "3 5"} if is_dashed else {}))


def _draw_crosses(chart: Chart, places: Sequence[Point]) -> None:
    """Mark the percentiles that are those of failed requests."""
    path = "".join(
        f"M{x - 3:g} {y - 3:g}L{x + 3:g} {y + 3:g}M{x + 3:g} {y - 3:g}L{x - 3:g} {y + 3:g}" for x, y in places
    )
    if path:
        chart.add("path", class_="m", d=path, stroke=_RED)


# --- the graph ------------------------------------------------------------------------------------------------------


def graph_svg(measured: Measurement) -> str:
    """Draw the steps of a request with their mean times in the last level. Empty if there are none."""
    record = measured.graph
    figures = next((each for each in reversed(measured.levels) if each.steps), None)
    if record is None or figures is None:
        return ""
    record = _without_brief_helpers(record, figures)
    every = boxes(record, folds(record))
    edges = edges_between(record, every)
    sizes = [(float(_BOX_WIDTH_PX), float(_BOX_HEIGHT_PX))] * len(every)
    placed = layout(sizes, edges, "right", _GAP_PX)
    if placed.width > _COURSE_PX + _CURVE_PX:
        placed = min(placed, layout(sizes, edges, "down", _GAP_PX), key=lambda each: each.width)
    lines = [{line_of(record.table.names[row]) for row in fold.steps} for fold in every]
    times = [_joined([figures.steps[name] for name in names if name in figures.steps]) for names in lines]
    longest_s = max((each.queued_s + each.travel_s + each.ran_s) / max(1, each.calls) for each in times)
    found = bottleneck(figures)

    top = 26
    width = max(placed.width + 4, _CURVE_PX)
    chart = _chart(1.0, _CURVE_PX - 4)
    _draw_heading(chart, f"with {figures.level}", {"queued": _GREY, "in transit": _AMBER, "running": _BLUE}, 13)
    for route in placed.routes:
        places = [(x + 2, y + top) for x, y in route.points]
        x, y = places[-1]
        tip = (x - 6, y - 4, x - 6, y + 4) if placed.direction == "right" else (x - 4, y - 6, x + 4, y - 6)
        head = "M{:g} {:g}L{x:g} {y:g}L{:g} {:g}".format(*tip, x=x, y=y)
        chart.add("path", d=curve(places, placed.direction) + head, fill="none", stroke=EDGE, stroke_width=1.5)
    for fold, names, each, box in zip(every, lines, times, placed.boxes, strict=True):
        title = line(record.table.functions[fold.steps[0]]) + f", {len(fold.steps):,} steps" * (len(fold.steps) > 1)
        moved = Box(box.x + 2, box.y + top, box.width, box.height)
        _draw_box(chart, moved, title, each, longest_s, is_marked=found is not None and found.step in names)
    return chart.document(placed.height + top + 4, "Where requests wait", width)


def _without_brief_helpers(record: RunRecord, figures: LevelFigures) -> RunRecord:
    """Return the record as the view of a run shows it, unless that would hide a step that matters."""
    lines = by_lines(record)
    shown = set(map(line_of, lines.table.names))
    hidden_s = sum(times.ran_s for name, times in figures.steps.items() if name not in shown)
    return lines if hidden_s <= _BRIEF * sum(times.ran_s for times in figures.steps.values()) else record


def _joined(several: Sequence[StepTimes]) -> StepTimes:
    return StepTimes(
        "",
        frozenset().union(*(each.nodes for each in several)),
        sum(each.calls for each in several),
        sum(each.queued_s for each in several),
        sum(each.travel_s for each in several),
        sum(each.ran_s for each in several),
    )


def _draw_box(chart: Chart, box: Box, title: str, times: StepTimes, longest_s: float, *, is_marked: bool) -> None:
    colour = _AMBER if is_marked else EDGE
    look = {"fill": colour, "fill_opacity": 0.1, "stroke": colour, "stroke_width": 2.5 if is_marked else 1}
    chart.add("rect", x=box.x, y=box.y, width=box.width, height=box.height, rx=7, **look)  # type: ignore[arg-type]
    left, room = box.x + 8, box.width - 16
    chart.add("text", shorten_end(title, room / BOLD, _TEXT_PX), class_="b", x=left, y=box.y + 17)
    if not times.calls:
        chart.add("text", "has not run", x=left, y=box.y + 31)
        return
    chart.add("text", shorten_end(f"on {nodes_text(times)}", room, _TEXT_PX), x=left, y=box.y + 31)
    queued_s, travel_s, ran_s = (sum_s / times.calls for sum_s in (times.queued_s, times.travel_s, times.ran_s))
    x = left
    for part_s, part_colour in ((queued_s, _GREY), (travel_s, _AMBER), (ran_s, _BLUE)):
        width = room * part_s / longest_s if longest_s else 0.0
        chart.add("rect", x=round(x, 1), y=box.y + 37, width=round(width, 1), height=8, fill=part_colour)
        x += width
    chart.add("text", f"waits {duration(queued_s + travel_s)} · runs {duration(ran_s)}", x=left, y=box.y + 59)
