"""Reports what a batch has printed so far. Its traces only reach the notebook when it has ended.

The node asks on another thread, and only about calls that take long. So an iteration does nothing for it.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from mpreg_lab import runtime
from mpreg_lab.workflow.steps.output_codec import Print, RunningPrints, encode
from mpreg_lab.workflow.steps.text import whole

from .checkpoints import Checkpoints
from .trace import Event, Recorder, Trace

_MOST_CHARACTERS = 1 << 20
_CHARACTERS_PER_S = 500_000
"""Each report has all the text, so longer ones are sent less often."""
_PER_PRINT = 20
"""The characters that a report needs for a print besides its text."""


class PrintReporter:
    """Follows the traces of one batch.

    Args:
        ended: Receives the traces of the iterations that have ended.
        checkpoints: An ended iteration is only reported once it is saved. None: the batch has one iteration.

    Attributes:
        mark: The latest report, as a part of the output of a step. Empty: there is none.
    """

    def __init__(self, recorder: Recorder, ended: Sequence[Trace], checkpoints: Checkpoints | None = None) -> None:
        self._checkpoints = checkpoints
        self._recorder = recorder
        self._ended = ended
        self.mark = ""
        self._running: Trace | None = None
        self._length = -1
        self._due_s = 0.0
        self._count = 0

    def update(self) -> bool:
        """Make a new report if that is due, and return whether it has more than the last one."""
        running = self._recorder.trace
        if running is not self._running:  # Iterations that are briefer than the time between two calls need none.
            self._running = running
            self._length = -1
            return False
        if len(running) == self._length or runtime.monotonic() < self._due_s:
            return False
        self._length = len(running)
        traces = list(self._ended)
        ended = len(traces)
        if not any(trace is running for trace in traces):
            traces.append(running)
        prints = tuple(_prints_in(traces))
        if prints and self._checkpoints is not None and (saved := self._checkpoints.saved) < ended:
            self._checkpoints.request(ended)
            if any(saved <= each.iteration < ended for each in prints):
                self._length = -1  # It tries again.
                self._due_s = runtime.monotonic() + _PER_PRINT * len(prints) / _CHARACTERS_PER_S
                prints = tuple([each for each in prints if each.iteration < saved])
        if len(prints) <= self._count:
            return False
        self._count = len(prints)
        self.mark = encode(RunningPrints(prints))
        self._due_s = runtime.monotonic() + len(self.mark) / _CHARACTERS_PER_S
        return True


def _prints_in(traces: Sequence[Trace]) -> Iterator[Print]:
    room = _MOST_CHARACTERS
    follows_output = False
    for position, trace in enumerate(traces):
        follows_line = False
        for event, value in trace.copy():
            if event in (Event.BEHIND, Event.OTHERS, Event.MISSING):  # `Recorder.send` adds one of these.
                follows_line = True
            elif event in (Event.DISPLAY, Event.SHOW, Event.LOG):
                follows_output = True
            elif event in (Event.STDOUT, Event.STDERR) and isinstance(value, str):
                room -= len(value) + _PER_PRINT
                if room < 0:
                    return
                yield Print(position, whole(value), event == Event.STDERR, follows_line, follows_output)
