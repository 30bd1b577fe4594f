"""The timeline of a run, as data and as SVG: when steps waited and ran on each node, and faults."""

from __future__ import annotations

import math
import re
from collections.abc import Iterable, Mapping, Sequence
from html import escape
from itertools import groupby
from typing import Any, Literal

import msgspec

from mpreg_lab.types import NodeName, StepName
from mpreg_lab.view.formats.style import (
    MARK_PATH,
    PALETTE,
    duration,
    function_colours,
    ground_css,
    line,
    shorten,
    text_width,
)
from mpreg_lab.view.summaries.joined_names import with_main_lines
from mpreg_lab.view.summaries.statements import ObservedRecord
from mpreg_lab.view.summaries.stretches import has_dependencies, slowest, value_counts
from mpreg_lab.workflow.record import (
    Attempt,
    FaultKind,
    FaultNote,
    RunRecord,
    StepRecord,
    StepStatus,
    consequential,
    ends,
    lasts,
)

from .axes import round_step
from .bars import Bar, SetUpSpan, Window, all_bars, bars_in, merged
from .layout import topological

OutageKind = Literal["paused", "dead", "lost", "restarting"]


class LoadLayer(msgspec.Struct, frozen=True):
    """A layer of the area chart that a folded lane shows instead of its bars.

    Attributes:
        function: The function whose attempts it counts. Empty for attempts that did not succeed.
        status: How those attempts ended. `done` if there is a function.
        heights: For equal parts of the time axis, the mean number of running attempts in this and all lower layers.
    """

    function: str
    status: StepStatus
    heights: tuple[float, ...]


class Lane(msgspec.Struct, frozen=True):
    """The attempts on one node. `node` is None for attempts without a node."""

    node: NodeName | None
    rows: int
    bars: tuple[Bar, ...]
    outages: tuple[Outage, ...] = ()
    """The times when the node was unavailable."""
    load: tuple[LoadLayer, ...] = ()
    """The layers from the highest to the lowest if the lane is folded, because it has too many rows."""


class Tick(msgspec.Struct, frozen=True):
    """A tick on the time axis."""

    at_s: float
    label: str


class Timeline(msgspec.Struct, frozen=True):
    """The attempts of a run from `from_s` seconds after its start. All other times count from there."""

    end_s: float
    lanes: tuple[Lane, ...]
    critical: tuple[StepName, ...]
    ticks: tuple[Tick, ...]
    faults: tuple[FaultBand, ...] = ()
    from_s: float = 0.0


WHOLE = Window(0.0, math.inf)


def timeline(record: RunRecord, window: Window | None = None) -> Timeline:
    """Return the timeline of a run. Bars of running attempts end at the current time.

    Lanes are in the order of the nodes in the cluster. Nodes that joined later follow by name, with numbers in numeric
    order. Attempts without a node come last.

    Args:
        window: The part to draw, with as many bars as can be seen. None: the whole run, with a bar for each attempt.
    """
    now_s = record.now_s if record.duration_s is None else record.duration_s
    critical = critical_path(record)
    on_path = frozenset(critical)
    if window is None:
        window = Window(0.0, now_s)
        lanes = drawn = all_bars(record.table, range(len(record.table)), now_s)
    else:
        window = Window(min(max(0.0, window.start_s), now_s), min(max(0.0, *window), now_s))
        lanes = bars_in(record, window, now_s)
        drawn = merged(lanes, window.end_s - window.start_s)
    end_s = window.end_s - window.start_s
    places = {node: i for i, node in enumerate(record.nodes)}

    def order(node: NodeName | None) -> tuple[Any, ...]:
        # The parts alternate between text and numbers, so that equal types are compared.
        parts = [int(part) if i % 2 else part for i, part in enumerate(re.split(r"(\d{1,18})", node or ""))]
        return node is None, places.get(node, len(places)) if node else 0, parts

    def marked(bar: Bar) -> Bar:
        is_critical = bar.step in on_path and bar.count == 1 and bar.status is not StepStatus.RETRYING
        return msgspec.structs.replace(bar, critical=is_critical)

    rows = {node: 1 + max(bar.row for bar in bars) for node, bars in lanes.items()}
    is_tall = sum(rows.values()) > _PAGE_ROWS and end_s > 0
    found = []
    for node in sorted(lanes, key=order):
        load = _load(lanes[node], end_s) if is_tall and rows[node] > _UNFOLDED_ROWS else ()
        away = window.crop(outages(record, node, now_s))
        found.append(Lane(node, rows[node], tuple(map(marked, drawn[node])), away, load))
    axis = ticks(end_s)
    if window.start_s:
        axis = Tick(0.0, duration(window.start_s)), *(Tick(tick.at_s, f"+{tick.label}") for tick in axis[1:])
    return Timeline(end_s, tuple(found), critical, axis, window.crop(fault_bands(record, now_s)), window.start_s)


