"""Keep the connection between a client and its entry node open, and notice when nothing arrives on it.

Silence proves little: a function that holds the GIL silences its process. So a heartbeat only reports it, and the owner
decides. Without a relay between the ends, the operating system tells a dead link from a busy process.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from mpreg_lab import runtime
from mpreg_lab.protocol.messages import Alive

from .peer import Peer

BEAT_S = 4.0
_LOOPBACK = ("127.", "::1:", "::ffff:127.")


class Heartbeat:
    """The heartbeats of one end. Ends with its connection. Must be used on the loop of the peer.

    The client sends one in each interval, and the node answers it. While a large message delays them, the node sends
    one in each interval in which bytes have arrived.

    Args:
        on_beat: Called after each interval, and when a heartbeat ends a silence.

    Attributes:
        silent_s: For how long nothing has arrived. An interval in which this process was busy or asleep counts as one.
        heard_at: When something last arrived, in seconds since 1970, to within an interval.
        is_relayed: Whether a tunnel or proxy may be between the ends.
    """

    def __init__(self, peer: Peer, on_beat: Callable[[], object]) -> None:
        self.peer = peer
        self.silent_s = 0.0
        self.heard_at = self._beat_at = runtime.time()
        self.is_relayed = True
        self._on_beat = on_beat
        self._seen = self._progress()
        self._has_answered = False
        self._loop = asyncio.get_running_loop()
        self._timer = self._loop.call_later(BEAT_S, self._beat)
        if peer.dialled:
            self._send()

    @property
    def has_news(self) -> bool:
        """Whether something has arrived since the last interval."""
        return self._progress() != self._seen

    def take(self, message: Alive) -> None:
        """Handle a heartbeat of the other end."""
        client, node = self._ends()
        # Address translation changes the client's address, but is no relay. A tunnel can have the node's local port.
        is_same_node = node == message.node and not node.startswith(_LOOPBACK)
        self.is_relayed = not (client and (client == message.client or is_same_node))
        self.heard_at = runtime.time()
        if not self.peer.dialled:
            self._has_answered = True
            self._send()
        if self.silent_s:
            self.silent_s = 0.0
            self._on_beat()

    def stop(self) -> None:
        self._timer.cancel()

    def _beat(self) -> None:
        self._timer = self._loop.call_later(BEAT_S, self._beat)
        has_news, self._seen = self.has_news, self._progress()
        self.silent_s = 0.0 if has_news else self.silent_s + BEAT_S
        if has_news:
            self.heard_at = max(self.heard_at, self._beat_at)
        self._beat_at = runtime.time()
        if self.peer.dialled or (has_news and not self._has_answered):
            self._send()
        self._has_answered = False
        self._on_beat()

    def _send(self) -> None:
        self.peer.post(Alive(*self._ends()))

    def _ends(self) -> tuple[str, str]:
        own, other = self.peer.connection.addresses
        return (own, other) if self.peer.dialled else (other, own)

    def _progress(self) -> tuple[float, int]:
        return self.peer.heard_s, self.peer.connection.received_bytes
