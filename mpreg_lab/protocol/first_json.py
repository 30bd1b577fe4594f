"""The JSON of protocol 1, in which updates contain events instead of rows.

A JSON client that names no protocol may have been written for it. Its updates therefore contain both.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import msgspec

from mpreg_lab.workflow.events import Event, events_of
from mpreg_lab.workflow.record import FaultKind, FaultNote, RunRecord

from .messages import Message, RunDone, RunUpdate


class _UpdateWithEvents(RunUpdate, frozen=True, kw_only=True, tag="update"):
    events: list[dict[str, Any]]


def with_events(message: Message, record: RunRecord) -> Iterator[Message]:
    """Yield the messages that replace one about a run. All events are in one more update, right before the end."""
    if isinstance(message, RunUpdate):
        yield _UpdateWithEvents(message.u, message.changes, events=[])
        return
    if isinstance(message, RunDone):
        known = (event for event in events_of(record) if getattr(event, "kind", None) is not FaultKind.RENEW)
        yield _UpdateWithEvents(message.u, message.changes, events=list(map(_tagged, known)))
    yield message


def _tagged(event: Event) -> dict[str, Any]:
    tag = "fault" if isinstance(event, FaultNote) else type(event).__name__.lower()
    return {"event": tag, **msgspec.structs.asdict(event)}
