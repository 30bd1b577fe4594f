"""Measures the processor time and the memory of steps.

Reading the counters takes several microseconds. Steps that take less than a millisecond are therefore not measured, and
the counters are read at most once per millisecond before a step.
"""

from __future__ import annotations

from mpreg_lab import runtime
from mpreg_lab.engine.stopwatch import Counters
from mpreg_lab.system.machine import PeakMemory
from mpreg_lab.values.copies import differences
from mpreg_lab.workflow.record import MEASURED_S, Usage

from .import_times import measure_imports, stop_measuring_imports

LARGE_BYTES = 20_000_000
"""An item of a batch reports its memory if it has used this much. Others have no outcome of their own."""
FILLING_S = 0.005
"""A faster item has no time to fill that much."""


class Meter:
    """Measures the steps that a thread runs one after the other.

    Attributes:
        due_s: Call `read` before a step that begins at this time or later.
    """

    __slots__ = ("_alone", "_cpu_s", "due_s")

    def __init__(self) -> None:
        self.due_s = float("-inf")
        self._alone = False
        self._cpu_s = 0.0

    def read(self, now_s: float, *, alone: bool, only_large: bool = False) -> None:
        """Measure the usage from now on.

        Args:
            now_s: The current time.
            alone: Whether no other step is running in this process.
            only_large: Whether only a growth of LARGE_BYTES matters, as for the later items of a batch.
        """
        self.due_s, self._alone, self._cpu_s = now_s + MEASURED_S, alone, runtime.thread_time()
        # Otherwise, a thread that computes could delay this one, which releases the GIL to read files.
        if alone and _process is not None:
            _process.read(only_large=only_large)

    def usage(self, ran_s: float, *, alone: bool) -> Usage:
        """Return the usage of a step that has just ended, and has taken at least `MEASURED_S`.

        Args:
            ran_s: How long it ran, in seconds.
            alone: Whether no other step has run in this process in the meantime.
        """
        if alone and self._alone and _process is not None:
            return _process.usage()
        # Since the counter was read, the thread may also have run short steps.
        return Usage(min(ran_s, runtime.thread_time() - self._cpu_s))

    def counts_process(self, *, alone: bool) -> bool:
        """Return whether the processor time of the current step includes all threads."""
        return alone and self._alone and _process is not None

    def thread_s_until(self, counters: Counters | None) -> float:
        """Return the processor time of this thread from the last reading until a mark of the current step."""
        return 0.0 if counters is None else counters.thread_s - self._cpu_s

    def cpu_s_between(self, start: Counters | None, stop: Counters, *, alone: bool) -> float:
        """Return the processor time between two marks, as `usage` counts it. None stands for the last reading."""
        if alone and self._alone and _process is not None:
            return stop.process_s - (_process.read_s if start is None else start.process_s)
        return self.thread_s_until(stop) - self.thread_s_until(start)

    def large_growth(self, now_s: float, *, alone: bool) -> int | None:
        """Return how much the process has grown since the last reading, if that is large. Measure anew from now on."""
        grown_bytes = self.usage(0.0, alone=alone).memory_bytes or 0
        self.read(now_s, alone=alone, only_large=True)
        return grown_bytes if grown_bytes >= LARGE_BYTES else None


class _Process:
    """The counters of this process."""

    def __init__(self) -> None:
        self._cpu_s = 0.0
        self._memory = PeakMemory()
        self._memory_due_s = 0.0
        """The processor time from which the memory may have grown by much."""
        self._only_large = False

    @property
    def read_s(self) -> float:
        """The processor time at the last reading."""
        return self._cpu_s

    def read(self, *, only_large: bool) -> None:
        """Measure the usage from now on."""
        self._cpu_s = runtime.process_time()
        self._only_large = only_large
        if self._needs_memory(self._cpu_s):
            self._memory.begin()
            self._memory_due_s = self._cpu_s + FILLING_S

    def usage(self) -> Usage:
        """Return the usage since the last call of `read`."""
        cpu_s = runtime.process_time()
        usage = Usage(cpu_s - self._cpu_s)
        if self._needs_memory(cpu_s):
            usage.memory_bytes = self._memory.growth_bytes()
        return usage

    def _needs_memory(self, cpu_s: float) -> bool:
        """Reading the memory takes longer than all else that an item needs."""
        if not self._only_large:
            return True
        return cpu_s >= self._memory_due_s and self._memory.may_have_grown_by(LARGE_BYTES)


_process: _Process | None = None


def has_own_process() -> bool:
    """Return whether this process only runs steps. See `measure_process`."""
    return _process is not None


def measure_process() -> None:
    """Declare that this process only runs steps, so that its processor time and memory are those of its steps."""
    global _process
    if _process is None:
        _process = _Process()
        differences.has_program = False
        measure_imports()


def stop_measuring_process() -> None:
    """Undo `measure_process`, for a program that goes on after its node has ended."""
    global _process
    _process = None
    differences.has_program = True
    stop_measuring_imports()
