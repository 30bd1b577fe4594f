"""Warnings that point at the line of the caller, above all those about deprecated names."""

from __future__ import annotations

import sys
import warnings
from collections.abc import Callable, Iterable
from contextvars import ContextVar
from importlib import import_module
from types import FrameType
from typing import Any, NamedTuple

_NOT_OF_USERS = frozenset(("mpreg_lab", "asyncio", "concurrent", "contextlib", "importlib", "threading", "joblib"))
"""This package, and those that stand between it and the line of the user."""
_shown: dict[Any, Any] = {}


class UserLine(NamedTuple):
    """A line of the user, for warnings that arise later or on another thread.

    Attributes:
        shown: The warnings that this execution of the line has had. Python does not repeat them.
    """

    file: str
    line: int
    shown: dict[Any, Any]

    def warn(self, text: str, category: type[Warning] = RuntimeWarning) -> None:
        """Issue a warning at this line. Filters see this package as its module."""
        warnings.warn_explicit(text, category, self.file, self.line, __name__, self.shown)


started_at: ContextVar[UserLine | None] = ContextVar("mpreg_user_line", default=None)
"""In a task on the loop of a cluster, the line that has started it."""


def user_line(frame: FrameType | None = None) -> UserLine:
    """Return the innermost line of the user at or above a frame, or else the one that has started the current task."""
    frame = _of_user(frame or sys._getframe(1))
    if frame is not None:
        return UserLine(frame.f_code.co_filename, frame.f_lineno, {})
    return started_at.get() or UserLine("mpreg_lab", 0, {})


def warn_deprecated(what: str, *, instead: str) -> None:
    """Issue a DeprecationWarning for the innermost caller outside this package."""
    warn_caller(f"{what} is deprecated. Use {instead} instead", DeprecationWarning, repeats=False)


def warn_caller(text: str, category: type[Warning] = UserWarning, *, repeats: bool = True, module: str = "") -> None:
    """Issue a warning for the same caller.

    Args:
        repeats: Whether Python shows it each time, also for the same line.
        module: What filters see as its module. Empty: that of the caller.
    """
    frame = _of_user(sys._getframe())
    if frame is None:
        user_line()._replace(shown={} if repeats else _shown).warn(text, category)
        return
    module = module or frame.f_globals.get("__name__", "")
    registry = None if repeats else frame.f_globals.setdefault("__warningregistry__", {})
    warnings.warn_explicit(text, category, frame.f_code.co_filename, frame.f_lineno, module, registry)


def _of_user(frame: FrameType | None) -> FrameType | None:
    while frame is not None and str(frame.f_globals.get("__name__")).partition(".")[0] in _NOT_OF_USERS:
        frame = frame.f_back
    return frame


def moved(names: Iterable[str], *, old: str, new: str) -> Callable[[str], Any]:
    """Return a `__getattr__` for the module `old` that finds these names in the module `new`, with a warning."""
    known = frozenset(names)

    def find(name: str) -> Any:
        if name not in known:
            raise AttributeError(f"module {old!r} has no attribute {name!r}")
        warn_deprecated(f"{old}.{name}", instead=f"{new}.{name}")
        return getattr(import_module(new), name)

    return find
