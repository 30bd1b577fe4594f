"""The runs that a node coordinates for its clients, and the results that they still need."""

from __future__ import annotations

import asyncio
import sys
from collections import OrderedDict, deque
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any, Protocol
from weakref import WeakValueDictionary

from mpreg_lab import runtime
from mpreg_lab.engine.expiry import has_expired
from mpreg_lab.engine.memory import Memory
from mpreg_lab.engine.step_log import deliver_discarded
from mpreg_lab.errors import (
    ClusterError,
    MpregError,
    ProtocolError,
    RunCancelledError,
    StepNotFinishedError,
)
from mpreg_lab.node.background import Background
from mpreg_lab.node.cache.step_history import StepHistory
from mpreg_lab.node.execution.calls import NodeCalls
from mpreg_lab.node.execution.journal import Crash
from mpreg_lab.node.peers.cluster_peers import ClusterPeers
from mpreg_lab.node.router import Router
from mpreg_lab.node.state_lock import StateLock
from mpreg_lab.protocol.messages import (
    Alive,
    Append,
    Attach,
    Attached,
    Calls,
    CallsDone,
    Cancel,
    Fetch,
    Fetched,
    Forget,
    LocalRun,
    Message,
    Outcome,
    PlainCall,
    RemoteResult,
    RunDone,
    RunUpdate,
    StartCalls,
    Submit,
)
from mpreg_lab.protocol.plain_calls import Answered, plain_step, submit_of
from mpreg_lab.transport.heartbeat import Heartbeat
from mpreg_lab.transport.peer import Peer
from mpreg_lab.transport.single_call import SingleCall
from mpreg_lab.types import NodeName, RunId, StepName
from mpreg_lab.values.payload import Payload
from mpreg_lab.workflow.model import Ref, Step, follow
from mpreg_lab.workflow.plan import Plan, make_plan
from mpreg_lab.workflow.record import FaultNote, RunRecord, lasting
from mpreg_lab.workflow.scheduling.ready import Demand
from mpreg_lab.workflow.scheduling.rows import NO_STEPS

from .answered_calls import AnsweredCalls
from .appends import MOST_EARLY, check_each, problems
from .entry_run import EntryRun
from .permits import PermitKeeper
from .run_report import PastRuns
from .run_values import RunValues
from .sender import Sender
from .sent_calls import Observer, PendingCall, SentCalls
from .single_calls import SingleCalls

KEPT_RUNS = 64
"""The number of ended runs whose results a node keeps, if their clients do not forget them earlier."""
MOST_KEPT_RUNS = 50_000
"""Like KEPT_RUNS, for runs with `keep`. Their clients send Forget for each run that they no longer need."""
KEEP_S = 30.0
"""How long a run continues without its client. Then it is held if the client sends heartbeats, or else cancelled."""
WAIT_S = 3600.0
"""How long the runs and answers of such a client are kept."""
_CATCH_UP_S = 1.0
"""The time for the messages that have waited behind a heartbeat while the link was down. They may cancel a held run."""
MOST_ALONE = 50_000
"""The maximum number of runs without a client, as many as one client can have. The oldest is cancelled first."""
RunObserver = Callable[[RunId, str, RunRecord | Step], Observer | None]
"""Called with the id, the client and the record of a new run. Returns a function for the messages to the client.

A single call has no record yet, so its step is passed instead.
"""
_SECRET_CHARACTERS = 32
_TURN = 8
"""The number of steps that a run places before the next run gets its turn: small runs need not wait for large ones."""


class Waiter(Protocol):
    """Has steps that wait for a free slot. `EntryRun` implements and documents these members."""

    @property
    def id(self) -> RunId: ...
    @property
    def over(self) -> bool: ...
    @property
    def queued(self) -> int: ...
    @property
    def demands(self) -> Collection[Demand]: ...
    def use_slots(self, demand: Demand, most: int) -> bool: ...


@dataclass(slots=True, eq=False)
class _Served:
    """A run and the connection of its client."""

    run: EntryRun
    peer: Peer | None
    """None: the connection was lost, and no client has attached to the run since."""
    is_call: bool = False

    def post(self, message: Message) -> None:
        """Send a message to the client, if it is connected."""
        if self.peer is not None:
            _post(self.peer, message)

    def deliver(self, message: Message) -> bool:
        """Pass a message to the client on the current thread. Return False if it must be sent."""
        return self.peer is not None and self.peer.deliver(message)


