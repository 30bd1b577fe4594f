"""Warnings that point at the line of the user, also if they arise later or on another thread."""

from __future__ import annotations

import sys
import warnings
from contextvars import ContextVar
from types import FrameType
from typing import Any, NamedTuple

from . import remarks
from .warning_filters import current_filters

_NOT_OF_USERS = frozenset(("mpreg_lab", "asyncio", "concurrent", "contextlib", "importlib", "threading", "joblib"))
"""This package, and those that stand between it and the line of the user."""
_JOB = "mpreg_lab.cli.run"
"""Above it is only the script that starts the command."""
_shown: dict[Any, Any] = {}


class UserLine(NamedTuple):
    """A line of the user, for warnings that arise later or on another thread.

    Attributes:
        shown: The warnings that this execution of the line has had. Python does not repeat them.
    """

    file: str
    line: int
    shown: dict[Any, Any]

    def warn(self, text: str, category: type[Warning] = RuntimeWarning, *, is_doubt: bool = True) -> None:
        """Issue a warning at this line. Filters see this package as its module."""
        warn_at(text, category, self.file, self.line, __name__, self.shown, is_doubt=is_doubt)


started_at: ContextVar[UserLine | None] = ContextVar("mpreg_user_line", default=None)
"""In a task on the loop of a cluster, the line that has started it. In a job, its file."""


def user_line(frame: FrameType | None = None) -> UserLine:
    """Return the innermost line of the user at or above a frame, or else the one that has started the current task."""
    frame = _of_user(frame or sys._getframe(1))
    if frame is not None:
        return UserLine(frame.f_code.co_filename, frame.f_lineno, {})
    return started_at.get() or UserLine("mpreg_lab", 0, {})


def warn_caller(
    text: str, category: type[Warning] = UserWarning, *, repeats: bool = True, module: str = "", is_doubt: bool = True
) -> None:
    """Issue a warning for the innermost caller outside this package.

    Args:
        repeats: Whether Python shows it each time, also for the same line.
        module: What filters see as its module. Empty: that of the caller.
        is_doubt: See `warn_at`.
    """
    frame = _of_user(sys._getframe())
    if frame is None:
        user_line()._replace(shown={} if repeats else _shown).warn(text, category, is_doubt=is_doubt)
        return
    module = module or frame.f_globals.get("__name__", "")
    registry = None if repeats else frame.f_globals.setdefault("__warningregistry__", {})
    warn_at(text, category, frame.f_code.co_filename, frame.f_lineno, module, registry, is_doubt=is_doubt)


def warn_at(
    text: str,
    category: type[Warning],
    file: str,
    line: int,
    module: str,
    shown: dict[Any, Any] | None,
    *,
    is_doubt: bool = True,
) -> None:
    """Same as `warnings.warn_explicit`.

    Args:
        is_doubt: Whether it is about results, so that the header of the cell shows it unless a filter ignores it.
    """
    warnings.warn_explicit(text, category, file, line, module, shown)
    if is_doubt and not _is_ignored(text, category, module, line):
        remarks.note_doubt(text)


def _is_ignored(text: str, category: type[Warning], module: str, line: int) -> bool:
    def matches(pattern: Any, subject: str) -> bool:
        # The default filters of Python have texts in place of patterns.
        return pattern is None or bool(pattern == subject if isinstance(pattern, str) else pattern.match(subject))

    for action, message, kind, place, number in tuple(current_filters()):
        if issubclass(category, kind) and number in (0, line) and matches(message, text) and matches(place, module):
            return bool(action == "ignore")
    return False


def _of_user(frame: FrameType | None) -> FrameType | None:
    while frame is not None and str(frame.f_globals.get("__name__")).partition(".")[0] in _NOT_OF_USERS:
        if frame.f_globals["__name__"] == _JOB:
            return None
        frame = frame.f_back
    return frame
