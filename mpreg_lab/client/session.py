"""A client session: a connection to a node that reconnects automatically, and the runs it reports on."""

from __future__ import annotations

import asyncio
import math
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from itertools import count

from msgspec.structs import replace

from mpreg_lab import runtime
from mpreg_lab.engine.calling.workers import WorkerThreads
from mpreg_lab.engine.output import Printed
from mpreg_lab.errors import (
    ConnectError,
    ConnectionLostError,
    MpregError,
    ProtocolError,
    RunCancelledError,
    RunTimeoutError,
)
from mpreg_lab.protocol.messages import (
    Alive,
    Append,
    Attach,
    Attached,
    CallsAnswered,
    Cancel,
    Describe,
    Described,
    Forget,
    Message,
    PlainCall,
    RunDone,
    RunUpdate,
    StartCalls,
    Submit,
)
from mpreg_lab.protocol.plain_calls import MOST_TOGETHER, SMALL_BYTES, Answered
from mpreg_lab.protocol.version import PROTOCOL, mismatch
from mpreg_lab.support.user_warnings import user_line
from mpreg_lab.transport.base import Connection
from mpreg_lab.transport.peer import Peer
from mpreg_lab.transport.single_call import SingleCall
from mpreg_lab.types import FunctionName, RunId, StepName
from mpreg_lab.values.items import with_classes_shared
from mpreg_lab.workflow.record import RunRecord, in_doubt

from .link import Link
from .lost_runs import call_lost, connection_lost, in_doubt_sentence
from .reconnection import Dialer, Reconnection
from .runs.releases import Releases
from .runs.rows import RowRun
from .runs.run import Run
from .sent_call import SentCall
from .weak import release_unused

GREETING_S = 5.0
"""How long a client waits for the first message of a node after it has connected."""
OVERDUE_S = 1.0
"""The entry node ends a run whose timeout has expired. If it has not done so after this time, the client does."""
_STOPPED = "the cluster was stopped"
_TOGETHER_S = 0.001
"""After this time, a thread stops starting runs, so that their steps can begin."""
_FORGET_S = 0.5
"""How often a client reports which runs it has deleted. It also does so before each new run."""
_MOST_UNCONFIRMED = 64
"""The answers of calls are confirmed together, unless they are so many, or one of them is large."""
_NOTABLE_OUTAGE_S = 10.0
"""A link that is down for this long gets a warning, because scripts have no view."""
_MOST_REPEATS = 10
"""How often a request is sent again after its connection was lost. It may be the cause."""


@dataclass(slots=True, eq=False)
class _Contact:
    """A connection, and the node at its other end."""

    peer: Peer
    settled: asyncio.Event = field(default_factory=asyncio.Event)
    """Set when the other end has identified itself as a node, or when the connection has ended."""
    life: str | None = None
    """The value of `Attached.life`. None until the node has sent it."""
    addresses_u: str | None = None
    """Marks the lists of the nodes that accept clients."""
    node: str = ""
    """The name of the node, if such a list has arrived."""
    given_up: int = 0
    """How many of the runs that the client has given up were cancelled with the greeting."""


@dataclass(slots=True, eq=False)
class _ActiveRun:
    """A run that has not ended, as far as the client knows."""

    run: Run
    contact: _Contact
    """The connection over which the run was submitted or last attached."""
    submit: Submit | None
    """The message that started the run. It is kept until the node confirms the run, in case it must be sent again."""
    sources: tuple[Run, ...]
    """The runs whose results it reuses. Kept as long as `submit`: nodes discard the results of a deleted run."""
    began_s: float
    """When the run was submitted, on the clock of the event loop."""
    shared: RunRecord | None = None
    """The record of the run, if the node is in this process and writes to the same object."""
    version: int = 0
    """The latest known version of the record on the node. It is higher than ours if a message was lost or delayed."""
    asked: int = -1
    """Our version when the missing changes were last asked for."""
    done: RunDone | None = None
    """The final message, which is kept here while earlier changes are missing."""
    unsent: bool = True
    """Whether the message has not been sent yet. Then it must not be sent again after a reconnection."""
    cancelled: bool = False
    deadline: asyncio.TimerHandle | None = None
    appends: dict[int, tuple[Append, list[object]]] = field(default_factory=dict)
    """The messages of an open run that the node has not confirmed, with the results that they refer to."""
    appended_over: _Contact | None = None
    """The connection over which all of them were sent."""

    @property
    def seen(self) -> int:
        """Our version of the record. A record that is shared with the node is always up to date."""
        return self.run.record.version if self.shared is None else self.version


