"""The exceptions of the failed steps of a run, in the process of its client."""

from __future__ import annotations

from collections.abc import Callable
from types import TracebackType

from mpreg_lab import runtime
from mpreg_lab.types import StepName
from mpreg_lab.values.payload import Payload, loaded_error


class RunErrors:
    """Exceptions by the names of their steps. Can be used from any thread.

    They are unpickled on first use, on the thread of the caller: 25,000 of them take seconds, during which the event
    loop of the client could not send heartbeats.

    Attributes:
        packed: Those that were not used yet.
        loaded: The others.
        lock: Held while exceptions are loaded, so that all threads get the same objects.
    """

    def __init__(self) -> None:
        self.packed: dict[StepName, Payload] = {}
        self.loaded: dict[StepName, Exception] = {}
        self.lock = runtime.RLock()
        self._frames: dict[int, TracebackType | None] = {}  # by the ids of the exceptions

    def add(self, step: StepName, error: Exception) -> None:
        """Keep an exception with its current traceback. It takes precedence over a packed one."""
        self._frames[id(error)] = error.__traceback__
        self.loaded[step] = error

    def load(self, step: StepName, with_notes: Callable[[Exception], Exception]) -> Exception | None:
        """Return the exception of a step, which gets its notes when it is unpickled. None: it has not arrived."""
        with self.lock:
            if step in self.packed:
                if step not in self.loaded:
                    self.add(step, with_notes(loaded_error(self.packed[step])))
                del self.packed[step]  # Last, because other threads take the lock only while something is packed.
            return self.loaded.get(step)

    def traceback_of(self, error: Exception) -> TracebackType | None:
        """Return the traceback that an exception had when it came. Raising it here adds frames."""
        return self._frames.get(id(error))
