"""The chains of calls that a node executes, as the executor and the dispatcher pass them to each other."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Protocol

import msgspec

from mpreg_lab.engine.calling.usage import Meter
from mpreg_lab.engine.calling.watch import SeedsOfWork
from mpreg_lab.engine.output import Printed
from mpreg_lab.protocol.lookups import EarlierWrite
from mpreg_lab.protocol.messages import (
    Call,
    CallFailed,
    Outcome,
)
from mpreg_lab.types import FunctionName, NodeName, RunId, StepName
from mpreg_lab.values.payload import Payload

from .item_inputs import ItemInputs
from .look_ahead import LookAhead

_SET_LATER: Any = None

Report = Callable[[RunId, list[Outcome]], None]


class Slots(Protocol):
    """The slots of a node and the jobs that wait for them. `Executor` implements and documents these methods."""

    @property
    def unfinished(self) -> int: ...
    def submit(self, *jobs: Job) -> None: ...
    def use_slot(self) -> None: ...
    def free_slot(self) -> None: ...
    def start_waiting(self) -> None: ...
    def take_waiting(self) -> Job | None: ...
    def make_calls(self, job: Job) -> bool: ...
    def report_waiting(self, job: Job, *, waiting: bool) -> None: ...
    def report_ended(self) -> None: ...
    def report_running(self) -> bool: ...


class SlotUser(Protocol):
    """The `ThreadWork` in which a thread executes a job."""

    def free_slots(self) -> None:
        """Let other threads use its slots."""


class Job(msgspec.Struct, eq=False):
    """A chain or a batch that this node executes.

    Attributes:
        values: The results of the run that are on this node, by step. All chains of a run share this dictionary.
        pack: Whether the results will leave this process. They are then encoded as soon as the function returns.
        origin: The node that sent the chain. None: the chain cannot be handed back.
        number: The number of the message that contained the chain.
        direct: Returns whether outcomes reach that node without the event loop.
        report: Receives the outcomes. None: the `report` of the executor.
        settings: See `Calls.settings`.
    """

    run: RunId
    calls: Sequence[Call]
    values: dict[StepName, Payload]
    pack: bool
    origin: NodeName | None = None
    number: int = 0
    direct: Callable[[], bool] = lambda: False
    report: Report | None = None
    settings: str = ""
    position: int = 0
    since_s: float | None = None  # when the current call started
    told: bool = False  # whether the start of the current call was reported
    dropped: frozenset[int] = frozenset()  # keys of cancelled calls
    unfetched: CallFailed | None = None  # the outcome of the first call whose input could not be fetched
    receiving_s: float = 0.0  # how long it has waited for its inputs, until an outcome has reported that
    handed: Payload | None = None  # the result of the previous call, if the current one gets the object itself
    item_inputs: ItemInputs | None = None  # while the current call may have inputs that it has borrowed
    task: asyncio.Task[None] | None = None
    meter: Meter | None = None
    ahead: LookAhead | None = None  # while a thread makes the calls of a batch that uses the cache
    writes: tuple[EarlierWrite, ...] = ()  # what the earlier calls of a chain add to `Caching.writes`
    arrived_s: float = _SET_LATER
    executor: Slots = _SET_LATER
    work: SlotUser = _SET_LATER
    printed: Printed = _SET_LATER
    may_inherit_seed: bool = False  # whether the inputs of the current call decide that: see `SeedLineage`
    seeds: SeedsOfWork | None = None  # of the current call or batch, in a node process

    @property
    def current(self) -> tuple[Call, float] | None:
        """The current call, and when it started. None: it is between two calls. Other threads can read it."""
        since_s, position = self.since_s, self.position
        if since_s is None or since_s != self.since_s or position == len(self.calls):
            return None  # The job has continued in the meantime.
        return self.calls[position], since_s

    @property
    def function(self) -> FunctionName:
        """The function of the current or the next call."""
        return self.calls[self.position].function


class JobsByRun:
    """A set of any number of jobs, in which those of one run can be found without visiting the others."""

    def __init__(self) -> None:
        self.count = 0
        self._jobs: dict[RunId, dict[Job, None]] = {}

    def add(self, job: Job) -> None:
        self._jobs.setdefault(job.run, {})[job] = None
        self.count += 1

    def remove(self, job: Job) -> None:
        del self._jobs[job.run][job]
        if not self._jobs[job.run]:
            del self._jobs[job.run]
        self.count -= 1

    def of(self, run: RunId) -> Iterable[Job]:
        return self._jobs.get(run, ())

    def all(self) -> list[Job]:
        # Iterate over copies, because other threads may add jobs.
        return [job for jobs in list(self._jobs.values()) for job in list(jobs)]
