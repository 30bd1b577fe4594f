"""The live status of a cluster, merged from the updates of all nodes."""

from __future__ import annotations

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Iterable
from typing import TYPE_CHECKING

import msgspec

from mpreg_lab.errors import MpregError
from mpreg_lab.protocol.messages import Alive, Describe, Described, Member, Message, NodeState, Watch, Watched
from mpreg_lab.protocol.version import PROTOCOL
from mpreg_lab.transport.base import Connection
from mpreg_lab.transport.heartbeat import Heartbeat
from mpreg_lab.transport.peer import Peer
from mpreg_lab.types import ByName, NodeName
from mpreg_lab.view.cluster_status import Belief, ClusterStatus, FunctionStatus, Life, NodeStatus

from . import link

if TYPE_CHECKING:
    from .aio import AsyncClient

EVERY_S = 0.1
_FIRST_PAUSE_S = 0.2
_LONGEST_PAUSE_S = 5.0
"""The longest pause between attempts to connect to a node. Each pause is twice as long as the one before."""
_FIRST_STATUS_S = 5.0
"""How long listeners wait for the first status of a node that is connected."""

Look = Callable[[Member], Awaitable[Connection]]
"""Opens a connection to a node. Raises ConnectError."""


class StatusWatch(ABC):
    """Watches the nodes of a cluster while there are listeners. Must be used on one event loop.

    It subscribes to each node once. While nothing changes, no status is sent.

    Args:
        look: Opens connections to nodes.
        is_remote: Whether the links to them can fail, and so need heartbeats.
    """

    def __init__(self, look: Look, *, is_remote: bool = False) -> None:
        self._look = look
        self._is_remote = is_remote
        self._listeners: dict[Callable[[ClusterStatus], object], ClusterStatus | None] = {}
        self._subscriptions: dict[tuple[NodeName, int], _Subscription] = {}
        self._elsewhere: dict[NodeName, Member] = {}
        self._asking: asyncio.Task[None] | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._next_s = 0.0
        self.closed = False
        """Whether the cluster was stopped."""

    @property
    def is_active(self) -> bool:
        """Whether it has listeners."""
        return bool(self._listeners)

    def add(self, listener: Callable[[ClusterStatus], object]) -> None:
        """Add a listener. It is called with the status soon, after each change, and when the watch is closed."""
        self._listeners[listener] = None
        if self.closed:
            listener(self.status())
        else:
            self.changed()

    def remove(self, listener: Callable[[ClusterStatus], object]) -> None:
        """Remove a listener. Without listeners, no node is watched."""
        self._listeners.pop(listener, None)
        if not self._listeners:
            self._unsubscribe_all()

    def changed(self) -> None:
        """Schedule an update, because the status may have changed."""
        if self._listeners and self._timer is None and not self.closed:
            loop = asyncio.get_running_loop()
            self._timer = loop.call_at(max(self._next_s, loop.time()), self._update)

    def close(self) -> None:
        """Call the listeners a last time, because the cluster is being stopped, and end."""
        if not self.closed:
            self.closed = True
            self._unsubscribe_all()
            self._call_listeners()

    @abstractmethod
    def status(self) -> ClusterStatus:
        """Return the status of the cluster."""

    @abstractmethod
    def members(self) -> Iterable[Member]:
        """Return the nodes to watch that are known without asking other nodes."""

    # --- for subclasses ---

    def heard(self, member: Member) -> NodeStatus | None:
        """Return the last status that a node has sent since its start. None if there is none."""
        node = self._subscriptions.get(_life(member))
        return None if node is None or node.latest is None else node_status(node.latest, heard=node.is_live)

    def other_nodes(self, known: Iterable[str]) -> list[NodeStatus]:
        """Return the status of nodes that are known only from other nodes."""
        found = []
        for member in self._elsewhere.values():
            if member.name not in known:
                status = self.heard(member) or node_status(Watched("", member), heard=False)
                found.append(msgspec.structs.replace(status, life=Life.ELSEWHERE))
        return found

    # --- helpers ---

    def _update(self) -> None:
        self._timer = None
        self._next_s = asyncio.get_running_loop().time() + EVERY_S
        self._follow()
        if not any(node.pending for node in self._subscriptions.values()):  # Otherwise, they would seem to be silent.
            self._call_listeners()

    def _call_listeners(self) -> None:
        status = self.status()
        for listener, before in self._listeners.copy().items():
            if status != before:
                self._listeners[listener] = status
                listener(status)

    def _follow(self) -> None:
        """Subscribe to new nodes, and unsubscribe from nodes that have left."""
        remembered = {
            name for node in self._subscriptions.values() if node.latest for name, _ in node.latest.beliefs or ()
        }
        has_news = any(node.is_live for node in self._subscriptions.values())
        for name in self._elsewhere.keys() - remembered if has_news else ():
            if not any(node.is_live for (of, _), node in self._subscriptions.items() if of == name):
                del self._elsewhere[name]
        wanted = {_life(member): member for member in (*self._elsewhere.values(), *self.members())}
        for life in self._subscriptions.keys() - wanted.keys():
            self._subscriptions.pop(life).stop()
        for life, member in wanted.items():
            if life not in self._subscriptions:
                self._subscriptions[life] = _Subscription(member, self._look, self._on_status, self._is_remote)

    def _on_status(self, node: _Subscription) -> None:
        self.changed()
        if node.is_live and node.latest is not None and self._asking is None and self._unknown(node.latest):
            self._asking = asyncio.get_running_loop().create_task(self._ask_for_other_nodes(node))
            self._asking.add_done_callback(self._on_members)

    def _unknown(self, message: Watched) -> set[NodeName]:
        """Return live nodes that a status mentions and that are not being watched yet."""
        known = {name for (name, _), node in self._subscriptions.items() if node.is_live or name not in self._elsewhere}
        return {name for name, state in message.beliefs or () if state <= NodeState.SUSPECTED} - known

    async def _ask_for_other_nodes(self, node: _Subscription) -> None:
        members = await node.members()
        # MPREG servers send no status, and other nodes have no beliefs about them either.
        beliefs = () if node.latest is None else node.latest.beliefs or ()
        strange = {name for name, _ in beliefs} - {member.name for member in self.members()}
        self._elsewhere |= {member.name: member for member in members if member.name in strange}

    def _on_members(self, asking: asyncio.Task[None]) -> None:
        self._asking = None
        if not asking.cancelled() and asking.exception() is None:
            self.changed()

    def _unsubscribe_all(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if self._asking is not None:
            self._asking.cancel()
        for node in self._subscriptions.values():
            node.stop()
        self._subscriptions.clear()


class RemoteWatch(StatusWatch):
    """Watches a cluster that was started elsewhere, beginning with the nodes that the client knows."""

    def __init__(self, client: AsyncClient) -> None:
        super().__init__(client.look, is_remote=True)
        self._name = ""
        self._entry: NodeName | None = None
        self._client = client

    async def find(self) -> None:
        """Find the nodes to begin with, including those that have just ended.

        Raises:
            MpregError: If no node can be reached, and none was before.
        """
        try:
            described = await self._client.describe()
        except MpregError:
            if self._name:
                return
            raise
        self._entry = described.node
        # MPREG servers have no generation, and send no status.
        members = {member.name: member for member in described.members if member.generation}
        # Only a connected cluster remembers them. Programs count the nodes in the status of a `Client`.
        gone = {name: member for name, member in self._client._address.gone.items() if member.slots}
        self._elsewhere = gone | members
        # The members do not include a node that executes no steps.
        self._name = self._name or (
            described.node if described.node in members else next(iter(members), described.node)
        )

    def members(self) -> Iterable[Member]:
        """Return no nodes, because all were started elsewhere."""
        return ()

    def status(self) -> ClusterStatus:
        nodes = sorted(map(self._as_stopped, self.other_nodes(())), key=lambda node: node.name)
        queued = sum(node.queued for node in nodes if node.heard)
        ended = {name for (name, _), node in self._subscriptions.items() if node.has_ended}
        unreached = frozenset(node.name for node in nodes if not node.heard) - ended
        status = ClusterStatus(self._name, "Client", not self.closed, tuple(nodes), queued=queued)
        return msgspec.structs.replace(status, out_of_reach=unreached, entry=self._entry)

    def _as_stopped(self, node: NodeStatus) -> NodeStatus:
        """Mark a node that was stopped, and only goes on coordinating its runs."""
        has_stopped = node.heard and not node.slots and node.name in self._client._address.gone
        return msgspec.structs.replace(node, life=Life.STOPPED) if has_stopped else node


def _complete(status: ClusterStatus) -> bool:
    """Whether all nodes have sent their status, including those that are only known from other nodes."""
    told = {name for node in status.nodes for name, belief in node.beliefs.items() if belief is Belief.ALIVE}
    heard = all(node.heard for node in status.nodes if node.life in (Life.ALIVE, Life.ELSEWHERE))
    return bool(status.nodes) and heard and told <= {node.name for node in status.nodes}


async def when_heard(watch: StatusWatch, timeout_s: float) -> ClusterStatus:
    """Return the status when all nodes have sent theirs, or when the timeout expires."""
    complete: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    def look(status: ClusterStatus) -> None:
        if _complete(status) and not complete.done():
            complete.set_result(None)

    watch.add(look)
    try:
        await asyncio.wait((complete,), timeout=timeout_s)
        return watch.status()
    finally:
        watch.remove(look)


class _Subscription:
    """A subscription to the status of one node, until the node restarts."""

    def __init__(
        self, member: Member, look: Look, on_status: Callable[[_Subscription], object], is_remote: bool
    ) -> None:
        self._is_remote = is_remote
        self._heartbeat: Heartbeat | None = None
        self.latest: Watched | None = None
        self.is_live = False
        self.has_ended = False
        """Whether the node has closed its connection, or its own port refuses new ones. A tunnel's proves nothing."""
        self.pending = True
        """Whether the node may still send its first status."""
        self._heard = False
        """Whether the node has sent its status over the latest connection."""
        self._member = member
        self._look = look
        self._notify = on_status
        self._peer: Peer | None = None
        self._ended = asyncio.Event()
        loop = asyncio.get_running_loop()
        self._task = loop.create_task(self._run(), name=f"mpreg watches {member.name}")

    async def members(self) -> tuple[Member, ...]:
        """Return the members that this node knows. Empty if it is not connected."""
        if self._peer is None:
            return ()
        reply = await self._peer.request(Describe(self._peer.next_u()))
        return reply.members if isinstance(reply, Described) else ()

    def stop(self) -> None:
        self._notify = _nothing
        self._task.cancel()
        if self._peer is not None:
            self._peer.abort()

    async def _run(self) -> None:
        pause_s = _FIRST_PAUSE_S
        while True:
            try:
                connection = await self._look(self._member)
            except (MpregError, OSError) as error:
                is_direct = self._heartbeat is not None and not self._heartbeat.is_relayed
                self.has_ended |= is_direct and isinstance(error.__cause__, ConnectionRefusedError)
                # The node may have ended. Its launcher may notice this later than the end of the connection.
                self._changed()
                await asyncio.sleep(pause_s)
                pause_s = min(_LONGEST_PAUSE_S, 2 * pause_s)
                continue
            self._ended.clear()
            self._heard = False
            self._peer = Peer(connection, self._on_message, on_close=self._end, dialled=True)
            self._peer.post(Watch(self._peer.next_u()))
            if self._is_remote and connection.protocol == PROTOCOL:
                self._heartbeat = Heartbeat(self._peer, self._on_beat)
            if self.pending:
                asyncio.get_running_loop().call_later(_FIRST_STATUS_S, self._changed)
            await self._ended.wait()
            self._peer = None
            # An MPREG server closes each connection, or sends unreadable messages, after which this end closes it.
            pause_s = _FIRST_PAUSE_S if self._heard else min(_LONGEST_PAUSE_S, 2 * pause_s)
            await asyncio.sleep(pause_s)

    def _on_beat(self) -> None:
        """Replace a connection that a relay may have forgotten. Until the node answers, the view shows it as silent."""
        if (beat := self._heartbeat) is not None and beat.is_relayed and beat.silent_s >= link.SILENT_S:
            beat.peer.abort()

    def _on_message(self, _: Peer, message: Message) -> None:
        if isinstance(message, Alive) and self._heartbeat is not None:
            self._heartbeat.take(message)
        if not isinstance(message, Watched):
            return
        before = self.latest
        if before is not None:
            same = {name: getattr(before, name) for name in _KEPT if getattr(message, name) is None}
            message = msgspec.structs.replace(message, **same)
        self.latest, self.is_live, self._heard = message, True, True
        self.has_ended = False
        self._changed()

    def _end(self, peer: Peer) -> None:
        self.has_ended |= self._heard and not peer.lost
        if self._heartbeat is not None:
            self._heartbeat.stop()
        self.is_live = False
        self._ended.set()
        self._changed()

    def _changed(self) -> None:
        self.pending = False
        self._notify(self)


_KEPT = ("member", "beliefs", "connected")


def node_status(message: Watched, *, heard: bool) -> NodeStatus:
    """Convert the message of a node into its status."""
    member = message.member
    assert member is not None
    return NodeStatus(
        name=member.name,
        heard=heard,
        resources=member.resources,
        functions=tuple(FunctionStatus(info.name, info.signature) for info in member.functions),
        slots=member.slots,
        running=message.running,
        waiting=message.waiting,
        ended=message.ended,
        late=message.late,
        beliefs=ByName({name: Belief[state.name] for name, state in message.beliefs or ()}),
        connected=frozenset(message.connected or ()),
        memory_bytes=message.memory_bytes,
        memory_limit_bytes=message.memory_limit_bytes,
        results_bytes=message.results_bytes,
        spilled_bytes=message.spilled_bytes,
        cpu_share=message.cpu_share,
        steps_per_s=message.steps_per_s,
        shares_process=message.shares_process,
        queued=message.queued,
        in_use=message.in_use,
        steps=message.steps if heard else (),
    )


def _life(member: Member) -> tuple[NodeName, int]:
    return member.name, member.generation


def _nothing(_: object) -> None:
    """Ignore updates after the subscription has ended."""
