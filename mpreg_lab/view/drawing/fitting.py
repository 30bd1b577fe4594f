"""Chooses the widths of a graph's boxes and its direction, so that its texts are whole and it fits a page."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Sequence
from typing import NamedTuple

from mpreg_lab.view.formats.style import shorten_end, text_width

from .layout import GAP_X, GAP_Y, Edge, Layout, Size, layers, layout

NARROW_GAP = 28.0
_HEIGHT_PX, _TALL_PX = 410.0, 730.0
"""The usual and the greatest height of a graph. graph_tab.js has them with their margins."""
_READABLE = 0.7
"""The least scale at which the text of a box is easy to read."""
_MOST_LINES = 3
_WORD = re.compile(r".*?(?:(?<!@) +|[(\[]+|\.(?!\d)|$)")
"""Matches a piece of code after which a line can end."""


class Needs(NamedTuple):
    """The widths at which the texts of a box are whole: in several lines, and in one line each."""

    least_px: float
    best_px: float
    size_at: Callable[[float], Size]


def fitted(boxes: Sequence[Needs], edges: Sequence[Edge], page_px: float) -> Layout:
    """Return a layout from left to right, unless it would be unreadably small and one from top to bottom is larger."""
    layer = layers(len(boxes), edges)
    right = _from_left(boxes, edges, layer, page_px)
    if edges and min(page_px / right.width, _HEIGHT_PX / right.height) >= _READABLE:
        return right
    down = _from_top(boxes, edges, layer, page_px)

    def scale(drawn: Layout) -> tuple[float, float]:
        across = min(1.0, page_px / drawn.width)
        return min(across, _TALL_PX / drawn.height), min(across, _HEIGHT_PX / drawn.height)

    return max(right, down, key=scale)


def _from_left(boxes: Sequence[Needs], edges: Sequence[Edge], layer: Sequence[int], page_px: float) -> Layout:
    """Give each layer its least width. The rest of the page goes to those that need little more for whole lines."""
    members = [[box for box, at in zip(boxes, layer, strict=True) if at == n] for n in range(max(layer) + 1)]
    widths = [max((box.least_px for box in each), default=0.0) for each in members]
    best = [max((box.best_px for box in each), default=0.0) for each in members]
    gap_px = GAP_Y if sum(best) + GAP_Y * (len(best) - 1) <= page_px else NARROW_GAP

    def placed() -> Layout:
        return layout([box.size_at(widths[at]) for box, at in zip(boxes, layer, strict=True)], edges, "right", gap_px)

    # Measured, because layers with steep arrows between them are further apart.
    free_px = page_px - placed().width
    for n in sorted(range(len(widths)), key=lambda n: best[n] - widths[n]):
        more_px = max(0.0, min(best[n] - widths[n], free_px))
        widths[n] += more_px // 1
        free_px -= more_px
    return placed()


def _from_top(boxes: Sequence[Needs], edges: Sequence[Edge], layer: Sequence[int], page_px: float) -> Layout:
    side_by_side = max(Counter(layer).values())
    share_px = (page_px + GAP_X) // side_by_side - GAP_X
    width = min(share_px, max(box.best_px for box in boxes))
    return layout([box.size_at(max(width, box.least_px)) for box in boxes], edges, "down", NARROW_GAP + 4)


def wrapped(text: str, limit_px: float, size_px: float, *, breaks_names: bool = True) -> list[str]:
    """Break code between its words into up to three lines. What still does not fit is shortened.

    Args:
        breaks_names: Whether a name that is longer than a line is broken at its underscores.
    """
    words: list[str] = []
    for word in _WORD.findall(text):
        is_too_long = breaks_names and text_width(word.rstrip(), size_px) > limit_px
        words += re.split("(?<=_)", word) if is_too_long else [word]
    lines = [""]
    for word in words:
        is_full = text_width((lines[-1] + word).rstrip(), size_px) > limit_px
        if word and is_full and lines[-1] and len(lines) < _MOST_LINES:
            lines.append("")
        lines[-1] += word
    return [shorten_end(each.rstrip(), limit_px, size_px) for each in lines]
