"""The dependency graph of a run: its boxes, with loops as tables and large fan-outs folded, as SVG and as data."""

from __future__ import annotations

import math
import re
from collections import Counter
from collections.abc import Callable, Hashable, Iterable, Mapping, Sequence
from html import escape
from itertools import groupby, pairwise
from typing import Any

import msgspec

from mpreg_lab.types import FunctionName
from mpreg_lab.view.formats.style import (
    BOLD,
    PALETTE,
    counted,
    duration,
    function_colours,
    ground_css,
    line,
    shorten_end,
    state_css,
    text_width,
    wrap,
)
from mpreg_lab.view.formats.values import Argument, arguments
from mpreg_lab.view.summaries.cell_lines import code_of, masked_step, unlisted_items, why_it_waits
from mpreg_lab.view.summaries.long_cells import LongCell, caption_at, is_long_cell, line_number, took_s, whole_code
from mpreg_lab.view.summaries.loops import LoopSummary, loops_of
from mpreg_lab.view.summaries.notebook_cells import NotebookRecord
from mpreg_lab.view.summaries.outlook import Freshness
from mpreg_lab.view.summaries.reasons import reason_on_box
from mpreg_lab.view.summaries.row_texts import warned_rows
from mpreg_lab.view.summaries.statements import NOTEBOOK, ObservedRecord
from mpreg_lab.view.summaries.step_states import MOST_LISTED
from mpreg_lab.view.summaries.stretches import has_dependencies, value_counts
from mpreg_lab.workflow.cell_lines import CellLine
from mpreg_lab.workflow.model import Workflow
from mpreg_lab.workflow.record import RunRecord, StepRecord, StepStatus
from mpreg_lab.workflow.steps.text import plain

from .charts import INK, ink_on
from .fan_outs import FOOT_PX, HISTOGRAM_PX, FanOutFacts, fan_out_facts
from .fitting import NARROW_GAP, Needs, fitted, is_readable, longest_name_px, wrapped
from .layout import Box, Direction, Edge, Layout, Point, Size, depths, extended, layers, layout, topological
from .legend import EARLIER_OUTDATED, LOOKS, Shape, State, explained, shown_states, tally
from .line_boxes import (
    CODE_PX,
    LINE_PX,
    SIGN_PX,
    SUBLABEL_PX,
    TEXT_LEFT,
    TEXT_RIGHT,
    LineContent,
    SlowestLine,
    code_at,
    heading_of,
    line_content,
    slowest_line,
    why_whole,
)
from .listing import PLACE_PX, TIME_PX, Entry, lane_path, listing, reading_order
from .loop_rows import TableRows, TableState
from .loop_svg import TABLE_STYLE, table_parts
from .loop_tables import ALL_ROWS, LoopTable, TableContent

# --- boxes --------------------------------------------------------------------------------------------------------

PAGE_BOXES = 40
"""Graphs with more boxes start with folded fan-outs."""
_MOST_BOXES = 300
"""If folding leaves more boxes, layers are merged until about `_BANDS` remain."""
_BANDS = 20


class Fold(msgspec.Struct, frozen=True):
    """Steps that are or can be shown as one box, by their positions in the workflow.

    Attributes:
        name: The name of the step or the fan-out. For similar steps, it consists of the first and the last one.
        similar: Whether the steps are similar, but not a fan-out.
        loop: The loop whose steps they are. It is always one box.
        subject: For brief lines of a long cell, see `BriefLines.subject`. None for other steps.
    """

    name: str
    steps: Sequence[int]
    similar: bool = False
    loop: LoopSummary | None = None
    subject: str | None = None


def folds(record: RunRecord, *, has_tables: bool = False) -> list[Fold]:
    """Return the folds of a run: all fan-outs and, if more than 40 boxes would remain, groups of similar steps.

    Similar steps call the same function and are equally far from the start. If more than 300 boxes would remain, the
    steps of one or more layers form a fold.

    Args:
        has_tables: Whether the fan-outs of a loop are one fold.
    """
    items = record.items
    if items is not None and len(items) == len(record.table) > MOST_LISTED:
        return [Fold(items.line, range(len(items)))]
    position = {name: i for i, name in enumerate(record.table.names)}
    members = (
        (group.name, tuple(position[name] for name in group.steps if name in position)) for group in record.groups
    )
    loops = loops_of(record) if has_tables else []
    in_loops = {name for loop in loops for name in loop.fan_outs}
    fan_outs = [Fold(name, steps) for name, steps in members if len(steps) > 1 and name not in in_loops]
    fan_outs += [Fold(loop.fan_outs[0], loop.steps, loop=loop) for loop in loops]
    found = fan_outs
    for most, key in _KEYS.items():
        if len(position) <= most or len(boxes(record, found)) <= most:
            break
        found = [*fan_outs, *_similar(record, fan_outs, key)]
    return found


def boxes(record: RunRecord, folded: Sequence[Fold]) -> list[Fold]:
    """Return the steps of each box: these folds, and all other steps by themselves.

    A fold stays expanded if folding it would create a cycle.
    """
    everything = _boxes(record, folded)
    if _is_acyclic(record, everything):
        return everything
    closed: list[Fold] = []
    for fold in folded:
        if _is_acyclic(record, _boxes(record, [*closed, fold])):
            closed.append(fold)
    return _boxes(record, closed)


def _boxes(record: RunRecord, folded: Sequence[Fold]) -> list[Fold]:
    if len(folded) == 1 and len(folded[0].steps) == len(record.table):
        return list(folded)
    fold_of = {step: fold for fold in folded for step in fold.steps}
    firsts = {fold_of[step].steps[0] if step in fold_of else step: step for step in range(len(record.table))}
    return [fold_of.get(step) or Fold(record.table.names[step], (step,)) for step in firsts.values()]


def edges_between(record: RunRecord, boxes: Sequence[Fold]) -> list[Edge]:
    """Return the edges between different boxes, as pairs of positions in `boxes`."""
    if not has_dependencies(record.table):
        return []
    box_of = {step: i for i, box in enumerate(boxes) for step in box.steps}
    edges = {(box_of[need], box_of[step]) for step, needs in enumerate(record.table.needs) for need in needs}
    return sorted((source, target) for source, target in edges if source != target)


def _without_bypasses(boxes: Sequence[Fold], edges: list[Edge]) -> list[Edge]:
    """Leave out the arrows past a table. The statement of a loop reads again what its stages have read."""
    if not any(box.loop for box in boxes):
        return edges
    box_of = {box.steps[0]: i for i, box in enumerate(boxes)}
    every, bypasses = set(edges), set[Edge]()
    for source, table in edges:
        loop = boxes[table].loop
        rests = [box_of.get(rest) for rest in loop.rests] if loop else []
        bypasses.update((source, rest) for rest in rests if rest is not None and (table, rest) in every)
    return [edge for edge in edges if edge not in bypasses]


def _waits_between(record: RunRecord, boxes: Sequence[Fold]) -> set[Edge]:
    """Return the edges along which no result is sent."""
    table = record.table
    if not table.after:
        return set()
    box_of = {step: i for i, box in enumerate(boxes) for step in box.steps}
    waits, values = set[Edge](), set[Edge]()
    for step in box_of:
        for need in table.needs[step]:
            edges = waits if need in table.after.get(step, ()) else values
            edges.add((box_of[need], box_of[step]))
    return waits - values


def _is_acyclic(record: RunRecord, boxes: Sequence[Fold]) -> bool:
    try:
        topological(len(boxes), edges_between(record, boxes))
    except ValueError:
        return False
    return True


_KEYS: dict[int, Callable[[FunctionName, int, int], Hashable]] = {
    PAGE_BOXES: lambda function, layer, _: (layer, function),
    _MOST_BOXES: lambda _, layer, depth: layer * _BANDS // max(depth, _BANDS),
}
"""How similar steps are grouped if there are more boxes than this: by function, layer and number of layers."""


