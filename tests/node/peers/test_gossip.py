from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack
from typing import Any

import pytest

from mpreg_lab.errors import ConnectError
from mpreg_lab.node.node import Node
from mpreg_lab.protocol.messages import Beat, Member, Ping, Refused
from mpreg_lab.transport import websocket
from mpreg_lab.transport.base import Connection, MemoryConnection, OnEnd, OnFrame, Receiver
from mpreg_lab.transport.websocket import Listener
from mpreg_lab.types import ClusterId, FunctionName, NodeName
from tests.support.waiting import until_async
from tests.transport.conformance import take

LAB = ClusterId("lab")


class Lab:
    """Nodes that listen on one event loop, and the network between them."""

    def __init__(self, stack: AsyncExitStack) -> None:
        self.url = "ws://127.0.0.1:0"
        self.nodes: dict[str, Node] = {}
        self.listeners: dict[str, Listener] = {}
        self.deaf: set[str] = set()
        self._stack = stack

    async def start(self, name: str, *, join: str | None = None) -> Node:
        async def dial(member: Member) -> Connection:
            connection = await websocket.connect(member.url, token="t")
            return Flaky(connection, lambda: bool({name, member.name} & self.deaf))

        node = Node(NodeName(name), cluster_id=LAB, dial=dial, slots=1)

        def accept(connection: Connection) -> None:
            node.accept(Flaky(connection, lambda: name in self.deaf))

        listener = websocket.listen(self.url, accept, token="t")
        node.peers.change(url=listener.url)
        self._stack.push_async_callback(self.stop, name, node)
        self.nodes[name], self.listeners[name] = node, listener
        if join is not None:
            await node.join(self.nodes[join].member.url)
        return node

    async def stop(self, name: str, node: Node) -> None:
        if self.nodes.get(name) is node:
            del self.nodes[name]
            await self.listeners[name].close()
        await node.stop()

    async def kill(self, name: str) -> None:
        """Simulate the death of a process: its listener and its sockets are closed."""
        await self.listeners[name].close()
        self.nodes.pop(name).kill()

    def hang(self, name: str) -> None:
        """Simulate a stopped process: its sockets stay open, but no messages arrive or leave."""
        self.deaf.add(name)

    async def all_know(self, *names: str) -> None:
        await until_async(
            lambda: all({m.name for m in node.members} == set(names) for n, node in self.nodes.items() if n in names)
        )


class Flaky(Connection):
    """A connection that drops all messages while `swallows` returns True."""

    def __init__(self, inner: Connection, swallows: Callable[[], bool]) -> None:
        self.inner = inner
        self.peer_name = inner.peer_name
        self.carries_objects = inner.carries_objects
        self._swallows = swallows

    def send(self, frame: Any) -> None:
        if not self._swallows():
            self.inner.send(frame)

    def receive(self, on_frame: OnFrame, on_end: OnEnd, receiver: Receiver | None = None) -> None:
        self.inner.receive(lambda frame: None if self._swallows() else on_frame(frame), on_end)

    @property
    def pending_bytes(self) -> int:
        return self.inner.pending_bytes

    async def close(self) -> None:
        await self.inner.close()

    def abort(self) -> None:
        self.inner.abort()


@pytest.fixture
async def lab() -> AsyncIterator[Lab]:
    async with AsyncExitStack() as stack:
        yield Lab(stack)


async def three(lab: Lab) -> None:
    await lab.start("a")
    await lab.start("b", join="a")
    await lab.start("c", join="b")
    await lab.all_know("a", "b", "c")


async def test_a_node_can_join_through_any_member(lab: Lab):
    await three(lab)
    await lab.start("d", join="c")

    await lab.all_know("a", "b", "c", "d")


async def test_a_killed_node_is_lost_to_all(lab: Lab):
    await three(lab)

    await lab.kill("b")

    await lab.all_know("a", "c")


async def test_a_node_that_hangs_is_lost_and_routable_again_when_it_is_back(lab: Lab):
    await three(lab)

    lab.hang("b")
    await until_async(lambda: len(lab.nodes["a"].members) == 2)
    lab.deaf.clear()

    await lab.all_know("a", "b", "c")


