"""Lays out a graph like the listing of a program: one box below the other, with the arrows in lanes on their left.

Unlike layers, this fits any page, however many branches a cell has.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from heapq import heappop, heappush
from typing import NamedTuple

from .layout import Box, Edge, Layout, Point, Route, Size, neighbours

PLACE_PX = 52.0
"""The further room beside a box for the name of its node."""
TIME_PX = 64.0
"""The space on the right of the boxes for their times."""
_GAP_PX = 4.0
_LANE_PX = 8.0
_LANES_PX = 80.0
"""The greatest width of all lanes. If there are more, they move closer together."""
_ARROW_PX = 15.0
_PORT_PX = 6.0
"""Arrows arrive so far below the top of a box, and leave so far above its bottom."""
_CORNER_PX = 5.0
_NARROWEST_PX, _WIDEST_PX = 160.0, 640.0


class Entry(NamedTuple):
    """A box, with the further space that it needs for a frame or a text."""

    size_at: Callable[[float], Size]
    above_px: float = 0.0
    below_px: float = 0.0


def reading_order(ranks: Sequence[int], edges: Sequence[Edge]) -> list[int]:
    """Return the vertices of an acyclic graph by their ranks, but each after those that it needs."""
    up, down = neighbours(len(ranks), edges)
    missing = list(map(len, up))
    ready = sorted((rank, vertex) for vertex, rank in enumerate(ranks) if not missing[vertex])
    order = []
    while ready:
        _, vertex = heappop(ready)
        order.append(vertex)
        for target in down[vertex]:
            missing[target] -= 1
            if not missing[target]:
                heappush(ready, (ranks[target], target))
    return order


def listing(entries: Sequence[Entry], edges: Sequence[Edge], page_px: float, beside_px: float = TIME_PX) -> Layout:
    """Place the boxes in their order, in which all edges must lead down. `beside_px` stay free to their right."""
    lanes = _lanes(edges)
    outermost = max(lanes.values(), default=0)
    pitch_px = min(_LANE_PX, _LANES_PX / max(1, outermost))
    left = float(math.ceil(outermost * pitch_px + _ARROW_PX))
    width = min(_WIDEST_PX, max(_NARROWEST_PX, page_px - left - beside_px))
    boxes = []
    top = 0.0
    for entry in entries:
        box = Box(left, top + entry.above_px, *entry.size_at(width))
        boxes.append(box)
        top = box.y + box.height + entry.below_px + _GAP_PX
    routes = []
    for source, target in edges:
        x = round(left - _ARROW_PX - lanes[source] * pitch_px, 1)
        start = boxes[source].y + boxes[source].height - _PORT_PX
        end = boxes[target].y + _PORT_PX
        routes.append(Route(source, target, ((left, start), (x, start), (x, end), (left, end))))
    right = left + max(box.width for box in boxes) + beside_px
    return Layout(right, top - _GAP_PX, tuple(boxes), tuple(routes))


def _lanes(edges: Sequence[Edge]) -> dict[int, int]:
    """Return the lane that the arrows of each source share. Short ones are next to the boxes, where they cross few."""
    last = dict(sorted(edges))
    taken: list[set[int]] = []
    lanes = {}
    for source in sorted(last, key=lambda source: last[source] - source):
        passed = range(source, last[source])
        lane = next((lane for lane, gaps in enumerate(taken) if gaps.isdisjoint(passed)), len(taken))
        if lane == len(taken):
            taken.append(set())
        taken[lane].update(passed)
        lanes[source] = lane
    return lanes


def lane_path(points: Sequence[Point]) -> str:
    """Return the `d` of an SVG path along a route of a listing. Its round corners tell a branch from a crossing."""
    (left, start), (x, _), (_, end), _ = points
    inner = x + _CORNER_PX
    leaves = f"M{left:g} {start:g}H{inner:g}Q{x:g} {start:g} {x:g} {start + _CORNER_PX:g}"
    return f"{leaves}V{end - _CORNER_PX:g}Q{x:g} {end:g} {inner:g} {end:g}H{left:g}"
