"""Calls to functions of MPREG servers since January 2026, which `tests.node.mpreg.mpreg_server` replaces."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Iterator

import pytest
from websockets.asyncio.server import ServerConnection, serve

from mpreg_lab.cluster.local import LocalCluster
from mpreg_lab.errors import (
    ArgumentsError,
    ClusterSpecError,
    ConnectError,
    NodeLostError,
    RemoteError,
    RoutingError,
    UnknownFunctionError,
    UnserialisableArgumentError,
    WorkflowError,
)
from mpreg_lab.node.mpreg.mpreg_servers import SLOTS
from mpreg_lab.types import StepName
from mpreg_lab.view.cluster import cluster_scene
from mpreg_lab.view.cluster_status import Life, NodeState
from mpreg_lab.workflow.model import Ref, Step, Workflow
from tests.node.mpreg.mpreg_node import MpregNode
from tests.node.mpreg.mpreg_server import MpregCluster
from tests.support.waiting import until


class OddError(Exception):
    """An exception that only exists on the server."""


def add(a: int, b: int = 1) -> int:
    """Add two numbers.

    Both are integers.
    """
    return a + b


def fail(kind: str) -> None:
    raise {"ValueError": ValueError("no luck"), "KeyError": KeyError("x"), "OddError": OddError("odd")}[kind]


def lookalike() -> dict[str, str]:
    return {"error": "no luck", "command": "add", "error_type": "KeyError"}


@pytest.fixture
def theirs() -> Iterator[MpregCluster]:
    with MpregCluster() as theirs:
        yield theirs


@pytest.fixture
def ours() -> Iterator[LocalCluster]:
    with LocalCluster(2) as ours:
        ours.register(lambda value: {"ours": value}, name="wrap")
        yield ours


def test_all_servers_are_known_after_join(theirs: MpregCluster, ours: LocalCluster):
    gpu, cpu = theirs.start({"add": add}, ["gpu"]), theirs.start({"fail": fail}, ["cpu"])

    ours.join(gpu.url)

    members = list(ours.nodes.values())[2:]
    assert {member.name: (member.url, member.resources) for member in members} == {
        gpu.url: (gpu.url, ("gpu",)),
        cpu.url: (cpu.url, ("cpu",)),
    }
    infos = {info.name: (info.signature, info.doc) for member in members for info in member.functions}
    assert infos == {
        "add": ("(a: int, b: int = 1) -> int", "Add two numbers.\n\nBoth are integers."),
        "fail": ("(kind: str) -> None", ""),
    }


def test_a_step_on_a_server_waits_for_one_whose_result_has_no_json(theirs: MpregCluster, ours: LocalCluster):
    ours.join(theirs.start({"add": add}).url)
    ours.register(lambda: 1j, name="first")

    run = ours.run(
        Workflow([Step("a", "first"), Step("b", "add", (1,), after="a"), Step("c", "wrap", (0,), after="b")])
    )

    assert (run["b"], run["c"]) == (2, {"ours": 0})
    assert run.record.steps[StepName("b")].plan.needs == ("a",)


def test_servers_of_january_do_not_describe_their_functions(ours: LocalCluster):
    with MpregCluster(describes=False) as theirs:
        ours.join(theirs.start({"add": add}).url)

        assert ours.call("add", 2, b=3) == 5
        assert list(ours.nodes.values())[-1].functions[0].signature == "(...)"


def test_a_call_with_a_seed_is_refused(theirs: MpregCluster, ours: LocalCluster, capsys):
    ours.join(theirs.start({"add": add}).url)

    with pytest.raises(WorkflowError, match="cannot be seeded"):
        ours.options(seed=0).submit("add", 2).result()

    assert "async" not in "".join(capsys.readouterr())
    assert ours.submit("add", 2).result() == 3


def test_one_workflow_uses_functions_of_both_clusters(theirs: MpregCluster, ours: LocalCluster):
    a = theirs.start({"add": add, "where": lambda: "a"}, ["x"])
    b = theirs.start({"add": add, "where": lambda: "b"}, ["y"])
    ours.join(a.url)

    steps = [Step("w", "wrap", (3,)), Step("sum", "add", (Ref("w")["ours"], 4)), Step("last", "wrap", (Ref("sum"),))]
    run = ours.run(Workflow([*steps, *(Step(f"at_{r}", "where", resources={r}) for r in "xy")]))

    assert run.results == {"last": {"ours": 7}, "at_x": "a", "at_y": "b"}
    assert [run.record.steps[name].node for name in ("at_x", "at_y")] == [a.url, b.url]  # type: ignore[index]


def test_exceptions_keep_their_type_and_similar_results_stay_results(theirs: MpregCluster, ours: LocalCluster):
    ours.join(theirs.start({"fail": fail, "lookalike": lookalike, "a_set": lambda: {1}}).url)

    with pytest.raises(ValueError, match="no luck"):
        ours.call("fail", "ValueError")
    with pytest.raises(KeyError) as caught:
        ours.call("fail", "KeyError")
    assert caught.value.args == ("x",)
    with pytest.raises(RemoteError, match="odd") as remote:
        ours.call("fail", "OddError")
    assert remote.value.type_name == "OddError"
    with pytest.raises(TypeError, match="not JSON serializable: set"):
        ours.call("a_set")
    assert ours.call("lookalike") == lookalike()


def test_invalid_calls_fail_before_they_are_sent(theirs: MpregCluster, ours: LocalCluster):
    ours.join(theirs.start({"add": add}).url)

    with pytest.raises(ArgumentsError, match=r"cannot call add\(a: int, b: int = 1\)"):
        ours.call("add", 1, 2, 3)
    with pytest.raises(UnserialisableArgumentError, match="type set cannot be converted to JSON"):
        ours.call("add", {1})
    assert ours.call("add", 1) == 2


def test_the_cluster_view_shows_the_servers_without_actions(theirs: MpregCluster, ours: LocalCluster):
    server = theirs.start({"add": add}, ["gpu"])
    ours.join(server.url)

    status = ours.status()
    shown = status.nodes[-1]
    assert shown.life is Life.MPREG
    assert set(shown.connected) == {"node-1", "node-2"}
    assert status.state(server.url) == NodeState.UP
    drawn = cluster_scene(status).nodes[-1]
    assert drawn.actions == []
    assert "MPREG server" in drawn.note


def test_errors_suggest_only_what_works_for_servers(theirs: MpregCluster, ours: LocalCluster):
    server = theirs.start({"add": add}, ["cpu"])
    ours.join(server.url)

    with pytest.raises(
        RoutingError, match=r"Nodes with 'gpu': none. Register it on an MPREG server with these resources$"
    ):
        ours.run(Workflow([Step("x", "add", (1,), resources={"gpu"})]))
    with pytest.raises(ClusterSpecError, match="is an MPREG server"):
        ours.faults.cut("node-1", server.url)
    assert ours.faults.log == ()


def test_a_function_that_is_registered_later_can_be_called(theirs: MpregCluster, ours: LocalCluster):
    first, second = theirs.start({}), theirs.start({})
    ours.join(first.url)
    with pytest.raises(UnknownFunctionError):
        ours.call("late")

    second.register("late", lambda: "late")

    until(lambda: "late" in {info.name for member in ours.nodes.values() for info in member.functions})
    assert ours.call("late") == "late"


def test_a_step_on_a_killed_server_fails_or_is_repeated_on_another_one(theirs: MpregCluster, ours: LocalCluster):
    began, release = threading.Event(), asyncio.Event()

    async def wait(is_fragile: bool = False) -> str:
        if is_fragile:  # The other steps can overtake it.
            began.set()
        await release.wait()
        return "released"

    first, second = theirs.start({"wait": wait}), theirs.start({"wait": lambda is_fragile=False: "second"})
    ours.join(second.url)
    fragile = ours.submit(Workflow([Step("x", "wait", (True,), node=first.url)]))
    repeated = ours.submit(Workflow([Step("x", "wait", retries=1), Step("y", "wait", retries=1)]))
    began.wait()
    first.kill()

    with pytest.raises(NodeLostError, match="may or may not have run"):
        fragile.wait()
    assert repeated.wait().results == {"x": "second", "y": "second"}
    assert first.url not in ours.nodes


def test_a_server_that_restarts_is_used_again(theirs: MpregCluster, ours: LocalCluster):
    first = theirs.start({"old": lambda: 1})
    ours.join(first.url)
    first.kill()
    until(lambda: first.url not in ours.nodes)
    with pytest.raises(RoutingError):
        ours.call("old")

    theirs.start({"new": lambda: 2}, port=int(first.url.rpartition(":")[2]))

    until(lambda: first.url in ours.nodes)
    assert ours.call("new") == 2
    with pytest.raises(RoutingError):
        ours.call("old")


def test_a_server_that_has_ended_before_join_is_used_when_it_is_back(theirs: MpregCluster, ours: LocalCluster):
    first, second = theirs.start({}), theirs.start({"old": lambda: 1})
    second.kill()
    ours.join(first.url)
    assert second.url not in ours.nodes

    theirs.start({"new": lambda: 2}, port=int(second.url.rpartition(":")[2]))

    until(lambda: second.url in ours.nodes)
    assert [info.name for info in ours.nodes[second.url].functions] == ["new"]


def test_a_busy_server_is_not_lost(theirs: MpregCluster, ours: LocalCluster):
    began, release = threading.Event(), threading.Event()

    def block() -> str:
        began.set()
        release.wait(90)  # If the test fails, the server must still be able to end.
        return "done"

    server = theirs.start({"block": block, "add": add})
    ours.join(server.url)
    blocking = ours.submit(Workflow([Step("x", "block")]))
    began.wait()
    waiting = [ours.submit(Workflow([Step("x", "add", (i,))])) for i in range(20)]
    release.set()

    assert blocking.wait()["x"] == "done"
    assert [run.wait()["x"] for run in waiting] == list(range(1, 21))


def test_steps_for_a_blocked_server_run_after_it_has_closed_their_connections(theirs: MpregCluster, ours: LocalCluster):
    began, release = threading.Event(), threading.Event()

    def block() -> str:
        began.set()
        release.wait(90)  # If the test fails, the server must still be able to end.
        server.drop_unread()
        return "done"

    server = theirs.start({"block": block, "add": add})
    ours.join(server.url)
    assert list(ours.map("add", range(20))) == list(range(1, 21))
    until(lambda: ours.nodes[server.name].slots == SLOTS)  # The map may have added some for a moment.
    blocking = ours.submit(Workflow([Step("x", "block")]))
    began.wait()
    waiting = [ours.submit(Workflow([Step("x", "add", (i,))])) for i in range(20)]
    (joined,) = ours._launcher.mpreg_servers.available
    until(lambda: ours.status().nodes[-1].running + joined.connections.waiting == SLOTS)
    release.set()

    assert blocking.wait()["x"] == "done"
    assert [run.wait()["x"] for run in waiting] == list(range(1, 21))


def test_a_server_that_closes_idle_connections_keeps_its_steps(theirs: MpregCluster, ours: LocalCluster):
    began = threading.Event()
    release = asyncio.Event()

    async def wait() -> str:
        began.set()
        await release.wait()
        return "done"

    server = theirs.start({"wait": wait, "add": add})
    ours.join(server.url)
    run = ours.submit(Workflow([Step("x", "wait")]))
    began.wait()

    server.hang_up()

    assert ours.call("add", 1) == 2
    server.loop.call_soon(release.set)
    assert run.wait()["x"] == "done"


def test_a_cancelled_call_does_not_delay_later_ones(theirs: MpregCluster, ours: LocalCluster):
    began = threading.Event()

    async def hang() -> None:
        began.set()
        await asyncio.Event().wait()

    ours.join(theirs.start({"hang": hang, "add": add}).url)
    run = ours.submit(Workflow([Step("x", "hang")]))
    began.wait()
    run.cancel()

    assert [ours.call("add", i) for i in range(20)] == list(range(1, 21))


def test_servers_remain_available_when_nodes_of_the_cluster_are_replaced(theirs: MpregCluster, ours: LocalCluster):
    ours.join(theirs.start({"add": add}).url)

    ours.kill("node-1")
    assert ours.call("add", 1) == 2
    ours.restart("node-1")
    ours.kill("node-2")
    assert ours.call("add", 2) == 3


def test_a_server_with_an_unreachable_address_is_called_through_another_one(theirs: MpregCluster, ours: LocalCluster):
    first, hidden = theirs.start({"add": add}), theirs.start({"where": lambda: "hidden"}, name="ws://127.0.0.1:1")
    ours.join(first.url)

    assert ours.call("where") == "hidden"
    assert hidden.name in ours.nodes


def test_nodes_in_processes_use_the_servers_too(theirs: MpregCluster):
    with LocalCluster(1, processes=True) as ours:
        ours.join(theirs.start({"add": add}).url)
        ours.register(_double, name="double")

        run = ours.run(
            Workflow([Step("a", "double", (2,)), Step("b", "add", (Ref("a"),)), Step("c", "double", (Ref("b"),))])
        )

    assert run.results == {"c": 10}


def _double(value: int) -> int:
    return 2 * value


async def test_joining_anything_else_is_an_error(ours: LocalCluster):
    async def reply(connection: ServerConnection) -> None:
        async for _ in connection:
            await connection.send('{"kind": "refused"}')

    async with serve(reply, "127.0.0.1", 0) as server:
        with pytest.raises(ConnectError, match="does not use the protocol of MPREG"):
            await ours.join_async(f"ws://127.0.0.1:{server.sockets[0].getsockname()[1]}")
    with pytest.raises(ConnectError, match="nothing listens there"):
        await ours.join_async("ws://127.0.0.1:1")
    with pytest.raises(ConnectError, match="cannot reach 8000: the address must start with ws://"):
        await ours.join_async(8000)  # type: ignore[arg-type]


async def test_servers_of_2025_require_a_cluster_without_a_token(ours: LocalCluster):
    async with MpregNode() as older:
        with pytest.raises(ClusterSpecError, match="token=None"):
            await ours.join_async(older.url)
