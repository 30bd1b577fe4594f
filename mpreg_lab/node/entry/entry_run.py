"""The coordination of a run on its entry node, between the scheduler, the nodes that execute steps and the client."""

from __future__ import annotations

import sys
import weakref
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from functools import partial
from types import MappingProxyType

import msgspec

from mpreg_lab import runtime
from mpreg_lab.engine.calling.foreign_clients import remedy_in
from mpreg_lab.engine.calling.stacks import TimeoutStacks, stack_text
from mpreg_lab.engine.driver import Driver
from mpreg_lab.engine.memory import Memory
from mpreg_lab.engine.step_log import deliver_discarded
from mpreg_lab.errors import MpregError, NodeLostError, RunTimeoutError
from mpreg_lab.node.background import Background
from mpreg_lab.node.cache.step_history import StepHistory
from mpreg_lab.node.execution.batches import unbatched
from mpreg_lab.node.execution.journal import Crash
from mpreg_lab.node.router import Router
from mpreg_lab.node.state_lock import StateLock
from mpreg_lab.protocol.messages import (
    BatchHandedBack,
    BatchReturned,
    CallFailed,
    CallReturned,
    Calls,
    LocalRun,
    Message,
    NewSteps,
    Outcome,
    RemoteResult,
    RunDone,
    RunUpdate,
    StepError,
    Submit,
    Supply,
)
from mpreg_lab.types import POOL, ClockTime, NodeName, RunId, StepName
from mpreg_lab.values.items import SmallResult, payload_of, with_classes_once
from mpreg_lab.values.payload import Payload
from mpreg_lab.workflow.columns import RepeatedStep, keys_where
from mpreg_lab.workflow.model import Step
from mpreg_lab.workflow.plan import EARLIER_RESULT, Earlier, Plan, Reuse
from mpreg_lab.workflow.ranges import RangeValues, overlap
from mpreg_lab.workflow.record import MEASURED_S, FaultNote, RunRecord, StepStatus, StepTable, Usage
from mpreg_lab.workflow.scheduling.events import (
    Abort,
    Added,
    Began,
    Closed,
    Dropped,
    Event,
    Execute,
    Freed,
    Held,
    Lost,
    Raised,
    ReadJournal,
    Returned,
    Stopped,
    Supplied,
    TimedOut,
)
from mpreg_lab.workflow.scheduling.failures import failure_of, retry_advice
from mpreg_lab.workflow.scheduling.ready import Demand
from mpreg_lab.workflow.scheduling.retries import LONGEST_DELAY_S, is_retried, notice_of_delay
from mpreg_lab.workflow.scheduling.scheduler import RunScheduler
from mpreg_lab.workflow.scheduling.throttles import RunPermits, Throttles
from mpreg_lab.workflow.steps.resources import Lender
from mpreg_lab.workflow.steps.step_options import RAISE

from .appends import AppendQueue
from .run_batches import most_in_batch
from .run_calls import RunCalls
from .run_report import RunReport
from .run_values import RunValues
from .run_versions import RunVersions
from .sender import Sender
from .sent_calls import PendingCall


