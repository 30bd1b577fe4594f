"""Draws the latencies of a run as SVG, for saved notebooks, reports and figures. latency_tab.js draws the same."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from mpreg_lab.view.formats.style import PALETTE, function_colours, line, text_width
from mpreg_lab.view.summaries.joined_names import with_main_lines
from mpreg_lab.view.summaries.stretches import value_counts
from mpreg_lab.view.summaries.waits import PARTS
from mpreg_lab.workflow.record import RunRecord, StepStatus

from .charts import INK, LEFT, OVERHEAD_COLOUR, ROW, WIDTH, Chart
from .histograms import Scale
from .latency import PHASES, Distribution, FunctionLatency, Latency, TimeBar, WaitBar, latency

_TEXT_PX = 11.0
_NUMBERS_PX = 270
_SHORTEST_AXIS_PX = 180
_MARKS_PX, _COUNTS_PX = 16, 14
"""The space above a histogram for the names of percentiles, and for the counts of its bars."""
_HISTOGRAM_PX, _NODE_PX, _AXIS_PX = 76, 22, 26
_DOTS_PX, _LEVEL_PX = 28, 4.5
_LEAST_BAR_PX = 3.0
_MARK_LABEL_PX = 26.0
_FAILED = PALETTE[StepStatus.FAILED].light.stroke
_PHASE_COLOURS = dict(
    zip(PHASES, ("#a9b2bd", "#e69f00", OVERHEAD_COLOUR, "#0072b2", "#7fb9dd", "#009e73"), strict=True)
)
_PART_COLOURS = dict(zip(PARTS, ("#d55e00", "#a9b2bd", "#e69f00", OVERHEAD_COLOUR, "#0072b2"), strict=True))
_WAIT_PX = 36


def latency_svg(record: RunRecord, *, by_node: bool = False) -> str:
    """Draw the durations of each function's calls, what the caller waited, and how the time of the slots divides.

    Args:
        by_node: Whether all functions have a row for each node. Otherwise, only those with a slow node have.
    """
    record = with_main_lines(record)
    drawn = latency(record)
    colours = function_colours([*value_counts(record.table.functions), *(each.function for each in drawn.functions)])
    right = WIDTH - _NUMBERS_PX
    widest_px = max((text_width(line(bar.name), _TEXT_PX) for bar in drawn.bars), default=0.0)
    # The names are bold, and so a tenth wider.
    left = round(min(max(LEFT, 1.1 * widest_px + 16), right - _SHORTEST_AXIS_PX))
    chart = Chart(1.0, right, left)
    _draw_numbers(chart, drawn.columns, -3)
    top = axis_top = 20.0
    for function, following in zip(drawn.functions, (*drawn.functions[1:], None), strict=False):
        is_split = len(function.nodes) > 1 and (by_node or any(node.is_slow for node in function.nodes))
        if function.scale is not None:
            axis_top = top + _MARKS_PX + ROW * bool(function.notes)
        top = _draw_function(chart, drawn, function, top, colours[function.function], is_split=is_split)
        # Consecutive rows of dots share an axis.
        if function.scale is not None or following is None or following.scale is not None:
            _draw_axis(chart, function.scale or drawn.dot_scale, axis_top, top)
            top = axis_top = top + _AXIS_PX
    if drawn.waits:
        top = _draw_waits(chart, drawn, top + 22, by_node=by_node)
    top += 22
    chart.add("text", "Where the time went", class_="b", x=0, y=top)
    chart.legend({phase: _PHASE_COLOURS[phase] for phase in drawn.phases}, top)
    longest_s = max((bar.total_s for bar in drawn.bars), default=0.0)
    for row, bar in enumerate(drawn.bars):
        _draw_time_bar(chart, bar, top + 10 + row * ROW, longest_s)
    return chart.document(top + 14 + len(drawn.bars) * ROW, "Latency")


def _draw_function(
    chart: Chart, drawn: Latency, function: FunctionLatency, top: float, colour: str, *, is_split: bool
) -> float:
    """Draw the rows of a function, and return their bottom."""
    scale = function.scale
    text_top = top if scale else top + 3
    chart.label(line(function.function), text_top + 1)
    _draw_numbers(chart, [function.numbers.get(heading, "") for heading in drawn.columns], text_top)
    if scale is None:
        _draw_dots(chart, function, top + _DOTS_PX / 2, colour)
        top += _DOTS_PX
    if function.notes:
        chart.add("text", ", ".join(function.notes), x=chart.left, y=top + 15, class_="bad")
        top += ROW
    if scale is not None:
        _draw_mark_labels(chart, function, top + 12)
        top += _MARKS_PX + _COUNTS_PX + _HISTOGRAM_PX
        chart.add("text", "calls, √ scale", x=0, y=top)
        for label in function.count_labels:
            y = round(top - label.at * _HISTOGRAM_PX, 1)
            chart.add("path", class_="g", d=f"M{chart.left:g} {y:g}H{chart.right:g}")
            chart.add("text", label.text, class_="r", x=chart.left - 6, y=y + 4)
        _draw_histogram(chart, function, scale, top, _HISTOGRAM_PX, colour)
    for node in function.nodes if is_split else ():
        height = _DOTS_PX if scale is None else _NODE_PX + _COUNTS_PX + 2
        text_top = top + (height - ROW) / 2
        chart.label(f"{node.node or 'no node'}{' (slow)' * node.is_slow}", text_top + 1, 12)
        _draw_numbers(chart, [node.numbers.get(heading, "") for heading in drawn.columns], text_top)
        if scale is None:
            _draw_dots(chart, node, top + height / 2, colour)
        else:
            _draw_histogram(chart, node, scale, top + height, _NODE_PX, colour)
        top += height
    return top


def _draw_numbers(chart: Chart, texts: Sequence[str], top: float) -> None:
    for column, text in enumerate(texts):
        if text:
            chart.add("text", text, class_="r", x=chart.right + 52 + 54 * column, y=top + 15)


def _draw_axis(chart: Chart, scale: Scale, top: float, bottom: float) -> None:
    free_x = 0.0
    for label in scale.labels:
        x = chart.x(label.at)
        chart.add("path", class_="g", d=f"M{x:g} {top:g}V{bottom + 3:g}")
        half_px = text_width(label.text, _TEXT_PX) / 2
        if x - half_px >= free_x:  # Long names of functions leave the axis little room.
            chart.add("text", label.text, class_="c", x=x, y=bottom + 15)
            free_x = x + half_px + 6
    if scale.is_log:
        chart.add("text", "log scale", x=0, y=bottom + 15)


def _draw_dots(chart: Chart, row: Distribution, middle: float, colour: str) -> None:
    places = [(dot.call.failed, f"M{chart.x(dot.at):g} {middle + dot.level * _LEVEL_PX:g}") for dot in row.dots]
    stem = f"M{chart.left:g} {middle:g}H{chart.x(row.dots[-1].at):g}"
    chart.add("path", d=stem, stroke=colour, stroke_opacity=0.3, stroke_width=2)
    if dots := "".join(f"{place}h0" for failed, place in places if not failed):
        chart.add("path", d=dots, stroke=colour, stroke_opacity=0.7, stroke_width=8, stroke_linecap="round")
    for dot in row.dots:
        if dot.call.failed:
            x, y = chart.x(dot.at), middle + dot.level * _LEVEL_PX
            cross = f"M{x - 4:g} {y - 4:g}L{x + 4:g} {y + 4:g}M{x + 4:g} {y - 4:g}L{x - 4:g} {y + 4:g}"
            chart.add("path", class_="m", d=cross, stroke=_FAILED)
    for mark in row.marks:
        chart.add("path", d=f"M{chart.x(mark.at):g} {middle - 11:g}v22", stroke=INK, stroke_width=1.5)


def _draw_histogram(chart: Chart, row: Distribution, scale: Scale, bottom: float, height: float, colour: str) -> None:
    count = len(scale.edges_s) - 1
    width = round((chart.right - chart.left) / count - 1, 1)
    for bar in row.bars:
        x = round(chart.x(bar.index / count) + 0.5, 1)
        whole_px = max(_LEAST_BAR_PX, bar.height * height)
        failed_px = max(_LEAST_BAR_PX, whole_px * bar.failed / bar.count) if bar.failed else 0.0
        done_px = max(_LEAST_BAR_PX, whole_px - failed_px) if bar.failed < bar.count else 0.0
        y = bottom - done_px - failed_px
        if done_px:
            chart.add("rect", x=x, y=round(y + failed_px, 1), width=width, height=round(done_px, 1), fill=colour)
        if failed_px:
            # Hollow, because the colour of a function can be similar.
            outline = {"fill": PALETTE[StepStatus.FAILED].light.fill, "stroke": _FAILED}
            chart.add("rect", x=x, y=round(y, 1), width=width, height=round(failed_px, 1), **outline)
        if bar.is_peak:
            chart.add("text", f"{bar.count:,}", class_="c", x=round(x + width / 2, 1), y=round(y - 3, 1))
    chart.add("path", d=f"M{chart.left:g} {bottom:g}H{chart.right:g}", stroke=INK, stroke_opacity=0.6)
    for mark in row.marks:
        x = chart.x(mark.at)
        chart.add("path", d=f"M{x:g} {bottom:g}v{-height:g}", stroke=INK, stroke_dasharray="3 2")


def _draw_mark_labels(chart: Chart, row: Distribution, y: float) -> None:
    """Name the percentiles. A name that would cover the previous one moves aside, and a line leads to its mark."""
    least_x = float(chart.left)
    for position, mark in enumerate(row.marks):
        own_x = chart.x(mark.at)
        x = min(max(own_x, least_x), chart.right - (len(row.marks) - 1 - position) * _MARK_LABEL_PX)
        chart.add("text", mark.text, class_="c b", x=x, y=y)
        if x != own_x:
            chart.add("path", class_="g", d=f"M{x:g} {y + 3:g}L{own_x:g} {y + _COUNTS_PX + 4:g}")
        least_x = x + _MARK_LABEL_PX


def _draw_waits(chart: Chart, drawn: Latency, top: float, *, by_node: bool) -> float:
    """Draw the section "What the caller waited", and return its bottom."""
    chart.add("text", "What the caller waited", class_="b", x=0, y=top)
    chart.legend({part: _PART_COLOURS[part] for part in drawn.wait_parts}, top)
    rows: list[tuple[WaitBar, int]] = []
    for bar in drawn.waits:
        rows.append((bar, 0))
        rows += [(node, 12) for node in bar.nodes if by_node and len(bar.nodes) > 1]
    longest_s = max(bar.mean_s for bar, _ in rows)
    top += 10
    for bar, indent in rows:
        chart.label(line(bar.name) or "no node", top, indent)
        _draw_stack(chart, bar.parts, _PART_COLOURS, top, longest_s)
        _draw_numbers(chart, [bar.numbers.get(heading, "") for heading in drawn.columns], top)
        chart.add("text", bar.text, x=chart.left, y=top + 31)
        top += _WAIT_PX
    return top


def _draw_stack(
    chart: Chart, parts: Mapping[str, float], colours: Mapping[str, str], top: float, longest_s: float
) -> None:
    left = float(chart.left)
    for part, part_s in parts.items():
        width = (chart.right - chart.left) * part_s / longest_s
        chart.add("rect", x=round(left, 1), y=top + 4, width=round(width, 1), height=14, fill=colours[part])
        left += width


def _draw_time_bar(chart: Chart, bar: TimeBar, top: float, longest_s: float) -> None:
    chart.label(line(bar.name), top)
    _draw_stack(chart, bar.parts, _PHASE_COLOURS, top, longest_s)
    chart.add("text", bar.text, x=chart.right + 12, y=top + 15)
