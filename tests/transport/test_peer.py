from __future__ import annotations

import asyncio
import os
import struct
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack
from typing import Any, NoReturn

import msgspec
import pytest

from mpreg_lab.errors import (
    ConnectionLostError,
    ProtocolError,
    RemoteError,
    RoutingError,
    UnserialisableResultError,
)
from mpreg_lab.protocol import codec
from mpreg_lab.protocol.codec import chunks
from mpreg_lab.protocol.messages import Describe, Described, Done, Fetch, Fetched, Goodbye, Message, Refused, Welcome
from mpreg_lab.protocol.version import HANDSHAKE
from mpreg_lab.transport import peer as peer_module
from mpreg_lab.transport import websocket
from mpreg_lab.transport.base import Connection, MemoryConnection
from mpreg_lab.transport.peer import Peer
from mpreg_lab.types import ClusterId, NodeName
from mpreg_lab.values.payload import Payload
from mpreg_lab.values.shared_memory import OutgoingMemory
from tests.transport.conformance import received


class Node:
    """The node at one end of a connection. It stores all messages, and replies as the test specifies."""

    def __init__(self) -> None:
        self.peer: Peer
        self.messages: list[Message] = []
        self.closed: list[Peer] = []
        self.changed = asyncio.Event()
        self.answer: Callable[[Peer, Any], None] = lambda peer, message: None

    def take(self, peer: Peer, message: Message) -> None:
        self.messages.append(message)
        self.changed.set()
        self.answer(peer, message)

    def on_close(self, peer: Peer) -> None:
        self.closed.append(peer)
        self.changed.set()

    async def until(self, condition: Callable[[], bool]) -> None:
        while not condition():
            self.changed.clear()
            await self.changed.wait()

    async def has(self, count: int) -> list[Message]:
        await self.until(lambda: len(self.messages) >= count)
        return self.messages


@pytest.fixture(params=["memory", "websocket"])
async def connected(request: pytest.FixtureRequest) -> AsyncIterator[tuple[Connection, Connection]]:
    if request.param == "memory":
        yield MemoryConnection.pair()
        return
    taken: asyncio.Queue[Connection] = asyncio.Queue()
    listener = websocket.listen("ws://127.0.0.1:0", taken.put_nowait, token="t")
    yield await websocket.connect(listener.url, token="t"), await taken.get()
    await listener.close()


@pytest.fixture
async def ends(connected: tuple[Connection, Connection]) -> AsyncIterator[tuple[Node, Node]]:
    """Two nodes that are connected to each other."""
    async with AsyncExitStack() as stack:
        nodes = Node(), Node()
        for node, connection in zip(nodes, connected, strict=True):
            node.peer = Peer(connection, node.take, on_close=node.on_close)
            stack.push_async_callback(node.peer.close)
        yield nodes


# --- messages -------------------------------------------------------------------------------------------------------


async def test_messages_arrive_in_the_order_in_which_they_were_posted(ends):
    one, other = ends
    for n in range(100):
        one.peer.post(Goodbye(NodeName(str(n))))
    assert await other.has(100) == [Goodbye(NodeName(str(n))) for n in range(100)]


async def test_a_request_gets_the_reply_with_its_u(ends):
    one, other = ends
    asked: list[Describe] = []

    def answer_in_reverse(peer: Peer, message: Describe) -> None:
        asked.append(message)
        if len(asked) == 3:
            for request in reversed(asked):
                peer.post(Done(request.u))

    other.answer = answer_in_reverse
    requests = [Describe(one.peer.next_u()) for _ in range(3)]
    replies = await asyncio.gather(*map(one.peer.request, requests))
    assert [reply.u for reply in replies] == [request.u for request in requests]
    assert one.messages == []


@pytest.mark.parametrize(
    "reply",
    [Fetched("1", Payload(5)), Described("1", "c", "n", ()), Done("1"), Welcome("1", (), "n")],  # type: ignore[arg-type]
)
async def test_each_kind_of_reply_ends_a_request(ends, reply):
    one, other = ends
    other.answer = lambda peer, message: peer.post(reply)
    assert type(await one.peer.request(Describe("1"))) is type(reply)


