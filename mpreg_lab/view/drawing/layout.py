"""Lay out a dependency graph.

The three stages use the same layers: vertices are assigned to layers and ordered with few crossings, then get their
positions, and finally the arrows are routed between them.
"""

from __future__ import annotations

import math
from bisect import bisect_right, insort
from collections.abc import Callable, Iterable, Mapping, Sequence
from itertools import groupby, pairwise
from statistics import fmean, median
from typing import Literal

import msgspec

Direction = Literal["down", "right"]
Size = tuple[float, float]
Point = tuple[float, float]
Edge = tuple[int, int]

GAP_X = 20.0
"""The distance between neighbours in a layer, in px. Both gaps rotate with the direction."""
GAP_Y = 40.0
"""The minimum distance between layers, in px."""
ROW_LIMIT_PX = 1600.0
"""Connected components are placed in several rows if they are wider together."""


class Box(msgspec.Struct, frozen=True):
    """A placed vertex. x and y are its top left corner, in px."""

    x: float
    y: float
    width: float
    height: float


class Route(msgspec.Struct, frozen=True):
    """An edge, as points from the border of source to the border of target, in px.

    A segment between two points either follows the direction of the layout, past a layer, or lies between two layers.
    Between layers, it can be drawn as a straight line or as an S-curve without touching a box. Edges with the same
    source or the same target share segments past layers.
    """

    source: int
    target: int
    points: tuple[Point, ...]


class Layout(msgspec.Struct, frozen=True):
    """The layout of a graph, in px. Boxes are in the order of the vertices."""

    width: float
    height: float
    boxes: tuple[Box, ...]
    routes: tuple[Route, ...]
    direction: Direction = "down"


def layout(
    sizes: Sequence[Size], edges: Iterable[Edge], direction: Direction = "down", gap_px: float = GAP_Y
) -> Layout:
    """Lay out an acyclic graph, whose vertices are numbered from 0. Duplicate edges are ignored.

    Args:
        sizes: The width and the height of each vertex, in px.
        gap_px: The minimum distance between layers.

    Raises:
        ValueError: If the edges form a cycle.
    """
    if direction == "right":
        return _turned(layout([(height, width) for width, height in sizes], edges, gap_px=gap_px))
    links_of: dict[int, list[Edge]] = {}
    links = sorted(set(edges))
    groups = components(len(sizes), links)
    group_of = {vertex: i for i, members in enumerate(groups) for vertex in members}
    for link in links:
        links_of.setdefault(group_of[link[0]], []).append(link)
    parts = [_part(groups[i], links_of[i], sizes, gap_px) for i in sorted(links_of)]
    if lone := [vertex for i, members in enumerate(groups) if i not in links_of for vertex in members]:
        parts.append(_grid(lone, sizes, max((part.width for part in parts), default=0.0)))
    whole = _packed(parts)
    corners = (whole.places[vertex] for vertex in range(len(sizes)))
    boxes = tuple(Box(round(x, 1), round(y, 1), *size) for (x, y), size in zip(corners, sizes, strict=True))
    routes = tuple(Route(*edge, points) for edge, points in sorted(whole.routes.items()))
    return Layout(round(whole.width, 1), round(whole.height, 1), boxes, routes)