class ClientRuns:
    """The runs that one node coordinates. Messages from this process can arrive on any thread."""

    def __init__(
        self,
        sender: Sender,
        calls: NodeCalls,
        peers: ClusterPeers,
        *,
        router: Router,
        background: Background,
        memory: Memory,
        history: StepHistory,
        lock: StateLock,
        observers: Iterable[RunObserver] = (),
    ) -> None:
        self._sender = sender
        self._calls = calls
        self._excerpts: set[tuple[Peer, str]] = set()
        """The requests for parts of results that are being answered."""
        self._peers = peers
        self._background = background
        self._memory = memory
        self._history = history
        self._observers = observers
        self._router = router
        self.crash_of: Callable[[NodeName], Crash | None] = lambda _: None
        """Returns what the journal of a node says, if its process has crashed."""
        self._lock = lock
        self._life = runtime.token_hex(8)
        self._served: dict[RunId, _Served] = {}
        self._single = SingleCalls(sender, router, background, lock)
        self._sent = SentCalls(
            sender,
            router,
            lock,
            continue_as_run=self._continue_call,
            keep_answer=self._keep_answer,
            post=_post,
            waits=self._wait_for_slot,
        )
        self._ended: dict[bool, OrderedDict[RunId, None]] = {True: OrderedDict(), False: OrderedDict()}
        """The ended runs, by whether their clients have requested to keep them."""
        self._lenders: WeakValueDictionary[RunId, RunValues] = WeakValueDictionary()
        """Forgotten runs with results that other runs still use."""
        self._runs_by_peer: dict[Peer, set[RunId]] = {}
        self._disconnected: OrderedDict[RunId, asyncio.TimerHandle] = OrderedDict()
        self._heartbeats: dict[Peer, Heartbeat] = {}
        self._away: set[Peer] = set()
        """The open connections whose runs are held."""
        self._past = PastRuns()
        self._answered = AnsweredCalls()
        self._early: dict[Peer, list[Append]] = {}
        """Messages that have overtaken the Submit of their run."""
        self._outcomes: dict[RunId, list[tuple[NodeName, Sequence[Outcome]]]] = {}
        """Outcomes that are processed before the lock is released, with their nodes."""
        self._waiting: dict[Demand, dict[RunId, Waiter]] = {}
        """For each demand, the runs with steps that wait for a free slot. The first one gets the next slot."""
        router.on_free = self._slots_are_free
        self._permits = PermitKeeper(self._slots_are_free, sender.await_end, background, lock, self._waiting)
        self._offering = False
        self._faults: tuple[FaultNote, ...] = ()
        self.fault_listeners: list[Callable[[FaultNote], object]] = []
        """Called with each fault that is recorded, also if no run is active."""
        self.on_queued: Callable[[], object] = lambda: None
        """Called when steps begin to wait for a slot, a limit or a rate."""
        self._stopped = False
        self.late = 0
        """The number of outcomes that were discarded, because they came too late or twice."""

    @property
    def handlers(self) -> Mapping[type, Callable[[Peer, Any], None]]:
        """The handler of each message type."""
        return {
            Submit: self._on_submit,
            Append: self._on_append,
            StartCalls: self._on_start_calls,
            SingleCall: self._on_single_call,
            Attach: self._on_attach,
            Alive: self._on_alive,
            Cancel: self._on_cancel,
            Fetch: self._on_fetch,
            Forget: self._on_forget,
            CallsDone: self._on_calls_done,
        }

    def __contains__(self, run: object) -> bool:
        return run in self._served or run in self._sent

    def __len__(self) -> int:
        return len(self._served) + len(self._sent)

    @property
    def are_needed(self) -> bool:
        """Whether a client has a run here, or an answer that it has not confirmed."""
        return bool(self._served or self._sent or self._answered)

    @property
    def queued(self) -> int:
        """The number of steps that are ready, and wait here for a slot, a limit or a rate."""
        with self._lock:
            runs = {run.id: run for waiting in self._waiting.values() for run in waiting.values()}
            return sum([run.queued for run in runs.values() if not run.over])

    def begin(self, peer: Peer, submit: Submit, send: Callable[[Message], None] | None = None) -> None:
        """Run a workflow for the other end of a connection.

        Args:
            send: Receives the messages for the client. None: they are sent over the latest connection of the client.
        """
        try:
            # Before the lock is acquired, as this takes some time for a large workflow.
            plan = self._plan(submit)
            if has_expired(RunId(submit.u)):
                raise RunCancelledError("the run has timed out before it began")
            with self._lock:
                self._check_admission(peer, submit)
                self._serve(peer, submit, plan, send).start(self._faults)
                if submit.open and peer in self._early:
                    for message in self._early.pop(peer):
                        self._on_append(peer, message)
        except Exception as error:
            if isinstance(error, MpregError):
                error.__traceback__ = None  # A client in this process would keep this node and its results with it.
            refused = RunDone(submit.u, refused=Payload(error))
            self._lock.send(partial(send or peer.post, refused), partial(peer.deliver, refused) if not send else None)
            if not isinstance(error, MpregError):
                raise

    def record_fault(self, fault: FaultNote) -> None:
        """Record a fault, in loop time, with all active runs.

        If the fault lasts, it is also recorded with the runs that start before it ends.
        """
        with self._lock:
            self._sent.make_runs_where()
            self._faults = lasting((*self._faults, fault))
            for served in list(self._served.values()):
                served.run.note(fault)
        for listener in tuple(self.fault_listeners):
            listener(fault)

    def forget_faults(self, nodes: Collection[NodeName]) -> None:
        """Do not record the faults of these nodes with later runs."""
        with self._lock:
            self._faults = tuple([fault for fault in self._faults if set(nodes).isdisjoint(fault.nodes)])

    def take_outcomes(self, run: RunId, node: NodeName, outcomes: Sequence[Outcome]) -> None:
        """Process the outcomes of calls that a node has executed."""
        with self._lock:
            if run in self._sent and outcomes and self._sent.take_outcomes(run, node, outcomes):
                return
            if run in self._served:
                # Later, because other nodes of this process may report at the same time.
                if not self._outcomes:
                    self._lock.at_end(self._process_outcomes)
                self._outcomes.setdefault(run, []).append((node, outcomes))
            elif run in self._single:
                self._single.take_outcomes(run, node, outcomes)
            else:
                self._lock.send(partial(deliver_discarded, outcomes))

    def _process_outcomes(self) -> None:
        reported, self._outcomes = self._outcomes, {}
        for run, outcomes in reported.items():
            served = self._served.get(run)
            if served is not None:
                before = served.run.late
                served.run.take_outcomes(outcomes)
                self.late += served.run.late - before

    def is_direct(self, run: RunId) -> bool:
        """Whether the client of the run is reached without the event loop."""
        served = self._served.get(run)
        return run in self._single if served is None else served.peer is not None and served.peer.direct

    def has_remote_client(self, run: RunId) -> bool:
        """Whether results of the run are sent to its client as bytes."""
        served = self._served.get(run)
        if served is None:
            return run in self._sent
        return served.peer is None or not served.peer.connection.carries_objects

    def lost(
        self, name: NodeName, unsent: Collection[Calls] = (), reason: str = "", *, is_member: bool = False
    ) -> None:
        """Handle the loss of a node.

        Args:
            unsent: The calls that it never received.
            is_member: Whether only the connection was lost. The node may still have its results.
        """
        crash = self.crash_of(name)
        with self._lock:
            self._sent.make_runs_where()
            for served in list(self._served.values()):
                served.run.lost(name, unsent, reason, is_member=is_member, crash=crash)
            self._single.lost(name, unsent, reason)
            self._slots_are_free()  # Otherwise, steps would wait forever for a slot of that node.

    def note_starts(self, node: NodeName, journal: Crash) -> None:
        """Record the calls that a blocked node is making, according to its journal."""
        with self._lock:
            self._sent.make_runs_where(lambda call: call.node == node)
            for served in list(self._served.values()):
                if not served.run.over:
                    served.run.note_starts(node, journal)

    def is_running_on(self, node: NodeName, journal: Crash) -> bool:
        """Whether a node is making a call whose outcome is expected here, according to its journal."""
        with self._lock:
            self._sent.make_runs_where(lambda call: call.node == node)
            return any(served.run.is_running_on(node, journal) for served in self._served.values())

    def time_out(self, run: RunId, key: int, attempt: int, ran_s: float) -> None:
        """Give up an attempt that has exceeded its timeout on a worker of the POOL."""
        with self._lock:
            if (served := self._served.get(run)) is not None:
                served.run.time_out(key, attempt, ran_s)

    def lose_results(self, places: Collection[tuple[RunId, StepName]]) -> None:
        """Handle the loss of results that the POOL had, given by their runs and steps. It reports its calls itself."""
        with self._lock:
            for served in list(self._served.values()):
                served.run.lose_results(places)

    def reconcile(self, node: NodeName) -> None:
        """Let a node discard the values that it should no longer have. The orders may have been lost with a link."""
        if node in self._sender.used:
            self._background.spawn(self._reconcile(node))

    async def _reconcile(self, node: NodeName) -> None:
        found = await self._sender.values_on(node)
        with self._lock:
            for run_id, names in found.items():
                served = self._served.get(run_id)
                values = self._lenders.get(run_id) if served is None else served.run.values
                if values is not None and not values.is_abandoned:
                    values.reconcile(node, names)
                elif run_id not in self._single and run_id not in self._sent:
                    self._sender.forget_calls(run_id, (node,))

    def closed(self, peer: Peer) -> None:
        """Handle the end of a connection. If it was lost, kept runs wait for their client. Others are cancelled."""
        hold_s, end_s = None, KEEP_S
        if (beat := self._heartbeats.pop(peer, None)) is not None:
            beat.stop()
            self._away.discard(peer)
            hold_s, end_s = max(0.0, KEEP_S - beat.silent_s), max(0.0, WAIT_S - beat.silent_s)
        with self._lock:
            self._early.pop(peer, None)
            self._sent.make_runs_where(lambda call: call.peer is peer)
            if self._answered and peer.lost and not self._stopped:
                self._forget_answers_later(peer, end_s)
            else:
                self._answered.forget_all_of(peer)
            for run_id in self._runs_by_peer.pop(peer, set()):
                served = self._served.get(run_id)
                if served is None:
                    continue
                if peer.lost and served.run.report.kept and not self._stopped:
                    self._wait_for_client(run_id, served, hold_s, end_s)
                else:
                    self._end(run_id, served.run, "the client has disconnected")

    async def save_results(self, node: NodeName) -> None:
        """Fetch the results that are on a node, because the node is about to end."""
        saved: dict[RemoteResult, Payload] = {}
        saving = (served.run.values.save(node, saved) for served in list(self._served.values()))
        await asyncio.gather(*saving, return_exceptions=True)
        with self._lock:  # A run that has borrowed one of them in the meantime only knows its location.
            for served in self._served.values():
                served.run.values.use_saved(node, saved)

    def stop(self) -> None:
        """Cancel all runs and accept no new ones."""
        with self._lock:
            self._sent.make_runs_where()
            self._stopped = True
            self._stop_all_waiting()
            self._permits.stop()
            error = RunCancelledError(f"node {self._sender.name!r}, which coordinated the run, was stopped")
            for served in list(self._served.values()):
                served.run.cancel(error)
            self._single.stop(error)

    def kill(self) -> None:
        """Discard all runs without notifying their clients."""
        with self._lock:
            self._stopped = True
            self._stop_all_waiting()
            self._permits.stop()
            # The loop outlives this node. Timers would start retries, which need no connection within a process.
            for served in self._served.values():
                served.run.abandon()
            self._served.clear()
            self._sent.abandon()
            self._runs_by_peer.clear()

    # --- messages ---

    def _on_submit(self, peer: Peer, submit: Submit) -> None:
        with self._lock:
            self._sent.make_runs((submit.u,))  # Its client has reconnected, and sends it again.
        served = self._served.get(submit.u)
        if submit.u in self._answered:
            self._answer_again(peer, submit.u)
        elif served is None and submit.u not in self._past:
            # A direct client sends each Submit once, so no duplicate can arrive on another thread in the meantime.
            self.begin(peer, submit)
        elif served is None or (served.peer is not peer and not self._sent_again(peer, submit)):
            error = ProtocolError("a run of this name exists or has ended. Choose another name, or attach to the run")
            peer.post(RunDone(submit.u, refused=Payload(error)))
        elif not served.run.is_of(submit):
            raise ProtocolError("a run of this name exists with another workflow. Choose another name")
        elif served.run.report.done is not None:
            self._lock.send(partial(_post, peer, served.run.report.done))
        # Otherwise, the run continues, and its RunDone is the reply to both messages.

    def _on_start_calls(self, peer: Peer, message: StartCalls) -> None:
        if peer.text:
            raise ProtocolError("`start-calls` must be a binary frame. With JSON, use `submit`")
        with self._lock:
            is_usual = not (self._stopped or self._faults or peer in self._away or self._calls.executor.full)
            is_usual = is_usual and len(self._answered) < MOST_KEPT_RUNS
            now_s = self._lock.loop.time()
            for call in message.calls:
                step = plain_step(call.name, call.function, call.resources, call.node)
                if is_usual and self._needs_no_run(call, step):
                    self._sent.begin(PendingCall(call, step, peer, self._observers_of(peer, call.u, step), now_s))
                else:
                    self._on_submit(peer, submit_of(call))

    def _needs_no_run(self, call: PlainCall, step: Step) -> bool:
        """Whether a call is new and valid."""
        run_id = call.u
        if run_id in self or run_id in self._answered or run_id in self._past or len(run_id) < _SECRET_CHARACTERS:
            return False
        try:
            self._router.check(step, *call.shape)
        except MpregError:
            return False
        return True

    def _observers_of(self, peer: Peer, run_id: RunId, about: RunRecord | Step) -> tuple[Observer, ...]:
        return tuple(filter(None, [observe(run_id, peer.name, about) for observe in self._observers]))

    def _continue_call(self, call: PendingCall) -> None:
        submit = submit_of(call.request)
        self._serve(call.peer, submit, make_plan(submit.workflow, submit.needs), None, call).continue_call(call)

    def _keep_answer(self, run_id: RunId, answered: Answered, peer: Peer) -> None:
        self._answered.add(run_id, answered, peer)
        self._past.add(run_id)  # A duplicate of its Submit may arrive late.

    def _answer_again(self, peer: Peer, run_id: RunId) -> None:
        with self._lock:
            if (done := self._answered.attach(run_id, peer)) is not None:
                self._lock.send(partial(_post, peer, done))

    def _sent_again(self, peer: Peer, submit: Submit) -> bool:
        """Whether a client has reconnected and sent its run again, before the first message had arrived."""
        with self._lock:
            return self._served[submit.u].run.is_of(submit) and self._attach(peer, submit.u) is not None

    def _on_append(self, peer: Peer, message: Append) -> None:
        with self._lock:
            served = self._of(peer, message.run)
            if served is None:
                early = self._early.setdefault(peer, [])
                if message.run not in self._past and len(early) < MOST_EARLY:
                    early.append(message)
                return
            try:
                for ready in served.run.appends.take(message):
                    self._change(peer, served.run, ready)
            except MpregError as error:
                served.run.cancel(error)

    def _on_single_call(self, _: Peer, call: SingleCall) -> None:
        # Runs that wait for a slot come first.
        if self._stopped or self._waiting or not self._single.start(call):
            call.end(None)

    def _on_attach(self, peer: Peer, message: Attach) -> None:
        missed: list[Message] = []
        answers: list[RunDone] = []
        unknown: list[RunId] = []
        past: list[RunId] = []
        with self._lock:
            self._sent.make_runs(message.runs)
            for run_id, seen in message.runs.items():
                log = self._attach(peer, run_id) or self._past.log(run_id)
                if (done := self._answered.attach(run_id, peer)) is not None:
                    answers.append(done)
                elif log is not None:
                    missed += log.since(seen)
                else:
                    (past if run_id in self._past else unknown).append(run_id)
            for run_id in message.kept:
                self._attach(peer, run_id, goes_on=False)  # The client may have given it up, and then cancels it.
            self._lock.send(partial(peer.post, Attached(message.u, self._life, tuple(unknown), tuple(past))))
            for each in (*missed, *answers):
                self._lock.send(partial(_post, peer, each))

    def _on_alive(self, peer: Peer, message: Alive) -> None:
        if peer not in self._heartbeats:
            self._heartbeats[peer] = Heartbeat(peer, partial(self._on_beat, peer))
        self._heartbeats[peer].take(message)

    def _on_cancel(self, peer: Peer, message: Cancel) -> None:
        with self._lock:
            self._sent.make_runs((message.run,))
            served = self._of(peer, message.run)
            if served is not None:
                served.run.cancel(RunCancelledError("the run was cancelled"))
            self._single.cancel(message.run)

    def _on_fetch(self, peer: Peer, message: Fetch) -> None:
        if message.excerpt is None:
            self._background.reply(peer, message.u, self._fetched(peer, message))
        # A peer repeats its request until it has the reply. Each would sort or write a large table once more.
        elif (peer, message.u) not in self._excerpts:
            self._excerpts.add((peer, message.u))
            self._background.reply(peer, message.u, self._fetched_excerpt(peer, message))

    async def _fetched_excerpt(self, peer: Peer, message: Fetch) -> Fetched:
        try:
            return await self._fetched(peer, message)
        finally:
            self._excerpts.discard((peer, message.u))

    async def _fetched(self, peer: Peer, message: Fetch) -> Fetched:
        served = self._of(peer, message.run)
        if served is None and not peer.connection.trusted:
            raise StepNotFinishedError(f"this connection has no run with a result of step {message.step!r}")
        found = (
            self._calls.held(message.run, message.step)
            if served is None
            else await served.run.values.result(message.step, message.excerpt)
        )
        if message.excerpt is not None:
            found = await asyncio.to_thread(_excerpt, found, *message.excerpt)
        elif message.items:
            whole = found.value()
            found = Payload({item: follow(whole, Ref(message.step, (item,))) for item in message.items})
        elif peer.shares_memory:
            await self._calls.memory.use_async(found)
        also = served.run.values.small_results(message.also) if served is not None and message.also else {}
        return Fetched(message.u, found, also)

    def _on_forget(self, peer: Peer, message: Forget) -> None:
        with self._lock:
            if not message.steps:
                for run_id in (message.run, *message.also):
                    self._forget_for(peer, run_id)
            elif (served := self._of(peer, message.run)) is not None:
                served.run.forget(message.steps)

    def _forget_for(self, peer: Peer, run_id: RunId) -> None:
        if self._answered.forget(run_id):
            return
        self._sent.make_runs((run_id,))
        served = self._of(peer, run_id)
        if served is not None and not served.run.over:
            served.run.cancel(RunCancelledError("the run was forgotten before its end"))
        if served is not None or peer.connection.trusted:
            self._forget(run_id)

    def _on_calls_done(self, peer: Peer, message: CallsDone) -> None:
        self.take_outcomes(message.run, self._peers.name_of(peer), message.outcomes)

    def _of(self, peer: Peer, run_id: RunId) -> _Served | None:
        """Return a run if the client may access it. Without the token, clients only have access to their own runs."""
        served = self._served.get(run_id)
        return served if served is not None and (peer.connection.trusted or served.peer is peer) else None

    # --- start and end ---

    def _check_admission(self, peer: Peer, submit: Submit) -> None:
        if self._stopped:
            raise ClusterError(f"node {self._sender.name!r} is stopping")
        if submit.keep and len(submit.u) < _SECRET_CHARACTERS:
            raise ProtocolError(
                f"a run with `keep` needs a name that is hard to guess: `u` has {len(submit.u)} characters, and must "
                f"have at least {_SECRET_CHARACTERS}"
            )
        _check_settings(peer, submit.settings)
        self._calls.check_room()

    def _serve(
        self,
        peer: Peer,
        submit: Submit,
        plan: Plan,
        send: Callable[[Message], None] | None,
        call: PendingCall | None = None,
    ) -> EntryRun:
        """Build a run that has not started. `call` is what it continues."""
        observers: list[Observer] = []

        def tell(message: Message) -> None:
            for observe in observers:
                self._lock.send(partial(observe, message))
            if send is None:
                self._lock.send(partial(served.post, message), partial(served.deliver, message))
            else:
                self._lock.send(partial(send, message))
            if isinstance(message, RunDone):
                self._keep_ended(served, message)

        sources = {run: known.run for run in submit.earlier if (known := self._of(peer, run)) is not None}
        run = EntryRun(
            submit,
            plan,
            self._router,
            self._sender,
            tell,
            sources,
            self._router.nodes,
            lock=self._lock,
            background=self._background,
            memory=self._memory,
            history=self._history,
            kept=submit.keep,
            began_s=None if call is None else call.began_s,
            waits=self._wait_for_slot,
            throttles=self._permits.throttles,
        )
        if submit.local is None:
            observers += self._observers_of(peer, run.id, run.record) if call is None else call.observers
        served = self._served[run.id] = _Served(run, peer, submit.is_call)
        self._runs_by_peer.setdefault(peer, set()).add(run.id)
        return run

    def _plan(self, submit: Submit) -> Plan:
        if submit.open and submit.workflow.steps:
            raise ProtocolError("an `open` run begins without steps. Send them in an Append message")
        if isinstance(submit.local, LocalRun):
            plan = submit.local.plan
        else:
            plan = NO_STEPS if submit.open else make_plan(submit.workflow, submit.needs)
        for _, error in problems(submit, submit.workflow.steps, self._router.check):
            raise error
        return plan

    def _change(self, peer: Peer, run: EntryRun, message: Append) -> None:
        """Apply an Append message whose turn it is."""
        for new in message.added:
            _check_settings(peer, new.settings)
            check_each(new, is_binary=not peer.text)
            first = run.count
            failed: dict[int, Exception] = {
                first + position: error for position, error in problems(new, new.steps, self._router.check)
            }
            if not all(first <= key < first + len(new.steps) for key in (*new.wanted, *new.awaited)):
                raise ProtocolError("`wanted` and `awaited` must only name steps of the same message")
            refused = next(iter(failed.values()), None) if new.together else None
            sources = {name: known.run for name in new.earlier if (known := self._of(peer, name)) is not None}
            run.add(new, sources, failed, refused)
        for supply in message.supplied:
            source = None if supply.source is None else self._of(peer, supply.source[0])
            run.supply(supply, None if source is None else source.run)
        if message.cancelled:
            run.drop(message.cancelled, unless_started=False)
        if message.withdrawn:
            run.drop(message.withdrawn, unless_started=True)
        if message.released:
            run.release(message.released, message.rooms)
        if message.close:
            run.close()
        if message.cancelled_from is not None:
            run.drop_from(message.cancelled_from)

    def _keep_ended(self, served: _Served, done: RunDone) -> None:
        if self._served.get(served.run.id) is not served:
            return  # The run was forgotten while its results were fetched.
        kept = served.run.report.kept
        ended = self._ended[kept]
        ended[served.run.id] = None
        if served.is_call and self._is_whole(done) and served.peer is not None:
            self._answered.add(done.u, done, served.peer)
            self._forget(served.run.id)
        elif served.peer is not None and served.peer.foreign:
            # MPREG nodes cannot request results after the end.
            self._forget(served.run.id)
        elif len(ended) > (MOST_KEPT_RUNS if kept else KEPT_RUNS):
            oldest = next(iter(ended))
            log = self._served[oldest].run.report
            self._forget(oldest)
            if log.kept:
                self._past.add(oldest, log)

    def _is_whole(self, done: RunDone) -> bool:
        """Whether a message has all that is known of its run, and there is room to keep it."""
        return bool(done.results) and not done.changes.since and len(self._answered) < MOST_KEPT_RUNS

    def _forget(self, run_id: RunId) -> None:
        served = self._served.pop(run_id, None)
        for ended in self._ended.values():
            ended.pop(run_id, None)
        if served is not None:
            if served.peer is not None:
                self._runs_by_peer.get(served.peer, set()).discard(run_id)
            self._stop_waiting(run_id)
        if run_id in self._past or (served is not None and served.run.report.kept):
            # A duplicate of its Submit may arrive late and must not start the run again.
            self._past.add(run_id)
        if served is not None:
            served.run.values.forget()
            if served.run.values.results.loans:
                self._lenders[run_id] = served.run.values
        elif run_id not in self._lenders:
            self._sender.forget_calls(run_id, ())

    def _end(self, run_id: RunId, run: EntryRun, why: str) -> None:
        run.cancel(RunCancelledError(why))
        self._forget(run_id)

    # --- slots ---

    def _wait_for_slot(self, run: Waiter) -> None:
        for demand in run.demands:
            runs = self._waiting.setdefault(demand, {})
            if not runs:
                self.on_queued()
            runs.setdefault(run.id, run)

    def _slots_are_free(self) -> None:
        # Later, because the current run registers its waiting steps only after it has processed all events.
        if not self._offering:
            self._offering = True
            self._lock.at_end(self._offer_slots)

    def _offer_slots(self) -> None:
        """Let the waiting runs place steps in turn, until all nodes are busy again."""
        self._offering = False
        demands = deque(self._waiting)
        while demands:
            demand = demands.popleft()
            runs = self._waiting[demand]
            if not runs:
                del self._waiting[demand]
                continue
            run = next(iter(runs.values()))
            if has_expired(run.id):
                del runs[run.id]
                demands.appendleft(demand)
                continue
            is_alone = len(runs) == 1 and not demands
            if run.use_slots(demand, sys.maxsize if is_alone else _TURN):
                del runs[run.id]
                if demand in run.demands:
                    runs[run.id] = run  # The next run gets its turn.
                    if is_alone and len(runs) == 1:
                        return  # It has placed all that it could.
                demands.append(demand)
                # Next time, the other demands come first.
                self._waiting[demand] = self._waiting.pop(demand)
            elif self._router.amounts.borrowers:  # They may fit where the first run does not.
                for other in [each for each in runs if each in self._router.amounts.borrowers]:
                    if other in runs and not has_expired(other):
                        runs[other].use_slots(demand, sys.maxsize)

    # --- lost clients ---

    def _on_beat(self, peer: Peer) -> None:
        """Hold the runs of a silent client whose connection a relay keeps open. Without a relay, the client is busy."""
        beat = self._heartbeats[peer]
        is_away = beat.is_relayed and beat.silent_s >= KEEP_S
        if is_away and peer not in self._away:
            self._away.add(peer)
            self._hold_runs_of(peer)
        elif peer in self._away and not is_away:
            self._away.remove(peer)
            asyncio.get_running_loop().call_later(_CATCH_UP_S, self._hold_runs_of, peer)
        elif is_away and beat.silent_s >= WAIT_S:
            peer.abort()

    def _hold_runs_of(self, peer: Peer) -> None:
        """Hold the runs of a connection if its client is away. Otherwise, let them go on."""
        with self._lock:
            self._sent.make_runs_where(lambda call: call.peer is peer)
            for run_id in sorted(self._runs_by_peer.get(peer, ())):
                if (served := self._served.get(run_id)) is not None:
                    served.run.hold(is_held=peer in self._away)

    def _wait_for_client(self, run_id: RunId, served: _Served, hold_s: float | None, end_s: float) -> None:
        """Hold a run after some time, unless that is None, and cancel it after a longer time."""
        served.peer = None
        loop = asyncio.get_running_loop()

        def hold(left_s: float) -> None:
            with self._lock:
                if run_id in self._disconnected:
                    self._disconnected[run_id] = loop.call_later(left_s, self._give_up, run_id)
                    served.run.hold(is_held=True)

        if hold_s is None or hold_s >= end_s:
            self._disconnected[run_id] = loop.call_later(end_s, self._give_up, run_id)
        else:
            self._disconnected[run_id] = loop.call_later(hold_s, hold, end_s - hold_s)
        if len(self._disconnected) > MOST_ALONE:
            self._give_up(next(iter(self._disconnected)))

    def _forget_answers_later(self, peer: Peer, delay_s: float) -> None:
        def forget() -> None:
            with self._lock:
                self._answered.forget_all_of(peer)

        asyncio.get_running_loop().call_later(delay_s, forget)

    def _give_up(self, run_id: RunId) -> None:
        with self._lock:
            served = self._served.get(run_id)
            if served is not None and served.peer is None:
                self._end(run_id, served.run, "the client did not reconnect in time")

    def _attach(self, peer: Peer, run_id: RunId, *, goes_on: bool = True) -> EntryRun | None:
        """Send the messages of a run to this connection from now on. Return the run, or None if there is none."""
        served = self._served.get(run_id)
        if served is None or not served.run.report.kept:
            return None
        if served.peer is not peer:
            if served.peer is not None:
                self._runs_by_peer.get(served.peer, set()).discard(run_id)
            self._stop_waiting(run_id)
            served.peer = peer
            self._runs_by_peer.setdefault(peer, set()).add(run_id)
        if goes_on:
            served.run.hold(is_held=False)
        return served.run

    def _stop_waiting(self, run_id: RunId) -> None:
        timer = self._disconnected.pop(run_id, None)
        if timer is not None:
            self._lock.send(timer.cancel)

    def _stop_all_waiting(self) -> None:
        for run_id in list(self._disconnected):
            self._stop_waiting(run_id)


def _check_settings(peer: Peer, settings: str) -> None:
    if settings and not peer.connection.trusted:
        raise ProtocolError("a run with `settings` needs the token, because they can affect the steps of others")


def _post(peer: Peer, message: Message) -> None:
    try:
        peer.post(message)
    except MpregError as error:
        # The results cannot be encoded for the client, but it must still learn that the run has ended.
        if isinstance(message, RunDone):
            peer.post(RunDone(message.u, refused=Payload(error), version=message.version))
        elif isinstance(message, RunUpdate) and any(message.ended.values()):
            # The client fetches the results one by one, and then receives the error.
            peer.post(
                RunUpdate(
                    message.u, message.changes, dict.fromkeys(message.ended), message.appended, briefs=message.briefs
                )
            )


def _excerpt(result: Payload, first_row: int, count: int, query: str) -> Payload:
    """Return the part of a result that a view shows. It may be that part already, from the node that holds it."""
    from mpreg_lab.view.formats.excerpts import from_reply, to_plain  # Most nodes never need the views.

    return Payload(to_plain(from_reply(result.value() if result.is_loaded else result.copy(), first_row, count, query)))
