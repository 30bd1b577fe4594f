"""Build the record of a run from a list of events, for tests and benchmarks of views.

Runs do not use events: the scheduler writes their records directly.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any

import msgspec

from mpreg_lab.types import NodeName, StepName
from mpreg_lab.workflow.model import Group
from mpreg_lab.workflow.record import (
    Attempt,
    Failure,
    FaultNote,
    RunRecord,
    RunStatus,
    StepPlan,
    StepStatus,
    StepTable,
)


class RunEvent(msgspec.Struct, frozen=True):
    """An event of a run or of one of its steps, `now_s` seconds after the run began."""

    now_s: float

    def apply_to(self: Any, record: RunRecord) -> None:
        """Change a record accordingly. This is the method for the events of a step."""
        key = record.steps[self.step]._key
        _WRITE[type(self)](record.table, key, self)
        record.changed(key, self.now_s)


class Opened(RunEvent, frozen=True):
    """The run began with these steps."""

    steps: tuple[StepPlan, ...]
    groups: tuple[Group, ...] = ()
    name: str = ""
    nodes: tuple[NodeName, ...] = ()

    def apply_to(self, record: RunRecord) -> None:
        record.__init__(StepTable.of(self.steps), groups=self.groups, name=self.name, nodes=self.nodes)  # type: ignore[misc]


class Reused(RunEvent, frozen=True):
    """The step does not run, because the result of an earlier run is reused."""

    step: StepName
    node: NodeName | None = None


class Gone(RunEvent, frozen=True):
    """The step runs, because its result of an earlier run is no longer available."""

    step: StepName


class Queued(RunEvent, frozen=True):
    """All results that the step needs are available."""

    step: StepName


class Sent(RunEvent, frozen=True):
    """The step was sent to a node."""

    step: StepName
    node: NodeName
    attempt: int = 1


class Started(RunEvent, frozen=True):
    """The node called the function."""

    step: StepName
    node: NodeName
    attempt: int = 1


class Finished(RunEvent, frozen=True):
    """The function returned, or its result was in the cache."""

    step: StepName
    node: NodeName
    attempt: int = 1
    queued_s: float = 0.0
    sent_s: float = 0.0
    started_s: float = 0.0
    ended_s: float = 0.0
    printed: str = ""
    cached: bool = False


class Failed(RunEvent, frozen=True):
    """The last attempt failed."""

    step: StepName
    failure: Failure
    node: NodeName | None = None
    attempt: int = 1
    queued_s: float = 0.0
    sent_s: float = 0.0
    started_s: float | None = None
    ended_s: float = 0.0
    printed: str = ""


class Retrying(RunEvent, frozen=True):
    """An attempt failed, and the next one is due at `due_s`."""

    step: StepName
    failure: Failure
    node: NodeName | None
    attempt: int
    due_s: float
    sent_s: float = 0.0
    started_s: float | None = None


class Skipped(RunEvent, frozen=True):
    """The step does not run, because the step `because` failed."""

    step: StepName
    because: StepName


class Cancelled(RunEvent, frozen=True):
    """The run was cancelled before the step ended."""

    step: StepName


class Ended(RunEvent, frozen=True):
    """The run ended."""

    status: RunStatus

    def apply_to(self, record: RunRecord) -> None:
        record.end(self.status, self.now_s)


Event = (
    Opened
    | Reused
    | Gone
    | Queued
    | Sent
    | Started
    | Finished
    | Failed
    | Retrying
    | Skipped
    | Cancelled
    | FaultNote
    | Ended
)


def record_of(events: Iterable[Event]) -> RunRecord:
    """Return the record of a run with these events."""
    record = RunRecord()
    for event in events:
        happen(record, event)
    return record


def happen(record: RunRecord, event: Event) -> None:
    """Apply an event to a record."""
    if isinstance(event, FaultNote):
        record.add_fault(event)
    else:
        event.apply_to(record)


def write(record: RunRecord, step: str, **columns: Any) -> None:
    """Set columns of a step, where events cannot. They have the names of the fields of StepState."""
    key = record.table.names.index(StepName(step))
    record.table.set(key, msgspec.structs.replace(record.table.state(key), **columns))
    record.changed(key, record.now_s)


def _reused(table: StepTable, key: int, event: Reused) -> None:
    table.status[key], table.node[key] = StepStatus.REUSED, event.node


def _gone(table: StepTable, key: int, _: Gone) -> None:
    table.gone.add(key)


def _queued(table: StepTable, key: int, event: Queued) -> None:
    table.status[key], table.ready_s[key] = StepStatus.QUEUED, event.now_s


def _sent(table: StepTable, key: int, event: Sent) -> None:
    table.status[key], table.node[key], table.attempts[key] = StepStatus.QUEUED, event.node, event.attempt
    table.sent_s[key], table.started_s[key], table.ended_s[key] = event.now_s, None, None


def _started(table: StepTable, key: int, event: Started) -> None:
    table.status[key], table.started_s[key] = StepStatus.RUNNING, event.now_s


def _finished(table: StepTable, key: int, event: Finished) -> None:
    table.node[key], table.ready_s[key], table.known_s[key] = event.node, event.queued_s, event.now_s
    if event.cached:
        table.status[key] = StepStatus.CACHED
        return
    table.status[key], table.attempts[key] = StepStatus.DONE, event.attempt
    table.sent_s[key], table.started_s[key], table.ended_s[key] = event.sent_s, event.started_s, event.ended_s
    if event.printed:
        table.printed[key] = event.printed


def _failed(table: StepTable, key: int, event: Failed) -> None:
    table.status[key], table.node[key], table.failure[key] = StepStatus.FAILED, event.node, event.failure
    table.started_s[key], table.ended_s[key], table.known_s[key] = event.started_s, event.ended_s, event.now_s
    if event.node is not None:
        table.attempts[key], table.ready_s[key], table.sent_s[key] = event.attempt, event.queued_s, event.sent_s
    if event.printed:
        table.printed[key] = event.printed


def _retrying(table: StepTable, key: int, event: Retrying) -> None:
    table.status[key], table.attempts[key] = StepStatus.RETRYING, event.attempt
    attempt = Attempt(event.node, event.sent_s, event.started_s, event.now_s, event.failure)
    table.earlier[key] = (*table.earlier.get(key, ()), attempt)


def _skipped(table: StepTable, key: int, event: Skipped) -> None:
    table.status[key], table.because[key] = StepStatus.SKIPPED, event.because


def _cancelled(table: StepTable, key: int, event: Cancelled) -> None:
    table.status[key] = StepStatus.CANCELLED
    if table.started_s[key] is not None:
        table.ended_s[key] = table.known_s[key] = event.now_s


_WRITE: dict[type, Callable[[StepTable, int, Any], None]] = {
    Reused: _reused,
    Gone: _gone,
    Queued: _queued,
    Sent: _sent,
    Started: _started,
    Finished: _finished,
    Failed: _failed,
    Retrying: _retrying,
    Skipped: _skipped,
    Cancelled: _cancelled,
}
