"""Which results the nodes can discard, because the client has deleted their runs or futures."""

from __future__ import annotations

import weakref
from collections import deque
from collections.abc import Sequence
from contextlib import suppress

from mpreg_lab.protocol.messages import Forget
from mpreg_lab.types import RunId, StepName

from .run import Run
from .step_queue import SubmittedStep


class _KnownRun(weakref.ref[Run]):
    """A weak reference to a run. When the run is deleted, its reference is added to a queue.

    The callback is a C function: an interrupt in a Python function would be ignored there.
    """

    __slots__ = ("id", "released")
    id: RunId
    released: list[StepName]
    """The steps whose results are no longer needed. Forget has no reply, so it is repeated on a new connection."""


class _KnownStep(weakref.ref[SubmittedStep]):
    """The same for a single call."""

    __slots__ = ("name", "run")
    run: RunId
    name: StepName


class Releases:
    """Watches the runs and single calls of a client without keeping them alive. Can be used from any thread.

    Attributes:
        deleted_runs, deleted_steps: What `take` has yet to report.
    """

    def __init__(self) -> None:
        self.deleted_runs: deque[weakref.ref[Run]] = deque()
        self.deleted_steps: deque[weakref.ref[SubmittedStep]] = deque()
        self._runs: dict[RunId, _KnownRun] = {}
        self._steps: set[_KnownStep] = set()  # A weak reference calls back only while it exists itself.

    def watch(self, run: Run) -> None:
        """Let the nodes discard the results of a run when it is deleted."""
        known = _KnownRun(run, self.deleted_runs.append)
        known.id = run.id
        known.released = []
        self._runs[run.id] = known

    def release_with(self, step: SubmittedStep) -> None:
        """Let the nodes discard the result of a single call when it is deleted."""
        known = _KnownStep(step, self.deleted_steps.append)
        known.run = step.run.id
        known.name = step.name
        self._steps.add(known)

    def has_run(self, run: Run) -> bool:
        """Whether this object is watched. A run from a store can have the same id."""
        known = self._runs.get(run.id)
        return known is not None and known() is run

    def has_id(self, run_id: RunId) -> bool:
        """Whether a run with this id is watched."""
        return run_id in self._runs

    def kept(self) -> list[RunId]:
        """Return the runs that still exist."""
        # Other threads add runs, which would end an iteration over the dictionary itself.
        return [known.id for known in list(self._runs.values()) if known() is not None]

    def release(self, run_id: RunId, steps: Sequence[StepName]) -> Forget:
        """Return the message that discards results. Without steps, it discards all of the run."""
        if (known := self._runs.get(run_id)) is not None:
            known.released += steps
        return Forget(run_id, tuple(steps))

    def repeated(self) -> list[Forget]:
        """Return the messages for a new connection, because those over the old one may have been lost."""
        return [Forget(known.id, tuple(known.released)) for known in list(self._runs.values()) if known.released]

    def take(self) -> list[Forget]:
        """Return the messages for all that was deleted since the last call."""
        steps: dict[RunId, list[StepName]] = {}
        with suppress(IndexError):  # Another thread has emptied the queue.
            while self.deleted_steps and isinstance(step := self.deleted_steps.popleft(), _KnownStep):
                self._steps.discard(step)
                steps.setdefault(step.run, []).append(step.name)
        with suppress(IndexError):
            while self.deleted_runs and isinstance(run := self.deleted_runs.popleft(), _KnownRun):
                del self._runs[run.id]
                steps[run.id] = []
        return [self.release(run_id, names) for run_id, names in steps.items()]