async def test_refused_raises_its_exception(ends):
    one, other = ends
    other.answer = lambda peer, message: peer.post(Refused(message.u, Payload(RoutingError("nobody"))))
    with pytest.raises(RoutingError, match="nobody"):
        await one.peer.request(Describe("1"))


async def test_a_refusal_without_an_exception_is_a_protocol_error(ends):
    one, other = ends
    other.answer = lambda peer, message: peer.post(Refused(message.u, Payload(5)))
    with pytest.raises(ProtocolError, match="invalid: 5"):
        await one.peer.request(Describe("1"))


async def test_a_reply_without_a_request_is_passed_to_the_handler(ends):
    one, other = ends
    other.peer.post(Done("7"))
    assert await one.has(1) == [Done("7")]


async def test_a_cancelled_request_is_forgotten(ends):
    one, other = ends
    request = asyncio.ensure_future(one.peer.request(Describe("1")))
    await other.has(1)
    request.cancel()
    await asyncio.wait([request])
    other.peer.post(Done("1"))
    assert await one.has(1) == [Done("1")]


async def test_two_requests_cannot_have_one_u(ends):
    one, other = ends
    request = asyncio.ensure_future(one.peer.request(Describe("1")))
    await other.has(1)
    with pytest.raises(ValueError, match="u='1'"):
        await one.peer.request(Describe("1"))
    other.peer.post(Done("1"))
    assert await request == Done("1")


async def test_an_exception_of_the_handler_is_the_reply(ends):
    one, other = ends

    def refuse(peer: Peer, message: Message) -> None:
        raise RoutingError("nobody")

    other.answer = refuse
    with pytest.raises(RoutingError, match="nobody"):
        await one.peer.request(Describe("1"))
    assert not one.peer.closed


async def test_an_unexpected_exception_of_the_handler_is_the_reply_and_is_logged(ends):
    one, other = ends
    reported: list[dict[str, Any]] = []
    asyncio.get_running_loop().set_exception_handler(lambda _, context: reported.append(context))

    def fail(peer: Peer, message: Message) -> None:
        raise KeyError("oops")

    other.answer = fail
    with pytest.raises(KeyError, match="oops"):
        await one.peer.request(Describe("1"))
    assert [type(context["exception"]) for context in reported] == [KeyError]


async def test_a_refused_message_is_never_refused(ends):
    one, other = ends

    def refuse(peer: Peer, message: Message) -> None:
        raise RoutingError("nobody")

    one.answer = other.answer = refuse
    one.peer.post(Goodbye(NodeName("x")))
    await one.has(1)
    one.answer = other.answer = lambda peer, message: peer.post(Done(message.u))
    await one.peer.request(Describe("1"))
    assert [type(message) for message in one.messages + other.messages] == [Refused, Goodbye, Describe]


# --- closing --------------------------------------------------------------------------------------------------------


async def test_close_sends_posted_messages(ends):
    one, other = ends
    for n in range(10):
        one.peer.post(Goodbye(NodeName(str(n))))
    await one.peer.close()
    assert len(await other.has(10)) == 10


@pytest.mark.parametrize("end", [0, 1])
@pytest.mark.parametrize("how", ["close", "abort"])
async def test_a_closed_connection_fails_open_requests_and_calls_on_close_once(ends, end, how):
    one, other = ends
    request = asyncio.ensure_future(one.peer.request(Describe("1")))
    await other.has(1)
    if how == "close":
        await ends[end].peer.close()
    else:
        ends[end].peer.abort()
    with pytest.raises(ConnectionLostError):
        await request
    await one.until(lambda: bool(one.closed))
    await other.until(lambda: bool(other.closed))
    await one.peer.close()
    await other.peer.close()
    assert (one.closed, other.closed) == ([one.peer], [other.peer])


