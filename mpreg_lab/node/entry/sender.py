"""Sends the calls of runs to the nodes that execute them, and fetches and discards their results."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from functools import partial
from typing import Protocol

import msgspec

from mpreg_lab import runtime
from mpreg_lab.errors import (
    MpregError,
    ProtocolError,
    RemoteError,
    UnserialisableArgumentError,
)
from mpreg_lab.node.background import Background
from mpreg_lab.node.connections import FIRST_PAUSE_S, LONGEST_PAUSE_S
from mpreg_lab.node.execution.batches import unbatched
from mpreg_lab.node.execution.calls import NOT_SENT, NodeCalls, Origin, Report, failed_calls
from mpreg_lab.node.execution.dispatcher import Dispatcher
from mpreg_lab.node.execution.jobs import Job
from mpreg_lab.node.execution.journal import Crash
from mpreg_lab.node.peers.cluster_peers import ClusterPeers
from mpreg_lab.node.router import Router
from mpreg_lab.protocol.messages import (
    AwaitCalls,
    Call,
    CallHandedBack,
    Calls,
    CancelCalls,
    Chain,
    Fetch,
    Fetched,
    Forget,
    ListValues,
    Message,
    Outcome,
    ValuesListed,
)
from mpreg_lab.transport.faulty import Network
from mpreg_lab.types import NodeName, RunId, StepName
from mpreg_lab.values.payload import CannotTravelError, Payload, message_of
from mpreg_lab.workflow.plan import SENT_FUNCTION

from .workers import Workers

_BLOCKED_S = 1.0
"""A node that has steps and starts none for so long is blocked, by a function that holds the GIL."""
_STUCK_S = 0.15
"""How long to wait for a cancelled call to end by itself."""
_FETCH_AGAIN_S = 5.0
"""How long to repeat the request for a result if its node is a member but cannot be reached."""
_LOOK_AGAIN_S = 1.0
"""How long an outcome waits if the link to its node is cut."""


class Runs(Protocol):
    """The runs that calls are sent for. `ClientRuns` implements and documents these methods."""

    def take_outcomes(self, run: RunId, node: NodeName, outcomes: Sequence[Outcome]) -> None: ...
    def is_direct(self, run: RunId) -> bool: ...
    def has_remote_client(self, run: RunId) -> bool: ...
    def is_running_on(self, node: NodeName, journal: Crash) -> bool: ...


class Neighbour(Protocol):
    """A node of this process. It has the same lock as this one."""

    name: NodeName
    stopped: bool
    calls: NodeCalls


Neighbours = tuple[Mapping[NodeName, Neighbour], Network]
"""The nodes of this process, and their network."""


class Sender:
    """Reaches the nodes that execute steps: this one, those of its process, other members, and `Workers`.

    Args:
        neighbours: None: steps cannot be passed on without messages.
        is_stopped: Returns whether this node was stopped or killed.

    Attributes:
        name: The name of this node.
        runs: Receives the outcomes. It must be set before the first call is sent.
        workers: The workers that are not nodes of this package.
        is_brief: See `Dispatcher.is_brief`.
        open_since_s: See `ClusterPeers.open_since_s`.
        used: The other nodes to which calls were sent.
        restart_to_cancel: Called with the name of a node on which cancelled calls are still running.
        journal_of: Returns a function that reads the journal of a running node. None: that is not possible now.
    """

    runs: Runs

    def __init__(
        self,
        calls: NodeCalls,
        peers: ClusterPeers,
        mpreg: Workers,
        *,
        router: Router,
        dispatcher: Dispatcher,
        background: Background,
        neighbours: Neighbours | None,
        is_stopped: Callable[[], bool],
    ) -> None:
        self.name = peers.itself.name
        self.journal_of: Callable[[NodeName], Callable[[], Crash] | None] = lambda _: None
        self.is_brief = dispatcher.is_brief
        self.open_since_s = peers.open_since_s
        self.restart_to_cancel: Callable[[NodeName], Awaitable[None]] | None = None
        self.workers = [mpreg]
        self.used: set[NodeName] = set()
        self._calls = calls
        self._peers = peers
        self._router = router
        self._lock = dispatcher.lock
        self._background = background
        self._neighbours = neighbours
        self._is_stopped = is_stopped

    def send_calls(self, node: NodeName, message: Calls | CancelCalls) -> None:
        """Send calls to a node, which can be this one, or cancel them. The caller holds the lock."""
        if node != self.name:
            self.used.add(node)
            if (
                isinstance(message, CancelCalls)
                and self.restart_to_cancel is not None
                and self._workers_of(node) is None
            ):
                # Immediately, so that the next step does not have to wait for the cancelled call.
                self._router.hold(node)
            self._lock.send(partial(self._post, node, message), partial(self._peers.deliver, node, message))
        else:
            self._lock.send(partial(self._execute_here, message), partial(self._execute_here, message))

    def cancel_calls(self, node: NodeName, message: CancelCalls, *, sent: bool) -> None:
        """Cancel calls on a node. The caller holds the lock."""
        # A call that was sent may not have arrived yet, so its cancellation must follow it.
        neighbour = None if sent else self.neighbours(message.run).get(node)
        if neighbour is None:
            self.send_calls(node, message)
        else:
            neighbour.calls.executor.cancel(message.run, message.keys)

    def neighbours(self, run: RunId) -> Mapping[NodeName, Neighbour]:
        """Return the nodes that can execute steps of a run without messages: those of this process, or none."""
        if self._neighbours is None or self._neighbours[1].links or self._may_leave_process(run):
            return {}
        return self._neighbours[0]

    def pass_directly(
        self, to: Neighbour, run: RunId, chains: Iterable[tuple[Call, ...]], values: dict[StepName, Payload]
    ) -> None:
        """Execute brief calls on a node of this process, without messages.

        Args:
            values: The results and shared arguments of the run. New results are added.
        """
        report, direct = partial(self._report_directly, to), partial(self.runs.is_direct, run)
        to.calls.executor.submit(
            *[Job(run, calls, values, False, self.name, NOT_SENT, direct, report) for calls in chains]
        )

    def _report_directly(self, node: Neighbour, run: RunId, outcomes: Sequence[Outcome]) -> None:
        """Take the outcomes of a node of this process, as soon as its link to this one is not cut."""
        if self._neighbours is not None and self._neighbours[1].is_open(node.name, self.name):
            self.runs.take_outcomes(run, node.name, outcomes)
        elif not (node.stopped or self._is_stopped()):
            # This node then notices that it cannot reach the other one.
            self._lock.send(partial(self._peers.connect, node.name))
            again = partial(self._report_directly, node, run, outcomes)
            self._lock.send(partial(self._lock.loop.call_later, _LOOK_AGAIN_S, again))

    def _execute_here(self, message: Calls | CancelCalls) -> bool:
        """Execute calls of a run that this node coordinates, or cancel them."""
        if isinstance(message, Calls):
            origin = Origin(
                self.name, self._reporter(message.run, self.name), partial(self.runs.is_direct, message.run)
            )
            self._calls.take(message, origin, pack=self._may_leave_process(message.run))
        else:
            self._calls.executor.cancel(message.run, message.keys)
        return True

    def is_own_kind(self, node: NodeName) -> bool:
        """Whether a node is one of this package, and none of `workers`."""
        return self._workers_of(node) is None

    def _workers_of(self, node: NodeName) -> Workers | None:
        for workers in self.workers:
            if node in workers:
                return workers
        return None

    def _post(self, node: NodeName, message: Calls | CancelCalls) -> None:
        if (workers := self._workers_of(node)) is None:
            self._peers.post(node, message)
            if isinstance(message, CancelCalls) and self.restart_to_cancel is not None:
                self._background.spawn(self._end_cancelled_calls(node, message, self.restart_to_cancel))
        elif isinstance(message, CancelCalls):
            workers.cancel_calls(node, message)
        else:
            workers.send_calls(node, message, self._reporter(message.run, node))

    async def _end_cancelled_calls(
        self, node: NodeName, cancelled: CancelCalls, restart_to_cancel: Callable[[NodeName], Awaitable[None]]
    ) -> None:
        """Wait until cancelled calls have ended. If they do not end, let the launcher restart their node."""
        asked = self._peers.ask(node, AwaitCalls(_unique(), cancelled.run, cancelled.keys))
        ended = asyncio.ensure_future(asked)
        try:
            await asyncio.wait((ended,), timeout=_STUCK_S)
            # Other steps on that node must be able to end first.
            look_s = runtime.monotonic() + _BLOCKED_S
            while not ended.done() and self._router.steps_on(node):
                await asyncio.wait((ended,), timeout=_STUCK_S)
                if runtime.monotonic() >= look_s:
                    if self._is_blocked(node):
                        break
                    look_s = runtime.monotonic() + _BLOCKED_S
            if not ended.done():
                await restart_to_cancel(node)
        finally:
            ended.cancel()
            self._router.release(node)
            await asyncio.gather(ended, return_exceptions=True)

    def _is_blocked(self, node: NodeName) -> bool:
        """Whether a cancelled call keeps a node from starting its other steps. A restart costs these no attempt."""
        if (read := self.journal_of(node)) is None:
            return False
        journal = read()
        has_stopped = runtime.monotonic() - journal.last_start_s >= _BLOCKED_S
        return has_stopped and not self.runs.is_running_on(node, journal)

    async def await_end(self, node: NodeName, run: RunId, key: int) -> bool:
        """Wait until a call that was given up is not running. Return False if its node is lost or cannot say so.

        Raises:
            ConnectionError: If the node is a member, but cannot be reached.
        """
        if node == self.name:
            await self._calls.executor.ended_calls(run, frozenset((key,)))
        elif (workers := self._workers_of(node)) is not None:
            return await workers.await_end(node, run, key)
        elif self._peers.knows(node):
            await self._peers.ask(node, AwaitCalls(_unique(), run, (key,)))
        else:
            return False
        return True

    def _reporter(self, run: RunId, node: NodeName) -> Report:
        return lambda outcomes: self.runs.take_outcomes(run, node, outcomes)

    async def fetch(
        self,
        node: NodeName,
        run: RunId,
        step: StepName,
        items: tuple[int, ...] = (),
        rows: tuple[int, int, str] | None = None,
    ) -> Payload:
        """Fetch a result, or a part of it (see `Fetch`), from the node that stores it."""
        if node == self.name:
            return self._calls.held(run, step)
        if (workers := self._workers_of(node)) is not None:
            return await workers.fetch(node, run, step, rows)
        try:
            reply = await self._ask_for(node, Fetch.of(_unique(), run, step, items, rows))
        except MpregError:
            raise
        except Exception as exc:
            raise RemoteError(f"node {node!r}: {message_of(exc)}", type_name=type(exc).__name__) from exc
        if not isinstance(reply, Fetched):
            raise ProtocolError(
                f"node {node!r} replied to a request for the result of {step!r} with {type(reply).__name__}"
            )
        return reply.value

    async def _ask_for(self, node: NodeName, fetch: Fetch) -> Message:
        """Request a result. If the connection is lost but the node is still a member, the request is repeated."""
        loop = asyncio.get_running_loop()
        began_s, pause_s = loop.time(), FIRST_PAUSE_S
        while True:
            try:
                return await self._peers.ask(node, msgspec.structs.replace(fetch, u=_unique()))
            except ConnectionError:
                if not self._peers.knows(node) or loop.time() - began_s > _FETCH_AGAIN_S:
                    raise
            await asyncio.sleep(pause_s)
            pause_s = min(LONGEST_PAUSE_S, 2 * pause_s)

    async def values_on(self, node: NodeName) -> Mapping[RunId, Sequence[StepName]]:
        """Return the names of the values that a member has for runs of this node. Empty if it cannot be reached."""
        try:
            reply = await self._peers.ask(node, ListValues(_unique()))
        except ConnectionError:
            return {}
        return reply.runs if isinstance(reply, ValuesListed) else {}

    def forget_calls(self, run: RunId, nodes: Collection[NodeName]) -> None:
        """Discard the results of a run on this node and on these nodes."""
        self._calls.forget(run)
        for node in nodes:
            if node != self.name:
                forget = Forget(run)
                self._lock.send(partial(self._forget_on, node, forget), partial(self._peers.deliver, node, forget))

    def forget_on(self, node: NodeName, runs: Sequence[RunId]) -> None:
        """Discard the results of several runs on another node of this package."""
        forget = Forget(runs[0], also=tuple(runs[1:]))
        self._lock.send(partial(self._peers.tell, node, forget), partial(self._peers.deliver, node, forget))

    def _forget_on(self, node: NodeName, forget: Forget) -> None:
        if (workers := self._workers_of(node)) is None:
            self._peers.tell(node, forget)
        else:
            workers.discard(forget.run)

    def _may_leave_process(self, run: RunId) -> bool:
        """Whether results of a run may leave this process, either to its client or to another node."""
        return self._peers.remote or self.runs.has_remote_client(run)

    def refuse_calls(self, name: NodeName, calls: Calls, error: MpregError) -> None:
        """Handle calls that cannot be sent to a node, because a value in them cannot be encoded."""
        chains = list(unbatched(calls.chains))
        has_culprit = any(map(_obstacle, chains))
        outcomes: list[Outcome] = []
        for chain in chains:
            first = chain.calls[0]
            if has_culprit and _obstacle(chain) is None:  # Unrelated futures can share a message.
                outcomes.insert(0, CallHandedBack(first.key, first.attempt, calls.number))
                continue
            own = error
            if isinstance(cause := _obstacle(chain) or error.__cause__, CannotTravelError):
                text = str(cause).replace("value[0][0]", "its function", first.function == SENT_FUNCTION)
                text = f"step {first.step!r}: {text}. {cause.remedy}"
                own = UnserialisableArgumentError(text, step=first.step)
            outcomes += failed_calls(Calls(calls.run, (chain,)), own)
        self.runs.take_outcomes(calls.run, name, outcomes)


def _obstacle(chain: Chain) -> CannotTravelError | None:
    """Return why the arguments of a chain cannot be pickled. None: they can."""
    try:
        for call in chain.calls:
            call.arguments.pack()
    except CannotTravelError as error:
        return error
    return None


def _unique() -> str:
    return runtime.token_hex(8)
