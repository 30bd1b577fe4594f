"""What the entry node tells the client about a run, and remembers of runs that it has forgotten."""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Iterator

import msgspec

from mpreg_lab.protocol.messages import (
    Message,
    RunDone,
    RunUpdate,
)
from mpreg_lab.types import RunId
from mpreg_lab.workflow.record import RunRecord

_ROW_BYTES = 400
_MOST_RUNS = 10_000
_MOST_BYTES = 64 << 20


class RunReport:
    """The messages about a run for its client: changes of the record, and the end. All of them can be sent again.

    Args:
        kept: Whether the run continues when its client loses the connection.
        shared: Whether the client reads the same record. It is then only notified that there are changes.
    """

    __slots__ = ("_run", "_told", "done", "kept", "record", "shared")

    def __init__(self, run: RunId, record: RunRecord, *, kept: bool, shared: bool = False) -> None:
        self.kept = kept
        self.done: RunDone | None = None
        self._run = run
        self.record = record
        self.shared = shared
        self._told = 0

    def update(self) -> RunUpdate:
        """Return the changes since the last call."""
        if self.shared:
            return RunUpdate(self._run)
        changes = self.record.changes(self._told, output=str)  # The client shows the figures.
        self._told = changes.version
        return RunUpdate(self._run, changes)

    def end(self, done: RunDone) -> RunDone:
        """Store the end of the run, and return the message about it."""
        version = self.record.version if self.kept else 0
        self.done = RunDone(done.u, done.results, done.errors, done.refused, version)
        return self.done if self.shared else msgspec.structs.replace(self.done, changes=self.update().changes)

    def since(self, version: int) -> Iterator[Message]:
        """Yield the messages for a client that has this version of the record."""
        if self.shared or version < self.record.version:
            yield (
                RunUpdate(self._run) if self.shared else RunUpdate(self._run, self.record.changes(version, output=str))
            )
        if self.done is not None:
            yield self.done

    @property
    def size_bytes(self) -> int:
        """The approximate size. Results that are not encoded are not counted, because other objects share them."""
        table = self.record.table
        results = 0 if self.done is None else sum(result.packed_bytes for result in self.done.results.values())
        return _ROW_BYTES * len(table) + sum(map(len, table.printed.values())) + results


class PastRuns:
    """Runs that have ended or were cancelled, and whose results are no longer available.

    The size is limited. The oldest runs first lose their reports, and then are forgotten.
    """

    def __init__(self, *, most_runs: int = _MOST_RUNS, most_bytes: int = _MOST_BYTES) -> None:
        self._most_runs, self._most_bytes = most_runs, most_bytes
        self._past: OrderedDict[RunId, None] = OrderedDict()
        self._logs: OrderedDict[RunId, tuple[RunReport, int]] = OrderedDict()
        self._size_bytes = 0

    def __contains__(self, run: object) -> bool:
        return run in self._past

    def log(self, run: RunId) -> RunReport | None:
        """Return the report of a run, or None if it is no longer available."""
        found = self._logs.get(run)
        return None if found is None else found[0]

    def add(self, run: RunId, log: RunReport | None = None) -> None:
        """Add a run.

        Args:
            log: The report for its client. None: the client does not need it.
        """
        self._drop(run)
        self._past[run] = None
        if log is not None:
            size_bytes = log.size_bytes
            self._logs[run] = log, size_bytes
            self._size_bytes += size_bytes
        while self._size_bytes > self._most_bytes:
            self._drop(next(iter(self._logs)))
        while len(self._past) > self._most_runs:
            oldest, _ = self._past.popitem(last=False)
            self._drop(oldest)

    def _drop(self, run: RunId) -> None:
        _, size_bytes = self._logs.pop(run, (None, 0))
        self._size_bytes -= size_bytes
