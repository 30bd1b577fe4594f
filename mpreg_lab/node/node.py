"""A node of a cluster: creates its parts, connects them, and passes each message to its handler."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import TYPE_CHECKING, Any

from msgspec.structs import replace

from mpreg_lab import runtime
from mpreg_lab.engine.calling.workers import WorkerThreads
from mpreg_lab.engine.memory import Memory
from mpreg_lab.errors import (
    ProtocolError,
)
from mpreg_lab.protocol.messages import (
    Alive,
    Attach,
    Cancel,
    Describe,
    Described,
    Done,
    Fetch,
    Forget,
    FunctionInfo,
    ListVersions,
    Meet,
    Member,
    Message,
    ProcessId,
    Reach,
    Register,
    Submit,
    Unregister,
    Watched,
)
from mpreg_lab.support.loop_thread import node_loops
from mpreg_lab.transport.base import Connection
from mpreg_lab.transport.local_nodes import nodes_here
from mpreg_lab.transport.peer import Peer
from mpreg_lab.types import ClusterId, FunctionName, NodeName, Resource
from mpreg_lab.values.unpickling import PYTHON
from mpreg_lab.workflow.steps.resources import names_in, units_in

from .background import Background
from .cache.cache import Cache
from .connections import Connections, Dial
from .entry.client_runs import ClientRuns, RunObserver
from .entry.sender import Neighbours, Sender
from .entry.workers import Workers
from .execution.caller import INTERNAL
from .execution.calls import NodeCalls
from .execution.dispatcher import Dispatcher
from .execution.loading import load_functions
from .execution.unloaded_functions import UnloadedFunction
from .functions import BUILTINS, Function, FunctionTable
from .mpreg.mpreg_peers import MpregPeers
from .peers.cluster_peers import ClusterPeers, IsBusy, PeerEvents
from .peers.versions import list_versions
from .router import Router
from .state_lock import StateLock
from .watchers import Watchers

if TYPE_CHECKING:
    from mpreg_lab.store import CacheFolder

    from .mpreg.mpreg_servers import MpregServers

_QUICK_START_S = 1.0
"""A node interrupts cancelled calls if loading its functions took more processor time than this.