def critical_path(record: RunRecord) -> tuple[StepName, ...]:
    """Return the chain of dependent steps that took the longest, in the order in which they ran.

    More slots could not make the run shorter than this chain. A step counts from its first start until its outcome was
    known, so the time in which it waited for a slot is left out. The result is empty if no step has ended.
    """
    return tuple([record.table.names[row] for row in critical_rows(record)])


def critical_rows(record: RunRecord) -> list[int]:
    """Return the rows of `critical_path`."""
    table = record.table
    if table.has_ranges and not has_dependencies(table):
        return [row for _, row in slowest(table, 1)]
    edges = [(need, row) for row, needs in enumerate(table.needs) for need in needs]
    longest: dict[int, tuple[float, int]] = {}  # The duration and the length of the chain that ends with each step.

    def last_of(rows: Iterable[int]) -> int | None:
        return max((row for row in rows if row in longest), key=longest.__getitem__, default=None)

    for row in topological(len(table), edges):
        if isinstance(record, ObservedRecord) and not record.is_statement(row):
            continue  # The time of a statement includes that of its iterations.
        if (end_s := _known_end(step := StepRecord(table, row))) is not None:
            starts_s = (*(attempt.started_s for attempt in step.earlier), step.started_s)
            start_s = next((at_s for at_s in starts_s if at_s is not None), end_s) - table.overhead(row).before_s
            before_s, count = (0.0, 0) if (need := last_of(table.needs[row])) is None else longest[need]
            longest[row] = before_s + max(0.0, end_s - start_s), count + 1
    path: list[int] = []
    candidates: Iterable[int] = longest
    while (last := last_of(candidates)) is not None:
        path.append(last)
        candidates = table.needs[last]
    return path[::-1]


def ticks(end_s: float) -> tuple[Tick, ...]:
    """Return about six ticks at round numbers from 0 to `end_s`."""
    if end_s <= 0:
        return (Tick(0.0, "0"),)
    if end_s <= 60:
        step_s = round_step(end_s / _TICKS)
    else:
        step_s = next((step_s for step_s in _LONG_TICKS_S if step_s * _TICKS >= end_s * 0.999), end_s)
    count = math.floor(end_s / step_s * 1.000001)
    return Tick(0.0, "0"), *(Tick(i * step_s, round_duration(i * step_s)) for i in range(1, count + 1))


_TICKS = 6
_LONG_TICKS_S = (10.0, 20.0, 30.0, 60.0, 120.0, 300.0, 600.0, 1200.0, 1800.0, 3600.0, 7200.0, 21600.0, 86400.0)


def round_duration(seconds: float) -> str:
    """Format a duration without needless zeros: `1.5 s`, `2 min`."""
    return re.sub(r"\.?0+(?= )", "", text) if "." in (text := duration(seconds)) else text.removesuffix(" 0 s")


def _known_end(step: StepRecord) -> float | None:
    return step.ended_s if step.known_s is None else step.known_s


