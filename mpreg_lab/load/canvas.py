"""What the charts of a load test share: their colours, scales, headings and lines.

A chart is part of a page, or an image in a saved notebook. So it has no style rules that could reach the page, and its
text has `currentColor`. An image cannot inherit that colour, and gets one with a background to match.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping, Sequence
from html import escape
from itertools import groupby

from mpreg_lab.view.drawing.axes import round_step
from mpreg_lab.view.drawing.charts import Chart, round_duration
from mpreg_lab.view.drawing.layout import Point
from mpreg_lab.view.formats.style import line, shorten_end, text_width

INK = "currentColor"
COLOURS = {
    "offered": INK,
    "answered": "#009e73",
    "failed": "#e5383b",
    "in flight": "#a6761d",
    "p50": "#2b8ccc",
    "p95": "#8e6bc9",
    "p99": "#d9659f",
    "queued": "#a9b2bd",
    "in transit": "#e69f00",
    "running": "#2fb7b0",
}
"""Each has one meaning in all charts. Failed attempts have the colour of failed requests."""
DASHED = "5 4"
TEXT_PX = 11
LEFT_PX = 54
_MOST_TICKS = 4
_LOG_RATIO = 30
_AS_IMAGE = (
    "svg:root{color:#57606a;background:#fff}@media(prefers-color-scheme:dark){svg:root{color:#b1bac4;background:#111}}"
)
_FONT = "system-ui,-apple-system,'Segoe UI',Roboto,'Noto Sans',sans-serif"


class Scale:
    """Places numbers between two pixels, from 0 or from a power of ten. Infinity lies at the far end."""

    def __init__(
        self,
        values: Iterable[float],
        from_px: float,
        to_px: float,
        *,
        may_be_log: bool = False,
        ticks: int = _MOST_TICKS,
    ) -> None:
        shown = [value for value in values if 0 < value < math.inf] or [1.0]
        least, most = min(shown), max(shown)
        self.from_px, self.to_px = from_px, to_px
        self.is_log = may_be_log and most > _LOG_RATIO * least
        if self.is_log:
            powers = range(math.floor(math.log10(least)), math.ceil(math.log10(most)) + 1)
            self.ticks = [10.0**power for power in powers]
        else:
            step = round_step(most / ticks)
            self.ticks = [number * step for number in range(math.floor(most / step) + 2)]

    def at(self, value: float) -> float:
        low, high = self.ticks[0], self.ticks[-1]
        value = min(max(value, low), high)
        share = math.log(value / low, high / low) if self.is_log else value / high
        return round(self.from_px + share * (self.to_px - self.from_px), 1)


class Canvas(Chart):
    """A chart of a load test.

    Args:
        has_tips: Whether its areas have texts for the pointer. An image cannot show them.
    """

    def __init__(self, end_s: float, right: float, *, has_tips: bool = False) -> None:
        super().__init__(end_s, right, LEFT_PX)
        self._has_tips = has_tips
        self._tips: list[str] = []

    def text(self, text: str, x: float, y: float, anchor: str = "start", *, is_bold: bool = False) -> None:
        look = ({} if anchor == "start" else {"text_anchor": anchor}) | ({"font_weight": "600"} if is_bold else {})
        self.add("text", text, x=round(x, 1), y=round(y, 1), fill=INK, **look)

    def rule(self, path: str, *, opacity: float = 0.2, dashes: str = "") -> None:
        """Add a thin line in the colour of text."""
        look = {"stroke_dasharray": dashes} if dashes else {}
        self.add("path", d=path, fill="none", stroke=INK, stroke_opacity=opacity, **look)

    def stroke(self, path: str, colour: str, dashes: str = "") -> None:
        look = {"stroke_dasharray": dashes} if dashes else {"stroke_linecap": "round"}
        width = 1.5 if colour == INK else 2
        self.add("path", d=path, fill="none", stroke=colour, stroke_width=width, stroke_linejoin="round", **look)

    def line(self, places: Sequence[Point | None], colour: str, dashes: str = "") -> None:
        """Join the places. None is a gap, and a place between gaps is a dot."""
        pieces = [list(filter(None, piece)) for is_drawn, piece in groupby(places, bool) if is_drawn]
        path = "".join("M" + "L".join(f"{x:g} {y:g}" for x, y in each) + "h0" * (len(each) == 1) for each in pieces)
        if path:
            self.stroke(path, colour, dashes)

    def crosses(self, places: Iterable[Point], size: float = 3) -> None:
        """Mark failures."""
        path = "".join(
            f"M{x - size:g} {y - size:g}L{x + size:g} {y + size:g}M{x + size:g} {y - size:g}L{x - size:g} {y + size:g}"
            for x, y in places
        )
        if path:
            self.stroke(path, COLOURS["failed"])

    def heading(self, title: str, colours: Mapping[str, str], y: float) -> None:
        """Write a title at the left, and a legend at the right."""
        self.text(title, self.left - LEFT_PX + 2, y, is_bold=True)
        x = self.right
        for text, colour in reversed(list(colours.items())):
            name = shorten_end(line(text), 120, TEXT_PX)
            x = round(x - text_width(name, TEXT_PX))
            self.text(name, x, y)
            if colour == INK:
                self.stroke(f"M{x - 18:g} {y - 4:g}h14", INK, DASHED)
            else:
                self.add("rect", x=x - 14, y=y - 9, width=10, height=10, rx=2, fill=colour)
            x -= 24

    def grid(self, scale: Scale) -> None:
        self._grid(scale, [f"{tick:,g}" for tick in scale.ticks])

    def latency_axis(self, scale: Scale, title: str, colours: Mapping[str, str], y: float) -> None:
        self.heading(f"{title}, log scale" if scale.is_log else title, colours, y)
        self._grid(scale, [f"{at:,g} s" if at >= 1 else round_duration(at) if at else "0" for at in scale.ticks])

    def _grid(self, scale: Scale, labels: Sequence[str]) -> None:
        for tick, label in zip(scale.ticks, labels, strict=True):
            y = scale.at(tick)
            self.rule(f"M{self.left:g} {y:g}H{self.right:g}")
            self.text(label, self.left - 6, y + 4, "end")

    def tip(self, lines: Iterable[str], x: float, y: float, width: float, height: float) -> None:
        """Add an area that shows some lines under the pointer."""
        if self._has_tips:
            text = escape("\n".join(filter(None, lines)))
            place = f'x="{x:.1f}" y="{y:.1f}" width="{width:.1f}" height="{height:.1f}"'
            self._tips.append(
                f'<rect class="tip" {place} fill="none" pointer-events="all"><title>{text}</title></rect>'
            )

    def document(self, height: float, title: str, width: float = 0) -> str:
        return (
            f'<svg xmlns="http://www.w3.org/2000/svg" role="img" aria-label="{escape(title)}" width="{width:g}" '
            f'height="{height:g}" viewBox="0 0 {width:g} {height:g}" font-size="{TEXT_PX}" font-family="{_FONT}">'
            f"<style>{_AS_IMAGE}</style>{''.join(self._parts)}{''.join(self._tips)}</svg>"
        )
