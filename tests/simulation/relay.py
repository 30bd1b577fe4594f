"""A relay between a client and a node of the simulated network, such as a tunnel, a proxy or a firewall."""

from __future__ import annotations

import asyncio
from collections import deque
from enum import Enum

from mpreg_lab.errors import ConnectError
from mpreg_lab.transport.base import Connection, UnansweredError

from .network import SimulatedConnection, SimulatedNetwork

URL = "ws://127.0.0.1:1"
_ANSWER_S = 5.0


class State(Enum):
    """What becomes of a new connection."""

    OPEN = "passed on"
    REFUSING = "refused, as by a tunnel that has ended"
    CLOSING = "accepted and closed"
    SWALLOWING = "accepted and never answered. Open connections stand still"
    UNREACHABLE = "not accepted in time. Open connections stand still"


class SimulatedRelay:
    """Listens at `URL`. Must be used on the loop, or by a simulated thread.

    Args:
        is_hidden: Whether both ends see each other's addresses, as through a firewall.
    """

    def __init__(self, network: SimulatedNetwork, target: str, *, is_hidden: bool = False) -> None:
        self.delay_s = 0.0
        self.state = State.OPEN
        self.accepted = 0
        self.target = target
        self._network, self._is_hidden = network, is_hidden
        self._pipes: list[_Pipe] = []
        self._connect_directly = network.connect
        network.connect = self._connect  # type: ignore[method-assign]

    @property
    def stands_still(self) -> bool:
        return self.state in (State.SWALLOWING, State.UNREACHABLE)

    def close(self, state: State = State.OPEN) -> None:
        """End the open connections. What is on its way is lost."""
        self.state = state
        for pipe in self._forget():
            pipe.target.abort()

    def forget(self) -> None:
        """Drop all that the open connections carry from now on, and tell neither end."""
        self._forget()

    def _forget(self) -> list[_Pipe]:
        pipes, self._pipes = self._pipes, []
        for pipe in pipes:
            pipe.is_forgotten = True
        return pipes

    async def _connect(self, url: str) -> Connection:
        if url != URL:
            return await self._connect_directly(url)
        if self.stands_still:
            cause = UnansweredError() if self.state is State.SWALLOWING else TimeoutError()
            await asyncio.sleep(_ANSWER_S)
            raise ConnectError(f"cannot connect to {url}: no answer") from cause
        if self.state is not State.OPEN:
            refusal = ConnectionRefusedError() if self.state is State.REFUSING else ConnectionResetError()
            raise ConnectError(f"cannot connect to {url}: nothing listens there") from refusal
        far = await self._connect_directly(self.target)
        assert isinstance(far, SimulatedConnection)
        client, near = self._network._connect("a client", url, carries_objects=False)
        self.accepted += 1
        if self._is_hidden:
            client.addresses = f"10.0.0.1:{self.accepted}", "10.0.0.2:1"
            far.other.addresses = client.addresses[::-1]
        self._pipes += _Pipe(self, near, far), _Pipe(self, far, near)
        return client


class _Pipe:
    """One direction of a connection. Frames stay in order, and the end comes last."""

    def __init__(self, relay: SimulatedRelay, source: SimulatedConnection, target: SimulatedConnection) -> None:
        self.target = target
        self.is_forgotten = False
        self._relay = relay
        self._queue: deque[tuple[float, object]] = deque()
        self._task: asyncio.Task[None] | None = None
        source.receive(self._take, self._take)

    def _take(self, item: object) -> None:
        self._queue.append((asyncio.get_running_loop().time() + self._relay.delay_s, item))
        if self._task is None or self._task.done():
            self._task = asyncio.create_task(self._pass_on())

    async def _pass_on(self) -> None:
        while self._queue and not self.is_forgotten:
            left_s = self._queue[0][0] - asyncio.get_running_loop().time()
            if self._relay.stands_still or left_s > 1e-6:
                await asyncio.sleep(max(left_s, 0.5 * self._relay.stands_still))
            elif isinstance(item := self._queue.popleft()[1], str | bytes):
                self.target.send(item)
            elif item is None:
                await self.target.close()
            else:
                self.target.abort()