Starting its process again ends all calls, but the new process must load the functions too.
"""

_FOR_GUESTS = frozenset((Submit, Attach, Alive, Cancel, Fetch, Forget, Describe))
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
        memory: Counts the results of all nodes in this process. None: the node has its own, without a limit.
        make_router: Receives the lock, and returns the router.

    Attributes:
        peers: The other nodes of the cluster.
        mpreg: The MPREG nodes that are connected to this one.
        runs: The runs that this node coordinates.
        calls: The steps that it executes, and their results.
        sender: Sends the calls of its runs, and fetches their results.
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
        neighbours: Neighbours | None = None,
        memory: Memory | None = None,
        make_router: Callable[..., Router] = Router,
    ) -> None:
        node_loops.add(asyncio.get_running_loop())
        self.name = name
        self.cluster_id = cluster_id
        self._functions = FunctionTable(BUILTINS if slots else (), INTERNAL)
        self._loading_s = 0.0
        self.dispatcher = dispatcher or Dispatcher(WorkerThreads(), StateLock())
        self._lock = self.dispatcher.lock
        self.router = make_router(lock=self._lock)
        self.background = Background()
        self.memory = memory or Memory()
        generation = runtime.time_ns() // 1000
        itself = Member(
            name, "", tuple(sorted(resources)), self._functions.infos(), slots, 1, generation, process, PYTHON
        )
        self.watchers = Watchers(self._condition, self._is_busy)
        self._addresses_sent: dict[Peer, Described] = {}
        self._connections = Connections(cluster_id, dial, self._on_message, self._on_close)
        # Each part receives the parts above it. Functions lead to those that are created after it.
        events = PeerEvents(
            changed=self._peers_changed,
            connections_changed=self.watchers.changed,
            losing=lambda name: self.losing(name),
            calls_lost=lambda name, unsent, reason, is_member: self.runs.lost(
                name, unsent, reason, is_member=is_member
            ),
            member_lost=lambda name: self.calls.forget_for(name),
            reached_again=lambda name: self.runs.reconcile(name),
            fault=lambda fault: self.runs.record_fault(fault),
            calls_refused=lambda name, calls, error: self.sender.refuse_calls(name, calls, error),
        )
        self.peers = ClusterPeers(itself, self._connections, self.router, self.background, events, is_busy=is_busy)
        self._cache = Cache(name, self.peers, self.background, cache_folder)
        self.calls: NodeCalls = NodeCalls(
            self._functions,
            self.peers,
            self._cache,
            dispatcher=self.dispatcher,
            background=self.background,
            fetch=lambda node, run, step, items: self.sender.fetch(node, run, step, items),
            coordinates=lambda run: run in self.runs,
            busy=self._got_busy,
            memory=self.memory,
            neighbours=() if neighbours is None else neighbours[0],
            share_values=share_values,
        )
        self.calls.executor.admission.stock.offered = units_in(itself.resources)
        self.mpreg = MpregPeers(
            cluster_id,
            self.peers,
            self.calls,
            mpreg_servers,
            router=self.router,
            background=self.background,
            begin_run=lambda peer, submit, send: self.runs.begin(peer, submit, send),
            lost=lambda name: self.runs.lost(name),
        )
        self.sender: Sender = Sender(
            self.calls,
            self.peers,
            self.mpreg,
            router=self.router,
            dispatcher=self.dispatcher,
            background=self.background,
            neighbours=neighbours,
            is_stopped=lambda: self.stopped,
        )
        self.runs: ClientRuns = ClientRuns(
            self.sender,
            self.calls,
            self.peers,
            router=self.router,
            background=self.background,
            memory=self.memory,
            history=self._cache.history,
            lock=self._lock,
            observers=run_observers,
        )
        self.sender.runs = self.runs
        self.runs.on_queued = self._got_busy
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
            ListVersions: self._on_list_versions,
            Meet: self._on_meet,
            Reach: self._on_reach,
            Register: self._on_register,
            Unregister: self._on_unregister,
        }
        nodes_here.add(self)

    # --- for launchers ---

    @property
    def member(self) -> Member:
        """The description of this node."""
        return self.peers.itself

    @property
    def members(self) -> tuple[Member, ...]:
        """All members of the cluster, as this node sees it. Those of `Workers` come last."""
        return sum((workers.members for workers in self.sender.workers), self.peers.own_members)

    def cache_on(self, node: NodeName) -> None:
        """Let another node keep the cached results that are in no store, so that they outlive this one."""
        self._cache.kept_by = node

    def use_default_store(self, cache: tuple[str, int]) -> None:
        """Cache results in the default store, and ask other nodes to do so. See `NodeSpec.cache`."""
        self._cache.use_default(cache)

    def follow_default_store(self) -> None:
        """Use the default store that an entry node names. It must be on the same machine."""
        self._cache.follows_default = True

    def attach(self, pool: Workers) -> None:
        """Let a pool execute the steps that the router gives to it. This node keeps the cache for its workers."""
        self.sender.workers.append(pool)
        self._cache.serves_folder = True

    def accept(self, connection: Connection) -> None:
        """Serve a connection from a client or another node."""
        self._connections.accept(connection, self.mpreg.take)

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
        """Add the resources that this node lacks, as labels. Call `peers.announce` to inform other nodes."""
        lacking = names_in(resources) - names_in(self.member.resources)
        self.peers.change(resources=tuple(sorted({*self.member.resources, *lacking})))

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
        connection = await self._connections.dial_patiently(seed, timeout_s) if isinstance(seed, str) else seed
        await self.peers.greet(self._connections.meet_at(connection))

    @contextmanager
    def without_new_steps(self, node: NodeName) -> Iterator[None]:
        """Send no steps to a node within this context. They wait, even while the node restarts."""
        self.router.hold(node)
        try:
            yield
        finally:
            self.router.release(node)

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

    # --- status ---

    def _peers_changed(self) -> None:
        """Called when a node has joined, left or changed. This includes the node itself."""
        self.mpreg.changed()
        self.watchers.changed()
        for peer, sent in tuple(self._addresses_sent.items()):
            self._send_addresses(peer, sent.u)

    def _send_addresses(self, peer: Peer, u: str) -> None:
        """Tell a client which nodes it can use if this one ends, unless it knows them."""
        others = [member for member in self.peers.own_members if member.name != self.name]
        members = tuple([replace(member, functions=(), version=0) for member in (self.member, *others)])
        described = Described(u, self.cluster_id, self.name, members)
        if self._addresses_sent.get(peer) != described:
            self._addresses_sent[peer] = described
            peer.post(described)

    @property
    def loading_s(self) -> float:
        """The processor time for loading its functions, and the libraries that they use."""
        return self._loading_s

    @loading_s.setter
    def loading_s(self, total_s: float) -> None:
        self._loading_s = total_s
        self.calls.executor.caller.interrupts = total_s > _QUICK_START_S

    def _got_busy(self) -> None:
        """Called when the node starts working after being idle."""
        if self.watchers:
            self._lock.send(self.watchers.changed)

    def _is_busy(self) -> bool:
        """Whether any step is waiting or running."""
        load = self.calls.load
        return load.running + load.waiting > 0 or self.runs.queued > 0

    def _condition(self) -> Watched:
        """The current status of this node."""
        peers, load = self.peers, self.calls.load
        with self._lock:
            in_use = self.calls.executor.admission.stock.in_use
        return Watched(
            "",
            self.member,
            peers.beliefs,
            peers.connected,
            load.running,
            load.waiting,
            load.ended,
            load.late + self.runs.late,
            **self.memory.use_per_node()._asdict(),
            queued=self.runs.queued,
            in_use=in_use,
            steps=self.calls.executor.oldest_steps(),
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
        self._addresses_sent.pop(peer, None)
        self.watchers.closed(peer)
        self.mpreg.closed(peer)
        self.runs.closed(peer)
        self.calls.closed(peer)
        self.peers.closed(peer)

    def _on_describe(self, peer: Peer, message: Describe) -> None:
        if message.addresses:
            self._send_addresses(peer, message.u)
            return
        members = (self.member,) if message.only_itself else self.members
        # After the messages about runs: clients ask for this reply to learn that a run was not refused.
        self._lock.send(partial(peer.post, Described(message.u, self.cluster_id, self.name, members)))

    def _on_list_versions(self, peer: Peer, message: ListVersions) -> None:
        self.background.reply(peer, message.u, list_versions(message, self.peers))

    def _on_meet(self, peer: Peer, message: Meet) -> None:
        async def met() -> Done:
            await self.mpreg.meet(message.url)
            return Done(message.u)

        self.background.reply(peer, message.u, met())

    def _on_reach(self, peer: Peer, message: Reach) -> None:
        async def reached() -> Done:
            await (await self._connections.dial(message.member)).close()
            return Done(message.u)

        self.background.reply(peer, message.u, reached())

    def _on_register(self, peer: Peer, message: Register) -> None:
        async def registered() -> Done:
            functions, took_s = await load_functions(message, self._functions)
            for name, function in functions.items():
                if type(function) is UnloadedFunction:
                    self._register_unloaded(function)
                else:
                    self.register(function, name=name, resources=message.resources.get(name, ()))
            self.loading_s += took_s
            return Done(message.u)

        self.background.reply(peer, message.u, registered())

    def _register_unloaded(self, unloaded: UnloadedFunction) -> None:
        def add_loading(took_s: float) -> None:
            self.loading_s += took_s

        unloaded.on_load = add_loading
        self._functions.register_as(unloaded, unloaded.info)
        self.peers.change(functions=self._functions.infos())

    def _on_unregister(self, peer: Peer, message: Unregister) -> None:
        self.unregister(message.name)
        peer.post(Done(message.u))
