"""Shows what the oldest running item of a `map` prints, before it has ended.

Nodes report the whole output so far, in which a progress bar can replace lines. So only complete lines are shown early,
and they are compared by their positions. A figure only gets its image at the end, so the lines below it wait.
"""

from __future__ import annotations

from collections.abc import Callable
from itertools import takewhile

from mpreg_lab import terminal
from mpreg_lab.log_records import deliver
from mpreg_lab.workflow.steps.output_codec import has_pictures, unmarked


class LiveOutput:
    """The output of one item.

    Args:
        write: Shows a part of it.
    """

    def __init__(self, write: Callable[[str], object]) -> None:
        self._write = write
        self._shown: list[str] = []
        """The text of each line that was shown."""
        self._printed = ""

    @property
    def has_begun(self) -> bool:
        """Whether a line was shown."""
        return bool(self._shown)

    def show_lines(self, printed: str) -> None:
        """Show the complete lines that are new."""
        if printed == self._printed:
            return
        self._printed = printed
        new = _complete_lines(printed)[len(self._shown) :]  # A bar that is drawn again waits for the end.
        self._shown += map(_text_of, new)
        if new:
            self._write("".join(new))
            if (stream := terminal.stdout()) is not None:
                stream.flush()

    def show_rest(self, printed: str) -> None:
        """Show all that is missing of the final output."""
        lines = _complete_lines(printed)[: len(self._shown)]
        pairs = zip(lines, self._shown, strict=False)
        changed = [line for line, earlier in pairs if _text_of(line) != earlier]
        self._write("".join(changed) + printed[sum(map(len, lines)) :])
        deliver(printed)  # A bar can have moved log records between the lines that were shown.


def _complete_lines(printed: str) -> list[str]:
    lines = (f"{line}\n" for line in printed.split("\n")[:-1])
    return list(takewhile(lambda line: not has_pictures(line), lines))


def _text_of(line: str) -> str:
    """Return what stays the same when a later bar turns the output into a screen."""
    return unmarked(line).rstrip()
