"""The charts of a load test as SVG: its course over time, and latency against throughput."""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping, Sequence

from msgspec.structs import replace

from mpreg_lab.view.drawing.charts import fault_bands, fault_rows, ticks
from mpreg_lab.view.drawing.layout import Point as Place
from mpreg_lab.view.formats.style import duration, line, shorten_end, text_width
from mpreg_lab.workflow.record import FaultKind, RunRecord, RunStatus

from .canvas import COLOURS, DASHED, INK, LEFT_PX, TEXT_PX, Canvas, Scale
from .findings import latency_text, per_second, probe_text
from .statistics import RANKS, LevelFigures, Measurement, Point

COURSE_PX = 560
CURVE_PX = 360
"""The widths of the two charts side by side, where that of the page is not known."""
_MARGIN_PX = 18
_HEIGHT_PX = 400
_FAULT_PX = 17
_NEAR = 4
"""A limit is drawn if it is at most this multiple of the highest latency. Otherwise, it would flatten the curve."""
_AHEAD_S = 30.0
"""The time axis of a test in progress grows in steps of at least this length."""
_DASHES = ("", "6 4", "2 3", "10 3 2 3")
"""They tell tests apart, because colours stand for figures."""
_RANK_COLOURS = {f"p{rank}": COLOURS[f"p{rank}"] for rank in RANKS}


def course_svg(measured: Measurement, width: float = COURSE_PX, *, has_tips: bool = False) -> str:
    """Draw throughput, requests in flight and latency over time, below the faults."""
    chart = Canvas(_end_s(measured), width - _MARGIN_PX, has_tips=has_tips)
    return chart.document(_draw_course(chart, measured), "Requests over time", width)


def curve_svg(measured: Measurement, width: float = CURVE_PX, *, has_tips: bool = False) -> str:
    """Draw latency against throughput, with a point for each level or probe."""
    chart = Canvas(1.0, width - _MARGIN_PX, has_tips=has_tips)
    _draw_curve(chart, measured)
    return chart.document(_HEIGHT_PX, "Latency against throughput", width)


def has_curve(measured: Measurement) -> bool:
    """Whether a test has several levels, or will have them."""
    return measured.plan.searches or len(measured.plan.levels) > 1


def both_svg(measured: Measurement) -> str:
    """Draw both charts side by side. A single level has no curve."""
    if len(measured.levels) < 2:
        return course_svg(measured)
    chart = Canvas(_end_s(measured), COURSE_PX - _MARGIN_PX)
    height = _draw_course(chart, measured)
    chart.left, chart.right = COURSE_PX + LEFT_PX, COURSE_PX + CURVE_PX - _MARGIN_PX
    _draw_curve(chart, measured)
    return chart.document(height, "Load test", COURSE_PX + CURVE_PX)


# --- over time ------------------------------------------------------------------------------------------------------


def _end_s(measured: Measurement) -> float:
    if measured.status is not RunStatus.RUNNING:
        return measured.now_s
    ahead_s = _AHEAD_S
    while ahead_s < measured.now_s:
        ahead_s *= 2
    return ahead_s if measured.plan.searches else max(measured.now_s, min(ahead_s, measured.plan.total_s))


