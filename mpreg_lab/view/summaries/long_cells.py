"""Tells what matters in a long cell: which lines are slow, which only look at values, and which share a box.

All of it comes from the captions and times in the record, so it holds for both magics and for saved runs. The texts are
not parsed, because long ones were shortened. A wrong guess only changes the size of a box.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from statistics import median
from typing import NamedTuple

from mpreg_lab.libraries import conventions
from mpreg_lab.types import StepName
from mpreg_lab.workflow.cell_lines import CellLine
from mpreg_lab.workflow.columns import read
from mpreg_lab.workflow.record import RunRecord, RunStatus, StepRecord, StepStatus

from .loops import LoopSummary
from .reasons import saved_s
from .row_texts import warned_rows

_FEW_STEPS = 12
"""So many boxes in a chain still fit the pane of the graph."""
_FEW_JOINED_STEPS = 3
_FEW_LINES = 24
"""A cell with more lines of code is long too, unless they are joined into very few steps."""
_NOTICED_S = 0.05
_BRIEF_SHARE = 0.05
_SLOW_SHARE = 0.1
_MOST_SLOW = 3
_OUTLIER_FACTOR = 3
"""An item stands out if it takes this multiple of the usual time, and more than `_BRIEF_SHARE` of its loop."""
_SPAN = re.compile(r"(\d+)(?:\N{EN DASH}(\d+))?")
_STRING = re.compile(r""""(?:\\.|[^"\\])*"|'(?:\\.|[^'\\])*'""")
_BRACKETS = re.compile(r"\([^()\[\]]*\)|\[[^()\[\]]*\]")
_SUBJECT = re.compile(r"(?:del )?([^\W\d]\w*)(?:$|[.@]|:? ?\S*=|: )")
_DEFINITION = re.compile(r"(?:import|from|def|async def|class) ")
_STATEMENT = re.compile(r"(?:for|while|if|with|try|match|async|await|del|raise)\b|[%!]|.*(?<![=!<>])=(?!=)")
_DEFINITIONS = "imports and definitions"


def is_long_cell(record: RunRecord) -> bool:
    """Return whether a record has so many lines of a cell that its graph must be condensed."""
    if record.cell is None or record.noun != "step":
        return False
    places = {each.place for each in record.cell.lines.values() if not each.is_helper and not each.is_stage}
    if len(places) > _FEW_STEPS:
        return True
    spans = [span for place in places for span in _SPAN.findall(place)]
    lines = sum(int(last or first) - int(first) + 1 for first, last in spans)
    return len(places) > _FEW_JOINED_STEPS and lines > _FEW_LINES


def caption_at(record: RunRecord, row: int) -> CellLine | None:
    """Return the line of a step. None: it has no cell, or is a result of an earlier run."""
    return None if record.cell is None else record.cell.of(record.table.names[row])


def line_number(record: RunRecord, row: int) -> int:
    """Return the number of the first line of a step, or 0."""
    caption = caption_at(record, row)
    found = None if caption is None else _SPAN.search(caption.place)
    return int(found[1]) if found else 0


def whole_code(caption: CellLine) -> str:
    """Return the code of a line as one text. For a step of several lines, it is the one that names the step."""
    if caption.below == caption.place:
        return f"{caption.label} …"
    return caption.title or " = ".join(filter(None, (caption.label, caption.below)))


def took_s(record: RunRecord, rows: Sequence[int]) -> float:
    """Return for how long at least one of these steps ran."""
    table = record.table
    pairs = zip(read(table.started_s, rows), read(table.ended_s, rows), strict=True)
    total_s = 0.0
    until_s = float("-inf")
    for start_s, end_s in sorted((start, end) for start, end in pairs if start is not None and end is not None):
        total_s += max(0.0, end_s - max(start_s, until_s))
        until_s = max(until_s, end_s)
    return total_s


def _own_s(record: RunRecord, rows: Sequence[int]) -> float:
    """Return the time of a box. A statement of `%%mpreg_parallel` runs during its items, which have their own box."""
    caption = caption_at(record, rows[0])
    if caption is None or not caption.stages:
        return took_s(record, rows)
    inputs = record.table.needs[rows[0]]
    return took_s(record, [*rows, *inputs]) - took_s(record, inputs)


def slowest(times_s: Sequence[float]) -> list[int]:
    """Return the positions of the few times that stand out, the longest first."""
    longest = sorted(range(len(times_s)), key=lambda at: -times_s[at])[:_MOST_SLOW]
    least_s = max(_NOTICED_S, min(_SLOW_SHARE * sum(times_s), max(times_s, default=0.0)))
    return [at for at in longest if times_s[at] >= least_s]


def slowest_steps(record: RunRecord) -> dict[StepName, float]:
    """Return the times of the steps that stand out in a diagram without folds. Only a long cell has any."""
    if not is_long_cell(record):
        return {}
    times_s = [took_s(record, [row]) for row in range(len(record.table))]
    return {record.table.names[row]: times_s[row] for row in slowest(times_s)}


class BriefLines(NamedTuple):
    """Consecutive steps that can share a box.

    Attributes:
        subject: The variable that they work on, or what else they do. Empty: they only print or look.
    """

    subject: str
    rows: list[int]


