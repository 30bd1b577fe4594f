"""What a pool knows about its chains and values."""

from __future__ import annotations

import asyncio
import weakref
from collections import deque
from dataclasses import dataclass, field
from typing import Any

from mpreg_lab.node.execution.calls import Report
from mpreg_lab.protocol.messages import Call, Chain, Outcome
from mpreg_lab.types import Resource, RunId, StepName
from mpreg_lab.values.inspection.libraries import unimportable
from mpreg_lab.values.payload import Payload

from .members import WorkerHandle
from .uploads import Upload
from .wire import Frame, calls_in


@dataclass(eq=False)
class Value:
    """A result or a shared argument. Dask releases it when neither its run nor a task refers to this object.

    Attributes:
        payload: The value, if this process has it.
        future: The result, if a worker has stored it.
        size_bytes: The size of a result that only Dask has.
        fetched: The copy of such a result, while this process has one.
        uses: The number of chains that have needed it.
        as_code: The number of modules that were sent as code when it was packed.
        marked, uploads: The payload without its large parts, and these. None: tasks contain all of it.
        ticket: The ticket of a result from the cache. See `tickets.py`.
    """

    run: RunId
    step: StepName
    payload: Payload | None = None
    future: Any = None
    size_bytes: int = 0
    fetched: weakref.ref[Payload] | None = None
    uses: int = 0
    as_code: int = field(default_factory=lambda: len(unimportable))
    marked: Payload | None = None
    uploads: tuple[Upload, ...] = ()
    ticket: bytes = b""

    @property
    def at_hand(self) -> Payload | None:
        """The value or its copy, if this process has one."""
        return self.payload or (None if self.fetched is None else self.fetched())

    @property
    def is_stored(self) -> bool:
        return self.future is not None and self.future.status not in ("cancelled", "error")


@dataclass(eq=False, slots=True)
class Task:
    """A chain or a batch, from its arrival until its last outcome.

    Attributes:
        calls: The calls of a chain that have not ended or been cancelled. Empty for a batch.
        items: The same for a batch: its steps by their keys.
        early: The outcome of the first call of a batch, until there are others. The run shows it as running.
        in_worker: The keys of the calls that use their worker. See `in_worker.py`.
        number: That of the message in which it has arrived.
        marked, parts: The calls without the large parts of their arguments, and these. Both are by key.
        hits: The cached results that it has reported. Its next calls can still ask for them.
        key: That of its present task in Dask. Empty: it has none.
        addresses: The workers that this task is restricted to. Empty: any.
        resources: Those that this task has asked for.
        avoids: Whether it is restricted only because other workers could not run it.
        worker: The worker that has claimed it.
        ended_on: The address of a worker whose child has ended while this task waited for its claim there.
        queued_s: The time from its arrival to its claim.
    """

    run: RunId
    report: Report
    chain: Chain
    calls: deque[Call]
    inputs: dict[StepName, Value]
    settings: str
    arrived_s: float
    as_code: int
    number: int
    items: dict[int, StepName] = field(default_factory=dict)
    early: list[Outcome] = field(default_factory=list)
    in_worker: frozenset[int] = frozenset()
    marked: dict[int, Call] = field(default_factory=dict)
    parts: dict[int, list[Upload]] = field(default_factory=dict)
    hits: tuple[Payload, ...] = ()
    resources: frozenset[Resource] = frozenset()
    avoids: bool = False
    key: tuple[Any, ...] = ()
    addresses: tuple[str, ...] = ()
    frame: Frame = b""
    future: Any = None
    watcher: asyncio.Future[None] | None = None
    worker: WorkerHandle | None = None
    ended_on: str = ""
    queued_s: float = 0.0
    errors: int = 0
    alone_since_s: float | None = None

    @property
    def is_over(self) -> bool:
        """Whether all its calls have ended or were cancelled."""
        return not self.calls and not self.items

    @property
    def sent_calls(self) -> tuple[Call, ...]:
        """The calls in its frame. A batch keeps those that were cancelled."""
        return tuple(self.calls) if self.chain.batch is None else calls_in(self.chain)

    @property
    def attempts(self) -> dict[int, int]:
        """The numbers of the attempts that have not ended, by their keys."""
        return dict.fromkeys(self.items, 1) | {call.key: call.attempt for call in self.calls}

    @property
    def may_be_cached(self) -> bool:
        """Whether it may get by with the tickets of its inputs."""
        return any(call.caching is not None for call in self.chain.calls)

    @property
    def has_large_inputs(self) -> bool:
        """Whether it needs results that only Dask has."""
        return any(value.payload is None for value in self.inputs.values())