def extended(drawn: Layout, sizes: Sequence[Size], edges: Iterable[Edge]) -> Layout:
    """Add vertices and edges to a layout, in which everything else stays where it is.

    A new vertex is placed after its predecessors, as close to their middle as there is room beside the other boxes.
    The result depends on the order in which a graph grows, and has more crossings than a layout of the whole graph.

    Args:
        drawn: The layout of the first vertices.
        sizes: The width and the height of each vertex, in px. Those of the first ones are ignored.

    Raises:
        ValueError: If the edges form a cycle, or if a new edge between old vertices would run backwards.
    """
    if drawn.direction == "right":
        return _turned(extended(_turned(drawn), [(height, width) for width, height in sizes], edges))
    links = sorted(set(edges))
    canvas = _Canvas(drawn)
    up, _ = neighbours(len(sizes), links)
    new = (vertex for vertex in topological(len(sizes), links) if vertex >= len(drawn.boxes))
    for needs, siblings in groupby(new, key=up.__getitem__):
        canvas.add_boxes(needs, {vertex: sizes[vertex] for vertex in siblings})
    for link in links:
        if link not in canvas.routes:
            canvas.add_route(*link)
    boxes = tuple(canvas.boxes[vertex] for vertex in range(len(sizes)))
    routes = tuple(Route(*link, canvas.routes[link]) for link in links)
    corners = [(box.x + box.width, box.y + box.height) for box in boxes]
    points = [(0.0, 0.0), *corners, *(point for route in routes for point in route.points)]
    return Layout(max(x for x, _ in points), max(y for _, y in points), boxes, routes)


def _turned(layout: Layout) -> Layout:
    """Swap both axes."""
    boxes = (Box(box.y, box.x, box.height, box.width) for box in layout.boxes)
    routes = (Route(r.source, r.target, tuple((y, x) for x, y in r.points)) for r in layout.routes)
    return Layout(
        layout.height, layout.width, tuple(boxes), tuple(routes), "right" if layout.direction == "down" else "down"
    )


class _Canvas:
    """Boxes and routes that stay where they are. Layers run from top to bottom."""

    def __init__(self, drawn: Layout) -> None:
        self.boxes = dict(enumerate(drawn.boxes))
        self.routes = {(route.source, route.target): route.points for route in drawn.routes}

    def add_boxes(self, needs: Sequence[int], sizes: Mapping[int, Size]) -> None:
        """Place vertices with the same predecessors side by side. Without predecessors, they are beside all others."""
        inputs = [self.boxes[vertex] for vertex in needs]
        tops = sorted({box.y for box in self.boxes.values()}) or [0.0]
        width = sum(width + GAP_X for width, _ in sizes.values()) - GAP_X
        height = max(height for _, height in sizes.values())
        if inputs:
            end = max(box.y + box.height for box in inputs)
            top = next((top for top in tops if top >= end + GAP_Y / 2), end + GAP_Y)
            left = max(0.0, fmean(box.x + box.width / 2 for box in inputs) - width / 2)
        else:
            top, left = tops[0], max((box.x + box.width + GAP_X for box in self.boxes.values()), default=0.0)
        segments = [segment for points in self.routes.values() for segment in pairwise(points)]
        areas = [*self._areas(), *((*map(min, *segment), *map(max, *segment)) for segment in segments)]
        taken = [(start - GAP_X, above, end + GAP_X, below) for start, above, end, below in areas]
        while inside := _inside((left, top, left + width, top + height), taken):
            left = max(end for _, _, end, _ in inside)
        for vertex, (width, height) in sizes.items():
            self.boxes[vertex] = Box(round(left, 1), round(top, 1), width, height)
            left += width + GAP_X

    def add_route(self, source: int, target: int) -> None:
        """Draw an edge, which crosses the intermediate layers along the nearest free line."""
        a, b = self.boxes[source], self.boxes[target]
        start, end = (round(a.x + a.width / 2, 1), a.y + a.height), (round(b.x + b.width / 2, 1), b.y)
        if end[1] <= start[1]:
            raise ValueError(f"the edge from {source} to {target} would run backwards")
        top, bottom = start[1] + GAP_Y, end[1] - GAP_Y
        if top >= bottom:
            self.routes[source, target] = _without_needless([start, end])
            return
        taken = self._areas()
        sides = {side for left, _, right, _ in taken for side in (left - GAP_X / 2, right + GAP_X / 2)}
        lines = sorted({start[0], end[0], *sides}, key=lambda x: (abs(x - start[0]) + abs(x - end[0]), x))
        x = next(x for x in lines if not _inside((x - 2, top, x + 2, bottom), taken))
        self.routes[source, target] = _without_needless([start, (x, top), (x, bottom), end])

    def _areas(self) -> list[_Area]:
        return [(box.x, box.y, box.x + box.width, box.y + box.height) for box in self.boxes.values()]


