"""Shows the prints, warnings and figures of a run under its cell, in the order of the lines."""

from __future__ import annotations

import contextvars
import threading
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager

from mpreg_lab import terminal
from mpreg_lab.client.runs.run import Run
from mpreg_lab.types import StepName
from mpreg_lab.view.formats.values import is_picture
from mpreg_lab.workflow.record import RunStatus, StepStatus
from mpreg_lab.workflow.steps.text import FIGURE, FIGURE_MARK, OPEN_FIGURE_MARK, figure_mark, unmarked

MOST_CHARACTERS = 100_000
"""How much text a cell shows. The notebook is saved with it."""
_EVERY_S = 0.25


def line_of(step: str, lines: Mapping[StepName, int]) -> int:
    """Return the line of the cell that defines a step, from 1. Return 0 if there is none."""
    if step in lines:
        return lines[StepName(step)]
    # The steps of a fan-out over a result were unknown when the cell was parsed.
    return lines.get(StepName(step.rpartition("[")[0]), 0)


def say_if_cached(run: Run, printing: Iterable[StepName]) -> None:
    """Name the lines whose prints are missing because their step did not run."""
    record = run.record
    for name in printing:
        if cached := [step for step in record.members(name) if record.steps[step].status is StepStatus.CACHED]:
            terminal.say(f"line {line_of(cached[0], run.cell[1])}: its step is cached, so it has not printed again")


class StepOutput:
    """Writes the output of each step once, when it has ended and those of all earlier lines have.

    Args:
        has_view: Whether the cell also shows a view, which contains the figures that the run returns.
    """

    def __init__(self, run: Run, *, has_view: bool) -> None:
        self._run = run
        self._has_view = has_view
        self._written: set[int] = set()
        self._notes: set[str] = set()
        self._room = MOST_CHARACTERS
        self._places: list[tuple[int, int]] = []
        """The line and the key of the steps whose turn has not come, last first."""
        self._count = 0
        self._open = ""
        """The figures that steps have left open. As in Python, they wait for `plt.show()` or the end of the cell."""

    @contextmanager
    def following(self) -> Iterator[None]:
        """Write the output while the cell waits in this context, and the rest at its end."""
        over = threading.Event()

        def follow() -> None:
            while not over.wait(_EVERY_S):
                self._write_ended()

        # The context identifies the cell for the kernel.
        here = contextvars.copy_context().run
        thread = threading.Thread(target=here, args=(follow,), name="mpreg-output", daemon=True)
        try:
            thread.start()
            yield
        finally:
            over.set()
            if thread.is_alive():
                thread.join()
            for key in sorted(self._run.record.table.printed.copy(), key=self._place):
                self._write(key)
            self._show(self._open)

    def _place(self, key: int) -> tuple[int, int]:
        return line_of(self._run.record.table.names[key], self._run.cell[1]), key

    def _write_ended(self) -> None:
        run = self._run
        table = run.record.table
        if not table.printed:
            return
        count = min(len(table.names), len(table.status))  # Another thread may be adding rows.
        if count > self._count:
            self._places += map(self._place, range(self._count, count))
            self._places.sort(reverse=True)
            self._count = count
        # These lines can still get steps, so the lines below them wait for the end of the run.
        growing = [line_of(each.step.name, run.cell[1]) for each in run.template.fan_outs] if run.template else []
        while self._places:
            line, key = self._places[-1]
            if not table.status[key].ended or line > min(growing, default=line) or self._may_return_figure(key):
                return
            self._write(key)
            self._places.pop()

    def _may_return_figure(self, key: int) -> bool:
        record = self._run.record
        if not self._has_view or len(FIGURE.findall(record.table.printed.get(key, ""))) != 1:
            return False
        return any(record.table.names[key] in record.members(name) for name in self._run.plan.returns)

    def _is_figure_in_view(self, key: int) -> bool:
        run = self._run
        if run.status is not RunStatus.DONE or not self._may_return_figure(key):
            return False
        return is_picture(run._shown(run.record.table.names[key]))

    def _write(self, key: int) -> None:
        printed = self._run.record.table.printed.get(key)
        if not printed or key in self._written:
            return
        self._written.add(key)
        if self._is_figure_in_view(key):
            printed = FIGURE.sub("", printed)
        printed, mark, figures = printed.partition(OPEN_FIGURE_MARK)
        if FIGURE_MARK in printed:
            printed = printed.replace(FIGURE_MARK, self._open + FIGURE_MARK, 1)
            self._open = ""
        self._open += mark + figures
        self._show(printed)

    def _show(self, printed: str) -> None:
        for position, part in enumerate(FIGURE.split(terminal.without_repeats(printed, self._notes))):
            if position % 2:
                terminal.write(figure_mark(part))
            elif self._room >= 0:
                self._write_text(part)

    def _write_text(self, printed: str) -> None:
        text = unmarked(printed)
        if len(text) <= self._room:
            terminal.write(printed)
        else:
            terminal.write(text[: self._room])
            terminal.say(f"\n[... A cell shows {MOST_CHARACTERS:,} characters. For all: run.print_output()]")
        self._room -= len(text)