def _similar(
    record: RunRecord, fan_outs: Sequence[Fold], key: Callable[[FunctionName, int, int], Hashable]
) -> list[Fold]:
    every, table = boxes(record, fan_outs), record.table
    layer = depths(len(every), edges_between(record, every))
    depth = 1 + max(layer, default=0)
    similar: dict[Hashable, list[int]] = {}
    for box, level in zip(every, layer, strict=True):
        if len(box.steps) == 1:
            (step,) = box.steps
            similar.setdefault(key(table.functions[step], level, depth), []).append(step)
    return [
        Fold(f"{table.names[steps[0]]} … {table.names[steps[-1]]}", tuple(steps), similar=True)
        for steps in similar.values()
        if len(steps) > 1
    ]


# --- the scene ----------------------------------------------------------------------------------------------------

LABEL_PX = 13.0
_WIDTHS = (140.0, 172.0, 204.0)
"""All boxes of a graph have one of these widths: the first one at which no text needs to be shortened."""
_NARROW_WIDTHS = (92.0, 108.0, 124.0, 140.0, 156.0, 172.0, 188.0, 204.0)
"""The same for each layer, in a graph that would otherwise be wider than the page."""
_FITTED_WIDTHS = tuple(map(float, range(92, 325, 8)))
"""The widths of boxes that are fitted to a page."""
_WRAPPED_PX = 204.0
"""A box does not become wider than this if the page has no room."""
_MEMBER_PX = 124.0
"""The minimum width of a step of an expanded fan-out, whose name is displayed above it."""
_CODE_PX = 140.0
"""In a crowded graph, the code of a line is shortened to fit this width."""
_HEIGHT = 44.0
"""The minimum height of a box."""
_ABOVE_TEXT = 14.0
_PAGE_PX = (816.0, 410.0)
"""The space for the graph in a notebook, on a screen of 1280 by 800 px."""
WIDE_PX = 1066.0
"""The width of that space if the file browser is closed."""
SAVED_PX = 930.0
"""The width of the page for saved notebooks and files."""

_FOLD_FROM = (13, 7, 2)
"""Fan-outs with this many steps are folded. The later numbers are used if more than 40 boxes would remain."""
_TILE_PX = 12.0
_TILES_PX = 280.0
"""The greatest width of all tiles of a box. With more columns, the tiles get narrower."""
_TILES_LEFT, _TILES_BELOW = 9.0, 8.0
_COLUMNS = 9
"""The number of tiles side by side in the narrowest box."""
_MOST_TILES = 2000
_NAME = re.compile(r"\w+")


class Tiles(msgspec.Struct, frozen=True):
    """The grid of small squares in the box of a fold, one for each step, row by row. x and y are its top left corner.

    Attributes:
        size_px: The width and height of a square, without the gap.
        steps: The number of steps of each square. More than 1 for very large fan-outs.
    """

    x: float
    y: float
    columns: int
    size_px: float
    gap_px: float
    steps: int


class PictureNode(msgspec.Struct, frozen=True):
    """A box of the graph. x and y are its top left corner, in px.

    Attributes:
        name: The printable name of the step or the fold.
        label: One or two lines with the name. For a step of a fan-out, what differs from the others, such as `svc
            C=10`. For similar steps, the name of their function.
        below: Up to two lines with the function and the resources. For similar steps, the first and the last one.
        head: The height of the part with the text. The tiles of a fold are below.
        steps: The positions of its steps in the workflow. In the Picture of a large run, only of the first ones.
        count: The number of its steps.
        table: The places in the box of a loop, which has no other texts.
        is_low: Whether its label is all of its code, in a smaller font.
        is_minor, is_slow: See `LongCell`.
        has_lines: Whether its steps are brief lines of a long cell.
        time_at: Where the text of its time ends, in a listing. None: above its right corner.
    """

    name: str
    label: tuple[str, ...]
    below: tuple[str, ...]
    x: float
    y: float
    width: float
    height: float
    head: float
    steps: Sequence[int]
    count: int
    tiles: Tiles | None
    table: LoopTable | None = None
    is_low: bool = False
    is_minor: bool = False
    is_slow: bool = False
    has_lines: bool = False
    time_at: Point | None = None


class PictureEdge(msgspec.Struct, frozen=True):
    """An arrow: the `d` of its SVG path, and the positions of its nodes in the scene."""

    path: str
    source: int
    target: int
    only_waits: bool = False
    """Whether no result is sent along it."""


class Scene(msgspec.Struct, frozen=True):
    """The layout of a graph, in px.

    Attributes:
        nodes: The boxes, in the order of their first steps, or of the lines of a long cell.
        order: The positions of the nodes in reading order. Dependencies come first.
    """

    width: float
    height: float
    nodes: tuple[PictureNode, ...]
    edges: tuple[PictureEdge, ...]
    order: tuple[int, ...]


class Drawing(Scene, frozen=True):
    """A scene to which boxes can be added."""

    layout: Layout
    folds: list[Fold]
    page_px: float | None
    """See `page_scene`."""
    loops: dict[int, TableRows]
    """What fills each table, by the position of its node."""
    slowest: SlowestLine | None = None


def page_scene(
    record: RunRecord,
    folded: Mapping[str, bool] | None = None,
    before: Drawing | None = None,
    page_px: float | None = None,
) -> Drawing:
    """Lay out the graph from left to right or from top to bottom, so that it needs less scaling on a page.

    Args:
        folded: Whether the folds with these names are closed. Others are closed if they have more than 12 steps, or if
            the graph would have more than 40 boxes. If it still has more than 300, the first ones are closed, too.
            A closed loop shows only some of its items.
        before: The previous scene. If the run has only grown since then, its boxes stay where they are.
        page_px: The width of the page. Texts then use its free space, boxes have room for times, and loops are tables.
            None: the plain layout, which has none of these.
    """
    folded = folded or {}
    found = folds(record, has_tables=page_px is not None)
    if page_px is not None and is_long_cell(record):
        fan_outs = [fold for fold in found if not fold.similar]
        if (scene := _long_cell_scene(record, fan_outs, folded, page_px)) is not None:
            return scene
    for least in _FOLD_FROM:
        closed = [fold for fold in found if fold.loop or folded.get(fold.name, len(fold.steps) >= least)]
        every = boxes(record, closed)
        if len(every) <= PAGE_BOXES:
            break
    order = {name: i for i, name in enumerate(folded)}
    opened = sorted((fold for fold in found if fold not in closed), key=lambda fold: order.get(fold.name, -1))
    while len(every) > _MOST_BOXES and opened:
        closed.append(opened.pop(0))
        every = boxes(record, closed)
    edges = _without_bypasses(every, edges_between(record, every))
    contents = [
        TableContent(record, box.loop, is_unfolded=not folded.get(box.name, True))
        if box.loop
        else (_content if page_px is None else _fitted_content)(record, box)
        for box in every
    ]
    if before and _has_grown(before, every) and not _is_crowded(before, contents):
        width = min((node.width for node in before.nodes if not node.table), default=0.0)
        sizes = [content.size(max(width, min(content.needs().best_px, _WRAPPED_PX))) for content in contents]
        drawing = extended(before.layout, sizes, edges)
    elif page_px is not None and 0 < len(contents) <= PAGE_BOXES:
        drawing = fitted([content.needs() for content in contents], edges, page_px)
    else:
        drawing = _placed(contents, edges)
    if isinstance(record, NotebookRecord) and page_px is not None and not is_readable(drawing, page_px):
        return _listed_cells(record, every, found, page_px)
    return _scene(record, every, contents, drawing, found, page_px)


def _listed_cells(record: NotebookRecord, every: Sequence[Fold], found: list[Fold], page_px: float) -> Drawing:
    """Draw the cells of a notebook one below the other, which fits any page."""
    every = [every[at] for at in reading_order(range(len(every)), edges_between(record, every))]
    edges = _without_bypasses(every, edges_between(record, every))
    contents = []
    for box in every:
        cell = record.cells[box.steps[0]]
        code = " · ".join(filter(None, (record.titles[box.steps[0]], cell.uses_text)))
        reason = reason_on_box(record, box.steps)
        contents.append(LineContent(code, notes=(reason,) if reason else (), is_minor=cell.is_minor))
    drawing = listing([Entry(content.size) for content in contents], edges, page_px)
    return _scene(record, every, contents, drawing, found, page_px, is_listed=True)