_PAGE_ROWS = 16
_UNFOLDED_ROWS = 3
"""If all lanes together have more rows than a page, those with more rows than this are folded."""
_LOAD_PARTS = 200


def _load(bars: Sequence[Bar], end_s: float) -> tuple[LoadLayer, ...]:
    layers: dict[tuple[str, StepStatus], list[float]] = {}
    for bar in sorted(bars, key=lambda bar: _MARKED.index(bar.status) if bar.status in _MARKED else -1):
        key = ("", bar.status) if bar.status in _MARKED else (bar.function, StepStatus.DONE)
        parts = layers.setdefault(key, [0.0] * _LOAD_PARTS)
        for span in bar.spans:
            if span.kind == "running":
                start, end = (max(0.0, at_s) / end_s * _LOAD_PARTS for at_s in (span.start_s, span.end_s))
                for part in range(int(start), min(_LOAD_PARTS, math.ceil(end))):
                    parts[part] += min(end, part + 1) - max(start, part)
    load: list[LoadLayer] = []
    heights = [0.0] * _LOAD_PARTS
    for (name, status), parts in layers.items():
        heights = [below + part for below, part in zip(heights, parts, strict=True)]
        load.insert(0, LoadLayer(name, status, tuple([round(height, 2) for height in heights])))
    return tuple(load)


_MOST_ROWS = 12
_TEXT_PX = 11.0
_MARK_PX = 22.0

FAULT_MARK: dict[FaultKind, str] = {
    FaultKind.CUT: "≠",
    FaultKind.DELAY: "◷",
    FaultKind.DROP: "↯",
    FaultKind.DUPLICATE: "‖",
    FaultKind.REORDER: "⇄",
    FaultKind.HEAL: "✓",
    FaultKind.KILL: "✕",
    FaultKind.RESTART: "↻",
    FaultKind.PAUSE: "■",
    FaultKind.RESUME: "▶",
    FaultKind.SUSPECTED: "?",
    FaultKind.LOST: "!",
    FaultKind.BACK: "✓",
    FaultKind.RENEW: "↻",
}
"""Symbols for text output."""

_MENDED = (FaultKind.HEAL, FaultKind.RESTART, FaultKind.RESUME, FaultKind.BACK)


class FaultBand(msgspec.Struct, frozen=True):
    """A fault and its duration. `start_s` and `end_s` are equal for momentary faults.

    Attributes:
        tone: The state whose colours are used: `failed` for harmful faults, `done` for repairs, `cancelled` for
            observations.
        row: The row, from 0. On an axis of 600 px, the texts of two bands in the same row do not overlap.
        before: Whether the text is to the left of the band, because there is no space to its right.
    """

    kind: FaultKind
    mark: str
    text: str
    tone: StepStatus
    row: int
    start_s: float
    end_s: float
    before: bool = False


class Outage(msgspec.Struct, frozen=True):
    """A period in which a node was paused, dead, or unreachable from the entry node. `tone`: see FaultBand."""

    kind: OutageKind
    tone: StepStatus
    start_s: float
    end_s: float


def fault_bands(record: RunRecord, end_s: float, width_px: float = 600.0) -> tuple[FaultBand, ...]:
    """Return the faults of a run until `end_s`, each in the first row with space for its text on an axis this wide."""
    free_px = [0.0] * _MOST_ROWS
    bands: list[FaultBand] = []
    scale = width_px / end_s if end_s > 0 else 0.0
    for fault, until_s in _with_ends(consequential(record.faults), end_s):
        start_s = min(max(0.0, fault.now_s), end_s)
        until_s = max(until_s, start_s)
        text = line(fault.text)
        text_px, from_px = text_width(text, _TEXT_PX) + _MARK_PX, start_s * scale
        before = from_px + text_px > width_px and from_px > text_px
        left_px = from_px - text_px if before else from_px
        row = next((row for row, free in enumerate(free_px) if free <= left_px), _MOST_ROWS - 1)
        free_px[row] = max(free_px[row], until_s * scale, left_px + text_px)
        tone = StepStatus.CANCELLED if fault.kind.noticed else StepStatus.FAILED
        if fault.over or fault.kind in _MENDED:
            tone = StepStatus.DONE
        bands.append(FaultBand(fault.kind, FAULT_MARK[fault.kind], text, tone, row, start_s, until_s, before))
    return tuple(bands)