class Session:
    """The connection of a client and its active runs. Must be used on one event loop, unless stated otherwise.

    Implements Task: a worker thread starts runs and calls on a node in this process, one after the other. The thread
    that submits them must not enter the node itself, because an interrupt could leave it there at any point.

    Args:
        dialer: Opens connections.
        workers: The threads of the node, if it is in this process.
        on_addresses: Called with the nodes that accept clients, after connecting and whenever they change. Only for a
            cluster that runs elsewhere, whose link the session then watches.

    Attributes:
        loop: The event loop, after the first connection.
        releases: Knows all runs of the client, and which of their results the nodes can discard.
    """

    loop: asyncio.AbstractEventLoop

    def __init__(
        self,
        dialer: Dialer,
        workers: WorkerThreads | None = None,
        on_addresses: Callable[[Described], object] | None = None,
    ) -> None:
        self._on_addresses = on_addresses
        self._link = None if on_addresses is None else Link(dialer, self._on_link_change)
        self._reconnection = Reconnection(dialer) if self._link is None else Reconnection(dialer, self._link.failed)
        self._has_warned = False
        self._given_up: list[RunId] = []
        """The runs that have ended here, but that the node may still hold."""
        self._requests = 0
        """The number of requests that wait for a new connection."""
        self._workers = workers
        self._waiting: deque[Callable[[], object]] = deque()
        """Starts the runs and calls that wait for a worker thread."""
        self._has_thread = False
        """Whether a thread will start them. If it is wrongly False, there are two threads, which does no harm."""
        self._dialling = asyncio.Lock()
        self._contact: _Contact | None = None
        self._active: dict[RunId, _ActiveRun] = {}
        self._calls: dict[RunId, SingleCall] = {}
        self._sent: dict[RunId, tuple[SentCall, _Contact]] = {}
        """The calls over a socket that are no runs yet, with their connections."""
        self._ready: list[PlainCall] = []
        self._ready_for: Peer | None = None
        """The calls that are about to be sent together, and their connection."""
        self._unconfirmed: list[RunId] = []
        self._name = runtime.token_hex(16)
        self._numbers = count()
        self.releases = Releases()
        self._next_tick: asyncio.TimerHandle | None = None

    def __len__(self) -> int:
        """The number of active runs and calls."""
        return len(self._active) + len(self._calls) + len(self._sent)

    def uses(self, function: FunctionName) -> bool:
        calls = [*list(self._calls.values()), *[call for call, _ in list(self._sent.values())]]
        return any(call.step.function == function for call in calls) or any(
            active.run._uses(function) for active in list(self._active.values())
        )

    def has_id(self, run_id: RunId) -> bool:
        """Whether a run or a call has this id."""
        return run_id in self._sent or self.releases.has_id(run_id) or run_id.startswith(self._name)

    @property
    def is_busy(self) -> bool:
        """Whether a run or a call has not ended. Can be read on any thread."""
        return bool(self._calls or self._sent) or not all(active.run.done for active in list(self._active.values()))

    @property
    def peer(self) -> Peer | None:
        """The latest connection, which may be closed. None if there is none."""
        return None if self._contact is None else self._contact.peer

    @property
    def is_direct(self) -> bool:
        """Whether runs and calls can be passed to the node on its threads, because it is in this process."""
        return self._workers is not None and self._contact is not None and self._contact.peer.direct

    @property
    def is_connected(self) -> bool:
        """Whether the latest connection is open."""
        return (contact := self._contact) is not None and not contact.peer.closed

    @property
    def sends_bytes(self) -> bool:
        """Whether the node is in another process."""
        return (contact := self._contact) is None or not contact.peer.connection.carries_objects

    @property
    def accepts_runs(self) -> bool:
        """Whether `submit_soon` is possible: the client is connected, without faults if the node is in this process."""
        peer = self.peer
        if peer is None or peer.closed or peer.text:  # Only encoding a value shows whether JSON supports it.
            return False
        return self.is_direct or not peer.connection.carries_objects

    async def connect(self) -> Peer:
        """Return the open connection, or open a new one.

        Raises:
            ConnectError: If no server answers, or the server is not a node of mpreg_lab.
        """
        async with self._dialling:
            if self._contact is None or self._contact.peer.closed:
                contact = self.take(
                    await self._reconnection.dial(has_runs=bool(self._active or self._sent or self._requests))
                )
                try:
                    await _check_greeting(contact)
                except BaseException:
                    contact.peer.abort()
                    raise
                return contact.peer
            return self._contact.peer

    async def wait_for_link(self) -> None:
        """Wait for the link to a cluster that runs elsewhere, as long as a run would. `connect` reports a failure."""
        if self._link is None or self.is_connected or self._contact is None:
            return
        if self.is_busy or self._requests:
            await self._reconnected()
        elif self._link.may_return:
            try:
                await self.connect()
            except ConnectError as error:
                if self._contact is not None and self._link.is_outage(error):
                    await self._reconnected()

    async def request(self, message: Callable[[str], Message], *, waits: bool) -> Message:
        """Send a request that may be repeated, given a function of its `u`, and return the reply.

        Args:
            waits: Whether it waits for a link that is down, as a run does. Otherwise, it only tries a new connection.
        """
        if waits:
            await self.wait_for_link()
        repeats = 0 if self._link is None else _MOST_REPEATS
        while True:
            peer = await self.connect()
            try:
                reply: Message = await peer.request(message(peer.next_u()))
            except ConnectionLostError:
                if not repeats or not peer.lost or peer.unreadable is not None or self._contact is None:
                    raise
                repeats -= 1
                if waits and not await self._reconnected():
                    raise
            else:
                return reply

    async def _reconnected(self) -> bool:
        self._requests += 1
        try:
            self._reconnection.start(self.connect, self._give_up)
            await self._reconnection.ended()
        finally:
            self._requests -= 1
        return self._contact is not None and (self.is_connected or self._link is None or not self._link.text)

    def take(self, connection: Connection) -> _Contact:
        """Use this connection from now on, and subscribe to all active runs."""
        settled = asyncio.Event()
        self._make_runs_of_calls()

        def on_close(peer: Peer) -> None:
            settled.set()
            if self._link is not None:
                self._link.closed(peer)
            self._on_close(peer)

        contact = self._contact = _Contact(Peer(connection, self._on_message, on_close=on_close, dialled=True), settled)
        self.loop = asyncio.get_running_loop()
        self._tick()
        seen = {run_id: active.seen for run_id, active in self._active.copy().items()}
        kept = tuple(run_id for run_id in self.releases.kept() if run_id not in seen)
        cancelled = [run_id for run_id, active in self._active.copy().items() if active.cancelled]
        if self._link is not None:
            self._link.watch(contact.peer)
            cancelled += self._given_up
            contact.given_up = len(self._given_up)
        if self._on_addresses is not None and connection.protocol == PROTOCOL:
            for run_id in cancelled:  # Before a held run goes on. Without the token, only the later message counts.
                contact.peer.post(Cancel(run_id))
            contact.addresses_u = contact.peer.next_u()
            contact.peer.post(Describe(contact.addresses_u, addresses=True))
        contact.peer.post(Attach(contact.peer.next_u(), seen, kept))
        for run_id in cancelled:
            contact.peer.post(Cancel(run_id))
        for message in self.releases.repeated():
            contact.peer.post(message)
        return contact

    def is_unsent(self, run_id: RunId) -> bool:
        """Whether the message that starts a run has yet to be sent."""
        return (active := self._active.get(run_id)) is not None and active.unsent

    def submit(self, run: Run, submit: Submit, sources: tuple[Run, ...]) -> None:
        """Start a run over the latest connection.

        Args:
            sources: The runs whose results it reuses.

        Raises:
            UnserialisableResultError: If the message cannot be serialised. Nothing was sent.
        """
        assert self._contact is not None
        active = self._add(run, submit, sources, self._contact)
        try:
            self._send(active)
        except MpregError:
            self._remove(active)
            raise

    def submit_soon(self, run: Run, submit: Submit, sources: tuple[Run, ...]) -> None:
        """Same as `submit`, from any thread. See `accepts_runs`.

        Raises:
            ConnectionLostError: If the connection has ended.
            CannotTravelError: If an argument cannot be pickled.
        """
        if submit.local is None:
            for payload in (*submit.arguments, *(shared.value for shared in submit.shared)):
                payload.pack()
        if (contact := self._contact) is None:  # Read it once, as the loop can change it at any time.
            raise ConnectionLostError("the connection to the cluster has ended")
        active = self._add(run, submit, sources, contact)
        if submit.local is not None and self._workers is not None and submit.timeout_s is None:
            self._start_soon(partial(self._deliver, active))
        elif not call_soon(self.loop, self._send_late, active):
            self._lose(run.id, _STOPPED)

    def _send_late(self, active: _ActiveRun) -> None:
        try:
            self._send(active)
        except MpregError as error:  # For example, it is too large.
            self._end_run(active, error)

    def next_id(self) -> RunId:
        return RunId(f"{self._name}-{next(self._numbers)}")

    def start_call(self, call: SingleCall) -> None:
        """Make a call on a node in this process. Can be called from any thread."""
        self._calls[call.id] = call
        call.on_end(partial(self._calls.pop, call.id, None))
        self._start_soon(partial(self._deliver_call, call))

    def _deliver_call(self, call: SingleCall) -> None:
        if self._contact is None or not self._contact.peer.deliver(call):
            call.end(None)

    def send_call(self, call: SentCall) -> None:
        """Make a call over the socket. Can be called from any thread."""
        if (contact := self._contact) is None:
            call.end(None)
            return
        self._sent[call.id] = call, contact
        if self._on_loop:
            self._post_call(call)
        elif not call_soon(self.loop, self._post_call, call):
            self._sent.pop(call.id, None)
            call.end(ConnectionLostError(_STOPPED))

    def _post_call(self, call: SentCall) -> None:
        _, contact = self._sent.get(call.id, (None, None))
        if contact is not None and contact is self._contact and not contact.peer.closed:
            plain = call.plain() if contact.peer.connection.protocol == PROTOCOL else None
            if plain is not None and plain.arguments.packed_bytes <= SMALL_BYTES:
                self._post_together(plain, contact.peer)
                call.is_sent = True
                return
            self._post_ready_calls()
            with suppress(MpregError):  # The run reports it.
                contact.peer.post(call.submit() if plain is None else StartCalls((plain,), plain.u))
                call.is_sent = True
                return
        self._make_run_of(call.id)
        if (active := self._active.get(call.id)) is not None:
            self._send_late(active)

    def _post_together(self, call: PlainCall, peer: Peer) -> None:
        """Send a call in one message with those that begin in the same turn of the loop."""
        if self._ready_for is not peer or len(self._ready) >= MOST_TOGETHER:
            self._post_ready_calls()
        if len(self._sent) == 1:  # No other call is in progress, so waiting would only add to its latency.
            peer.post(StartCalls((call,)))
            peer.connection.flush()
            return
        if not self._ready:
            self._ready_for = peer
            self.loop.call_soon(self._post_ready_calls)
        self._ready.append(call)

    def _post_ready_calls(self) -> None:
        if self._ready and self._ready_for is not None:
            calls, self._ready = self._ready, []
            self._ready_for.post(StartCalls(tuple(calls)))
            self._ready_for.connection.flush()  # The node can begin while further calls are prepared.
        self._ready_for = None

    def _on_answers(self, peer: Peer, message: CallsAnswered) -> None:
        self._reconnection.unproven_since_s = -math.inf
        for answer in message.answers:
            if (sent := self._sent.pop(answer.u, None)) is not None:
                sent[0].take_answer(answer, message.nodes)
                self._unconfirmed.append(answer.u)
            elif (active := self._active.get(answer.u)) is not None:  # For example, it was cancelled too late.
                self._on_message(peer, Answered(answer, active.run.record.table.names[0], message.nodes).as_done())
        if len(self._unconfirmed) >= _MOST_UNCONFIRMED:
            self._confirm_answers()

    def _answer_call(self, message: RunUpdate | RunDone) -> bool:
        """End a call with a message that has only its result. Otherwise, make a run of it, and return False."""
        call, _ = self._sent[message.u]
        if not call.take(message):
            self._make_run_of(call.id)
            return False
        del self._sent[call.id]
        self._reconnection.unproven_since_s = -math.inf
        self._unconfirmed.append(call.id)
        if len(self._unconfirmed) >= _MOST_UNCONFIRMED or call.result_bytes > SMALL_BYTES:
            self._confirm_answers()
        return True

    def _confirm_answers(self) -> None:
        runs, self._unconfirmed = self._unconfirmed, []
        if runs:
            self._post(Forget(runs[0], also=tuple(runs[1:])))

    def _make_run_of(self, run_id: RunId) -> None:
        """Treat a call as the run that it is to its node. Has no effect on other ids."""
        if run_id in self._sent:
            self._post_ready_calls()  # Before any message about the run.
            call, contact = self._sent[run_id]
            active = self._add(call.as_run(), call.submit(), (), contact)
            active.unsent = not call.is_sent
            del self._sent[run_id]

    def _make_runs_of_calls(self) -> None:
        for run_id in list(self._sent):
            self._make_run_of(run_id)

    def _start_soon(self, start: Callable[[], object]) -> None:
        """Start a run or call on a worker thread. If the threads have ended, all runs and calls end with an error."""
        self._waiting.append(start)
        if not self._has_thread:
            try:
                self._has_thread = True
                self._request_thread()
            except KeyboardInterrupt:
                self._has_thread = False
                with suppress(ValueError):  # A worker thread has already taken it.
                    self._waiting.remove(start)
                raise

    def _request_thread(self) -> None:
        assert self._workers is not None
        if not self._workers.put(self):
            self._has_thread = False
            self._waiting.clear()
            self._lose_all(_STOPPED)

    def execute(self, printed: Printed) -> Callable[[], object]:
        """Return the function that starts runs and calls. Their first step then continues on this thread: see Task."""
        return self._start_waiting

    def _start_waiting(self) -> None:
        end_s = runtime.monotonic() + _TOGETHER_S
        while True:
            if not self._waiting:
                self._has_thread = False
                if not self._waiting:  # Otherwise, a run was added before the previous line.
                    return
            try:
                start = self._waiting.popleft()
            except IndexError:  # Another thread was faster.
                continue
            start()
            if runtime.monotonic() > end_s:  # The steps start after this report.
                self._has_thread = True
                self._request_thread()
                return

    def _add(self, run: Run, submit: Submit, sources: tuple[Run, ...], contact: _Contact) -> _ActiveRun:
        shared = None if submit.local is None else run.record
        active = _ActiveRun(run, contact, submit, sources, self.loop.time(), shared, appended_over=contact)
        self.releases.watch(run)
        self._active[run.id] = active
        return active

    def _send(self, active: _ActiveRun) -> None:
        if self._contact is None:
            self._lose(active.run.id, "the connection to the cluster ended before the run began")
            return
        if active.run.id not in self._active:
            return  # The run was lost in the meantime.
        active.contact, active.unsent = self._contact, False
        assert active.submit is not None
        self._send_forgotten()
        self._contact.peer.post(active.submit)
        if active.cancelled:
            self._post(Cancel(active.run.id))
        if active.submit.timeout_s is not None:
            active.deadline = self.loop.call_later(active.submit.timeout_s, self._on_overdue, active, 2)
        if self._link is not None and self._link.text:
            active.run.record.link_down = self._link.text
        if self._contact.peer.closed:
            self._reconnection.start(self.connect, self._give_up)

    def _deliver(self, active: _ActiveRun) -> None:
        """Start a run on this thread. If messages cannot be passed to the node directly, send them on the loop."""
        submit, peer = active.submit, active.contact.peer
        if active.run.id not in self._active or submit is None:
            return  # The run was lost in the meantime.
        # Before the next run, because a node keeps the results of a limited number of runs.
        self._send_forgotten()
        if peer.deliver(submit):
            active.submit, active.sources, active.unsent = None, (), False
            if active.cancelled:
                call_soon(self.loop, self._post, Cancel(active.run.id))
            if peer.closed:
                # The node may have received the run after it had handled the end of the connection.
                call_soon(self.loop, self._attach, active)
        elif not call_soon(self.loop, self._send, active):
            self._lose(active.run.id, _STOPPED)

    # --- open runs ---

    def send_changes_soon(self, run_id: RunId, delay_s: float = 0.0) -> None:
        """Send what has changed in an open run. Can be called from any thread."""
        if delay_s:
            call_soon(self.loop, self.loop.call_later, delay_s, self.send_changes, run_id)
        elif self.is_direct:
            self._start_soon(partial(self.send_changes, run_id))
        else:
            call_soon(self.loop, self.send_changes, run_id)

    def send_changes(self, run_id: RunId) -> None:
        """Same as `send_changes_soon`, but now. Must be called on the loop, or on a worker thread."""
        active = self._active.get(run_id)
        if active is None or not isinstance(active.run, RowRun):
            return
        if self.releases.deleted_steps or self.releases.deleted_runs:
            self._send_forgotten()
        for message, held in active.run.queue.take_changes():
            active.appends[message.number] = message, held
            contact = self._contact
            if contact is not None and contact.peer.deliver(message) and not contact.peer.closed:
                # The node sets it aside while the run or an earlier message is on its way. It then confirms it later.
                if active.submit is None and message.number - 1 not in active.appends:
                    active.appends.pop(message.number, None)
            elif self._on_loop:
                self._post_append(active, message)
            else:
                call_soon(self.loop, self._post_append, active, message)

    def _post_append(self, active: _ActiveRun, message: Append) -> None:
        """Send a message. Over a new connection, send all that the node has not confirmed instead."""
        contact, run = self._contact, active.run
        if contact is None or not isinstance(run, RowRun):
            return
        is_new, active.appended_over = active.appended_over is not contact, contact
        for each in [sent for sent, _ in tuple(active.appends.values())] if is_new else [message]:
            if not contact.peer.connection.trusted:
                each = replace(each, added=tuple([replace(new, settings="") for new in each.added]))
            try:
                contact.peer.post(each)
            except MpregError as error:
                each = run.queue.without_values(each, error)
                active.appends[each.number] = each, []
                contact.peer.post(each)

    @property
    def _on_loop(self) -> bool:
        return asyncio._get_running_loop() is self.loop

    # --- results that are no longer needed ---

    def forget(self, run_id: RunId, *steps: StepName) -> None:
        """Let the nodes discard results."""
        self._post(self.releases.release(run_id, steps))

    def cancel(self, run_id: RunId) -> None:
        """Request the cancellation of a run, now or after reconnecting."""
        self._make_run_of(run_id)
        active = self._active.get(run_id)
        if active is not None:
            active.cancelled = True
        self._post(Cancel(run_id))
        if active is not None and self._link is not None and self._link.text:
            self._end_cancelled(active)

    def _tick(self) -> None:
        """Report deleted runs and the changes of open ones, now and regularly until the session is closed."""
        if self._next_tick is not None:
            self._next_tick.cancel()
        self._next_tick = self.loop.call_later(_FORGET_S, self._tick)
        release_unused()
        self._confirm_answers()
        self._send_forgotten()
        for active in list(self._active.values()):
            if isinstance(active.run, RowRun):
                active.run.tick()
                self.send_changes(active.run.id)

    def _send_forgotten(self) -> None:
        """Report the steps and runs that were deleted. Must be called on the loop, or on a worker thread."""
        if not self.is_connected:
            return
        for message in self.releases.take():
            peer = self.peer
            if self._on_loop:
                self._post(message)
            elif peer is None or not peer.deliver(message):
                call_soon(self.loop, self._post, message)

    async def close(self, why: str = "the connection to the cluster ended before the run did") -> None:
        """Close the connection and end all active runs. The session reconnects when it is used again."""
        contact, self._contact = self._contact, None
        self._reconnection.cancel()
        if self._link is not None:
            self._link.stop()
        if self._next_tick is not None:
            self._next_tick.cancel()
            self._next_tick = None
        self._lose_all(why)
        if contact is not None:
            await contact.peer.close()

    # --- messages from the node ---

    def _on_message(self, peer: Peer, message: Message) -> None:
        if isinstance(message, CallsAnswered):
            self._on_answers(peer, message)
            return
        if isinstance(message, Attached):
            if self._contact is not None and self._contact.peer is peer:
                self._on_attached(self._contact, message)
            return
        if isinstance(message, Alive) and self._link is not None:
            self._link.take(peer, message)
            return
        if isinstance(message, Described) and self._on_addresses is not None:
            if self._contact is not None and self._contact.peer is peer and message.u == self._contact.addresses_u:
                self._contact.node = message.node
                self._on_addresses(message)
            return
        if not isinstance(message, RunUpdate | RunDone):
            if self._contact is not None and not self._contact.settled.is_set():
                # For example, the server returns each frame.
                peer.unreadable = ProtocolError(f"a node does not send {type(message).__name__} to a new client")
                peer.abort()
            return
        if message.u in self._sent and self._answer_call(message):
            return
        active = self._active.get(message.u)
        if active is None:
            return  # The message is a duplicate, or the run was already given up.
        active.submit, active.sources = None, ()
        self._reconnection.unproven_since_s = -math.inf
        if isinstance(message, RunUpdate) and message.notice:
            # Apart from this message, as a filter can raise it.
            self.loop.call_soon_threadsafe(active.run._user_line.warn, message.notice)
        active.version = max(active.version, message.changes.version)
        is_current = active.shared is not None or active.run.record.apply(message.changes)
        if isinstance(message, RunDone):
            active.version = max(active.version, message.version)
            active.done = message
        elif isinstance(active.run, RowRun):
            for number in [number for number in tuple(active.appends) if number < message.appended]:
                active.appends.pop(number, None)
            if is_current:  # Otherwise, the missing changes come with their outcomes.
                for first, briefs in message.briefs or ():
                    active.run._take_range(first, with_classes_shared(briefs))
                active.run.take_outcomes(message.ended)
            if self.releases.deleted_steps:
                self._send_forgotten()
        self._finish_if_complete(active)

    def _finish_if_complete(self, active: _ActiveRun) -> None:
        """Request missing changes. If there are none, end the run when its final message has arrived."""
        seen = active.seen
        if seen >= active.version:
            if active.done is not None and self._remove(active):
                if active.shared is not None:
                    # Restore the shared record: the run has a copy if the connection has just ended.
                    active.run.record = active.shared
                active.run.finish(active.done)
        elif active.asked != seen:
            active.asked = seen
            self._attach(active)

    def _attach(self, active: _ActiveRun) -> None:
        """Request the changes of a run since our version, and its end."""
        if self._contact is not None:
            peer = self._contact.peer
            peer.post(Attach(peer.next_u(), {active.run.id: active.seen}))

    def _on_attached(self, contact: _Contact, attached: Attached) -> None:
        contact.life = attached.life
        contact.settled.set()
        del self._given_up[: contact.given_up]
        contact.given_up = 0
        for run_id in attached.unknown:
            active = self._active.get(run_id)
            if active is not None:
                self._on_unknown(active, contact)
        for run_id in attached.past:
            self._lose(
                run_id, "the cluster ended the run, because the client was disconnected for too long", is_cut_off=True
            )
        for active in list(self._active.values()):
            active.contact = contact
            if active.shared is not None:
                active.run.record = active.shared
            if active.appended_over is not contact:
                self._post_append(active, Append(active.run.id))

    def _on_unknown(self, active: _ActiveRun, contact: _Contact) -> None:
        """Handle a run that the node does not know: send it again if it never arrived, otherwise it is lost."""
        if active.unsent:
            return
        if active.submit is None or active.contact.life != contact.life:
            name = f" ({active.contact.node!r})" if active.contact.node else ""
            self._lose(active.run.id, f"the node that coordinated the run has ended{name}")
        elif active.cancelled:
            self._end_run(active, RunCancelledError("the run was cancelled before it began", run=active.run))
        elif active.contact is not contact:
            contact.peer.post(active.submit)

    # --- the end of a connection ---

    def _on_close(self, peer: Peer) -> None:
        if len(self) and self._contact is not None and self._contact.peer is peer:
            self._make_runs_of_calls()
            for active in list(self._active.values()):
                if isinstance(active.run, RowRun):
                    if active.run.give_up_if_idle():
                        self._end_run(active, RunCancelledError("the connection has ended"))
                elif active.shared is not None:
                    # The client must not see what happens on the node until it has reconnected.
                    active.run.record = active.shared.copy()
            if len(self):
                self._reconnection.start(self.connect, self._give_up)

    def _on_link_change(self) -> None:
        """Show in all runs whether the link is down. Those that were cancelled no longer wait for it."""
        assert self._link is not None
        text = self._link.text
        if text:
            self._make_runs_of_calls()
        for active in list(self._active.values()):
            active.run.record.link_down = text
            if text and active.cancelled:
                self._end_cancelled(active)
        waiting = next((active.run for active in list(self._active.values()) if _is_awaited(active.run)), None)
        is_needed = waiting is not None or self._requests or (self.peer is not None and self.peer.owed)
        if text and is_needed and not self._has_warned and self._link.down_s >= _NOTABLE_OUTAGE_S:
            self._has_warned = True
            warn = (user_line() if waiting is None else waiting._user_line).warn
            # Apart from this call, as a filter can raise it.
            self.loop.call_soon(partial(warn, f"{text}. The work goes on when it returns", is_doubt=False))
        self._has_warned &= bool(text)

    def _end_cancelled(self, active: _ActiveRun) -> None:
        steps = in_doubt(active.run.record, is_stale=not active.unsent)
        why = f"the run was cancelled while the cluster could not be reached{in_doubt_sentence(steps)}"
        self._end_run(active, RunCancelledError(why, run=active.run), is_stale=not active.unsent)

    def _give_up(self, why: str) -> None:
        if self._link is not None:
            self._link.may_return = False  # The outage is not brief, so later work fails without waiting again.
        self._lose_all(why, is_cut_off=self._reconnection.is_cut_off)

    def _lose_all(self, why: str, *, is_cut_off: bool = False) -> None:
        self._make_runs_of_calls()
        for run_id in list(self._active):
            self._lose(run_id, why, is_cut_off=is_cut_off)
        for call in list(self._calls.values()):
            call.end(call_lost(why, call.step.name))

    def _lose(self, run_id: RunId, why: str, *, is_cut_off: bool = False) -> None:
        """End a run with an error. `is_cut_off`: whether the node may have gone on with it, as any remote one may."""
        active = self._active.get(run_id)
        if active is None:
            return
        submit = active.submit
        is_stale = (is_cut_off or self._link is not None) and not active.unsent
        if submit is not None and submit.is_call and not active.unsent:  # Its record does not show that it was sent.
            self._end_run(active, call_lost(why, submit.workflow.steps[0].name), is_stale=is_stale)
        else:
            self._end_run(active, connection_lost(active.run.record, why, is_stale=is_stale), is_stale=is_stale)

    def _end_run(self, active: _ActiveRun, error: MpregError, *, is_stale: bool = False) -> None:
        """End a run of which no more messages are expected."""
        if self._remove(active):
            if is_stale and self._link is not None:
                self._given_up.append(active.run.id)
            active.run.lose(error, self.loop.time() - active.began_s, is_stale=is_stale)

    def _remove(self, active: _ActiveRun) -> bool:
        """Remove a run that has ended. Return False if another thread has done this."""
        if self._active.pop(active.run.id, None) is None:
            return False
        if active.deadline is not None:
            call_soon(self.loop, active.deadline.cancel)
        return True

    # --- an entry node that does not respond ---

    def _on_overdue(self, active: _ActiveRun, checks: int) -> None:
        """End a run whose timeout has expired, unless its entry node does so during the remaining checks.

        There are several checks instead of one long wait: if this event loop was blocked, it must first read the
        messages that have already arrived.
        """
        peer = active.contact.peer
        if checks or peer.receiving:
            checks = max(0, checks - 1)
            loop = asyncio.get_running_loop()
            active.deadline = loop.call_later(OVERDUE_S / 2, self._on_overdue, active, checks)
            return
        self._post(Cancel(active.run.id))
        why = f"the run took longer than {active.run.timeout:g} s, and its entry node, {peer.name}, does not answer"
        is_stale = self._link is not None
        why += in_doubt_sentence(in_doubt(active.run.record, is_stale=is_stale))
        self._end_run(active, RunTimeoutError(why, run=active.run), is_stale=is_stale)

    def _post(self, message: Message) -> None:
        if self._contact is not None:
            self._contact.peer.post(message)


