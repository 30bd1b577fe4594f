"""MPREG nodes in an mpreg_lab cluster, and mpreg_lab nodes in an MPREG cluster, over real websockets."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator, Callable
from typing import Any

import pytest
from websockets.asyncio.client import connect

from mpreg_lab.client.aio import AsyncClient
from mpreg_lab.errors import ClusterError, NodeLostError, RoutingError, UnserialisableArgumentError
from mpreg_lab.node.mpreg import mpreg_peers as foreign
from mpreg_lab.node.node import Node
from mpreg_lab.protocol.messages import Member
from mpreg_lab.transport import websocket
from mpreg_lab.transport.base import Connection
from mpreg_lab.types import ClusterId, NodeName, Resource, StepName
from mpreg_lab.workflow.model import Ref, Step, Workflow
from tests.node.mpreg.mpreg_node import MpregNode, ask, is_hello


async def no_dial(member: Member) -> Connection:
    raise AssertionError(f"nobody should dial {member.name}")


@pytest.fixture
async def node() -> AsyncIterator[Node]:
    node = Node(NodeName("ours"), [Resource("x")], cluster_id=ClusterId("c1"), dial=no_dial)
    listener = websocket.listen("ws://127.0.0.1:0", node.accept, token="t", guests=True)
    node.peers.change(url=listener.url)
    node.register(lambda value: {"ours": value}, name="wrap", resources=[Resource("x")])
    yield node
    await listener.close()
    await node.stop()


@pytest.fixture
async def client(node: Node) -> AsyncIterator[AsyncClient]:
    async with AsyncClient(node.member.url, token="t") as client:
        yield client


@pytest.fixture
async def theirs(node: Node) -> AsyncIterator[MpregNode]:
    """An MPREG node that has joined the cluster."""

    def fail() -> None:
        raise ValueError

    functions: dict[str, Callable[..., Any]] = {
        "double": lambda value: 2 * value,
        "fail": fail,
        "excuse": lambda: {"error": "no luck", "command": "excuse", "error_type": "RuntimeError"},
        "echo": lambda value: ["theirs", value],
    }
    async with MpregNode("c1", functions) as theirs:
        await theirs.hello(node.member.url, list(functions), ["gpu"])
        await theirs.heard(is_hello(["echo", "echos", "wrap"], ["x"]))
        yield theirs


def names(node: Node) -> list[str]:
    return [member.name for member in node.members]


async def test_a_node_that_sends_hello_becomes_a_member_and_gets_a_connection_back(node: Node, theirs: MpregNode):
    member = node.members[-1]

    assert (member.name, member.url, member.resources) == (f"{theirs.url} (gpu)", theirs.url, ("gpu",))
    assert [info.name for info in member.functions] == ["double", "fail", "excuse", "echo"]


async def test_hello_is_sent_once_for_each_set_of_resources(node: Node, theirs: MpregNode):
    node.register(lambda: 1, name="plain")
    await theirs.heard(is_hello(["echo", "echos", "wrap", "plain"], ["x"]))

    said = [frame["server"] for frame in theirs.frames if frame["role"] == "server"]
    assert [hello["advertised_urls"] for hello in said] == [[node.member.url]] * 2
    node.register(lambda: 1, name="narrow", resources=[Resource("z")])
    await theirs.heard(is_hello(["narrow"], ["z"]))


async def test_each_set_of_resources_is_a_member_of_its_own(node: Node, client: AsyncClient):
    async with MpregNode("c1", {"f": lambda: "f", "g": lambda: "g"}) as theirs:
        await theirs.hello(node.member.url, ["f"], ["gpu"], more=(["g"], ["ram"]))
        await theirs.heard(is_hello(["echo", "echos", "wrap"], ["x"]))

        assert names(node)[1:] == [f"{theirs.url} (gpu)", f"{theirs.url} (ram)"]
        run = await client.run(Workflow([Step("a", "f", resources="gpu"), Step("b", "g", resources="ram")]))
        assert run.results == {"a": "f", "b": "g"}
        with pytest.raises(RoutingError):
            await client.run(Workflow([Step("a", "f", resources="ram")]))
    assert not [frame for frame in theirs.frames if frame["role"] == "internal-rpc" and frame["results"]]


async def test_steps_run_on_both_kinds_of_nodes_and_refer_to_each_other(client: AsyncClient, theirs: MpregNode):
    run = await client.run(
        Workflow([Step("a", "wrap", (3,)), Step("b", "double", (Ref("a")["ours"],)), Step("c", "wrap", (Ref("b"),))])
    )

    assert run.results == {"c": {"ours": 6}}
    assert run.record.steps[StepName("b")].node == f"{theirs.url} (gpu)"


async def test_mpreg_lab_nodes_are_preferred(client: AsyncClient, theirs: MpregNode):
    assert await client.call("echo", (1, 2)) == (1, 2)


async def test_a_node_that_closes_the_connection_during_a_call_is_lost_at_once(client: AsyncClient, theirs: MpregNode):
    with pytest.raises(NodeLostError, match="may or may not have run"):
        await client.call("fail")


async def test_an_error_as_a_reply_fails_the_step(client: AsyncClient, theirs: MpregNode):
    with pytest.raises(RuntimeError, match="no luck"):
        await client.call("excuse")


async def test_an_argument_that_json_does_not_support_is_an_error(client: AsyncClient, theirs: MpregNode):
    with pytest.raises(UnserialisableArgumentError, match="type set cannot be converted to JSON"):
        await client.call("double", {1})
    assert not [frame for frame in theirs.frames if frame["role"] == "internal-rpc"]


async def test_a_node_that_died_is_removed_and_rejoins_with_its_new_functions(
    node: Node, client: AsyncClient, theirs: MpregNode
):
    port = int(theirs.url.rpartition(":")[2])
    await theirs.die()
    with pytest.raises(RoutingError):
        await client.call("double", 1)

    theirs.frames.clear()
    await theirs.listen(port)
    theirs.functions = {"triple": lambda value: 3 * value}
    await theirs.heard(is_hello(["echo", "echos", "wrap"], ["x"]))
    await theirs.hello(node.member.url, ["triple"], [])

    assert await client.call("triple", 2) == 6
    with pytest.raises(RoutingError):
        await client.call("double", 1)


async def test_goodbye_removes_the_functions_offered_on_that_connection(node: Node, theirs: MpregNode):
    reply = await theirs.say({"role": "server", "server": {"what": "GOODBYE"}, "u": "g"})

    assert reply == {"r": "GONE", "error": None, "u": "g"}
    assert names(node) == ["ours"]


async def test_hello_from_another_cluster_is_rejected_and_registers_nothing(node: Node):
    async with MpregNode("c2", {"f": lambda: 1}) as theirs:
        reply = await theirs.hello(node.member.url, ["f"], [])

        assert reply["error"]["code"] == 1005
        assert names(node) == ["ours"]
        async with asyncio.timeout(30):
            await theirs._dialled[0].wait_closed()
        assert theirs.frames == []


async def test_gossip_lists_all_live_nodes(node: Node, theirs: MpregNode):
    async with MpregNode("c1") as third:
        await third.hello(node.member.url, ["f"], ["r"])

        def introduces(frame: dict[str, Any]) -> bool:
            return third.url in [peer["url"] for peer in frame.get("peers", ())]

        gossip = await theirs.heard(introduces)

    assert gossip["cluster_id"] == "c1"
    told = {peer["url"]: peer for peer in gossip["peers"]}
    assert told.keys() == {node.member.url, theirs.url, third.url}
    assert len({peer["last_seen"] for peer in gossip["peers"]}) == 1
    assert (told[third.url]["funs"], told[third.url]["locs"]) == (["f"], ["r"])


async def test_a_node_listed_in_gossip_gets_a_connection(node: Node):
    async with MpregNode("c1") as unknown, connect(node.member.url) as stranger:
        peer = {"url": unknown.url, "funs": [], "locs": [], "last_seen": 1.0, "cluster_id": "c1"}
        await stranger.send(json.dumps({"role": "gossip", "peers": [peer], "u": "g", "cluster_id": "c1"}))

        await unknown.heard(is_hello(["echo", "echos", "wrap"], ["x"]))


async def test_gossip_from_another_cluster_is_ignored(node: Node):
    async with MpregNode("c1") as unknown, connect(node.member.url) as stranger:
        peer = {"url": unknown.url, "funs": [], "locs": [], "last_seen": 1.0, "cluster_id": "c2"}
        for cluster_id in ("c1", "c2"):
            await stranger.send(json.dumps({"role": "gossip", "peers": [peer], "u": "g", "cluster_id": cluster_id}))
        await ask(stranger, {"role": "server", "server": {"what": "STATUS"}, "u": "s"})

        assert node.mpreg._known == {}


async def test_a_cluster_can_join_an_mpreg_cluster(node: Node, client: AsyncClient):
    async with MpregNode("c1", {"f": lambda: "theirs"}) as theirs:
        await asyncio.gather(client.meet(theirs.url), theirs.hello(node.member.url, ["f"], []))

        assert await client.call("f") == "theirs"


async def test_joining_a_cluster_with_another_id_is_an_error(client: AsyncClient):
    async with MpregNode("c2") as theirs:
        with pytest.raises(ClusterError, match="does not belong to 'c1'"):
            await client.meet(theirs.url)


async def test_calls_from_mpreg_nodes_run_concurrently_and_always_get_a_reply(node: Node, theirs: MpregNode):
    release = asyncio.Event()

    async def wait() -> str:
        await release.wait()
        return "waited"

    def fail() -> None:
        raise ValueError("no luck")

    node.register(wait)
    node.register(fail)
    node.register(lambda: {1}, name="a_set")
    node.register(release.set, name="release")

    def call(u: str, function: str, *args: Any) -> str:
        results = {"v": "never put anywhere"}
        frame = {"role": "internal-rpc", "command": function, "args": args, "kwargs": {}, "results": results, "u": u}
        return json.dumps(frame)

    async with connect(node.member.url) as connection:
        for frame in (call("1", "wait"), call("2", "fail"), call("3", "a_set"), call("4", "nope")):
            await connection.send(frame)
        await connection.send(call("5", "wrap", "v"))
        answers = [json.loads(await connection.recv()) for _ in range(4)]
        await connection.send(call("6", "release"))
        answers += [json.loads(await connection.recv()) for _ in range(2)]

    said = {answer["u"]: answer["answer"] for answer in answers}
    assert said["1"] == "waited"
    assert said["2"] == {"error": "no luck", "command": "fail", "error_type": "ValueError"}
    assert said["3"]["error_type"] == "UnserialisableResultError"
    assert said["4"]["error"] == "Command not found: nope"
    assert said["5"] == {"ours": "v"}
    assert {answer["role"] for answer in answers} == {"internal-answer"}


async def test_a_pending_request_gets_a_reply_when_the_node_stops(node: Node):
    began = asyncio.Event()

    async def wait() -> None:
        began.set()
        await asyncio.Event().wait()

    node.register(wait)
    async with connect(node.member.url) as connection:
        for u in ("1", "2"):
            step = {"name": "a", "fun": "wait", "args": []}
            await connection.send(json.dumps({"role": "rpc", "cmds": [step], "u": u}))
        await began.wait()
        await node.stop()
        replies = [json.loads(await connection.recv()) for _ in range(2)]

    assert {reply["u"]: reply["error"]["code"] for reply in replies} == {"1": 1003, "2": 1003}


async def test_a_node_that_stops_sends_goodbye(node: Node, theirs: MpregNode):
    await node.stop()

    await theirs.heard(lambda frame: frame.get("server") == {"what": "GOODBYE"})


async def test_the_number_of_mpreg_nodes_is_limited(node: Node, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(foreign, "MOST", 1)
    async with MpregNode() as first, MpregNode() as second:
        await first.hello(node.member.url, [], [])
        reply = await second.hello(node.member.url, [], [])

    assert reply["error"]["code"] == 1002
    assert "which is the limit" in reply["error"]["details"]
