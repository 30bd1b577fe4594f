"""The log records of a step on a node process, until they leave with its output.

The output keeps records in order, but it may never arrive. So each record is also noted in memory that survives a
crash, and the records are posted directly to the program if the step is cancelled or logs very much. A record can
therefore arrive in several ways. The program handles it only the first time: see `log_records.deliver`.
"""

from __future__ import annotations

import itertools
import os
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING

from mpreg_lab import runtime
from mpreg_lab.log_records import deliver
from mpreg_lab.protocol.messages import CallFailed, CallReturned, Outcome
from mpreg_lab.system import HAS_FORKS

if TYPE_CHECKING:
    from .fork_records import ForkRecords

HELD_LIMIT = 1 << 20
"""The characters of records that wait for the end of a step, about 600 for each. They are part of each report."""


class _Outlet:
    """The ways from a node process to its program that do not depend on a step.

    Attributes:
        post: Sends the mark of a record. It has left the process when this returns.
        note: Receives the number of a StepLog and a mark, or an empty text when its records have left.
        forks: The way from the processes that this one forks. None: it has none, or no handler needs it.
    """

    def __init__(self) -> None:
        self.post: Callable[[str], object] = lambda _: None
        self.note: Callable[[int, str], object] = lambda _number, _mark: None
        self.forks: ForkRecords | None = None
        self._pid = 0

    def open(self, post: Callable[[str], object]) -> None:
        """Let this process post records."""
        self.post = post
        self._pid = os.getpid()

    def open_to_forks(self) -> None:
        """Let later forks of this process post records through it."""
        if self.is_open and self.forks is None and HAS_FORKS:
            from .fork_records import ForkRecords  # Most programs have no handler that needs it.

            self.forks = ForkRecords(self.post)

    @property
    def is_open(self) -> bool:
        """False in the program. Also in a fork, whose messages would get between those of its parent."""
        return self._pid == os.getpid()


outlet = _Outlet()
_numbers = itertools.count()


class StepLog:
    """The records of one attempt. Thread-safe.

    Attributes:
        is_ahead: Whether it runs iterations of a cell that the notebook may discard or repeat if they are cancelled.
    """

    def __init__(self) -> None:
        self.is_ahead = False
        self._number = next(_numbers)
        self._lock = runtime.Lock()
        self._held: list[str] = []
        self._length = 0
        self._is_released = False

    def add(self, mark: str, *, is_limited: bool) -> bool:
        """Add a record. Return whether it belongs in the output. Otherwise, it has been posted."""
        with self._lock:
            self._held.append(mark)
            self._length += len(mark)
            if self._is_released or (is_limited and self._length > HELD_LIMIT):
                self._release()
                return False
            if len(mark) <= HELD_LIMIT:
                outlet.note(self._number, mark)
            return True

    def cancel(self) -> None:
        """Post the records so far, and later ones at once, because the output will be discarded."""
        if not self.is_ahead:
            with self._lock:
                self._release()

    def end(self) -> None:
        """Note that the records have left with the output."""
        if self._length:
            outlet.note(self._number, "")

    def _release(self) -> None:
        self._is_released = True
        for mark in self._held:
            outlet.post(mark)
        self._held.clear()


def deliver_discarded(outcomes: Iterable[Outcome]) -> None:
    """Pass on the records of calls that were cancelled, but had ended before their node heard of that."""
    for outcome in outcomes:
        if isinstance(outcome, CallReturned | CallFailed):
            deliver(outcome.printed)
