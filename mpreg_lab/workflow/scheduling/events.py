"""The events that a RunScheduler receives, and the instructions that it returns."""

from __future__ import annotations

import sys
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Any

import msgspec

from mpreg_lab.types import NodeName
from mpreg_lab.workflow.model import Step
from mpreg_lab.workflow.plan import Earlier, Reuse
from mpreg_lab.workflow.record import (
    Failure,
    Fallback,
    Progress,
    Usage,
)

from .ready import Demand

# --- events -------------------------------------------------------------------------------------------------------


class _Event(msgspec.Struct, frozen=True):
    now_s: float


class Began(_Event, frozen=True):
    """A node called the function."""

    key: int
    attempt: int
    started_s: float
    worker: NodeName | None = None
    """The worker that the POOL has chosen for this step and the rest of its chain."""


class TimedOut(_Event, frozen=True):
    """A worker of the POOL has found that a call exceeds its timeout."""

    key: int
    attempt: int
    started_s: float


class Waiting(_Event, frozen=True):
    """A function has released its slot while it waits for other steps, or has resumed."""

    key: int
    attempt: int
    waiting: bool


class Reported(_Event, frozen=True):
    """A running function has printed text or reported its progress."""

    key: int
    attempt: int
    printed: str
    """Everything that it has printed so far."""
    progress: Progress | None


class HandedBack(_Event, frozen=True):
    """A node returns a step that it has not started, because an earlier step takes longer than expected."""

    key: int
    attempt: int


class HandedBackMany(_Event, frozen=True):
    """A node returns first attempts of a batch that it has not started."""

    keys: range
    is_overtaxed: bool
    """Whether they have waited for a slot. Otherwise, they are the rest of a batch that has become slow."""


class Returned(_Event, frozen=True):
    """A function returned. `value` represents the result; the scheduler only stores it."""

    key: int
    attempt: int
    started_s: float
    ended_s: float
    value: Any
    printed: str = ""
    known_s: float | None = None
    """When the result would have arrived if it had not been batched with others. None: `now_s`."""
    cached: bool = False
    """Whether the result comes from the cache. The function was not called then."""
    usage: Usage | None = None
    report_s: float = 0.0
    """The time that the placer adds to the duration of the step for a result that was sent with its outcome."""


class ReturnedMany(_Event, frozen=True):
    """The first attempts of steps in a batch have returned small results."""

    keys: Sequence[int]
    started_s: Sequence[float]
    ended_s: Sequence[float]
    values: list[Any]
    total_s: float
    load: Callable[[Any], Any]
    """Converts one of the values to the `value` of a Returned event."""
    worker: NodeName | None = None
    """Where they ran, if they were given to the POOL."""
    cached: Sequence[int] = ()
    """Those of the keys whose results come from the cache."""
    printed: dict[int, str] = {}
    """The output of those that have any."""
    usage: dict[int, Usage] = {}
    """The usage of those that have an overhead."""
    known_s: Sequence[float] | None = None
    """When each result would have arrived by itself, without the time for its packing. None: `ended_s`."""


class Raised(_Event, frozen=True):
    """An attempt failed."""

    key: int
    attempt: int
    started_s: float | None
    ended_s: float
    error: Any
    """Represents the exception; the scheduler only stores it."""
    failure: Failure
    printed: str = ""
    usage: Usage | None = None
    kinds: Sequence[str] = ()
    """The names of the class of the exception and of its bases. Empty: the function has not raised it."""
    retry_after_s: float | None = None
    """The delay that the exception asks for."""
    has_other_sites: bool = False
    """Whether other items of the loop do not use the site that asks for it."""


class Lost(_Event, frozen=True):
    """A node was lost, with all its steps."""

    node: NodeName
    unsent: frozenset[int] = frozenset()
    """Steps that never reached the node. They have not started, so another node can run them."""
    results: frozenset[int] = frozenset()
    """Steps that have ended, and whose results no other node has."""
    reason: str = ""
    """Why the node was lost, if this is known."""
    unstarted: frozenset[int] | None = None
    """If the process of the node has crashed: the steps that it had not started. None: unknown."""