class EntryRun:
    """A run from Submit to RunDone. Its `values` remain until they are forgotten.

    `take_outcomes` passes the outcomes of calls to the RunScheduler, whose instructions RunCalls carries out.

    Args:
        send: Sends a message to the client.
        sources: The runs that `submit.earlier` refers to, as far as this node knows them.
        nodes: The nodes of the cluster, in order.
        kept: Whether the run continues when its client loses the connection.
        waits: Called with this run when its steps wait for a free slot. Call `use_slots` when a slot may be free.
        began_s: When the run began, on the clock of the loop. None: now.
        throttles: The limits and rates of all runs of the coordinating node.
        lock: The lock of the coordinating node. The caller of each method holds it, except for coroutines.
    """

    def __init__(
        self,
        submit: Submit,
        plan: Plan,
        placer: Router,
        sender: Sender,
        send: Callable[[Message], None],
        sources: Mapping[RunId, EntryRun] = MappingProxyType({}),
        nodes: Sequence[NodeName] = (),
        *,
        lock: StateLock,
        background: Background,
        memory: Memory,
        throttles: Throttles,
        history: StepHistory,
        kept: bool = False,
        began_s: float | None = None,
        waits: Callable[[EntryRun], object] = lambda _: None,
    ) -> None:
        self.id = submit.u
        self._lock = lock
        self._timeout_s = submit.timeout_s
        self._sender = sender
        self._router = placer
        self._versions: RunVersions | None = None
        self._background = background
        self._send = send
        self._notices: tuple[str, ...] = ()
        """The subjects of the warnings so far."""
        self._reuse = reuse = _reuse(plan.keys, plan.workflow.steps, 0, plan.wanted, submit, sources)
        _, record, values, shares = submit.local if isinstance(submit.local, LocalRun) else (None, None, None, None)
        is_local = record is not None
        if submit.is_loop and submit.open:
            record = record or RunRecord(StepTable.growing(has_ranges=True))
            values = values if is_local else RangeValues(payload_of)
        permits = RunPermits(throttles, submit.u)
        self._scheduler = RunScheduler(
            plan,
            placer,
            reuse,
            nodes,
            record,
            values,
            is_open=submit.open,
            permits=permits,
            amounts=placer.amounts,
            random=runtime.random,
            batcher=placer,
            journal_of=partial(_journal_of, weakref.ref(self)),
            stack_of=TimeoutStacks(submit.u),
        )
        self._scheduler.amounts.run = submit.u
        self._scheduler.amounts.lenders_of = partial(_lenders_of, weakref.ref(self))
        if shares is not None and placer.is_idle:  # Beside another run, steps keep the shares of their nodes.
            self._scheduler.use_shares(shares, placer.home)
        if submit.workflow.cell is not None:
            self._scheduler.use_cell(submit.workflow.cell, placer.holder)
            if shares and placer.is_idle:  # Nodes on threads have no shares, and the same imports.
                placer.restart_turns()
        if submit.workflow.cell is not None and submit.workflow.cell.jobs:
            self._scheduler.attempts.limit_jobs(submit.workflow.cell.jobs)
        self._rows, self._results = self._scheduler.rows, self._scheduler.results
        self._results.wanted.update(plan.wanted)
        self._lazy = set(plan.wanted if submit.lazy else ())
        """The wanted steps whose large results stay on their nodes until they are requested."""
        self.values = RunValues(submit.u, self._scheduler, sender, memory, lock, submit.workflow.cell)
        self.values.share(submit.shared)
        if reuse is not None:
            self._borrow(plan.keys, submit, sources, reuse)
        if submit.workflow.keep == "returned":
            self.values.keep_only_returned()
        elif submit.workflow.cell is not None and (temporary := submit.workflow.cell.temporary(plan.keys)):
            rooms = submit.workflow.cell.rooms(plan.keys)
            self._results.release_unless_failed(temporary, {plan.keys[StepName(name)]: rooms[name] for name in rooms})
        self._calls = RunCalls(submit, self._scheduler, self.values, sender, history, is_local=is_local)
        if reuse is not None:
            self._borrow_seeds(submit, sources)
        self.report = RunReport(submit.u, self._scheduler.record, kept=kept, shared=is_local)
        self.appends = AppendQueue()
        self._driver = Driver(
            self._scheduler,
            execute=self._execute,
            publish=self._publish,
            ended=self._ended,
            waits=partial(waits, self),
            lock=lock,
            on_loop=lock.send,
            live=not self.report.shared,
            is_call=submit.is_call,
            began_s=began_s,
            loop=lock.loop,
        )
        permits.began_s = float(self._driver.began_s)
        self._calls.began_s = self._driver.began_s

    @property
    def record(self) -> RunRecord:
        """The record of the run."""
        return self._scheduler.record

    @property
    def over(self) -> bool:
        """Whether all steps have ended."""
        return self._scheduler.done

    @property
    def late(self) -> int:
        """The number of outcomes that were discarded, because they came too late or twice."""
        return self._scheduler.late

    def start(self, faults: Iterable[FaultNote] = ()) -> None:
        """Start the run.

        Args:
            faults: Earlier faults that have not ended.
        """
        if self._timeout_s is not None:
            self._driver.limit(self._timeout_s, self._timeout_error)
        reuse, self._reuse = self._reuse, None
        self._driver.start()
        self._measure(reuse)
        for fault in faults:
            self._driver.note(fault)

    def continue_call(self, call: PendingCall) -> None:
        """Start the run from the state of a call that had none so far."""
        sent_s = call.sent_s - call.began_s
        if call.node is not None:
            self._calls.note_sent(call.node, sent_s)
        self._driver.start_late(call.node, sent_s)
        if call.started_s is not None:
            self._driver.feed([Began(self._driver.now_s, 0, 1, call.started_s - call.began_s)])

    @property
    def count(self) -> int:
        """The number of steps."""
        return len(self._rows)

    def add(
        self,
        new: NewSteps,
        sources: Mapping[RunId, EntryRun],
        failed: Mapping[int, Exception],
        refused: Exception | None,
    ) -> None:
        """Append steps to an open run. See Added for `failed` and `refused`.

        Raises:
            WorkflowError: If the steps are invalid. The run must then be cancelled.
        """
        if not self._scheduler.is_open:
            return
        first = len(self._rows)
        steps: Sequence[Step] = new.steps
        most = sys.maxsize
        if new.each is None:
            self.values.share(new.shared)
        else:
            steps = RepeatedStep(new.steps[0], new.each.names)
            most = most_in_batch(new.each)
            self.values.share_among_items(new.shared, range(first, first + len(steps)))
        self._calls.add(new)
        self._results.wanted.update(new.wanted)
        if new.lazy:
            self._lazy.update(new.wanted)
        reuse = None
        if new.earlier or new.results:
            keys = {step.name: key for key, step in enumerate(new.steps, first)}
            if (reuse := _reuse(keys, new.steps, first, self._results.wanted, new, sources)) is not None:
                self._borrow(keys, new, sources, reuse)
                self._borrow_seeds(new, sources)
        needed = {*new.wanted, *new.needed} if reuse else ()
        now_s = self._driver.now_s
        added = Added(
            now_s,
            steps,
            new.needs,
            new.together,
            reuse,
            needed,
            new.awaited,
            failed,
            refused,
            new.batch_size,
            most,
            new.n_jobs,
        )
        self._driver.feed([added])
        self._measure(reuse)

    def supply(self, supply: Supply, source: EntryRun | None) -> None:
        """Give an awaited step its outcome. `source` is the run that `supply.source` names, if this node knows it."""
        if not 0 <= supply.key < len(self._rows) or self.record.table.status[supply.key].ended:
            return
        result = None
        if supply.source is not None and source is not None:
            result = source.values.earlier(supply.source[1], can_run=False)
            if result is not None:
                self.values.borrow(supply.key, source.values, supply.source[1])
                self._calls.seeds.borrow(self._rows.steps[supply.key].name, source._calls.seeds, supply.source[1])
        elif supply.value is not None and supply.failure is None:
            result = Earlier(supply.value)
        if result is not None:
            self.values.measure(supply.key, result.value)
        self._driver.feed(
            [Supplied(self._driver.now_s, supply.key, result, supply.value, supply.failure, supply.fallback)]
        )

    def drop(self, keys: Collection[int], *, unless_started: bool) -> None:
        """Cancel steps, and all that depend on them."""
        self._driver.feed([Dropped(self._driver.now_s, keys, unless_started)])

    def drop_from(self, first: int) -> None:
        """Cancel all steps from this key on."""
        self._driver.feed([Stopped(self._driver.now_s, first)])

    def release(self, keys: Iterable[int], rooms: Mapping[int, int] | None = None) -> None:
        """Note that the client no longer needs the results of these steps. See `Append.rooms`."""
        self._results.release([key for key in keys if 0 <= key < len(self._rows)], rooms)

    def forget(self, steps: Iterable[StepName]) -> None:
        """Same as `release`, by name."""
        self.release([self._rows.keys.get(name, -1) for name in steps])

    def close(self) -> None:
        """Accept no more steps."""
        self._driver.feed([Closed(self._driver.now_s)])

    def since(self, version: int) -> Iterator[Message]:
        """Yield the messages for a client that has this version of the record."""
        for message in self.report.since(version):
            if self._scheduler.ended is not None and isinstance(message, RunUpdate):
                status = self.record.table.status
                if self.report.shared:
                    keys = sorted(self.record.changed_singly())
                    ranges = [range(len(self._rows))]
                else:
                    keys = list(message.changes.rows)
                    ranges = [range(rows.first, rows.first + rows.count) for rows in message.changes.ranges]
                ended = [key for key in keys if status[key].ended]
                yield self._with_outcomes(message, [*ended, *self._returned_in(ranges)])
            else:
                yield message

    def _returned_in(self, ranges: Sequence[range]) -> list[range]:
        """Return the ranges that have returned together, and overlap one of these."""
        values = self._scheduler.values
        if not isinstance(values, RangeValues):
            return []
        returned = [range(first, first + len(briefs)) for first, briefs in values.ranges]
        return [keys for keys in returned if any(overlap(keys, other) for other in ranges)]

    def _borrow(
        self, keys: Mapping[StepName, int], new: Submit | NewSteps, sources: Mapping[RunId, EntryRun], reuse: Reuse
    ) -> None:
        """Keep the results of earlier runs that new steps reuse."""
        for here, there, source in _earlier_steps(new, sources):
            if keys[here] in reuse.results and new.results.get(here) is None:
                self.values.borrow(keys[here], source.values, there)
                if (copy := source.values.copy(there)) is not None:
                    self._results.copies[keys[here]] = copy

    def _borrow_seeds(self, new: Submit | NewSteps, sources: Mapping[RunId, EntryRun]) -> None:
        for here, there, source in _earlier_steps(new, sources):
            self._calls.seeds.borrow(here, source._calls.seeds, there)

    def _measure(self, reuse: Reuse | None) -> None:
        for key in () if reuse is None else reuse.results.keys() & self._results.values.keys():
            self.values.measure(key, self._results.values[key])

    def note(self, fault: FaultNote) -> None:
        """Record a fault, in loop time."""
        self._driver.note(fault)

    @property
    def demands(self) -> Collection[Demand]:
        """The requirements of the steps that wait for a free slot."""
        # At its `n_jobs` or in a pause, a run must not make others wait behind it. Its scheduler goes on by itself.
        return self._scheduler.open_demands

    @property
    def queued(self) -> int:
        """The number of steps that are ready and have not been sent."""
        return sum(map(len, self._scheduler.queues))

    def use_slots(self, demand: Demand, most: int) -> bool:
        """Place up to `most` steps that wait for a slot. Return False if all nodes that can run them are busy."""
        if demand not in self.demands:
            return True
        before = self._scheduler.placed
        self._driver.feed([Freed(self._driver.now_s, demand, most)])
        return self._scheduler.placed > before

    def hold(self, *, is_held: bool) -> None:
        """Send no further steps to nodes, or go on."""
        if is_held != self._scheduler.is_held and not self.over:
            self._driver.feed([Held(self._driver.now_s, is_held)])

    def cancel(self, cause: MpregError) -> None:
        """Cancel the run. RunDone contains the cause."""
        self._driver.cancel(cause)

    def abandon(self) -> None:
        """Start no more steps, and send no more messages, because the coordinating node was killed."""
        self._driver.abandon()
        self.values.abandon()

    def lost(
        self, node: NodeName, unsent: Iterable[Calls], reason: str, *, is_member: bool, crash: Crash | None = None
    ) -> None:
        """Handle the loss of a node, or of the connection to it. See `ClientRuns.lost`."""
        unstarted = None if crash is None else self._recover(node, crash)
        lost = self._results.lose(node, self.id, self._scheduler.can_compute_again if is_member else None)
        if lost or self._scheduler.attempts.has_any_on(node):
            chains = (chain for calls in unsent if calls.run == self.id for chain in unbatched(calls.chains))
            keys = frozenset(call.key for chain in chains for call in chain.calls)
            self._driver.feed([Lost(self._driver.now_s, node, keys, frozenset(lost), reason, unstarted)])

    def _recover(self, node: NodeName, crash: Crash) -> frozenset[int]:
        """Take the outcomes that a node has not reported before its crash. Return the steps that it has not started."""
        scheduler = self._scheduler
        if sent := scheduler.attempts.sent_to(node):
            outcomes = sorted(crash.outcomes(self.id, set(sent)), key=lambda outcome: outcome.key)
            self._driver.feed(self._events([(node, outcomes)], are_sent=False))
        began_s, sent_s = self._began_in_journal_s(), self._calls.sent_s
        return frozenset(
            key
            for key in (scheduler.attempts.sent_to(node) if sent else ())
            if crash.has_not_started(self.id, key, scheduler.attempts.number[key], began_s + sent_s(key))
        )

    def _began_in_journal_s(self) -> ClockTime:
        """Return when the run began on the clock of journals, which need not be that of the loop."""
        return ClockTime(runtime.monotonic() - self._driver.now_s)

    def _unreported(self, node: NodeName, journal: Crash) -> list[Event]:
        """Return the events for the calls that a node has ended or begun, according to its journal."""
        sent = self._scheduler.attempts.sent_to(node)
        outcomes = sorted(journal.outcomes(self.id, set(sent)), key=lambda outcome: outcome.key)
        outcomes = [
            outcome for outcome in outcomes if self._scheduler.attempts.is_current(outcome.key, outcome.attempt)
        ]
        events = self._events([(node, outcomes)], are_sent=False)
        ended = {outcome.key for outcome in outcomes}
        now_s = self._driver.now_s
        for key in sent:
            attempt = self._scheduler.attempts.number[key]
            if key not in ended and (began_s := journal.start_of(self.id, key, attempt)) is not None:
                events.append(Began(now_s, key, attempt, began_s - self._began_in_journal_s()))
        return events

    def is_running_on(self, node: NodeName, journal: Crash) -> bool:
        """Whether the journal of a node has the start of a call whose outcome is expected, but not its end."""
        return bool(self._running_on(node, journal))

    def note_starts(self, node: NodeName, journal: Crash) -> None:
        """Record the starts of those calls. The outcomes of others come when the node can report again."""
        status = self.record.table.status
        self._driver.feed(
            [each for each in self._running_on(node, journal) if status[each.key] is not StepStatus.RUNNING]
        )

    def _running_on(self, node: NodeName, journal: Crash) -> list[Began]:
        attempts = self._scheduler.attempts
        starts_s = {key: journal.start_of(self.id, key, attempts.number[key]) for key in attempts.sent_to(node)}
        begun = {key: began_s for key, began_s in starts_s.items() if began_s is not None}
        for outcome in journal.outcomes(self.id, set(begun)) if begun else ():
            if attempts.is_current(outcome.key, outcome.attempt):
                begun.pop(outcome.key, None)
        now_s = self._driver.now_s
        origin_s = self._began_in_journal_s()
        return [Began(now_s, key, attempts.number[key], began_s - origin_s) for key, began_s in begun.items()]

    def time_out(self, key: int, attempt: int, ran_s: float) -> None:
        """See `ClientRuns.time_out`."""
        now_s = self._driver.now_s
        self._driver.feed([TimedOut(now_s, key, attempt, now_s - ran_s)])

    def lose_results(self, places: Collection[tuple[RunId, StepName]]) -> None:
        """See `ClientRuns.lose_results`."""
        if lost := self._results.lose_some(POOL, places):
            self._driver.feed([Lost(self._driver.now_s, NodeName(""), results=frozenset(lost))])

    def take_outcomes(self, reported: Iterable[tuple[NodeName, Sequence[Outcome]]]) -> None:
        """Process the outcomes of calls, each with the node that has executed the call."""
        self._driver.feed(self._events(reported))

    def _events(self, reported: Iterable[tuple[NodeName, Sequence[Outcome]]], *, are_sent: bool = True) -> list[Event]:
        """Convert outcomes to events. `are_sent`: whether they came in messages, and not from a journal."""
        now_s, keys = self._driver.now_s, len(self._rows.needs)
        events: list[Event] = []
        for node, outcomes in reported:
            for outcome in outcomes:
                if type(outcome) is BatchReturned:
                    events += self._calls.returned_many(node, outcome, now_s)
                elif type(outcome) is BatchHandedBack:
                    events += self._calls.handed_back(outcome, now_s)
                elif not 0 <= outcome.key < keys:
                    continue
                elif isinstance(outcome, CallReturned):
                    self._keep_records(outcome)
                    returned = self._calls.returned(node, outcome, now_s, is_sent=are_sent)
                    if outcome.value is None and self._results.is_wanted(outcome.key) and outcome.key not in self._lazy:
                        self._lock.send(partial(self._start_copy, returned, returned.value))
                    else:
                        events.append(returned)
                elif (event := self._calls.event(node, outcome, now_s, is_sent=are_sent)) is not None:
                    events.append(event)
                    if type(event) is Raised:
                        self._warn_of_failure(event)
                    if type(outcome) is CallFailed:
                        self._keep_records(outcome)
        return events

    def _keep_records(self, outcome: CallReturned | CallFailed) -> None:
        """Pass on the log records of an outcome that the scheduler will ignore, for example after a timeout."""
        if outcome.printed and not self._scheduler.attempts.is_current(outcome.key, outcome.attempt):
            self._lock.send(partial(deliver_discarded, [outcome]))

    def is_of(self, submit: Submit) -> bool:
        """Whether the run was started by an equal message, so that this one is a duplicate."""
        plan = self._scheduler.plan
        steps = zip(plan.workflow.steps, submit.workflow.steps, strict=False)
        return submit.needs == plan.needs and all(
            _without_arguments(one) == _without_arguments(other) for one, other in steps
        )

    def _execute(self, todo: list[Execute | Abort]) -> None:
        self._calls.execute(todo, self._driver.now_s)
        if self._router.has_standalone and len(self._rows) > 1:
            self._check_versions(todo)
        router = self._router
        for item in todo:
            if (
                type(item) is Execute
                and (item.step.resources or router.has_placed)
                and (text := router.uncounted(item.step))
            ):
                self.warn(text)

    def _check_versions(self, todo: list[Execute | Abort]) -> None:
        self._versions = self._versions or RunVersions(self._router)
        for function, text in self._versions.warnings(todo):
            self.warn(text, f"versions of {function}")

    def _start_copy(self, returned: Returned, held: RemoteResult) -> None:
        self._background.spawn(self._copy(returned, held))

    async def _copy(self, returned: Returned, held: RemoteResult) -> None:
        """Fetch a result that the client needs. Only then does the step count as done: the result cannot be lost."""
        key, name = returned.key, self._name(returned.key)
        copy = None
        try:
            copy = await self._sender.fetch(held.node, self.id, name)
        except MpregError as exc:
            error = NodeLostError(
                f"the result of step {name!r} was lost with node {held.node!r} (attempt {returned.attempt}): {exc}. "
                f"{retry_advice()}",
                step=name,
            )
            now_s, attempt, failure = self._driver.now_s, returned.attempt, failure_of(error)
            event: Event = Raised(
                now_s, key, attempt, returned.started_s, returned.ended_s, error, failure, returned.printed
            )
        else:
            now_s, usage = self._driver.now_s, returned.usage
            if (fetching_s := now_s - returned.now_s) >= MEASURED_S:
                usage = msgspec.structs.replace(usage or Usage(), fetching_s=fetching_s)
            event = msgspec.structs.replace(returned, now_s=now_s, usage=usage)
        with self._lock:
            if copy is not None and self._scheduler.attempts.is_current(key, returned.attempt):
                self.values.keep_copy(key, copy)
            self._driver.feed([event])

    # --- messages to the client ---

    def warn(self, text: str, subject: str = "") -> None:
        """Let the client issue a warning, unless it had one with this text or subject."""
        if (subject or text) not in self._notices:
            self._notices += (subject or text,)
            self._publish(text)

    def _warn_of_failure(self, event: Raised) -> None:
        if event.retry_after_s:
            self._warn_of_delay(event)
        remedy = remedy_in(event.failure.traceback)
        if not remedy or not self._scheduler.attempts.is_current(event.key, event.attempt):
            return
        step, type_name = self._rows.steps[event.key], event.failure.type_name
        has_retry = event.attempt <= step.retries and is_retried(step, type_name, event.kinds, event.retry_after_s)
        if step.on_error != RAISE and not has_retry:
            text = f"on_error hides a {type_name} of step {step.name!r} that is not the fault of its item: {remedy}"
            self.warn(text, remedy)

    def _warn_of_delay(self, event: Raised) -> None:
        step, asked_s = self._rows.steps[event.key], event.retry_after_s or 0.0
        text = notice_of_delay(step, event)
        if text and self._scheduler.attempts.is_current(event.key, event.attempt):
            self.warn(text, "no retry" if asked_s > LONGEST_DELAY_S else "late retry")

    def _publish(self, notice: str = "") -> None:
        if (ended := self._scheduler.ended) is None and self._scheduler.done:
            return  # RunDone contains the changes.
        update = self.report.update()
        if ended is not None:
            self._scheduler.ended = []
            update = self._with_outcomes(update, ended)
        self._send(msgspec.structs.replace(update, notice=notice) if notice else update)
        if ended is not None:
            self._calls.drop_arguments([key for key in ended if isinstance(key, int)])

    def _with_outcomes(self, update: RunUpdate, ended: Sequence[int | range]) -> RunUpdate:
        values, errors = self._scheduler.values, self._scheduler.errors
        outcomes: dict[int, Payload | None] = {}
        briefs = []
        for key in ended:
            if isinstance(key, range):
                briefs.append((key.start, self._briefs_of(key)))
            elif key in errors:
                outcomes[key] = self._error(key)
            elif key in values and self._results.is_wanted(key) and type(here := self.values.at_hand(key)) is Payload:
                outcomes[key] = here
            else:
                outcomes[key] = None
        return RunUpdate(self.id, update.changes, outcomes, self.appends.applied, briefs=briefs or None)

    def _briefs_of(self, keys: range) -> list[SmallResult]:
        """Return the results of a range that has returned. A client in this process shares the list."""
        values = self._scheduler.values
        assert isinstance(values, RangeValues)
        _, briefs = values.range_at(keys.start) or (0, [])
        if self.report.shared:
            return briefs
        if ... in briefs:
            briefs = [None if brief is ... else brief for brief in briefs]  # The client has had and released these.
        return with_classes_once(briefs)

    def _error(self, key: int) -> Payload:
        """Return the exception of a step, in the same payload each time.

        A client in this process takes it out. Otherwise, its traceback would keep the caller's frames, and so the run.
        """
        error = self._scheduler.errors[key]
        if type(error) is not Payload:
            error = self._scheduler.errors[key] = Payload(error)
        return error

    def _ended(self) -> None:
        self._calls.finish()
        self._results.finish()
        self.values.here.clear()
        # The results of an open run were sent when its steps ended.
        wanted = sorted(self._results.wanted & self._scheduler.values.keys()) if self._scheduler.ended is None else ()
        results = {self._name(key): here for key in wanted if type(here := self.values.at_hand(key)) is Payload}
        errors = tuple(StepError(self._name(key), self._error(key)) for key in sorted(self._scheduler.errors))
        cause, self.values.delivered = self._driver.cause, results
        done = RunDone(self.id, results, errors, None if cause is None else Payload(cause))
        self._scheduler.errors, self._driver.cause = {}, None
        send, self._send = self._send, _ignore  # Breaks a reference cycle, as in Driver.
        send(self.report.end(done))

    def _name(self, key: int) -> StepName:
        return self._rows.steps[key].name

    def _timeout_error(self) -> MpregError:
        table = self._scheduler.record.table
        under_way = (StepStatus.QUEUED, StepStatus.RUNNING)
        out = [name for name, status in zip(table.names, table.status, strict=True) if status in under_way]
        error = RunTimeoutError(
            f"the run took longer than {self._timeout_s:g} s. In progress: {', '.join(out[:8])}"
            + (f" and {len(out) - 8} more" if len(out) > 8 else "")
        )
        running = keys_where(table.status, StepStatus.RUNNING.__eq__)
        key = min(running, key=lambda key: table.started_s[key] or 0.0, default=None)
        if key is not None and (node := table.node[key]) and (stack := stack_text(self.id, key, node)):
            error.add_note(f"step {table.names[key]!r} was here:\n{stack}")
        return error


