"""Draws the table of a loop for saved notebooks and reports, as loop_table.js does for the live view."""

from __future__ import annotations

from collections.abc import Iterator
from html import escape

from mpreg_lab.view.formats.style import PALETTE
from mpreg_lab.workflow.record import StepStatus

from .legend import HOLLOW, LOOKS
from .loop_rows import BandCell, TableCell, TableState
from .loop_tables import (
    BAND_PX,
    GAP_PX,
    HEAD_LINE_PX,
    INSET_PX,
    ROW_PX,
    SMALL_PX,
    TEXT_PX,
    LoopTable,
    TableColumn,
)

TABLE_STYLE = (
    f".i{{font-size:{TEXT_PX:g}px;fill:#1f2328}}.b{{font-weight:600}}.c{{font-size:{SMALL_PX:g}px;text-anchor:end}}"
    "@media(prefers-color-scheme:dark){.i{fill:#e6e8eb}}"
)
_MARKS = {str(state): look.mark for state, look in LOOKS.items()}
_OUTLINED = {str(state) for state in (*HOLLOW, StepStatus.FAILED)}
_CELL_PX = ROW_PX - GAP_PX
_BASELINE_PX = 14.0
_LINE = "#8791a0"


def table_parts(table: LoopTable, state: TableState) -> Iterator[str]:
    """Yield the elements inside the box of a loop."""
    bottom = table.top - 7
    for variable in table.variables:
        yield _text("n", variable.x, bottom, variable.heading)
    for column in table.columns:
        lines = [*(("i b", text) for text in column.heading), *(("n", text) for text in column.below)]
        for above, (classes, text) in enumerate(reversed(lines)):
            yield _text(classes, column.x + INSET_PX, bottom - above * HEAD_LINE_PX, text)
    has_groups = any(not row.names[0] for row in state.rows)
    for position, row in enumerate(state.rows):
        y = table.top + position * ROW_PX
        if has_groups and position and row.names[0]:
            line = f"M{table.variables[0].x:g} {y - GAP_PX / 2:g}H{table.columns[0].x - INSET_PX:g}"
            yield f'<path d="{line}" stroke="{_LINE}" opacity=".4"/>'
        for variable, name in zip(table.variables, row.names, strict=True):
            yield _text("i", variable.x, y + _BASELINE_PX, name)
        for column, cell, result in zip(table.columns, row.cells, row.results, strict=True):
            yield from _cell(column, y, cell, state)
            if result:
                yield _text(f"c {cell[1]}-t", column.x + column.width - INSET_PX, y + _BASELINE_PX, result)
    y = table.top + table.rows * ROW_PX
    yield _text("n", table.variables[0].x, y + _BASELINE_PX + 4, table.more)
    for column, band in zip(table.columns, state.band, strict=False):
        yield from _band(column, y, band)
    yield _text("n", table.variables[0].x, y + BAND_PX + HEAD_LINE_PX - 4, state.caption)


def _cell(column: TableColumn, y: float, cell: TableCell, of_table: TableState) -> Iterator[str]:
    step, state, text, end_px, shade = cell
    right = column.x + column.width
    place = f'x="{column.x:g}" y="{y:g}" width="{column.width:g}" height="{_CELL_PX:g}" rx="4"'
    border = "" if state in _OUTLINED else ' stroke-opacity="0"'
    yield f'<rect class="{state}" {place}{border}/>'
    if state == StepStatus.DONE and shade >= 0.1:
        yield f'<rect {place} fill="{PALETTE[StepStatus.DONE].light.stroke}" fill-opacity="{0.28 * shade:.2f}"/>'
    corner = f"{column.x + 3:g} {y + 3.6:g}"
    yield f'<path class="m {state}-m" transform="translate({corner}) scale(0.8)" d="{_MARKS[state]}"/>'
    yield _text(f"c {state}-t", column.x + end_px, y + _BASELINE_PX, text)
    if step in of_table.retried:
        yield f'<path d="M{right - 8:g} {y:g}H{right:g}V{y + 8:g}Z" fill="#e69f00"/>'
    if step in of_table.warned:
        yield f'<circle cx="{column.x + 1:g}" cy="{y + 2:g}" r="5" fill="#e69f00"/>'
        yield f'<path d="M{column.x + 1:g} {y - 1:g}v3.5M{column.x + 1:g} {y + 3.6:g}v1.4" stroke="#000"/>'


def _band(column: TableColumn, y: float, band: BandCell) -> Iterator[str]:
    yield _text("n", column.x + INSET_PX, y + _BASELINE_PX, band.text)
    # Each state gets some width, so that one failure among thousands can be seen.
    each_px = (column.width - 3 * len(band.counts)) / max(1, sum(band.counts.values()))
    x = column.x
    for state, count in band.counts.items():
        width = 3 + count * each_px
        yield f'<path class="{state}-m" stroke-width="6" opacity=".8" d="M{x:.1f} {y + 23:g}h{width:.1f}"/>'
        x += width


def _text(classes: str, x: float, y: float, text: str) -> str:
    return f'<text class="{classes}" x="{x:g}" y="{y:g}">{escape(text)}</text>' if text else ""
