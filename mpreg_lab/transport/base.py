"""The interface Connection, and connections within one event loop, which pass messages by reference."""

from __future__ import annotations

import asyncio
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable
from contextvars import copy_context

from mpreg_lab import runtime
from mpreg_lab.errors import ConnectionLostError
from mpreg_lab.protocol.messages import Message
from mpreg_lab.protocol.version import PROTOCOL
from mpreg_lab.types import Frame

from .single_call import SingleCall

OPEN_TIMEOUT_S = 2.0

OnFrame = Callable[[Frame | Message], None]
OnEnd = Callable[[ConnectionLostError | None], None]
"""Called once, when the connection was closed by one side, or with an exception if it was lost."""
Receiver = Callable[[Message | SingleCall], None]
"""Receives the messages that the other end passes directly, on any thread."""


class UnansweredError(TimeoutError):
    """The cause of a ConnectError if a connection was accepted, but its handshake was not answered."""


class Connection(ABC):
    """One end of a bidirectional stream of complete frames in order. Belongs to the loop that created it."""

    carries_objects: bool = False
    """Whether `send` accepts message objects by reference instead of frames."""

    trusted: bool = True
    """Whether the peer has sent the token or received it from us. Data from other peers is never unpickled."""

    protocol: int | None = PROTOCOL
    """The number of the protocol that the peer has named in the handshake. None: it has named none."""

    peer_name: str
    """The name of the peer, for messages."""

    addresses: tuple[str, str] = "", ""
    """The addresses of the sockets at this end and the other one, as this one sees them. Empty: there are none."""

    max_frame_bytes: int = 1 << 30
    """The maximum size of a frame that is sent at once."""

    max_stream_bytes: int = 1 << 40
    """The maximum size of the frames that are being sent in chunks or through shared memory. Clients without the token
    may only send `max_frame_bytes`."""

    is_clear: Callable[[], bool] | None = None
    """Returns whether messages can be passed directly at the moment. None: always."""

    @property
    def received_bytes(self) -> int:
        """The number of bytes that have arrived, including those of an incomplete frame. 0: they are not counted."""
        return 0

    @property
    def receiver(self) -> Receiver | None:
        """The receiver at the other end, if messages can be passed to it directly. None: they must be sent.

        This is possible within a process, while the link has no faults and no frame is on its way.
        """
        return None

    @abstractmethod
    def receive(self, on_frame: OnFrame, on_end: OnEnd, receiver: Receiver | None = None) -> None:
        """Pass all frames to `on_frame` as soon as they arrive, including earlier ones, and then call `on_end`.

        Both are called on the loop, but not before this method has returned. Must be called once.
        """

    @abstractmethod
    def send(self, frame: Frame | Message) -> None:
        """Send a frame without waiting. Frames on a closed connection are dropped.

        Frames of the same tick are sent together.

        Raises:
            UnserialisableResultError: If the frame is too long.
        """

    @property
    @abstractmethod
    def pending_bytes(self) -> int:
        """The number of bytes that have been sent but have not left this process."""

    def flush(self) -> None:  # noqa: B027  # most connections collect no frames
        """Write the frames now that would otherwise be collected until the next turn of the loop."""

    async def drained(self) -> None:
        """Wait until most data has left this process or the connection has ended. Always yields to the event loop."""
        await asyncio.sleep(0)

    @abstractmethod
    async def close(self) -> None:
        """Send all pending data, close the connection, and wait until it is closed."""

    @abstractmethod
    def abort(self) -> None:
        """Close the connection immediately and discard pending data."""


class MemoryConnection(Connection):
    """One end of a pair of connections."""

    carries_objects = True

    def __init__(self, peer_name: str) -> None:
        self.peer_name = peer_name
        self._other: MemoryConnection = self
        self._inbox: deque[Frame | Message] = deque()
        self._own_receiver: Receiver | None = None
        self._ended = False
        self._lost = False
        self._woken = True
        """True if a delivery is already scheduled. Also True before `receive` and after the connection has ended."""

    @classmethod
    def pair(cls, name: str = "memory", other_name: str = "memory") -> tuple[MemoryConnection, MemoryConnection]:
        """Create both ends of a connection, that of `name` and that of `other_name`."""
        if runtime.network is not None:
            return runtime.network.pair(name, other_name)  # type: ignore[no-any-return]
        return cls.direct_pair(name, other_name)

    @classmethod
    def direct_pair(cls, name: str, other_name: str) -> tuple[MemoryConnection, MemoryConnection]:
        """Like `pair`, whatever the runtime."""
        end, other = cls(other_name), cls(name)
        end._other, other._other = other, end
        return end, other

    @property
    def receiver(self) -> Receiver | None:
        other = self._other
        if self._ended or other._inbox:
            return None
        blocked = (self.is_clear and not self.is_clear()) or (other.is_clear and not other.is_clear())
        return None if blocked else other._own_receiver

    def receive(self, on_frame: OnFrame, on_end: OnEnd, receiver: Receiver | None = None) -> None:
        self._on_frame, self._on_end, self._own_receiver = on_frame, on_end, receiver
        self._loop, self._context = asyncio.get_running_loop(), copy_context()
        self._woken = False
        self._wake()

    def _wake(self) -> None:
        if not self._woken:
            self._woken = True
            # Not in the context of the sender, which can be a step.
            self._loop.call_soon(self._deliver, context=self._context)

    def _deliver(self) -> None:
        """Pass on all frames in the inbox, and the end of the connection."""
        while self._inbox:
            self._on_frame(self._inbox[0])
            # Only now, so that no other message overtakes this one while it is processed.
            if self._inbox:
                self._inbox.popleft()
        if self._ended:
            self._on_end(ConnectionLostError(f"the connection to {self.peer_name} was lost") if self._lost else None)
        else:
            self._woken = False

    def send(self, frame: Frame | Message) -> None:
        if not self._ended:
            self._other._inbox.append(frame)
            self._other._wake()

    @property
    def pending_bytes(self) -> int:
        return 0

    async def close(self) -> None:
        for end in (self, self._other):
            end._ended = True
            end._wake()

    def abort(self) -> None:
        if not self._ended:
            self._inbox.clear()
            self._other._inbox.clear()
            self._lost = self._other._lost = True
            self._ended = self._other._ended = True
            self._wake()
            self._other._wake()
