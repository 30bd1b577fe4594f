"""The calls that a node executes for runs, and their results."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Container, Mapping
from contextlib import suppress
from functools import partial
from typing import Any, NamedTuple

from mpreg_lab import runtime
from mpreg_lab.engine.memory import Memory
from mpreg_lab.engine.output import failure
from mpreg_lab.errors import (
    MpregError,
    NodeLostError,
    NotEnoughMemoryError,
    OverloadedError,
    ProtocolError,
    ReferenceValueError,
    StepNotFinishedError,
)
from mpreg_lab.node.background import Background
from mpreg_lab.node.cache.cache import Cache
from mpreg_lab.node.cache.call_keys import forget_run
from mpreg_lab.node.functions import FunctionTable
from mpreg_lab.node.peers.cluster_peers import ClusterPeers
from mpreg_lab.protocol.messages import (
    AwaitCalls,
    Call,
    CallFailed,
    Calls,
    CallsDone,
    CancelCalls,
    Done,
    ListValues,
    Notice,
    Outcome,
    RemoteResult,
    ValuesListed,
)
from mpreg_lab.system.machine import return_freed_memory
from mpreg_lab.transport.peer import Peer
from mpreg_lab.types import NodeName, RunId, StepName
from mpreg_lab.values.payload import Payload
from mpreg_lab.workflow.scheduling.fallbacks import kinds_outside_function

from . import executor
from .batches import calls_of, is_valid, unbatched
from .dispatcher import Dispatcher
from .executor import Executor
from .jobs import Job
from .values import NodeValues, SomeItems

NOT_SENT = -1
"""The message number of calls that were passed on without a message."""
_TRIM_S = 2.0
"""The interval at which the memory of discarded results is returned to the system."""

Report = Callable[[list[Outcome]], None]
"""Sends the outcomes of calls to the node that coordinates their run."""
FetchResult = Callable[[NodeName, RunId, StepName, tuple[int, ...]], Awaitable[Payload]]
"""See `Sender.fetch`."""


class Origin(NamedTuple):
    """The node that coordinates a run.

    Attributes:
        report: Sends outcomes of calls to it.
        is_direct: Returns whether outcomes can be reported without the event loop.
        peer: The connection over which it sent the latest calls. None: it is this node.
    """

    name: NodeName
    report: Report
    is_direct: Callable[[], bool]
    peer: Peer | None = None


class Load(NamedTuple):
    """Numbers of steps on a node.

    Attributes:
        late: How many of the ended steps had been cancelled, so that their results were discarded.
    """

    running: int
    waiting: int
    ended: int
    late: int


class NodeCalls:
    """The calls that one node executes, and their results.

    Messages can arrive on any thread. All other methods are called on the loop or by the holder of the lock.

    Args:
        coordinates: Returns whether this node coordinates a run.
        busy: Called when the node starts working after being idle, or has released memory.
        neighbours: The running nodes of this process that can pass on steps without messages.
    """

    def __init__(
        self,
        functions: FunctionTable,
        peers: ClusterPeers,
        cache: Cache,
        *,
        dispatcher: Dispatcher,
        background: Background,
        fetch: FetchResult,
        coordinates: Callable[[RunId], bool],
        busy: Callable[[], object],
        memory: Memory,
        neighbours: Container[NodeName] = (),
        share_values: bool = False,
    ) -> None:
        self._name = peers.itself.name
        self._peers = peers
        self._background = background
        self._fetch_result = fetch
        self._coordinates = coordinates
        self._neighbours = neighbours
        self._lock = dispatcher.lock
        self.executor = Executor(
            functions.get,
            peers.itself.slots,
            self._report,
            self._got_busy,
            node=self._name,
            cache=cache,
            share_values=share_values,
            dispatcher=dispatcher,
            memory=memory,
        )
        self.values = NodeValues(memory)
        self.memory, self._busy = memory, busy
        self._origins: dict[RunId, Origin] = {}
        self._fetching: dict[RemoteResult, asyncio.Future[Payload]] = {}
        self._received: dict[RunId, set[int]] = {}
        """The numbers of the Calls messages that other nodes have sent, to detect duplicates."""
        self._next_trim_s = 0.0
        self._awaits_idle = False

    @property
    def handlers(self) -> Mapping[type, Callable[[Peer, Any], None]]:
        """The handler of each message type."""
        return {
            Calls: self._on_calls,
            CancelCalls: self._on_cancel_calls,
            AwaitCalls: self._on_await_calls,
            ListValues: self._on_list_values,
            Notice: lambda _, notice: self.memory.tell(notice.text),
        }

    @property
    def load(self) -> Load:
        """How many steps are running, waiting and ended."""
        running = self.executor.under_way
        return Load(running, self.executor.unfinished - running, self.executor.ended, self.executor.late)

    def take(self, calls: Calls, origin: Origin, *, pack: bool) -> None:
        """Execute calls, after fetching the results that they need from other nodes.

        Args:
            pack: Whether the results will leave this process.
        """
        with self._lock:
            values = self.values.update(calls)
            self._origins[calls.run] = origin
            if calls.idle or calls.discards:
                self._return_memory_soon()
            try:
                self.check_room()
            except OverloadedError as error:
                origin.report(failed_calls(calls, error))
                return
            run, name, number, direct = calls.run, origin.name, calls.number, origin.is_direct
            jobs = [
                Job(run, calls_of(chain), values, pack, name, number, direct, None, calls.settings)
                for chain in calls.chains
            ]
            self.submit(calls, jobs, self.executor)

    def submit(self, calls: Calls, jobs: list[Job], to: Executor) -> None:
        """Submit the jobs of a message to an executor, each one as soon as the results that it needs are here."""
        if calls.held and jobs and (missing := self.values.missing(calls)):
            to.expect(jobs)
            self._lock.send(lambda: self._background.spawn(self._fetch_and_submit(calls, missing, jobs, to)))
        else:
            to.submit(*jobs)

    def held(self, run: RunId, step: StepName) -> Payload:
        """Return a result that is on this node.

        Raises:
            StepNotFinishedError: If this node does not have it, or has discarded it.
        """
        value = self.values.get(run, step)
        if value is None:
            raise StepNotFinishedError(
                f"node {self._name!r} no longer has the result of step {step!r}. "
                f"Compute it again: run.rerun(from_step={step!r})",
                step=step,
            )
        return value

    def check_room(self) -> None:
        """Check whether the node accepts more calls.

        Raises:
            OverloadedError: If it does not.
        """
        if self.executor.full:
            raise OverloadedError(
                f"node {self._name!r} accepts no more calls: it has {self.executor.unfinished}, and the limit is "
                f"{executor.MAX_CHAINS}. Call again later, use retries(n), or add nodes with the function"
            )

    def forget(self, run: RunId) -> None:
        """Discard the results of a run."""
        with self._lock:
            self.values.forget(run)
            self._origins.pop(run, None)
            self._received.pop(run, None)
            self.executor.caller.blocks.forget(run)
            self.executor.caller.latest_loop.forget(run)
            forget_run(run)
            self._return_memory_soon()

    def tell_entry_nodes(self, notice: str) -> None:
        """Send a message for the user to the nodes whose runs have results here. Can be called on any thread."""
        with self._lock:
            for peer in {origin.peer for origin in self._origins.values()}:
                if peer is not None:
                    self._lock.send(partial(peer.post, Notice(notice)))

    def _got_busy(self) -> None:
        self._busy()
        if self.memory.owns_process and not self._awaits_idle:
            self._awaits_idle = True
            self._lock.send(lambda: self._lock.loop.call_later(_TRIM_S, self._return_memory_if_idle))

    def _return_memory_if_idle(self) -> None:
        """Return what the calls have freed. While further calls run, they use it again."""
        with self._lock:
            self._awaits_idle = is_working = bool(self.executor.unfinished)
        if is_working:
            self._lock.loop.call_later(_TRIM_S, self._return_memory_if_idle)
        else:
            self._return_memory()

    def _return_memory_soon(self) -> None:
        if (now_s := runtime.monotonic()) >= self._next_trim_s:
            self._next_trim_s = now_s + _TRIM_S
            self._lock.send(lambda: self._lock.loop.call_later(_TRIM_S, self._return_memory))

    def _return_memory(self) -> None:
        return_freed_memory()
        self._busy()

    def closed(self, peer: Peer) -> None:
        """Handle the end of a connection: cancel the calls that came over it. They can be retried on another node.

        The results stay, because they can be requested over another connection. If the entry node has since sent calls
        of a run over a new connection, the calls of that run continue.
        """
        with self._lock:
            runs = {run for run, origin in self._origins.items() if origin.peer is peer}
            self.executor.cancel_jobs(lambda job: job.run in runs and job.report is None)

    def forget_for(self, name: NodeName) -> None:
        """Discard the results of all runs that a lost node coordinated."""
        with self._lock:
            # Calls that came without a message continue if their entry node is alive after all. No connection ends, so
            # it would never learn that they were cancelled.
            is_alive = name in self._neighbours
            self.executor.cancel_jobs(lambda job: job.origin == name and not (is_alive and job.number == NOT_SENT))
            for run in [run for run, origin in self._origins.items() if origin.name == name]:
                self.forget(run)

    def stop(self) -> None:
        """Start no more calls, and stop the threads."""
        self.executor.stop()

    def join(self, timeout_s: float) -> None:
        """Wait until the threads have ended, or until the timeout. Must not be called on the loop."""
        self.executor.join(timeout_s)

    # --- messages ---

    def _on_calls(self, peer: Peer, calls: Calls) -> None:
        run = calls.run  # `report` is kept as long as the results of the run, and must not refer to the arguments.

        def report(outcomes: list[Outcome]) -> None:
            done = CallsDone(run, tuple(outcomes))
            self._lock.send(partial(_report_to, peer, done), partial(peer.deliver, done))

        if self._coordinates(run):
            raise ProtocolError(f"run {run!r} is coordinated by this node, so another node cannot send its steps")
        if not all(chain.calls for chain in calls.chains):
            raise ProtocolError("a chain must contain at least one call")
        for batch in filter(None, [chain.batch for chain in calls.chains]):
            if not is_valid(batch):
                raise ProtocolError("a batch must have a name and an item for each of its calls")
        with self._lock:
            # Orders about values can arrive after their run was forgotten.
            if (calls.chains or run in self.values) and not self._is_duplicate(calls):
                origin = Origin(self._peers.name_of(peer), report, lambda: peer.direct, peer)
                self.take(calls, origin, pack=not peer.connection.carries_objects)

    def _on_cancel_calls(self, _: Peer, message: CancelCalls) -> None:
        self.executor.cancel(message.run, message.keys)

    def _on_await_calls(self, peer: Peer, message: AwaitCalls) -> None:
        async def ended() -> Done:
            await self.executor.ended_calls(message.run, frozenset(message.keys))
            return Done(message.u)

        self._background.reply(peer, message.u, ended())

    def _on_list_values(self, peer: Peer, message: ListValues) -> None:
        name = self._peers.name_of(peer)
        with self._lock:
            runs = {run: self.values.names(run) for run, origin in self._origins.items() if origin.name == name}
            self._lock.send(partial(peer.post, ValuesListed(message.u, runs)))

    def _is_duplicate(self, calls: Calls) -> bool:
        """Whether this message is a duplicate. A faulty network can deliver it twice, but a step must start once."""
        taken = self._received.setdefault(calls.run, set())
        before = calls.number in taken
        taken.add(calls.number)
        return before

    # --- results of other nodes ---

    async def _fetch_and_submit(self, calls: Calls, missing: list[StepName], jobs: list[Job], to: Executor) -> None:
        values = jobs[0].values
        fetches = {step: asyncio.ensure_future(self._fetch_input(calls, step, values)) for step in missing}
        default = () if any(call.fetches for job in jobs for call in job.calls) else missing

        async def submit(job: Job) -> None:
            inputs = [(call, step) for call in job.calls for step in call.fetches or default]
            for call, step in inputs:
                if step in fetches and (error := await fetches[step]) is not None:
                    job.unfetched = _failed(call, self._explained(error, call, calls.held[step]))
                    break
            if not self.values.is_current(calls.run, values):  # The run was forgotten in the meantime.
                job.dropped = frozenset(call.key for call in job.calls)
            to.submit_expected([job])

        await asyncio.gather(*fetches.values(), *map(submit, jobs))

    async def _fetch_input(self, calls: Calls, step: StepName, values: dict[StepName, Payload]) -> MpregError | None:
        """Fetch a result and add it to the values of the run. Return the error if it is not available."""
        held = calls.held[step]
        try:
            async with self.values.room_for(0 if step in calls.items else held.packed_bytes):
                value = await self._fetch(held, calls.items.get(step, ()))
                with self._lock:
                    if self.values.is_current(calls.run, values):  # Otherwise, the result would never be discarded.
                        self.values.put_fetched(calls.run, step, held, value)
                        if held.run not in self._origins and held.run in self.values:
                            # The result is borrowed from another run of the same entry node.
                            self._origins[held.run] = Origin(self._origins[calls.run].name, _ignore, lambda: False)
        except MpregError as error:
            return error
        return None

    def _explained(self, error: MpregError, call: Call, held: RemoteResult) -> MpregError:
        """Return the error of a call whose input could not be fetched."""
        if isinstance(error, NotEnoughMemoryError):
            text = f"step {call.step!r} cannot run, because node {self._name!r} cannot take the result of step"
            return NotEnoughMemoryError(f"{text} {held.step!r}: {error}", step=call.step)
        if not isinstance(error, ConnectionError):
            return error
        return NodeLostError(
            f"step {call.step!r} cannot run, because node {self._name!r} could not fetch the result of step "
            f"{held.step!r} from node {held.node!r}: {error}. Run it again: run.rerun(from_failed=True)",
            step=call.step,
        )

    async def _fetch(self, held: RemoteResult, items: tuple[int, ...]) -> Payload:
        """Fetch a result from the node that stores it, only once for all calls that need it, in any run.

        Args:
            items: The positions of the items that are needed. Empty: the whole result.
        """
        if (here := self.values.get(held.run, held.step)) is not None:
            return here
        if items and held.node != self._name:
            with suppress(ReferenceValueError):  # The call that refers to a missing item fails, but not the others.
                return SomeItems((await self._fetch_result(held.node, held.run, held.step, items)).value())
        fetching = self._fetching.get(held)
        if fetching is None:
            fetching = self._fetching[held] = asyncio.ensure_future(
                self._fetch_result(held.node, held.run, held.step, ())
            )
            fetching.add_done_callback(lambda _: self._fetching.pop(held))
        return await fetching

    def _report(self, run: RunId, outcomes: list[Outcome]) -> None:
        origin = self._origins.get(run)
        if origin is not None:
            origin.report(outcomes)


def failed_calls(calls: Calls, error: MpregError) -> list[Outcome]:
    """Return the outcomes of calls that cannot begin. The first call of each chain fails."""
    return [_failed(chain.calls[0], error) for chain in unbatched(calls.chains)]


def _ignore(_: list[Outcome]) -> None:
    """Stands for `Origin.report` of a run that has sent no calls."""


def _failed(call: Call | Outcome, error: MpregError) -> CallFailed:
    kinds = kinds_outside_function(error)
    return CallFailed(call.key, call.attempt, 0.0, None, 0.0, Payload(error), failure(error), kinds=kinds)


def _report_to(peer: Peer, done: CallsDone) -> None:
    """Send outcomes. An outcome that cannot be encoded for the receiver is replaced by a failure."""
    try:
        peer.post(done)
    except MpregError as error:
        if len(done.outcomes) > 1:
            for outcome in done.outcomes:
                _report_to(peer, CallsDone(done.run, (outcome,)))
            return
        peer.post(CallsDone(done.run, (_failed(done.outcomes[0], error),)))
