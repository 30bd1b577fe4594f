"""The other nodes of a cluster: the membership, the connections, and the messages that maintain them."""

from __future__ import annotations

import asyncio
import math
from collections import deque
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any, NamedTuple

import msgspec

from mpreg_lab import runtime
from mpreg_lab.errors import ClusterError, ConnectError, ConnectionLostError, MpregError
from mpreg_lab.node.background import Background
from mpreg_lab.node.connections import Connections
from mpreg_lab.node.router import Router
from mpreg_lab.protocol.messages import (
    Announce,
    Beat,
    Belief,
    Calls,
    Done,
    Goodbye,
    Hello,
    Member,
    Message,
    NodeState,
    Refused,
    Welcome,
)
from mpreg_lab.protocol.version import PROTOCOL, mismatch
from mpreg_lab.transport.base import Connection
from mpreg_lab.transport.peer import Peer
from mpreg_lab.types import ClockTime, NodeName
from mpreg_lab.values.payload import Payload
from mpreg_lab.workflow.record import FaultKind, FaultNote

from .gossip import HEARTBEATS, GossipTransport
from .membership import Back, Event, Lost, Membership, Suspected

IsBusy = Callable[[Member, float], bool]
"""Called as `is_busy(member, now_s)`, in loop time. Whether a member that does not reply is known to be working."""


class PeerEvents(NamedTuple):
    """The functions that ClusterPeers calls when something happens to another node."""

    changed: Callable[[], None]
    """A node has joined, left or changed. This includes the node itself."""
    connections_changed: Callable[[], None]
    losing: Callable[[NodeName], str]
    """Called before a node, or the connection to it, is given up. Returns the reason."""
    calls_lost: Callable[[NodeName, list[Calls], str, bool], None]
    """Receives the node, the calls that it never received, the reason, and whether it is still a member."""
    member_lost: Callable[[NodeName], None]
    reached_again: Callable[[NodeName], None]
    """A member was heard again, after messages to it may have been lost."""
    fault: Callable[[FaultNote], None]
    calls_refused: Callable[[NodeName, Calls, MpregError], None]
    """A value in the calls cannot be encoded."""