class Tick(_Event, frozen=True):
    """The time given by `RunScheduler.due_s` has been reached."""


class Freed(_Event, frozen=True):
    """Nodes may have free slots again for waiting steps with this demand. Steps that come before them go first."""

    demand: Demand
    most: int = sys.maxsize
    """The maximum number of steps to place, if steps of other runs are waiting too."""


class Held(_Event, frozen=True):
    """The run sends no further steps to nodes, because its client is away, or it goes on."""

    is_held: bool


class Cancel(_Event, frozen=True):
    """The run is cancelled."""


class Added(_Event, frozen=True):
    """Steps are appended to an open run. They can need earlier rows, and each other."""

    steps: Sequence[Step]
    needs: Sequence[tuple[int, ...]]
    chains: bool = True
    """Whether the steps can be sent in chains, and therefore long before they start."""
    reuse: Reuse | None = None
    """Results of earlier runs. A reused step without a result runs when another step needs it, or if it is `needed`."""
    needed: Collection[int] = ()
    awaited: Collection[int] = ()
    """Rows that do not run, but represent steps of other runs that have not ended. See Supplied."""
    failed: Mapping[int, Exception] = {}
    """Rows that cannot run, and the reasons."""
    refused: Exception | None = None
    """Why none of the steps may run. They are cancelled, and it becomes the error of the first one."""
    batch_size: int = 0
    """The size of the batches of these steps. 0: it follows from their durations."""
    most_in_batch: int = sys.maxsize
    """A limit for that size, because the arguments of items are large."""
    n_jobs: int = 0
    """How many steps or batches of the run may be on nodes at once. 0: any number."""


class Supplied(_Event, frozen=True):
    """The step that an awaited row represents has ended."""

    key: int
    result: Earlier | None = None
    """None: it has failed, or its result is not available."""
    error: Any = None
    failure: Failure | None = None
    """None: it has not failed."""
    fallback: Fallback | None = None
    """What takes the place of its result, if it has failed with `on_error`."""


class Dropped(_Event, frozen=True):
    """Steps are cancelled, with all that depend on them. The run continues."""

    keys: Collection[int]
    unless_started: bool = False
    """Whether steps that are on a node continue. They are cancelled if the node hands them back."""


class Stopped(_Event, frozen=True):
    """All steps from this key on are cancelled, because an earlier item of their loop has failed."""

    first: int


class Closed(_Event, frozen=True):
    """No more steps are added."""


Event = (
    Began
    | TimedOut
    | Waiting
    | Reported
    | HandedBack
    | HandedBackMany
    | Returned
    | ReturnedMany
    | Raised
    | Lost
    | Tick
    | Freed
    | Held
    | Cancel
    | Added
    | Supplied
    | Dropped
    | Stopped
    | Closed
)


# --- instructions -------------------------------------------------------------------------------------------------


class Execute(msgspec.Struct, frozen=True):
    """Run one attempt of a step on a node."""

    step: Step
    key: int
    node: NodeName
    attempt: int = 1
    then: tuple[Execute, ...] = ()
    """The rest of the chain: steps that run afterwards on the same node, one after the other, until one fails."""
    beside: Sequence[int] = ()
    """The rest of the batch: the keys of steps with the same demand, whose first attempts are sent with this one."""


class Abort(msgspec.Struct, frozen=True, gc=False):
    """Stop this attempt if possible. Its outcome will be discarded."""

    key: int
    node: NodeName
    attempt: int
    beside: Sequence[int] = ()
    """Further steps on this node, whose first attempts are stopped too."""


ReadJournal = Callable[[], Sequence[Event]]
"""Returns what a node has not reported, from its journal: the outcomes of calls, and Began for those that run."""
