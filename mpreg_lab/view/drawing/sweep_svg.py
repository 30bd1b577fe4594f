"""The charts of results as SVG documents, for saved notebooks and reports. They follow the theme of their page."""

from __future__ import annotations

import math
from collections.abc import Iterator
from html import escape

from mpreg_lab.view.formats.spreads import Spread
from mpreg_lab.view.formats.style import ground_css, shorten, text_width

from .sweeps import ColourScale, Mark, SweepChart

_WIDTH = 440
_PANEL_WIDTH, _PANELS_IN_ROW = 340, 2
_TOP = 22
_BELOW = 38
_LEGEND = 26
_TEXT_PX = 11
_SPREAD_WIDTH, _SPREAD_HEIGHT = 56, 16
_STYLE = (
    f"{ground_css('text')}"
    "svg{--ink:#57606a;--mark:#0072b2;--bad:#c24e00;font:11px system-ui,sans-serif}"
    "@media(prefers-color-scheme:dark){svg{--ink:#b1bac4;--mark:#56b4e9;--bad:#f07a2b}}"
    ".c{text-anchor:middle}.e{text-anchor:end}.b{font-weight:600}.g{stroke:#888;opacity:.25}"
    ".m{fill:var(--mark)}.l{fill:none;stroke:var(--mark);stroke-width:2}.r{stroke:var(--ink)}"
    ".f{stroke:var(--bad);stroke-width:2}.n{fill:#888;opacity:.15}"
)


def sweep_svg(chart: SweepChart) -> str:
    """Return the document."""
    charts = [chart, *chart.panels]
    plot_px = _PANEL_WIDTH if chart.panels else _WIDTH
    panel_width = max(each.left_px for each in charts) + plot_px + 20
    panel_height = _TOP + max(each.height_px for each in charts) + _BELOW
    parts = []
    for number, each in enumerate(charts):
        row, column = divmod(number, _PANELS_IN_ROW)
        drawn = "".join(_Frame(each, plot_px).parts())
        shift = f"translate({column * panel_width} {row * panel_height})"
        parts.append(f'<g transform="{shift}">{drawn}</g>' if number else drawn)
    width = panel_width * min(len(charts), _PANELS_IN_ROW)
    height = panel_height * math.ceil(len(charts) / _PANELS_IN_ROW)
    if chart.legend is not None:
        parts += _Frame(chart, plot_px).legend(chart.legend, height)
        height += _LEGEND
    for text in (*_lines(chart.summary, width), *_lines(chart.note, width)):
        parts.append(_text(text, 0, height + 11))
        height += 16
    return (
        f'<svg xmlns="http://www.w3.org/2000/svg" role="img" width="{width}" height="{height}">'
        f"<title>{escape(chart.title)}</title><style>{_STYLE}</style>{''.join(parts)}</svg>"
    )


def spread_svg(spread: Spread) -> str:
    """Return the histogram for the heading of a column. Its colour suits both themes."""
    step, highest = _SPREAD_WIDTH / len(spread.counts), max(spread.counts)
    bars = "".join(
        f"M{(at + 0.5) * step:.1f} {_SPREAD_HEIGHT}v-{max(1.0, _SPREAD_HEIGHT * count / highest):.1f}"
        for at, count in enumerate(spread.counts)
        if count
    )
    return (
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{_SPREAD_WIDTH}" height="{_SPREAD_HEIGHT}">'
        f'<path stroke="#3593cd" stroke-width="{step - 1:.1f}" d="{bars}"/></svg>'
    )


def _lines(text: str, width_px: float) -> list[str]:
    """Wrap a text, which SVG does not do."""
    lines: list[str] = []
    for word in text.split():
        if lines and text_width(f"{lines[-1]} {word}", _TEXT_PX) <= width_px:
            lines[-1] += f" {word}"
        else:
            lines.append(word)
    return lines


def _text(text: str, x: float, y: float, kind: str = "", style: str = "") -> str:
    styled = f' style="{style}"' if style else ""
    return f'<text class="{kind}" x="{x:g}" y="{y:g}"{styled}>{escape(text)}</text>'


