"""Where the requests of a load test wait, as SVG: the steps with their mean times, and how busy each node was."""

from __future__ import annotations

from collections.abc import Sequence

from mpreg_lab.view.drawing.graph import boxes, curve, edges_between, folds
from mpreg_lab.view.drawing.layout import Box, layout
from mpreg_lab.view.formats.style import BOLD, counted, duration, line, shorten_end
from mpreg_lab.view.summaries.cell_lines import by_lines
from mpreg_lab.workflow.record import RunRecord
from mpreg_lab.workflow.steps.names import line_of

from .account import Account, NodeFacts
from .canvas import COLOURS, INK, TEXT_PX, Canvas
from .statistics import LevelFigures, Measurement, StepTimes
from .verdict import bottleneck, names_text

_BOX_WIDTH_PX = 186
_BOX_HEIGHT_PX = 68
_GAP_PX = 28
_LEGEND_PX = 420
_NODE_PX = 300
_NODE_ROW_PX = 19
_MOST_NODES = 24
_BRIEF = 0.05
_PARTS = {
    "queued": COLOURS["queued"],
    "in transit": COLOURS["in transit"],
    "retries": COLOURS["failed"],
    "running": COLOURS["running"],
}


def graph_svg(measured: Measurement, width: float, *, has_tips: bool = False) -> str:
    """Draw the steps of a request in the level of the verdict. Empty if there are none. It can exceed the width."""
    record, figures = measured.graph, measured.busiest
    if record is None or figures is None or not figures.steps:
        return ""
    record = _without_brief_helpers(record, figures)
    every = boxes(record, folds(record))
    edges = edges_between(record, every)
    sizes = [(float(_BOX_WIDTH_PX), float(_BOX_HEIGHT_PX))] * len(every)
    placed = layout(sizes, edges, "right", _GAP_PX)
    if placed.width > width:
        placed = min(placed, layout(sizes, edges, "down", _GAP_PX), key=lambda each: each.width)
    lines = [{line_of(record.table.names[row]) for row in fold.steps} for fold in every]
    times = [_joined([figures.steps[name] for name in names if name in figures.steps]) for names in lines]
    longest_s = max(sum(_means_s(each)) for each in times)
    found = bottleneck(figures)

    top = 26
    graph_px = max(placed.width + 4, min(width, _LEGEND_PX))
    chart = Canvas(1.0, graph_px - 4, has_tips=has_tips)
    has_retries = any(each.retries_s for each in times)
    legend = {name: colour for name, colour in _PARTS.items() if name != "retries" or has_retries}
    chart.heading(f"with {figures.level}", legend, 13)
    for route in placed.routes:
        places = [(x + 2, y + top) for x, y in route.points]
        x, y = places[-1]
        tip = (x - 6, y - 4, x - 6, y + 4) if placed.direction == "right" else (x - 4, y - 6, x + 4, y - 6)
        chart.rule(
            curve(places, placed.direction) + "M{:g} {:g}L{x:g} {y:g}L{:g} {:g}".format(*tip, x=x, y=y), opacity=0.6
        )
    for fold, names, each, box in zip(every, lines, times, placed.boxes, strict=True):
        title = line(record.table.functions[fold.steps[0]]) + f", {len(fold.steps):,} steps" * (len(fold.steps) > 1)
        moved = Box(box.x + 2, box.y + top, box.width, box.height)
        _draw_box(chart, moved, title, each, longest_s, is_marked=found is not None and found.step in names)
    height = placed.height + top + 4
    if figures.account is None or not figures.account.nodes:
        return chart.document(height, "Where requests wait", graph_px)
    is_beside = graph_px + _GAP_PX + _NODE_PX <= width
    left, top_px = (graph_px + _GAP_PX, 0.0) if is_beside else (0.0, height + 8)
    blamed = found.nodes if found is not None and found.cause == "node" else ()
    bottom = _draw_nodes(chart, figures.account, blamed, Box(left, top_px, max(_NODE_PX, width - left), 0))
    return chart.document(max(height, bottom), "Where requests wait", max(width, graph_px))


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
        sum(each.retries_s for each in several),
    )