class ClusterPeers:
    """The membership of a node and its connections to other nodes. Must be used on the loop of the node.

    Args:
        is_busy: See IsBusy. None: this is never known.
    """

    def __init__(
        self,
        itself: Member,
        connections: Connections,
        router: Router,
        background: Background,
        events: PeerEvents,
        *,
        is_busy: IsBusy | None = None,
    ) -> None:
        self._connections = connections
        self._router = router
        self.events = events
        self._is_busy: IsBusy = is_busy or (lambda _, __: False)
        self._membership = Membership(itself, rng=runtime.Random())
        self._gossip = GossipTransport(self._membership, connections, background, self, events.connections_changed)
        self._link_monitor = LinkMonitor()
        self._loop = asyncio.get_running_loop()
        self._next_check: asyncio.TimerHandle | None = None
        self._check_requested = False
        self._links: dict[NodeName, Link] = {}
        self._names: dict[Peer, NodeName] = {}
        """All connections except those for heartbeats. Two nodes that connect to each other simultaneously have two."""
        self._recorded_lost: set[NodeName] = set()
        self._replaced: set[NodeName] = set()
        self._interrupted: set[NodeName] = set()
        """The nodes that have not been heard since a link to them was lost."""
        self._stopped = False
        self._router.update(itself)

    @property
    def handlers(self) -> Mapping[type, Callable[[Peer, Any], None]]:
        """The handler of each message type."""
        return {
            Hello: self._on_hello,
            Announce: self._on_announce,
            Goodbye: self._on_goodbye,
            Beat: self._gossip.take,
            **dict.fromkeys(HEARTBEATS, self._gossip.take_message),
        }

    @property
    def itself(self) -> Member:
        """The description of this node."""
        return self._membership.itself

    @property
    def members(self) -> tuple[Member, ...]:
        """All members of the cluster, including this node, but not MPREG nodes."""
        return self._membership.members

    @property
    def own_members(self) -> tuple[Member, ...]:
        """The nodes of the cluster that execute steps, except MPREG nodes."""
        return tuple(member for member in self.members if member.slots)

    @property
    def beliefs(self) -> tuple[Belief, ...]:
        """The state of each other known node, as this node sees it."""
        return self._membership.beliefs

    @property
    def connected(self) -> tuple[NodeName, ...]:
        """The nodes that execute steps and are connected to this node, by heartbeat connections or others."""
        links = (name for name, link in self._links.items() if link.peer is not None)
        known = {name for name, _ in self.beliefs}
        return tuple(sorted(self._gossip.connected.union(links) & known))

    @property
    def remote(self) -> bool:
        """Whether values are sent to any other node as bytes."""
        # Called on any thread, while the loop changes the dictionary.
        return any(not peer.connection.carries_objects for peer in tuple(self._names))

    def knows(self, name: NodeName) -> bool:
        """Whether a node is a member."""
        return self._membership.get(name) is not None

    def member(self, name: NodeName) -> Member | None:
        """Return the description of a member. None if there is none of this name."""
        return self._membership.get(name)

    def change(self, **changes: Any) -> None:
        """Change the description of this node. Other nodes receive it with `announce`, or later through gossip."""
        changed = msgspec.structs.replace(self.itself, version=self.itself.version + 1, **changes)
        self._membership.update(changed)
        self._router.update(changed)
        self.events.changed()

    def learn(self, members: Sequence[Member], left: Iterable[Member] = ()) -> None:
        """Add or update members, and list them in this order. Those that are considered lost are probed.

        Args:
            left: Members that were stopped on purpose.
        """
        self._add_members(members)
        for member in left:
            self._gossip.ended(member.name, member.generation)
        self._membership.order(tuple(member.name for member in members))
        self._router.order(tuple(member.name for member in self._membership.members))
        if left:
            # There is no event if the loss of their connections was noticed first.
            self.events.changed()

    def supervise(self) -> None:
        """Probe all members on behalf of the quiet ones."""
        self._membership.supervises = True

    def set_quiet(self, is_quiet: bool) -> None:
        """Set whether this node relies on another one to probe the members. See `Membership.set_quiet`."""
        self._membership.set_quiet(is_quiet, self._loop.time())
        self._gossip.wake()
        self._check_interrupted()

    def probe(self, name: NodeName) -> None:
        """Probe a node immediately, because it may have stopped answering."""
        self._gossip.ask(name)

    def reaches(self, name: NodeName) -> bool:
        """Whether a node is a member that this one neither suspects nor has found unreachable."""
        return Belief(name, NodeState.ALIVE) in self.beliefs and self._link_monitor.reaches(name)

    def process_ended(self, member: Member) -> None:
        """Mark a node as lost immediately, because its process has ended."""
        self._gossip.ended(member.name, member.generation, NodeState.LOST)

    async def greet(self, peer: Peer) -> None:
        """Send Hello to a node, add the members that it knows, and announce this node to all of them.

        Raises:
            ClusterError: If the node belongs to another cluster.
        """
        welcome = await self._say_hello(peer)
        self._add_members(welcome.members)
        self._accept(welcome.node, peer)
        await self.announce()

    async def announce(self, informed: Collection[NodeName] = ()) -> None:
        """Send the description of this node to all others, and wait until each of them has confirmed it or is lost.

        Args:
            informed: Nodes that already have the description.
        """
        others = (other.name for other in self._membership.others if other.name not in informed)
        asked = (self.ask(name, Announce(_unique(), self.itself)) for name in others)
        replies = await asyncio.gather(*asked, return_exceptions=True)
        for reply in replies:
            if isinstance(reply, BaseException) and not isinstance(reply, ConnectionError):
                raise reply

    def post(self, name: NodeName, message: Message) -> None:
        """Send a message to a node. It is discarded if the node is lost."""
        if self._stopped and name not in self._links:
            # A connection that is opened now would outlive this node and be mistaken for one of the restarted node.
            return
        self._link(name).post(message)
        self._schedule_check()

    def tell(self, name: NodeName, message: Message) -> None:
        """Same as `post`, but without a connection attempt if the node is not a member any more."""
        if self.knows(name):
            self.post(name, message)

    def connect(self, name: NodeName) -> None:
        """Open a link to a node. If this fails, the steps on the node are lost."""
        if not self._stopped and self.knows(name):
            self._link(name)
            self._schedule_check()

    def deliver(self, name: NodeName, message: Message) -> bool:
        """Pass a message to a node of this process on the current thread. Return False if it must be sent."""
        link = self._links.get(name)
        if link is None or link.peer is None or not link.peer.deliver(message):
            return False
        if self._next_check is None and not self._check_requested:
            self._check_requested = True
            self._loop.call_soon_threadsafe(self._schedule_check)
        return True

    async def ask(self, name: NodeName, message: Message) -> Message:
        """Send a request to a node and wait for the reply. Raises the same exceptions as `Link.request`."""
        self._schedule_check()
        return await self._link(name).request(message)

    def open_since_s(self, name: NodeName) -> ClockTime:
        """Return when this node opened its link to another one, in loop time. -inf if it did not open one."""
        link = self._links.get(name)
        return ClockTime(-math.inf) if link is None else link.open_since_s

    def name_of(self, peer: Peer) -> NodeName:
        """Return the name of the node at the other end of a connection."""
        return self._names.get(peer) or NodeName(peer.name)

    def closed(self, peer: Peer) -> None:
        """Handle the end of a connection."""
        self._gossip.drop(peer)
        self._names.pop(peer, None)
        for link in list(self._links.values()):
            if link.peer is peer:
                link.peer = None
                self.link_lost(link)
        self.events.connections_changed()

    def say_goodbye(self) -> None:
        """Tell all other nodes that this node is leaving."""
        self._gossip.say_goodbye()
        for link in self._links.values():
            if link.peer is not None:
                link.post(Goodbye(self.itself.name, self.itself.generation))

    def stop(self) -> None:
        """Open no more connections, and ignore the loss of others. The node closes them."""
        self._stopped = True
        self._gossip.stop()
        if self._next_check is not None:
            self._next_check.cancel()
        for link in self._links.values():
            link.stop_opening()

    # --- messages ---

    def _on_hello(self, peer: Peer, hello: Hello) -> None:
        if hello.cluster_id != self._connections.cluster_id:
            error = ClusterError(f"this is cluster {self._connections.cluster_id!r}, not {hello.cluster_id!r}")
            peer.post(Refused(hello.u, Payload(error)))
            return
        if hello.member.name == self.itself.name:
            raise ClusterError(f"this node is called {self.itself.name!r} itself. Choose another name for the new node")
        self._add_members([hello.member])
        self.on_spoken(hello.member.name)
        self._accept(hello.member.name, peer)
        peer.post(Welcome(hello.u, self.members, self.itself.name))

    def _on_announce(self, peer: Peer, message: Announce) -> None:
        self._add_members([message.member])
        peer.post(Done(message.u))

    def _on_goodbye(self, _: Peer, message: Goodbye) -> None:
        self._gossip.ended(message.node, message.generation)
        self.events.changed()

    # --- membership ---

    def _add_members(self, members: Sequence[Member]) -> None:
        for member in members:
            self._membership.update(member)
        self._gossip.wake()
        for member in members:
            if not self.knows(member.name):
                # The node is considered lost, but may have sent this description itself. The probe lets it refute that.
                self._gossip.ask(member.name)

    def on_events(self, events: list[Event]) -> None:
        """Handle changes of the membership."""
        for event in events:
            self._on_event(event)
        self.events.changed()

    def _on_event(self, event: Event) -> None:
        if isinstance(event, Lost):
            self._lose(event.name)
        elif isinstance(event, Suspected):
            self._router.doubt(event.name)
            if event.name not in self._recorded_lost:
                self._record_fault(FaultKind.SUSPECTED, f"{self.itself.name} suspects {event.name}", event.name)
        else:
            self._router.update(event.member)
            if isinstance(event, Back):
                self._check_interrupted()
            # Other nodes may have found it alive. If this one cannot reach it, steps would be lost again and again.
            if self._link_monitor.reaches(event.member.name):
                self._record_return(event.member.name, "finds {} alive")
                if isinstance(event, Back):
                    self._router.trust(event.member.name)

    def _lose(self, name: NodeName) -> None:
        if self._stopped:
            return
        reason = self.events.losing(name)
        self._router.remove(name)
        self._link_monitor.forget(name)
        self._drop_node(name, reason, is_member=False)
        self.events.member_lost(name)

    def _drop_node(self, name: NodeName, reason: str, *, is_member: bool) -> None:
        """Close all connections to a node immediately, and treat its calls as lost. A live node cancels them."""
        link = self._links.pop(name, None)
        if link is not None:
            link.abort()
        for peer in [peer for peer, other in self._names.items() if other == name]:
            peer.abort()
        self._lose_calls(name, link, reason, is_member=is_member)

    def _lose_calls(self, name: NodeName, link: Link | None, reason: str, *, is_member: bool) -> None:
        # Record the fault before the runs handle the loss, because they may end then.
        self._record_loss(name)
        self._interrupted.add(name)
        self._check_interrupted()
        unsent = [] if link is None else [message for message in link.unsent if isinstance(message, Calls)]
        self.events.calls_lost(name, unsent, reason, is_member)

    def _record_loss(self, name: NodeName) -> None:
        if name not in self._recorded_lost:
            self._recorded_lost.add(name)
            self._record_fault(FaultKind.LOST, f"{self.itself.name} lost {name}", name)

    def _record_return(self, name: NodeName, text: str) -> None:
        if name in self._recorded_lost:
            self._recorded_lost.remove(name)
            self._record_fault(FaultKind.BACK, f"{self.itself.name} {text.format(name)}", name)

    def _record_fault(self, kind: FaultKind, text: str, name: NodeName, over: bool = False) -> None:
        if name not in self._replaced:
            self.events.fault(FaultNote(self._loop.time(), kind, text, (name,), over))

    @contextmanager
    def replacing(self, name: NodeName) -> Iterator[None]:
        """Record a planned restart of a node, instead of its loss and its return."""
        self._record_fault(FaultKind.RENEW, f"{name} restarts, to stop a cancelled step", name)
        self._replaced.add(name)
        try:
            yield
        except BaseException:
            self._replaced.remove(name)
            self._record_fault(FaultKind.LOST, f"{name} did not restart", name)
            raise
        self._replaced.remove(name)
        self._recorded_lost.discard(name)
        self._record_fault(FaultKind.RENEW, f"{name} has restarted", name, over=True)

    # --- reachability ---

    def on_spoken(self, name: NodeName) -> None:
        """Handle a message from a node, on any connection."""
        if self._link_monitor.heard(name):
            self._router.trust(name)
            self._record_return(name, "reaches {} again")
        if name in self._interrupted and self.knows(name) and not self._stopped:
            self._interrupted.remove(name)
            self.events.reached_again(name)

    def heard_s(self, name: NodeName) -> float:
        """Return when a node last sent anything except heartbeats, in loop time. -inf if there is no connection."""
        return max((peer.heard_s for peer, other in self._names.items() if other == name), default=-math.inf)

    def alive_s(self, name: NodeName) -> float:
        """Same as `heard_s`, but return the current time if the node is known to be busy."""
        now_s, record = self._loop.time(), self._membership.record(name)
        return now_s if record is not None and self._is_busy(record.member, now_s) else self.heard_s(name)

    def _unheard(self) -> list[NodeName]:
        """Return the members that a quiet node must probe until they answer, to learn that it reaches them again."""
        if not self._membership.is_quiet:
            return []  # It probes all members anyway.
        return [name for name in self._interrupted if self.knows(name)]

    def _check_interrupted(self) -> None:
        if self._unheard():
            self._schedule_check()

    def _schedule_check(self) -> None:
        self._check_requested = False
        if self._next_check is None and not self._stopped:
            self._next_check = self._loop.call_later(LOOK_S, self._check_links)

    def _check_links(self) -> None:
        due, self._next_check = self._next_check, None
        if due is None or self._stopped:
            return
        owing = (self._router.busy | {name for name, link in self._links.items() if link.owed}) & self._links.keys()
        for name in owing:
            if self.alive_s(name) > due.when() - LOOK_S:
                self.on_spoken(name)
        found = self._link_monitor.look(owing, self._loop.time() - due.when())
        unheard = self._unheard()
        for name in dict.fromkeys((*found.silent, *unheard)):
            self._gossip.ask(name)
        for name in found.unreached:
            # The node remains a member, because others may reach it. The router must know first, so that the lost calls
            # are not sent to the same node again.
            self._router.doubt(name)
            self._drop_node(name, "", is_member=self.knows(name))
        if owing or unheard:
            self._schedule_check()

    # --- links ---

    async def _say_hello(self, peer: Peer) -> Welcome:
        """Introduce this node. The reply contains the name of the other node and the members that it knows."""
        if (protocol := peer.connection.protocol) != PROTOCOL:
            peer.abort()
            raise ConnectError(mismatch(f"the node at {peer.name}", protocol, f"node {self.itself.name!r}"))
        reply = await peer.request(Hello(_unique(), self._connections.cluster_id, self.itself))
        assert isinstance(reply, Welcome), reply
        return reply

    def _accept(self, name: NodeName, peer: Peer) -> None:
        """Use a connection as the link to a node, unless there already is a link or the connection has ended."""
        if peer.closed:
            return
        self._names[peer] = name
        if name not in self._links:
            self._links[name] = Link(self, name, peer)
            self.events.connections_changed()

    def _link(self, name: NodeName) -> Link:
        link = self._links.get(name)
        if link is None:
            link = self._links[name] = Link(self, name)
        return link

    async def open_peer(self, name: NodeName) -> Peer:
        """Open a connection to a node, for its link."""
        member = self._membership.get(name)
        if member is None:
            raise ConnectionLostError(f"node {name!r} has left the cluster")
        connection = await self._dial_patiently(member)
        if self._stopped:
            connection.abort()
            raise ConnectionLostError(f"node {self.itself.name!r} has ended")
        peer = self._connections.meet_at(connection)
        self._names[peer] = name
        await self._say_hello(peer)
        self.on_spoken(name)
        self._record_return(name, "reaches {} again")
        self.events.connections_changed()
        return peer

    async def _dial_patiently(self, member: Member) -> Connection:
        while True:
            try:
                return await self._connections.dial(member)
            except ConnectError as error:
                # A busy node accepts the connection later. `_check_links` detects one that cannot be reached.
                if not isinstance(error.__cause__, TimeoutError):
                    raise

    def link_lost(self, link: Link) -> None:
        """Handle a link that could not be opened or has ended, unless this node has closed it."""
        name = link.name
        if self._stopped or self._links.get(name) is not link:
            return
        del self._links[name]
        reason = self.events.losing(name)
        self._record_loss(name)
        # First, so that the lost calls are not sent to the same node again.
        if link.refused and self.knows(name):
            self._link_monitor.refused(name)
            self._router.doubt(name)
        self._gossip.broken(name)
        self._lose_calls(name, link, reason, is_member=self.knows(name))