def fault_rows(bands: Iterable[FaultBand]) -> int:
    """Return the number of rows."""
    return max((band.row + 1 for band in bands), default=0)


def outages(record: RunRecord, node: NodeName | None, end_s: float) -> tuple[Outage, ...]:
    """Return the periods in which a node was unavailable, without overlaps."""
    found: list[Outage] = []
    current: Outage | None = None
    ended_by: tuple[FaultKind, ...] = ()
    for fault in record.faults:
        if fault.nodes != (node,):
            continue
        at_s = min(max(0.0, fault.now_s), end_s)
        if current and fault.kind in ended_by:
            found.append(msgspec.structs.replace(current, end_s=at_s))
            current = None
        if not current and not fault.over and fault.kind in _OUTAGES:
            kind, tone, ended_by = _OUTAGES[fault.kind]
            current = Outage(kind, tone, at_s, end_s)
    return (*found, current) if current else tuple(found)


_OUTAGES: dict[FaultKind, tuple[OutageKind, StepStatus, tuple[FaultKind, ...]]] = {
    FaultKind.PAUSE: ("paused", StepStatus.RETRYING, (FaultKind.RESUME, FaultKind.KILL, FaultKind.RESTART)),
    FaultKind.KILL: ("dead", StepStatus.FAILED, (FaultKind.RESTART,)),
    FaultKind.LOST: ("lost", StepStatus.CANCELLED, (FaultKind.BACK, FaultKind.KILL, FaultKind.RESTART)),
    FaultKind.RENEW: (
        "restarting",
        StepStatus.QUEUED,
        (FaultKind.RENEW, FaultKind.LOST, FaultKind.KILL, FaultKind.RESTART),
    ),
}
"""The outages that faults cause: their kind and tone, and the faults that end them."""


def fault_before(record: RunRecord, attempt: StepRecord | Attempt) -> str:
    """Describe the fault that affected the node of a lost attempt or its links. Empty if there was none."""
    if attempt.failure is None or attempt.failure.type_name not in _SUFFERED or attempt.ended_s is None:
        return ""
    suspects = [
        fault
        for fault, until_s in _with_ends(record.faults, attempt.ended_s)
        if attempt.node in fault.nodes
        and fault.now_s <= attempt.ended_s
        and not fault.kind.noticed
        and lasts(fault)
        and until_s >= (attempt.sent_s or 0.0)
    ]
    return line(suspects[-1].text) if suspects else ""


def when(at_s: float) -> str:
    """Format a time relative to the start of the run: `1.24 s`, or `1.24 s before`."""
    return duration(at_s) if at_s >= 0 else f"{duration(-at_s)} before"


_SUFFERED = ("NodeLostError", "StepTimeoutError")


def _with_ends(faults: tuple[FaultNote, ...], end_s: float) -> Iterable[tuple[FaultNote, float]]:
    """Yield each fault with the time when it ended."""
    for place, fault in enumerate(faults):
        if not lasts(fault):
            yield fault, fault.now_s
            continue
        later = (other.now_s for other in faults[place + 1 :] if ends(other, fault))
        yield fault, min(next(later, end_s), end_s)


# --- SVG ----------------------------------------------------------------------------------------------------------

