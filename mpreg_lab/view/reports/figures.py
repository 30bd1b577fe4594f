"""Draw the SVG pictures of a run with matplotlib."""

from __future__ import annotations

import math
import re
from functools import cache
from io import BytesIO
from typing import Any
from xml.etree import ElementTree

from matplotlib import font_manager
from matplotlib.axes import Axes
from matplotlib.backends.backend_agg import FigureCanvasAgg
from matplotlib.figure import Figure
from matplotlib.patches import FancyBboxPatch, PathPatch
from matplotlib.path import Path

from mpreg_lab.view.drawing.charts import INK, timeline_svg
from mpreg_lab.view.drawing.graph import WIDE_PX, page_scene, svg
from mpreg_lab.view.drawing.latency_svg import latency_svg
from mpreg_lab.view.formats.style import text_width
from mpreg_lab.view.summaries.incidents import incidents
from mpreg_lab.workflow.record import RunRecord

from .state import headline

_PX_PER_INCH = 96.0
_WIDEST_PX = 1152.0
_HEAD_PX = 30.0
_HEAD_TEXT_PX = 14.5
"""A regular font of this size is at least as wide as the bold heading."""
_MARGIN_PX = 12.0
_FONT = "DejaVu Sans"  # Included in matplotlib.
_FONT_SCALE = 0.88
"""This font is wider than the fonts of browsers."""
_DOT = 0.5
"""The length of a line that appears as a dot. Matplotlib does not draw lines without a length."""
_LEAST_PT = 1.6
"""Smaller text is omitted, because it is unreadable and slow to draw."""


class RunFigure(Figure):
    """A figure that is not managed by pyplot. Notebooks show it exactly once, with or without `%matplotlib inline`."""

    def __init__(self, title: str, picture: str, head: str) -> None:
        root = ElementTree.fromstring(picture)
        left, top, width, height = (float(number) for number in root.attrib["viewBox"].split())
        left, width = min(left, -_MARGIN_PX), width + _MARGIN_PX + min(_MARGIN_PX, _MARGIN_PX + left)
        width = max(width, min(_WIDEST_PX, text_width(head, _HEAD_TEXT_PX) + 2 * _MARGIN_PX))
        scale = min(1.0, _WIDEST_PX / width)
        above = _HEAD_PX / scale  # Keep the text readable, however small the picture.
        size_inch = (width * scale / _PX_PER_INCH, (height + above) * scale / _PX_PER_INCH)
        super().__init__(figsize=size_inch, dpi=_PX_PER_INCH, facecolor="none")
        FigureCanvasAgg(self)
        self._title = title
        axes = self.add_axes((0, 0, 1, 1))
        axes.set_axis_off()
        axes.set_xlim(left, left + width)
        axes.set_ylim(top + height, top - above)
        _write(axes, 0, top - above / 2, head, 9, color=INK, weight="bold", va="center")
        _Pen(axes, root, scale).draw()

    def _repr_png_(self) -> tuple[bytes, dict[str, int]]:
        png = BytesIO()
        # Render at double resolution and display at half the size, so that it is sharp on high-resolution screens.
        self.savefig(png, format="png", dpi=2 * _PX_PER_INCH)
        width, height = (round(inch * _PX_PER_INCH) for inch in self.get_size_inches())
        return png.getvalue(), {"width": width, "height": height}

    def __repr__(self) -> str:
        return f"RunFigure({self._title})"

    __str__ = __repr__


def graph(record: RunRecord) -> RunFigure:
    """Draw the dependency graph, coloured by state."""
    head = "; ".join(filter(None, (headline(record), incidents(record))))
    picture = svg(page_scene(record, page_px=WIDE_PX), record)
    return RunFigure(f"graph, {headline(record)}", picture, head)


def timeline(record: RunRecord) -> RunFigure:
    """Draw one lane per node and one bar per attempt, coloured by function, below the faults."""
    return RunFigure(f"timeline, {headline(record)}", timeline_svg(record), "Timeline")


