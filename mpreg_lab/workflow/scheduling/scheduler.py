"""The scheduler of one run. It receives events, returns instructions, and writes the record of the run.

It has no I/O and no clock. A step is ready when the results that it needs are available. It is sent to a node when the
node has a free slot, so that no step waits behind a slow one while other nodes are idle. Short steps are also sent
ahead, and handed back if they wait too long. If a result is lost with its node and another step needs it, its step runs
again if it has retries left.

A chain is a sequence of steps in which each one waits only for the one before, and is its only dependent. It is sent to
a node as a whole (`Execute.then`), which runs it on one thread without further messages.

A batch is a number of brief steps with the same demand, which a node receives together (`Execute.beside`). Each of them
stays a step with an outcome of its own, but plain results arrive together, as ReturnedMany.

The items of a loop wait, are sent, return and are handed back as ranges. Nothing here runs for each of them, unless
it fails, prints, or takes long.

A step with a limit or a rate waits in its queue until `throttles.py` allows it, and one with amounts of resources until
`amounts.py` does. Neither is part of a chain or a batch. If a step with `on_error` fails, its dependents go on with its
fallback: see `fallbacks.py`. If an item of a loop asks for a delay, as with Retry-After, the steps of its function stay
in their queues until that has passed.

An open run begins without steps. `Added` appends rows, and the run ends when it is `Closed` and all rows have ended.

This module has all transitions of steps, because each leads to others and writes the same table. State that few of them
use has its own objects: Attempts, Deadlines, BatchPolicy, FailureHistory, ReadySteps and Results.
"""

from __future__ import annotations

import heapq
import sys
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence, Sized
from itertools import chain
from operator import sub
from typing import Any, cast

import msgspec

from mpreg_lab.errors import MpregError, NodeLostError, StepTimeoutError
from mpreg_lab.types import POOL, NodeName, StepName
from mpreg_lab.workflow.cell_lines import CellLines
from mpreg_lab.workflow.columns import RepeatedStep, are_all, fill, keys_where, read, write
from mpreg_lab.workflow.model import SENT_FUNCTION, Step
from mpreg_lab.workflow.plan import EARLIER_RESULT, Earlier, Plan, Reuse, reusable
from mpreg_lab.workflow.ranges import Column, RangeValues, Same, ranges_of, within
from mpreg_lab.workflow.record import (
    LEFT_OUT,
    Attempt,
    Failure,
    Fallback,
    FaultNote,
    RunRecord,
    RunStatus,
    StepStatus,
    StepTable,
)
from mpreg_lab.workflow.shares import Share
from mpreg_lab.workflow.steps.output_codec import LogRecords, encode, find
from mpreg_lab.workflow.steps.step_options import RAISE

from .amounts import Amounts, Needs, RunAmounts
from .attempts import Attempts
from .batch_policy import BatchPolicy
from .deadlines import Deadlines
from .events import (
    Abort,
    Added,
    Began,
    Cancel,
    Closed,
    Dropped,
    Event,
    Execute,
    Freed,
    HandedBack,
    HandedBackMany,
    Held,
    Lost,
    Raised,
    ReadJournal,
    Reported,
    Returned,
    ReturnedMany,
    Stopped,
    Supplied,
    Tick,
    TimedOut,
    Waiting,
)
from .failures import FailureHistory, failure_of, lost_in_progress, never_reached, retry_advice
from .fallbacks import OUR_FAULT, LeftOutError
from .instant_steps import InstantSteps
from .placer import BatchPlacer, Holder, Home, Placer
from .ready import KEY_MASK, Demand, Queue, ReadySteps
from .results import Results
from .retries import is_retried, patience_s, pauses_loop
from .rows import GrowingRows, Rows
from .throttles import RunPermits, Throttle, Throttles, throttle_of
from .wait_reasons import FREE_SLOT, WaitReasons

CHAIN_LIMIT = 1000
"""The maximum number of steps that are sent as one chain. It limits the size of frames."""

BYTES_PER_S = 1e9
"""The assumed speed at which results move between nodes."""
# In Python 3.11, reading a member of an enum takes as long as calling a function.
_WAITING, _QUEUED, _RETRYING, _DONE = StepStatus.WAITING, StepStatus.QUEUED, StepStatus.RETRYING, StepStatus.DONE
_READY = (_QUEUED, _RETRYING)
_WITHOUT_RESULT = frozenset((StepStatus.FAILED, StepStatus.SKIPPED, StepStatus.CANCELLED))
_MAY_STILL_RUN = frozenset((NodeLostError.__name__, StepTimeoutError.__name__))
_NO_AMOUNTS = Amounts()


