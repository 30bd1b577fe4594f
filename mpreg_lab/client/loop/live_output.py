"""Shows what the oldest running item of a `map` prints, before it has ended.

Nodes report the whole output so far, in which a progress bar or a second attempt can replace lines. So only complete
lines are shown early, and they are compared by their positions. A figure only gets its image at the end, so the lines
below it wait.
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
        self._shown: list[tuple[str, int]] = []
        """The text of each line that was shown, and the attempt that has printed it."""
        self._printed = ""

    @property
    def has_begun(self) -> bool:
        """Whether a line was shown."""
        return bool(self._shown)

    def show_lines(self, printed: str, attempt: int) -> None:
        """Show the complete lines that are new."""
        if printed == self._printed:
            return
        self._printed = printed
        new = []
        for position, line in enumerate(_complete_lines(printed)):
            text = _text_of(line)
            if position < len(self._shown):
                earlier, of_attempt = self._shown[position]
                if earlier == text or of_attempt == attempt:  # A bar that is drawn again waits for the end.
                    continue
            self._shown[position:] = [(text, attempt)]  # A second attempt shows all lines from the first that differs.
            new.append(line)
        if new:
            self._write("".join(new))
            if (stream := terminal.stdout()) is not None:
                stream.flush()

    def show_rest(self, printed: str, attempt: int) -> None:
        """Show all that is missing of the final output."""
        if any(of_attempt != attempt for _, of_attempt in self._shown):
            self.show_lines(printed, attempt)
        lines = _complete_lines(printed)[: len(self._shown)]
        pairs = zip(lines, self._shown, strict=False)
        changed = [line for line, (earlier, _) in pairs if _text_of(line) != earlier]
        self._write("".join(changed) + printed[sum(map(len, lines)) :])
        deliver(printed)  # A second attempt can have other log records between the same lines.


def _complete_lines(printed: str) -> list[str]:
    lines = (f"{line}\n" for line in printed.split("\n")[:-1])
    return list(takewhile(lambda line: not has_pictures(line), lines))


def _text_of(line: str) -> str:
    """Return what stays the same when a later bar turns the output into a screen."""
    return unmarked(line).rstrip()