def latency(record: RunRecord, *, by_node: bool = False) -> RunFigure:
    """Draw the run times of each function, and how the time of its steps divides."""
    return RunFigure(f"latency, {headline(record)}", latency_svg(record, by_node=by_node), "Latency by function")


class _Pen:
    """Draws those parts of SVG that our pictures use.

    Shapes of the same style become one artist, because matplotlib needs a few milliseconds for each.
    """

    def __init__(self, axes: Axes, root: ElementTree.Element, scale: float) -> None:
        self._axes = axes
        self._root = root
        self._points = 72 / _PX_PER_INCH * scale
        self._rules: dict[str, dict[str, str]] = {}
        # A figure has the colours of the light theme.
        rules = re.sub(r"@media[^{]*\{([^{}]*\{[^}]*\})*\}", "", root.findtext("{*}style", ""))
        for names, body in re.findall(r"([^{}]+)\{([^}]*)\}", rules):
            for name in names.split(","):
                self._rules.setdefault(name, {}).update(re.findall(r"([\w-]+):([^;]+)", body))

    def draw(self) -> None:
        shapes: dict[tuple[tuple[str, Any], ...], list[Path]] = {}
        for parent in (self._root, *self._root.iterfind("{*}g")):
            for element in parent:
                kind = element.tag.rpartition("}")[2]
                style = self._rules.get(kind, {}).copy()
                for name in element.get("class", "").split():
                    style |= self._rules.get(f".{name}", {})
                style |= element.attrib
                if kind == "text":
                    self._write(element.text or "", style)
                elif kind in _SHAPES:
                    path = _SHAPES[kind](element.attrib)
                    shapes.setdefault(self._look(kind, style), []).append(path)
                    if "marker-end" in style:
                        shapes.setdefault((("facecolor", style["stroke"]), ("linewidth", 0)), []).append(_tip(path))
        for look, paths in shapes.items():
            # Unlike add_patch, this does not compute limits, which takes milliseconds for each shape.
            self._axes.add_artist(PathPatch(Path.make_compound_path(*paths), **dict(look)))

    def _look(self, kind: str, style: dict[str, str]) -> tuple[tuple[str, Any], ...]:
        stroke, width = style.get("stroke", "none"), float(style.get("stroke-width", 1))
        fill = style.get("fill", "none" if kind == "path" else "black")
        dashes = [float(length) / width for length in style.get("stroke-dasharray", "").split()]
        look = {
            "facecolor": _colour(fill, style, "fill-opacity"),
            "edgecolor": _colour(stroke, style, "stroke-opacity"),
            "linewidth": width * self._points if stroke != "none" else 0.0,
            "linestyle": (0, tuple(dashes)) if dashes else "solid",
            "capstyle": style.get("stroke-linecap", "butt"),
        }
        if look["capstyle"] == "round":
            look["snap"] = False  # Snapping moves both ends of a dot to one pixel, and the dot vanishes.
        return tuple(look.items())

    def _write(self, text: str, style: dict[str, str]) -> None:
        size = re.match(r"[\d.]+", style.get("font-size") or style.get("font", ""))
        points = float(size[0] if size else 11) * self._points * _FONT_SCALE
        if points >= _LEAST_PT:
            align = {"middle": "center", "end": "right"}.get(style.get("text-anchor", ""), "left")
            weight = "bold" if style.get("font-weight") else "normal"
            x, y = float(style["x"]), float(style["y"])
            _write(self._axes, x, y, text, points, color=style["fill"], ha=align, weight=weight)


def _colour(colour: str, style: dict[str, str], opacity: str) -> tuple[str, float] | str:
    return colour if colour == "none" else (colour, float(style.get(opacity, 1)) * float(style.get("opacity", 1)))


def _rectangle(of: dict[str, str]) -> Path:
    x, y, width, height, radius = (float(of.get(name, 0)) for name in ("x", "y", "width", "height", "rx"))
    radius = min(radius, width / 2, height / 2)
    if not radius:
        return Path([(x, y), (x + width, y), (x + width, y + height), (x, y + height), (x, y)], closed=True)
    inner = (x + radius, y + radius), width - 2 * radius, height - 2 * radius
    return FancyBboxPatch(*inner, boxstyle=f"round,pad={radius}").get_path()


