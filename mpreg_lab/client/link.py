"""The link of a client to a cluster that runs elsewhere: whether it is down, since when, and how long to wait for it.

When nothing arrives any more, the client opens a second connection, and keeps the first one meanwhile:

- If the node answers there, the first connection is dead, for example because a firewall has forgotten it.
- If it cannot be opened, the link is down.
- If it is accepted but not answered, the node is busy. Behind a tunnel or proxy, which accepts connections itself, the
  link can also be down. The first connection stays in both cases.
"""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import Callable
from datetime import datetime

from mpreg_lab import runtime
from mpreg_lab.errors import ConnectError, MpregError
from mpreg_lab.protocol import version
from mpreg_lab.protocol.messages import Alive
from mpreg_lab.transport import heartbeat
from mpreg_lab.transport.auth import WRONG_TOKEN
from mpreg_lab.transport.base import UnansweredError
from mpreg_lab.transport.heartbeat import Heartbeat
from mpreg_lab.transport.peer import Peer

from . import reconnection
from .reconnection import Dialer, Patience

SILENT_S = 16.0
"""After this silence, the client tests the link. With one more interval and the test, it knows within 25 s."""
WAIT_S = 3600.0
"""How long the client waits for a link that is down, which is how long the node keeps its runs."""
RELAY_REFUSED_S = 80.0
"""How long a tunnel or proxy may refuse connections. It may have been closed by mistake, or its node may have ended."""


class Link:
    """Watches the connections of a session, one after the other. Must be used on their event loop.

    Args:
        on_change: Called when `text` has changed, and after each failed attempt to connect.

    Attributes:
        text: Says that the link is down, and since when. Empty: it is not known to be.
        may_return: Whether a node has answered, and has neither closed its connection itself nor been given up since.
    """

    def __init__(self, dialer: Dialer, on_change: Callable[[], object]) -> None:
        self.text = ""
        self.may_return = False
        self._dialer = dialer
        self._on_change = on_change
        self._heartbeat: Heartbeat | None = None
        self._test: asyncio.Task[None] | None = None
        self._down_at: float | None = None
        self._is_relayed = True
        self._was_silent = False
        """Whether the link had failed before its connection ended, or this machine was asleep."""
        self._has_other_server = False

    @property
    def down_s(self) -> float:
        """For how long the link has been down."""
        return 0.0 if self._down_at is None else runtime.time() - self._down_at

    def watch(self, peer: Peer) -> None:
        """Send heartbeats over a new connection."""
        self.stop()
        self._has_other_server = peer.connection.protocol != version.PROTOCOL
        if not self._has_other_server:
            self._heartbeat = Heartbeat(peer, self._on_beat)

    def take(self, peer: Peer, message: Alive) -> None:
        """Handle a heartbeat of the node."""
        if self._heartbeat is not None and self._heartbeat.peer is peer:
            self._heartbeat.take(message)
            self._is_relayed = self._heartbeat.is_relayed
            self.may_return = True
            self._note_up()

    def closed(self, peer: Peer) -> None:
        """Handle the end of a connection."""
        if self._heartbeat is not None and self._heartbeat.peer is peer:
            self.may_return &= peer.lost
            self._begin_outage(self._heartbeat)
            self.stop()

    def stop(self) -> None:
        """Stop watching the connection."""
        if self._heartbeat is not None:
            self._heartbeat.stop()
        if self._test is not None:
            self._test.cancel()
        self._heartbeat = self._test = None

    def is_outage(self, error: ConnectError) -> bool:
        """Whether new work waits after an attempt has failed. It does not if the error shows what is at the address."""
        has_ended = not self._is_relayed and isinstance(error.__cause__, ConnectionRefusedError)
        is_untrusted = isinstance(error.__cause__, ssl.SSLCertVerificationError)
        return self.may_return and not (has_ended or is_untrusted or _is_other_cluster(error))

    def failed(self, error: ConnectError) -> Patience:
        """Note that an attempt to connect has failed. Return how long to go on."""
        self._note_down(error)
        cause = error.__cause__
        if _is_other_cluster(error):
            return Patience(0.0, None)
        total_s = reconnection.PATIENCE_S if self._has_other_server else WAIT_S
        if not self._is_relayed:
            return Patience(total_s, reconnection.REFUSED_S if isinstance(cause, ConnectionRefusedError) else None)
        # After a sleep, the tunnel has ended, and its user needs time to notice that.
        is_refused = isinstance(cause, ConnectionError) or not isinstance(cause, OSError)
        return Patience(total_s, RELAY_REFUSED_S if is_refused and not self._was_silent else None)

    def _begin_outage(self, beat: Heartbeat) -> None:
        if self._down_at is None:
            now = runtime.time()
            self._was_silent = now - beat.heard_at > 3 * heartbeat.BEAT_S
            self._down_at = beat.heard_at if self._was_silent else now

    def _note_down(self, error: MpregError) -> None:
        since = datetime.fromtimestamp(self._down_at or runtime.time()).astimezone().strftime("%H:%M:%S")
        self.text = f"the link to the cluster is down since {since}"
        if isinstance(error.__cause__, UnansweredError):
            self.text = f"no answer since {since}: the link to the cluster is down, or its node is busy"
        self._on_change()

    def _note_up(self) -> None:
        self._down_at = None
        if self.text:
            self.text = ""
            self._on_change()

    def _on_beat(self) -> None:
        beat = self._heartbeat
        if beat is None:
            return
        if not beat.silent_s:
            self._note_up()
        elif beat.silent_s >= SILENT_S and (self._test is None or self._test.done()):
            self._test = asyncio.create_task(self._test_link(beat), name="mpreg client tests its link")

    async def _test_link(self, beat: Heartbeat) -> None:
        failure = None
        try:
            (await self._dialer.reconnect()).abort()
        except MpregError as error:
            failure = error
        if beat.has_news or not beat.silent_s:
            return  # The node was busy.
        is_unanswered = failure is not None and isinstance(failure.__cause__, UnansweredError)
        if is_unanswered and not beat.is_relayed:
            return
        self._begin_outage(beat)
        if failure is not None:
            self._note_down(failure)
        if not is_unanswered or beat.silent_s > WAIT_S:
            beat.peer.abort()


def _is_other_cluster(error: ConnectError) -> bool:
    return str(error).endswith(WRONG_TOKEN) or version.is_mismatch(str(error))
