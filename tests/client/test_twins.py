"""Every blocking method has an async variant with the same arguments, such as `kill` and `kill_async`."""

from __future__ import annotations

import asyncio
import inspect
import threading
from collections.abc import AsyncIterator, Callable, Coroutine
from typing import Any

import pytest

from mpreg_lab import Client, DaskCluster, LocalCluster, Ref, RPCCommand, Run, Step, Workflow
from mpreg_lab.client.history import SavedRun
from mpreg_lab.cluster.faults import Faults, Kill, Playing
from mpreg_lab.errors import FunctionError, UnknownNodeError


def methods(kind: type) -> dict[str, Callable[..., Any]]:
    found = ((name, inspect.getattr_static(kind, name)) for name in type.__dir__(kind) if not name.startswith("_"))
    return {name: getattr(kind, name) for name, member in found if not isinstance(member, property)}


NOT_BLOCKING: dict[type, set[str]] = {
    LocalCluster: {
        "function",  # a decorator, which cannot be awaited
        "per_node",  # a decorator too
        "log",  # returns the output that has arrived so far
        "view",  # returns a widget, which updates itself
        # Those of concurrent.futures.Executor. Futures can be awaited: asyncio.wrap_future(cluster.submit(...)).
        "submit",
        "map",
        "shutdown",
        "open_run",
        "options",
        "has_run",
    },
    DaskCluster: {"function", "per_node", "view", "options", "submit", "map", "shutdown", "open_run", "has_run"},
    Client: {"on", "view", "options", "submit", "map", "shutdown", "open_run", "has_run"},
    Run: {
        "cancel",
        "finish",
        "lose",
        "note_cell",
        "on_change",
        "on_end",
        "at_end",
        "arrived_results",
        "as_completed",
        "print_output",
        "show_figures",
        "ref",
        "single_result",
        "to_python",
        # The methods of a saved run do not need a cluster.
        *methods(SavedRun),
    },
    Faults: {"play", "recorded"},
    Playing: set(),
}
"""Public methods that do not block. All other public methods need an async variant."""

WITH_OTHER_NAMES = {
    (LocalCluster, "__init__"): "launch_async",
    (LocalCluster, "nodes"): "nodes_async",
    (LocalCluster, "__enter__"): "__aenter__",
    (LocalCluster, "__exit__"): "__aexit__",
    (DaskCluster, "__init__"): "launch_async",
    (DaskCluster, "__enter__"): "__aenter__",
    (DaskCluster, "__exit__"): "__aexit__",
    (Client, "__init__"): "connect_async",
    (Client, "__enter__"): "__aenter__",
    (Client, "__exit__"): "__aexit__",
    (Run, "__getitem__"): "result_async",
}


def verbs(kind: type) -> list[str]:
    return [
        name
        for name, method in methods(kind).items()
        if callable(method) and not inspect.iscoroutinefunction(method) and name not in NOT_BLOCKING[kind]
    ]


@pytest.mark.parametrize(("kind", "verb"), [(kind, verb) for kind in NOT_BLOCKING for verb in verbs(kind)])
def test_a_blocking_method_has_an_async_variant_with_the_same_arguments(kind: type, verb: str):
    twin = getattr(kind, f"{verb}_async", None)

    assert inspect.iscoroutinefunction(twin), f"{kind.__name__}.{verb} blocks and has no {verb}_async"
    assert inspect.signature(twin).parameters == inspect.signature(getattr(kind, verb)).parameters
    assert f"`{verb}`" in (inspect.getdoc(twin) or "")


@pytest.mark.parametrize(("kind", "verb"), WITH_OTHER_NAMES)
def test_special_methods_have_async_variants_with_other_names(kind: type, verb: str):
    assert hasattr(kind, verb)
    assert inspect.iscoroutinefunction(getattr(kind, WITH_OTHER_NAMES[kind, verb]))


def test_the_methods_listed_as_not_blocking_exist():
    for kind, names in NOT_BLOCKING.items():
        assert names <= methods(kind).keys()


# --- calls of the async variants ----------------------------------------------------------------------------------


@pytest.fixture
async def cluster() -> AsyncIterator[LocalCluster]:
    async with await LocalCluster.launch_async({"a": ["gpu"], "b": []}) as cluster:
        yield cluster


def double(x: int) -> int:
    return 2 * x


async def test_the_async_methods_of_a_cluster(cluster: LocalCluster):
    heard = asyncio.Event()
    loop = asyncio.get_running_loop()
    end = await cluster.watch_async(lambda _: loop.call_soon_threadsafe(heard.set))
    await cluster.register_async(double, resources="gpu")
    assert await cluster.call_async("double", 4) == 8
    await cluster.unregister_async("double")
    await cluster.add_async("c", "gpu")
    await cluster.kill_async("c")
    await cluster.restart_async("c")
    await cluster.stop_node_async("c")
    await cluster.resume_async("b")
    await heard.wait()
    end()

    assert list(await cluster.nodes_async()) == ["a", "b"]
    assert {node.name for node in (await cluster.status_async()).nodes} >= {"a", "b"}
    await cluster.stop_async()
    assert not cluster.running