async def test_after_closing_messages_are_discarded_and_requests_fail(ends):
    one, _ = ends
    await one.peer.close()
    assert one.peer.closed
    one.peer.post(Done("1"))
    with pytest.raises(ConnectionLostError):
        await one.peer.request(Describe("1"))
    assert repr(one.peer).endswith(", closed)")


async def test_closing_leaves_no_task(connected):
    before = asyncio.all_tasks()
    nodes = Node(), Node()
    peers = [Peer(connection, node.take) for node, connection in zip(nodes, connected, strict=True)]
    for peer in peers:
        await peer.close()
    assert asyncio.all_tasks() <= before


async def test_a_handler_may_close(ends):
    one, other = ends
    closing: list[asyncio.Task[None]] = []
    other.answer = lambda peer, message: closing.append(asyncio.ensure_future(peer.close()))
    with pytest.raises(ConnectionLostError):
        await one.peer.request(Describe("1"))
    await asyncio.gather(*closing)


# --- references and frames ------------------------------------------------------------------------------------------


async def test_within_a_process_objects_go_by_reference():
    connections = MemoryConnection.pair()
    node = Node()
    peers = [Peer(connection, node.take) for connection in connections]
    value = object()
    peers[0].post(Fetched("1", Payload(value)))
    (message,) = await node.has(1)
    assert message.value.value() is value  # type: ignore[union-attr]
    for peer in peers:
        await peer.close()


@pytest.fixture
async def over_websocket() -> AsyncIterator[tuple[Node, Any]]:
    """A node, and a plain websocket that is connected to it."""
    from websockets.asyncio.client import connect

    node = Node()
    taken: asyncio.Queue[Connection] = asyncio.Queue()
    listener = websocket.listen("ws://127.0.0.1:0", taken.put_nowait, token="t")
    async with connect(
        listener.url, proxy=None, additional_headers=HANDSHAKE | {"Authorization": "Bearer t"}
    ) as client:
        node.peer = Peer(await taken.get(), node.take, on_close=node.on_close)
        yield node, client
    await node.peer.close()
    await listener.close()


async def test_the_reply_has_the_format_of_the_last_frame(over_websocket):
    node, client = over_websocket
    node.answer = lambda peer, message: peer.post(Done(message.u))
    await client.send('{"kind":"describe","u":"1"}')
    assert await client.recv() == '{"kind":"ok","u":"1"}'
    assert node.peer.text
    await client.send(codec.encode(Describe("2"), text=False))
    assert codec.decode(await client.recv()) == Done("2")
    assert not node.peer.text


async def test_a_frame_that_is_invalid_is_rejected_and_the_connection_stays(over_websocket):
    node, client = over_websocket
    node.answer = lambda peer, message: peer.post(Done(message.u))
    await client.send('{"kind":"describe","u":5}')
    assert '"kind":"refused","u":"","error":{"$":"error","type":"ProtocolError"' in await client.recv()
    await client.send('{"kind":"fetch","u":"3","run":5,"step":"x"}')
    assert '"kind":"refused","u":"3"' in await client.recv()
    await client.send(b"junk")
    assert isinstance(await client.recv(), bytes)
    await client.send('{"kind":"describe","u":"4"}')
    assert await client.recv() == '{"kind":"ok","u":"4"}'


async def test_frames_of_one_tick_go_out_together(over_websocket, monkeypatch):
    node, _ = over_websocket
    written: list[bytes] = []
    monkeypatch.setattr(node.peer.connection._websocket.transport, "write", written.append)
    for n in range(10):
        node.peer.post(Done(str(n)))
    await asyncio.sleep(0)
    assert len(written) == 1


@pytest.mark.parametrize("text", [True, False])
async def test_an_object_that_cannot_be_sent_raises_before_anything_is_sent(over_websocket, text):
    node, client = over_websocket
    node.peer.text = text
    with pytest.raises(UnserialisableResultError, match="generator"):
        node.peer.post(Fetched("1", Payload(n for n in "x")))
    assert node.peer.pending_bytes == 0
    node.peer.post(Done("1"))
    assert await client.recv()


