"""A node of a cluster."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Collection, Coroutine, Iterable, Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from typing import TYPE_CHECKING, Any

import msgspec

from mpreg_lab import runtime
from mpreg_lab.engine.workers import WorkerThreads
from mpreg_lab.errors import (
    ConnectError,
    FunctionError,
    MpregError,
    ProtocolError,
    RemoteError,
    UnserialisableArgumentError,
    UnserialisableResultError,
)
from mpreg_lab.loop_thread import node_loops
from mpreg_lab.protocol.messages import (
    Attach,
    AwaitCalls,
    Calls,
    Cancel,
    CancelCalls,
    Describe,
    Described,
    Done,
    Fetch,
    Fetched,
    Forget,
    FunctionInfo,
    Meet,
    Member,
    Message,
    ProcessId,
    Refused,
    Register,
    Submit,
    Unregister,
    Watch,
    Watched,
)
from mpreg_lab.protocol.payload import CannotTravelError, Payload, message_of
from mpreg_lab.transport.base import Connection
from mpreg_lab.transport.faulty import Network
from mpreg_lab.transport.peer import Peer
from mpreg_lab.types import ClusterId, FunctionName, NodeName, Resource, RunId, StepName
from mpreg_lab.workflow.plan import SENT_FUNCTION

from .cache import Cache
from .caller import INTERNAL
from .calls import NodeCalls, Origin, Report, failed_calls
from .client_runs import ClientRuns, RunObserver
from .cluster_peers import ClusterPeers, Dial, IsBusy
from .dispatcher import Dispatcher
from .functions import BUILTINS, Function, FunctionTable, function_name
from .mpreg_peers import MpregPeers
from .router import Router
from .state_lock import StateLock

_latest_classes: list[type] = []
"""Keeps the latest versions of classes alive. Otherwise, loading an old result would restore an earlier version."""


async def load_functions(message: Register) -> tuple[dict[FunctionName, Function], float]:
    """Return the functions in a message (none if it contains classes), and the processor time for loading them.

    They are loaded in a thread, because they may import modules.

    Raises:
        FunctionError: If they cannot be loaded on this node, or are not callable.
    """
    loop = asyncio.get_running_loop()
    loaded: asyncio.Future[Any] = loop.create_future()

    def load() -> None:
        began_s = runtime.thread_time()
        try:
            value, error = message.functions.value(), None
        except MpregError as exc:
            value, error = None, exc
        with contextlib.suppress(RuntimeError):  # the node was stopped and its loop closed
            loop.call_soon_threadsafe(_settle, loaded, (value, runtime.thread_time() - began_s), error)

    # Not in the thread pool of the loop: Python waits for these threads at exit, and an import may never end.
    runtime.Thread(target=load, name="mpreg-loads-functions", daemon=True).start()
    try:
        functions, took_s = await loaded
    except UnserialisableResultError as exc:
        raise FunctionError(f"a function cannot be loaded on the node: {exc}") from exc
    if isinstance(functions, list):
        _latest_classes[:] = functions
        return {}, took_s
    if not isinstance(functions, dict):
        raise FunctionError(f"only a dict of functions can be registered, not {functions!r:.60}")
    return {function_name(function, name): function for name, function in functions.items()}, took_s


def _settle(loaded: asyncio.Future[Any], value: Any, error: MpregError | None) -> None:
    if loaded.done():
        return
    if error is None:
        loaded.set_result(value)
    else:
        loaded.set_exception(error)


class Background:
    """The background tasks of a node, on its loop."""

    def __init__(self) -> None:
        self._tasks: set[asyncio.Task[None]] = set()

    def spawn(self, work: Awaitable[None]) -> asyncio.Future[None]:
        """Run a coroutine in the background."""
        task = asyncio.ensure_future(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    def reply(self, peer: Peer, u: str, work: Coroutine[Any, Any, Message]) -> None:
        """Execute a request in the background, and send its result or exception as the reply."""

        async def reply() -> None:
            try:
                peer.post(await work)
            except MpregError as error:
                peer.post(Refused(u, Payload(error)))
            except Exception as exc:  # noqa: BLE001 - as in Peer: every request must receive a reply
                peer.post(Refused(u, Payload(exc)))
                context = {"message": f"request {u!r} failed", "exception": exc}
                asyncio.get_running_loop().call_exception_handler(context)

        # If the task is cancelled before it starts, Python would warn that `work` was never awaited.
        self.spawn(reply()).add_done_callback(lambda _: work.close())

    def cancel(self) -> None:
        """Cancel all tasks. Use `ended` to wait for them."""
        for task in self._tasks:
            task.cancel()

    async def ended(self) -> None:
        """Wait until all tasks have ended."""
        await asyncio.gather(*self._tasks, return_exceptions=True)


EVERY_S = 0.1
_NEWS = ("member", "beliefs", "connected")
"""Large fields, which are omitted from an update if they have not changed."""


class Watchers:
    """Sends status updates to the clients that watch a node. Must be used on the loop of the node."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._loop = asyncio.get_running_loop()
        self._sent: dict[Peer, Watched] = {}
        self._timer: asyncio.TimerHandle | None = None
        self._next_s = 0.0

    @property
    def handlers(self) -> Mapping[type, Callable[[Peer, Any], None]]:
        """The handler of each message type."""
        return {Watch: self._on_watch}

    def __bool__(self) -> bool:
        """Whether any client watches the node."""
        return bool(self._sent)

    def closed(self, peer: Peer) -> None:
        """Handle the end of a connection."""
        self._sent.pop(peer, None)

    def changed(self) -> None:
        """Schedule an update, because the status may have changed."""
        if self._sent and self._timer is None:
            self._timer = self._loop.call_at(max(self._next_s, self._loop.time()), self._send_updates)

    def _on_watch(self, peer: Peer, message: Watch) -> None:
        now = msgspec.structs.replace(self._node.condition, u=message.u)
        self._sent[peer] = now
        peer.post(now)
        self.changed()

    def _send_updates(self) -> None:
        self._timer = None
        if not self._sent:
            return
        self._next_s = self._loop.time() + EVERY_S
        now = self._node.condition
        for peer, before in list(self._sent.items()):
            mine = msgspec.structs.replace(now, u=before.u)
            if mine != before:
                self._sent[peer] = mine
                same = {name: None for name in _NEWS if getattr(mine, name) == getattr(before, name)}
                peer.post(msgspec.structs.replace(mine, **same))
        # The start of a step does not call `changed`, so check again while the node is busy.
        if self._node.busy:
            self.changed()


