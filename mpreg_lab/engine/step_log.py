"""How log records leave a node process.

Each record is posted at once, so it survives a crash. The program holds it until the output of its step has a mark for
it, which keeps records in the order of plain Python. See `cluster/log_inbox.py` for the other end.
"""

from __future__ import annotations

import itertools
import json
import os
from collections.abc import Callable, Iterable
from enum import StrEnum
from typing import TYPE_CHECKING

from mpreg_lab import runtime
from mpreg_lab.log_records import deliver
from mpreg_lab.protocol.messages import CallFailed, CallReturned, Outcome
from mpreg_lab.system import HAS_FORKS
from mpreg_lab.workflow.steps.output_codec import LogRecords, encode, log_line

if TYPE_CHECKING:
    from .fork_records import ForkRecords

HELD_LIMIT = 1 << 20
"""The characters of records that the program holds for one step, about 600 for each."""


class Posted(StrEnum):
    """What a posted line is."""

    HELD = "held"
    """A record that waits for its mark."""
    DUE = "due"
    """A record that does not."""
    MARKS = "marks"
    """Marks that no output will carry."""
    TO_REPLAY = "to replay"
    """Iterations of a cell have ended. Their records only count if the notebook replays them, even after a crash."""


class _Outlet:
    """The way from a node process to its program.

    Attributes:
        post: Sends a line. It has left the process when this returns.
        key: The program's `log_records.KEY`.
        forks: The way from the processes that this one forks. None: it has none, or no handler needs it.
    """

    def __init__(self) -> None:
        self.post: Callable[[str], object] = lambda _: None
        self.key = ""
        self.forks: ForkRecords | None = None
        self._pid = 0
        self._sender = ""
        self._numbers = itertools.count(1)
        self._lock = runtime.RLock()

    def open(self, post: Callable[[str], object]) -> None:
        """Let this process post records."""
        self.post = post
        self._pid = os.getpid()
        self._sender = os.urandom(8).hex()

    def open_to_forks(self) -> None:
        """Let later forks of this process post records through it."""
        if self.is_open and self.forks is None and HAS_FORKS:
            from .fork_records import ForkRecords  # Most programs have no handler that needs it.

            self.forks = ForkRecords(self.send)

    @property
    def is_open(self) -> bool:
        """False in the program. Also in a fork, whose messages would get between those of its parent."""
        return self._pid == os.getpid()

    def send(self, record: str = "null", kind: Posted = Posted.DUE, log: int = 0) -> str:
        """Post a record, which is JSON, and return its mark. The log 0 has the records outside of steps."""
        with self._lock:
            number = next(self._numbers)
            self.post(log_line(f'["{kind}","{self._sender}",{log},{number},{record}]'))
        return encode(LogRecords(self.key, self._sender, log, number))

    def release(self, marks: str) -> None:
        """Let the program handle the records of these marks now."""
        self.send(json.dumps(marks), Posted.MARKS)


outlet = _Outlet()
_logs = itertools.count(1)


class StepLog:
    """The records of one attempt. Thread-safe.

    Attributes:
        is_ahead: Whether it runs iterations of a cell that the notebook may discard or repeat if they are cancelled.
    """

    def __init__(self) -> None:
        self.is_ahead = False
        self._number = next(_logs)
        self._lock = runtime.RLock()
        self._length = 0
        self._last_mark = ""
        self._adopted: list[str] = []
        self._is_cancelled = False
        self._is_replayed = False

    def add(self, record: str, *, is_replayed: bool) -> str:
        """Post a record, and return its mark."""
        with self._lock:
            self._length += len(record)
            self._is_replayed |= is_replayed
            is_due = self._is_cancelled or (self._length > HELD_LIMIT and not self._is_replayed)
            self._last_mark = outlet.send(record, Posted.DUE if is_due else Posted.HELD, self._number)
            return self._last_mark

    def adopt(self, mark: str) -> None:
        """Take over the mark of an inner step, in case this one is cancelled."""
        with self._lock:
            self._adopted.append(mark)
            if self._is_cancelled:
                outlet.release(mark)

    def cancel(self) -> None:
        """Release the records so far, and later ones at once, because the output will be discarded."""
        if not self.is_ahead:
            with self._lock:
                self._is_cancelled = True
                if marks := self._last_mark + "".join(self._adopted):
                    outlet.release(marks)

    def end(self) -> None:
        """Note that the marks have left with the output."""
        if self._is_replayed:
            outlet.send(kind=Posted.TO_REPLAY, log=self._number)


def deliver_discarded(outcomes: Iterable[Outcome]) -> None:
    """Pass on the records of calls that were cancelled, but had ended before their node heard of that."""
    for outcome in outcomes:
        if isinstance(outcome, CallReturned | CallFailed):
            deliver(outcome.printed, waits=False)
