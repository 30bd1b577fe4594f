"""Exchange messages over a connection: one-way messages, requests with replies, and large messages in chunks."""

from __future__ import annotations

import asyncio
import os
import weakref
from collections import deque
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from itertools import count
from typing import Any

from mpreg_lab import runtime
from mpreg_lab.errors import ConnectionLostError, MpregError, ProtocolError, UnserialisableResultError
from mpreg_lab.protocol import codec, version
from mpreg_lab.protocol.codec import CHUNK_BYTES, MAX_STREAMS, Assembly, Truncated, chunks, is_chunk
from mpreg_lab.protocol.messages import (
    Announce,
    Claimed,
    ClaimedMany,
    Describe,
    Described,
    Done,
    Fetch,
    Fetched,
    Hello,
    ListValues,
    MemoryWritten,
    Message,
    Recalled,
    Refused,
    SharedBuffer,
    ShareMemory,
    ValuesListed,
    VersionsListed,
    Welcome,
)
from mpreg_lab.protocol.mpreg import FromNode, InternalAnswer, InternalRpc, MpregConnection, is_mpreg
from mpreg_lab.types import Frame
from mpreg_lab.values import shared_memory
from mpreg_lab.values.mappings import Region
from mpreg_lab.values.payload import Payload, not_received
from mpreg_lab.values.shared_memory import IncomingFilePart, IncomingFrame, OutgoingMemory

from .base import Connection
from .single_call import SingleCall

_REPEATABLE = frozenset((Announce, Describe, Fetch, Hello, ListValues, ShareMemory))
"""Idempotent requests, which are sent again until the reply arrives."""
_REPEAT_S = 1.0
_REPEAT_AT_MOST_S = 8.0
"""The delay doubles after each repetition. Only injected faults drop single frames, not real connections."""
_REPLIES = frozenset(
    (
        Fetched,
        Recalled,
        Claimed,
        ClaimedMany,
        Described,
        Done,
        ValuesListed,
        VersionsListed,
        Welcome,
        Refused,
        InternalAnswer,
    )
)
_COPIED_BYTES = 512 << 10
"""Sending a smaller frame takes less time than passing it through shared memory. A websocket copies it four times."""
_STALLED_BYTES = 64 << 20
"""A peer with more unread data than this is monitored for progress."""
_STALLED_S = 30.0
_SLOWEST_BYTES = 1 << 20
"""A monitored peer that reads less than this in 30 s is disconnected, to release the memory of its data."""
_MAX_PENDING_BYTES = 4 << 30
"""A peer with more unread data than this is disconnected immediately. Frames in parts do not count."""
_PIECE_S = 1.0
_KEEP_MEMORY_S = 2.0
"""How long shared memory is kept for the next large messages."""
_MOST_MEMORIES = 4
_CLOSE_S = 4.0
"""The maximum time to close a connection if the peer does not read."""


