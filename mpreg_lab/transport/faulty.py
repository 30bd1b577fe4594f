"""Inject network faults: connections whose frames are delayed, dropped, duplicated, reordered or cut.

The connecting side is wrapped and handles the frames of both directions. Links without faults pass frames on
immediately. A connection only gets a queue after a fault was injected into its link.
"""

from __future__ import annotations

import asyncio
import math
import weakref
from collections.abc import Awaitable, Callable
from enum import StrEnum
from operator import attrgetter

import msgspec

from mpreg_lab import runtime
from mpreg_lab.errors import ConnectError, ConnectionLostError
from mpreg_lab.protocol.messages import Message
from mpreg_lab.types import Frame

from .base import OPEN_TIMEOUT_S, Connection, OnEnd, OnFrame, Receiver


class LinkMode(StrEnum):
    """The state of a link."""

    NORMAL = "normal"
    BROKEN = "broken"
    """Connections are closed, and new ones are refused."""
    DEAD = "dead"
    """Connections stay open, but all frames are lost, as with a broken router."""


class LinkFaults(msgspec.Struct, frozen=True):
    """The faults of a link, in both directions. Shares are between 0 and 1."""

    delay_s: float = 0.0
    jitter_s: float = 0.0
    """The maximum random addition to the delay. Frames stay in order."""
    drop: float = 0.0
    duplicate: float = 0.0
    reorder: float = 0.0
    """The share of frames that are overtaken by later ones."""
    reorder_s: float = 0.05
    """How long these frames are held back."""
    mode: LinkMode = LinkMode.NORMAL


class NetworkFaults(msgspec.Struct, frozen=True):
    """The complete configuration of a network, which can be applied to another one."""

    links: tuple[tuple[str, str, LinkFaults], ...] = ()
    """Both ends and the faults of each link that has any."""
    seed: int = 0
    seeded: int = 0
    """The number of times that the random numbers were reset."""


_CALM = LinkFaults()
_SETTLED_S = 0.5


class Network:
    """The faults of all links. Must be used on a single loop."""

    def __init__(self) -> None:
        self.links: dict[tuple[str, str], LinkFaults] = {}
        """The links with faults, by the sorted names of their ends."""
        self._dice: dict[tuple[str, str], runtime.Random] = {}
        self._seed = 0
        self._seeded = 0
        self._torn: list[FaultyConnection] = []
        self._connections: weakref.WeakSet[FaultyConnection] = weakref.WeakSet()
        self.on_change: Callable[[], object] = lambda: None
        """Called after the faults of a link have changed."""

    def seed(self, seed: int) -> None:
        """Reset the random numbers of all links. The same seed gives the same numbers."""
        self._seed = seed
        self._seeded += 1
        self._dice.clear()

    def faults(self, a: str, b: str) -> LinkFaults:
        return self.links.get(_link(a, b), _CALM)

    def is_open(self, a: str, b: str) -> bool:
        """Return whether frames can pass between two nodes."""
        faults = self.faults(a, b)
        return faults.mode is LinkMode.NORMAL and faults.drop < 1.0

    def change(self, a: str, b: str, faults: LinkFaults) -> None:
        link, before = _link(a, b), self.faults(a, b)
        if faults == _CALM:
            self.links.pop(link, None)
        else:
            self.links[link] = faults
        self.on_change()
        # Connections that have lost frames cannot continue.
        if faults.mode is LinkMode.BROKEN or before.mode is LinkMode.DEAD is not faults.mode:
            for connection in [c for c in self._connections if _link(c.ours, c.theirs) == link]:
                connection.abort()
                self._torn.append(connection)

    @property
    def network_faults(self) -> NetworkFaults:
        links = tuple((*link, faults) for link, faults in self.links.items())
        return NetworkFaults(links, self._seed, self._seeded)

    def apply_faults(self, network_faults: NetworkFaults) -> None:
        if network_faults.seeded != self._seeded:
            self.seed(network_faults.seed)
            self._seeded = network_faults.seeded
        wanted = {(a, b): faults for a, b, faults in network_faults.links}
        for link in self.links.keys() | wanted.keys():
            self.change(*link, wanted.get(link, _CALM))

    async def settled(self) -> None:
        """Wait briefly until both sides have noticed the connections that were cut."""
        torn, self._torn = self._torn, []
        waiting = [asyncio.ensure_future(connection.ended.wait()) for connection in torn]
        if waiting:
            _, late = await asyncio.wait(waiting, timeout=_SETTLED_S)
            for future in late:
                future.cancel()

    def heal(self, a: str = "", b: str = "") -> None:
        """Remove all faults between two nodes, on all links of one node, or on all links."""
        for link in list(self.links):
            if {a, b} - {""} <= set(link):
                self.change(*link, _CALM)

    def random_for(self, source: str, target: str) -> runtime.Random:
        """Return the random number generator for the frames from one node to another."""
        if (source, target) not in self._dice:
            self._dice[source, target] = runtime.Random(f"{self._seed} {source} {target}")
        return self._dice[source, target]

    async def dial(self, ours: str, theirs: str, dial: Callable[[], Awaitable[Connection]]) -> Connection:
        """Open a connection and apply the faults of its link. Raises ConnectError if the link is cut."""
        self._check(ours, theirs)
        if self.faults(ours, theirs).mode is LinkMode.DEAD:
            await asyncio.sleep(OPEN_TIMEOUT_S)
            raise ConnectError(f"{theirs} does not answer {ours}: the link is cut") from TimeoutError()
        connection = FaultyConnection(await dial(), self, ours, theirs)
        try:
            self._check(ours, theirs)
        except ConnectError:
            # The link was cut while the connection was opened. The first frame would be lost, and healing would not
            # close it.
            connection.abort()
            raise
        self._connections.add(connection)
        return connection

    def _check(self, ours: str, theirs: str) -> None:
        if self.faults(ours, theirs).mode is LinkMode.BROKEN:
            # Set a cause, because a refused connection without one means that the node is dead.
            raise ConnectError(f"the link from {ours} to {theirs} is cut") from OSError("the network is unreachable")