def _draw_course(chart: Canvas, measured: Measurement) -> float:
    """Draw the chart, and return its height. Its axes are linear, so that steady growth is a straight line."""
    end_s, points = _end_s(measured), measured.points
    record = RunRecord()
    # The bands of a run leave out planned restarts.
    record.faults = tuple(
        [replace(f, kind=FaultKind.LOST) if f.kind is FaultKind.RENEW else f for f in measured.faults]
    )
    bands = fault_bands(record, end_s, chart.right - chart.left)
    top = fault_rows(bands) * _FAULT_PX
    bottom = top + _HEIGHT_PX - 36
    xs = [chart.x(point.at_s) for point in points]

    offered = [each.level.rate or 0.0 for each in measured.levels]
    rates = Scale([*offered, *(max(each.calls_per_s, each.errors_per_s) for each in points)], top + 136, top + 40)
    shown = ["offered"] * any(offered) + ["answered"] + ["failed"] * bool(measured.failed)
    chart.heading("requests per second", {name: COLOURS[name] for name in shown}, top + 13)
    chart.grid(rates)
    chart.line([(x, rates.at(each.calls_per_s)) for x, each in zip(xs, points, strict=True)], COLOURS["answered"])
    if measured.failed:
        chart.line([(x, rates.at(each.errors_per_s)) for x, each in zip(xs, points, strict=True)], COLOURS["failed"])
    if any(offered):
        chart.line([(chart.x(at_s), rates.at(rate)) for at_s, rate in _offered(measured)], INK, DASHED)

    flights = Scale([1.9, *(point.in_flight for point in points)], top + 224, top + 172, ticks=2)
    chart.heading("requests in flight", {}, top + 160)
    chart.grid(flights)
    if any(point.in_flight for point in points):
        chart.line([(x, flights.at(each.in_flight)) for x, each in zip(xs, points, strict=True)], COLOURS["in flight"])

    latencies = Scale([each_s for point in points for each_s in point.latencies_s], bottom, top + 262)
    chart.latency_axis(latencies, "latency", _RANK_COLOURS, top + 249)
    for position, colour in reversed(list(enumerate(_RANK_COLOURS.values()))):
        values = zip(xs, (point.latencies_s[position] for point in points), strict=True)
        chart.line([(x, latencies.at(each_s)) if math.isfinite(each_s) else None for x, each_s in values], colour)
    chart.crosses((x, latencies.to_px) for x, point in zip(xs, points, strict=True) if math.inf in point.latencies_s)

    for tick in ticks(end_s):
        chart.text(tick.label, chart.x(tick.at_s), bottom + 15, "middle")
    _draw_levels(chart, measured, top + 22, bottom)
    for band in bands:
        x, y = chart.x(band.start_s), band.row * _FAULT_PX
        lasted_px = chart.x(min(band.end_s, measured.now_s)) - x
        chart.add("rect", x=x, y=y + 1, width=round(max(2.0, lasted_px), 1), height=15, fill=INK, fill_opacity=0.12)
        chart.stroke(f"M{x:g} {y + 1:g}v15", INK)
        for scale in (rates, flights, latencies):
            chart.rule(f"M{x:g} {scale.from_px:g}V{scale.to_px:g}", opacity=0.7)
        chart.text(
            f"{band.mark} {band.text}", x - 4 if band.before else x + 5, y + 12, "end" if band.before else "start"
        )
    start = chart.left
    for x, point in zip(xs, points, strict=True):
        chart.tip(_point_lines(measured, point), start, top + 22, 2 * (x - start), bottom - top - 22)
        start += 2 * (x - start)
    return top + _HEIGHT_PX


def _offered(measured: Measurement) -> Iterator[tuple[float, float]]:
    """Yield the corners of the line of the offered rate. It is 0 while a level waits for its last answers."""
    ends_s = [*(each.began_s for each in measured.levels[1:]), measured.now_s]
    for figures, end_s in zip(measured.levels, ends_s, strict=True):
        until_s = min(end_s, figures.began_s + (figures.seconds or measured.plan.level_s))
        yield from ((figures.began_s, figures.level.amount), (until_s, figures.level.amount))
        if end_s - until_s > measured.now_s / 50:
            yield from ((until_s, 0.0), (end_s, 0.0))