def _is_awaited(run: Run) -> bool:
    """Whether a run has steps that have not ended. That of futures stays open without any."""
    return not (isinstance(run, RowRun) and run.queue.is_idle)


def call_soon(loop: asyncio.AbstractEventLoop, function: Callable[..., object], *args: object) -> bool:
    """Schedule a function call on a loop from any thread. Return False if the loop was closed."""
    try:
        loop.call_soon_threadsafe(function, *args)
    except RuntimeError:
        return False
    return True


async def _check_greeting(contact: _Contact) -> None:
    """Wait until the other end has identified itself as a node of mpreg_lab with the same protocol.

    Raises:
        ConnectError: If it does not. The cause is an OSError if another attempt may succeed.
    """
    peer = contact.peer
    try:
        async with asyncio.timeout(GREETING_S):
            await contact.settled.wait()
    except TimeoutError as exc:
        raise ConnectError(f"{peer.name} accepted the connection but did not answer within {GREETING_S:g} s") from exc
    if contact.life is not None:
        if (protocol := peer.connection.protocol) != PROTOCOL:
            raise ConnectError(mismatch(f"the node at {peer.name}", protocol, "this program"))
        return
    join = f"To use an MPREG server: LocalCluster().join({peer.name!r})"
    if peer.unreadable is not None:
        raise ConnectError(f"the server at {peer.name} is not a node of mpreg_lab. {join}") from peer.unreadable
    raise ConnectError(
        f"the server at {peer.name} closed the connection without an answer. Is it a node of mpreg_lab? {join}"
    ) from ConnectionResetError()