class Peer:
    """Exchanges messages over a connection, on the loop that creates it. Starts reading immediately.

    Args:
        handler: Called as handler(peer, message) for each message that is not a reply. If it raises an exception, the
            peer receives Refused.
        on_close: Called once, as on_close(peer), when the connection has ended for any reason.
        on_foreign: Called as on_foreign(peer, message) for messages of MPREG nodes. None: they are invalid. If this
            side opened the connection, it also sends messages in the protocol of MPREG.
        dialled: Whether this side opened the connection. It then closes the connection if it receives an invalid frame.
            It never replies to one, because a foreign server could reject the reply, and so on.
    """

    def __init__(
        self,
        connection: Connection,
        handler: Callable[[Peer, Any], None],
        *,
        on_close: Callable[[Peer], None] | None = None,
        on_foreign: Callable[[Peer, FromNode], None] | None = None,
        dialled: bool = False,
    ) -> None:
        self.connection = connection
        self.dialled = dialled
        self.text = not connection.trusted
        """Whether to use JSON. Peers without the token always use it, and others if their last frame was JSON."""
        self._refuses_binary = not dialled and connection.protocol != version.PROTOCOL
        self._on_foreign = on_foreign
        self._mpreg = _mpreg_connection() if dialled and on_foreign is not None else None
        self.closed = False
        self.lost = False
        """Whether the connection was lost rather than closed."""
        self.unreadable: ProtocolError | None = None
        """The error in the frame that caused this side to close the connection."""
        self._handler = handler
        self._on_close = on_close
        self._numbers = count(1)
        self._pending: dict[str, asyncio.Future[Any]] = {}
        self._sent_bytes = 0
        self._streams = count(1)
        self._outbox = Outbox(connection.max_stream_bytes)
        self._feeder: asyncio.Task[None] | None = None
        self._shares_memory = shared_memory.available()
        """Whether large messages are passed through shared memory, not in chunks."""
        self._memories: deque[OutgoingMemory] = deque()
        """The shared memory of the last large messages."""
        self._memory_expiry: asyncio.TimerHandle | None = None
        self._incoming: IncomingFrame | None = None
        self._outside: dict[int, tuple[Region, int]] = {}
        """The memory and the offset of each buffer that the incoming frame leaves out."""
        self._assembly = Assembly(connection.max_stream_bytes if connection.trusted else connection.max_frame_bytes)
        self._stall_check: asyncio.TimerHandle | None = None
        self._loop = asyncio.get_running_loop()
        self.heard_s = self._loop.time()
        """When the peer last sent a frame, or read a part of a large one, in loop time."""
        self._part_s = self.heard_s
        """When a part of a large frame last arrived. If an injected fault drops the last one, the frame never ends."""
        self._failure: ConnectionLostError | None = None
        self._ended = asyncio.Event()
        connection.receive(self._on_frame, self._on_end, self._take_directly)

    @property
    def name(self) -> str:
        return self.connection.peer_name

    @property
    def foreign(self) -> bool:
        """Whether the peer uses the protocol of MPREG, which only has requests and replies."""
        return self._mpreg is not None

    @property
    def owed(self) -> bool:
        """Whether a request is waiting for its reply."""
        return bool(self._pending)

    @property
    def receiving(self) -> bool:
        """Whether a large message is arriving, with its last part less than a second ago."""
        has_begun_frame = self._assembly.begun or self._incoming is not None
        return not self.closed and has_begun_frame and self._loop.time() - self._part_s < _PIECE_S

    @property
    def pending_bytes(self) -> int:
        """The number of bytes that have been sent but have not left this process."""
        return self._outbox.pending_bytes + self.connection.pending_bytes

    @property
    def shares_memory(self) -> bool:
        """Whether large values may reach the other end through shared memory."""
        return self._shares_memory and not (self.text or self.foreign or self.connection.carries_objects)

    @property
    def direct(self) -> bool:
        """Whether `deliver` can pass a message to the other end."""
        return not self.closed and self.connection.receiver is not None

    def deliver(self, message: Message | SingleCall) -> bool:
        """Pass a message to the other end on the current thread, which can be any. Return False if it must be sent.

        The handler of the other end must accept messages of this type on any thread.
        """
        receiver = None if self.closed else self.connection.receiver
        if receiver is None:
            return False
        receiver(message)
        return True

    def next_u(self) -> str:
        """Return a `u` that is unique on this connection."""
        return str(next(self._numbers))

    def post(self, message: Message | FromNode) -> None:
        """Send a message without waiting. Messages on a closed connection are dropped.

        Messages stay in order, except that small messages of other runs and requests can overtake messages of more than
        512 KiB. The arrays of these are read when they are sent and must not be modified until then.

        Raises:
            UnserialisableResultError: If a value cannot be encoded. Nothing was sent.
        """
        if self.closed:
            return
        if self._mpreg is not None:
            self._send(self._mpreg.write(message))
            return
        assert not isinstance(message, FromNode)
        if self.connection.carries_objects:
            self.connection.send(message)
            return
        if type(message) is Fetched and self._outbox.holds(message.u):
            return  # The request was sent again while the first reply is still being sent.
        if self.text:
            self._send(codec.encode(message, text=True), _key(message))
            return
        parts = codec.parts(message)
        size_bytes = sum(map(len, parts))
        # The announcement of a large frame must not wait behind that frame.
        if size_bytes <= (_COPIED_BYTES if self._shares_memory else CHUNK_BYTES) or type(message) is ShareMemory:
            self._send(b"".join(parts), _key(message))
        else:
            self._send_in_parts(parts, size_bytes, _key(message))

    def _send(self, frame: Frame | None, key: str | None = None) -> None:
        if frame is None:
            return
        if self._outbox.holds(key):
            self._outbox.add(key, iter((frame,)), len(frame))
        else:
            self.connection.send(frame)
        self._note_sent(len(frame))

    def _send_in_parts(self, parts: list[bytes | memoryview], size_bytes: int, key: str | None) -> None:
        """Send a large frame as fast as the peer reads it. Messages with other keys can be sent in between."""
        if size_bytes > self.connection.max_stream_bytes:
            raise UnserialisableResultError(
                f"{size_bytes} bytes exceed the limit for a message to {self.name}: "
                f"{self.connection.max_stream_bytes}. Send it in parts"
            )
        self._outbox.add(key, self._frames(parts), size_bytes, is_large=True)
        if self._feeder is None:
            self._feeder = self._loop.create_task(self._feed(), name=f"mpreg feeds {self.name}")
        self._note_sent(size_bytes)

    def _frames(self, parts: list[bytes | memoryview]) -> Iterator[Frame | _Large]:
        if self._shares_memory:
            large = _Large(parts)
            yield large
            if large.sent:
                return
        yield from chunks(parts, next(self._streams) & 0xFFFFFFFF)

    async def _feed(self) -> None:
        try:
            while not self.closed and (frame := self._outbox.take()) is not None:
                if isinstance(frame, _Large):
                    await self._share(frame)
                else:
                    self.connection.send(frame)
                    await self._drained()
        except MemoryError:
            self.abort()  # Otherwise, the other end would wait for the rest of the frame.
        self._feeder = None

    async def _share(self, large: _Large) -> None:
        """Pass a frame through shared memory, if the other end is a process on the same machine."""
        u = runtime.token_hex(8)
        if self._memory_expiry is not None:
            self._memory_expiry.cancel()
        try:
            places = shared_memory.shared_places(codec.buffers_in(large.parts))
            parts = codec.without_buffers(large.parts, places)
            outside = tuple([_described(number, region, at) for number, (region, at) in places.items()])
            memory, size_bytes = self._free_memory(u), sum(map(len, parts))
            memory.reserve(size_bytes)
            await self.request(ShareMemory(u, memory.name, os.getpid(), memory.descriptor, size_bytes, outside))
            for written_bytes in memory.write(parts):
                self.post(MemoryWritten(u, written_bytes))
                await self._drained()
            large.sent = True
            if memory.is_reusable:
                self._memory_expiry = self._loop.call_later(_KEEP_MEMORY_S, self._release_memories)
            else:
                self._release_memories()
        except MpregError, OSError:
            self._shares_memory = False
            self._release_memories()

    def _free_memory(self, name: str) -> OutgoingMemory:
        for memory in self._memories:
            if memory.free:
                return memory
        if len(self._memories) == _MOST_MEMORIES:
            self._memories.popleft().close()
        self._memories.append(OutgoingMemory(name))
        return self._memories[-1]

    def _release_memories(self) -> None:
        while self._memories:
            self._memories.pop().close()

    async def _drained(self) -> None:
        await self.connection.drained()
        self.heard_s = self._loop.time()

    def _note_sent(self, size_bytes: int) -> None:
        self._sent_bytes += size_bytes
        # A node that was dialled may be busy with a step. Heartbeats decide whether it is lost.
        if not self.dialled and self._stall_check is None and self.pending_bytes > _STALLED_BYTES:
            self._watch_for_stall()
        if (
            self.pending_bytes > _MAX_PENDING_BYTES
            and self.pending_bytes - self._outbox.large_bytes > _MAX_PENDING_BYTES
        ):
            self.abort()

    async def request(self, message: Message | InternalRpc) -> Any:
        """Send a message and wait for the reply with its `u`.

        Raises:
            ConnectionLostError: If the connection ends first.
            MpregError: The exception in a Refused, of any type.
        """
        if self.closed:
            raise _lost(self.name)
        u: str = message.u  # type: ignore[union-attr]
        if u in self._pending:
            raise ValueError(f"a request with u={u!r} is already open on this connection")
        reply = self._pending[u] = self._loop.create_future()
        try:
            self.post(message)
            if type(message) in _REPEATABLE:
                # The timer must not keep the reply, which can be large.
                self._loop.call_later(_REPEAT_S, self._repeat, message, u, weakref.ref(reply), _REPEAT_S)
            return await reply
        finally:
            self._pending.pop(u, None)

    def _repeat(
        self, message: Message | InternalRpc, u: str, reply: weakref.ref[asyncio.Future[Any]], pause_s: float
    ) -> None:
        pending = self._pending.get(u)
        if pending is None or pending is not reply():
            return
        if not self.receiving:  # Otherwise, a large reply is probably arriving.
            self.post(message)
        pause_s = min(2 * pause_s, _REPEAT_AT_MOST_S)
        self._loop.call_later(pause_s, self._repeat, message, u, reply, pause_s)

    async def close(self) -> None:
        """Send all pending messages, close the connection, and wait until `on_close` was called."""
        if self._feeder is not None:
            await asyncio.wait((self._feeder,), timeout=_CLOSE_S)
        await self.connection.close()
        await self._ended.wait()

    def abort(self) -> None:
        """Close the connection immediately and discard pending messages. `on_close` is called soon after."""
        self.connection.abort()

    # --- reading --------------------------------------------------------------------------------------------------

    def _on_frame(self, frame: Frame | Message) -> None:
        if self._failure is not None:
            return
        self.heard_s = self._loop.time()
        try:
            if isinstance(frame, (str, bytes)):
                self._take_frame(frame)
            else:
                self._take(frame)
        except ConnectionLostError as exc:
            self._failure = exc
            self.abort()
        except MemoryError:
            self._give_up_receiving()

    def _give_up_receiving(self) -> None:
        self._failure = ConnectionLostError(f"there is not enough memory to receive a message from {self.name}")
        self.abort()

    def _take_truncated(self, frame: Truncated) -> None:
        """Handle a message whose large values are missing. What needs them fails, and the connection continues."""
        message = codec.decode(frame)
        self._take(Refused(message.u, Payload(not_received(frame.size_bytes))) if type(message) is Fetched else message)

    def _take_frame(self, frame: Frame | memoryview, outside: dict[int, memoryview] | None = None) -> None:
        self.text = isinstance(frame, str) or not self.connection.trusted
        whole: Frame | memoryview | None = frame
        try:
            message: Message | FromNode
            if self._mpreg is not None:
                assert not isinstance(frame, memoryview)
                message = self._mpreg.read(frame)
            else:
                if isinstance(found := self._whole(frame), Truncated):
                    self._take_truncated(found)
                    return
                if (whole := found) is None:
                    return
                if self._refuses_binary and not isinstance(whole, str) and codec.is_binary(whole):
                    if (refusal := version.refusal(whole, self.connection.protocol)) is not None:
                        self.post(refusal)
                    return
                message = codec.decode(whole, outside)
        except ProtocolError as exc:
            self._take_unread(frame if whole is None else whole, exc)
        else:
            self._take(message)

    def _whole(self, frame: Frame | memoryview) -> Frame | memoryview | Truncated | None:
        """Return a complete frame, either this one or the one that it completes. None if chunks are missing."""
        if isinstance(frame, bytes) and not self.connection.trusted:
            raise ProtocolError("binary frames require the token. Send the token or use JSON")
        if isinstance(frame, bytes) and is_chunk(frame):
            self._part_s = self.heard_s
            return self._assembly.take(frame)
        return frame

    def _take_unread(self, frame: Frame | memoryview, exc: ProtocolError) -> None:
        if self.dialled:
            if isinstance(frame, bytes) and is_chunk(frame):
                # A chunk before this one was lost, which only happens with injected faults. Requests are repeated.
                return
            self.unreadable = exc
            raise ConnectionLostError(f"{self.name} sent an invalid frame: {exc}") from exc
        if isinstance(frame, memoryview):  # Only our own protocol uses chunks.
            self.post(Refused(codec.readable_u(frame), Payload(exc)))
        elif self._mpreg is not None:
            self._send(self._mpreg.refusal(frame, exc))
        elif self._on_foreign is not None and is_mpreg(frame):
            self._mpreg = _mpreg_connection()
            self._take_frame(frame)
        else:
            self.post(Refused(codec.readable_u(frame), Payload(exc)))

    def _take(self, message: Message | FromNode) -> None:
        if type(message) in _REPLIES:
            reply = self._pending.pop(message.u, None)  # type: ignore[union-attr]
            if reply is not None:
                _settle(reply, message)
                return
        try:
            if isinstance(message, ShareMemory) and self.connection.trusted:
                self._open_memory(message)
            elif isinstance(message, MemoryWritten):
                self._take_written(message)
            elif isinstance(message, FromNode):
                assert self._on_foreign is not None
                self._on_foreign(self, message)
            else:
                self._handler(self, message)
        except Exception as exc:  # noqa: BLE001 - an error in one handler must not affect other requests
            self._refuse(message, exc)

    def _open_memory(self, message: ShareMemory) -> None:
        self._part_s = self.heard_s
        u, process = message.u, message.process
        # The frame comes first: its random name proves that the process is on this machine.
        incoming = IncomingFrame(u, message.name, process, message.descriptor, message.size_bytes)
        wanted = {(buffer.descriptor, buffer.file_offset): buffer for buffer in message.buffers}
        opened = {place: _opened(u, process, buffer) for place, buffer in wanted.items()}
        self._incoming = incoming
        self._outside = {it.number: (opened[it.descriptor, it.file_offset], it.offset) for it in message.buffers}
        self.post(Done(u))

    def _take_written(self, message: MemoryWritten) -> None:
        self._part_s = self.heard_s
        incoming = self._incoming
        if incoming is not None and (incoming.u, incoming.size_bytes) == (message.u, message.size_bytes):
            outside, self._incoming, self._outside = self._outside, None, {}
            memories = {incoming, *[memory for memory, _ in outside.values()]}
            try:
                contents = {memory: memory.read() for memory in memories}
            except MemoryError:
                self._take_head(incoming, sum(memory.size_bytes for memory in memories))
            else:
                self._take_frame(contents[incoming], {n: contents[memory][at:] for n, (memory, at) in outside.items()})

    def _take_head(self, incoming: IncomingFrame, size_bytes: int) -> None:
        try:
            head_bytes = codec.head_bytes(incoming.start(16))
            self._take_truncated(Truncated(incoming.start(head_bytes), size_bytes))
        except MemoryError:
            self._give_up_receiving()

    def _take_directly(self, message: Message | SingleCall) -> None:
        self.heard_s = self._loop.time()
        try:
            self._handler(self, message)
        except Exception as exc:  # noqa: BLE001 - as above
            self._loop.call_soon_threadsafe(self._refuse, message, exc)

    def _refuse(self, message: Message | FromNode | SingleCall, exc: Exception) -> None:
        if not isinstance(exc, MpregError):
            context = {"message": f"the handler of {type(message).__name__} failed", "exception": exc}
            self._loop.call_exception_handler(context)
        if not isinstance(message, Refused):  # Otherwise, two peers could reject each other's rejections forever.
            self.post(Refused(getattr(message, "u", ""), Payload(exc)))

    def _on_end(self, lost: ConnectionLostError | None) -> None:
        self.closed, self.lost = True, lost is not None
        self.connection.abort()  # Necessary if the loop is being stopped. Otherwise the connection has already ended.
        if self._stall_check is not None:
            self._stall_check.cancel()
        if self._feeder is not None:
            self._feeder.cancel()
        if self._memory_expiry is not None:
            self._memory_expiry.cancel()
        self._release_memories()
        # Release the values, which can be large, because a client keeps its peer until it reconnects.
        self._outbox, self._assembly, self._incoming, self._outside = Outbox(0), Assembly(0), None, {}
        for reply in self._pending.values():
            if not reply.done():
                reply.set_exception(self._failure or lost or _lost(self.name))
        self._pending.clear()
        self._ended.set()
        if self._on_close is not None:
            self._on_close(self)

    # --- a peer that does not read --------------------------------------------------------------------------------

    def _watch_for_stall(self) -> None:
        taken_bytes = self._sent_bytes - self.pending_bytes
        self._stall_check = self._loop.call_later(_STALLED_S, self._cut_if_stalled, taken_bytes)

    def _cut_if_stalled(self, taken_bytes: int) -> None:
        self._stall_check = None
        if self.pending_bytes > _STALLED_BYTES:
            if self._sent_bytes - self.pending_bytes < taken_bytes + _SLOWEST_BYTES:
                self.abort()
            else:
                self._watch_for_stall()

    def __repr__(self) -> str:
        return f"Peer({self.name}{', closed' if self.closed else ''})"