class RunScheduler:
    """The scheduler of one run. `start` and `handle` return the next instructions.

    Args:
        plan: The validated workflow.
        placer: Chooses nodes for steps.
        reuse: Results of an earlier run. None: all steps run.
        nodes: The nodes of the cluster, for the record.
        record: The record to write: that of the client, if it is in this process. None: a new one.
        values: The dict for `values`. None: a new one.
        is_open: Whether steps are added later. The plan must then have none, and the columns of `record` be lists.
        permits: Counts the attempts with limits and rates, together with those of other runs. None: on their own.
        amounts: Counts the amounts of resources, together with those of other runs. None: no node offers any.
        random: Returns a random number from 0 to 1, for jitter.
        batcher: The placer, if its nodes accept batches.
        journal_of: Returns the way to read the journal of a node. None: it cannot be read now.
        stack_of: Returns the frames of a step that runs on a node, as text. Empty: they are unknown.

    Attributes:
        rows: The steps and their dependencies.
        is_open: Whether more steps can be added.
        is_held: Whether ready steps stay in their queues. See Held.
        ended: In a run that began open, the keys of the steps that have ended, and in a table with ranges, ranges of
            those that have returned. The owner removes those it has seen.
        record: See RunRecord.
        attempts: Knows which steps are on nodes. Only the scheduler changes it.
        results: Knows where the results are, and who needs them.
        values: For each step that succeeded, by key, the `value` of its Returned event, until it is discarded.
        placed: The number of times that a step was taken from those that wait for a slot.
        errors: For each step that failed, by key, the `error` of its Raised event.
        shares: See `use_shares`.
        late: The number of outcomes that were discarded, as duplicates or because their attempt had been given up.
    """

    def __init__(
        self,
        plan: Plan,
        placer: Placer,
        reuse: Reuse | None = None,
        nodes: Sequence[NodeName] = (),
        record: RunRecord | None = None,
        values: dict[int, Any] | None = None,
        *,
        is_open: bool = False,
        permits: RunPermits | None = None,
        amounts: Amounts | None = None,
        random: Callable[[], float] = lambda: 0.5,
        batcher: BatchPlacer | None = None,
        journal_of: Callable[[NodeName], ReadJournal | None] = lambda _: None,
        stack_of: Callable[[int, NodeName], str] = lambda *_: "",
    ) -> None:
        count = len(plan.needs)
        self.plan = plan
        if record is None:
            record = RunRecord(StepTable.growing()) if is_open else plan.record()
        self.rows = GrowingRows(record.table.new_column) if is_open else Rows(plan)
        self.is_open = is_open
        self.is_held = False
        self.ended: list[int | range] | None = [] if is_open else None
        self.record = record
        self.record.nodes = tuple(nodes)
        self.results = Results(self.rows, record.table.status, values)
        self.values = self.results.values
        self.placed = 0
        self.errors: dict[int, Any] = {}
        self.late = 0
        self.shares: Mapping[str, Share] = {}
        self._home: Home = lambda *_: None
        self._instant: InstantSteps | None = None
        self.permits = permits or RunPermits(Throttles())
        self.amounts = RunAmounts(amounts or _NO_AMOUNTS)
        self._reuse = reuse
        self._placer = placer
        self._batcher = batcher
        self._journal_of = journal_of
        self._stack_of = stack_of
        self._steps = self.rows.steps
        self._table = self.record.table
        self._logged: dict[int, str] = {}  # the log records of the earlier attempts of each step
        self._missing: list[int] = self._table.new_column()  # the number of results that each step waits for
        self._left = count
        self._missing.extend(list(map(len, plan.needs)))
        self.attempts = Attempts(self.rows, self._table, self._missing, placer, batcher, self.amounts)
        self.attempts.extend(count)
        self._deadlines = Deadlines(self._steps, self._table, self.attempts)
        self._failures = FailureHistory(self.rows, self._table, random)
        self._policy = BatchPolicy(self.rows, self.results, self._missing, self.attempts, self._failures.nodes, batcher)
        self._newly_ready: list[int] = []  # steps that are placed when all events of a call have been handled
        self._ready_steps = ReadySteps(self.rows, self._table.status, self.results)  # steps that wait for a free slot
        self._reasons = WaitReasons(record)
        self._waiters: dict[int, list[int]] = {}  # steps that wait for a lost result, by its step
        self._awaited: set[int] = set()  # rows that wait for a Supplied event
        self._unchained: set[int] = set()  # rows that cannot follow another in a chain
        self._todo: list[Execute | Abort] = []

    @property
    def status(self) -> RunStatus:
        """The status of the run."""
        return self.record.status

    @property
    def done(self) -> bool:
        """Whether every step has ended, and no more are added."""
        return not self._left and not self.is_open

    @property
    def demands(self) -> Mapping[Demand, Iterable[int]]:
        """The steps that wait for a free slot, by their demand."""
        return self._ready_steps.queues

    @property
    def queues(self) -> Iterable[Sized]:
        """The same steps, to count them."""
        return self._ready_steps.queues.values()

    @property
    def open_demands(self) -> Collection[Demand]:
        """The demands that a free slot would serve now. The others wait for `n_jobs`, or for the end of a pause."""
        if self.is_held or (self.attempts.jobs is not None and self.attempts.jobs.is_reached()):
            return ()
        if pauses := self._deadlines.pauses:
            return [demand for demand in self._ready_steps.queues if demand[0] not in pauses]
        return self._ready_steps.queues.keys()

    @property
    def due_s(self) -> float | None:
        """When the next Tick is due: for a retry, a timeout, or another attempt to place a step. None: never."""
        if not self._deadlines.is_used:
            return None
        return self._deadlines.next_s()

    def use_shares(self, shares: Mapping[str, Share], home: Home) -> None:
        """Take the shares of the processors by the names of the steps, and place the lone steps on their home."""
        self.shares = shares
        self._home = home

    def use_cell(self, cell: CellLines, holder: Holder) -> None:
        """Let the instant steps of a cell run where their large inputs are."""
        self._instant = InstantSteps(cell, holder, self.rows, self.results, self.attempts)

    def can_repeat(self, key: int) -> bool:
        """Return whether a step that has ended is sent again if its result is lost and needed."""
        return self.attempts.number[key] <= self._steps[key].retries and self._table.status[key].succeeded

    def can_compute_again(self, key: int) -> bool:
        """Return whether a step may run again if its result is lost."""
        step = self._steps[key]
        return self.attempts.number[key] <= step.retries and step.function != EARLIER_RESULT

    def start(self, now_s: float = 0.0) -> list[Execute | Abort]:
        """Begin the run with all steps that do not depend on others, or only on reused results."""
        if self._reuse is not None:
            self._reuse_results(self._reuse, now_s)
            self._reuse = None  # It would keep results that are discarded.
        status = self._table.status
        self._ready_steps.add_graph(range(len(self._missing)))
        for key, missing in enumerate(self._missing):
            if not missing and status[key] is _WAITING:
                self._ready(key, now_s)
        return self._take_todo(now_s)

    def start_late(self, node: NodeName | None, now_s: float) -> list[Execute | Abort]:
        """Begin a run whose only step has been ready since 0. If a node is given, the step was sent to it at now_s."""
        self._ready_steps.add_graph(range(1))
        self._ready(0, 0.0)
        if node is None:
            return self._take_todo(now_s)
        self._newly_ready.clear()
        self._send(self._steps[0], 0, node, now_s)
        self._todo.clear()
        return []

    def handle(self, *events: Event) -> list[Execute | Abort]:
        """Process events. Those that are outdated, or arrive after the end of the run, have no effect.

        Raises:
            WorkflowError: If steps that are added are invalid. The event has no effect.
        """
        now_s = 0.0
        for event in events:
            now_s = event.now_s
            if self._left or self.is_open:
                _HANDLE[type(event)](self, event)
            elif type(event) is ReturnedMany:
                self.late += len(event.keys)
            elif isinstance(event, Returned | Raised):
                self.late += 1
        return self._take_todo(now_s)

    def note(self, fault: FaultNote) -> None:
        """Record a fault of the cluster, unless the run has ended."""
        if not self.done:
            self.record.add_fault(fault)

    # --- handlers of events ---

    def _began(self, event: Began) -> None:
        key = event.key
        if not self.attempts.is_current(key, event.attempt):
            return
        if event.worker is not None and self.attempts.node[key] == POOL:
            self.attempts.taken_from_pool(key, event.worker)
        if self.permits.held and (node := self.attempts.node[key]) is not None:
            self.permits.began(key, node, event.now_s)
        self._deadlines.hear(key, event.now_s)
        if self._missing[key]:
            self.attempts.begun_s[key] = event.started_s
            return
        self._table.started_s[key] = event.started_s
        self._table.status[key] = StepStatus.RUNNING
        self.record.changed(key, event.now_s)

    def _timed_out(self, event: TimedOut) -> None:
        if self.attempts.is_current(event.key, event.attempt):
            self._table.started_s[event.key] = max(event.started_s, self._table.sent_s[event.key] or 0.0)
            self._time_out(event.key, event.now_s)

    def _waiting(self, event: Waiting) -> None:
        if self.attempts.is_current(event.key, event.attempt):
            self.attempts.set_waiting(event.key, is_waiting=event.waiting)

    def _reported(self, event: Reported) -> None:
        key, table = event.key, self._table
        if self.attempts.is_current(key, event.attempt) and not self._missing[key]:
            if table.started_s[key] is None and key in self.amounts.held:
                self._deadlines.waits_on_node(key, event.now_s)
            if event.printed:
                table.printed[key] = self._logged.get(key, "") + event.printed
            if event.progress is not None:
                table.progress[key] = event.progress
            self.record.changed(key, event.now_s)

    def _handed_back(self, event: HandedBack) -> None:
        key, node = event.key, self.attempts.node[event.key]
        if node is not None and self.attempts.is_current(key, event.attempt):
            self._take_back(key, event.now_s)
            self._placer.overtaxed(node)

    def _handed_back_many(self, event: HandedBackMany) -> None:
        keys, now_s = event.keys, event.now_s
        node, step = self.attempts.node[keys[0]], self._steps[keys[0]]
        if node is None or self._batcher is None:
            return
        if not event.is_overtaxed:
            self._batcher.slowed(step)
            self._policy.slowed(keys[0], now_s)
        if (
            self.rows.common_step(keys) is not None
            and self.attempts.are_first_on(node, keys)
            and not self.attempts.unwanted
        ):
            self._take_items_back(keys, node, now_s)
        else:
            for key in keys:
                if self.attempts.is_current(key, 1):
                    self._take_back(key, now_s)
        if event.is_overtaxed:
            self._placer.overtaxed(node)

    def _take_items_back(self, keys: range, node: NodeName, now_s: float) -> None:
        """Same as `_take_back`, for a range."""
        self.attempts.withdraw_batch(keys, node)
        if (cause := self._failures.stopped_by(keys[0])) is not None:
            self._skip_unsent(keys, cause, now_s)
        else:
            self._queue_items(keys, self._steps[keys[0]], now_s)

    def _take_back(self, key: int, now_s: float) -> None:
        """Let a step that has not started wait for a slot again. That is no attempt."""
        self._withdraw(key)
        if key in self.attempts.unwanted:
            self._drop((key,), now_s)
        elif (cause := self._failures.stopped_by(key)) is not None:
            self._skip_unsent((key,), cause, now_s)
        else:
            self._ready(key, now_s)

    def _withdraw(self, key: int) -> None:
        """Reset a step that has not started, as if it had not been sent."""
        self._table.status[key] = _WAITING
        self.attempts.withdraw(key)
        self.permits.release(key, self.record.now_s, None)

    def _returned(self, event: Returned) -> None:
        key = event.key
        if not self.attempts.is_sent[key] or self.attempts.number[key] != event.attempt:
            self.late += 1
            return
        node, table, now_s = self.attempts.node[key], self._table, event.now_s
        assert node is not None
        if self._deadlines.is_used:
            self._deadlines.hear(key, now_s)
        self.values[key] = event.value
        known_s = now_s if event.known_s is None else event.known_s
        table.known_s[key] = known_s
        if event.printed:
            # Before the status, because `map` prints it when the step is done.
            table.printed[key] = self._logged.get(key, "") + event.printed
        if event.cached:
            table.status[key], table.node[key] = StepStatus.CACHED, node
            table.attempts[key] = len(table.earlier.get(key, ()))
            table.sent_s[key] = table.started_s[key] = table.ended_s[key] = None
        else:
            if self._missing[key]:
                # The step is in a chain, and the outcome of the step before has not arrived yet.
                table.node[key], table.attempts[key] = node, event.attempt
                table.ready_s[key] = table.sent_s[key] = event.started_s
            table.started_s[key], table.ended_s[key] = event.started_s, event.ended_s
        if event.usage is not None:
            table.set_usage(key, event.usage)
        if not event.cached:
            table.status[key] = _DONE
        self.record.changed(key, known_s)
        self._left -= 1
        if self.ended is not None:
            self.ended.append(key)
        follower = self.attempts.follower[key]
        ran_s, results = event.ended_s - event.started_s, self.results
        if self.permits.held:
            self.permits.release(key, now_s, None if event.cached else ran_s)
        if results.counts:
            # Otherwise, many quick steps with large results would be sent ahead of those that consume them.
            if size_bytes := results.size_bytes(key):
                ran_s += size_bytes / BYTES_PER_S
                # No step consumes the result of an item that has come with its outcome.
                if not (event.report_s and table.has_ranges):
                    self._policy.large.add(self._steps[key].function)
            results.ended(key, can_repeat=event.attempt <= self._steps[key].retries)
        self.attempts.release_slot(key, ran_s + event.report_s)
        self.attempts.is_sent[key] = False  # As in `Attempts.end`, whose call every step would pay for.
        if self.attempts.jobs is not None:
            self.attempts.jobs.end(key)
        # The outcome of the follower can have arrived before this one.
        is_followed = follower >= 0 and self.attempts.is_sent[follower]
        if is_followed and follower not in self.attempts.lent:
            self._placer.began(node, self._steps[follower])
        dependents: Sequence[int] = self.rows.dependents[key]
        if results.lost:
            results.recovered(key)
            # If the result was lost and computed again, only the steps that wait for it still need it.
            dependents = self._waiters.pop(key, dependents)
        if dependents:
            self._pass_on(dependents, now_s, follower)
        if is_followed and follower in dependents:
            self._follow(follower, node, event.ended_s)

    def _returned_many(self, event: ReturnedMany) -> None:
        keys, table, now_s = event.keys, self._table, event.now_s
        if self.attempts.node[keys[-1]] == POOL and event.worker is not None:
            self.attempts.batch_taken_from_pool(keys, event.worker)
        node = self.attempts.node[keys[0]]
        common = self.rows.common_step(keys) if type(keys) is range else None
        step = common or self._steps[keys[0]]
        is_late = step.timeout_s is not None and max(map(sub, event.ended_s, event.started_s)) > step.timeout_s
        if node is None or self._batcher is None or is_late or not self._can_end_together(node, keys):
            self._return_singly(event)
            return
        self._deadlines.hear(keys[0], now_s)
        is_range = type(keys) is range and table.has_ranges
        if is_range and isinstance(self.values, RangeValues):
            self.values.add_range(keys[0], event.values)
        else:
            self.values.update(zip(keys, map(event.load, event.values), strict=True))
        table.printed.update(event.printed)  # Before the status, as in `_returned`.
        write(table.started_s, keys, event.started_s)
        write(table.ended_s, keys, event.ended_s)
        known_s = event.known_s or event.ended_s
        write(table.known_s, keys, known_s)
        for key, usage in event.usage.items():
            table.set_usage(key, usage)
            table.known_s[key] = min(now_s, (table.known_s[key] or 0.0) + usage.overhead.packing_s)
        fill(table.status, keys, _DONE)
        for cached in ranges_of(event.cached):
            fill(table.status, cached, StepStatus.CACHED)
            fill(table.attempts, cached, 0)
            for column in (table.sent_s, table.started_s, table.ended_s):
                fill(column, cached, None)
        self.attempts.end_batch(keys)
        self.record.changed_many(keys, known_s[-1])
        self._left -= len(keys)
        if self.ended is not None:
            self.ended += [cast("range", keys)] if is_range else keys
        # Batches from before the steps became slower would hide that, because they have thousands of brief ones.
        is_recent = (table.sent_s[keys[0]] or 0.0) >= self._policy.slowed_s
        self._batcher.ended_many(node, step, keys, event.total_s if is_recent else None)
        if type(keys) is range and common is not None:
            self.results.items_ended(keys, can_repeat=step.retries > 0)
        elif self.results.counts:
            for key in keys:
                self.results.ended(key, can_repeat=self._steps[key].retries > 0)
        if not are_all(self.rows.dependents, keys, ()):
            self._pass_on(chain.from_iterable(read(self.rows.dependents, keys)), now_s)

    def _can_end_together(self, node: NodeName, keys: Sequence[int]) -> bool:
        """Whether the results of all these steps are expected from a node, and none of them needs more."""
        if not self.attempts.are_first_on(node, keys):
            return False
        return not any(key in keys for key in chain(self.results.lost, self.attempts.lent, self._table.progress))

    def _return_singly(self, event: ReturnedMany) -> None:
        cached = set(event.cached)
        for key, started_s, ended_s, known_s, value in zip(
            event.keys, event.started_s, event.ended_s, event.known_s or event.ended_s, event.values, strict=True
        ):
            timeout_s = self._steps[key].timeout_s
            if timeout_s is not None and ended_s - started_s > timeout_s and self.attempts.is_current(key, 1):
                # The start of a brief step is not reported. The outcome must not depend on that.
                self._table.started_s[key] = started_s
                self._time_out(key, event.now_s)
            else:
                result = event.load(value)
                printed = event.printed.get(key, "")
                usage = event.usage.get(key)
                if usage is not None:
                    known_s = min(event.now_s, known_s + usage.overhead.packing_s)
                self._returned(
                    Returned(event.now_s, key, 1, started_s, ended_s, result, printed, known_s, key in cached, usage)
                )

    def _pass_on(self, dependents: Iterable[int], now_s: float, follower: int = -1) -> None:
        """Note that an input of each of these steps has ended, and let those go on that wait for no other.

        Args:
            follower: The one that follows in a chain. Its node continues with it, so it is not placed.
        """
        missing = self._missing
        for dependent in dependents:
            missing[dependent] -= 1
            if dependent != follower and not missing[dependent] and self._table.status[dependent] is _WAITING:
                self._ready(dependent, now_s)

    def _follow(self, key: int, node: NodeName, now_s: float) -> None:
        """Record that the node continues with this step, as the one before it in its chain has ended."""
        table = self._table
        started_s = self.attempts.begun_s.pop(key, None)
        table.status[key] = _QUEUED if started_s is None else StepStatus.RUNNING
        table.node[key], table.attempts[key] = node, self.attempts.number[key]
        table.ready_s[key] = table.sent_s[key] = now_s
        table.started_s[key] = started_s
        self.record.changed(key, now_s)

    def _raised(self, event: Raised) -> None:
        key = event.key
        if not self.attempts.is_current(key, event.attempt):
            self.late += 1
            return
        node, table = self.attempts.node[key], self._table
        assert node is not None
        ran_s = None if event.started_s is None else event.ended_s - event.started_s
        if event.kinds:  # Otherwise, the node has not reported this.
            self._deadlines.hear(key, event.now_s)
        is_left_out = event.failure.type_name == LeftOutError.__name__ and event.failure.message in self.rows.keys
        self.attempts.release_slot(key, ran_s)
        if event.failure.type_name in _MAY_STILL_RUN:
            self.permits.abandon(key, event.now_s)
        else:
            self.permits.release(key, event.now_s, None if is_left_out else ran_s)
        self.attempts.unchain(key)
        self.attempts.end(key)
        self._failures.avoid(key, node)
        step = self._steps[key]
        table.node[key], table.attempts[key] = node, event.attempt
        if self._missing[key]:
            table.ready_s[key] = table.sent_s[key] = event.started_s or event.ended_s
        if is_left_out:
            self._leave_out(key, self.rows.keys[StepName(event.failure.message)], event.now_s)
            return
        if event.retry_after_s:
            self._pause(step, event, event.retry_after_s)
        if event.attempt <= step.retries and is_retried(
            step, event.failure.type_name, event.kinds, event.retry_after_s
        ):
            self._retry(key, event, node)
            return
        table.started_s[key], table.ended_s[key] = event.started_s, event.ended_s
        if event.printed:
            table.printed[key] = self._logged.get(key, "") + event.printed
        if event.usage is not None:
            table.set_usage(key, event.usage)
        if OUR_FAULT in event.kinds:
            self._fail_with(None, key, event.error, event.failure, event.now_s)
        else:
            self._fail(key, event.error, event.failure, event.now_s)

    def _pause(self, step: Step, event: Raised, asked_s: float) -> None:
        if pauses_loop(step, event):
            self._deadlines.pause(step.function, event.now_s + asked_s)
            self.record.paused_until_s = max(self._deadlines.pauses.values())

    def _lost(self, event: Lost) -> None:
        self.results.lost |= event.results
        sent = self.attempts.sent_to(event.node)
        unstarted = event.unstarted
        reason = event.reason
        if unstarted is not None:
            running = [key for key in sent if key not in unstarted and not self._missing[key]]
            reason += self._failures.crashed(running)
        # In the order of the plan, so that a failed step releases the rest of its chain before the loop reaches it.
        for key in sent:
            if not self.attempts.is_sent[key] or self.attempts.node[key] != event.node:
                continue
            if unstarted and key in unstarted and not self._failures.blames_unstarted:
                self._failures.unreached(key, event.node)
                self._take_back(key, event.now_s)
                continue
            attempt = self.attempts.number[key]
            if key not in event.unsent:
                error = lost_in_progress(event.node, self._steps[key].name, attempt, reason)
            elif self._redirect(key, event.node, event.now_s):
                continue
            else:
                error = never_reached(event.node, self._steps[key].name)
            started_s = self._table.started_s[key]
            self._raised(Raised(event.now_s, key, attempt, started_s, event.now_s, error, failure_of(error)))

    def _redirect(self, key: int, node: NodeName, now_s: float) -> bool:
        """Send a step that never reached its node to another one, or let it wait. Return False if it can do neither."""
        is_first_time = self._failures.avoid(key, node)
        step = self._steps[key]
        # Only the first time, or a step could be sent to an unreachable node again and again.
        elsewhere = is_first_time and self._placer.can_run_elsewhere(step, self._failures.nodes[key])
        if not elsewhere and step.wait_for_s is None:
            return False
        cause = self._failures.unreached(key, node)
        self._withdraw(key)
        if elsewhere:
            self._ready(key, now_s)
        elif self._deadlines.wait_for_node(key, now_s):
            self.record.changed(key, now_s)
        else:
            self._fail(key, *cause, now_s)
        return True

    def _tick(self, event: Tick) -> None:
        if self._deadlines.pauses and self._deadlines.end_pauses(event.now_s):
            # No Freed event comes for them, because no node has refused them.
            self._place_waiting(set(self._ready_steps.queues), sys.maxsize, event.now_s)
        looked_at: set[NodeName] = set()
        for key, is_timeout in self._deadlines.take_due(event.now_s):
            if is_timeout:
                self._expire(key, event.now_s, looked_at)
            else:
                self._ready(key, event.now_s)

    def _held(self, event: Held) -> None:
        self.is_held = event.is_held
        if not event.is_held:  # No Freed event comes for the waiting steps, because no node has refused them.
            self._place_waiting(set(self._ready_steps.queues), sys.maxsize, event.now_s)

    def _cancel(self, event: Cancel) -> None:
        self.is_open = False
        self._ready_steps.clear()
        self._cancel_from(0, event.now_s)
        self.record.end(RunStatus.CANCELLED, event.now_s)

    def _stopped(self, event: Stopped) -> None:
        self._ready_steps.remove_from(event.first)
        self._cancel_from(event.first, event.now_s)

    def _cancel_from(self, first: int, now_s: float) -> None:
        """Cancel the steps from this key on, which have left their queues."""
        later = range(len(self._steps))[first:]  # A client that shares the record may have added more rows.
        if self._table.has_ranges:
            self._cancel_ranges(later, now_s)
        unfinished = keys_where(self._table.status, lambda status: not status.ended)
        self._drop([key for key in unfinished if key in later], now_s)

    def _cancel_ranges(self, later: range, now_s: float) -> None:
        """Cancel the ranges that wait here or on nodes. Their steps are not listed in `ended`, as the run ends."""
        status, nodes = (
            cast("Column[StepStatus]", self._table.status),
            cast("Column[NodeName | None]", self.attempts.node),
        )
        for queued, statuses in list(status.pieces(later)):
            if len(queued) < 2 or type(statuses) is not Same or statuses.value is not _QUEUED:
                continue
            if within(queued, self._table.waits_for) or within(queued, self.attempts.lent):
                continue  # These have more to undo.
            for keys, same_node in list(nodes.pieces(queued)):
                if (node := same_node[0]) is not None and self._batcher is not None:
                    self._todo.append(Abort(keys[0], node, 1, keys[1:]))
                    self._batcher.ended_many(node, self._steps[keys[0]], keys, None)
                    self.attempts.end_batch(keys)
            fill(status, queued, StepStatus.CANCELLED)
            self.record.changed_many(queued, now_s)
            self._left -= len(queued)

    def _added(self, event: Added) -> None:
        if not self.is_open or not isinstance(self.rows, GrowingRows):
            return
        keys = range(len(self.rows), len(self.rows) + len(event.steps))
        order = self._append_rows(self.rows, event, keys)  # First, because invalid steps must change nothing.
        self._left += len(keys)
        self._missing.extend(self._table.repeated(0, len(keys)))
        self.attempts.extend(len(keys))
        self._awaited.update(event.awaited)
        if event.n_jobs and self.attempts.jobs is None:
            self.attempts.limit_jobs(event.n_jobs)
        self._policy.add(keys, event.batch_size, event.most_in_batch)
        if isinstance(event.steps, RepeatedStep) and keys and not event.failed:
            self._queue_items(keys, event.steps.step, event.now_s)
        else:
            self._begin_steps(event, keys, order)

    def _append_rows(self, rows: GrowingRows, event: Added, keys: range) -> Sequence[int]:
        """Append steps to the rows and the record. Return their keys in topological order."""
        table = self._table
        if isinstance(event.steps, RepeatedStep):
            rows.add_items(event.steps)
            if len(table) == keys.start:  # Otherwise, a client that shares the record has added them.
                table.add_items(event.steps.names, event.steps.step.function, event.steps.step.resources)
            return keys
        order = rows.add(event.steps, event.needs)
        for key in range(len(table), keys.stop):
            table.append(rows.steps[key].name, rows.steps[key].function, rows.needs[key], rows.steps[key].resources)
        return order

    def _begin_steps(self, event: Added, keys: range, order: Sequence[int]) -> None:
        """End the added steps whose outcome is known, and let the others wait for their inputs or a slot."""
        now_s = event.now_s
        status = self._table.status
        if event.chains and len(keys) > 1:
            self._ready_steps.add_graph(keys)
        doomed = self._count_inputs(event, keys.start)
        if event.refused is not None and keys:
            self.errors[keys.start] = event.refused
            self._drop(order, now_s)
        if event.reuse is not None:
            self._reuse_added(event.reuse, order, event.needed, now_s)
        for key, need in doomed:  # Only now, because a reused step needs no inputs.
            self._share_fate(key, need, now_s)
        for key, error in event.failed.items():
            if not status[key].ended:
                self._fail_with(None, key, error, failure_of(error), now_s)
        for key in keys:
            if not self._missing[key] and status[key] is _WAITING and key not in self._awaited:
                self._ready(key, now_s)

    def _count_inputs(self, event: Added, first: int) -> list[tuple[int, int]]:
        """Count the results that added steps wait for. Return pairs of a step and an input that will never come."""
        table = self._table
        doomed = []
        for key, needs in enumerate(event.needs, first):
            if needs:
                self.results.began(key)
                self.record.changed(key, event.now_s)
                if not event.chains or min(needs) < first:
                    self._unchained.add(key)
                for need in needs:
                    if need in table.fallback:
                        continue
                    if table.status[need] in _WITHOUT_RESULT:
                        doomed.append((key, need))
                    elif not table.status[need].succeeded and need not in self.results.lost:
                        self._missing[key] += 1
        return doomed

    def _queue_items(self, keys: range, step: Step, now_s: float) -> None:
        """Let items wait for slots."""
        fill(self._table.ready_s, keys, now_s)
        fill(self._table.status, keys, _QUEUED)
        self.record.changed_many(keys, now_s)
        throttle = throttle_of(step)
        demand, ready = (step.function, step.resources, step.node, throttle), self._ready_steps
        if throttle is not None or self._needs(step):
            self._reasons.add(demand, keys)
            for key in keys:
                self.record.changed(key, now_s)
        is_new = demand not in ready.queues
        ready.queues.setdefault(demand, Queue(ready.waiting)).add_range(keys)
        if is_new:  # Otherwise, they wait for a Freed event.
            self._place_waiting({demand}, sys.maxsize, now_s)

    def _supplied(self, event: Supplied) -> None:
        key, now_s = event.key, event.now_s
        if key not in self._awaited:
            return
        self._awaited.remove(key)
        if event.failure is not None:
            self._fail_with(event.fallback, key, event.error, event.failure, now_s)
        elif event.result is None:
            self._ready(key, now_s)  # Its function raises the exception that says so.
        else:
            self._reuse_result(key, event.result, now_s)
            for dependent in self.rows.dependents[key]:
                if not self._missing[dependent] and self._table.status[dependent] is _WAITING:
                    self._ready(dependent, now_s)

    def _dropped(self, event: Dropped) -> None:
        keys = [key for key in event.keys if 0 <= key < len(self._steps)]
        if event.unless_started:
            self.attempts.unwanted.update(key for key in keys if self.attempts.is_sent[key])
            keys = [key for key in keys if not self.attempts.is_sent[key]]
        self._drop(keys, event.now_s)

    def _closed(self, _: Closed) -> None:
        self.is_open = False

    # --- one step ---

    def _reuse_results(self, reuse: Reuse, now_s: float) -> None:
        reused = reusable(self.plan, reuse)
        for key in sorted(reuse.steps):
            if key in reused:
                self._reuse_result(key, reuse.results.get(key), now_s)
            else:
                self._table.gone.add(key)
                self.record.changed(key, now_s)

    def _reuse_added(self, reuse: Reuse, order: Sequence[int], needed: Collection[int], now_s: float) -> None:
        for key in order:
            if key not in reuse.steps or self._table.status[key].ended:
                continue
            if key not in reuse.results and key in needed:
                self._table.gone.add(key)
                self.record.changed(key, now_s)
                continue
            self._reuse_result(key, reuse.results.get(key), now_s)
            if key not in reuse.results:
                self.results.lost.add(key)

    def _reuse_result(self, key: int, earlier: Earlier | None, now_s: float) -> None:
        if earlier is not None:
            self.values[key], self.attempts.node[key] = earlier.value, earlier.node
        self._table.node[key] = self.attempts.node[key]
        self._end(key, StepStatus.REUSED, now_s)
        for dependent in self.rows.dependents[key]:
            self._missing[dependent] -= 1

    def _share_fate(self, key: int, need: int, now_s: float) -> None:
        """End a step whose input has ended without a result."""
        table = self._table
        if table.status[need] is StepStatus.CANCELLED:
            self._drop((key,), now_s)
        else:
            self._skip((key,), need if need in self.errors else self.rows.keys[table.because[need]], now_s)

    def _ready(self, key: int, now_s: float) -> None:
        """Let a step be placed as soon as a node has a free slot, unless it still waits for a result."""
        table = self._table
        if self._missing[key]:
            # The step will be retried, but the result of the one before it in its chain has not arrived yet.
            for need in self.rows.needs[key]:
                if self.attempts.follower[need] == key:
                    self.attempts.follower[need] = -1
            table.status[key] = _WAITING
            self.record.changed(key, now_s)
            for need in self.rows.needs[key]:
                # That result was lost on its way.
                if table.status[need] in _WITHOUT_RESULT and need not in table.fallback:
                    self._share_fate(key, need, now_s)
            return
        if not self._deadlines.patience or (key, self.attempts.number[key]) not in self._deadlines.patience:
            table.ready_s[key] = now_s
        if table.status[key] is not _RETRYING:
            table.status[key] = _QUEUED
        self._newly_ready.append(key)

    def _place(self, key: int, now_s: float, queue: Queue | None = None, waiting: int = 0) -> bool:
        """Choose a node for a step, and send it with its batch or chain. Return False if all suitable nodes are busy.

        Args:
            queue: Where the step has waited. The rest of its batch is taken from there.
            waiting: The length that the queue had with the step. 0: the step is still in it.
        """
        if self.is_held:
            return False
        if self.attempts.jobs is not None and self.attempts.jobs.is_reached():
            self._note_no_job(self._steps[key], self.attempts.jobs.most, now_s)
            return False
        if self.results.lost and self._compute_inputs_again(key, now_s):
            return True
        step = self._steps[key]
        if self._deadlines.pauses and step.function in self._deadlines.pauses:
            return False
        near = {}
        for need in self.rows.inputs(key):
            if (holder := self.attempts.node[need]) is not None:
                near[holder] = 0
        if near and self.results.counts:
            self.results.near(key, near)
        if not near and (self.attempts.jobs is not None or step.limit is not None):
            near = dict.fromkeys(self.attempts.nodes_for_jobs(step), 0)
        home = None
        if self.shares and self._is_lone(step) and key not in self._failures.nodes:
            home = self._home(step, near)
        if home is not None:
            near = {home: near.get(home, 0)}
        throttle = None if step.limit is None and step.rate is None else throttle_of(step)
        needs = self.amounts.needs_of(step) if self.amounts.stocks else None
        try:
            if throttle is not None or needs:
                return self._place_counted(key, throttle, needs, near, now_s)
            if key in self._failures.suspects:
                # Apart from each other, so that the next crash shows which of them is the cause.
                taken = {self.attempts.node[other] for other in self._failures.suspects if self.attempts.is_sent[other]}
                node = self._placer.pin(step, near, self._failures.nodes.get(key, ()), taken.__contains__)
            elif home is not None and self.attempts.has_any_on(home):
                node = home  # The steps beside a lone one are brief. If not, the node hands it back.
            elif self._instant and key not in self._failures.nodes and (found := self._instant.node_for(key, near)):
                node = found
            else:
                node = self._placer.choose(step, near, self._failures.nodes.get(key, ()))
        except MpregError as error:
            self._without_node(key, error, now_s)
            return True
        if node is None:
            return False
        then: tuple[Execute, ...] = ()
        beside: Sequence[int] = ()
        if self._instant and self._instant.goes_first(key):
            self._instant.sent(key)
        elif queue is not None and (size := self._policy.size(key, node, waiting or len(queue))) > 1:
            del self._ready_steps.waiting[key]  # Otherwise, it would join its own batch.
            beside = self._policy.take(queue, key, size - 1)
        elif len(self.rows.dependents[key]) == 1 and self.attempts.jobs is None:  # Each follower would take a job.
            then = self._chain_after(key, node)
        self._send(step, key, node, now_s, then, beside)
        return True

    def _without_node(self, key: int, error: MpregError, now_s: float) -> None:
        """Let a step that no node can run wait for one, or fail."""
        if self._deadlines.wait_for_node(key, now_s, patience_s(self._steps[key], self.attempts.number[key], error)):
            if self._table.status[key] is _QUEUED:
                self._table.status[key] = _WAITING
            self.record.changed(key, now_s)
        else:
            self._table.node[key] = self._table.started_s[key] = None
            self._fail(key, *self._failures.cause(key, error), now_s)

    def _needs(self, step: Step) -> Needs | None:
        return self.amounts.needs_of(step) if self.amounts.stocks else None

    def _place_counted(
        self, key: int, throttle: Throttle | None, needs: Needs | None, near: Mapping[NodeName, int], now_s: float
    ) -> bool:
        """Like `_place`, for a step with a limit, a rate or amounts."""
        step, avoid, pinned = self._steps[key], self._failures.nodes.get(key, ()), None
        demand = step.function, step.resources, step.node, throttle
        if throttle is not None and not self.permits.allows(throttle, now_s):
            self.amounts.step_aside(demand)
            if self.permits.throttles.is_at_limit(throttle):
                self._reasons.refused(demand, throttle.limit_text, now_s)
            else:
                self._reasons.refused_by_rate(demand, throttle, now_s)
            return False
        request = self.amounts.request(key, demand, needs or {})
        if request.lenders:
            avoid = ()  # A retry may find its amounts nowhere else.
        is_at_limit = self.permits.throttles.full_nodes(throttle) if throttle and throttle.per_node else None
        if is_at_limit is not None or needs:

            def is_full(node: NodeName) -> bool:
                return (is_at_limit is not None and is_at_limit(node)) or request.is_refused_by(node)

            pinned = self._placer.pin(step, near, avoid, is_full)
            if pinned is None:
                reason = request.reason or FREE_SLOT
                if throttle and is_at_limit and any(map(is_at_limit, (POOL, *self.record.nodes))):
                    reason = throttle.limit_text
                if needs:
                    self.amounts.wait(request)
                self._reasons.refused(demand, reason, now_s)
                return False
            step = step if pinned == POOL else msgspec.structs.replace(step, node=pinned)
        if (node := self._placer.choose(step, near, avoid)) is None:
            self._reasons.refused(demand, FREE_SLOT, now_s)
            return False
        if throttle is not None:
            self.permits.take(key, pinned or node, throttle, now_s)
        self.amounts.take(key, node, request)
        self._reasons.sent(demand, key, now_s)
        self._send(step, key, node, now_s)
        return True

    def _note_no_job(self, step: Step, most: int, now_s: float) -> None:
        """Note that a step waits for a job of its run, unless its limit would hold it back anyway."""
        if (throttle := throttle_of(step)) is not None:
            is_limited = self.permits.throttles.is_at_limit(throttle)
            reason = throttle.limit_text if is_limited else f"a free job ({most} at once)"
            self._reasons.refused((step.function, step.resources, step.node, throttle), reason, now_s)

    def _send(
        self,
        step: Step,
        key: int,
        node: NodeName,
        now_s: float,
        then: tuple[Execute, ...] = (),
        beside: Sequence[int] = (),
    ) -> None:
        """Send a step to a node. A single step is a batch with nothing beside it. See Execute."""
        if self._table.waits_for:
            self._table.waits_for.pop(key, None)
        self._table.status[key] = _QUEUED
        attempt = self.attempts.send(key, beside, node, now_s)
        self.record.changed(key, now_s)
        if beside:
            self.record.changed_many(beside, now_s)
        if step.timeout_s is not None and node != POOL:  # Its workers keep the clock.
            self._deadlines.time_out_at(key, attempt, now_s + step.timeout_s)
            if beside:
                self._deadlines.time_batch(beside, now_s, step.timeout_s)
        self._todo.append(Execute(step, key, node, attempt, then, beside or ()))

    def _compute_inputs_again(self, key: int, now_s: float) -> bool:
        """Compute the lost results that a step needs again. Return False if there are none, and the step can run."""
        lost = [need for need in self.rows.inputs(key) if need in self.results.lost]
        if not lost:
            return False
        self._table.status[key] = _WAITING
        for need in lost:
            if self._table.status[need] in _WITHOUT_RESULT:  # It could not be computed again.
                self._share_fate(key, need, now_s)
                return True
            if need not in self._waiters and self.attempts.number[need] > self._steps[need].retries:
                step, name, node = self._steps[key].name, self._steps[need].name, self.attempts.node[need]
                fate = f"was lost with node {node!r}"
                if need in self.results.released and need not in self.values:
                    fate = "was discarded when no step needed it"
                error = NodeLostError(
                    f"step {step!r} cannot run, because the result of step {name!r} {fate}. {retry_advice(repr(name))}",
                    step=step,
                )
                self._fail(key, error, failure_of(error), now_s)
                return True
        self._missing[key] = len(lost)
        self.record.changed(key, now_s)
        again = [need for need in lost if need not in self._waiters]
        for need in lost:
            self._waiters.setdefault(need, []).append(key)
        for need in again:
            self._compute_again(need, now_s)
        return True

    def _compute_again(self, key: int, now_s: float) -> None:
        """Run a step again whose result was lost."""
        table, name, node = self._table, self._steps[key].name, self.attempts.node[key]
        if table.status[key] is _DONE:
            fate = f"was lost with node {node!r}" if key in self.values else "was discarded, and is needed again"
            error = NodeLostError(f"the result of step {name!r} {fate}", step=name)
            sent_s, ended_s = table.sent_s[key] or 0.0, table.ended_s[key] or now_s
            attempt = Attempt(node, sent_s, table.started_s[key], ended_s, failure_of(error))
            table.earlier[key] = (*table.earlier.get(key, ()), attempt)
        else:
            table.gone.add(key)  # The result was reused or cached.
        table.status[key] = _RETRYING
        table.usage.pop(key, None)
        self.record.changed(key, now_s)
        self.values.pop(key, None)
        self.attempts.follower[key] = -1
        self._left += 1
        self.results.began(key)
        self._ready(key, now_s)

    def _freed(self, event: Freed) -> None:
        if event.demand in self._ready_steps.queues:
            self._place_waiting({event.demand}, event.most, event.now_s)

    def _place_new(self, now_s: float) -> None:
        """Place the steps that have become ready, or let them wait for a slot."""
        keys, self._newly_ready = self._newly_ready, []
        status, steps, queues = self._table.status, self._steps, self._ready_steps.queues
        if len(keys) == 1 and not queues and (status[keys[0]] not in _READY or self._place(keys[0], now_s)):
            return
        if self._instant:
            first = [key for key in keys if status[key] in _READY and self._instant.goes_first(key)]
            placed = {key for key in sorted(set(first)) if status[key] in _READY and self._place(key, now_s)}
            keys = [key for key in keys if key not in placed]
        new_demands = set()
        # Batches are taken from a queue.
        are_many = len(keys) > 1 and self._policy.are_many(keys)
        for priority in self._ready_steps.priorities(keys):
            key = priority & KEY_MASK
            if status[key] not in _READY or (not queues and not are_many and self._place(key, now_s)):
                continue  # A later event has cancelled it, or it was placed.
            step = steps[key]
            throttle = None if step.limit is None and step.rate is None else throttle_of(step)
            demand = step.function, step.resources, step.node, throttle
            if throttle is not None or (self.amounts.stocks and self._needs(step)):
                self._reasons.add(demand, (key,))
            if (queue := queues.get(demand)) is None:
                if queues or are_many:  # Otherwise, the placer has just refused it.
                    new_demands.add(demand)
                queue = queues[demand] = Queue(self._ready_steps.waiting)
            queue.add(priority)
            self.record.changed(key, now_s)
        if new_demands:  # The others wait for a Freed event.
            self._place_waiting(new_demands, sys.maxsize, now_s)

    def _place_waiting(self, demands: set[Demand], most: int, now_s: float) -> None:
        """Place at most so many waiting steps in order, until none with these demands can be placed."""
        ready, dependents = self._ready_steps, self.rows.dependents
        queues, waiting = ready.queues, ready.waiting
        if len(queues) == 1 and (ordered := (only := next(iter(queues.values()))).in_order) is not None:
            while ordered and most and only.in_order is not None:  # A shortcut for the steps of a fan-out.
                priority = ordered[0]
                key = priority & KEY_MASK
                if waiting.get(key) != priority or self.results.lost or (priority >= 0 and dependents[key]):
                    break
                ordered.popleft()
                if not self._place(key, now_s, only, len(ordered) + 1):
                    ordered.appendleft(priority)
                    return
                waiting.pop(key, None)
                self.placed += 1
                most -= 1
        firsts = ready.firsts(queues)
        if not firsts:
            queues.clear()
        while demands and most and firsts:
            priority, demand = heapq.heappop(firsts)
            key, queue = priority & KEY_MASK, queues.get(demand)
            if queue is not None and key in waiting:  # Otherwise, placing another step has cancelled it.
                if priority >= 0 and dependents[key] and ready.rank_dependents(key):
                    firsts = ready.firsts([demand, *(other for _, other in firsts if other in queues)])
                    continue
                if not self._place(key, now_s, queue):
                    demands.discard(demand)
                    continue
                waiting.pop(key, None)
                self.placed += 1
                most -= 1
            if queue is not None and (following := queue.first()) is not None:
                heapq.heappush(firsts, (following, demand))
            else:
                queues.pop(demand, None)
                demands.discard(demand)

    def _is_lone(self, step: Step) -> bool:
        share = self.shares.get(step.name)
        return share is not None and share.is_lone

    def _leaves_for_home(self, step: Step, node: NodeName) -> bool:
        """Whether a lone step should not follow another step, because the load may have chosen the node of that one."""
        return self._is_lone(step) and self._home(step, {}) not in (node, None)

    def _chain_after(self, last: int, node: NodeName) -> tuple[Execute, ...]:
        """Begin the attempts of the steps that can follow this one in a chain, and return them."""
        followers: list[Execute] = []
        step = self._steps[last]
        # A chain ends at a step with retries or a timeout. When such an attempt is given up, its node may already
        # have continued with the chain, and a retry would run the following steps twice. So would a fallback.
        if step.on_error != RAISE:
            return ()
        while len(followers) < CHAIN_LIMIT - 1 and not step.retries and step.timeout_s is None:
            dependents = self.rows.dependents[last]
            if len(dependents) != 1 or self._missing[follower := dependents[0]] != 1:
                break
            step = self._steps[follower]
            if self._table.status[follower] is not _WAITING or step.timeout_s is not None or step.on_error != RAISE:
                break
            if follower in self._unchained or step.limit is not None or step.rate is not None:
                break
            if step.after:  # Whether its cached result is current depends on how those steps end.
                break
            if not self._placer.can_run(step, node) or (self.amounts.stocks and self._needs(step)):
                break
            if self.shares and self._leaves_for_home(step, node):
                break
            if self.results.lost and self.results.lost.intersection(self.rows.needs[follower]) - {last}:
                break
            self.attempts.follower[last] = follower
            attempt = self.attempts.begin(follower, node)
            followers.append(Execute(step, follower, node, attempt))
            last = follower
        return tuple(followers)

    def _retry(self, key: int, event: Raised, node: NodeName) -> None:
        pause_s = self._failures.retried(event)
        due_s = event.now_s + pause_s
        table = self._table
        if event.retry_after_s:
            table.waits_for[key] = f"a delay of {pause_s:,.1f} s that its exception asks for"
        started_s = event.started_s
        if started_s is not None and event.usage is not None:
            started_s += event.usage.overhead.before_s
        attempt = Attempt(node, table.sent_s[key] or 0.0, started_s, event.now_s, event.failure)
        table.earlier[key] = (*table.earlier.get(key, ()), attempt)
        table.status[key] = _RETRYING
        # The output of a failed attempt is discarded, but what it has logged has happened.
        reported = table.printed.pop(key, "")
        printed = self._logged.get(key, "") + event.printed if event.printed else reported
        if logged := encode(*find(printed, LogRecords)):
            table.printed[key] = self._logged[key] = logged
        self.record.changed(key, event.now_s)
        # After a timeout, the step still occupies its node until the Abort has been carried out. Retry it afterwards.
        if due_s <= event.now_s and not isinstance(event.error, StepTimeoutError):
            self._ready(key, event.now_s)
        else:
            self._deadlines.place_at(key, due_s)

    def _expire(self, key: int, now_s: float, looked_at: set[NodeName]) -> None:
        """Let an attempt time out, unless its deadline has moved. The journal of each node is read at most once."""
        node, attempt = self.attempts.node[key], self.attempts.number[key]
        assert node is not None
        if node not in looked_at and self._deadlines.is_overdue(key, now_s):
            looked_at.add(node)
            # The step keeps a timer while the events of the journal are handled. It is due again in this tick.
            self._deadlines.time_out_at(key, attempt, min(now_s, self._deadlines.deadline_s(key)))
            self._look_at(node)
        elif self._deadlines.is_overdue(key, now_s):
            self._time_out(key, now_s)
        else:
            self._deadlines.time_out_at(key, attempt, self._deadlines.deadline_s(key))

    def _look_at(self, node: NodeName) -> None:
        """Find out what a silent node does. A function that holds the GIL keeps it from reporting anything."""
        read_journal = self._journal_of(node)
        if read_journal is None:
            return
        for event in read_journal():
            if type(event) is not Began:
                _HANDLE[type(event)](self, event)
            elif (timeout_s := self._steps[event.key].timeout_s) is not None:
                self._began(event)
                self._deadlines.allow_restart(node, event.started_s + timeout_s)
                self._deadlines.time_out_at(event.key, event.attempt, event.started_s + timeout_s)

    def _time_out(self, key: int, now_s: float) -> None:
        step, node, attempt = self._steps[key], self.attempts.node[key], self.attempts.number[key]
        assert node is not None
        started_s = self._table.started_s[key]
        state = "it was running" if started_s is not None else "it was waiting for a free slot or had just started"
        # The entry node does not see a function that is sent. The client names it in a note.
        function = "" if step.function == SENT_FUNCTION else f" ({step.function})"
        error = StepTimeoutError(
            f"step {step.name!r}{function} on node {node!r} took longer than {step.timeout_s:g} s; {state}",
            step=step.name,
        )
        traceback = ""
        if started_s is not None and attempt > step.retries and (stack := self._stack_of(key, node)):
            error.add_note(f"it was here:\n{stack}")
            traceback = f"Traceback (most recent call last):\n{stack}\nStepTimeoutError: {error}\n"
        self._todo.append(Abort(key, node, attempt))
        if started_s is not None and self._journal_of(node) is not None:
            # If it cannot be interrupted, its node is restarted. The steps behind it are not to blame.
            self._deadlines.allow_restart(node, now_s)
            self._failures.expect_restart()
        self._raised(Raised(now_s, key, attempt, started_s, now_s, error, failure_of(error, traceback)))

    def _fail(self, key: int, error: object, failure: Failure, now_s: float) -> None:
        """Record the final failure of a step. If that exceeds `max_failures`, skip the rest of its group."""
        fallback, stopped = self._failures.count(key, is_open=self.is_open)
        self._fail_with(fallback, key, error, failure, now_s)
        self._skip_unsent(stopped, key, now_s)

    def _skip_unsent(self, keys: Iterable[int], key: int, now_s: float) -> None:
        """Skip those of these steps that no node has, because the failure of another was one too many."""
        status = self._table.status
        unsent = [other for other in keys if not status[other].ended and not self.attempts.is_sent[other]]
        for other in unsent:
            status[other] = _WAITING
            self._waiters.pop(other, None)
        self._ready_steps.remove(unsent)
        self._skip(unsent, key, now_s)

    def _fail_with(self, fallback: Fallback | None, key: int, error: object, failure: Failure, now_s: float) -> None:
        """Let a step fail. Without a fallback, skip all steps that depend on it."""
        self.errors[key] = error
        table = self._table
        table.failure[key], table.known_s[key] = failure, now_s
        if fallback is not None:
            self._end_with(fallback, key, StepStatus.FAILED, now_s)
            return
        self._waiters.pop(key, None)
        self._end(key, StepStatus.FAILED, now_s)
        self._skip(self.rows.dependents[key], key, now_s)

    def _leave_out(self, key: int, need: int, now_s: float) -> None:
        """End a step that its node has not called, because one of its arguments was left out."""
        table = self._table
        table.because[key] = table.because.get(need, table.names[need])
        table.node[key] = table.sent_s[key] = table.started_s[key] = None
        table.attempts[key] = 0
        self._end_with(LEFT_OUT, key, StepStatus.SKIPPED, now_s)

    def _end_with(self, fallback: Fallback, key: int, status: StepStatus, now_s: float) -> None:
        """End a step without a result, and let its dependents go on."""
        self._table.fallback[key] = fallback
        self._end(key, status, now_s)
        self.results.recovered(key)
        self._pass_on(self._waiters.pop(key, self.rows.dependents[key]), now_s)

    def _skip(self, steps: Iterable[int], failed: int, now_s: float) -> None:
        """Skip steps and all that depend on them, because a step has failed."""
        table, below = self._table, list(steps)
        for key in below:  # The loop extends this list.
            # A step of a chain can fail before the outcome of the previous one is known.
            waits = table.status[key] is _WAITING or (table.status[key] is _RETRYING and self._missing[key])
            if waits and not self.attempts.is_sent[key]:
                table.because[key] = table.names[failed]
                self._end(key, StepStatus.SKIPPED, now_s)
                below.extend(self.rows.dependents[key])

    def _drop(self, keys: Iterable[int], now_s: float) -> None:
        """Cancel steps and all that depend on them."""
        table, below = self._table, list(keys)
        for key in below:  # The loop extends this list.
            if table.status[key].ended:
                continue
            node = self.attempts.node[key]
            if self.attempts.is_sent[key] and node is not None:
                self._todo.append(Abort(key, node, self.attempts.number[key]))
                self.attempts.release_slot(key)
                self.permits.abandon(key, now_s)
                self.attempts.end(key)
            if table.started_s[key] is not None:
                table.ended_s[key] = table.known_s[key] = now_s
            self._waiters.pop(key, None)
            self._awaited.discard(key)
            self._end(key, StepStatus.CANCELLED, now_s)
            below.extend(self.rows.dependents[key])
        self._ready_steps.remove(below)

    def _end(self, key: int, status: StepStatus, now_s: float) -> None:
        """Give a step its final status. The rest of its row must have been written."""
        self._table.waits_for.pop(key, None)
        self._table.status[key] = status
        self.record.changed(key, now_s)
        self._left -= 1
        if self.ended is not None:
            self.ended.append(key)
        if self.results.counts:
            self.results.ended(key, can_repeat=self.can_repeat(key))

    def _take_todo(self, now_s: float) -> list[Execute | Abort]:
        if self.attempts.jobs is not None and self._ready_steps.queues and not self.attempts.jobs.is_reached():
            # No Freed event comes for them, because no node has refused them.
            self._place_waiting(set(self._ready_steps.queues), sys.maxsize, now_s)
        while self._newly_ready:
            self._place_new(now_s)
        if self.amounts.claimed:
            self.amounts.keep_only(self.open_demands)
        if not self._left and not self.is_open and self.record.duration_s is None:
            # The owner of an open run can do other work between its last step and `Closed`.
            ended_s = now_s if self.ended is None else self.record.now_s
            has_failed = not self.errors.keys() <= self._table.fallback.keys()
            self.record.end(RunStatus.FAILED if has_failed else RunStatus.DONE, ended_s)
            self._failures.release_errors()
        todo, self._todo = self._todo, []
        return todo


_HANDLE: dict[type, Callable[[RunScheduler, Any], None]] = {
    Began: RunScheduler._began,
    TimedOut: RunScheduler._timed_out,
    Waiting: RunScheduler._waiting,
    Reported: RunScheduler._reported,
    HandedBack: RunScheduler._handed_back,
    HandedBackMany: RunScheduler._handed_back_many,
    Returned: RunScheduler._returned,
    ReturnedMany: RunScheduler._returned_many,
    Raised: RunScheduler._raised,
    Lost: RunScheduler._lost,
    Tick: RunScheduler._tick,
    Freed: RunScheduler._freed,
    Held: RunScheduler._held,
    Cancel: RunScheduler._cancel,
    Added: RunScheduler._added,
    Supplied: RunScheduler._supplied,
    Dropped: RunScheduler._dropped,
    Stopped: RunScheduler._stopped,
    Closed: RunScheduler._closed,
}