async def test_the_async_methods_of_faults(cluster: LocalCluster):
    faults = cluster.faults
    await faults.seed_async(1)
    await faults.do_async(Kill("b"))
    await faults.restart_async("b")
    await faults.cut_async("a", "b", silent=True)
    for some in (faults.drop_async, faults.duplicate_async, faults.reorder_async, faults.delay_async):
        await some("a", "b", 0.5)
    await faults.partition_async(["a"], ["b"])
    await faults.slow_async("a", 0)
    await faults.heal_async()
    playing = faults.play([(0.0, Kill("b"))])

    assert await playing.wait_async()
    await playing.stop_async()
    assert not any(done.error for done in faults.log)
    assert await cluster.call_async("echo", 1) == 1


async def test_the_async_methods_of_a_client_and_of_a_run(cluster: LocalCluster):
    async with await Client.connect_async(cluster.url) as client:
        run = await client.submit_async(Workflow([Step("a", "echo", (1,)), Step("b", "echo", (Ref("a"),))]))

        assert await run.wait_async() is run
        assert await run.join_async()
        assert await run.result_async("a") == 1
        assert (await client.run_async(run.workflow)).results == {"b": 1}
        assert await client.call_async("echo", 5) == 5
        assert await client.request_async([RPCCommand("a", "echo", (5,))]) == {"a": 5}
        assert [member.name for member in await client.members_async()] == ["a", "b"]
        assert len((await client.status_async()).nodes) == 2
        (await client.watch_async(lambda _: None))()
        assert (await run.rerun_async()).results == {"b": 1}


async def test_a_timeout_of_wait_async_does_not_end_the_run_but_cancelling_its_task_does(cluster: LocalCluster):
    async def hang() -> None:
        await asyncio.Event().wait()

    await cluster.register_async(hang)
    run = await cluster.submit_async(Workflow([Step("a", "hang")]))

    with pytest.raises(TimeoutError, match=r"the run has not ended after 0\.01 s and continues"):
        await run.wait_async(0.01)
    assert not await run.join_async(0.01)
    assert not run.done

    waiting = asyncio.create_task(run.wait_async())
    await asyncio.sleep(0)
    waiting.cancel()
    with pytest.raises(asyncio.CancelledError) as stopped:
        await waiting
    assert await run.join_async()
    assert run.status == "cancelled"
    assert "the run was cancelled" in stopped.value._render_traceback_()[0]  # type: ignore[attr-defined]


@pytest.mark.parametrize(
    "wrong",
    [
        lambda cluster: cluster.kill_async("zebra"),
        lambda cluster: cluster.faults.cut_async("a", "zebra"),
        lambda cluster: cluster.register_async("no function"),
    ],
)
async def test_an_async_variant_raises_the_same_error(
    cluster: LocalCluster, wrong: Callable[[LocalCluster], Coroutine[Any, Any, None]]
):
    with pytest.raises((UnknownNodeError, FunctionError)):
        await wrong(cluster)


async def test_the_event_loop_is_not_blocked_while_an_async_variant_waits(cluster: LocalCluster):
    gate = threading.Event()

    def slow() -> str:
        gate.wait()
        return "through"

    await cluster.register_async(slow)
    waiting = asyncio.create_task(cluster.call_async("slow"))
    stopping = asyncio.create_task(cluster.add_async("c"))
    await stopping
    gate.set()

    assert await waiting == "through"


async def test_an_async_function_may_await_the_async_variants(cluster: LocalCluster):
    async def grow() -> list[str]:
        await cluster.add_async("c")
        return list(await cluster.nodes_async())

    await cluster.register_async(grow)

    assert await cluster.call_async("grow") == ["a", "b", "c"]


async def test_a_call_whose_task_is_cancelled_as_soon_as_it_runs_ends():
    loop = asyncio.get_running_loop()
    with LocalCluster(1) as cluster:
        async with await Client.connect_async(cluster.url) as client:
            for _ in range(20):
                begun, ended = asyncio.Event(), threading.Event()

                async def hang(begun: asyncio.Event = begun, ended: threading.Event = ended) -> None:
                    loop.call_soon_threadsafe(begun.set)
                    try:
                        await asyncio.get_running_loop().create_future()
                    finally:
                        ended.set()

                cluster.register(hang)
                calling = asyncio.create_task(client.call_async("hang"))
                await begun.wait()
                # The client may not have returned the run yet.
                calling.cancel()
                await asyncio.wait((calling,))

                assert await asyncio.to_thread(ended.wait, 30)
