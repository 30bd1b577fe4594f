"""Notices: what this package tells the user about a step or a run, as data.

The notice of a step is a line in its output: see `output_codec.py`. Those of a run are in `RunRecord.notices`. Code
reads the data, and never the sentence.
"""

from __future__ import annotations

from collections.abc import Iterable
from enum import StrEnum

import msgspec


class NoticeKind(StrEnum):
    """What a notice is about."""

    CHANGED_VARIABLE = "changed variable"
    CHANGED_ARGUMENT = "changed argument"
    REPEATED_DRAWS = "repeated draws"
    COMPARED_COPY = "compared copy"
    SHARED_VALUE = "shared value"
    SHARED_CONNECTION = "shared connection"
    UNCOPIED_TASKS = "uncopied tasks"
    INCOMPLETE_COPY = "incomplete copy"
    CHANGED_PROCESS = "changed process"
    NOT_CACHED = "not cached"
    NO_OUTPUT = "no output"
    THREAD_OUTPUT = "thread output"
    NOT_APPENDED = "not appended"
    NOT_IN_KEY = "not in key"
    MISALIGNED = "misaligned"
    SHARED_GENERATORS = "shared generators"
    IMPORTED_MODULES = "imported modules"
    COSTLY_COPIES = "costly copies"
    DECLINED_ITEMS = "declined items"
    LOST_CHANGE = "lost change"
    SHARED_FILE = "shared file"
    WITHDRAWN = "withdrawn"
    """Its values are the steps and fan-outs whose results are invalid. It is not shown: reading one raises its text."""
    CODE = "code"
    """What was said about the text or the inputs of a workflow, or about a parallel loop."""
    ASSIGNMENT = "assignment"
    """A variable of the notebook does not have the value that plain Python would leave in it."""
    OUTDATED = "outdated"
    """The run has used an earlier version of a function, or a result whose code or inputs had changed."""
    WARNING = "warning"
    """A line of any warning that Python shows only once in a process. Its values identify the line."""


_DOUBTS = frozenset(
    (
        *(NoticeKind.CHANGED_VARIABLE, NoticeKind.CHANGED_ARGUMENT, NoticeKind.CHANGED_PROCESS),
        *(NoticeKind.REPEATED_DRAWS, NoticeKind.SHARED_GENERATORS),
        *(NoticeKind.COMPARED_COPY, NoticeKind.SHARED_VALUE, NoticeKind.SHARED_CONNECTION, NoticeKind.INCOMPLETE_COPY),
        *(NoticeKind.LOST_CHANGE, NoticeKind.SHARED_FILE, NoticeKind.CODE, NoticeKind.ASSIGNMENT),
        NoticeKind.UNCOPIED_TASKS,
    )
)
REPEATED_CALLS = "repeated calls"
"""A value of a notice about declined items. Without it, they have only taken longer."""


class Notice(msgspec.Struct, frozen=True, omit_defaults=True):
    """Something that the user should know about a step or a run.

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
        """Whether it concerns a result."""
        return self.kind in _DOUBTS

    @property
    def is_advice(self) -> bool:
        """Whether it is only about speed."""
        if self.kind == NoticeKind.DECLINED_ITEMS:
            return REPEATED_CALLS not in self.values
        return self.kind == NoticeKind.COSTLY_COPIES

    @property
    def shown(self) -> str:
        """The line that users see."""
        place = f"{self.file}:{self.line}: " if self.file else ""
        category = f"{self.category}: " if self.category else ""
        return f"{place}{category}{self.text}".replace("\n", " ")


def as_notices(kind: NoticeKind, texts: Iterable[str]) -> list[Notice]:
    """Return notices of a run for sentences that name their subjects themselves."""
    return [Notice(kind, (), str(text)) for text in texts]


def is_repeat(notice: Notice, seen: set[str]) -> bool:
    """Return whether a set has the subject of a notice, and add it."""
    was_seen = notice.subject in seen
    seen.add(notice.subject)
    return was_seen