def _lenders_of(reference: weakref.ref[EntryRun], key: int) -> tuple[Lender, ...]:
    run = reference()
    return () if run is None else run._calls.lenders_of(key)


def _journal_of(held: weakref.ref[EntryRun], node: NodeName) -> ReadJournal | None:
    """See `RunScheduler`. A strong reference to the run would keep its results until the next garbage collection."""
    run = held()
    if run is None or (read := run._sender.journal_of(node)) is None:
        return None
    return lambda: run._unreported(node, read())


def _ignore(_: Message) -> None:
    """Replaces `send` after the last message."""


def _without_arguments(step: Step) -> Step:
    return msgspec.structs.replace(step, args=(), kwargs={})


def _reuse(
    keys: Mapping[StepName, int],
    steps: Sequence[Step],
    first: int,
    wanted: Collection[int],
    new: Submit | NewSteps,
    sources: Mapping[RunId, EntryRun],
) -> Reuse | None:
    """Return the results that new steps reuse. `first` is the key of the first of the steps."""
    if not new.earlier and not new.results:
        return None
    usable = {}
    for here, there, source in _earlier_steps(new, sources):
        key = keys[here]
        earlier = source.values.earlier(there, can_run=steps[key - first].function != EARLIER_RESULT)
        # A result that the client needs must not be lost with the node that holds it.
        if earlier is not None and (
            type(earlier.value) is not RemoteResult or key not in wanted or new.lazy or source.values.copy(there)
        ):
            usable[key] = earlier
    usable |= {keys[step]: Earlier(result) for step, result in new.results.items() if result is not None}
    names = {*new.results}.union(*new.earlier.values())
    return Reuse(frozenset(keys[step] for step in names), usable)


def _earlier_steps(
    new: Submit | NewSteps, sources: Mapping[RunId, EntryRun]
) -> Iterator[tuple[StepName, StepName, EntryRun]]:
    """Yield each step whose result is taken from an earlier run, with its name there and that run."""
    for run, steps in new.earlier.items():
        if run in sources:
            yield from ((here, there, sources[run]) for here, there in steps.items())