_Area = tuple[float, float, float, float]
"""The left, top, right and bottom border of a rectangle, in px."""


def _inside(area: _Area, others: Iterable[_Area]) -> list[_Area]:
    """Return the rectangles that overlap an area."""
    left, top, right, bottom = area
    return [o for o in others if o[0] < right and o[2] > left and o[1] < bottom and o[3] > top]


class _Part(msgspec.Struct, frozen=True):
    """The layout of a part of the graph, with numbers for vertices. Layers run from top to bottom.

    Attributes:
        places: The top left corner of each vertex.
    """

    width: float
    height: float
    places: dict[int, Point]
    routes: dict[Edge, tuple[Point, ...]]


def _part(members: list[int], links: list[Edge], sizes: Sequence[Size], gap_px: float) -> _Part:
    """Lay out one connected component."""
    local = {vertex: i for i, vertex in enumerate(members)}
    edges = [(local[source], local[target]) for source, target in links]
    heights = [sizes[vertex][1] for vertex in members]
    graph = layered(layers(len(members), edges), edges)
    order = ordered(graph)
    half = [sizes[vertex][0] / 2 for vertex in members] + [0.0] * (len(graph.layer) - len(members))
    reach = [side + GAP_X * (0.5 if node < graph.real else 0.25) for node, side in enumerate(half)]
    x = tightened(graph, order, reach, centres(graph, order, reach))
    left = min(middle - side for middle, side in zip(x, half, strict=True))
    x = [round(middle - left, 1) for middle in x]
    rows = _rows(graph, order, x, heights, gap_px)
    # A vertex is vertically centred in its layer.
    tops = [round((sum(rows[graph.layer[v]]) - height) / 2, 1) for v, height in enumerate(heights)]
    straight = _straight(graph, order, x)
    routes = {}
    for link, (source, target) in zip(links, edges, strict=True):
        points = [(x[source], tops[source] + heights[source])]
        stops = (source, *graph.path[source, target], target)
        at = 0
        while at < len(stops) - 1:
            a, b = stops[at], stops[at + 1]
            if x[a] != x[b]:
                points += [(x[a], rows[graph.layer[a]][1]), (x[b], rows[graph.layer[b]][0])]
            # The last piece leaves the trunk, so it is never skipped.
            at = max(at + 1, min(at + 1 + straight[b], len(stops) - 2))
        routes[link] = _without_needless([*points, (x[target], tops[target])])
    return _Part(
        max(middle + side for middle, side in zip(x, half, strict=True)),
        rows[-1][1],
        {vertex: (x[i] - half[i], tops[i]) for i, vertex in enumerate(members)},
        routes,
    )


def _straight(graph: Layered, order: Order, x: Sequence[float]) -> list[int]:
    """Return how many further dummies lie in a straight line below each dummy."""
    counts = [0] * len(graph.layer)
    trunks = graph.trunks(graph.down)
    for nodes in reversed(order):
        for node in nodes:
            if (below := trunks[node]) is not None and x[below] == x[node]:
                counts[node] = counts[below] + 1
    return counts


def _rows(
    graph: Layered, order: Order, x: Sequence[float], heights: Sequence[float], gap_px: float
) -> list[tuple[float, float]]:
    """Return the top and bottom of each layer. Layers are further apart if edges would otherwise be too flat."""
    rows = []
    top = 0.0
    for nodes in order:
        bottom = round(top + max((heights[v] for v in nodes if v < graph.real), default=0.0), 1)
        rows.append((top, bottom))
        widest = max((abs(x[v] - x[u]) for u in nodes for v in graph.down[u]), default=0.0)
        top = round(bottom + gap_px + min(1.5 * GAP_Y, max(0.0, widest - 3 * GAP_Y) * 0.08), 1)
    return rows


