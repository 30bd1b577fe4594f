"""Chooses the widths of a graph's boxes and its direction, so that its texts are whole and it fits a page."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from typing import NamedTuple

from mpreg_lab.view.formats.style import shorten_end, text_width

from .layout import GAP_X, GAP_Y, Edge, Layout, Size, layers, layout

NARROW_GAP = 28.0
_HEIGHT_PX, _TALL_PX = 410.0, 730.0
"""The usual and the greatest height of a graph. graph_tab.js has them with their margins."""
_READABLE = 0.7
"""The least scale at which the text of a box is easy to read."""
_READABLE_TABLE = 0.85
"""The least scale at which the smaller text of a table is easy to read."""
_MOST_LINES = 3
_WORD = re.compile(r".*?(?:(?<!@) +|[(\[]+(?!\d+\])|\.(?!\d)|$)")
"""Matches a piece of code after which a line can end. The number in `run [2]` keeps its brackets."""
_TOKEN = re.compile(r"\d[\w.]*|\w+|.")
_OPERAND = re.compile(r"[\w.]+\W*|\W+")


class Needs(NamedTuple):
    """The widths at which the texts of a box are whole: in several lines, and in one line each."""

    least_px: float
    best_px: float
    size_at: Callable[[float], Size]
    is_table: bool = False
    """Whether it is the table of a loop. Other boxes do not take on its width, and it can be narrower than it needs."""


def fitted(boxes: Sequence[Needs], edges: Sequence[Edge], page_px: float) -> Layout:
    """Return a layout from left to right, unless it would be unreadably small and one from top to bottom is larger."""
    layer = layers(len(boxes), edges)
    right = _from_left(boxes, edges, layer, page_px)
    if any(box.is_table for box in boxes):
        # A table is as high in both directions, and can become narrower if it has the width of the page.
        if right.width <= (page_px / _READABLE_TABLE if edges else page_px):
            return right
        return min(right, _from_top(boxes, edges, layer, page_px), key=lambda drawn: drawn.width)
    if edges and min(page_px / right.width, _HEIGHT_PX / right.height) >= _READABLE:
        return right
    down = _from_top(boxes, edges, layer, page_px)

    def scale(drawn: Layout) -> tuple[float, float]:
        across = min(1.0, page_px / drawn.width)
        return min(across, _TALL_PX / drawn.height), min(across, _HEIGHT_PX / drawn.height)

    return max(right, down, key=scale)


def is_readable(drawn: Layout, page_px: float) -> bool:
    """Return whether all of a graph is in sight at a scale at which small texts are easy to read."""
    return min(page_px / drawn.width, _HEIGHT_PX / drawn.height) >= _READABLE_TABLE


def _from_left(boxes: Sequence[Needs], edges: Sequence[Edge], layer: Sequence[int], page_px: float) -> Layout:
    """Give each layer its least width. The rest of the page goes to those that need little more for whole lines."""
    members = [[box for box, at in zip(boxes, layer, strict=True) if at == n] for n in range(max(layer) + 1)]
    widths = [max((box.least_px for box in each), default=0.0) for each in members]
    best = [max((box.best_px for box in each), default=0.0) for each in members]
    best_of_others = list(map(_best_without_tables, members))
    gap_px = GAP_Y if sum(best) + GAP_Y * (len(best) - 1) <= page_px else NARROW_GAP

    def placed() -> Layout:
        sizes = [
            box.size_at(widths[at] if box.is_table else min(widths[at], best_of_others[at]))
            for box, at in zip(boxes, layer, strict=True)
        ]
        return layout(sizes, edges, "right", gap_px)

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
    width = min(share_px, _best_without_tables(boxes))
    widths = [max(width, box.least_px) for box in boxes]
    # The tables of a layer share what its other boxes leave.
    for n in {at for box, at in zip(boxes, layer, strict=True) if box.is_table}:
        members = [i for i, at in enumerate(layer) if at == n]
        tables = [i for i in members if boxes[i].is_table]
        free_px = page_px - sum(widths[i] for i in members if i not in tables) - GAP_X * (len(members) - 1)
        for i in tables:
            widths[i] = free_px // len(tables)
    return layout([box.size_at(own) for box, own in zip(boxes, widths, strict=True)], edges, "down", NARROW_GAP + 4)


def _best_without_tables(boxes: Sequence[Needs]) -> float:
    return max((box.best_px for box in boxes if not box.is_table), default=0.0)


def wrapped(text: str, limit_px: float, size_px: float, *, breaks_names: bool = True) -> list[str]:
    """Break code between its words into up to three lines. What still does not fit is shortened.

    Args:
        breaks_names: Whether a name that is longer than a line is broken between its words.
    """
    words: list[str] = []
    for word in _words(text, limit_px, size_px):
        is_too_long = breaks_names and text_width(word.rstrip(), size_px) > limit_px
        words += _parts_of_name(word, limit_px, size_px) if is_too_long else [word]
    lines = [""]
    for word in words:
        is_full = text_width((lines[-1] + word).rstrip(), size_px) > limit_px
        if word and is_full and lines[-1] and len(lines) < _MOST_LINES:
            lines.append("")
        lines[-1] += word
    return [shorten_code(each.rstrip(), limit_px, size_px) for each in lines]


def _words(text: str, limit_px: float, size_px: float) -> Iterator[str]:
    """Yield the pieces of code. One that is longer than a line, such as `a,b=c`, is divided after its operators."""
    for word in _WORD.findall(text):
        yield from _OPERAND.findall(word) if text_width(word.rstrip(), size_px) > limit_px else [word]


def _parts_of_name(name: str, limit_px: float, size_px: float) -> Iterator[str]:
    """Divide a name after its underscores, and parts that are still too long before their capitals."""
    for part in re.split("(?<=_)", name):
        is_too_long = text_width(part.rstrip(), size_px) > limit_px
        yield from re.split("(?<=[a-z])(?=[A-Z])", part) if is_too_long else [part]


def longest_name_px(text: str, size_px: float) -> float:
    """Return the width of the widest word in the names of some code, with an ellipsis after it."""
    return max((text_width(f"{name}(…", size_px) for name in re.findall(r"[^\W_]+", text)), default=0.0)


def shorten_code(text: str, limit_px: float, size_px: float) -> str:
    """Return code that fits a width. It is cut between names and numbers, unless even the first one is too long."""
    short = shorten_end(text, limit_px, size_px)
    if short == text:
        return text
    end = max((token.end() for token in _TOKEN.finditer(text) if token.end() < len(short)), default=0)
    return text[:end].rstrip(" .") + "…" if re.search(r"\w", text[:end]) else short