def _means_s(times: StepTimes) -> list[float]:
    """Return the mean of each of the `_PARTS`."""
    return [sum_s / max(1, times.calls) for sum_s in (times.queued_s, times.travel_s, times.retries_s, times.ran_s)]


def _draw_box(chart: Canvas, box: Box, title: str, times: StepTimes, longest_s: float, *, is_marked: bool) -> None:
    look = {"fill_opacity": 0.04, "stroke_opacity": 1 if is_marked else 0.35, "stroke_width": 2.5 if is_marked else 1}
    chart.add("rect", x=box.x, y=box.y, width=box.width, height=box.height, rx=7, fill=INK, stroke=INK, **look)
    left, room = box.x + 8, box.width - 16
    if is_marked:
        chart.text("bottleneck", left + room, box.y + 17, "end")
    chart.text(shorten_end(title, (room - 64 * is_marked) / BOLD, TEXT_PX), left, box.y + 17, is_bold=True)
    if not times.calls:
        chart.text("has not run", left, box.y + 31)
        return
    chart.text(shorten_end(f"on {names_text(times.nodes)}", room, TEXT_PX), left, box.y + 31)
    means_s = _means_s(times)
    x = left
    for part_s, colour in zip(means_s, _PARTS.values(), strict=True):
        width = room * part_s / longest_s if longest_s else 0.0
        chart.add("rect", x=round(x, 1), y=box.y + 37, width=round(width, 1), height=8, fill=colour)
        x += width
    chart.text(f"waits {duration(sum(means_s[:-1]))} · runs {duration(means_s[-1])}", left, box.y + 59)
    parts = [f"{name}: {duration(part_s)}" for name, part_s in zip(_PARTS, means_s, strict=True) if part_s]
    chart.tip([f"{title}, mean of {times.calls:,}", *parts], box.x, box.y, box.width, box.height)


def _draw_nodes(chart: Canvas, account: Account, blamed: Sequence[str], area: Box) -> float:
    """Draw a bar for each node, in as many columns as fit. Return the lower edge."""
    shares = {node: account.busy_share([node]) for node in account.nodes}
    ranked = sorted(shares, key=lambda node: (node.name not in blamed, -shares[node]))[:_MOST_NODES]
    nodes = [node for node in shares if node in ranked]
    more = f", the {len(nodes)} busiest of {len(shares)} nodes" * (len(nodes) < len(shares))
    chart.text(f"slots in use{more}", area.x + 2, area.y + 13, is_bold=True)
    columns = max(1, min(int(area.width // _NODE_PX), -(-len(nodes) // 4)))
    rows, width = -(-len(nodes) // columns), min(area.width / columns, 1.6 * _NODE_PX)
    for number, node in enumerate(nodes):
        x, y = area.x + 2 + number // rows * width, area.y + 24 + number % rows * _NODE_ROW_PX
        chart.text(shorten_end(line(node.name), 76, TEXT_PX), x, y + 11, is_bold=node.name in blamed)
        room = round(width - 82 - 118, 1)
        chart.add("rect", x=x + 82, y=y + 2, width=room, height=10, fill=INK, fill_opacity=0.1)
        chart.add("rect", x=x + 82, y=y + 2, width=round(room * shares[node], 1), height=10, fill=COLOURS["running"])
        down = f", {node.down_s / account.seconds:.0%} down" if node.down_s else ""
        chart.text(f"{shares[node]:.0%}" + (down or f" of {counted(node.slots, 'slot')}"), x + 88 + room, y + 11)
        chart.tip(_node_lines(account, node), x, y, width - 8, _NODE_ROW_PX)
    return area.y + 28 + rows * _NODE_ROW_PX


def _node_lines(account: Account, node: NodeFacts) -> list[str]:
    lines = [
        f"{line(node.name)}, {counted(node.slots, 'slot')}",
        f"down for {duration(node.down_s)}" * bool(node.down_s),
    ]
    for step in account.steps.values():
        if (times := step.nodes.get(node.name)) is not None and times.steps:
            lines.append(f"{line(step.function, 40)}: {times.steps:,} of {duration(times.ran_s / times.steps)} each")
    return lines[:10]
