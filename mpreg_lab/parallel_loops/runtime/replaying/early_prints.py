"""Shows what the iteration whose turn has come prints on its node, before its result has arrived.

The iteration then has its turn as usual: it is replayed, or runs again in the notebook. What it writes meanwhile is
left out as far as it equals the text that was shown. A print waits for the replay if Python would show something
before it that only the replay has, such as a figure or the print of a line in the notebook.
"""

from __future__ import annotations

import ast
import sys
from collections.abc import Container, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext, redirect_stderr, redirect_stdout
from functools import cached_property
from itertools import groupby, takewhile
from operator import eq
from typing import Any, TextIO

from mpreg_lab.engine.output import current_output
from mpreg_lab.parallel_loops.analysis.division import HOISTED, DividedLoop, Line, LoopPart, lines_in
from mpreg_lab.parallel_loops.runtime.reading.prefetch import Iteration
from mpreg_lab.workflow.steps.output_codec import Print, RunningPrints, find

from .replay import Player, is_warning

_NOTHING_SHOWN = nullcontext()


class EarlyPrints:
    """The prints of one parallel run that were shown before their replay."""

    def __init__(self, division: DividedLoop) -> None:
        self._division = division
        self._shown: dict[int, tuple[str, str]] = {}
        """The standard output and the standard error of iterations, by their numbers."""
        self._warnings: set[str] = set()
        self._report = ""

    def show(
        self, report: str, iterations: Sequence[Iteration], first: int, player: Player, *, is_last: bool = False
    ) -> None:
        """Show the new prints of a batch whose first iteration has its turn.

        Args:
            report: What its step has printed so far.
            first: The number of that iteration in its loop.
            player: It shows each warning once.
            is_last: Whether the loop ends without the result, so that no print can wait.
        """
        if report == self._report and not is_last:
            return
        self._report = report
        prints: Iterable[Print] = [each for part in find(report, RunningPrints) for each in part.prints]
        if not is_last:
            loud = (at for at, each in enumerate(iterations) if each.printed or any(ran.printed for ran in each.ahead))
            quiet = next(loud, len(iterations))
            prints = takewhile(lambda each: each.iteration < quiet and self._is_in_order(each), prints)
        for position, own in groupby(prints, lambda each: each.iteration):
            self._write(first + position, own, player)
        sys.stdout.flush()
        sys.stderr.flush()

    def _is_in_order(self, printed: Print) -> bool:
        if printed.follows_output:
            return False
        if printed.iteration:
            return not self._notebook_prints
        return not (printed.follows_line and self._notebook_prints_above_work)

    @cached_property
    def _notebook_prints(self) -> bool:
        """Whether a line that runs in order may print."""
        return any(any(_calls_in_notebook(line)) for line in lines_in(self._division.lines))

    @cached_property
    def _notebook_prints_above_work(self) -> bool:
        """Whether such a line can run before a part of the work of its iteration."""
        lines = list(lines_in(self._division.lines))
        for position, line in enumerate(lines):
            calls = list(_calls_in_notebook(line))
            if calls and any(each.hoisted or each.part is LoopPart.WORK for each in lines[position + 1 :]):
                return True
            # In `best = max(best, train(x))`, the call follows the work.
            if line.hoisted and not all(_count_hoisted(call) == len(line.hoisted) for call in calls):
                return True
            is_loop = isinstance(line.node, ast.For | ast.While)  # Its last line comes before its first one too.
            if is_loop and line.blocks and any(any(_calls_in_notebook(each)) for each in lines_in([line])):
                return True
        return False

    def _write(self, number: int, prints: Iterable[Print], player: Player) -> None:
        stdout, stderr = self._shown.get(number, ("", ""))
        streams = _WithoutShown(sys.stdout, stdout), _WithoutShown(sys.stderr, stderr)
        texts: tuple[list[str], list[str]] = [], []
        for each in prints:
            if each.is_error and is_warning(each.text):
                player.write_error(each.text)
                self._warnings.add(each.text)
            else:
                streams[each.is_error].write(each.text)
                texts[each.is_error].append(each.text)
        # A second attempt begins with less than was shown.
        self._shown[number] = streams[0].shown or "".join(texts[0]), streams[1].shown or "".join(texts[1])

    def turn(self, number: int) -> AbstractContextManager[None]:
        """Return the context in which an iteration has its turn."""
        return _without(*self._shown.pop(number), self._warnings) if number in self._shown else _NOTHING_SHOWN


@contextmanager
def _without(stdout: str, stderr: str, warnings: Container[str]) -> Iterator[None]:
    streams: tuple[Any, Any] = _WithoutShown(sys.stdout, stdout), _WithoutShown(sys.stderr, stderr, warnings)
    try:
        with redirect_stdout(streams[0]), redirect_stderr(streams[1]):
            yield
    finally:
        streams[0].shown = streams[1].shown = ""  # A log handler can keep a stream.


class _WithoutShown:
    """A stream that leaves out the text with which it begins. From the first line that differs, it writes everything.

    Args:
        warnings: These were shown too, and are left out anywhere.

    Attributes:
        shown: That text. Empty once the stream has written something.
    """

    def __init__(self, stream: TextIO, shown: str, warnings: Container[str] = ()) -> None:
        self._stream = stream
        self._warnings = warnings
        self.shown = shown
        self._matched = 0

    def write(self, text: str) -> int:
        shown = self.shown
        if not isinstance(text, str) or current_output() is not None:  # Steps on threads pass here too.
            return self._stream.write(text)
        if text in self._warnings:
            return len(text)
        if not shown:
            return self._stream.write(text)
        start = self._matched
        if shown.startswith(text, start):
            self._matched += len(text)
            return len(text)
        self.shown = ""
        equal = sum(takewhile(bool, map(eq, shown[start:], text)))
        if start + equal < len(shown):
            line = shown[: start + equal].rpartition("\n")[2]
            self._stream.write(line if shown.endswith("\n") else f"\n{line}")
        self._stream.write(text[equal:])
        return len(text)

    def writelines(self, lines: Iterable[str]) -> None:
        for line in lines:
            self.write(line)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._stream, name)


def _calls_in_notebook(line: Line) -> Iterator[ast.Call]:
    """Yield the calls of a line that runs after the work, unless it only stores."""
    if line.part is LoopPart.AFTER and not line.only_stores:
        yield from (node for node in ast.walk(line.node) if isinstance(node, ast.Call))


def _count_hoisted(call: ast.Call) -> int:
    return sum(isinstance(node, ast.Name) and node.id == HOISTED for node in ast.walk(call))