_FIRST_PAUSE_S = 0.05
_LONGEST_PAUSE_S = 2.0
"""The maximum delay between attempts to reach the seed of a cluster or to fetch a result. It doubles each time."""

if TYPE_CHECKING:
    from mpreg_lab.store import CacheFolder

    from .mpreg_servers import MpregServers

_STUCK_S = 0.15
"""How long to wait for a cancelled call to end by itself."""
_QUICK_START_S = 1.0
"""A node interrupts cancelled calls if loading its functions took more processor time than this.

Starting its process again ends all calls, but the new process must load the functions too.
"""
_FETCH_AGAIN_S = 5.0
"""How long to repeat the request for a result if its node is a member but cannot be reached."""

_FOR_GUESTS = frozenset((Submit, Attach, Cancel, Fetch, Forget, Describe))
"""The messages that are accepted from clients without the token, if the cluster allows such clients."""


class Node:
    """A member of a cluster. Must be created, used and stopped on the same loop.

    Args:
        dial: Opens a connection to another member.
        slots: The number of sync functions that can run simultaneously. 0: the node only coordinates runs.
        share_values: Whether functions receive the original values instead of copies.
        process: The process of the node, for other nodes on the same machine.
        is_busy: See IsBusy. None: this is never known.
        dispatcher: Gives sync functions to threads. None: the node has its own.
        cache_folder: See Cache.
        mpreg_servers: The MPREG servers that the runs of this node can use.
        run_observers: Called for runs of clients that do not share their record with this node.
        neighbours: The nodes of this process, and their network, if steps can be passed to them without messages.

    Attributes:
        peers: The other nodes of the cluster.
        mpreg: The MPREG nodes that are connected to this one.
        runs: The runs that this node coordinates.
        calls: The steps that it executes, and their results.
        dispatcher: Gives sync functions to threads.
        router: Chooses nodes for steps.
        stopped: Whether the node was stopped or killed.
    """

    def __init__(
        self,
        name: NodeName,
        resources: Iterable[Resource] = (),
        *,
        cluster_id: ClusterId,
        dial: Dial,
        slots: int = 4,
        share_values: bool = False,
        process: ProcessId | None = None,
        is_busy: IsBusy | None = None,
        dispatcher: Dispatcher | None = None,
        cache_folder: CacheFolder | None = None,
        mpreg_servers: MpregServers | None = None,
        run_observers: Iterable[RunObserver] = (),
        neighbours: tuple[Mapping[NodeName, Node], Network] | None = None,
    ) -> None:
        node_loops.add(asyncio.get_running_loop())
        self.name = name
        self.run_observers = run_observers
        self.cluster_id = cluster_id
        self.dial = dial
        self._functions = FunctionTable(BUILTINS if slots else (), INTERNAL)
        self._neighbours = neighbours
        self.loading_s = 0.0
        """The processor time for loading its functions, and the libraries that they use."""
        self.dispatcher = dispatcher or Dispatcher(WorkerThreads(), StateLock())
        self._lock = self.dispatcher.lock
        self.router = Router(lock=self._lock)
        self.background = Background()
        generation = runtime.time_ns() // 1000
        itself = Member(name, "", tuple(sorted(resources)), self._functions.infos(), slots, 1, generation, process)
        self.watchers = Watchers(self)
        self.peers = ClusterPeers(self, itself, is_busy)
        self.mpreg = MpregPeers(self, mpreg_servers)
        self._cache = Cache(self, cache_folder)
        self.calls = NodeCalls(
            self, self._functions, slots, self._cache, dispatcher=self.dispatcher, share_values=share_values
        )
        self.runs = ClientRuns(self, self.router, self._lock)
        self._connections: set[Peer] = set()
        self.restart_to_cancel: Callable[[NodeName], Awaitable[None]] | None = None
        """Called with the name of a node on which cancelled calls are still running."""
        self.losing: Callable[[NodeName], str] = lambda _: ""
        """Called with the name of a node before the node, or the connection to it, is given up. Returns the reason."""
        self.stopped = False
        self._handlers: dict[type, Callable[[Peer, Any], None]] = {
            **self.peers.handlers,
            **self._cache.handlers,
            **self.calls.handlers,
            **self.runs.handlers,
            **self.watchers.handlers,
            Describe: self._on_describe,
            Meet: self._on_meet,
            Register: self._on_register,
            Unregister: self._on_unregister,
        }

    # --- for launchers ---

    @property
    def member(self) -> Member:
        """The description of this node."""
        return self.peers.itself

    @property
    def members(self) -> tuple[Member, ...]:
        """All members of the cluster, as this node sees it. MPREG nodes come last."""
        return self.own_members + self.mpreg.members

    @property
    def own_members(self) -> tuple[Member, ...]:
        """The nodes of the cluster that execute steps, except MPREG nodes."""
        return tuple(member for member in self.peers.members if member.slots)

    def accept(self, connection: Connection) -> None:
        """Serve a connection from a client or another node."""
        peer = Peer(connection, self._on_message, on_close=self._on_close, on_foreign=self.mpreg.take)
        self._connections.add(peer)

    def register(
        self, function: Function, *, name: str | None = None, resources: Iterable[Resource] = ()
    ) -> FunctionInfo:
        """Add or replace a function. Call `peers.announce` to inform other nodes.

        Raises:
            FunctionError: If the function is not callable, or has no name.
        """
        info = self._functions.register(function, name=name, resources=resources)
        self.peers.change(functions=self._functions.infos())
        return info

    def hold(self, resources: Iterable[Resource]) -> None:
        """Add resources to this node. Call `peers.announce` to inform other nodes."""
        self.peers.change(resources=tuple(sorted({*self.member.resources, *resources})))

    def unregister(self, name: FunctionName) -> None:
        """Remove a function. Call `peers.announce` to inform other nodes."""
        self._functions.remove(name)
        self.peers.change(functions=self._functions.infos())

    async def join(self, seed: Connection | str, *, timeout_s: float | None = None) -> None:
        """Join the cluster of another node.

        Args:
            seed: A connection to any member, or its address. A member at an address may start later than this node.
            timeout_s: How long to try an address. None: forever.

        Raises:
            ClusterError: If the node belongs to a cluster with another ID.
            ConnectError: If the node has not replied in time.
        """
        connection = await self._dial_patiently(seed, timeout_s) if isinstance(seed, str) else seed
        await self.peers.greet(self.meet_at(connection))

    async def _dial_patiently(self, url: str, timeout_s: float | None) -> Connection:
        began_s = runtime.monotonic()
        pause_s = _FIRST_PAUSE_S
        while True:
            try:
                return await self.dial(Member(NodeName(""), url))
            except ConnectError:
                if timeout_s is not None and runtime.monotonic() + pause_s - began_s > timeout_s:
                    raise
            await asyncio.sleep(pause_s)
            pause_s = min(_LONGEST_PAUSE_S, 2 * pause_s)

    async def stop(self) -> None:
        """Say goodbye, cancel all runs, and close all connections. Can be called more than once."""
        if self.stopped:
            return
        self.stopped = True
        self.runs.stop()
        self.peers.say_goodbye()
        self.peers.stop()
        await self.mpreg.stop()
        self.calls.stop()
        self.background.cancel()
        closing = [*(peer.close() for peer in self._connections), self.background.ended()]
        await asyncio.gather(*closing, return_exceptions=True)

    def kill(self) -> None:
        """End like a process that crashes: close all connections immediately, without any message."""
        self.stopped = True
        self.peers.stop()
        self.mpreg.kill()
        self.runs.kill()
        self.calls.stop()
        self.background.cancel()
        for peer in self._connections:
            peer.abort()

    # --- for runs and calls ---

    def send_calls(self, node: NodeName, message: Calls | CancelCalls) -> None:
        """Send calls to a node, which can be this one, or cancel them. The caller holds the lock."""
        if node != self.name:
            if isinstance(message, CancelCalls) and self.restart_to_cancel is not None and node not in self.mpreg:
                # Immediately, so that the next step does not have to wait for the cancelled call.
                self.router.hold(node)
            self._lock.send(partial(self._post, node, message), partial(self.peers.deliver, node, message))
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

    def neighbours(self, run: RunId) -> Mapping[NodeName, Node]:
        """Return the nodes that can execute steps of a run without messages: those of this process, or none."""
        if self._neighbours is None or self._neighbours[1].links or self._may_leave_process(run):
            return {}
        return self._neighbours[0]

    def has_neighbour(self, name: NodeName) -> bool:
        """Whether a node with this name is running in this process, and can pass steps without messages."""
        return self._neighbours is not None and name in self._neighbours[0]

    def can_reach(self, neighbour: Node) -> bool:
        """Whether the link to another node of this process is open."""
        return self._neighbours is not None and self._neighbours[1].is_open(self.name, neighbour.name)

    def _execute_here(self, message: Calls | CancelCalls) -> bool:
        """Execute calls of a run that this node coordinates, or cancel them."""
        if isinstance(message, Calls):
            origin = Origin(
                self.name, self._reporter(message.run, self.name), partial(self.runs.is_direct, message.run)
            )
            self.calls.take(message, origin, pack=self._may_leave_process(message.run))
        else:
            self.calls.executor.cancel(message.run, message.keys)
        return True

    def _post(self, node: NodeName, message: Calls | CancelCalls) -> None:
        if node in self.mpreg:
            self._post_to_mpreg(node, message)
            return
        self.peers.post(node, message)
        if isinstance(message, CancelCalls) and self.restart_to_cancel is not None:
            self.background.spawn(self._end_cancelled_calls(node, message, self.restart_to_cancel))

    def _post_to_mpreg(self, node: NodeName, message: Calls | CancelCalls) -> None:
        if isinstance(message, CancelCalls):
            self.mpreg.cancel(message)
            return
        values = self.calls.update_values(message)
        self.mpreg.send_calls(node, message, values, self._reporter(message.run, node))

    async def _end_cancelled_calls(
        self, node: NodeName, cancelled: CancelCalls, restart_to_cancel: Callable[[NodeName], Awaitable[None]]
    ) -> None:
        """Wait until cancelled calls have ended. If they do not end, let the launcher restart their node."""
        asked = self.peers.ask(node, AwaitCalls(_unique(), cancelled.run, cancelled.keys))
        ended = asyncio.ensure_future(asked)
        try:
            await asyncio.wait((ended,), timeout=_STUCK_S)
            # Other steps on that node must be able to end first.
            while not ended.done() and self.router.steps_on(node):
                await asyncio.wait((ended,), timeout=_STUCK_S)
            if not ended.done():
                await restart_to_cancel(node)
        finally:
            ended.cancel()
            self.router.release(node)
            await asyncio.gather(ended, return_exceptions=True)

    @contextmanager
    def without_new_steps(self, node: NodeName) -> Iterator[None]:
        """Send no steps to a node within this context. They wait, even while the node restarts."""
        self.router.hold(node)
        try:
            yield
        finally:
            self.router.release(node)

    def _reporter(self, run: RunId, node: NodeName) -> Report:
        return lambda outcomes: self.runs.take_outcomes(run, node, outcomes)

    async def fetch(self, node: NodeName, run: RunId, step: StepName, items: tuple[int, ...] = ()) -> Payload:
        """Fetch a result, or a dict of some of its items, from the node that stores it."""
        if node == self.name:
            return self.calls.held(run, step)
        try:
            reply = await self._ask_for(node, Fetch(_unique(), run, step, items))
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
        began_s, pause_s = loop.time(), _FIRST_PAUSE_S
        while True:
            try:
                return await self.peers.ask(node, msgspec.structs.replace(fetch, u=_unique()))
            except ConnectionError:
                if not self.peers.knows(node) or loop.time() - began_s > _FETCH_AGAIN_S:
                    raise
            await asyncio.sleep(pause_s)
            pause_s = min(_LONGEST_PAUSE_S, 2 * pause_s)

    def forget_calls(self, run: RunId, nodes: Collection[NodeName]) -> None:
        """Discard the results of a run on this node and on these nodes."""
        self.calls.forget(run)
        for node in nodes:
            if node != self.name:
                forget = Forget(run)
                self._lock.send(partial(self.peers.tell, node, forget), partial(self.peers.deliver, node, forget))

    def _may_leave_process(self, run: RunId) -> bool:
        """Whether results of a run may leave this process, either to its client or to another node."""
        return self.peers.remote or self.runs.has_remote_client(run)

    # --- for ClusterPeers ---

    def meet_at(self, connection: Connection) -> Peer:
        """Create a peer for a connection that this node has opened to another node."""
        peer = Peer(connection, self._on_message, on_close=self._on_close, dialled=True)
        self._connections.add(peer)
        return peer

    def refuse_calls(self, name: NodeName, calls: Calls, error: MpregError) -> None:
        """Handle calls that cannot be sent to a node, because a value in them cannot be encoded."""
        if isinstance(cause := error.__cause__, CannotTravelError):
            call, text = calls.chains[0].calls[0], str(cause)
            if call.function == SENT_FUNCTION:
                text = text.replace("value[0][0]", "its function", 1)
            name_of_step = f"step {call.step!r}: " if len(calls.chains) == 1 else ""
            error = UnserialisableArgumentError(f"{name_of_step}{text}. Create such objects inside the function")
        self.runs.take_outcomes(calls.run, name, failed_calls(calls, error))

    def peers_changed(self) -> None:
        """Called when a node has joined, left or changed. This includes the node itself."""
        self.mpreg.changed()
        self.watchers.changed()

    # --- for Watchers ---

    def got_busy(self) -> None:
        """Called when the node starts working after being idle."""
        if self.watchers:
            self._lock.send(self.watchers.changed)

    @property
    def busy(self) -> bool:
        """Whether any step is waiting or running."""
        load = self.calls.load
        return load.running + load.waiting > 0

    @property
    def condition(self) -> Watched:
        """The current status of this node."""
        peers, load = self.peers, self.calls.load
        return Watched(
            "",
            self.member,
            peers.beliefs,
            peers.connected,
            load.running,
            load.waiting,
            load.ended,
            load.late + self.runs.late,
        )

    # --- messages ---

    def _on_message(self, peer: Peer, message: Message) -> None:
        handler = self._handlers.get(type(message))
        if handler is None:
            raise ProtocolError(f"a node does not accept {type(message).__name__} as a request")
        if type(message) not in _FOR_GUESTS and not peer.connection.trusted:
            raise ProtocolError(f"{type(message).__name__} requires the token of the cluster")
        handler(peer, message)

    def _on_close(self, peer: Peer) -> None:
        self._connections.discard(peer)
        self.watchers.closed(peer)
        self.mpreg.closed(peer)
        self.runs.closed(peer)
        self.calls.closed(peer)
        self.peers.closed(peer)

    def _on_describe(self, peer: Peer, message: Describe) -> None:
        peer.post(Described(message.u, self.cluster_id, self.name, self.members))

    def _on_meet(self, peer: Peer, message: Meet) -> None:
        async def met() -> Done:
            await self.mpreg.meet(message.url)
            return Done(message.u)

        self.background.reply(peer, message.u, met())

    def _on_register(self, peer: Peer, message: Register) -> None:
        async def registered() -> Done:
            functions, took_s = await load_functions(message)
            for name, function in functions.items():
                self.register(function, name=name, resources=message.resources.get(name, ()))
            self.loading_s += took_s
            self.calls.executor.caller.interrupts = self.loading_s > _QUICK_START_S
            return Done(message.u)

        self.background.reply(peer, message.u, registered())

    def _on_unregister(self, peer: Peer, message: Unregister) -> None:
        self.unregister(message.name)
        peer.post(Done(message.u))


def _unique() -> str:
    return runtime.token_hex(8)