class Link:
    """A connection of a node to another one. If it is opened in the background, messages are queued until it is open.

    Args:
        peer: A connection that the other node has opened. None: `ClusterPeers.open_peer` opens one.

    Attributes:
        refused: Whether the connection could not be opened.
    """

    refused = False

    def __init__(self, peers: ClusterPeers, name: NodeName, peer: Peer | None = None) -> None:
        self.name = name
        self.peer = peer
        self._peers = peers
        self._queue: deque[Message] = deque()
        self.open_since_s = ClockTime(-math.inf)
        """When this node opened the connection, in loop time."""
        self._opening: asyncio.Task[Peer] | None = None
        if peer is None:
            self._opening = asyncio.get_running_loop().create_task(self._open())
            self._opening.add_done_callback(_retrieve_exception)

    @property
    def unsent(self) -> tuple[Message, ...]:
        """The queued messages, which no connection has accepted yet."""
        return tuple(self._queue)

    @property
    def owed(self) -> bool:
        """Whether the link is waiting for a connection or for a reply."""
        return self._opening is not None or (self.peer is not None and self.peer.owed)

    def post(self, message: Message) -> None:
        """Send a message, or queue it until the connection is open. It is discarded if the node is lost."""
        if self.peer is not None:
            self._post(self.peer, message)
        else:
            self._queue.append(message)

    def _post(self, peer: Peer, message: Message) -> None:
        try:
            peer.post(message)
        except MpregError as error:
            if not isinstance(message, Calls):
                raise
            self._peers.events.calls_refused(self.name, message, error)

    async def request(self, message: Message) -> Message:
        """Send a request and wait for the reply.

        Raises:
            ConnectError, ConnectionLostError: If the node cannot be reached, or is lost before it replies.
            Exception: The exception with which the node rejects the request.
        """
        reply: Message = await (await self._ready()).request(message)
        return reply

    def stop_opening(self) -> None:
        """Cancel the attempt to open the connection, if there is one."""
        if self._opening is not None:
            self._opening.cancel()

    def abort(self) -> None:
        """Close the connection immediately."""
        self.stop_opening()
        if self.peer is not None:
            self.peer.abort()

    async def _ready(self) -> Peer:
        if self.peer is not None:
            return self.peer
        if self._opening is None:
            raise ConnectionLostError(f"the connection to node {self.name!r} has ended")
        opening = self._opening
        # Not awaited directly: cancelling one request would cancel the connection attempt for all of them.
        await asyncio.wait((opening,))
        if opening.cancelled():
            raise ConnectionLostError(f"the attempt to connect to node {self.name!r} was cancelled")
        return opening.result()

    async def _open(self) -> Peer:
        try:
            peer = await self._peers.open_peer(self.name)
            if peer.closed:
                # The connection ended before `self.peer` was set, so `ClusterPeers.closed` did not find this link.
                raise ConnectionLostError("the connection was closed immediately")
        except (MpregError, OSError) as exc:
            self._opening, self.refused = None, True
            self._peers.link_lost(self)
            raise ConnectError(f"node {self.name!r} cannot be reached: {exc}") from exc
        self.open_since_s = ClockTime(asyncio.get_running_loop().time())
        while self._queue:
            self._post(peer, self._queue.popleft())
        # Not earlier: other threads would pass messages to the node that overtake those in the queue.
        self.peer = peer
        self._opening = None
        return peer


