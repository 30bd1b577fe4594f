"""Warnings that point at the line of the caller, above all those about deprecated names."""

from __future__ import annotations

import sys
import warnings
from collections.abc import Callable, Iterable
from importlib import import_module
from types import FrameType
from typing import Any


def warn_deprecated(what: str, *, instead: str) -> None:
    """Issue a DeprecationWarning for the innermost caller outside this package."""
    warnings.warn(f"{what} is deprecated. Use {instead} instead", DeprecationWarning, stacklevel=_caller()[1])


def warn_caller(text: str, category: type[Warning] = UserWarning, *, repeats: bool = True, module: str = "") -> None:
    """Issue a warning for the same caller.

    Args:
        repeats: Whether Python shows it each time, also for the same line.
        module: What filters see as its module. Empty: that of the caller.
    """
    frame = _caller()[0] or sys._getframe()
    module = module or frame.f_globals.get("__name__", "")
    registry = None if repeats else frame.f_globals.setdefault("__warningregistry__", {})
    warnings.warn_explicit(text, category, frame.f_code.co_filename, frame.f_lineno, module, registry)


def _caller() -> tuple[FrameType | None, int]:
    """Return the innermost frame outside this package, and its level for the function that has called this one."""
    frame: FrameType | None = sys._getframe(1)
    level = 1
    while frame is not None and frame.f_globals.get("__name__", "").partition(".")[0] == "mpreg_lab":
        frame, level = frame.f_back, level + 1
    return frame, level


def moved(names: Iterable[str], *, old: str, new: str) -> Callable[[str], Any]:
    """Return a `__getattr__` for the module `old` that finds these names in the module `new`, with a warning."""
    known = frozenset(names)

    def find(name: str) -> Any:
        if name not in known:
            raise AttributeError(f"module {old!r} has no attribute {name!r}")
        warn_deprecated(f"{old}.{name}", instead=f"{new}.{name}")
        return getattr(import_module(new), name)

    return find