async def test_a_json_client_gets_exceptions_as_text(over_websocket):
    node, client = over_websocket

    def answer(peer: Peer, message: Fetch) -> None:
        raise RemoteError("x", type_name="Special")

    node.answer = answer
    await client.send('{"kind":"fetch","u":"1","run":"r","step":"s"}')
    assert '"error":{"$":"error","type":"Special","message":"x"}' in await client.recv()


@pytest.fixture
async def stuck() -> AsyncIterator[Node]:
    """A node with some megabytes of pending data. The other end does not read."""
    node = Node()
    taken: asyncio.Queue[Connection] = asyncio.Queue()
    listener = websocket.listen("ws://127.0.0.1:0", taken.put_nowait, token="t")
    end = await websocket.connect(listener.url, token="t")
    end._websocket.transport.pause_reading()  # type: ignore[attr-defined]
    node.peer = Peer(await taken.get(), node.take, on_close=node.on_close)
    while node.peer.pending_bytes < 1_000_000:
        node.peer.post(Fetched("1", Payload(bytes(1_000_000))))
        await asyncio.sleep(0)
    yield node
    end.abort()
    with pytest.raises(ConnectionLostError):
        await anext(received(end))
    await listener.close()


async def test_a_peer_that_does_not_read_is_disconnected(stuck, monkeypatch):
    monkeypatch.setattr(peer_module, "_STALLED_BYTES", 1000)
    monkeypatch.setattr(peer_module, "_STALLED_S", 0.01)
    stuck.peer.post(Done("1"))
    await stuck.until(lambda: bool(stuck.closed))


async def test_a_node_that_was_dialled_may_be_too_busy_to_read(stuck, monkeypatch):
    monkeypatch.setattr(peer_module, "_STALLED_BYTES", 1000)
    monkeypatch.setattr(peer_module, "_STALLED_S", 0)
    stuck.peer.dialled = True

    stuck.peer.post(Done("1"))
    for _ in range(10):
        await asyncio.sleep(0)

    assert not stuck.peer.connection._websocket.transport.is_closing()
    stuck.peer.abort()


async def test_a_peer_that_reads_slowly_is_not_disconnected(stuck, monkeypatch):
    monkeypatch.setattr(peer_module, "_STALLED_BYTES", 1000)
    monkeypatch.setattr(peer_module, "_SLOWEST_BYTES", 1000)
    taken_bytes = stuck.peer._sent_bytes - stuck.peer.pending_bytes
    stuck.peer._cut_if_stalled(taken_bytes - 1000)  # As if the peer had read 1000 bytes since the last check.
    assert not stuck.peer.connection._websocket.transport.is_closing()
    stuck.peer.abort()


async def test_a_peer_that_reads_too_slowly_is_disconnected(stuck, monkeypatch):
    monkeypatch.setattr(peer_module, "_STALLED_BYTES", 1000)
    taken_bytes = stuck.peer._sent_bytes - stuck.peer.pending_bytes
    stuck.peer._cut_if_stalled(taken_bytes - 1000)
    await stuck.until(lambda: bool(stuck.closed))


async def test_a_peer_with_too_much_pending_data_is_disconnected_at_once(stuck, monkeypatch):
    monkeypatch.setattr(peer_module, "_MAX_PENDING_BYTES", 20_000_000)
    stuck.peer.post(Fetched("2", Payload(bytes(30_000_000))))  # It is not copied, so it does not count.
    assert not stuck.peer.connection._websocket.transport.is_closing()
    for number in range(3, 60):
        stuck.peer.post(Fetched(str(number), Payload(bytes(500_000))))
    await stuck.until(lambda: bool(stuck.closed))
    assert stuck.peer.pending_bytes == 0


async def test_closing_with_pending_chunks_does_not_wait_for_a_peer_that_does_not_read(stuck, monkeypatch):
    monkeypatch.setattr(websocket, "_CLOSE_TIMEOUT_S", 0.01)
    monkeypatch.setattr(peer_module, "_CLOSE_S", 0.01)
    stuck.peer.post(Fetched("2", Payload(bytes(20_000_000))))
    await stuck.peer.close()
    assert stuck.closed == [stuck.peer]


