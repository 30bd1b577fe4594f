"""What two nodes do when their connection is lost, or busy with large results. Real nodes, in virtual time."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Coroutine
from typing import Any

import pytest

from mpreg_lab.errors import ConnectError, ConnectionLostError, StepNotFinishedError
from mpreg_lab.node.node import Node
from mpreg_lab.node.peers.gossip import HEARTBEATS
from mpreg_lab.protocol.messages import Announce, Calls, Fetch, Forget, Member, Message, Welcome
from mpreg_lab.testing.clock import VirtualClock
from mpreg_lab.transport.base import Connection, MemoryConnection, OnEnd, OnFrame, Receiver
from mpreg_lab.types import ClusterId, NodeName, RunId, StepName
from mpreg_lab.values.payload import Payload

A, B = NodeName("a"), NodeName("b")
RUN, STEP = RunId("r"), StepName("s")
VALUE = Payload(42)


class Pair:
    """Node b, which has joined node a. `on_frame` can intercept the messages that either end of a connection sends."""

    def __init__(self) -> None:
        self.on_frame: Callable[[Wire, Any], bool] = lambda _, __: False
        """Whether a message does not arrive."""
        self.nodes = {name: Node(name, cluster_id=ClusterId("lab"), dial=self.dial, slots=1) for name in (A, B)}
        self.wires: list[Wire] = []
        self.dead: set[NodeName] = set()

    async def dial(self, member: Member) -> Connection:
        if member.name in self.dead:
            raise ConnectError("nothing listens there")
        ours, theirs = (Wire(end, self) for end in MemoryConnection.pair())
        self.wires += [ours, theirs]
        self.nodes[member.name].accept(theirs)
        return ours

    async def __aenter__(self) -> Pair:
        await self.b.join(await self.dial(self.a.member))
        return self

    async def __aexit__(self, *_: object) -> None:
        await asyncio.gather(*(node.stop() for name, node in self.nodes.items() if name not in self.dead))

    @property
    def a(self) -> Node:
        return self.nodes[A]

    @property
    def b(self) -> Node:
        return self.nodes[B]

    def kill(self, name: NodeName) -> None:
        self.dead.add(name)
        self.nodes[name].kill()


class Wire(Connection):
    """One end of a connection that passes messages by reference."""

    carries_objects = True

    def __init__(self, inner: Connection, pair: Pair) -> None:
        self.peer_name = inner.peer_name
        self._inner, self._pair = inner, pair

    def send(self, frame: Any) -> None:
        if not self._pair.on_frame(self, frame):
            self._inner.send(frame)

    def receive(self, on_frame: OnFrame, on_end: OnEnd, receiver: Receiver | None = None) -> None:
        self._inner.receive(on_frame, on_end)

    @property
    def pending_bytes(self) -> int:
        return self._inner.pending_bytes

    async def close(self) -> None:
        await self._inner.close()

    def abort(self) -> None:
        self._inner.abort()


def at_first(kind: type[Message], happens: Callable[[Wire, Any], None]) -> Callable[[Wire, Any], bool]:
    """Intercept only the first message of a kind."""
    seen: list[Wire] = []

    def on_frame(wire: Wire, message: Any) -> bool:
        if not isinstance(message, kind) or seen:
            return False
        seen.append(wire)
        happens(wire, message)
        return True

    return on_frame


def breaks(wire: Wire, _: Any) -> None:
    """Lose the message, and abort its connection."""
    wire.abort()


def ends(wire: Wire, message: Any) -> None:
    """Deliver the message, and close its connection at once."""
    wire._inner.send(message)
    with contextlib.suppress(StopIteration):
        wire._inner.close().send(None)


def breaks_at_each(kind: type[Message]) -> Callable[[Wire, Any], bool]:
    """Abort the connection at each message of a kind."""

    def on_frame(wire: Wire, message: Any) -> bool:
        if isinstance(message, kind):
            wire.abort()
        return isinstance(message, kind)

    return on_frame


def in_virtual_time(work: Coroutine[Any, Any, None]) -> None:
    VirtualClock().run_coroutine(work)


def test_a_result_is_requested_again_after_the_connection_was_lost():
    async def scenario() -> None:
        async with Pair() as pair:
            pair.b.calls.values.put(RUN, STEP, VALUE)
            pair.on_frame = at_first(Fetch, breaks)

            assert await pair.a.sender.fetch(B, RUN, STEP) == VALUE

    in_virtual_time(scenario())


def test_a_result_is_fetched_though_the_new_connection_closes_after_its_handshake():
    async def scenario() -> None:
        async with Pair() as pair:
            pair.b.calls.values.put(RUN, STEP, VALUE)
            faults = at_first(Fetch, breaks), at_first(Welcome, ends)
            pair.on_frame = lambda wire, message: any(on_frame(wire, message) for on_frame in faults)

            assert await pair.a.sender.fetch(B, RUN, STEP) == VALUE

    in_virtual_time(scenario())


def test_a_result_is_not_requested_again_from_a_dead_node():
    async def scenario() -> None:
        async with Pair() as pair:
            pair.kill(B)

            with pytest.raises(ConnectionError):
                await pair.a.sender.fetch(B, RUN, STEP)

            assert pair.a.peers.own_members == (pair.a.member,)

    in_virtual_time(scenario())


def test_a_result_is_requested_for_a_limited_time_if_only_other_nodes_reach_its_node():
    async def scenario() -> None:
        async with Pair() as pair:
            pair.on_frame = breaks_at_each(Fetch)
            began_s = asyncio.get_running_loop().time()

            with pytest.raises(ConnectionLostError):
                await pair.a.sender.fetch(B, RUN, STEP)

            assert 5.0 < asyncio.get_running_loop().time() - began_s < 10.0
            assert pair.b.member in pair.a.peers.own_members

    in_virtual_time(scenario())


def test_results_are_kept_after_a_lost_connection_but_not_after_the_death_of_the_requesting_node():
    async def scenario() -> None:
        async with Pair() as pair:
            # Not through its sender: a has no such run, and would let b discard its results when the link returns.
            pair.a.peers.post(B, Calls(RUN, ()))
            pair.b.calls.values.put(RUN, STEP, VALUE)
            await pair.a.peers.ask(B, Announce("1", pair.a.member))  # When the reply arrives, b has received the calls.
            for wire in pair.wires:
                wire.abort()

            assert await pair.a.sender.fetch(B, RUN, STEP) == VALUE

            pair.kill(A)
            await asyncio.sleep(10.0)  # In virtual time. Meanwhile, b detects that a is dead.
            assert pair.b.peers.own_members == (pair.b.member,)
            with pytest.raises(StepNotFinishedError):
                pair.b.calls.held(RUN, STEP)

    in_virtual_time(scenario())


def test_a_node_that_sends_messages_is_not_suspected_though_its_heartbeats_are_lost(
    monkeypatch,
):
    async def scenario() -> None:
        async with Pair() as pair:
            noticed: list[str] = []
            monkeypatch.setattr(pair.a.runs, "record_fault", lambda fault: noticed.append(fault.text))
            # There is no reply to Fetch while a large result is being sent.
            pair.on_frame = lambda _, message: isinstance(message, (*HEARTBEATS, Fetch))
            owed: asyncio.Future[Message] = asyncio.ensure_future(pair.a.peers.ask(B, Fetch("1", RUN, STEP)))
            for _ in range(60):
                await asyncio.sleep(0.3)
                for node, other in ((pair.a, B), (pair.b, A)):
                    node.peers.tell(other, Forget(RunId("another")))

            assert noticed == []
            assert pair.b.member in pair.a.peers.own_members
            owed.cancel()

    in_virtual_time(scenario())
