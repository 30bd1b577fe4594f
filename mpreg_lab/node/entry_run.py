"""The coordination of a run on its entry node, between the scheduler, the nodes that execute steps and the client."""

from __future__ import annotations

import asyncio
from collections import OrderedDict, defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from collections.abc import Set as AbstractSet
from functools import partial
from itertools import count
from types import MappingProxyType
from typing import Any

import msgspec

from mpreg_lab.engine.caller_context import settings_of
from mpreg_lab.engine.driver import Driver
from mpreg_lab.errors import MpregError, NodeLostError, RunTimeoutError, StepNotFinishedError, UnknownStepError
from mpreg_lab.protocol.messages import (
    Caching,
    Call,
    CallFailed,
    CallHandedBack,
    CallReported,
    CallReturned,
    Calls,
    CallStarted,
    CallWaiting,
    CancelCalls,
    Chain,
    LocalRun,
    Message,
    NewSteps,
    Outcome,
    RemoteResult,
    RunDone,
    RunUpdate,
    SharedArgument,
    StepError,
    Submit,
    Supply,
)
from mpreg_lab.protocol.payload import Payload
from mpreg_lab.types import FunctionName, NodeName, RunId, StepName
from mpreg_lab.workflow.model import Step, references
from mpreg_lab.workflow.plan import EARLIER_RESULT, Earlier, Plan, Reuse
from mpreg_lab.workflow.record import FaultNote, RunRecord, StepStatus
from mpreg_lab.workflow.scheduler import (
    Abort,
    Added,
    Began,
    Closed,
    Demand,
    Dropped,
    Event,
    Execute,
    Freed,
    HandedBack,
    Lost,
    Placer,
    Raised,
    Reported,
    Returned,
    RunScheduler,
    Supplied,
    Waiting,
    failure_of,
    retry_advice,
)

from .appends import AppendQueue
from .background import Background
from .caller import INLINE_BYTES
from .calls import NOT_SENT
from .sender import Sender
from .state_lock import StateLock

_ROW_BYTES = 400
_MOST_RUNS = 10_000
_MOST_BYTES = 64 << 20
_NO_ARGUMENTS = Payload(((), {}))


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
        changes = self.record.changes(self._told)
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
            yield RunUpdate(self._run) if self.shared else RunUpdate(self._run, self.record.changes(version))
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