def _described(number: int, region: Region, offset: int) -> SharedBuffer:
    file_offset = None if region.in_memory else region.offset
    return SharedBuffer(number, region.name, region.descriptor, region.size_bytes, offset, file_offset)


def _opened(u: str, process: int, buffer: SharedBuffer) -> Region:
    if buffer.file_offset is None:
        return IncomingFrame(u, buffer.name, process, buffer.descriptor, buffer.size_bytes)
    return IncomingFilePart(buffer.name, process, buffer.descriptor, buffer.size_bytes, buffer.file_offset)


def _settle(reply: asyncio.Future[Any], message: Any) -> None:
    if reply.done():
        return
    if type(message) is not Refused:
        reply.set_result(message)
        return
    try:
        error = message.error.value()
    except MpregError as exc:
        error = exc
    known = isinstance(error, Exception) and not isinstance(error, StopIteration)  # StopIteration is not allowed.
    reply.set_exception(error if known else ProtocolError(f"the error of a rejected request is invalid: {error!r:.60}"))


def _key(message: Message) -> str | None:
    """Return the run or request of a message. Messages with the same key stay in order. None: with all others."""
    return getattr(message, "run", None) or getattr(message, "u", None)


def _mpreg_connection() -> MpregConnection:
    return MpregConnection(runtime.token_hex(8), runtime.time)