def file_scene(record: RunRecord) -> Drawing:
    """Return the scene for a file: the plain layout, unless it would hide what matters in the lines of a cell."""
    if record.cell is None:
        return page_scene(record)
    is_renamed = any(_first_line(caption) != caption.label for caption in record.cell.lines.values())
    if not is_long_cell(record) and not is_renamed:
        scene = page_scene(record)
        if not any("…" in text for node in scene.nodes for text in (*node.label, *node.below)):
            return scene
    return page_scene(record, page_px=SAVED_PX)


def _long_cell_scene(
    record: RunRecord, fan_outs: list[Fold], folded: Mapping[str, bool], page_px: float
) -> Drawing | None:
    """Fold the brief lines, and draw layers if they fit the page, or else a listing. None: it has too many boxes."""
    lines = _in_reading_order(record, boxes(record, fan_outs))
    cell = LongCell(record, [box.steps for box in lines])
    names = record.table.names
    brief = [Fold(f"{names[rows[0]]} … {names[rows[-1]]}", tuple(rows), subject=name) for name, rows in cell.folds]
    found = fan_outs + brief
    closed = [fold for fold in found if fold.loop or folded.get(fold.name, True)]
    position = {step: at for at, box in enumerate(lines) for step in box.steps}
    every = sorted(boxes(record, closed), key=lambda box: position[box.steps[0]])
    if not 0 < len(every) <= _MOST_BOXES:
        return None
    edges = _without_bypasses(every, edges_between(record, every))

    def content_of(box: Fold, *, is_listed: bool) -> _AnyContent:
        if box.loop:
            is_condensed = len(box.loop) > ALL_ROWS and cell.has_similar_items(box.loop)
            return TableContent(record, box.loop, is_unfolded=not folded.get(box.name, True), is_condensed=is_condensed)
        is_minor = cell.minor.issuperset(box.steps)
        if box.subject is not None or is_minor or (is_listed and len(box.steps) == 1):
            return line_content(record, box.steps, box.subject or "", is_minor=is_minor, is_slow=box.steps in cell.slow)
        return _fitted_content(record, box)

    opened = [fold for fold in found if fold not in closed]
    drawing = None
    # In layers, the lines of an open fold would be scattered, without a frame that closes them again.
    if len(every) <= PAGE_BOXES and all(fold.subject is None for fold in opened):
        contents = [content_of(box, is_listed=False) for box in every]
        drawing = fitted([content.needs() for content in contents], edges, page_px)
    is_listed = drawing is None or not is_readable(drawing, page_px)
    if drawing is None or is_listed:
        contents = [content_of(box, is_listed=True) for box in every]
        entries = [_entry(box, content, opened) for box, content in zip(every, contents, strict=True)]
        drawing = listing(entries, edges, page_px, _beside_px(record))
    scene = _scene(record, every, contents, drawing, found, page_px, is_listed=is_listed)
    nodes = tuple([msgspec.structs.replace(node, is_slow=node.steps in cell.slow) for node in scene.nodes])
    slowest = next((_slowest(record, box, page_px) for box in lines if box.steps in cell.slow[:1]), None)
    return msgspec.structs.replace(scene, nodes=nodes, slowest=slowest)


def _in_reading_order(record: RunRecord, every: Sequence[Fold]) -> list[Fold]:
    numbers = [line_number(record, box.steps[0]) for box in every]
    return [every[at] for at in reading_order(numbers, edges_between(record, every))]


def _entry(box: Fold, content: _AnyContent, opened: Sequence[Fold]) -> Entry:
    """Leave room in a listing for the frame of an open fold, and for the tally above a fan-out."""
    if not isinstance(content, LineContent):
        return Entry(content.size, above_px=SUBLABEL_PX)
    is_first = any(fold.steps[0] == box.steps[0] for fold in opened)
    is_last = any(fold.steps[-1] == box.steps[0] for fold in opened)
    return Entry(content.size, _ABOVE * is_first, _AROUND * is_last)


def _slowest(record: RunRecord, box: Fold, page_px: float) -> SlowestLine:
    if box.loop:
        column = max(box.loop.columns, key=lambda column: took_s(record, column.steps))
        # If only some items are steps, the statement has the time of all.
        rows = box.loop.rests if unlisted_items(record, box.steps[0]) else column.steps
        return slowest_line(record, column.steps, column.code, page_px, took_s(record, rows))
    caption = caption_at(record, box.steps[0])
    code = box.name if caption is None else whole_code(caption)
    return slowest_line(record, box.steps, code, page_px, took_s(record, box.steps))


def _scene(
    record: RunRecord,
    every: Sequence[Fold],
    contents: Sequence[_AnyContent],
    drawing: Layout,
    found: list[Fold],
    page_px: float | None,
    *,
    is_listed: bool = False,
) -> Drawing:
    """Put the contents into the places of a layout."""
    nodes = tuple(_node(record, *each) for each in zip(every, contents, drawing.boxes, strict=True))
    if is_listed:
        nodes = tuple([_with_time_beside(node, _beside_px(record)) for node in nodes])
    loops = {
        i: TableRows(content, node.table)
        for i, (content, node) in enumerate(zip(contents, nodes, strict=True))
        if isinstance(content, TableContent) and node.table
    }
    direction = drawing.direction
    places = [(node.y, node.x) if direction == "down" else (node.x, node.y) for node in nodes]
    waits = _waits_between(record, every)
    return Drawing(
        drawing.width,
        drawing.height,
        nodes,
        tuple(
            PictureEdge(
                lane_path(route.points) if is_listed else curve(route.points, direction),
                route.source,
                route.target,
                (route.source, route.target) in waits,
            )
            for route in drawing.routes
        ),
        tuple(sorted(range(len(nodes)), key=places.__getitem__)),
        drawing,
        found,
        page_px,
        loops,
    )


def _beside_px(record: RunRecord) -> float:
    return TIME_PX + PLACE_PX * isinstance(record, ObservedRecord)


def _with_time_beside(node: PictureNode, beside_px: float) -> PictureNode:
    if not node.is_low:
        return node
    return msgspec.structs.replace(node, time_at=(node.x + node.width + beside_px, node.y + node.height / 2 + 4))


def depends_on_page(scene: Drawing) -> bool:
    """Return whether another width of the page needs another layout. That of one box or of very many hardly does."""
    if any(node.is_low for node in scene.nodes):
        return True
    return len(scene.nodes) <= PAGE_BOXES and (len(scene.nodes) > 1 or bool(scene.loops))


def is_too_wide(scene: Drawing) -> bool:
    """Return whether a graph must be scaled down to fit the width of a page."""
    return scene.width > (scene.page_px or WIDE_PX)


def _has_grown(before: Drawing, every: Sequence[Fold]) -> bool:
    """Return whether the boxes are the previous ones, perhaps with more steps, and new ones after them."""
    pairs = list(zip(before.nodes, every, strict=False))
    return (
        0 < len(before.nodes) == len(pairs)
        and len(every) <= _MOST_BOXES
        and not any(node.is_low for node in before.nodes)
        and all(_is_same_box(old, new) for old, new in pairs)
        and not any(new.loop for new in every[len(pairs) :])  # The width of a table depends on all other boxes.
    )


def _is_same_box(old: PictureNode, new: Fold) -> bool:
    if old.table or new.loop:
        return bool(old.table and new.loop) and old.steps == new.steps
    return old.steps[0] == new.steps[0] and bool(old.tiles) == (len(new.steps) > 1)


def _is_crowded(before: Drawing, contents: Sequence[_Content | TableContent]) -> bool:
    """Return whether a fan-out has grown so much that its tiles would have less than half of their normal size."""
    return any(
        content.columns and content.tile_px(node.width, node.height) < min(_TILE_PX, _TILES_PX / content.columns) / 2
        for node, content in zip(before.nodes, contents, strict=False)
        if isinstance(content, _Content)
    )