def _point_lines(measured: Measurement, point: Point) -> Iterator[str]:
    figures = next((each for each in reversed(measured.levels) if each.began_s <= point.at_s), measured.levels[0])
    is_draining = figures.is_complete and figures.seconds and point.at_s > figures.began_s + figures.seconds
    yield f"at {duration(point.at_s)}, {'after ' * bool(is_draining)}{figures.level}"
    failed = f", {per_second(point.errors_per_s)} failed" if point.errors_per_s else ""
    yield f"{per_second(point.calls_per_s)} answered{failed} per second"
    yield f"{point.in_flight:,.1f} in flight"
    if not math.isnan(point.latencies_s[0]):
        yield ", ".join(f"p{rank} {latency_text(at_s)}" for rank, at_s in zip(RANKS, point.latencies_s, strict=True))
    if (parts := point.parts) is not None:
        named = {"queued": parts.queued_s, "in transit": parts.travel_s, "in retries": parts.retries_s}
        named["running"] = parts.ran_s
        yield " + ".join(f"{duration(at_s)} {name}" for name, at_s in named.items() if at_s > parts.total_s / 100)


def _draw_levels(chart: Canvas, measured: Measurement, top: float, bottom: float) -> None:
    """Name the levels above the time in which they ran, and shade every second one."""
    starts = [chart.x(figures.began_s) for figures in measured.levels]
    ends = [*starts[1:], chart.x(measured.now_s)]
    for number, (figures, start, end) in enumerate(zip(measured.levels, starts, ends, strict=False)):
        width = round(end - start, 1)
        if number % 2:
            chart.add("rect", x=start, y=top, width=width, height=bottom - top, fill=INK, fill_opacity=0.06)
        mark = f" {probe_text(measured, figures)[:1]}".rstrip() if measured.plan.searches else ""
        texts = f"{figures.level}{mark}", f"{figures.level.amount:,g}{mark}"
        if text := next((each for each in texts if text_width(each, TEXT_PX) <= width), ""):
            chart.text(text, start + width / 2, top + 12, "middle")


# --- against throughput ---------------------------------------------------------------------------------------------


class _Plane:
    """The axes of latency against throughput, or against the offered rate if all tests are searches."""

    def __init__(self, chart: Canvas, tests: Sequence[Measurement], ranks: Sequence[float], title: str) -> None:
        self._chart = chart
        self._is_offered = all(measured.plan.searches for measured in tests)
        levels = [figures for measured in tests for figures in measured.levels]
        all_s = [figures.latencies_s[rank] for figures in levels for rank in ranks]
        near_s = _NEAR * max(filter(math.isfinite, all_s), default=0.0)
        every = (limit for measured in tests for limit in measured.plan.limits if limit.factor is None)
        limits = {limit.text: limit for limit in every if limit.figure == "latency" and limit.value <= near_s}
        self.bottom = bottom = _HEIGHT_PX - 36
        self.across = across = Scale(map(self._throughput, levels), chart.left, chart.right)
        self.up = up = Scale([*all_s, *(limit.value for limit in limits.values())], bottom, 40, may_be_log=True)
        colours = {f"p{rank}": COLOURS[f"p{rank}"] for rank in ranks}
        chart.latency_axis(up, title, colours if len(ranks) > 1 else {}, 13)
        for tick in across.ticks:
            chart.rule(f"M{across.at(tick):g} {up.to_px:g}V{bottom}")
            chart.text(f"{tick:,g}", across.at(tick), bottom + 15, "middle")
        below = "offered per second" if self._is_offered else "answers per second"
        chart.text(below, (chart.left + chart.right) / 2, bottom + 31, "middle", is_bold=True)
        for text, limit in limits.items():
            y = up.at(limit.value)
            chart.rule(f"M{chart.left:g} {y:g}H{chart.right:g}", opacity=0.8, dashes="2 2")
            chart.text(line(text, 30), chart.left + 4, y - 4)
        self._labelled: list[Place] = []

    def _throughput(self, figures: LevelFigures) -> float:
        return figures.level.amount if self._is_offered else figures.calls_per_s

    def draw(self, measured: Measurement, rank: float, name: str = "", dashes: str = "") -> dict[Place, LevelFigures]:
        """Draw a percentile of each level, and return the levels by their places."""
        chart, colour = self._chart, COLOURS[f"p{rank}"]
        levels = measured.levels
        if measured.plan.searches:
            levels = tuple(sorted(levels, key=lambda each: each.level.amount))
        places = [(self.across.at(self._throughput(each)), self.up.at(each.latencies_s[rank])) for each in levels]
        is_finite = [math.isfinite(each.latencies_s[rank]) for each in levels]
        chart.line([place if finite else None for place, finite in zip(places, is_finite, strict=True)], colour, dashes)
        for figures, (x, y), finite in zip(levels, places, is_finite, strict=True):
            is_failed_probe = (
                measured.plan.searches and figures.is_complete and not figures.passes(measured.plan.limits)
            )
            if finite and not is_failed_probe:
                chart.add("circle", cx=x, cy=y, r=3.5, fill=colour)
            else:
                chart.crosses([(x, y)], 3.5)
            chart.tip([line(name), *_level_lines(measured, figures)], x - 8, y - 8, 16, 16)
        return dict(zip(places, levels, strict=True))

    def label(self, text: str, x: float, y: float, *, is_bold: bool = False) -> bool:
        """Write a text beside a point, unless it would cover another."""
        if any(abs(x - other_x) <= 30 and abs(y - other_y) <= 12 for other_x, other_y in self._labelled):
            return False
        self._labelled.append((x, y))
        is_left = x - text_width(text, TEXT_PX) > self._chart.left + 6
        self._chart.text(text, x - 6 if is_left else x + 2, y - 7, "end" if is_left else "start", is_bold=is_bold)
        return True


