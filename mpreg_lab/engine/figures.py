"""Turns the figures that a step has drawn with pyplot into images, which travel as a part of its output."""

from __future__ import annotations

import builtins
import sys
from bisect import bisect_right
from collections import OrderedDict
from typing import Any

from mpreg_lab import runtime
from mpreg_lab.inline_figures import Formats, current_formats, image_of
from mpreg_lab.step_context import place_of_step
from mpreg_lab.types import RunId
from mpreg_lab.workflow.steps.output_codec import Figure, Part, Text, encode
from mpreg_lab.workflow.steps.text import MOST_FIGURES, whole

from .program import program

_MOST_RUNS = 64


def is_in_kernel() -> bool:
    """Whether this process is a kernel of Jupyter."""
    application = getattr(sys.modules.get("ipykernel.kernelapp"), "IPKernelApp", None)
    return application is not None and bool(application.initialized())


class Painter:
    """Renders figures for a caller who will see them.

    Attributes:
        knows_caller: Whether this process follows the settings of the program, which give it `display` in a notebook.
        display_key: The `DISPLAY_KEY` of that program.
        is_for_kernel: Whether that program is a kernel, and not a shell in a terminal.
        formats: The settings of its inline backend.
    """

    def __init__(self) -> None:
        self.knows_caller = False
        self.display_key = ""
        self.is_for_kernel = False
        self.formats = Formats()
        self._keys: OrderedDict[RunId, list[int]] = OrderedDict()
        """For each of the latest runs, the sorted keys of the steps of its first figures."""
        self._lock = runtime.Lock()  # The text layout of matplotlib is not thread-safe.

    def output_for(self, figure: Any, run: RunId, key: int) -> Figure | Text:
        """Return the part that stands for a figure in the output of a step."""
        if (self.knows_caller or program.is_here) and not hasattr(builtins, "display"):
            return Figure()
        is_empty = figure.get_children() == [figure.patch]  # As after `plt.figure()` and `table.plot()`.
        if is_empty and (self.is_for_kernel or is_in_kernel()):  # Other callers must be told where their figure went.
            return Text(f"{figure!r}\n")
        with self._lock:
            if not self._is_among_first(run, key):
                return Figure()
            formats = current_formats() if is_in_kernel() else self.formats if self.is_for_kernel else None
            try:
                return Figure(image_of(figure, formats))
            except Exception as error:  # noqa: BLE001  # As in a notebook, the function itself has succeeded.
                return Text(whole(f"a figure cannot be drawn: {type(error).__name__}: {error!s:.500}\n"))

    def may_display(self, run: RunId, key: int) -> bool:
        """Count a displayed value, apart from the figures, and return whether it is among the first of its run."""
        with self._lock:
            return self._is_among_first(RunId(f"{run} displays"), key)

    def _is_among_first(self, run: RunId, key: int) -> bool:
        """Count a figure. Steps end in any order, so only those before its own can push it over the limit."""
        keys = self._keys.setdefault(run, [])
        if len(self._keys) > _MOST_RUNS:
            self._keys.popitem(last=False)
        position = bisect_right(keys, key)
        keys.insert(position, key)
        del keys[MOST_FIGURES:]
        return position < MOST_FIGURES


painter = Painter()


class StepFigures:
    """The figures of the current step.

    Attributes:
        open: The managers of its open figures, as pyplot keeps them.
        shown: The parts for those that `plt.show()` has closed, and for displayed values.
        has_cleared: Whether it has cleared the output of the cell. Its displays are an animation then, and cannot wait.
    """

    def __init__(self) -> None:
        self.open: OrderedDict[Any, Any] = OrderedDict()
        self.shown: list[Part] = []
        self.has_cleared = False
        self._has_asked_painter = False
        found = place_of_step()
        self._run = RunId("")
        self._key = 0
        if found is not None:
            self._run = found[0][0]
            self._key = found[1][1]

    @property
    def are_used(self) -> bool:
        """Whether the step may have drawn or displayed something. Listing the open figures does not count."""
        return bool(self.open or self.shown or self.has_cleared or self._has_asked_painter)

    def close(self) -> list[Figure | Text]:
        """Close the open figures, and return their parts."""
        managers = list(self.open.values())
        self.open.clear()
        return [self.part_for(manager.canvas.figure) for manager in managers]

    def part_for(self, figure: Any) -> Figure | Text:
        """See `Painter.output_for`."""
        self._has_asked_painter = True
        return painter.output_for(figure, self._run, self._key)

    def may_display(self) -> bool:
        """See `Painter.may_display`."""
        self._has_asked_painter = True
        return painter.may_display(self._run, self._key)

    def added_to(self, printed: str) -> str:
        """Return the output with the shown figures in place of their empty marks, followed by the open ones."""
        first, *texts = printed.split(encode(Figure()), len(self.shown))
        # The marks of the last ones are missing if the output was cut.
        texts += [""] * (len(self.shown) - len(texts))
        shown = [encode(part) + text for part, text in zip(self.shown, texts, strict=True)]
        still_open = [Figure(part.image, is_open=True) if isinstance(part, Figure) else part for part in self.close()]
        return "".join([first, *shown, encode(*still_open)])
