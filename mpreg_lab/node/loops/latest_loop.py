"""The loop whose items a node process has run last. Its next batch needs neither a set-up nor its classes packed."""

from __future__ import annotations

from mpreg_lab.types import RunId
from mpreg_lab.values.packing.known_classes import PackedClasses


class LatestLoop:
    """Threads use it without a lock. A loop that another one displaces is only set up again."""

    def __init__(self) -> None:
        self._classes: dict[tuple[RunId, str], PackedClasses] = {}

    def is_set_up(self, run: RunId, line: str) -> bool:
        """Whether this is the latest loop."""
        return (run, line) in self._classes

    def begin_batch(self, run: RunId, line: str) -> PackedClasses:
        """Make this the latest loop, and return the classes of its results so far."""
        classes = self._classes.get((run, line), {})
        self._classes = {(run, line): classes}
        return classes

    def forget(self, run: RunId) -> None:
        """Release the classes of a run."""
        self._classes = {loop: classes for loop, classes in self._classes.items() if loop[0] != run}