WIDTH = 760
LEFT = 132
ROW = 22
_FAULT_ROW = 18
_BAR = 16
INK = "#76808c"
"""Readable on light and dark backgrounds."""
OVERHEAD_COLOUR = "#8c6d5a"
"""Differs from the colours of functions and of the other phases."""
_FAILED = PALETTE[StepStatus.FAILED]
_STYLE = (
    f"text{{font:{_TEXT_PX:g}px system-ui,-apple-system,'Segoe UI',Roboto,'Noto Sans',sans-serif;fill:{INK}}}"
    f".g{{stroke:{INK};stroke-opacity:.25}}.b{{font-weight:600}}.r{{text-anchor:end}}.c{{text-anchor:middle}}"
    f".w{{stroke:{INK};stroke-opacity:.6;stroke-dasharray:2 3}}.t{{stroke-width:4;stroke-opacity:.55}}"
    f".p{{stroke-width:{_BAR}}}.k{{stroke:{INK};stroke-width:2}}"
    ".o{font-size:10px;text-anchor:end}.m{fill:none;stroke-width:2;stroke-linecap:round;stroke-linejoin:round}"
    + ground_css("text")
    + f".bad{{fill:{_FAILED.light.stroke}}}@media(prefers-color-scheme:dark){{.bad{{fill:{_FAILED.dark.stroke}}}}}"
)
_MARKED = (StepStatus.FAILED, StepStatus.RETRYING, StepStatus.CANCELLED)


class Chart:
    """An SVG document with a horizontal axis for the time from 0 to `end_s`, between `left` and `right`."""

    def __init__(self, end_s: float, right: float, left: float = LEFT) -> None:
        self._end_s, self.right = end_s, right
        self.left = left
        self._parts: list[str] = []

    def x(self, at_s: float) -> float:
        return round(self.left + (self.right - self.left) * (at_s / self._end_s if self._end_s > 0 else 0.0), 1)

    def add(self, kind: str, text: str = "", /, **attributes: float | str) -> None:
        """Add an element. An underscore in the name of an attribute stands for a hyphen, or follows a keyword."""
        named = "".join(
            f' {name.rstrip("_").replace("_", "-")}="{value if isinstance(value, str) else f"{value:g}"}"'
            for name, value in attributes.items()
        )
        self._parts.append(f"<{kind}{named}>{escape(text)}</{kind}>" if text else f"<{kind}{named}/>")

    def axis(self, top: float, bottom: float) -> None:
        """Add vertical lines at round times, with labels below."""
        for tick in ticks(self._end_s):
            x = self.x(tick.at_s)
            self.add("path", class_="g", d=f"M{x:g} {top:g}V{bottom:g}")
            self.add("text", tick.label, class_="c", x=x, y=bottom + 14)

    def label(self, text: str, top: float, x: float = 0) -> None:
        short = escape(shorten(text, self.left - 12 - x, _TEXT_PX))
        self._parts.append(f'<text class="b" x="{x:g}" y="{top + 14:g}">{short}<title>{escape(text)}</title></text>')

    def legend(self, colours: Mapping[str, str], y: float) -> None:
        x = float(self.left)
        for text, colour in colours.items():
            name = shorten(text, 110, _TEXT_PX)
            self.add("rect", x=x, y=y - 9, width=10, height=10, rx=2, fill=colour)
            self.add("text", name, x=x + 15, y=y)
            x += 32 + text_width(name, _TEXT_PX)

    def document(self, height: float, title: str, width: float = WIDTH) -> str:
        return (
            f'<svg xmlns="http://www.w3.org/2000/svg" role="img" width="{width:g}" height="{height:g}" '
            f'viewBox="0 0 {width:g} {height:g}"><title>{escape(title)}</title><style>{_STYLE}</style>'
            f"{''.join(self._parts)}</svg>"
        )


