"""Notices: what this package tells the user about a step, as data.

A notice is a line in the output of its step, behind a mark that terminals ignore. So it is in every outcome, record and
store that has the output, and a step without a notice pays nothing. Code reads the data, and never the sentence.
"""

from __future__ import annotations

import base64
import re
from collections.abc import Callable, Iterator
from enum import StrEnum

import msgspec

NOTICE_MARK = "\x1b_4"
FINDINGS_MARK = f"{NOTICE_MARK}="
LOG_MARK = f"{NOTICE_MARK}/"
TURN_MARK = f"{NOTICE_MARK}+"
"""See `stage_output.py`."""
LOGGED = re.compile(f"({LOG_MARK}[A-Za-z0-9+/=]+\x1b\\\\)")
"""Splits an output into texts and the marks of log records: see `log_records.py`."""
DATA = re.compile(f"{NOTICE_MARK}[A-Za-z0-9+/=]*\x1b\\\\")
"""The part of a notice that users do not see."""
_LINE = re.compile(f"(?:\x1b_2\x1b\\\\)?{NOTICE_MARK}(?![=/+])([A-Za-z0-9+/=]*)\x1b\\\\.*\n")
"""A notice with its sentence, and with `text.ERROR_MARK` if that is for standard error."""


class NoticeKind(StrEnum):
    """What a notice is about."""

    CHANGED_VARIABLE = "changed variable"
    CHANGED_ARGUMENT = "changed argument"
    REPEATED_DRAWS = "repeated draws"
    COMPARED_COPY = "compared copy"
    SHARED_VALUE = "shared value"
    INCOMPLETE_COPY = "incomplete copy"
    CHANGED_PROCESS = "changed process"
    NOT_CACHED = "not cached"
    NO_OUTPUT = "no output"
    NOT_IN_KEY = "not in key"
    MISALIGNED = "misaligned"
    SHARED_GENERATORS = "shared generators"
    IMPORTED_MODULES = "imported modules"
    COSTLY_COPIES = "costly copies"
    DECLINED_ITEMS = "declined items"
    FINDINGS = "findings"
    """It has no sentence, and is none of the notices of its step: see `findings.py`."""
    WARNING = "warning"
    """A line of any warning that Python shows only once in a process. Its values identify the line."""


_DOUBTS = frozenset(
    (
        *(NoticeKind.CHANGED_VARIABLE, NoticeKind.CHANGED_ARGUMENT, NoticeKind.CHANGED_PROCESS),
        *(NoticeKind.REPEATED_DRAWS, NoticeKind.SHARED_GENERATORS),
        *(NoticeKind.COMPARED_COPY, NoticeKind.SHARED_VALUE, NoticeKind.INCOMPLETE_COPY),
    )
)
REPEATED_CALLS = "repeated calls"
"""A value of a notice about declined items. Without it, they have only taken longer."""


class Notice(msgspec.Struct, frozen=True, omit_defaults=True):
    """Something that the user should know about a step.

    Attributes:
        kind: A value of NoticeKind.
        values: What it concerns, such as the names of a function and of a variable.
        text: The sentence for the user.
        file: The file of the user's function. Empty if the notice is not about a function.
        line: The first line of that function.
        category: The name of its class as a warning. Empty: it is only printed.
    """

    kind: str
    values: tuple[str, ...]
    text: str
    file: str = ""
    line: int = 0
    category: str = ""

    @property
    def subject(self) -> str:
        """A text that is equal for notices that repeat each other, whatever their words are."""
        return repr((str(self.kind), self.values, self.file, self.line))

    @property
    def is_doubt(self) -> bool:
        """Whether it says that a result may differ from plain Python's."""
        return self.kind in _DOUBTS

    @property
    def is_advice(self) -> bool:
        """Whether it is only about speed."""
        if self.kind == NoticeKind.DECLINED_ITEMS:
            return REPEATED_CALLS not in self.values
        return self.kind == NoticeKind.COSTLY_COPIES

    def as_output(self) -> str:
        """Return the line for the output of a step."""
        if self.kind == NoticeKind.FINDINGS:
            return f"{FINDINGS_MARK}{self.values[0]}\x1b\\"
        data = base64.b64encode(msgspec.json.encode(self)).decode()
        place = f"{self.file}:{self.line}: " if self.file else ""
        category = f"{self.category}: " if self.category else ""
        shown = f"{place}{category}{self.text}".replace("\n", " ")
        return f"{NOTICE_MARK}{data}\x1b\\{shown}\n"


def notices_in(printed: str) -> list[Notice]:
    """Return the notices in the output of a step."""
    if NOTICE_MARK not in printed:
        return []
    return [notice for data in _LINE.findall(printed) if (notice := _decoded(data)) is not None]


def without_notices(printed: str, is_left_out: Callable[[Notice], bool]) -> str:
    """Return the output of a step without some of its notices."""

    def kept(found: re.Match[str]) -> str:
        notice = _decoded(found[1])
        return "" if notice is not None and is_left_out(notice) else found[0]

    return _LINE.sub(kept, printed) if NOTICE_MARK in printed else printed


def parts_of(printed: str) -> Iterator[tuple[str, Notice | None]]:
    """Split the output of a step into its notices and the text between them."""
    start = 0
    for found in _LINE.finditer(printed):
        yield printed[start : found.start()], None
        yield found[0], _decoded(found[1])
        start = found.end()
    yield printed[start:], None


def is_repeat(notice: Notice, seen: set[str]) -> bool:
    """Return whether a set has the subject of a notice, and add it."""
    was_seen = notice.subject in seen
    seen.add(notice.subject)
    return was_seen


def _decoded(data: str) -> Notice | None:
    try:
        return msgspec.json.decode(base64.b64decode(data), type=Notice)
    except (ValueError, msgspec.MsgspecError):  # A function can print anything.
        return None


def records_in(printed: str) -> str:
    """Return only the marks of the log records in an output."""
    return "".join(LOGGED.findall(printed)) if LOG_MARK in printed else ""