class _Frame:
    """Converts the places of a chart to pixels."""

    def __init__(self, chart: SweepChart, width_px: int) -> None:
        self._chart = chart
        self._width = width_px

    def parts(self) -> Iterator[str]:
        yield from self.axes()
        if self._chart.heading:
            yield _text(shorten(self._chart.heading, 0.8 * self._width, _TEXT_PX), self.x(1), 12, "e b")
        yield from self.line()
        for mark in self._chart.marks:
            yield from self.mark(mark)

    def x(self, at: float) -> float:
        return round(self._chart.left_px + at * self._width, 1)

    def y(self, at: float) -> float:
        return round(_TOP + (1 - at) * self._chart.height_px, 1)

    def axes(self) -> Iterator[str]:
        across, up = self._chart.x, self._chart.y
        for label in across.labels:
            if across.has_grid:
                yield f'<path class="g" d="M{self.x(label.at):g} {_TOP}V{self.y(0):g}"/>'
            yield _text(shorten(label.text, across.room * self._width, _TEXT_PX), self.x(label.at), self.y(0) + 15, "c")
        for label in up.labels:
            if up.has_grid:
                yield f'<path class="g" d="M{self.x(0):g} {self.y(label.at):g}h{self._width}"/>'
            yield _text(label.text, self.x(0) - 6, self.y(label.at) + 4, "e")
        yield _text(across.title, self.x(0.5), self.y(0) + 31, "c b")
        yield _text(up.title, 0, 12, "b")

    def line(self) -> Iterator[str]:
        if self._chart.is_joined:
            places = (f"{self.x(mark.x):g},{self.y(mark.y):g}" for mark in self._chart.marks if not mark.is_failed)
            yield f'<polyline class="l" points="{" ".join(places)}"/>'

    def mark(self, mark: Mark) -> Iterator[str]:
        chart = self._chart
        x, y = self.x(mark.x), self.y(mark.y)
        fill = f'fill="{mark.colour}"' if mark.colour else 'class="m"' if chart.legend is None else 'class="n"'
        if mark.is_failed:
            yield f'<path class="f" d="M{x - 4:g} {y - 4:g}l8 8m0-8l-8 8"/>'
        elif mark.width:
            width, height = mark.width * self._width, mark.height * chart.height_px
            place = f'x="{x - width / 2:.1f}" y="{y - height / 2:.1f}"'
            yield f'<rect {fill} {place} width="{max(1, width - 1):.1f}" height="{max(1, height - 1):.1f}"/>'
        else:
            yield f'<circle {fill} cx="{x:g}" cy="{y:g}" r="{4 if len(chart.marks) < 60 or chart.legend else 2}"/>'
        right = mark.x + mark.width / 2
        if mark.reach is not None and chart.kind == "bars":
            right = max(right, mark.reach[1])
            yield f'<path class="r" d="M{self.x(mark.reach[0]):g} {y:g}H{self.x(mark.reach[1]):g}"/>'
        elif mark.reach is not None:
            yield f'<path class="l" opacity=".3" d="M{x:g} {self.y(mark.reach[0]):g}V{self.y(mark.reach[1]):g}"/>'
        if mark.label and chart.kind == "bars":
            yield _text(mark.label, self.x(right) + 5, y + 4)
        elif mark.label:
            yield _text(mark.label, x, y + 4, "c", f"fill:{'#fff' if mark.is_dark else '#111'}")

    def legend(self, scale: ColourScale, top: float) -> Iterator[str]:
        last = len(scale.colours) - 1
        stops = "".join(f'<stop offset="{at / last:g}" stop-color="{each}"/>' for at, each in enumerate(scale.colours))
        yield f'<linearGradient id="scale">{stops}</linearGradient>'
        yield f'<rect fill="url(#scale)" x="{self.x(0.5):g}" y="{top + 4:g}" width="120" height="10"/>'
        yield _text(f"{scale.title}: {scale.least}", self.x(0.5) - 6, top + 13, "e")
        yield _text(scale.most, self.x(0.5) + 126, top + 13)
