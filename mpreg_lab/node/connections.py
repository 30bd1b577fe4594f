"""The open connections of a node, to clients and to other nodes."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator

from mpreg_lab import runtime
from mpreg_lab.errors import (
    ConnectError,
)
from mpreg_lab.protocol.messages import (
    Member,
    Message,
)
from mpreg_lab.protocol.mpreg import FromNode
from mpreg_lab.transport.base import Connection
from mpreg_lab.transport.peer import Peer
from mpreg_lab.types import ClusterId, NodeName

FIRST_PAUSE_S = 0.05
LONGEST_PAUSE_S = 2.0
"""The maximum delay between attempts to reach the seed of a cluster or to fetch a result. It doubles each time."""

Dial = Callable[[Member], Awaitable[Connection]]
"""Opens a connection to a member. Raises ConnectError if that fails."""


class Connections:
    """Creates a peer for each connection of a node, and keeps it until it ends. Must be used on the loop of the node.

    Attributes:
        cluster_id: The cluster that other nodes must belong to.
        dial: See Dial.
    """

    def __init__(
        self,
        cluster_id: ClusterId,
        dial: Dial,
        on_message: Callable[[Peer, Message], None],
        on_close: Callable[[Peer], None],
    ) -> None:
        self.cluster_id = cluster_id
        self.dial = dial
        self._on_message = on_message
        self._on_close = on_close
        self._peers: set[Peer] = set()

    def __iter__(self) -> Iterator[Peer]:
        return iter(self._peers)

    def accept(self, connection: Connection, on_foreign: Callable[[Peer, FromNode], None]) -> None:
        """Serve a connection that the other end has opened."""
        self._peers.add(Peer(connection, self._on_message, on_close=self._closed, on_foreign=on_foreign))

    def meet_at(self, connection: Connection) -> Peer:
        """Create a peer for a connection that this node has opened to another node."""
        peer = Peer(connection, self._on_message, on_close=self._closed, dialled=True)
        self._peers.add(peer)
        return peer

    async def dial_patiently(self, url: str, timeout_s: float | None) -> Connection:
        """Open a connection to an address, at which a node may start later. A timeout of None means forever."""
        began_s = runtime.monotonic()
        pause_s = FIRST_PAUSE_S
        while True:
            try:
                return await self.dial(Member(NodeName(""), url))
            except ConnectError:
                if timeout_s is not None and runtime.monotonic() + pause_s - began_s > timeout_s:
                    raise
            await asyncio.sleep(pause_s)
            pause_s = min(LONGEST_PAUSE_S, 2 * pause_s)

    def _closed(self, peer: Peer) -> None:
        self._peers.discard(peer)
        self._on_close(peer)