def _placed(every: Sequence[_Content | TableContent], edges: Sequence[Edge]) -> Layout:
    """Return the layout that needs less scaling, preferably the left-to-right one."""
    contents = [content for content in every if isinstance(content, _Content)]
    # Code is only shortened if the graph would not fit the page otherwise.
    width = _width([msgspec.structs.replace(content, is_code=False) for content in contents], _WIDTHS)
    sizes = [content.size(width if isinstance(content, _Content) else content.needs().least_px) for content in every]
    layer = layers(len(sizes), edges)
    if len(sizes) > PAGE_BOXES:  # Smaller graphs with tables are fitted to their page.
        # Without trying both: boxes are wider than high, and pages are scrolled down.
        counts = Counter(layer)
        return layout(sizes, edges, "right" if max(counts.values()) > len(counts) else "down")
    right = layout(sizes, edges, "right")
    if edges and right.width > _PAGE_PX[0]:
        members = {n: [content for content, at in zip(contents, layer, strict=True) if at == n] for n in set(layer)}
        widths = {n: _width(members[n], _NARROW_WIDTHS) for n in members}
        narrow = [content.size(widths[at]) for content, at in zip(contents, layer, strict=True)]
        right = layout(narrow, edges, "right", NARROW_GAP)
    return max(right, layout(sizes, edges), key=_scale)


def _width(contents: Sequence[_Content], widths: Sequence[float]) -> float:
    return next((width for width in widths if all(content.fits(width) for content in contents)), widths[-1])


def _room(width: float) -> float:
    """Return the space for text in a box of this width."""
    return width - TEXT_LEFT - TEXT_RIGHT


def _scale(drawing: Layout) -> float:
    width, height = _PAGE_PX
    # From top to bottom, a pipeline would leave most of the page empty.
    width = WIDE_PX if drawing.direction == "right" else width
    return min(1.0, width / max(1.0, drawing.width), height / max(1.0, drawing.height))


class _Content(msgspec.Struct, frozen=True):
    """The content of a box: the name, which can need two lines, the lines below, and the grid of tiles of a fold."""

    name: str
    below: tuple[str, ...]
    columns: int = 0
    rows: int = 0
    least_px: float = 0.0
    is_code: bool = False
    """Whether the texts are the code of a line. The cell above has all of it, so they may be shortened."""
    is_fitted: bool = False
    """Whether the lines below are wrapped, and a fold has room for its facts."""

    def lines_below(self, width: float) -> tuple[str, ...]:
        if self.is_fitted:
            return tuple([part for text in self.below for part in wrapped(text, _room(width), SUBLABEL_PX)])
        return tuple([shorten_end(text, _room(width), SUBLABEL_PX) for text in self.below])

    def needs(self) -> Needs:
        """Return the widths at which the texts are whole."""
        name_px = text_width(self.name, LABEL_PX * BOLD) + (SIGN_PX if self.columns else TEXT_RIGHT)
        below_px = max((text_width(text, SUBLABEL_PX) + TEXT_RIGHT for text in self.below), default=0.0)
        floor_px = max(self.least_px, _WIDTHS[0] if self.columns else 0.0)
        if self.is_code:
            names_px = [longest_name_px(text, SUBLABEL_PX) for text in self.below]
            longest_px = max([longest_name_px(self.name, LABEL_PX * BOLD), *names_px])
            if longest_px > _room(_WRAPPED_PX):
                floor_px = min(longest_px + TEXT_LEFT + TEXT_RIGHT, _FITTED_WIDTHS[-1])
        widths = [width for width in _FITTED_WIDTHS if width >= floor_px]
        best_px = next((width for width in widths if width >= TEXT_LEFT + max(name_px, below_px)), widths[-1])
        whole = (width for width in widths if width >= min(best_px, _WRAPPED_PX) or self._is_whole(width))
        return Needs(next(whole), best_px, self.size)

    def _is_whole(self, width: float) -> bool:
        """Return whether no text is shortened, and none below the name needs more than two lines."""
        if not _Content(self.name, (), self.columns).fits(width):
            return False
        parts = [wrapped(text, _room(width), SUBLABEL_PX, breaks_names=False) for text in self.below]
        return all(len(lines) <= 2 and not any(each.endswith("…") for each in lines) for lines in parts)

    @property
    def foot_px(self) -> float:
        """The height below the tiles."""
        return _TILES_BELOW + FOOT_PX * self.is_fitted

    def lines(self, width: float) -> tuple[str, ...]:
        room_px = width - TEXT_LEFT - (SIGN_PX if self.columns else TEXT_RIGHT)
        lines = wrap(self.name, room_px, LABEL_PX * BOLD)
        if self.is_fitted and self.is_code and _NAME.findall(" ".join(lines)) != _NAME.findall(self.name):
            return tuple(wrapped(self.name, room_px, LABEL_PX * BOLD))
        return lines

    def fits(self, width: float) -> bool:
        """Return whether the name is neither shortened nor broken within a word, and the lines below are whole."""
        first, *second = self.lines(width)
        if width < self.least_px:
            return False
        if self.is_code and width >= _CODE_PX and not self.name.isidentifier():
            return True
        if second and (first + second[0]).replace(" ", "") != self.name.replace(" ", ""):
            return False
        if second and first[-1:].isalnum() and self.name[len(first) : len(first) + 1].isalnum():
            return False
        if self.is_code:
            return width >= _CODE_PX or all(text_width(text, SUBLABEL_PX) <= _room(width) for text in self.below)
        return all(text_width(text, SUBLABEL_PX) <= _room(width) for text in self.whole_below)

    @property
    def whole_below(self) -> list[str]:
        """The lines below the name that a wide box can show in full."""
        return [text for text in self.below if text_width(text, SUBLABEL_PX) <= _room(_WIDTHS[-1])]

    def text_height(self, width: float) -> float:
        return max(_HEIGHT, (len(self.lines(width)) + len(self.lines_below(width))) * LINE_PX + _ABOVE_TEXT)

    def size(self, width: float) -> Size:
        """Return the size of a box that is at least this wide."""
        if not self.columns:
            return width, self.text_height(width)
        size_px = min(_TILE_PX, _TILES_PX / self.columns)
        width = max(width, self.columns * size_px + 2 * _TILES_LEFT)
        return width, self.text_height(width) + self.rows * size_px + self.foot_px

    def tile_px(self, width: float, height: float) -> float:
        """Return the size of a tile, including the gap, in a box of this size."""
        below_px = height - self.text_height(width) - self.foot_px
        return min((width - 2 * _TILES_LEFT) / self.columns, below_px / self.rows, _TILE_PX)


_AnyContent = _Content | TableContent | LineContent


def _fitted_content(record: RunRecord, box: Fold) -> _Content:
    content = _content(record, box)
    caption = caption_at(record, box.steps[0]) if content.is_code else None
    name = content.name if caption is None else line(caption.label, 500)
    return msgspec.structs.replace(content, name=name, is_fitted=True)


def _first_line(caption: CellLine) -> str:
    """Return the label in the plain layout, which names joined lines after the first one."""
    return caption.title.removesuffix(" …") if caption.below == caption.place and caption.title else caption.label


def _main_line(record: RunRecord, row: int) -> str:
    """Return the title of joined lines if another than the first one names them. Otherwise, it is empty."""
    caption = caption_at(record, row)
    return "" if caption is None or _first_line(caption) == caption.label else whole_code(caption)