def _link(a: str, b: str) -> tuple[str, str]:
    """Return the same key for both directions."""
    return (a, b) if a <= b else (b, a)


class FaultyConnection(Connection):
    """The connecting side of a connection.

    Args:
        ours: The name of the connecting node.
        theirs: The name of the other node.
    """

    def __init__(self, inner: Connection, network: Network, ours: str, theirs: str) -> None:
        self.carries_objects = inner.carries_objects
        self.trusted = inner.trusted
        self.protocol = inner.protocol
        self.peer_name = inner.peer_name
        self.ours, self.theirs = ours, theirs
        self.ended = asyncio.Event()
        """Set when the end of the connection was passed on."""
        self._inner = inner
        self._out = _Direction(network, ours, theirs, inner.send)
        self._in = _Direction(network, theirs, ours)
        inner.is_clear = lambda: not (network.links or self._out.under_way or self._in.under_way)

    receiver = property(attrgetter("_inner.receiver"))

    def receive(self, on_frame: OnFrame, on_end: OnEnd, receiver: Receiver | None = None) -> None:
        async def end(lost: ConnectionLostError | None) -> None:
            try:
                await self._in.delivered()
            finally:
                self.ended.set()
                on_end(lost)

        def inner_ended(lost: ConnectionLostError | None) -> None:
            if lost is not None:
                self._in.drop_all()
            # A task, because it is cancelled when the loop ends before the last frame has arrived.
            self._ending = asyncio.get_running_loop().create_task(end(lost))

        self._in.deliver = on_frame
        self._inner.receive(self._in.take, inner_ended, receiver)

    def send(self, frame: Frame | Message) -> None:
        self._out.take(frame)

    @property
    def pending_bytes(self) -> int:
        return self._inner.pending_bytes

    def flush(self) -> None:
        self._inner.flush()

    async def drained(self) -> None:
        await self._inner.drained()

    async def close(self) -> None:
        await self._out.delivered()
        await self._inner.close()

    def abort(self) -> None:
        self._out.drop_all()
        self._in.drop_all()
        self._inner.abort()


class _Direction:
    """One direction of a connection."""

    def __init__(self, network: Network, source: str, target: str, deliver: OnFrame = lambda _: None) -> None:
        self._network, self._source, self._target = network, source, target
        self.deliver = deliver
        self._loop = asyncio.get_running_loop()
        self._last_s = 0.0
        self.under_way: set[asyncio.TimerHandle] = set()
        self._when_empty: list[Callable[[], object]] = []
        self._begun = False

    @property
    def idle(self) -> bool:
        """Whether frames are passed on immediately."""
        return not self.under_way and self._network.faults(self._source, self._target) is _CALM

    def take(self, frame: Frame | Message) -> None:
        """Deliver a frame immediately, later, twice or never."""
        begun, self._begun = self._begun, True
        if self.idle:
            self.deliver(frame)
            return
        faults = self._network.faults(self._source, self._target)
        if faults.mode is not LinkMode.NORMAL:
            return
        random_for = self._network.random_for(self._source, self._target)
        dropped, doubled, overtaken = (random_for.random() < s for s in (faults.drop, faults.duplicate, faults.reorder))
        jitter_s = random_for.uniform(0.0, faults.jitter_s)
        # Never drop the first frame, because a connection without it would never open. Use a cut for that.
        if not begun:
            dropped = doubled = overtaken = False
        if dropped:
            return
        due_s = self._loop.time() + faults.delay_s + jitter_s
        for _ in range(2 if doubled else 1):
            self._deliver_at(due_s + faults.reorder_s if overtaken else self._in_order_s(due_s), frame)

    def drop_all(self) -> None:
        for timer in self.under_way:
            timer.cancel()
        self.under_way.clear()
        self._check_empty()

    def when_empty(self, function: Callable[[], object]) -> None:
        """Call a function as soon as no frame is under way."""
        self._when_empty.append(function)
        self._check_empty()

    async def delivered(self) -> None:
        """Wait until no frame is under way."""
        delivered = asyncio.Event()
        self.when_empty(delivered.set)
        await delivered.wait()

    def _check_empty(self) -> None:
        while self._when_empty and not self.under_way:
            self._when_empty.pop()()

    def _in_order_s(self, due_s: float) -> float:
        self._last_s = max(due_s, math.nextafter(self._last_s, math.inf))
        return self._last_s

    def _deliver_at(self, due_s: float, frame: Frame | Message) -> None:
        if due_s <= self._loop.time() and not self.under_way:
            self.deliver(frame)
            return

        def arrive() -> None:
            self.deliver(frame)
            # Only now, so that no other message overtakes this one while it is processed.
            self.under_way.discard(timer)
            self._check_empty()

        timer = self._loop.call_at(due_s, arrive)
        self.under_way.add(timer)
