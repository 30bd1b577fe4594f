"""The one place that decides what an error in drawing a view does: it ends the view, and never the user's work."""

from __future__ import annotations

import os
import sys
import traceback
import weakref
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, ParamSpec, TypeVar

from mpreg_lab import runtime, terminal
from mpreg_lab.support.weak_set import WeakSet
from mpreg_lab.view.formats.style import line
from mpreg_lab.workflow.steps.masking import Mask

P = ParamSpec("P")
T = TypeVar("T")

STRICT_SETTING = "MPREG_LAB_STRICT_VIEWS"
"""If this environment variable is 1, errors of views are raised."""


class ViewGuard:
    """Draws the views of one run or one progress line, on any thread, until one of them fails.

    Attributes:
        has_failed: Whether one has failed. Its owner then shows text.
        widgets: They are closed then, because they would show an earlier state for ever.
    """

    def __init__(self) -> None:
        self.has_failed = False
        self.widgets = WeakSet[Any]()
        self._strict_error: Exception | None = None
        self._lock = runtime.Lock()

    def draw(self, function: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> T | None:
        """Call a function that draws, and return its result. None: it has failed, or an earlier one has."""
        self.raise_if_strict()
        if self.has_failed:
            return None
        return self._attempt(partial(function, *args, **kwargs))

    def write(self, text: Callable[[], T]) -> T | None:
        """Return the text form of a view, or None if that fails. It is also tried after another view has failed."""
        return self._attempt(text)

    def raise_if_strict(self) -> None:
        """Raise the error of a strict view again, so that it reaches the cell from another thread."""
        if self._strict_error is not None:
            raise self._strict_error

    def _attempt(self, function: Callable[[], T]) -> T | None:
        try:
            return function()
        except Exception as error:  # A view can fail in any way, and is worth less than the work that it shows.
            if os.environ.get(STRICT_SETTING) == "1":
                self._strict_error = error
                raise
            self._give_up(error)
            return None

    def _give_up(self, error: Exception) -> None:
        with self._lock:
            if self.has_failed:
                return
            self.has_failed = True
        cause = line(Mask().message(traceback.format_exception_only(error)[0]), 300)
        message = (
            f"The view of this run failed, so it is shown as text. The run is not affected. The cause: {cause}. "
            f"For a traceback, set the environment variable {STRICT_SETTING}=1\n"
        )
        terminal.write(message, sys.stderr)
        for widget in self.widgets:
            with suppress(Exception):  # The library of the widgets may be what has failed.
                widget.close()


_guards = weakref.WeakKeyDictionary[object, ViewGuard]()


def guard_of(run: object, default: ViewGuard | None = None) -> ViewGuard:
    """Return the guard that all views of a run share, so that its failure is reported once.

    Args:
        default: The guard for a run that has none yet. None: a new one.
    """
    return _guards.setdefault(run, default or ViewGuard())