def _content(record: RunRecord, box: Fold) -> _Content:
    table, count = record.table, len(box.steps)
    functions = list(value_counts(table.functions, box.steps))
    needed = value_counts(table.resources, box.steps)
    resources = list(dict.fromkeys(name for names in needed for name in sorted(names)))
    name, below = box.name, ", ".join(functions[:3])
    where = "@ " + ", ".join(resources[:3]) if resources else ""
    caption = record.cell.lines.get(name) if record.cell is not None else None
    reason = "" if record.cell is None else reason_on_box(record, box.steps)
    if caption is not None and count == 1:
        whole = why_whole(record, box.steps[0])
        texts = tuple(line(text, 500) for text in (caption.below, whole, where, reason) if text)
        return _Content(line(_first_line(caption), 500), texts, is_code=True)
    if caption is not None:
        texts = f"{count:,} \N{MULTIPLICATION SIGN} {below}", where, reason
        return _Content(line(caption.label, 500), tuple(line(text, 500) for text in texts if text), *_grid(record, box))
    stage = "" if record.cell is None else record.cell.code_of(table.names[box.steps[0]])
    if stage and count == 1:
        item = record._in_words(table.names[box.steps[0]]).removeprefix(f"{stage} for ")
        return _Content(line(item, 500), tuple(line(text, 500) for text in (stage, where, reason) if text))
    if box.similar:
        name, below = functions[0] if len(functions) == 1 else "steps", name
    if count > 1 and record.noun != "step":
        below = f"{count:,} {record.noun}s"
    elif count > 1:
        below = f"{count:,} \N{MULTIPLICATION SIGN} {below}"
    elif differs := record.label(table.names[box.steps[0]]):
        both = f"{name}: {below}"
        is_short = text_width(both, SUBLABEL_PX) <= _room(_WIDTHS[1])
        name, below = (
            differs,
            both if is_short and record.noun == "step" and not name.startswith(below.lstrip("_")) else name,
        )
    elif name.startswith(below):  # A call without a name of its own: `load`, `load 2`.
        below = ""
    if (
        record.cell is None
        and not _Content(line(name, 500), ()).fits(_WIDTHS[-1])
        and box.name == name
        and _is_code(name)
    ):
        name = _brief(name)
    is_long = text_width(below, SUBLABEL_PX) > _room(_WIDTHS[-1])
    if record.cell is None and is_long and any(map(_is_code, functions[:3])):
        kind = _statements(functions[0]) or "expression"
        below = kind if count == 1 else f"{count:,} \N{MULTIPLICATION SIGN} {kind}"
    lines = below, where, reason
    least_px = _MEMBER_PX if count == 1 and box.name.endswith("]") else 0.0
    grid = _grid(record, box) if count > 1 else (0, 0)
    return _Content(line(name, 500), tuple(line(text, 500) for text in lines if text), *grid, least_px)


def _is_code(text: str) -> bool:
    """Return whether the name of a step or function is source code. A part of it would mislead."""
    return text.startswith("for ") or "(" in text or any(f" {sign} " in text for sign in (*"+-*/<>%@|&", "if", "for"))


def _statements(code: str) -> str:
    """Return the beginning of a step of statements, whose name is such as `(for x in xs: …)`. Empty for other code."""
    if not code.startswith("(") or not code.endswith((" …)", "…")):
        return ""
    return shorten_end(line(code[1:].removesuffix(")")), _room(_WIDTHS[-1]), SUBLABEL_PX)


def _brief(code: str) -> str:
    """Return a label for source code that does not fit: the variables of a loop, or its kind."""
    if not code.startswith("for "):
        return _statements(code) or "expression"
    variables = code.partition(" in ")[0]
    return variables if _Content(variables, ()).fits(_WIDTHS[-1]) else "for loop"