def _lost(name: str) -> ConnectionLostError:
    return ConnectionLostError(f"the connection to {name} was closed before the reply arrived")


@dataclass(slots=True, eq=False)
class _Large:
    """A whole frame for shared memory, in parts."""

    parts: list[bytes | memoryview]
    sent: bool = False
    """If not, the frame is sent in chunks."""

    def __len__(self) -> int:
        """Until the frame has been sent, all of it is pending."""
        return 0


@dataclass(slots=True, eq=False)
class _Parcel:
    key: str
    frames: Iterator[Frame | _Large]
    size_bytes: int
    left_bytes: int
    is_large: bool


class Outbox:
    """A queue of parcels of one or more frames. Parcels with the same key are sent in order, others take turns.

    Args:
        max_open_bytes: The maximum total size of the parcels that are partially sent. The peer accepts no more.
    """

    def __init__(self, max_open_bytes: int) -> None:
        self._max_open_bytes = max_open_bytes
        self._lines: dict[str, deque[_Parcel]] = {}
        """By key. The first parcel of each queue is open, or waits to be opened."""
        self._waiting: deque[_Parcel] = deque()
        self._open: deque[_Parcel] = deque()
        self._open_bytes = 0
        self._last: deque[Frame | _Large] = deque()
        self.pending_bytes = 0
        """The number of bytes that have not been taken."""

    @property
    def large_bytes(self) -> int:
        """The pending bytes of large frames. They are views of values, and occupy no further memory."""
        return sum(parcel.left_bytes for line in self._lines.values() for parcel in line if parcel.is_large)

    def holds(self, key: str | None) -> bool:
        """Return whether a parcel with this key would have to wait. None: whether the outbox contains anything."""
        return bool(self._lines or self._last) if key is None else key in self._lines

    def add(
        self, key: str | None, frames: Iterator[Frame | _Large], size_bytes: int, *, is_large: bool = False
    ) -> None:
        """Add a parcel. A parcel without a key is sent after all others.

        Args:
            frames: At least one frame. They are created when they are sent.
        """
        self.pending_bytes += size_bytes
        if key is None:
            self._last.extend(frames)
            return
        parcel = _Parcel(key, frames, size_bytes, size_bytes, is_large)
        line = self._lines.setdefault(key, deque())
        line.append(parcel)
        if len(line) == 1:
            self._waiting.append(parcel)

    def take(self) -> Frame | _Large | None:
        """Return the next frame, or None if the outbox is empty."""
        self._open_some()
        while self._open:
            parcel = self._open.popleft()
            frame = next(parcel.frames, None)
            if frame is not None:
                self._open.append(parcel)
                # A chunk is longer than its data.
                piece_bytes = min(len(frame), parcel.left_bytes)
                parcel.left_bytes -= piece_bytes
                self.pending_bytes -= piece_bytes
                return frame
            self._finish(parcel)
            self._open_some()
        if not self._last:
            return None
        frame = self._last.popleft()
        self.pending_bytes -= len(frame)
        return frame

    def _open_some(self) -> None:
        # In order of arrival, so that large parcels are not overtaken forever.
        while self._waiting and len(self._open) < MAX_STREAMS:
            if self._open_bytes + self._waiting[0].size_bytes > self._max_open_bytes:
                return
            self._open.append(self._waiting.popleft())
            self._open_bytes += self._open[-1].size_bytes

    def _finish(self, parcel: _Parcel) -> None:
        self._open_bytes -= parcel.size_bytes
        self.pending_bytes -= parcel.left_bytes
        line = self._lines[parcel.key]
        line.popleft()
        if line:
            self._waiting.append(line[0])
        else:
            del self._lines[parcel.key]