@pytest.mark.slow
async def test_closing_does_not_wait_for_a_peer_that_does_not_read(stuck, monkeypatch):
    monkeypatch.setattr(websocket, "_CLOSE_TIMEOUT_S", 0.01)
    await stuck.peer.close()
    assert stuck.closed == [stuck.peer]


# --- large values ---------------------------------------------------------------------------------------------------


BIG = bytes(range(256)) * 40_000


async def test_a_big_value_arrives_whole(ends):
    one, other = ends
    one.peer.post(Fetched("1", Payload(BIG)))
    (message,) = await other.has(1)
    assert message.value.value() == BIG


async def test_closing_sends_big_values_too(ends):
    one, other = ends
    one.peer.post(Fetched("1", Payload(BIG)))
    await one.peer.close()
    (message,) = await other.has(1)
    assert message.value.value() == BIG


def no_memory(*_: object) -> NoReturn:
    """Replaces OutgoingMemory, so that large messages are sent in chunks, as between two machines."""
    raise OSError


async def test_a_large_value_is_sent_in_chunks_if_there_is_no_shared_memory(ends, monkeypatch):
    monkeypatch.setattr(peer_module, "OutgoingMemory", no_memory)
    one, other = ends
    one.peer.post(Fetched("1", Payload(BIG)))
    (message,) = await other.has(1)
    assert message.value.value() == BIG


@pytest.fixture
async def over_ws() -> AsyncIterator[tuple[Node, Node]]:
    """Two nodes that are connected by a websocket."""
    async with AsyncExitStack() as stack:
        taken: asyncio.Queue[Connection] = asyncio.Queue()
        listener = websocket.listen("ws://127.0.0.1:0", taken.put_nowait, token="t")
        stack.push_async_callback(listener.close)
        nodes = Node(), Node()
        connections = await websocket.connect(listener.url, token="t"), await taken.get()
        for node, connection in zip(nodes, connections, strict=True):
            node.peer = Peer(connection, node.take, on_close=node.on_close)
            stack.push_async_callback(node.peer.close)
        yield nodes


async def test_small_messages_overtake_large_values_of_other_requests(over_ws):
    one, other = over_ws
    one.peer.post(Fetched("1", Payload(BIG)))
    one.peer.post(Describe("1"))
    one.peer.post(Goodbye(NodeName("last")))
    one.peer.post(Describe("2"))
    first, second, third, last = await other.has(4)
    assert first == Describe("2")
    assert second.value.value() == BIG
    assert (third, last) == (Describe("1"), Goodbye(NodeName("last")))


async def test_shared_memory_is_used_again_and_then_released(over_ws, monkeypatch):
    created: list[OutgoingMemory] = []

    class Counted(OutgoingMemory):
        def __init__(self, name: str) -> None:
            super().__init__(name)
            created.append(self)

    monkeypatch.setattr(peer_module, "OutgoingMemory", Counted)
    one, other = over_ws
    for number in range(1, 4):
        one.peer.post(Fetched("1", Payload(BIG * number)))
        (message,) = await other.has(1)
        assert message.value.value() == BIG * number
        del message
        other.messages.clear()
    one.peer.abort()
    await one.until(lambda: bool(one.closed))

    assert len(created) == 1
    with pytest.raises(OSError, match="descriptor"):
        os.fstat(created[0].descriptor)


async def test_the_same_large_reply_is_sent_once_if_it_is_posted_twice(over_ws):
    one, other = over_ws
    one.peer.post(Fetched("1", Payload(BIG)))
    one.peer.post(Fetched("1", Payload(BIG)))
    one.peer.post(Describe("1"))
    first, second = await other.has(2)
    assert (type(first), second) == (Fetched, Describe("1"))