def _retrieve_exception(opening: asyncio.Task[Peer]) -> None:
    """Retrieve the exception. Otherwise, asyncio logs it if no request is waiting for the connection."""
    if not opening.cancelled():
        opening.exception()


LOOK_S = 0.75
_SILENT_LOOKS = 5
"""A node that sends nothing during this many checks is unreachable. This takes 3 to 3.75 s, so that the membership can
detect a dead node first.
"""
LATE_S = 0.1
"""If a check is this late, it is skipped, because this process itself was stopped or starved."""


class LinkCheck(NamedTuple):
    """The result of a check."""

    silent: tuple[NodeName, ...] = ()
    """Nodes that should be probed."""
    unreached: tuple[NodeName, ...] = ()
    """Nodes that are now considered unreachable."""


class LinkMonitor:
    """Detects nodes that this node cannot reach, even if other nodes can."""

    def __init__(self) -> None:
        self._silence: dict[NodeName, int] = {}
        self._unreached: set[NodeName] = set()

    def heard(self, name: NodeName) -> bool:
        """Record a message from a node. Return whether the node was considered unreachable."""
        self._silence.pop(name, None)
        if name not in self._unreached:
            return False
        self._unreached.remove(name)
        return True

    def refused(self, name: NodeName) -> None:
        """Consider a node unreachable, because it has refused a connection."""
        self._unreached.add(name)

    def reaches(self, name: NodeName) -> bool:
        """Whether this node can reach another one, as far as it knows."""
        return name not in self._unreached

    def forget(self, name: NodeName) -> None:
        """Discard the state of a lost node. If the node restarts, it begins without a history."""
        self._silence.pop(name, None)
        self._unreached.discard(name)

    def look(self, owing: Collection[NodeName], late_s: float) -> LinkCheck:
        """Check the nodes that owe a reply or a result.

        Args:
            late_s: How late this check is.
        """
        self._silence = {name: looks for name, looks in self._silence.items() if name in owing}
        if late_s > LATE_S:
            return LinkCheck()
        silent: list[NodeName] = []
        unreached: list[NodeName] = []
        for name in owing:
            looks = self._silence[name] = self._silence.get(name, 0) + 1
            if looks >= _SILENT_LOOKS:
                del self._silence[name]
                self._unreached.add(name)
                unreached.append(name)
            elif looks > 1:
                silent.append(name)
        return LinkCheck(tuple(silent), tuple(unreached))


def _unique() -> str:
    return runtime.token_hex(8)
