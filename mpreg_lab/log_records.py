"""Log records that have arrived from node processes, until the output of their step says that it is their turn.

A node posts each record at once: see `engine/step_log.py`. The output of its step only gets a *mark*, which has no
visible text and none of the record's data. So a crash loses no record, a store keeps none, and output that is shown
again logs nothing.
"""

from __future__ import annotations

import asyncio
import os
from collections import deque
from collections.abc import Callable
from typing import NamedTuple

from mpreg_lab import runtime
from mpreg_lab.workflow.steps.output_codec import LogRecords, encode, find

KEY = os.urandom(8).hex()
"""Is in the marks for this process. Those of other programs come from a store, and their records never arrive."""
_ARRIVAL_S = 5.0
"""The longest wait for a record that the result of its step has overtaken. It is in a pipe by then."""

relays: dict[str, Callable[[str], object]] = {}
"""On a node, by the key of its program: what takes the marks of inner loops, which belong to the outer step."""


def deliver(printed: str, *, waits: bool = True) -> None:
    """Pass the records of an output to their handlers, unless that has happened. Thread-safe.

    Args:
        waits: Whether to wait for records that are on their way. Otherwise, they are handled when they arrive.
    """
    for records in find(printed, LogRecords):
        if records.key == KEY:
            held = held_for(records.sender)
            if waits and not _is_on_cluster_loop():
                held.wait_for(records.number)
            held.release(records.log, records.number)
        elif records.key in relays:
            relays[records.key](encode(records))


def _is_on_cluster_loop() -> bool:
    """Whether this thread may be the one that receives records."""
    return asyncio._get_running_loop() is not None and runtime.current_thread().name.startswith("mpreg")


class _Held(NamedTuple):
    number: int
    handle: Callable[[], object]


class HeldRecords:
    """The records of one node process, which arrive in the order of their numbers. Thread-safe."""

    def __init__(self) -> None:
        self._lock = runtime.Lock()
        self._handling = runtime.RLock()
        """Keeps records in order if two threads release them. Further ones can arrive while a handler runs."""
        self._by_log: dict[int, deque[_Held]] = {}
        self._due: dict[int, int] = {}
        """For each log whose mark has overtaken its record, the number of that record."""
        self._latest = 0
        self._arrival: runtime.Event | None = None
        self._is_silent = False

    def add(self, log: int, number: int, handle: Callable[[], object], *, is_due: bool) -> None:
        """Hold a record. If it is due, handle it after the earlier ones of its log."""
        with self._lock:
            self._by_log.setdefault(log, deque()).append(_Held(number, handle))
            due = self._due.get(log, 0)
            if due <= number:
                self._due.pop(log, None)
            self._latest = number
            self._is_silent = False
            if self._arrival is not None:
                self._arrival.set()
                self._arrival = None
        if is_due or number <= due:
            self.release(log, number)

    def wait_for(self, number: int) -> None:
        """Wait until a record has arrived, or no further ones do."""
        while True:
            with self._lock:
                if number <= self._latest or self._is_silent:
                    return
                arrival = self._arrival = self._arrival or runtime.Event()
            self._is_silent = not arrival.wait(_ARRIVAL_S)

    def logs(self) -> list[int]:
        """Return the logs of which records are held."""
        with self._lock:
            return list(self._by_log)

    def release(self, log: int, number: int | None = None) -> None:
        """Handle the records of a log up to a number. None: all that have arrived."""
        with self._lock:
            last = self._latest if number is None else number
            if last > self._latest:
                self._due[log] = max(last, self._due.get(log, 0))
        with self._handling:
            while (held := self._take(log, last)) is not None:
                held.handle()

    def _take(self, log: int, last: int) -> _Held | None:
        with self._lock:
            records = self._by_log.get(log)
            if records is None or records[0].number > last:
                return None
            if len(records) == 1:
                del self._by_log[log]
            return records.popleft()


_by_sender: dict[str, HeldRecords] = {}


def held_for(sender: str) -> HeldRecords:
    """Return the records of a node process."""
    return _by_sender.get(sender) or _by_sender.setdefault(sender, HeldRecords())
