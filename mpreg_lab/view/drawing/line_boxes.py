"""The low boxes in the graph of a long cell, whose code is one text, and the note that names its slowest line."""

from __future__ import annotations

import math
from collections.abc import Sequence

import msgspec

from mpreg_lab.view.formats.style import BOLD, duration, line, text_width
from mpreg_lab.view.summaries.long_cells import caption_at, whole_code
from mpreg_lab.view.summaries.reasons import reason_on_box
from mpreg_lab.workflow.cell_lines import PROBABLY_BRIEF
from mpreg_lab.workflow.record import RunRecord

from .fitting import Needs, shorten_code, wrapped
from .layout import Size

CODE_PX = 12.0
SUBLABEL_PX = 11.0
LINE_PX = 15.0
TEXT_LEFT = 28.0
"""The distance in px from the left border to the text, with space for the symbol."""
TEXT_RIGHT = 8.0
SIGN_PX = 24.0
"""The space on the right for the sign that unfolds a box."""
_PADDING_PX, _MINOR_PADDING_PX = 7.0, 3.0
_LEAST_PX, _BEST_PX = 132.0, 204.0


class LineContent(msgspec.Struct, frozen=True):
    """The content of a low box.

    Attributes:
        heading: What stands before the code, such as `df: 6 lines`. Only the box of several lines has one.
        notes: Further lines, such as the resources.
    """

    code: str
    heading: str = ""
    notes: tuple[str, ...] = ()
    is_minor: bool = False
    is_slow: bool = False

    @property
    def _text(self) -> str:
        return " · ".join(filter(None, (self.heading, self.code)))

    @property
    def _margins_px(self) -> float:
        return TEXT_LEFT + (SIGN_PX if self.heading else TEXT_RIGHT)

    @property
    def _size_px(self) -> float:
        return SUBLABEL_PX if self.is_minor else CODE_PX

    def lines(self, width: float) -> tuple[str, ...]:
        room_px = width - self._margins_px
        if self.is_slow:
            return tuple(wrapped(self._text, room_px, CODE_PX * BOLD))
        return (shorten_code(self._text, room_px, self._size_px).removesuffix(" ·…"),)

    def lines_below(self, width: float) -> tuple[str, ...]:
        return tuple([part for note in self.notes for part in wrapped(note, width - self._margins_px, SUBLABEL_PX)])

    def size(self, width: float) -> Size:
        count = len(self.lines(width)) + len(self.lines_below(width))
        return width, count * LINE_PX + (_MINOR_PADDING_PX if self.is_minor else _PADDING_PX)

    def needs(self) -> Needs:
        """Return the widths for a layout in layers. The heading, or else the first name, is whole at both."""
        start = f"{self.heading} ·…" if self.heading else f"{self.code.partition('(')[0][:40]}(…"
        start_px = math.ceil(text_width(start, self._size_px) + self._margins_px)
        whole_px = math.ceil(text_width(self._text, self._size_px) + self._margins_px)
        least_px = min(whole_px, max(start_px, _LEAST_PX))
        return Needs(least_px, max(least_px, min(whole_px, _BEST_PX)), self.size)


def line_content(record: RunRecord, rows: Sequence[int], subject: str, *, is_minor: bool, is_slow: bool) -> LineContent:
    """Return the content for one step, or for the brief lines with a subject."""
    reason = reason_on_box(record, rows)
    code = line("; ".join(code_at(record, row).removeprefix(f"{subject} = ") for row in rows), 300)
    if len(rows) > 1:
        heading = heading_of(subject, len(rows))
        return LineContent(code, heading, (line(reason, 500),) if reason and not is_minor else (), is_minor)
    if is_minor:
        return LineContent(code, is_minor=True)
    caption = caption_at(record, rows[0])
    resources = sorted(record.table.resources[rows[0]])
    notes = []
    if caption is not None and caption.below == caption.place:
        code = f"{code} {line(caption.place)}"
    if whole := why_whole(record, rows[0]):
        notes.append(whole)
    if resources:
        notes.append("@ " + ", ".join(resources[:3]))
    if reason:
        notes.append(reason)
    return LineContent(code, notes=(line(" · ".join(notes), 500),) if notes else (), is_slow=is_slow)


def why_whole(record: RunRecord, row: int) -> str:
    """Return the note on a loop whose items have no steps. Empty for other lines."""
    caption = caption_at(record, row)
    if caption is None or not caption.why_whole or caption.why_whole.startswith(PROBABLY_BRIEF):
        return ""
    return f"{'in order' if record.table.node[row] == 'notebook' else 'one step'}: {caption.why_whole}"


def heading_of(subject: str, count: int) -> str:
    """Return the name of some brief lines, such as `df: 6 lines`."""
    return f"{line(subject)}: {count} lines" if subject else f"{count} lines"


def code_at(record: RunRecord, row: int) -> str:
    """Return the code of a step. An item of a fan-out, or a result of an earlier run, has its title."""
    name = record.table.names[row]
    caption = None if record.cell is None else record.cell.lines.get(name)
    return line(record.title(name) if caption is None else whole_code(caption), 300)


class SlowestLine(msgspec.Struct, frozen=True):
    """The note above the graph of a long cell, and the row of a step in the box that it names."""

    text: str
    step: int


def slowest_line(record: RunRecord, rows: Sequence[int], code: str, page_px: float, time_s: float) -> SlowestLine:
    """Return the note for the steps of a box."""
    caption = caption_at(record, rows[0])
    place = "" if caption is None else f" in {shorten_code(line(caption.place), page_px / 3, CODE_PX)}"
    text = f"Slowest: {duration(time_s)}{place}: {line(code, 300)}"
    return SlowestLine(shorten_code(text, page_px, CODE_PX), rows[0])