def _circle(of: dict[str, str]) -> Path:
    return Path.circle((float(of["cx"]), float(of["cy"])), float(of["r"]))


def _line(of: dict[str, str]) -> Path:
    """Convert the `d` and the `transform` of a path. Our arcs are long, circular and counterclockwise."""
    x, y = 0.0, 0.0
    points: list[tuple[float, float]] = []
    codes: list[Any] = []
    for letter, text in re.findall(r"([A-Za-z])([^A-Za-z]*)", of["d"]):
        numbers = [float(number) for number in re.findall(r"-?[\d.]+", text)]
        code = {"M": Path.MOVETO, "Q": Path.CURVE3, "C": Path.CURVE4, "Z": Path.CLOSEPOLY}.get(letter, Path.LINETO)
        match letter:
            case "H" | "h":
                new = [(numbers[0] if letter == "H" else x + (numbers[0] or _DOT), y)]
            case "V" | "v":
                new = [(x, numbers[0] if letter == "V" else y + numbers[0])]
            case "A" | "a":
                left, top = (0.0, 0.0) if letter == "A" else (x, y)
                new = _arc((x, y), (left + numbers[5], top + numbers[6]), numbers[0])
            case "Z":
                new = [points[0]]
            case _:
                new = list(zip(numbers[::2], numbers[1::2], strict=True))
        points += new
        codes += [code] * len(new)
        x, y = new[-1]
    moved = re.match(r"translate\((\S+) (\S+)\)(?: scale\((\S+)\))?", of.get("transform", "translate(0 0)"))
    assert moved is not None
    left, top, scale = (float(number or 1) for number in moved.groups())
    return Path([(left + scale * x, top + scale * y) for x, y in points], codes)


def _arc(start: tuple[float, float], end: tuple[float, float], radius: float) -> list[tuple[float, float]]:
    """Return 20 points on the longer way around a circle."""
    half_x, half_y = (start[0] - end[0]) / 2, (start[1] - end[1]) / 2
    half = math.hypot(half_x, half_y)
    away = math.sqrt(max(0.0, radius**2 - half**2)) / half
    x, y = (start[0] + end[0]) / 2 + away * half_y, (start[1] + end[1]) / 2 - away * half_x
    first, last = math.atan2(start[1] - y, start[0] - x), math.atan2(end[1] - y, end[0] - x)
    turn = (first - last) % (2 * math.pi)
    return [
        (x + radius * math.cos(first - turn * i / 20), y + radius * math.sin(first - turn * i / 20))
        for i in range(1, 21)
    ]


_SHAPES = {"rect": _rectangle, "circle": _circle, "path": _line}


def _tip(path: Path) -> Path:
    """Return the arrowhead at the end of a path."""
    points: Any = path.vertices
    (x_, y_), (x, y) = points[-2:]
    length = math.dist((x, y), (x_, y_)) or 1.0
    right, down = 7 * (x - x_) / length, 7 * (y - y_) / length
    back = x - right, y - down
    corners = [(x, y), (back[0] - down / 2, back[1] + right / 2), (back[0] + down / 2, back[1] - right / 2), (x, y)]
    return Path(corners, closed=True)


def _write(axes: Axes, x: float, y: float, text: str, size: float, **style: Any) -> None:
    # Prevent matplotlib from interpreting `$` as mathematics.
    axes.text(x, y, _printable(text), fontsize=size, family=_FONT, parse_math=False, **style)


def _printable(text: str) -> str:
    """Replace characters that the font does not have by a box. Matplotlib would issue a warning for each of them."""
    return "".join(char if char in " \n" or ord(char) in _glyphs() else "□" for char in text)


@cache
def _glyphs() -> frozenset[int]:
    return frozenset(font_manager.get_font(font_manager.findfont(_FONT)).get_charmap())
