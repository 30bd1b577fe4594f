"""Notes when the user's function starts and stops within a step, so that copies and checks do not count as its time.

Each layer that works around the function marks the call that it makes. The innermost marks count: the latest start,
and the first stop after it. A wrapper would add a frame to tracebacks and warnings.
"""

from __future__ import annotations

import math
from typing import NamedTuple

from mpreg_lab import runtime


class Counters(NamedTuple):
    """The processor time of a thread and of its process so far, and how long that thread has imported modules."""

    thread_s: float
    process_s: float
    import_s: float


class Stopwatch:
    """The marks of the latest call. The steps of a chain or a batch use it in turn.

    Attributes:
        started_s: Before the beginning of a step if that step has set no mark.
        stopped_s: Infinite until the function has stopped.
        due_s: From this time on, a mark also reads the counters. That would take too long for a brief step.
        at_start, at_stop: None if the mark was earlier than that.
        takes_turns: Whether the step may have waited for another one before its function started.
    """

    __slots__ = ("at_start", "at_stop", "due_s", "started_s", "stopped_s", "takes_turns")

    def __init__(self) -> None:
        self.started_s = -math.inf
        self.stopped_s = math.inf
        self.due_s = math.inf
        self.at_start: Counters | None = None
        self.at_stop: Counters | None = None
        self.takes_turns = False

    def start(self) -> None:
        """Note that the function is about to be called."""
        self.started_s = runtime.monotonic()
        self.stopped_s = math.inf
        self.at_start = None if self.started_s < self.due_s else read_counters()

    def stop(self) -> None:
        """Note that the function has returned or raised, unless an inner layer has done so."""
        if self.stopped_s == math.inf:
            self.stopped_s = runtime.monotonic()
            self.at_stop = None if self.stopped_s < self.due_s else read_counters()

    def cover(self, started_s: float, stopped_s: float) -> None:
        """Set both marks afterwards, for a call of the quick loop."""
        self.started_s = started_s
        self.stopped_s = stopped_s
        self.at_start = None
        self.at_stop = None


class _Imported(runtime.local):
    total_s = 0.0


imported = _Imported()
"""How long the current thread has imported modules. Only node processes measure that: see `import_times`."""


def read_counters() -> Counters:
    """Return the counters of the current thread."""
    return Counters(runtime.thread_time(), runtime.process_time(), imported.total_s)