class LongCell:
    """The roles of the lines of a long cell. Until its run ends, they follow from the code, so that no box moves.

    Args:
        boxes: The rows of each line, fan-out and loop, each after those that it needs.

    Attributes:
        slow: The rows of the slowest boxes, the longest first.
        minor: The rows of the brief lines that only print, look, import or define.
        folds: The lines that share a box.
    """

    def __init__(self, record: RunRecord, boxes: Sequence[Sequence[int]]) -> None:
        self._record = record
        self._has_ended = record.status is not RunStatus.RUNNING
        times_s = [_own_s(record, rows) for rows in boxes] if self._has_ended else []
        self.slow = [boxes[at] for at in slowest(times_s)]
        self._brief_s = max(_NOTICED_S, _BRIEF_SHARE * sum(times_s))
        subjects = {rows[0]: self._subject(rows) for rows in boxes}
        self.minor = {row for row, subject in subjects.items() if subject in ("", _DEFINITIONS)}
        self.folds = [lines for lines in self._consecutive(subjects) if len(lines.rows) > 1]

    def has_similar_items(self, loop: LoopSummary) -> bool:
        """Return whether a loop has ended without an item that has failed, has warned or stands out by its time."""
        table = self._record.table
        rows = loop.steps
        if not self._has_ended or not all(status.succeeded for status in read(table.status, rows)):
            return False
        outdated = [row for row, note in table.cache.items() if note.is_outdated]
        if not {*warned_rows(table), *table.earlier, *outdated}.isdisjoint(rows):
            return False
        for column in loop.columns:
            times_s = [StepRecord(table, row).ran_s or 0.0 for row in column.steps]
            if max(times_s) > max(_NOTICED_S, _OUTLIER_FACTOR * median(times_s), _BRIEF_SHARE * sum(times_s)):
                return False
        return True

    def _subject(self, rows: Sequence[int]) -> str | None:
        """Return `BriefLines.subject` for a box. None: it needs a box of its own."""
        record = self._record
        caption = None if record.cell is None else record.cell.lines.get(record.table.names[rows[0]])
        if caption is None or caption.stages or len(rows) > 1 or rows in self.slow:
            return None
        step = StepRecord(record.table, rows[0])
        return _subject_of(caption) if self._is_brief(step, caption) and not step.plan.resources else None

    def _is_brief(self, step: StepRecord, caption: CellLine) -> bool:
        if not self._has_ended:
            return caption.is_brief
        is_outdated = step.status is StepStatus.REUSED and step.cache is not None and step.cache.is_outdated
        if step.failure is not None or step.earlier or is_outdated:
            return False
        ran_s = step.ran_s if step.status is StepStatus.DONE else saved_s(step)
        return caption.is_brief if ran_s is None else ran_s < self._brief_s

    def _consecutive(self, subjects: dict[int, str | None]) -> Iterator[BriefLines]:
        """Group the steps. A look belongs to the lines of a variable if it shows that, or stands between them."""
        statuses = self._record.table.status
        work = BriefLines("", [])
        looks: list[int] = []
        has_result = True
        for row, subject in subjects.items():
            had_result = has_result
            has_result = not self._has_ended or statuses[row].succeeded
            goes_on = subject == work.subject or (subject == "" and work.subject != _DEFINITIONS)
            if has_result != had_result or not goes_on:
                yield work
                yield BriefLines("", looks)
                work = BriefLines(subject or "", [])
                looks = []
            if subject or (work.rows and self._shows(row, work.subject)):
                work.rows.extend([*looks, row])
                looks = []
            elif subject is not None:
                looks.append(row)
        yield work
        yield BriefLines("", looks)

    def _shows(self, row: int, variable: str) -> bool:
        """Return whether a look begins with a variable, as `df.head()` and `print(df.shape)` do."""
        caption = caption_at(self._record, row)
        return caption is not None and bool(re.match(rf"(print\(|display\()?{variable}\b", caption.label))


def _subject_of(caption: CellLine) -> str | None:
    """Return the variable that a line assigns or changes. Empty: it only looks. None: it does something else."""
    if _DEFINITION.match(caption.label):
        return _DEFINITIONS
    outline = _outline(caption.label)
    assigns = caption.below not in ("", caption.place)
    if not assigns and not _STATEMENT.match(outline) and _only_looks(caption.label, outline):
        return ""
    found = _SUBJECT.match(outline)
    return found[1] if found and "," not in outline.partition("=")[0] else None


def _outline(code: str) -> str:
    """Return code with `#` for the arguments of each call, and `@` for each index: `df@.fillna#`."""
    code = _STRING.sub("_", code)
    count = 1
    while count:
        code, count = _BRACKETS.subn(lambda found: "#" if found[0][0] == "(" else "@", code)
    return re.sub(r"\(.*", "#", code)  # The end of a long line is missing.


def _only_looks(code: str, outline: str) -> bool:
    """Return whether an expression that stands alone leaves its variables as they are."""
    if re.search(r"\binplace ?= ?True", code):
        return False
    changes = (
        conventions.changes_object,
        conventions.changes_container,
        conventions.changes_first_argument,
        conventions.seeds,
    )
    return not any(fact(name) for name in re.findall(r"(\w+)#", outline) for fact in changes)
