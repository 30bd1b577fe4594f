"""Sends and receives the messages of a Membership over separate connections, and runs its timers.

On a connection for calls, a large result would delay the heartbeats, and a busy node would seem dead.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Protocol, get_args

from mpreg_lab.errors import ConnectError, ProtocolError
from mpreg_lab.node.background import Background
from mpreg_lab.node.connections import Connections
from mpreg_lab.protocol.messages import Beat, Member, Message, NodeState
from mpreg_lab.transport.peer import Peer
from mpreg_lab.types import NodeName

from .membership import Event, Heartbeat, Lost, Membership, Send, Suspected

HEARTBEATS: tuple[type, ...] = get_args(Heartbeat)

_MOST_WAITING = 64
_MOST_OPEN = 32
"""The maximum number of connections that this node keeps open. The least recently used one is closed first."""


class Listener(Protocol):
    """Learns what the heartbeats show. `ClusterPeers` implements and documents these methods."""

    def on_spoken(self, name: NodeName) -> None: ...
    def on_events(self, events: list[Event]) -> None: ...
    def alive_s(self, name: NodeName) -> float: ...


class GossipTransport:
    """Exchanges heartbeats for one node, on the loop that creates it.

    Args:
        changed: Called when a heartbeat connection has begun or ended.
    """

    def __init__(
        self,
        membership: Membership,
        connections: Connections,
        background: Background,
        listener: Listener,
        changed: Callable[[], None],
    ) -> None:
        self._connections = connections
        self._background = background
        self._listener = listener
        self._changed = changed
        self._membership = membership
        self._loop = asyncio.get_running_loop()
        self._alarm: asyncio.TimerHandle | None = None
        self._started = False
        self._stopped = False
        self._nodes: dict[Peer, NodeName] = {}
        self._peers: dict[NodeName, Peer] = {}
        self._dialling: dict[NodeName, deque[Message]] = {}
        """The messages that wait for a connection to each node."""

    def wake(self) -> None:
        """Handle a change of the membership. Probing starts when there is a second member."""
        if not self._started and self._membership.size > 1:
            self._started = True
            self._membership.start(self._loop.time())
        self._carry_out([])

    def ask(self, name: NodeName) -> None:
        """Probe a node immediately. It can be a member or lost."""
        self._carry_out(self._membership.ask(name, self._loop.time()))

    def broken(self, name: NodeName) -> None:
        """Handle the loss of any connection to a node, by probing the node."""
        if not self._stopped:
            self._carry_out(self._membership.broken(name, self._loop.time()))

    def ended(self, name: NodeName, generation: int | None = None, state: NodeState = NodeState.LEFT) -> None:
        """Mark a node as ended. See `Membership.ended`."""
        self._membership.ended(name, self._loop.time(), generation, state)
        self._carry_out([])

    def say_goodbye(self) -> None:
        """Tell all connected nodes that this node is leaving."""
        goodbyes = self._membership.leave(self._loop.time())
        for peer in self._nodes:
            if goodbyes:
                peer.post(goodbyes[0].message)

    def stop(self) -> None:
        """Send no more heartbeats, and ignore all lost connections."""
        self._stopped = True
        self._set_alarm()
        self._nodes.clear()

    # --- connections ---

    @property
    def connected(self) -> frozenset[NodeName]:
        """The nodes at the other end of heartbeat connections, whichever side opened them."""
        return frozenset(self._nodes.values())

    def take(self, peer: Peer, beat: Beat) -> None:
        """Handle a new heartbeat connection, which another node has opened.

        Raises:
            ProtocolError: If the node belongs to another cluster.
        """
        ours = self._connections.cluster_id
        if beat.cluster_id != ours:
            raise ProtocolError(f"this connection is for cluster {beat.cluster_id!r}, but the node belongs to {ours!r}")
        if not self._stopped:
            self._nodes[peer] = beat.node
            self._peers.setdefault(beat.node, peer)
            self._changed()

    def take_message(self, peer: Peer, message: Heartbeat) -> None:
        """Handle a message on a heartbeat connection.

        Raises:
            ProtocolError: If the connection is not for heartbeats.
        """
        if self._stopped:
            return
        if peer not in self._nodes:
            raise ProtocolError(f"{type(message).__name__} is not allowed on this connection")
        self._listener.on_spoken(self._nodes[peer])
        self._carry_out(self._membership.handle(message, self._loop.time()))

    def drop(self, peer: Peer) -> None:
        """Handle the end of a connection. If it was lost rather than closed, the node is probed."""
        name = self._nodes.pop(peer, None)
        if name is None:
            return
        self._changed()
        if self._peers.get(name) is peer:
            del self._peers[name]
        if peer.lost:
            self.broken(name)

    def _cut(self, name: NodeName) -> None:
        """Close the connections to a node immediately. A closing handshake would wait for a node that is silent."""
        self._peers.pop(name, None)
        self._changed()
        for peer in [peer for peer, node in self._nodes.items() if node == name]:
            del self._nodes[peer]
            peer.abort()

    async def _open(self, name: NodeName) -> None:
        """Open a connection, and send the messages that wait for it."""
        record = self._membership.record(name)
        try:
            if record is None:
                return
            connection = await self._connections.dial(record.member)
        except ConnectError as error:
            if _was_refused(error) and record is not None:
                # Later, when this attempt has been removed, because the next heartbeat must start a new one.
                self._loop.call_soon(self._refused, record.member)
            return
        finally:
            waiting = self._dialling.pop(name)
        if self._stopped:
            connection.abort()
            return
        peer = self._connections.meet_at(connection)
        self._nodes[peer] = name
        self._peers[name] = peer
        self._changed()
        peer.post(Beat(self._connections.cluster_id, self._membership.itself.name))
        for message in waiting:
            peer.post(message)
        self._close_unused()

    def _refused(self, member: Member) -> None:
        record = self._membership.record(member.name)
        now = None if record is None else record.member
        # The node may have been restarted since, at the same address or at another one.
        if not self._stopped and now is not None and (now.url, now.generation) == (member.url, member.generation):
            self._carry_out(self._membership.refused(member.name, self._loop.time()))

    def _close_unused(self) -> None:
        if sum(peer.dialled for peer in self._nodes) <= _MOST_OPEN:
            return
        for name, peer in self._peers.items():
            if peer.dialled:
                del self._peers[name], self._nodes[peer]
                self._changed()
                self._loop.create_task(peer.close())
                return

    # --- heartbeats ---

    def _carry_out(self, sends: list[Send]) -> None:
        if self._stopped:
            return
        events = self._membership.take_events()
        for event in events:
            if isinstance(event, (Suspected, Lost)):
                self._cut(event.name)
        for name, message in sends:
            self._send(name, message)
        self._set_alarm()
        if events:
            self._listener.on_events(events)

    def _send(self, name: NodeName, message: Message) -> None:
        peer = self._peers.pop(name, None)
        if peer is not None and not peer.closed:
            self._peers[name] = peer  # moves it to the end, as the most recently used
            peer.post(message)
            return
        if name not in self._dialling:
            self._dialling[name] = deque(maxlen=_MOST_WAITING)
            self._background.spawn(self._open(name))
        self._dialling[name].append(message)

    def _set_alarm(self) -> None:
        due_s = None if self._stopped else self._membership.due_s
        if self._alarm is not None:
            if self._alarm.when() == due_s:
                return
            self._alarm.cancel()
        self._alarm = None if due_s is None else self._loop.call_at(due_s, self._tick)

    def _tick(self) -> None:
        self._alarm = None
        now_s, sends = self._loop.time(), []
        # Queried only here, because recording it for each frame would be expensive.
        for name in self._membership.awaited:
            sends += self._membership.spoke(name, self._listener.alive_s(name), now_s)
        self._carry_out(sends + self._membership.tick(now_s))


def _was_refused(error: ConnectError) -> bool:
    """Whether the node refused the connection. False after a timeout, or if this process has run out of sockets."""
    return error.__cause__ is None or isinstance(error.__cause__, ConnectionRefusedError)