class EntryRun:
    """A run from Submit to RunDone, and its results until they are forgotten.

    `take_outcomes` passes the outcomes of calls to the RunScheduler, whose instructions then arrive in `_execute`.

    Args:
        send: Sends a message to the client.
        sources: The runs that `submit.earlier` refers to, as far as this node knows them.
        nodes: The nodes of the cluster, in order.
        kept: Whether the run continues when its client loses the connection.
        waits: Called with this run when its steps wait for a free slot. Call `use_slots` when a slot may be free.
        note_copy: Called with an earlier run and a node that will have one of its results.
        lock: The lock of the coordinating node. The caller of each method holds it, except for coroutines.
    """

    def __init__(
        self,
        submit: Submit,
        plan: Plan,
        placer: Placer,
        sender: Sender,
        send: Callable[[Message], None],
        sources: Mapping[RunId, EntryRun] = MappingProxyType({}),
        nodes: Sequence[NodeName] = (),
        *,
        lock: StateLock,
        background: Background,
        note_copy: Callable[[RunId, NodeName], None],
        kept: bool = False,
        waits: Callable[[EntryRun], object] = lambda _: None,
    ) -> None:
        self.id = submit.u
        self._lock = lock
        self.nodes: set[NodeName] = set()
        """All nodes that have received steps of the run."""
        self._wanted = set(plan.wanted)
        """The steps whose results are sent to the client."""
        self._lazy = set(self._wanted if submit.lazy else ())
        """Those of them whose large results stay on their nodes until they are requested."""
        self._arguments = list(submit.arguments)
        self._late: dict[int, Callable[[], tuple[FunctionName, Payload] | None]] = {}
        """See `NewSteps.late`."""
        self._shared_by: dict[int, list[SharedArgument]] = {}
        self._add_shared(submit.shared)
        self._has_shared: dict[NodeName, set[StepName]] = {}
        self._timeout_s = submit.timeout_s
        self._fresh = set(submit.fresh)
        self._settings = submit.settings
        self._settings_by_key: dict[int, str] = {}
        self._sender = sender
        self._background = background
        self._note_copy = note_copy
        self._send = send
        self._copies = _copies(plan.keys, submit, sources)
        """Copies of results that the client needs and that are stored on other nodes, in case these nodes are lost."""
        reuse = _reuse(plan.keys, plan.workflow.steps, 0, self._wanted, submit, sources, self._copies)
        self.sources = _sources(reuse)
        """The runs whose results this run uses, if these results are still on the nodes that computed them."""
        self._has_remote_results = bool(self.sources)
        self._lost_results: set[int] = set()  # results that were lost with their nodes
        self._doubtful_results: set[int] = set()  # results on nodes that could not be reached, but may be alive
        self._moved: dict[int, int] = {}
        """For results that were lost or replaced by a copy: messages with lower numbers name their old location."""
        _, record, values = submit.local if isinstance(submit.local, LocalRun) else (None, None, None)
        self._scheduler = RunScheduler(plan, placer, reuse, nodes, record, values, is_open=submit.open)
        self._rows = self._scheduler.rows
        self.report = RunReport(submit.u, self._scheduler.record, kept=kept, shared=record is not None)
        self.appends = AppendQueue()
        self._numbers = count()
        self._sent_steps: dict[int, tuple[float, int]] = {}
        """When each step was last sent, and the number of the message. Nodes of this process need no message."""
        self._has: dict[NodeName, set[int]] = defaultdict(set)
        """The results that each node has used or computed, without those that are still on their way to it."""
        self._values_here = _ValuesHere(submit.shared, self._rows.keys, self._scheduler.values)
        self._partial: set[tuple[int, int]] = set()
        """Pairs of a step and an input: the node of the step received only some items of the input, or discards it
        after the step. Later steps cannot use it there.
        """
        self._driver = Driver(
            self._scheduler,
            execute=self._execute,
            publish=self._publish,
            ended=self._ended,
            waits=partial(waits, self),
            lock=lock,
            on_loop=lock.send,
            live=not self.report.shared,
            loop=lock.loop,
        )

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
        self._driver.start()
        for fault in faults:
            self._driver.note(fault)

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
        self._arguments += new.arguments
        self._wanted.update(new.wanted)
        if new.lazy:
            self._lazy.update(new.wanted)
        self._fresh.update(new.fresh)
        self._late.update(new.late or ())
        self._add_shared(new.shared)
        self._values_here.update((shared.name, shared.value) for shared in new.shared)
        if new.settings:
            self._settings_by_key.update(dict.fromkeys(range(first, first + len(new.steps)), new.settings))
        reuse = None
        if new.earlier or new.results:
            keys = {step.name: key for key, step in enumerate(new.steps, first)}
            self._copies |= _copies(keys, new, sources)
            reuse = _reuse(keys, new.steps, first, self._wanted, new, sources, self._copies)
            self._borrow(_sources(reuse))
        needed = {*new.wanted, *new.needed} if reuse else ()
        now_s = self._driver.now_s
        self._driver.feed(
            [Added(now_s, new.steps, new.needs, new.together, reuse, needed, new.awaited, failed, refused)]
        )

    def supply(self, supply: Supply, source: EntryRun | None) -> None:
        """Give an awaited step its outcome. `source` is the run that `supply.source` names, if this node knows it."""
        result = None
        if supply.source is not None and source is not None:
            result = source.earlier(supply.source[1], can_run=False)
            if result is not None and type(result.value) is RemoteResult:
                self._borrow({result.value.run})
        elif supply.value is not None and supply.failure is None:
            result = Earlier(supply.value)
        self._driver.feed([Supplied(self._driver.now_s, supply.key, result, supply.value, supply.failure)])

    def drop(self, keys: Collection[int], *, unless_started: bool) -> None:
        """Cancel steps, and all that depend on them."""
        self._driver.feed([Dropped(self._driver.now_s, keys, unless_started)])

    def release(self, keys: Iterable[int]) -> None:
        """Note that the client no longer needs the results of these steps."""
        known = [key for key in keys if 0 <= key < len(self._rows)]
        self._wanted.difference_update(known)
        self.forget(map(self._name, known))

    def close(self) -> None:
        """Accept no more steps."""
        self._driver.feed([Closed(self._driver.now_s)])

    def since(self, version: int) -> Iterator[Message]:
        """Yield the messages for a client that has this version of the record."""
        for message in self.report.since(version):
            if self._scheduler.ended is not None and isinstance(message, RunUpdate):
                status = self.record.table.status
                keys = range(len(self._rows)) if self.report.shared else message.changes.rows
                yield self._with_outcomes(message, [key for key in keys if status[key].ended])
            else:
                yield message

    def _add_shared(self, arguments: Iterable[SharedArgument]) -> None:
        for shared in arguments:
            for key in shared.steps:
                self._shared_by.setdefault(key, []).append(shared)

    def _borrow(self, sources: AbstractSet[RunId]) -> None:
        self.sources |= sources
        self._has_remote_results |= bool(sources)

    def note(self, fault: FaultNote) -> None:
        """Record a fault, in loop time."""
        self._driver.note(fault)

    @property
    def demands(self) -> Collection[Demand]:
        """The requirements of the steps that wait for a free slot."""
        return self._scheduler.demands.keys()

    def use_slots(self, demand: Demand, most: int) -> bool:
        """Place up to `most` steps that wait for a slot. Return False if all nodes that can run them are busy."""
        before = len(self._scheduler.demands.get(demand, ()))
        if before:
            self._driver.feed([Freed(self._driver.now_s, demand, most)])
        return not before or len(self._scheduler.demands.get(demand, ())) < before

    def cancel(self, cause: MpregError) -> None:
        """Cancel the run. RunDone contains the cause."""
        self._driver.cancel(cause)

    def abandon(self) -> None:
        """Start no more steps, and send no more messages, because the coordinating node was killed."""
        self._driver.abandon()

    def lost(self, node: NodeName, unsent: Iterable[Calls], reason: str, *, is_member: bool) -> None:
        """Handle the loss of a node, or of the connection to it. See `ClientRuns.lost`."""
        self._has.pop(node, None)
        self._has_shared.pop(node, None)
        lost = set()
        for key, value in self._scheduler.values.items():
            if type(value) is RemoteResult and value.node == node:
                other = next((name for name, keys in self._has.items() if key in keys), None)
                if key in self._copies:
                    self._scheduler.values[key] = self._copies[key]
                elif other is not None:
                    self._scheduler.values[key] = RemoteResult(other, self.id, self._name(key), value.packed_bytes)
                else:
                    (self._doubtful_results.add if is_member else self._doubtful_results.discard)(key)
                    if is_member and not self._scheduler.can_compute_again(key):
                        continue
                    lost.add(key)
                self._moved[key] = next(self._numbers)
        self._lost_results |= lost
        if lost or self._scheduler.runs_on(node):
            chains = (chain for calls in unsent if calls.run == self.id for chain in calls.chains)
            keys = frozenset(call.key for chain in chains for call in chain.calls)
            self._driver.feed([Lost(self._driver.now_s, node, keys, frozenset(lost), reason)])

    async def save_results(self, node: NodeName) -> None:
        """Fetch the results that are on a node, because the node is about to end."""
        values = self._scheduler.values
        with self._lock:
            keys = [key for key, value in values.items() if type(value) is RemoteResult and value.node == node]

        async def save(key: int) -> None:
            value = await self._value(key)
            if key in values:  # Otherwise, it was discarded in the meantime.
                values[key], self._moved[key] = value, next(self._numbers)

        await asyncio.gather(*map(save, keys), return_exceptions=True)

    def take_outcomes(self, reported: Iterable[tuple[NodeName, Sequence[Outcome]]]) -> None:
        """Process the outcomes of calls, each with the node that has executed the call."""
        now_s, keys = self._driver.now_s, len(self._rows.needs)
        events: list[Event] = []
        for node, outcomes in reported:
            for outcome in outcomes:
                if not 0 <= outcome.key < keys:
                    continue
                if isinstance(outcome, CallReturned):
                    returned = self._returned(node, outcome, now_s)
                    if outcome.value is None and outcome.key in self._wanted and outcome.key not in self._lazy:
                        self._lock.send(partial(self._start_copy, returned, returned.value))
                    else:
                        events.append(returned)
                elif (event := self._event(node, outcome, now_s)) is not None:
                    events.append(event)
        self._driver.feed(events)

    def is_of(self, submit: Submit) -> bool:
        """Whether the run was started by an equal message, so that this one is a duplicate."""
        plan = self._scheduler.plan
        steps = zip(plan.workflow.steps, submit.workflow.steps, strict=False)
        return submit.needs == plan.needs and all(
            _without_arguments(one) == _without_arguments(other) for one, other in steps
        )

    def copy(self, step: StepName) -> Payload | None:
        """Return the copy of a result that is stored on another node, or None."""
        return self._copies.get(self._rows.keys.get(step, -1))

    async def result(self, step: StepName) -> Payload:
        """Return the result of a step, or a shared argument.

        Raises:
            UnknownStepError: If the run has no such step.
            StepNotFinishedError: If the step has no result.
        """
        key = self._rows.keys.get(step)
        if key is None:
            if (shared := self._values_here.get(step)) is not None:
                return shared
            raise UnknownStepError(f"the run has no step {step!r}", step=step)
        if key not in self._scheduler.values:
            if self._scheduler.record.table.status[key].succeeded:
                message = f"the result of step {step!r} was released when map() had returned it. Keep it in a variable"
                raise StepNotFinishedError(message, step=step)
            raise StepNotFinishedError(f"step {step!r} has no result", step=step)
        return await self._value(key)

    def forget(self, steps: Iterable[StepName]) -> None:
        """Discard results that the client has received. Those that other steps use are kept."""
        discarded: dict[NodeName, set[StepName]] = {}
        for name in steps:
            key = self._rows.keys.get(name)
            if key is None or self._rows.dependents[key] or self._scheduler.values.pop(key, None) is None:
                continue
            self._copies.pop(key, None)
            self._values_here.pop(name, None)
            if self.report.done is not None:
                self.report.done.results.pop(name, None)
            for node, has in self._has.items():
                if key in has:
                    discarded.setdefault(node, set()).add(name)
        self._discard(discarded)

    def _discard(self, values: Mapping[NodeName, set[StepName]]) -> None:
        for node, names in values.items():
            self._sender.send_calls(node, Calls(self.id, (), number=next(self._numbers), discards=tuple(names)))

    def earlier(self, step: StepName, *, can_run: bool) -> Earlier | None:
        """Return the result of a step for another run, or None if it is not available.

        Args:
            can_run: Whether that run can compute the result itself. It then does so if the result may be lost.
        """
        key = self._rows.keys.get(step)
        if key is None or key not in self._scheduler.values:
            return None
        is_usable = not can_run if key in self._doubtful_results else key not in self._lost_results
        if not is_usable:
            return None
        return Earlier(self._scheduler.values[key], self._scheduler.node_of(key))

    # --- messages to nodes ---

    def _execute(self, todo: list[Execute | Abort]) -> None:
        """Carry out instructions of the scheduler. Brief steps for nodes of this process need no message."""
        aborted: dict[tuple[NodeName, bool], list[int]] = {}
        direct: dict[NodeName, list[tuple[Call, ...]]] = {}
        sent: dict[tuple[NodeName, str], list[Execute]] = {}
        neighbours = {} if self._has_remote_results else self._sender.neighbours(self.id)
        is_brief = self._sender.is_brief
        for item in map(self._bound, todo) if self._late else todo:
            node = item.node
            if not isinstance(item, Execute):
                aborted.setdefault((node, item.key in self._sent_steps), []).append(item.key)
            elif (
                node in neighbours
                and is_brief(item.step.function)
                and (not item.then or all(map(is_brief, {piece.step.function for piece in item.then})))
            ):
                self._sent_steps.pop(item.key, None)
                calls = tuple(map(self._call, (item, *item.then))) if item.then else (self._call(item),)
                direct.setdefault(node, []).append(calls)
            else:
                settings = self._settings or self._settings_by_key.get(item.key) or settings_of(self.id, item.key)
                sent.setdefault((node, settings), []).append(item)
        for (node, was_sent), keys in aborted.items():
            self._sender.cancel_calls(node, CancelCalls(self.id, tuple(keys)), sent=was_sent)
        for node, chains in direct.items():
            self._sender.pass_directly(neighbours[node], self.id, chains, self._values_here)
        for (node, settings), items in sent.items():
            self._send_calls(node, items, settings)

    def _bound(self, item: Execute | Abort) -> Execute | Abort:
        """Let a call that has waited use the function as it was submitted, if the nodes no longer have this version."""
        late = self._late.get(item.key)
        if late is None or not isinstance(item, Execute) or (found := late()) is None:
            return item
        function, self._arguments[item.key] = found
        return msgspec.structs.replace(item, step=msgspec.structs.replace(item.step, function=function))

    def _send_calls(self, node: NodeName, items: list[Execute], settings: str) -> None:
        """Send chains to a node in one message, with the values that they need."""
        message, chains = Calls(self.id, (), number=next(self._numbers), settings=settings), []
        sent = self._driver.now_s, message.number
        for item in items:
            calls, made = [], {item.key}
            for piece in (item, *item.then):
                self._sent_steps[piece.key] = sent
                calls.append(self._call(piece, self._add_values(message, piece.key, node, made)))
                made.add(piece.key)
            chains.append(Chain(tuple(calls)))
        self.nodes.add(node)
        for place in message.held.values():
            if place.run != self.id:
                self._note_copy(place.run, node)
        self._sender.send_calls(node, msgspec.structs.replace(message, chains=tuple(chains)))

    def _call(self, piece: Execute, fetches: tuple[StepName, ...] = ()) -> Call:
        key, step = piece.key, piece.step
        return Call(
            key,
            step.name,
            step.function,
            self._arguments[key],
            piece.attempt,
            bool(self._rows.needs[key]) or key in self._shared_by,
            _caching(step, fresh=step.name in self._fresh) if step.cache else None,
            self._discards(key) if self._partial else (),
            fetches,
        )

    def _discards(self, key: int) -> tuple[StepName, ...]:
        """Return the results that a node fetches only for this step."""
        unshared = [need for need in self._rows.needs[key] if len(self._rows.dependents[need]) == 1]
        return tuple([self._name(need) for need in unshared if (key, need) in self._partial])

    def _add_values(self, message: Calls, key: int, node: NodeName, made: Collection[int]) -> tuple[StepName, ...]:
        """Add the values that a step needs, except those that the node has or computes earlier in its chain.

        Returns:
            The values that the node must fetch, unless it has them.
        """
        values, remote = message.values, []
        fetches: tuple[StepName, ...] = ()
        for shared in self._shared_by.get(key, ()):
            had = self._has_shared.setdefault(node, set())
            if shared.name not in had:
                had.add(shared.name)
                values[shared.name] = shared.value
            elif shared.name not in values:
                # The node fetches it from here if the earlier message was lost or overtaken.
                message.held[shared.name] = RemoteResult(self._sender.name, self.id, shared.name)
                fetches += (shared.name,)
        has = self._has.get(node, ())
        for need in self._rows.needs[key]:
            if need in has or need in made:
                continue
            if type(value := self._scheduler.values[need]) is RemoteResult:
                remote.append(need)
            else:
                values[self._name(need)] = value
        return fetches + self._add_remote_results(message, key, node, remote) if remote else fetches

    def _add_remote_results(self, message: Calls, key: int, node: NodeName, needs: list[int]) -> tuple[StepName, ...]:
        """Add the locations of results, and which of their items a step needs. Return the names of the results."""
        held, items, names = message.held, message.items, tuple(map(self._name, needs))
        used = None
        for need, name in zip(needs, names, strict=True):
            value, users, positions = self._scheduler.values[need], len(self._rows.dependents[need]), []
            if value.packed_bytes > INLINE_BYTES * users:  # Otherwise, its items are small.
                used = self._used_items(key) if used is None else used
                positions = used.get(name, [])
            by_items = {*map(type, positions)} == {int}
            is_last = users == 1 and not self._scheduler.is_open
            if (by_items or is_last) and (value.node, value.run) != (node, self.id):  # Never discard the original.
                self._partial.add((key, need))
            if by_items and (name in items or name not in held):
                items[name] = tuple(dict.fromkeys((*items.get(name, ()), *positions)))
            else:
                items.pop(name, None)
            held[name] = value
        return names

    def _used_items(self, key: int) -> dict[StepName, list[Any]]:
        """Return the items that a step uses of each result. None represents the whole result."""
        used: dict[StepName, list[Any]] = {}
        if self.report.shared:  # The arguments of a client in another process are not unpickled here.
            # The copy of the arguments, because the caller may have modified those in the workflow.
            for ref in references(Step(self._name(key), "function", *self._arguments[key].value())):
                used.setdefault(ref.step, []).append(ref.path[0] if ref.path else None)
        return used

    # --- messages from nodes ---

    def _returned(self, node: NodeName, outcome: CallReturned, now_s: float) -> Returned:
        """Note where a new result is, and return the event for the scheduler."""
        key, usage = outcome.key, outcome.usage
        if usage is not None and not self.over:
            usage.in_bytes = self._received_bytes(key, node)
        value: Payload | RemoteResult | None = outcome.value
        if value is None:
            value = RemoteResult(node, self.id, self._name(key), 0 if usage is None else usage.out_bytes or 0)
            self._has_remote_results = True
        if key in self._lost_results:
            self._lost_results.remove(key)
            self._doubtful_results.discard(key)
        ended_s = known_s = now_s - outcome.idle_s
        if key in self._sent_steps:
            ended_s -= self._one_way_s(node, outcome, now_s)
            has = self._has[node]
            has.add(key)
            for need in self._rows.needs[key]:
                if (key, need) not in self._partial:
                    has.add(need)
        started_s, printed = ended_s - outcome.ran_s, outcome.printed
        return Returned(now_s, key, outcome.attempt, started_s, ended_s, value, printed, known_s, outcome.cached, usage)

    def _event(self, node: NodeName, outcome: Outcome, now_s: float) -> Event | None:
        """Convert any other outcome to an event for the scheduler. None: it is outdated."""
        key, attempt = outcome.key, outcome.attempt
        match outcome:
            case CallStarted():
                return Began(now_s, key, attempt, now_s)
            case CallReported():
                return Reported(now_s, key, attempt, outcome.printed, outcome.progress)
            case CallWaiting():
                return Waiting(now_s, key, attempt, outcome.waiting)
            # With another number, it is a late duplicate: the step was sent again and may have started.
            case CallHandedBack() if outcome.number == self._sent_steps.get(key, (0.0, NOT_SENT))[1]:
                return HandedBack(now_s, key, attempt)
            case CallFailed(ran_s=None) if self._has_input_moved(key):
                return HandedBack(now_s, key, attempt)  # The node could not fetch it from its old location.
            case CallFailed(error=error, failure=failure, usage=usage):
                if usage is not None and not self.over:
                    usage.in_bytes = self._received_bytes(key, node)
                ended_s = now_s - outcome.idle_s - self._one_way_s(node, outcome, now_s)
                began_s = None if outcome.ran_s is None else ended_s - outcome.ran_s
                return Raised(now_s, key, attempt, began_s, ended_s, error, failure, outcome.printed, usage)
        return None

    def _has_input_moved(self, key: int) -> bool:
        """Whether a result that a step needs was lost or replaced by a copy after the step was sent."""
        _, number = self._sent_steps.get(key, (0.0, NOT_SENT))
        return any(self._moved.get(need, NOT_SENT) > number for need in self._rows.needs[key])

    def _one_way_s(self, node: NodeName, outcome: CallReturned | CallFailed, now_s: float) -> float:
        """Estimate how long the transfer of an outcome took: half of the time that the call was not on its node."""
        if node == self._sender.name or outcome.key not in self._sent_steps:
            return 0.0
        # If the call had to wait for its link to open, the transfer began at that moment.
        sent_s = max(self._sent_steps[outcome.key][0], self._sender.open_since_s(node))
        return max(0.0, now_s - sent_s - outcome.waited_s - (outcome.ran_s or 0.0) - outcome.idle_s) / 2

    def _received_bytes(self, key: int, node: NodeName) -> int | None:
        """Return the size of the values that a node has received for a step. None if no bytes were sent.

        If the node received items of a list, the size is the average of those that the steps use.
        """
        scheduler, dependents = self._scheduler, self._rows.dependents
        size_bytes = self._arguments[key].packed_bytes
        size_bytes += sum(shared.value.packed_bytes for shared in self._shared_by.get(key, ()))
        for need in self._rows.needs[key]:
            if scheduler.node_of(need) != node and need in scheduler.values:
                parts = len(dependents[need]) if (key, need) in self._partial else 1
                size_bytes += scheduler.values[need].packed_bytes // parts
        return size_bytes or None

    def _start_copy(self, returned: Returned, held: RemoteResult) -> None:
        self._background.spawn(self._copy(returned, held))

    async def _copy(self, returned: Returned, held: RemoteResult) -> None:
        """Fetch a result that the client needs. Only then does the step count as done: the result cannot be lost."""
        key, name = returned.key, self._name(returned.key)
        try:
            self._copies[key] = await self._sender.fetch(held.node, self.id, name)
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
            event = msgspec.structs.replace(returned, now_s=self._driver.now_s)
        with self._lock:
            self._driver.feed([event])

    # --- messages to the client ---

    def _publish(self) -> None:
        if (ended := self._scheduler.ended) is not None:
            self._scheduler.ended = []
            self._send(self._with_outcomes(self.report.update(), ended))
            for key in ended:
                if not self._rows.steps[key].retries and key in self._scheduler.values:
                    self._arguments[key] = _NO_ARGUMENTS
                self._late.pop(key, None)
        elif not self._scheduler.done:  # Otherwise, RunDone contains the changes.
            self._send(self.report.update())

    def _with_outcomes(self, update: RunUpdate, ended: Iterable[int]) -> RunUpdate:
        values, errors = self._scheduler.values, self._scheduler.errors
        outcomes: dict[int, Payload | None] = {}
        for key in ended:
            if key in errors:
                outcomes[key] = errors[key] if type(errors[key]) is Payload else Payload(errors[key])
            elif key in self._wanted and key in values and isinstance(here := self._here(key), Payload):
                outcomes[key] = here
            else:
                outcomes[key] = None
        return RunUpdate(self.id, update.changes, outcomes, self.appends.applied)

    def _ended(self) -> None:
        self._drop_arguments()
        self._values_here.clear()
        # The results of an open run were sent when its steps ended.
        wanted = sorted(self._wanted & self._scheduler.values.keys()) if self._scheduler.ended is None else ()
        results = {self._name(key): here for key in wanted if type(here := self._here(key)) is Payload}
        errors = tuple(
            StepError(self._name(key), error if type(error) is Payload else Payload(error))
            for key, error in sorted(self._scheduler.errors.items())
        )
        cause = self._driver.cause
        done = RunDone(self.id, results, errors, None if cause is None else Payload(cause))
        self._scheduler.errors, self._driver.cause = {}, None
        send, self._send = self._send, _ignore  # Breaks a reference cycle, as in Driver.
        send(self.report.end(done))

    async def _value(self, key: int) -> Payload:
        value = self._here(key)
        if type(value) is RemoteResult:
            try:
                return await self._sender.fetch(value.node, value.run, value.step)
            except ConnectionError as exc:
                name = self._name(key)
                raise NodeLostError(
                    f"the result of step {name!r} was lost with node {value.node!r}: {exc}. Run the step again: "
                    f"run.rerun(from_step={name!r})",
                    step=name,
                ) from exc
        assert type(value) is Payload
        return value

    def _here(self, key: int) -> Payload | RemoteResult:
        """Return the result of a step if it is on this node, otherwise its location."""
        value: Payload | RemoteResult = self._scheduler.values[key]
        return self._copies.get(key, value) if type(value) is RemoteResult else value

    def _drop_arguments(self) -> None:
        """Release the arguments at the end of the run, because its results may be kept for a long time."""
        self._arguments, self._late = [], {}
        self._discard(self._has_shared)
        self._shared_by, self._has_shared = {}, {}

    def _name(self, key: int) -> StepName:
        return self._rows.steps[key].name

    def _timeout_error(self) -> MpregError:
        table = self._scheduler.record.table
        under_way = (StepStatus.QUEUED, StepStatus.RUNNING)
        out = [name for name, status in zip(table.names, table.status, strict=True) if status in under_way]
        return RunTimeoutError(
            f"the run took longer than {self._timeout_s:g} s. In progress: {', '.join(out[:8])}"
            + (f" and {len(out) - 8} more" if len(out) > 8 else "")
        )