def timeline_svg(record: RunRecord) -> str:
    """Draw one lane per node and one bar per attempt, coloured by function, below the faults."""
    record = with_main_lines(record)
    drawn, colours = timeline(record, WHOLE), _colours(record)
    lanes_top = fault_rows(drawn.faults) * _FAULT_ROW + 16 if drawn.faults else 4
    bottom = lanes_top + sum(_height(lane) + 8 for lane in drawn.lanes)
    chart = Chart(drawn.end_s, WIDTH - 16)
    chart.axis(0, bottom)
    if drawn.faults:
        _draw_faults(chart, drawn.faults, lanes_top)
    top = lanes_top
    for lane in drawn.lanes:
        _draw_lane(chart, record, lane, top, colours)
        top += _height(lane) + 8
    marked = {layer.status for lane in drawn.lanes for layer in lane.load if not layer.function}
    legend = {line(function): colour for function, colour in list(colours.items())[: 6 - len(marked)]}
    if any(span.kind == "overhead" for lane in drawn.lanes if not lane.load for bar in lane.bars for span in bar.spans):
        legend = {"copies and checks": OVERHEAD_COLOUR} | dict(list(legend.items())[: 5 - len(marked)])
    chart.legend(legend | {str(s): PALETTE[s].light.stroke for s in _MARKED if s in marked}, bottom + 40)
    return chart.document(bottom + 48, "Timeline")


def _height(lane: Lane) -> int:
    return (_UNFOLDED_ROWS if lane.load else lane.rows) * ROW


def _draw_load(chart: Chart, lane: Lane, top: float, colours: Mapping[str, str]) -> None:
    chart.add("text", f"up to {lane.rows:,} at once", x=0, y=top + 30)
    bottom, part_px = top + _height(lane), (chart.right - LEFT) / _LOAD_PARTS
    for layer in lane.load:
        pieces, parts = [], 0
        for y, run in groupby(round(bottom - height / lane.rows * _height(lane)) for height in layer.heights):
            parts += len(list(run))
            pieces.append(f"V{y}H{LEFT + parts * part_px:.0f}")
        colour = colours[layer.function] if layer.function else PALETTE[layer.status].light.stroke
        chart.add("path", d=f"M{LEFT} {bottom:g}{''.join(pieces)}V{bottom:g}Z", fill=colour)


def _draw_faults(chart: Chart, bands: Sequence[FaultBand], bottom: float) -> None:
    chart.label("faults", 4)
    for band in bands:
        y, stroke = 4 + band.row * _FAULT_ROW, PALETTE[band.tone].light.stroke
        x, right = chart.x(band.start_s), chart.x(band.end_s)
        chart.add("rect", x=x, y=y + 2, width=max(2.0, right - x), height=15, fill=stroke, fill_opacity=0.2)
        chart.add("path", d=f"M{x:g} {y + 2:g}v15", stroke=stroke, stroke_width=2.5)
        place = (x - 4, "end") if band.before else (x + 5, "start")
        chart.add("text", f"{band.mark} {band.text}", x=place[0], y=y + 13, text_anchor=place[1])
    chart.add("path", class_="g", d=f"M0 {bottom - 6:g}H{WIDTH}")


