"""What a pool knows about its chains and values."""

from __future__ import annotations

import asyncio
from collections import deque
from dataclasses import dataclass, field
from typing import Any

from mpreg_lab.node.execution.calls import Report
from mpreg_lab.protocol.messages import Call, Chain
from mpreg_lab.types import RunId, StepName
from mpreg_lab.values.libraries import unimportable
from mpreg_lab.values.payload import Payload

from .members import WorkerHandle
from .wire import Frame


@dataclass(eq=False)
class Value:
    """A result or a shared argument. Dask releases it when neither its run nor a task refers to this object.

    Attributes:
        payload: The value, if this process has it.
        future: The value, if Dask has it.
        size_bytes: The size of a result that only Dask has.
        uses: The number of chains that have needed it.
        as_code: The number of modules that were sent as code when it was packed.
    """

    run: RunId
    step: StepName
    payload: Payload | None = None
    future: Any = None
    size_bytes: int = 0
    uses: int = 0
    as_code: int = field(default_factory=lambda: len(unimportable))

    @property
    def is_stored(self) -> bool:
        return self.future is not None and self.future.status not in ("cancelled", "error")


@dataclass(eq=False, slots=True)
class Task:
    """A chain, from its arrival until its last outcome.

    Attributes:
        calls: Those that have not ended or been cancelled.
        number: That of the message in which it has arrived.
        marked, parts: See `RepeatedParts.take_from`.
        key: That of its present task in Dask. Empty: it has none.
        addresses: The workers that this task is restricted to. Empty: any.
        avoids: Whether it is restricted only because other workers could not run it.
        resources: Those that it needs.
        blocked_on: The addresses of the workers on which it has waited for another program.
        worker: The worker that has claimed it.
        queued_s: The time from its arrival to its claim.
        near: The address of a worker that it prefers. See `partners.py`.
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
    marked: dict[int, Call] = field(default_factory=dict)
    parts: dict[int, list[Any]] = field(default_factory=dict)
    avoids: bool = False
    resources: frozenset[str] = frozenset()
    blocked_on: frozenset[str] = frozenset()
    key: tuple[Any, ...] = ()
    addresses: tuple[str, ...] = ()
    frame: Frame = b""
    future: Any = None
    watcher: asyncio.Future[None] | None = None
    worker: WorkerHandle | None = None
    queued_s: float = 0.0
    near: str = ""
    errors: int = 0
    alone_since_s: float | None = None

    @property
    def has_large_inputs(self) -> bool:
        """Whether it needs results that only Dask has."""
        return any(value.payload is None for value in self.inputs.values())