class _ValuesHere(dict[StepName, Payload]):
    """The shared arguments and the latest results of this process, by name. Other results are looked up."""

    def __init__(self, shared: Iterable[SharedArgument], keys: Mapping[StepName, int], values: dict[int, Any]) -> None:
        super().__init__((argument.name, argument.value) for argument in shared)
        self._keys, self._values = keys, values

    def __missing__(self, name: StepName) -> Payload:
        value: Payload = self._values[self._keys[name]]
        return value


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
    copies: Mapping[int, Payload],
) -> Reuse | None:
    """Return the results that new steps reuse. `first` is the key of the first of the steps."""
    if not new.earlier and not new.results:
        return None
    found = {
        keys[here]: earlier
        for here, there, source in _earlier_steps(new, sources)
        if (earlier := source.earlier(there, can_run=steps[keys[here] - first].function != EARLIER_RESULT)) is not None
    }
    found |= {keys[step]: Earlier(result) for step, result in new.results.items() if result is not None}
    # A result that the client needs must not be lost with the node that holds it.
    usable = {
        key: earlier
        for key, earlier in found.items()
        if type(earlier.value) is not RemoteResult or key not in wanted or key in copies or new.lazy
    }
    names = {*new.results}.union(*new.earlier.values())
    return Reuse(frozenset(keys[step] for step in names), usable)


def _copies(
    keys: Mapping[StepName, int], new: Submit | NewSteps, sources: Mapping[RunId, EntryRun]
) -> dict[int, Payload]:
    return {
        keys[here]: copy
        for here, there, source in _earlier_steps(new, sources)
        if (copy := source.copy(there)) is not None
    }


def _earlier_steps(
    new: Submit | NewSteps, sources: Mapping[RunId, EntryRun]
) -> Iterator[tuple[StepName, StepName, EntryRun]]:
    """Yield each step whose result is taken from an earlier run, with its name there and that run."""
    for run, steps in new.earlier.items():
        if run in sources:
            yield from ((here, there, sources[run]) for here, there in steps.items())


def _caching(step: Step, *, fresh: bool) -> Caching:
    return Caching(tuple(sorted(step.resources)), step.cache_ttl_s, fresh, step.cache_files or ())


def _sources(reuse: Reuse | None) -> frozenset[RunId]:
    values = () if reuse is None else (earlier.value for earlier in reuse.results.values())
    return frozenset(value.run for value in values if type(value) is RemoteResult)