def _grid(record: RunRecord, box: Fold) -> tuple[int, int]:
    """Return the number of columns and rows of the tiles.

    If the fan-out has parameters, one of them changes with each row, unless that makes the grid too wide or too high.
    """
    count = min(_MOST_TILES, len(box.steps))
    wanted = min(count, max(_COLUMNS, math.sqrt(2.2 * count)))
    group = next((group for group in record.other_groups if group.name == box.name), None)
    repeats = [sum(1 for _ in next(groupby(column))[1]) for column in group.parameters.values()] if group else []
    fitting = [n for n in repeats if wanted / 2 < n < 2 * wanted and count % n == 0]
    columns = min(fitting, key=lambda n: abs(n - wanted), default=math.ceil(wanted))
    return columns, -(-count // columns)


def _node(record: RunRecord, fold: Fold, content: _AnyContent, box: Box) -> PictureNode:
    if isinstance(content, TableContent):
        return _table_node(fold, content, box)
    title = record.title(record.table.names[fold.steps[0]])
    if isinstance(content, LineContent):
        return _low_node(content.heading or _main_line(record, fold.steps[0]) or title, fold, content, box)
    if content.is_fitted:
        title = _main_line(record, fold.steps[0]) or title
    head, tiles = box.height, None
    if content.columns:
        # The box of a fan-out that has grown is as large as before, so its tiles get smaller.
        head = content.text_height(box.width)
        pitch = content.tile_px(box.width, box.height)
        gap, every = 2.0 if pitch > 8 else 1.0, -(-len(fold.steps) // _MOST_TILES)
        tiles = Tiles(box.x + _TILES_LEFT, box.y + head, content.columns, round(pitch - gap, 2), gap, every)
    return PictureNode(
        line(fold.name if tiles else title, 500),
        content.lines(box.width),
        content.lines_below(box.width),
        box.x,
        box.y,
        box.width,
        box.height,
        head,
        fold.steps,
        len(fold.steps),
        tiles,
        is_minor=isinstance(record, NotebookRecord) and record.cells[fold.steps[0]].is_minor,
    )


def _low_node(name: str, fold: Fold, content: LineContent, box: Box) -> PictureNode:
    texts = line(name, 500), content.lines(box.width), content.lines_below(box.width)
    place = box.x, box.y, box.width, box.height, box.height
    count = len(fold.steps)
    return PictureNode(
        *texts, *place, fold.steps, count, None, is_low=True, is_minor=content.is_minor, has_lines=count > 1
    )


def _table_node(fold: Fold, content: TableContent, box: Box) -> PictureNode:
    table = content.table(box, MOST_LINKS)
    name = line(", ".join(column.code for column in table.columns), 500)
    place = box.x, box.y, box.width, box.height
    return PictureNode(name, (), (), *place, table.top - box.y, fold.steps, len(fold.steps), None, table)


def place_of(record: RunRecord, node: PictureNode) -> str:
    """Return where the steps of a box have run, if its cell runs in order: `notebook`, or `node-1, node-2`.

    It is empty if they have not begun, and for a low box in the notebook, because a long cell has many of these.
    """
    if not isinstance(record, ObservedRecord):
        return ""
    table = record.table
    used = {table.node[row] for row in node.steps if table.started_s[row] is not None}
    nodes = sorted(name for name in used if name and name != NOTEBOOK)
    here = [NOTEBOOK] if NOTEBOOK in used and not node.is_low else []
    names = line(", ".join([*here, *nodes]))
    room_px = PLACE_PX if node.is_low else max(PLACE_PX, node.width - TIME_PX * (not node.table))
    if len(nodes) > 1 and text_width(names, SUBLABEL_PX) > room_px:
        return ", ".join([*here, counted(len(nodes), "node")])
    return shorten_end(names, room_px, SUBLABEL_PX) if nodes else names


def box_facts(record: RunRecord, scene: Scene) -> dict[int, FanOutFacts]:
    """Return the facts of each box of several steps, by its first row."""
    return {
        node.steps[0]: fan_out_facts(record, node.steps, node.tiles.steps, node.width - 2 * _TILES_LEFT)
        for node in scene.nodes
        if node.tiles
    }


def curve(points: Sequence[Point], direction: Direction = "down") -> str:
    """Return the `d` of an SVG path along a route, with S-curves for diagonal pieces."""
    parts = [f"M{_at(points[0])}"]
    for i, ((x, y), (x_, y_)) in enumerate(pairwise(points), 2):
        if x == x_ or y == y_:
            parts.append(f"L{_at((x_, y_))}")
            continue
        # The direction of the arrowhead follows the last pixels of the path.
        tail = _ARROW if i == len(points) else 0.0
        if direction == "down":
            middle, stop = (y + y_ - tail) / 2, (x_, y_ - tail)
            handles = (x, middle), (x_, middle)
        else:
            middle, stop = (x + x_ - tail) / 2, (x_ - tail, y_)
            handles = (middle, y), (middle, y_)
        parts.append(f"C{_at(handles[0])} {_at(handles[1])} {_at(stop)}" + (f"L{_at((x_, y_))}" if tail else ""))
    return "".join(parts)


def _at(point: Point) -> str:
    return f"{_number(point[0])} {_number(point[1])}"


def _number(value: float) -> str:
    return f"{value:.1f}".removesuffix(".0")


# --- SVG ----------------------------------------------------------------------------------------------------------

_MARGIN = 12.0
_TIME_PX = 6.0
"""The further space for the times above the first boxes."""
_TIMED_FROM_S = 0.01
_ARROW = 8.0
_ROUND = 7.0
_DENSE_PX = 6.0
"""Smaller hollow tiles are pale, because they would look solid."""
_LEGEND_PX = 32.0
"""The height of the legend, with the space above it."""
EDGE = "#8791a0"
_URGENT = (
    StepStatus.FAILED,
    StepStatus.RETRYING,
    StepStatus.RUNNING,
    StepStatus.QUEUED,
    StepStatus.WAITING,
    StepStatus.CANCELLED,
    StepStatus.SKIPPED,
    StepStatus.DONE,
    StepStatus.REUSED,
    StepStatus.CACHED,
)
_STYLE = (
    "text{font-family:system-ui,-apple-system,'Segoe UI',Roboto,'Noto Sans',sans-serif}"
    f".l{{font-size:{LABEL_PX:g}px;font-weight:600}}.s{{font-size:{SUBLABEL_PX:g}px;opacity:.8}}"
    f".e{{fill:none;stroke:{EDGE};stroke-width:1.5;stroke-linecap:round;marker-end:url(#a)}}"
    ".m{fill:none;stroke-width:2;stroke-linecap:round;stroke-linejoin:round}"
    "rect.waiting,rect.skipped,rect.dependent{stroke-dasharray:4 3}.w{stroke-dasharray:4 4;opacity:.7}"
    f"rect.g{{fill:#fff}}.n{{font-size:{SUBLABEL_PX:g}px;fill:{INK}}}.r{{text-anchor:end}}"
    "@media(prefers-color-scheme:dark){rect.g{fill:#111}.n{fill:#9aa3ad}}"
    f"{ground_css('.n')}.s{{opacity:.9}}"
)
_NOTE_PX = 24.0
"""The height of the note on the slowest line."""
_DONE = PALETTE[StepStatus.DONE]
_LONG_CELL_STYLE = (
    f".k{{font-size:{CODE_PX:g}px}}.b{{font-weight:600}}.minor{{fill-opacity:.3;stroke-opacity:.3}}.thick{{stroke-width:3}}"
    f".slow{{fill:{_DONE.light.stroke}}}.slow-t{{fill:#fff;opacity:1}}.slow-m{{stroke:#fff}}.ink{{fill:#1f2328}}"
    f"@media(prefers-color-scheme:dark){{.slow{{fill:{_DONE.dark.stroke}}}.slow-t{{fill:#111}}.slow-m{{stroke:#111}}"
    ".ink{fill:#e6e8eb}}"
)


def svg(
    scene: Drawing,
    record: RunRecord,
    *,
    title: str = "Workflow",
    states: Sequence[State] | None = None,
) -> str:
    """Return a standalone SVG document, coloured by the states of the steps.

    Unless the scene is fitted to a page, it contains no times, nodes or ids, so equal states result in equal documents.

    Args:
        states: The state of each step. None: its status in the record.
    """
    states = shown_states(record) if states is None else states
    total = Counter(states)
    legend, legend_px = _svg_legend(explained(total), scene.height + _LEGEND_PX, any(n.tiles for n in scene.nodes))
    note = "" if scene.slowest is None else scene.slowest.text
    is_timed = scene.page_px is not None
    top = _MARGIN + _TIME_PX * is_timed + _NOTE_PX * bool(note)
    width = _number(max(scene.width, legend_px, text_width(note, CODE_PX)) + 2 * _MARGIN)
    height = _number(scene.height + _LEGEND_PX * bool(legend) + _MARGIN + top)
    is_long = bool(note) or any(node.is_low or node.is_minor for node in scene.nodes)
    counts = [Counter(states[step] for step in node.steps) for node in scene.nodes]
    for box in scene.loops:
        counts[box].update(unlisted_items(record, scene.nodes[box].steps[0]))
    description = f"Dependency graph of {counted(len(states), 'step')}{f': {_states(total)}' if total else ''}"
    has_results = [all(map(_has_result, count)) for count in counts]
    # With `on_error`, a step can succeed although some of its inputs have failed.
    is_partial = record.partial
    warned = set(warned_rows(record.table))
    waits = [not (has_results[edge.source] or (is_partial and has_results[edge.target])) for edge in scene.edges]
    facts = box_facts(record, scene) if is_timed else {}
    others = [(node, count) for node, count in zip(scene.nodes, counts, strict=True) if not node.table]
    parts = [
        '<svg xmlns="http://www.w3.org/2000/svg" role="img" aria-labelledby="t d" '
        f'width="{width}" height="{height}" viewBox="{-_MARGIN:g} {-top:g} {width} {height}">',
        f'<title id="t">{escape(plain(title))}</title><desc id="d">{escape(description)}</desc>',
        f"<style>{_STYLE}{TABLE_STYLE * bool(scene.loops)}{_colours(counts)}{_LONG_CELL_STYLE * is_long}</style>",
        '<defs><marker id="a" viewBox="0 0 8 8" refX="7" refY="4" markerWidth="8" markerHeight="8" '
        f'markerUnits="userSpaceOnUse" orient="auto"><path d="M0 .5L7.5 4L0 7.5Z" fill="{EDGE}"/></marker></defs>',
        *(_svg_edge(edge, is_pending=w) for edge, w in zip(scene.edges, waits, strict=True)),
        *(_svg_node(node, count, record, states) for node, count in others),
        *(_svg_table(record, scene.nodes[i], counts[i], rows.of(record, states)) for i, rows in scene.loops.items()),
        *(_svg_times(node, record, facts.get(node.steps[0])) for node, _ in others if is_timed),
        *(_svg_warning(node) for node, _ in others if warned and not warned.isdisjoint(node.steps)),
        *([_svg_text(escape(note), "k ink", (0, -_NOTE_PX))] if note else ()),
        *legend,
        "</svg>",
    ]
    return "\n".join(parts)


def _svg_edge(edge: PictureEdge, *, is_pending: bool) -> str:
    dashes = ' style="stroke-dasharray:9 5"' * edge.only_waits
    return f'<path class="e{" w" * is_pending}"{dashes} d="{edge.path}"/>'


def group_status(counts: Counter[StepStatus]) -> StepStatus:
    """Return the state of a box of several steps. It is running if some of its steps have ended."""
    status = next((status for status in _URGENT if counts[status]), StepStatus.WAITING)
    begun = any(status.ended for status in counts)
    return StepStatus.RUNNING if begun and status in (StepStatus.QUEUED, StepStatus.WAITING) else status


def _group_state(counts: Counter[Any]) -> State:
    return next((state for state in Freshness if counts[state]), None) or group_status(counts)


def _has_result(state: State) -> bool:
    return state.succeeded if isinstance(state, StepStatus) else state is Freshness.CURRENT


def _colours(counts: Sequence[Counter[State]]) -> str:
    """Return the CSS rules for the states that occur, to keep stored images small."""
    seen = {_group_state(count) for count in counts}.union(*counts)
    return state_css({state: look.colours for state, look in LOOKS.items() if state in seen})


def _svg_node(node: PictureNode, counts: Counter[State], record: RunRecord, states: Sequence[State]) -> str:
    state = _group_state(counts)
    place = f'x="{_number(node.x)}" y="{_number(node.y)}" width="{_number(node.width)}" height="{_number(node.height)}"'
    is_filled = node.is_slow and state is StepStatus.DONE and not node.tiles
    ink = "slow" if is_filled else str(state)
    classes = ink + " g" * bool(node.tiles) + " minor" * node.is_minor + " thick" * node.is_slow
    font = "l"
    if node.is_low or node.is_minor:
        font = "s" if node.is_minor else "k" + " b" * node.is_slow
    told = "" if node.has_lines else box_tally(counts, node.width)
    lines = [*((font, text) for text in node.label), *(("s", text) for text in node.below)]
    left, top = _number(node.x + TEXT_LEFT), node.y + (node.head - (len(lines) - 1) * LINE_PX) / 2 + 4.5
    above = f'x="{_number(node.x + node.width)}" y="{_number(node.y - 3.5)}"'
    return "".join(
        [
            f"<g><title>{escape(_tooltip(node, counts, record))}</title>",
            f'<rect class="{classes}" {place} rx="{_ROUND:g}"/>',
            _svg_mark(state, (node.x + 8, node.y + node.head / 2 - 8), ink),
            *(
                f'<text class="{kind} {ink}-t" x="{left}" y="{_number(top + i * LINE_PX)}">{escape(text)}</text>'
                for i, (kind, text) in enumerate(lines)
            ),
            f'<text class="n r" {above}>{told}</text>' if told else "",
            *(_svg_tiles(node.tiles, [states[step] for step in node.steps]) if node.tiles else ()),
            "</g>",
        ]
    )


def _svg_table(record: RunRecord, node: PictureNode, counts: Counter[State], state: TableState) -> str:
    assert node.table is not None
    above = box_tally(counts, node.width) or escape(place_of(record, node))
    place = f'x="{_number(node.x)}" y="{_number(node.y)}" width="{_number(node.width)}" height="{_number(node.height)}"'
    return "".join(
        [
            f"<g><title>{escape(node.name)}: {_states(counts)}</title>",
            f'<rect class="g{" thick" * node.is_slow}" {place} rx="{_ROUND:g}" fill="#fff" stroke="{EDGE}"/>',
            _svg_text(above, "n r", (node.x + node.width, node.y - 3.5)),
            *table_parts(node.table, state),
            "</g>",
        ]
    )


def box_tally(counts: Mapping[Any, int], width: float) -> str:
    """Return the text above a box of this width whose steps have different states."""
    return tally(counts, width + NARROW_GAP / 2, SUBLABEL_PX)


def _svg_times(node: PictureNode, record: RunRecord, facts: FanOutFacts | None) -> str:
    """Draw the place and time above its box, or the facts of a fan-out below its tiles, as fan_out_foot.js does."""
    right = node.x + node.width
    if facts is None or node.tiles is None:
        ran_s = sum(StepRecord(record.table, step).ran_s or 0.0 for step in node.steps)
        classes = "n r" + " b ink" * node.is_slow
        text = " · ".join(filter(None, (escape(place_of(record, node)), duration(ran_s) * (ran_s >= _TIMED_FROM_S))))
        return _svg_text(text, classes, node.time_at or (right, node.y - 3.5)) if text else ""
    left, right, text_y = node.x + _TILES_LEFT, right - _TILES_LEFT, node.y + node.height - _TILES_BELOW
    parts = [_svg_text(facts.took, "n", (left, text_y)), _svg_text(facts.each, "n r", (right, text_y))]
    bottom, pitch = text_y - LINE_PX + 1, (right - left) / facts.columns
    for bar in facts.bars:
        height = max(2.0, bar.height * HISTOGRAM_PX)
        failed_px = max(2.0, height * bar.failed / bar.count) if bar.failed else 0.0
        for status, part_px in ((StepStatus.DONE, height), (StepStatus.FAILED, failed_px)):
            area = left + bar.index * pitch, bottom - height, max(1.0, pitch - 1), part_px
            parts += [_svg_rectangle(area, PALETTE[status].light.stroke)] if part_px else []
    parts.append(_svg_rectangle((left, bottom, right - left, 0.6), EDGE))
    tiles, amber = node.tiles, PALETTE[StepStatus.RETRYING].light.stroke
    for position in facts.retried_tiles:
        row, column = divmod(position, tiles.columns)
        x, y = (start + n * (tiles.size_px + tiles.gap_px) for start, n in ((tiles.x, column), (tiles.y, row)))
        parts.append(_svg_rectangle((x, y, tiles.size_px, tiles.size_px / 2), amber))
    return f"<g>{''.join(parts)}</g>"


def _svg_text(text: str, classes: str, at: Point) -> str:
    return f'<text class="{classes}" x="{_number(at[0])}" y="{_number(at[1])}">{text}</text>' if text else ""


def _svg_rectangle(area: tuple[float, float, float, float], colour: str) -> str:
    x, y, width, height = map(_number, area)
    return f'<rect x="{x}" y="{y}" width="{width}" height="{height}" fill="{colour}"/>'


def _svg_warning(node: PictureNode) -> str:
    """Draw an exclamation mark on the corner of a box, as graph_tab.js does."""
    return (
        f'<g transform="translate({_at((node.x + 3, node.y + 3))})"><title>{escape(node.name)} has warned</title>'
        '<circle r="7" fill="#e69f00"/><path d="M0 -4V1M0 2.5V4.5" stroke="#000" stroke-width="2"/></g>'
    )


def _svg_mark(state: State, corner: Point, ink: str = "") -> str:
    return f'<path class="m {ink or state}-m" transform="translate({_at(corner)})" d="{LOOKS[state].mark}"/>'


def _svg_tiles(tiles: Tiles, of_steps: Sequence[State]) -> Iterable[str]:
    """Draw the tiles of each state as one dashed line, whose dashes are the tiles."""
    parts = [frozenset(of_steps[i : i + tiles.steps]) for i in range(0, len(of_steps), tiles.steps)]
    of_part = {part: _group_state(Counter(part)) for part in set(parts)}
    states = [of_part[part] for part in parts]
    pitch = tiles.size_px + tiles.gap_px
    runs: dict[State, list[tuple[float, float, int]]] = {}
    for row, first in enumerate(range(0, len(states), tiles.columns)):
        x, y = tiles.x, tiles.y + row * pitch + tiles.size_px / 2
        for state, run in groupby(states[first : first + tiles.columns]):
            count = len(list(run))
            runs.setdefault(state, []).append((x, y, count))
            x += count * pitch
    for state, pieces in runs.items():
        shape = LOOKS[state].shape
        insets = {f"{state}-m": tiles.size_px / 4 if shape == "small" else 0.0}
        if shape == "hollow":
            insets[f"{state}-h"] = min(1.0, tiles.size_px / 5)
        for kind, inset in insets.items():
            size = tiles.size_px - 2 * inset
            path = "".join(f"M{x + inset:.5g} {y:.5g}h{(count - 1) * pitch + size:.4g}" for x, y, count in pieces)
            dashes = f"{size:.4g} {pitch - size:.4g}"
            pale = ' opacity=".45"' * (shape == "hollow" and not inset and tiles.size_px < _DENSE_PX)
            yield f'<path class="{kind}" stroke-width="{size:.4g}" stroke-dasharray="{dashes}"{pale} d="{path}"/>'


def _svg_legend(texts: Mapping[State, str], bottom: float, has_tiles: bool) -> tuple[list[str], float]:
    """Return the elements of the legend, and its width."""
    parts: list[str] = []
    x = 0.0
    for state, text in texts.items():
        parts.append(_svg_mark(state, (x, bottom - 14)))
        x += 19
        if has_tiles:
            parts += _svg_tiles(Tiles(x, bottom - 11, 1, _TILE_PX - 2, 2.0, 1), [state])
            x += 15
        parts.append(f'<text class="n" x="{_number(x)}" y="{_number(bottom - 2)}">{text}</text>')
        x += text_width(text, SUBLABEL_PX) + 16
    return parts, x


def _tooltip(node: PictureNode, counts: Counter[State], record: RunRecord) -> str:
    if node.has_lines:
        return "\n".join([f"{node.name}: {_states(counts)}", *(code_at(record, step) for step in node.steps)])
    if len(node.steps) > 1:
        return f"{node.name}: {_states(counts)}"
    plan = record.table.plan(node.steps[0])
    where = f" @ {', '.join(plan.resources)}" if plan.resources else ""
    if record.cell is not None and (caption := record.cell.lines.get(plan.name)) is not None:
        code = caption.title or " = ".join(filter(None, (caption.label, caption.below)))
        whole = caption.why_whole and f". One step, because {caption.why_whole}"
        return line(f"{code}{where}, {_group_state(counts)}{whole}", 500)
    return line(f"{record.title(plan.name)}: {plan.function}{where}, {_group_state(counts)}", 500)


def _states(counts: Counter[State]) -> str:
    return ", ".join(f"{counts[state]} {state}" for state in LOOKS if counts[state])


# --- the data of the live view ------------------------------------------------------------------------------------

LIVE_STATES: tuple[State, ...] = (*StepStatus, Freshness.OUTDATED)
MOST_LINKS = 200
"""The panel of a large run lists so many members of a box, and inputs and dependents of a step."""
_ARGUMENT_CHARS = 100_000
"""The approximate maximum number of characters for the arguments of all steps."""
_AROUND, _ABOVE = 8.0, 19.0
"""The distance in px between the boxes of an expanded fan-out and the frame around them."""
_BESIDE_LABEL = 60.0
"""The part of the width of a box, in px, that the label of the frame leaves to the fold button and the elapsed time."""


class PictureFold(msgspec.Struct, frozen=True):
    """Steps that can be shown as one box or as several.

    Attributes:
        label: The name, and the number of steps. Shortened to fit above the first box.
        closed: Whether the steps are currently shown as one box.
        frame: x, y, width and height of the frame around their boxes. None if they are folded, or if the frame would
            contain other boxes.
    """

    name: str
    label: str
    steps: tuple[int, ...]
    closed: bool
    frame: tuple[float, float, float, float] | None


class PictureStep(msgspec.Struct, frozen=True, gc=False):
    """The plan of a step.

    Attributes:
        key: Its name.
        name: The printable name. For a step of a fan-out, followed by the label.
        label: What differs from the other steps of the fan-out. May be empty.
        needs: The positions of the steps that it refers to, as far as the page has them.
        box: The position of its node in the scene.
        waits_because: See `why_it_waits`.
    """

    key: str
    name: str
    label: str
    function: str
    resources: tuple[str, ...]
    needs: tuple[int, ...]
    arguments: tuple[Argument, ...]
    box: int
    waits_because: str = ""


class Picture(Scene, frozen=True):
    """The data that a widget draws once.

    Attributes:
        text_left: The distance in px between the left border of a box and its text.
        line_px: The height of a line of text.
        noun: What the view calls a step.
        steps: Empty for a large run. See `RunDetail.plans`.
        colours: For each function: its name, its colour, and that of text on it.
        marks, shapes, legend: The Look of each status, and of `outdated` results of earlier runs.
    """

    text_left: float
    line_px: float
    noun: str
    folds: list[PictureFold]
    steps: list[PictureStep]
    colours: list[tuple[str, str, str]]
    marks: dict[str, str]
    shapes: dict[str, Shape]
    legend: dict[str, str]
    slowest: SlowestLine | None


def picture(record: RunRecord, workflow: Workflow | None = None, scene: Drawing | None = None) -> dict[str, Any]:
    """Return a Picture of the run as plain JSON.

    Args:
        workflow: The workflow, which provides the arguments of the steps. None if it is not available.
        scene: The scene of the run. None for a new one.
    """
    scene = scene or page_scene(record)
    nodes, rows = scene.nodes, range(len(record.table))
    if len(rows) > MOST_LISTED:
        nodes = tuple([msgspec.structs.replace(node, steps=tuple(node.steps[:MOST_LINKS])) for node in nodes])
        rows = range(0)
    small_folds = [fold for fold in scene.folds if not fold.loop and len(fold.steps) <= _MOST_BOXES - PAGE_BOXES]
    node_of = _nodes_of(scene, {step for fold in small_folds for step in fold.steps})
    colours = function_colours(value_counts(record.table.functions))
    values: dict[str, Any] = msgspec.to_builtins(
        Picture(
            scene.width,
            scene.height,
            nodes,
            scene.edges,
            scene.order,
            text_left=TEXT_LEFT,
            line_px=LINE_PX,
            noun=record.noun,
            folds=[
                *(_fold(fold, {node_of[step] for step in fold.steps}, scene) for fold in small_folds),
                *_table_folds(scene),
            ],
            steps=picture_steps(record, scene, rows, workflow),
            colours=[(function, colour, ink_on(colour)) for function, colour in colours.items()],
            marks={state: LOOKS[state].mark for state in LIVE_STATES},
            shapes={state: LOOKS[state].shape for state in LIVE_STATES},
            legend={**{status: LOOKS[status].text for status in StepStatus}, Freshness.OUTDATED: EARLIER_OUTDATED},
            slowest=scene.slowest,
        )
    )
    return values


def _fold(fold: Fold, nodes: set[int], scene: Scene) -> PictureFold:
    label = f"{line(fold.name)} \N{MULTIPLICATION SIGN}{len(fold.steps)}"
    if fold.subject is not None:
        label = heading_of(fold.subject, len(fold.steps))
    label = shorten_end(label, min(scene.nodes[i].width for i in nodes) - _BESIDE_LABEL, SUBLABEL_PX)
    frame = None if len(nodes) == 1 else _frame(nodes, scene)
    return PictureFold(fold.name, label, tuple(fold.steps), len(nodes) == 1, frame)


def _table_folds(scene: Drawing) -> Iterable[PictureFold]:
    """Yield a fold for each table that can show fewer or more of its items. It lists only the first step."""
    names = {fold.steps[0]: fold.name for fold in scene.folds if fold.loop}
    for node in scene.nodes:
        if node.table and node.table.can_fold:
            yield PictureFold(names[node.steps[0]], "", (node.steps[0],), not node.table.is_unfolded, None)


def _frame(nodes: set[int], scene: Scene) -> tuple[float, float, float, float] | None:
    inside = [scene.nodes[i] for i in nodes]
    # The elapsed time of a step is displayed above its box.
    left, top = min(n.x for n in inside) - _AROUND, min(n.y for n in inside) - _ABOVE
    right = max(n.x + n.width for n in inside) + _AROUND
    bottom = max(n.y + n.height for n in inside) + _AROUND
    for i, node in enumerate(scene.nodes):
        apart = node.x > right or node.x + node.width < left or node.y > bottom or node.y + node.height < top
        if i not in nodes and not apart:
            return None
    return left, top, right - left, bottom - top


def _nodes_of(scene: Scene, rows: set[int]) -> dict[int, int]:
    if len(scene.nodes) == 1:
        return dict.fromkeys(rows, 0)
    return {row: i for i, node in enumerate(scene.nodes) for row in rows.intersection(node.steps)}


def picture_steps(
    record: RunRecord,
    scene: Scene,
    rows: Sequence[int],
    workflow: Workflow | None = None,
    item_at: Callable[[int], str] = lambda _: "",
) -> list[PictureStep]:
    """Return the plans of some steps. `item_at` returns a label for a row that has none in the record."""
    table = record.table
    written = {}
    if workflow:
        limit = max(20, min(160, _ARGUMENT_CHARS // max(1, len(table))))
        position = {name: i for i, name in enumerate(table.names)}
        written = {step.name: arguments(masked_step(record, step), position, limit, record) for step in workflow.steps}
    node_of = _nodes_of(scene, set(rows))
    found = []
    for row in rows:
        name = table.names[row]
        label = line(record.label(name) or item_at(row), 200)
        title = line(record._in_words(name) or (f"{name} ({label})" if label else code_of(record, name)), 200)
        title = line(_main_line(record, row), 200) or title
        resources = tuple(map(line, sorted(table.resources[row])))
        needs = tuple(filter(node_of.__contains__, table.needs[row]))
        given = written.get(name, ())
        why = line(why_it_waits(record, row), 300) if table.after else ""
        found.append(PictureStep(name, title, label, table.functions[row], resources, needs, given, node_of[row], why))
    return found