def _level_lines(measured: Measurement, figures: LevelFigures) -> Iterator[str]:
    yield f"{figures.level} {probe_text(measured, figures) if measured.plan.searches else ''}".strip()
    yield f"{per_second(figures.calls_per_s)} answered per second"
    yield ", ".join(f"p{rank} {latency_text(figures.latencies_s[rank])}" for rank in RANKS)
    yield f"{figures.errors:,} of {figures.calls:,} failed" * bool(figures.errors)


def _draw_curve(chart: Canvas, measured: Measurement) -> None:
    plane = _Plane(chart, [measured], (50, 95), "latency")
    upper = plane.draw(measured, 95)
    plane.draw(measured, 50)
    if measured.plan.searches and (best := measured.best) is not None:
        x = plane.across.at(best.level.amount)
        chart.stroke(f"M{x:g} {plane.bottom}V{plane.up.to_px:g}", COLOURS["answered"])
        plane.label(f"capacity {best.level.amount:,g}", x + 4, plane.up.to_px + 2, is_bold=True)
    for number, ((x, y), figures) in enumerate(upper.items()):
        is_named = not number and not measured.plan.searches
        plane.label(str(figures.level) if is_named else f"{figures.level.amount:,g}", x, y)


def comparison_svg(tests: Mapping[str, Measurement], width: float = COURSE_PX + CURVE_PX / 2) -> str:
    """Draw p95 against throughput for several tests. Each line has the name of its test at its end."""
    chart = Canvas(1.0, width - _MARGIN_PX)
    plane = _Plane(chart, list(tests.values()), (95,), "latency, p95")
    drawn = {
        name: plane.draw(measured, 95, name, _DASHES[number % len(_DASHES)])
        for number, (name, measured) in enumerate(tests.items())
    }
    for name, places in drawn.items():
        x, y = next(reversed(places), (0.0, 0.0))
        text = shorten_end(line(name), 160, TEXT_PX)
        while places and not plane.label(text, x, y, is_bold=True):
            y += 13
    for places in drawn.values():
        for number, ((x, y), figures) in enumerate(places.items()):
            is_named = not number and figures.level.rate is None  # The axis has the unit of a rate.
            plane.label(str(figures.level) if is_named else f"{figures.level.amount:,g}", x, y)
    return chart.document(_HEIGHT_PX, "Latency against throughput", width)