def _draw_lane(chart: Chart, record: RunRecord, lane: Lane, top: float, colours: Mapping[str, str]) -> None:
    height = _height(lane) + 2
    chart.label("no node" if lane.node is None else line(lane.node), top)
    chart.add("path", class_="g", d=f"M0 {top + height:g}H{WIDTH}")
    for outage in lane.outages:
        stroke = PALETTE[outage.tone].light.stroke
        x, right = chart.x(outage.start_s), chart.x(outage.end_s)
        chart.add("rect", x=x, y=top, width=max(2.0, right - x), height=height, fill=stroke, fill_opacity=0.16)
        chart.add("path", d=f"M{x:g} {top:g}v{height:g}", stroke=stroke, stroke_width=2)
        # The bars of a paused node would cover the text.
        if outage.kind != "paused" and text_width(outage.kind, _TEXT_PX) < right - x - 8:
            chart.add("text", outage.kind, class_="o", x=right - 4, y=top + height - 3)
    if lane.load:
        _draw_load(chart, lane, top, colours)
        return
    # A single path per style keeps the file small. Waiting comes first, because another bar of the row may cover it.
    lines: dict[tuple[int, str, str], list[str]] = {}
    bars: list[tuple[Bar, float, float]] = []
    for bar in lane.bars:
        colour, y = colours[bar.function], top + bar.row * ROW + 3 + _BAR / 2
        for span in bar.spans:
            x, right = chart.x(span.start_s), chart.x(span.end_s)
            width = right - x
            if span.kind == "running":
                width = max(2.0, width - 1)  # Leave a gap of 1 px between adjacent bars.
                bars.append((bar, x, width))
                if bar.critical:
                    lines.setdefault((3, "k", INK), []).append(f"M{x:g} {y + 10:g}h{width:.4g}")
            if width > 0:
                style = {
                    "waiting": (0, "w", INK),
                    "travelling": (1, "t", colour),
                    "overhead": (1, "v", OVERHEAD_COLOUR),
                    "running": (2, "p", colour),
                }[span.kind]
                lines.setdefault(style, []).append(f"M{x:g} {y:g}h{width:.4g}")
    for (_, kind, colour), pieces in sorted(lines.items()):
        thickness = {"stroke_width": _BAR / 2} if kind == "v" else {}
        chart.add("path", class_=kind, stroke=colour, d="".join(pieces), **thickness)
    for bar, x, width in bars:
        _draw_text(chart, record, bar, x, width, top + bar.row * ROW + 3, colours)
        for set_up in bar.set_ups:
            _draw_set_up(chart, set_up, top + bar.row * ROW + 3)


def _draw_set_up(chart: Chart, set_up: SetUpSpan, top: float) -> None:
    x, shade = chart.x(set_up.start_s), PALETTE[StepStatus.QUEUED].light
    width = chart.x(set_up.end_s) - x
    outline = {"stroke": shade.stroke, "stroke_dasharray": "2 3" if set_up.waited else "none"}
    chart.add("rect", x=x, y=top, width=f"{width:.4g}", height=_BAR, rx=2, fill=shade.fill, **outline)
    if text_width(set_up.text, _TEXT_PX) < width - 8:
        chart.add("text", set_up.text, x=x + 5, y=top + 12, style=f"fill:{ink_on(shade.fill)}")


def _draw_text(
    chart: Chart, record: RunRecord, bar: Bar, x: float, width: float, top: float, colours: Mapping[str, str]
) -> None:
    """Draw the name of the step on its bar, if there is space, and the symbol of an attempt that did not succeed."""
    left, colour = x + 5, colours[bar.function]
    if bar.status in _MARKED:
        shade = PALETTE[bar.status].light
        chart.add("rect", x=x, y=top, width=max(_BAR, width), height=_BAR, rx=2, fill=shade.fill, stroke=shade.stroke)
        place = f"translate({x + 2:g} {top + 2:g}) scale(.75)"
        chart.add("path", class_="m", d=MARK_PATH[bar.status], stroke=shade.stroke, transform=place)
        left, colour = x + _BAR + 2, shade.fill
    name = line(record.label(bar.step) or record.title(bar.step)) if bar.count == 1 else f"{bar.count:,} steps"
    if text_width(name, _TEXT_PX) < x + width - left - 3:
        ink = ink_on(colour)
        chart.add("text", name, x=left, y=top + 12, fill=ink, style=f"fill:{ink}")  # A rule beats the attribute.


def _colours(record: RunRecord) -> dict[str, str]:
    return function_colours(value_counts(record.table.functions))


def ink_on(colour: str) -> str:
    """Return black or white, whichever is readable on this #rrggbb colour."""
    red, green, blue = (((int(colour[i : i + 2], 16) / 255 + 0.055) / 1.055) ** 2.4 for i in (1, 3, 5))
    # At this luminance, both have a contrast of 4.6 to 1.
    return "#000000" if 0.2126 * red + 0.7152 * green + 0.0722 * blue > 0.179 else "#ffffff"