def _grid(lone: list[int], sizes: Sequence[Size], width: float) -> _Part:
    """Place vertices without edges in rows that are about as wide as the rest of the graph, or as a page."""
    cell_x = max(sizes[v][0] for v in lone) + GAP_X
    cell_y = max(sizes[v][1] for v in lone) + GAP_X
    area = len(lone) * cell_x * cell_y
    wanted = min(ROW_LIMIT_PX, max(width, math.sqrt(3 * area)))
    columns = max(1, min(len(lone), int((wanted + GAP_X) // cell_x)))
    places = {v: (i % columns * cell_x, i // columns * cell_y) for i, v in enumerate(lone)}
    return _Part(columns * cell_x - GAP_X, -(-len(lone) // columns) * cell_y - GAP_X, places, {})


def _packed(parts: Sequence[_Part]) -> _Part:
    """Place components side by side, aligned at the top, in rows of limited width."""
    if len(parts) == 1:
        return parts[0]
    widest = max([ROW_LIMIT_PX, *(part.width for part in parts)])
    places, routes = {}, {}
    width = height = left = top = 0.0
    for part in parts:
        if left and left + part.width > widest:
            left, top = 0.0, height + GAP_Y
        for vertex, (x, y) in part.places.items():
            places[vertex] = (x + left, y + top)
        for link, points in part.routes.items():
            routes[link] = tuple((round(x + left, 1), round(y + top, 1)) for x, y in points)
        width, height = max(width, left + part.width), max(height, top + part.height)
        left += part.width + 2 * GAP_X
    return _Part(width, height, places, routes)


def centres(graph: Layered, order: Order, reach: Sequence[float]) -> list[float]:
    """Return the horizontal centre of each vertex and dummy. `reach` is half of their widths, including the gaps."""
    trunks = graph.trunks(graph.up), graph.trunks(graph.down)
    places = _places(order, len(graph.layer))
    results = []
    ways = ((order, graph.up, trunks), (order[::-1], graph.down, trunks[::-1]))
    # For very large graphs, only use one direction, which takes half the time.
    for rows_of, fixed, (near, far) in ways if len(reach) < HUGE else ways[:1]:
        medians = _medians(fixed, places, near, far)
        for sign in (1, -1):
            rows = [row[::sign] for row in rows_of]
            root = _roots(rows, medians, places, sign)
            results.append([sign * x for x in _compacted(rows, root, reach)])
    return _balanced(results)


def _medians(
    fixed: list[list[int]], places: list[int], near: list[int | None], far: list[int | None]
) -> list[list[int]]:
    """Return the one or two median neighbours that each node should be aligned with.

    A dummy is only aligned with the next dummy of its edge.

    Args:
        near: The dummy that a dummy continues on the fixed side. far: The one on the other side.
    """
    medians: list[list[int]] = []
    for node, others in enumerate(fixed):
        trunk = near[node]
        line = [trunk] if trunk is not None else sorted(others, key=places.__getitem__)
        half = (len(line) - 1) // 2
        medians.append([v for v in line[half : len(line) - half] if far[v] is None or far[v] == node])
    return medians


def _roots(rows: Order, medians: list[list[int]], places: list[int], sign: int) -> list[int]:
    """Return the first node of the block of each node. The nodes of a block are aligned."""
    root = list(range(len(medians)))
    for row in rows[1:]:
        free = -1 if sign > 0 else len(medians)
        for node in row:
            for other in medians[node][::sign]:
                if (places[other] - free) * sign > 0:
                    root[node] = root[other]
                    free = places[other]
                    break
    return root


def _compacted(rows: Order, root: list[int], reach: Sequence[float]) -> list[float]:
    """Move each block as far to the left as possible, then as close to its right neighbours as space allows."""
    after: dict[int, list[tuple[int, float]]] = {block: [] for block in dict.fromkeys(root)}
    before = dict.fromkeys(after, 0)
    for row in rows:
        for a, b in pairwise(row):
            link = (root[b], reach[a] + reach[b])
            links = after[root[a]]
            if not links or links[-1] != link:  # long edges are adjacent in many rows
                links.append(link)
                before[link[0]] += 1
    x = dict.fromkeys(after, 0.0)
    line = [block for block in after if not before[block]]
    for block in line:
        for other, gap in after[block]:
            x[other] = max(x[other], x[block] + gap)
            before[other] -= 1
            if not before[other]:
                line.append(other)
    for block in reversed(line):
        if after[block]:
            x[block] = min([x[other] - gap for other, gap in after[block]])
    return [x[block] for block in root]


def _balanced(results: list[list[float]]) -> list[float]:
    """Align the candidate layouts with the narrowest one, and return the mean of the two middle positions."""
    narrow = min(results, key=lambda xs: max(xs) - min(xs))
    left, right = min(narrow), max(narrow)
    aligned = []
    for i, xs in enumerate(results):
        shift = left - min(xs) if i % 2 == 0 else right - max(xs)
        aligned.append([x + shift for x in xs])
    half = len(results) // 2
    return [sum(sorted(ways)[half - 1 : half + 1]) / 2 for ways in zip(*aligned, strict=True)]


def _without_needless(points: Sequence[Point]) -> tuple[Point, ...]:
    """Remove duplicate points, and points between two others on the same vertical or horizontal line."""
    kept: list[Point] = []
    for point in dict.fromkeys(points):
        while len(kept) > 1 and any(kept[-2][axis] == kept[-1][axis] == point[axis] for axis in (0, 1)):
            kept.pop()
        kept.append(point)
    return tuple(kept)


TOO_WIDE = 1.25
"""Relative to the packed width of the widest layer."""


def tightened(graph: Layered, order: Order, reach: Sequence[float], x: list[float]) -> list[float]:
    """Move each vertex towards the mean, and finally the median, of its neighbours, as far as space allows.

    The straight part of a long edge moves as a whole. Graphs that are not too wide stay unchanged.
    """
    packed = max(2 * sum(reach[v] for v in layer) for layer in order)
    if max(x) - min(x) <= TOO_WIDE * packed or len(x) > HUGE:
        return x
    x = list(x)
    # The left and the right neighbour of each node, with the minimum distance.
    before, after = {}, {}
    for layer in order:
        for a, b in pairwise(layer):
            before[b], after[a] = (a, reach[a] + reach[b]), (b, reach[a] + reach[b])
    pairs = []
    for unit in _units(graph, order, x):
        inside = set(unit)
        if others := [u for sides in (graph.up, graph.down) for v in unit for u in sides[v] if u not in inside]:
            pairs.append((unit, others))
    for i in range(16):
        for unit, others in reversed(pairs) if i % 2 else pairs:
            places = sorted(x[v] for v in others)
            middle = (len(places) - 1) // 2
            some = places if i < 12 else places[middle : len(places) - middle]
            low = max((x[before[v][0]] + before[v][1] for v in unit if v in before), default=-math.inf)
            high = min((x[after[v][0]] - after[v][1] for v in unit if v in after), default=math.inf)
            if low <= high:
                place = min(max(fmean(some), low), high)
                for v in unit:
                    x[v] = place
    return x


def _units(graph: Layered, order: Order, x: Sequence[float]) -> list[list[int]]:
    """Return the units that move as a whole, from top to bottom: single vertices and straight parts of long edges."""
    trunks = graph.trunks(graph.up)
    unit: dict[int, list[int]] = {}
    for layer in order:
        for node in layer:
            above = trunks[node]
            unit[node] = unit[above] if above is not None and abs(x[above] - x[node]) < 0.01 else []
            unit[node].append(node)
    return [nodes for node, nodes in unit.items() if nodes[0] == node]


class Layered(msgspec.Struct, frozen=True):
    """A graph whose edges only connect adjacent layers. Longer edges are split at dummy vertices.

    Attributes:
        real: Smaller numbers are vertices, the others are dummies.
        layer: The layer of each vertex and dummy.
        up: The neighbours in the previous layer. down: Those in the next layer.
        path: The dummies of each edge, from its source to its target.
    """

    real: int
    layer: list[int]
    up: list[list[int]]
    down: list[list[int]]
    path: dict[Edge, tuple[int, ...]]

    def trunks(self, sides: list[list[int]]) -> list[int | None]:
        """Return the dummy that each dummy must be aligned with on one side (`up` or `down`), or None."""
        trunks: list[int | None] = [None] * len(self.layer)
        for dummy in range(self.real, len(self.layer)):
            trunks[dummy] = next((other for other in sides[dummy] if other >= self.real), None)
        return trunks


def topological(count: int, edges: Sequence[Edge]) -> list[int]:
    """Return the vertices in topological order, sources first.

    Raises:
        ValueError: If there is a cycle.
    """
    # `graphlib` takes five times as long for 100,000 vertices.
    _, down = neighbours(count, edges)
    missing = [0] * count
    for _, target in edges:
        missing[target] += 1
    order = [v for v in range(count) if not missing[v]]
    for vertex in order:
        for target in down[vertex]:
            missing[target] -= 1
            if not missing[target]:
                order.append(target)
    if len(order) < count:
        raise ValueError("the edges form a cycle")
    return order


def neighbours(count: int, edges: Sequence[Edge]) -> tuple[list[list[int]], list[list[int]]]:
    """Return the predecessors and the successors of each vertex."""
    up: list[list[int]] = [[] for _ in range(count)]
    down: list[list[int]] = [[] for _ in range(count)]
    for source, target in edges:
        down[source].append(target)
        up[target].append(source)
    return up, down


def components(count: int, edges: Sequence[Edge]) -> list[list[int]]:
    """Return the connected components, each sorted, in the order of their first vertices."""
    up, down = neighbours(count, edges)
    seen = [False] * count
    parts = []
    for first in range(count):
        if seen[first]:
            continue
        seen[first] = True
        part = [first]
        for vertex in part:
            for other in (*up[vertex], *down[vertex]):
                if not seen[other]:
                    seen[other] = True
                    part.append(other)
        parts.append(sorted(part))
    return parts


def depths(count: int, edges: Sequence[Edge]) -> list[int]:
    """Return the number of edges on the longest path to each vertex."""
    up, _ = neighbours(count, edges)
    depth = [0] * count
    for vertex in topological(count, edges):
        depth[vertex] = max((depth[u] + 1 for u in up[vertex]), default=0)
    return depth


def layers(count: int, edges: Sequence[Edge]) -> list[int]:
    """Return a layer for each vertex, from 0, above all its successors, with short edges."""
    order = topological(count, edges)
    up, down = neighbours(count, edges)
    layer = depths(count, edges)
    for _ in range(8):
        before = list(layer)
        _settle(order, up, down, layer)
        _pull_together(count, edges, layer)
        if layer == before:
            break
    low = min(layer, default=0)
    return [n - low for n in layer]


def _settle(order: list[int], up: list[list[int]], down: list[list[int]], layer: list[int]) -> None:
    """Move each vertex towards the side with more edges. If both sides are equal, prefer its successors."""
    for vertex in reversed(order):
        if down[vertex] and len(down[vertex]) >= len(up[vertex]):
            layer[vertex] = min(layer[v] for v in down[vertex]) - 1
    for vertex in order:
        if len(up[vertex]) > len(down[vertex]):
            layer[vertex] = max(layer[u] for u in up[vertex]) + 1


def _pull_together(count: int, edges: Sequence[Edge], layer: list[int]) -> None:
    """Move clusters (vertices joined by edges of length 1) down as a whole if that shortens the edges in total."""
    while slack := [edge for edge in edges if layer[edge[1]] - layer[edge[0]] > 1]:
        joined = components(count, [e for e in edges if layer[e[1]] - layer[e[0]] == 1])
        cluster = {vertex: i for i, members in enumerate(joined) for vertex in members}
        gain = [0] * count
        room = [count] * count
        for source, target in slack:
            a, b = cluster[source], cluster[target]
            if a != b:
                gain[a], gain[b] = gain[a] + 1, gain[b] - 1
                room[a] = min(room[a], layer[target] - layer[source] - 1)
        if max(gain) <= 0:
            return
        # All clusters can move at once: moving one down only gives others more space, and the gains are independent.
        for vertex in range(count):
            if gain[cluster[vertex]] > 0:
                layer[vertex] += room[cluster[vertex]]


def layered(layer: Sequence[int], edges: Sequence[Edge]) -> Layered:
    """Split long edges. Edges share dummies with those of the same source or the same target, whichever has more."""
    long = [(s, t) for s, t in edges if layer[t] - layer[s] > 1]
    out, into = [0] * len(layer), [0] * len(layer)
    for source, target in long:
        out[source] += 1
        into[target] += 1
    levels = list(layer)
    trunks: dict[tuple[bool, int], list[int]] = {}
    path: dict[Edge, tuple[int, ...]] = dict.fromkeys(edges, ())
    pieces = {(s, t) for s, t in edges if layer[t] - layer[s] <= 1}
    for source, target in long:
        by_source = out[source] >= into[target]
        trunk = trunks.setdefault((by_source, source if by_source else target), [])
        count = layer[target] - layer[source] - 1
        # A trunk grows away from its vertex. Only its new part is visited, because each line of a cell can share it.
        first = layer[source] + 1 + (len(trunk) if by_source else 0)
        new = list(range(len(levels), len(levels) + count - len(trunk)))
        levels += range(first, first + len(new))
        if by_source:
            pieces.update(pairwise(trunk[-1:] + new))
            trunk += new
        else:
            pieces.update(pairwise(new + trunk[:1]))
            trunk[:0] = new
        stops = path[source, target] = tuple(trunk[:count] if by_source else trunk[-count:])
        pieces.update(((source, stops[0]), (stops[-1], target)))
    up, down = neighbours(len(levels), sorted(pieces))
    return Layered(len(layer), levels, up, down, path)


Order = list[list[int]]

LARGE = 4_000
HUGE = 50_000
"""Larger graphs (vertices and dummies) are laid out with fewer optimizations."""


def ordered(graph: Layered) -> Order:
    """Return the vertices and dummies of each layer from left to right."""
    size = len(graph.layer)
    sweeps = max(1 if size > HUGE else 4, min(24, 16_000 // (size + 1)))
    best: Order = []
    fewest = -1
    for before, after in ((graph.up, graph.down), (graph.down, graph.up)):
        order, count = _improved(graph, _walk(graph, before, after), sweeps)
        if fewest < 0 or count < fewest:
            best, fewest = order, count
        if fewest == 0 or size > LARGE:
            break
    return best


def crossings(graph: Layered, order: Order) -> int:
    """Return the number of crossing edge pieces."""
    place = _places(order, len(graph.layer))
    return sum(_crossings(layer, graph.down, place) for layer in order)


def _crossings(layer: Sequence[int], down: Sequence[Sequence[int]], place: Sequence[int]) -> int:
    """Count the crossings between this layer and the next one, as inversions in the sequence of their lower ends."""
    count = 0
    ends: list[int] = []
    for vertex in layer:
        new = [place[v] for v in down[vertex]]
        total = len(ends)
        for end in new:
            count += total - bisect_right(ends, end)
        for end in new:
            insort(ends, end)
    return count


def _places(order: Order, size: int) -> list[int]:
    place = [0] * size
    for layer in order:
        for i, vertex in enumerate(layer):
            place[vertex] = i
    return place


def _walk(graph: Layered, before: list[list[int]], after: list[list[int]]) -> Order:
    """Return the vertices in the order of a depth-first search from the sources. Trees have no crossings then."""
    order: Order = [[] for _ in range(max(graph.layer, default=-1) + 1)]
    seen = [False] * len(graph.layer)
    roots = [v for v in range(graph.real) if not before[v]]
    stack = roots[::-1]
    while stack:
        vertex = stack.pop()
        if seen[vertex]:
            continue
        seen[vertex] = True
        order[graph.layer[vertex]].append(vertex)
        stack.extend(reversed(_centred(graph, after[vertex])))
    return order


def _centred(graph: Layered, nodes: Sequence[int]) -> list[int]:
    """Put the dummies into the middle of the vertices, so that the trunk of a split fan-out is centred."""
    real = sorted(v for v in nodes if v < graph.real)
    middle = len(real) // 2
    return [*real[:middle], *sorted(v for v in nodes if v >= graph.real), *real[middle:]]


def _improved(graph: Layered, order: Order, sweeps: int) -> tuple[Order, int]:
    best = [list(layer) for layer in order]
    fewest = crossings(graph, best)
    idle = 0
    for i in range(sweeps):
        if fewest == 0 or idle > 7:
            break
        _sweep(graph, order, downwards=i % 2 == 0, centre=fmean if i % 4 < 2 else median, flip=i % 8 > 3)
        if len(graph.layer) < LARGE:
            _exchange(graph, order)
        count = crossings(graph, order)
        idle += 1
        if count < fewest:
            best, fewest, idle = [list(layer) for layer in order], count, 0
    return best, fewest


def _sweep(
    graph: Layered, order: Order, *, downwards: bool, centre: Callable[[Sequence[int]], float], flip: bool
) -> None:
    """Sort each layer by the centres of its neighbours in the previous one. `flip` reverses the order of ties."""
    fixed = graph.up if downwards else graph.down
    place = _places(order, len(graph.layer))
    levels: Iterable[int] = range(1, len(order)) if downwards else range(len(order) - 2, -1, -1)
    for level in levels:
        layer = order[level]
        keys: dict[int, float] = {}
        for vertex in layer:
            others = fixed[vertex]
            if others:
                keys[vertex] = place[others[0]] if len(others) == 1 else centre([place[v] for v in others])
        moving = [v for v in layer if v in keys]
        if flip:
            moving.reverse()
        moving.sort(key=keys.__getitem__)
        if len(moving) < len(layer):
            # A vertex without neighbours on that side keeps its position.
            rest = iter(moving)
            moving = [next(rest) if v in keys else v for v in layer]
        order[level] = moving
        for i, vertex in enumerate(moving):
            place[vertex] = i


def _exchange(graph: Layered, order: Order) -> None:
    """Swap adjacent vertices as long as that removes crossings."""
    place = _places(order, len(graph.layer))
    for layer in order:
        ends = [_ends(graph, vertex, place) for vertex in layer]
        again = True
        while again:
            again = False
            for i in range(len(layer) - 1):
                (up, down), (up_, down_) = ends[i], ends[i + 1]
                # A swap can only help if there are crossings.
                if (up[-1] > up_[0] or down[-1] > down_[0]) and _saving(up, up_) + _saving(down, down_) > 0:
                    layer[i], layer[i + 1] = layer[i + 1], layer[i]
                    ends[i], ends[i + 1] = ends[i + 1], ends[i]
                    again = True
        for i, vertex in enumerate(layer):
            place[vertex] = i


def _ends(graph: Layered, vertex: int, place: list[int]) -> tuple[list[float], list[float]]:
    """Return the sorted positions of the neighbours on both sides, or a position without crossings."""
    up: list[float] = sorted(place[v] for v in graph.up[vertex])
    down: list[float] = sorted(place[v] for v in graph.down[vertex])
    return up or [math.nan], down or [math.nan]


def _saving(left: Sequence[float], right: Sequence[float]) -> int:
    """Return how many crossings a swap of two adjacent vertices removes. Both sequences are sorted."""
    return sum((a > b) - (a < b) for a in left for b in right)