async def test_a_request_is_repeated_until_its_reply_comes(over_ws, monkeypatch):
    monkeypatch.setattr(peer_module, "_REPEAT_S", 0.01)
    one, other = over_ws
    asked = asyncio.create_task(one.peer.request(Describe("1")))
    await other.has(3)
    other.peer.post(Described("1", ClusterId("c"), NodeName("n"), ()))
    assert (await asked).u == "1"


async def test_a_request_is_repeated_although_a_large_frame_from_the_other_end_never_ends(over_ws, monkeypatch):
    monkeypatch.setattr(peer_module, "_REPEAT_S", 0.01)
    monkeypatch.setattr(peer_module, "_PIECE_S", 0.01)
    one, other = over_ws
    other.peer.connection.send(next(chunks(codec.parts(Fetched("0", Payload(BIG))), 1)))
    other.peer.post(Describe("after the chunk"))
    await one.has(1)

    asked = asyncio.create_task(one.peer.request(Describe("1")))
    await other.has(3)
    other.peer.post(Described("1", ClusterId("c"), NodeName("n"), ()))
    assert (await asked).u == "1"


async def test_chunks_of_large_values_are_interleaved(over_ws, monkeypatch):
    monkeypatch.setattr(peer_module, "OutgoingMemory", no_memory)
    one, other = over_ws
    one.peer.post(Fetched("longer", Payload(BIG * 3)))
    one.peer.post(Fetched("shorter", Payload(BIG)))
    assert [message.u for message in await other.has(2)] == ["shorter", "longer"]


async def test_a_value_that_is_too_large_is_an_error_and_the_connection_stays_open(over_ws):
    one, other = over_ws
    one.peer.connection.max_stream_bytes = 5_000_000
    with pytest.raises(UnserialisableResultError, match=r"\d+ bytes exceed the limit .*: 5000000"):
        one.peer.post(Fetched("1", Payload(BIG)))
    one.peer.post(Describe("2"))
    assert await other.has(1) == [Describe("2")]


async def test_if_the_connection_is_lost_a_pending_large_value_is_discarded(over_ws):
    one, other = over_ws
    one.peer.post(Fetched("1", Payload(BIG)))
    other.peer.abort()
    await one.until(lambda: bool(one.closed))
    assert one.peer.pending_bytes == 0


async def test_chunks_that_are_invalid_are_rejected_and_the_connection_stays(over_ws):
    one, other = over_ws
    one.peer.connection.send(b"\xc1\x02\x00\x00" + bytes(5) + bytes(30))
    one.peer.post(Describe("2"))
    (refused,) = await one.has(1)
    assert isinstance(refused.error.value(), ProtocolError)
    assert await other.has(1) == [Describe("2")]


async def test_a_client_without_the_token_cannot_send_chunks(over_ws):
    one, other = over_ws
    other.peer.connection.trusted = False
    for chunk in chunks(codec.parts(Fetched("1", Payload(BIG))), 1):
        one.peer.connection.send(chunk)
    one.peer.connection.send(codec.encode(Describe("2"), text=True))
    refusals = await one.has(3)
    assert all("require the token" in str(refused.error.value()) for refused in refusals)
    assert await other.has(1) == [Describe("2")]
    assert other.peer._assembly._open == {}


async def test_an_invalid_message_in_chunks_is_refused_with_its_u(over_ws):
    one, _ = over_ws
    head = msgspec.msgpack.encode({"kind": "nonsense", "u": "7", "text": "x" * 5_000_000})
    frame = struct.pack("<4sIII", b"\xc1\x01\x00\x00", len(head), 0, 0) + head
    for chunk in chunks((frame,), 1):
        one.peer.connection.send(chunk)
    (refused,) = await one.has(1)
    assert refused.u == "7"


async def test_a_message_arrives_if_even_its_announcement_counts_as_large(ends, monkeypatch):
    monkeypatch.setattr(peer_module, "_COPIED_BYTES", 70)
    one, other = ends
    one.peer.post(Fetched("1", Payload(b"x" * 2000)))
    (message,) = await other.has(1)
    assert message.value.value() == b"x" * 2000
