"""When a client connects again after its connection has ended, to which node, and when it gives up."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Awaitable, Callable, Iterator
from typing import NamedTuple, Protocol

from mpreg_lab import runtime
from mpreg_lab.errors import ConnectError, ConnectionLostError
from mpreg_lab.transport.base import Connection
from mpreg_lab.transport.peer import Peer

FIRST_PAUSE_S = 0.05
_LONGEST_PAUSE_S = 2.0
"""The longest pause between attempts to reconnect. Each pause is about twice as long as the one before."""
PATIENCE_S = 30.0
"""A client stops reconnecting after this time, which is how long a node keeps its runs. See also `link.py`."""
REFUSED_S = 5.0
"""If connections are refused for this long, the client assumes that the node and its runs have ended."""
_STEADY_S = 2.0
"""If a connection ends within this time and without news of a run, the client pauses before it reconnects."""
_UNSTEADY = "the node closes each connection shortly after it was opened"


class Dialer(Protocol):
    """Opens the connections of a client."""

    async def dial(self) -> Connection:
        """Connect to a node.

        Raises:
            ConnectError: If no node answers.
            ConnectionLostError: If further attempts are useless, for example because the cluster was stopped.
        """

    async def reconnect(self) -> Connection:
        """Connect again to the node of the last connection, which has our runs. Raises the same errors as `dial`."""

    def ended(self) -> bool:
        """Whether that node is known to have ended."""


class Patience(NamedTuple):
    """How long to go on after an attempt has failed.

    Attributes:
        total_s: Since the connection has ended.
        refused_s: Since attempts have been refused. None: this one was not.
    """

    total_s: float
    refused_s: float | None


def _patience_with_own_cluster(error: ConnectError) -> Patience:
    return Patience(PATIENCE_S, REFUSED_S if isinstance(error.__cause__, ConnectionRefusedError) else None)


class Reconnection:
    """The attempts of a session to reach its node again. Must be used on one event loop.

    Args:
        on_failure: Called with the error of each attempt that fails.

    Attributes:
        unproven_since_s: When the client last reconnected. The session resets it to -inf at each message about a run,
            which proves that the connection works.
        is_cut_off: Whether the client has last given up although the node may be alive.
    """

    def __init__(
        self, dialer: Dialer, on_failure: Callable[[ConnectError], Patience] = _patience_with_own_cluster
    ) -> None:
        self.unproven_since_s = -math.inf
        self.is_cut_off = False
        self._on_failure = on_failure
        self._dialer = dialer
        self._task: asyncio.Task[None] | None = None
        self._pauses = pauses()
        self._disconnected_s = 0.0
        self._unsteady_s = 0.0
        """Since when all connections were opened, and have ended at once."""

    async def dial(self, *, has_runs: bool) -> Connection:
        """Connect to the node that has the active runs, or else to any node."""
        if has_runs and not self._dialer.ended():
            return await self._dialer.reconnect()
        return await self._dialer.dial()

    def start(self, connect: Callable[[], Awaitable[Peer]], give_up: Callable[[str], object]) -> None:
        """Call `connect` until it succeeds, or else `give_up` with the reason. No effect while that is in progress."""
        if self._task is None or self._task.done():
            self._task = asyncio.create_task(self._run(connect, give_up), name="mpreg client reconnects")

    async def ended(self) -> None:
        """Wait until the attempts in progress have succeeded or were given up."""
        if self._task is not None and not self._task.done():
            await asyncio.wait((self._task,))

    def cancel(self) -> None:
        """Make no further attempts."""
        if self._task is not None:
            self._task.cancel()

    async def _run(self, connect: Callable[[], Awaitable[Peer]], give_up: Callable[[str], object]) -> None:
        if why := await self._reconnect(connect):
            give_up(why)

    async def _reconnect(self, connect: Callable[[], Awaitable[Peer]]) -> str:
        """Return why the client gives up. Empty: it is connected."""
        loop = asyncio.get_running_loop()
        refused_since_s = loop.time()
        self.is_cut_off = True
        # A connection that ends at once does not renew the patience, or the client would try forever.
        if refused_since_s - self.unproven_since_s > _STEADY_S:
            self._pauses = pauses()
            self._disconnected_s = self._unsteady_s = refused_since_s
        elif refused_since_s - self._unsteady_s > PATIENCE_S:
            return _UNSTEADY
        else:
            await asyncio.sleep(next(self._pauses))
        for pause_s in self._pauses:
            if self._dialer.ended():
                break
            try:
                peer = await connect()
                self.unproven_since_s = loop.time()
                # If this connection has already ended, no other task reconnects while this one is running.
                if not peer.closed:
                    return ""
                if loop.time() - self._unsteady_s > PATIENCE_S:
                    return _UNSTEADY
            except ConnectionLostError:
                self.is_cut_off = False
                return "the connection to the cluster ended before the run did"
            except ConnectError as error:
                now_s = self._unsteady_s = loop.time()
                total_s, refused_s = self._on_failure(error)
                if refused_s is None:
                    refused_since_s = now_s
                if now_s - self._disconnected_s >= total_s or now_s - refused_since_s > (refused_s or 0.0):
                    return f"the connection to the cluster was lost, and reconnecting failed: {error}"
            await asyncio.sleep(pause_s)
        self.is_cut_off = False
        return "the node that coordinated the run has ended"


def pauses(first_s: float = FIRST_PAUSE_S) -> Iterator[float]:
    """Yield the pauses between attempts, in seconds: exponential backoff with jitter, without end."""
    pause_s = first_s
    while True:
        yield pause_s * runtime.uniform(0.5, 1.5)
        pause_s = min(max(first_s, _LONGEST_PAUSE_S), 2 * pause_s)