async def test_a_node_that_leaves_is_removed_without_being_suspected(lab: Lab):
    await three(lab)

    await lab.stop("b", lab.nodes["b"])

    await lab.all_know("a", "c")


async def test_a_restarted_node_rejoins_under_its_name(lab: Lab):
    await three(lab)
    await lab.kill("b")
    await lab.all_know("a", "c")

    again = await lab.start("b", join="a")

    await lab.all_know("a", "b", "c")
    assert {m.url for m in lab.nodes["c"].members if m.name == "b"} == {again.member.url}


async def test_a_restarted_node_replaces_the_earlier_one_though_its_death_was_not_detected(lab: Lab):
    await three(lab)
    await lab.kill("b")

    again = await lab.start("b", join="a")

    await until_async(lambda: {m.url for m in lab.nodes["c"].members if m.name == "b"} == {again.member.url})


async def test_functions_that_are_registered_reach_all_nodes(lab: Lab):
    await three(lab)

    def answer() -> int:
        return 42

    # This update is not announced: it spreads by rumour.
    lab.nodes["b"].register(answer)

    def has_answer(node: Node) -> bool:
        return any("answer" in {info.name for info in m.functions} for m in node.members if m.name == "b")

    await until_async(lambda: all(map(has_answer, lab.nodes.values())))
    lab.nodes["b"].unregister(FunctionName("answer"))
    await until_async(lambda: not any(map(has_answer, lab.nodes.values())))


async def test_a_node_can_start_before_the_node_that_it_joins(lab: Lab):
    await lab.start("a")
    url = lab.nodes["a"].member.url
    await lab.kill("a")
    early = await lab.start("b")
    joining = asyncio.ensure_future(early.join(url))
    await asyncio.sleep(0)

    lab.url = url
    await lab.start("a")
    await joining

    await lab.all_know("a", "b")


async def test_joining_an_address_where_nothing_listens_fails_after_the_timeout():
    async with AsyncExitStack() as stack:
        lab = Lab(stack)
        node = await lab.start("a")

        with pytest.raises(ConnectError, match="nothing listens"):
            await node.join("ws://127.0.0.1:1", timeout_s=0.0)


async def test_closed_heartbeat_connections_are_reopened_and_no_node_is_lost(lab: Lab):
    await three(lab)
    losses: list[str] = []
    node = lab.nodes["a"]
    node.peers._lose = losses.append  # type: ignore[assignment,method-assign]

    for peer in list(node.peers._gossip._nodes):
        peer.abort()
    await until_async(lambda: bool(node.peers._gossip._peers))
    await lab.all_know("a", "b", "c")

    assert losses == []


async def test_a_restarted_node_is_not_lost_because_its_earlier_process_refused_a_connection():
    former, again = (Member(NodeName("b"), "ws://b", generation=generation) for generation in (1, 2))
    dialled: list[Member] = []
    refusal = asyncio.Event()

    async def dial(member: Member) -> Connection:
        dialled.append(member)
        await (refusal if member == former else asyncio.Event()).wait()
        raise ConnectError("nothing listens there")

    node = Node(NodeName("a"), cluster_id=LAB, dial=dial, slots=1)
    node.peers.learn([former])
    await until_async(lambda: dialled == [former])

    node.peers.learn([again])
    refusal.set()
    await until_async(lambda: dialled == [former, again])

    assert again in node.peers.members
    node.kill()


async def test_heartbeats_of_another_cluster_are_refused():
    async with AsyncExitStack() as stack:
        lab = Lab(stack)
        node = await lab.start("a")
        ours, theirs = MemoryConnection.pair()
        node.accept(theirs)

        ours.send(Beat(ClusterId("another"), NodeName("x")))
        ours.send(Ping(NodeName("x"), NodeName("a"), 1, 0))

        assert [type(reply) for reply in await take(ours, 2)] == [Refused, Refused]


async def test_a_single_node_schedules_no_heartbeats():
    async with AsyncExitStack() as stack:
        node = await Lab(stack).start("a")

        assert node.peers._gossip._alarm is None
