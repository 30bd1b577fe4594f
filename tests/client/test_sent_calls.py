"""A call over a socket needs no run in its client or its entry node, and still has all that a run of one step has."""

import asyncio
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import numpy as np
import pytest

from mpreg_lab import AsyncClient, Client, LocalCluster, Step, Workflow, current_step
from mpreg_lab.client import sent_call, session
from mpreg_lab.engine import driver
from mpreg_lab.errors import (
    ConnectionLostError,
    NodeLostError,
    RoutingError,
    UnknownFunctionError,
    UnserialisableResultError,
)
from mpreg_lab.node.entry import client_runs
from tests.cluster.relay import Relay
from tests.support.waiting import until


@pytest.fixture
def cluster(monkeypatch):
    # Otherwise, a busy machine reports the progress of a brief call, which makes a run of it.
    monkeypatch.setattr(driver, "CALL_LIVE_S", 3600)
    with LocalCluster(1, transport="ws") as cluster:
        yield cluster


@pytest.fixture
def url(cluster):
    return next(iter(cluster.nodes.values())).url


@pytest.fixture
def entry(cluster):
    (node,) = cluster._launcher._nodes.values()
    return node.runs


@pytest.fixture
def made_runs(monkeypatch):
    made, as_run = [], sent_call.SentCall.as_run
    monkeypatch.setattr(sent_call.SentCall, "as_run", lambda call: made.append(call.step.name) or as_run(call))
    return made


def test_plain_calls_build_no_run_in_the_client_and_are_listed_by_the_cluster(cluster, url, entry, made_runs):
    async def call_all():
        async with AsyncClient(url) as client:
            answers = await asyncio.gather(*(client.call("echo", number) for number in range(150)))
            assert len(entry) == 0
            await asyncio.to_thread(until, lambda: not entry._answered)
            return answers

    assert asyncio.run(call_all()) == list(range(150))
    assert made_runs == []
    assert len(cluster.other_runs) == 100
    assert cluster.other_runs[-1]["echo"] == 149


def test_a_call_that_outlasts_the_reports_of_workflows_builds_no_run(cluster, url, made_runs):
    def doze():
        time.sleep(5 * driver.LIVE_S)
        return "awake"

    cluster.register(doze)

    with Client(url) as client:
        assert client.call("doze") == "awake"

    assert made_runs == []


def test_output_and_errors_arrive_as_for_a_run(cluster, url, capsys, made_runs):
    def invert(number):
        print("inverting", number)  # noqa: T201
        return 1 / number

    cluster.register(invert)
    with Client(url) as client:
        client.members()
        assert client.call("invert", 4) == 0.25
        with pytest.raises(ZeroDivisionError) as raised:
            client.call("invert", 0)
        with pytest.raises(UnknownFunctionError, match="invert"):
            client.call("inverd", 1)

    assert capsys.readouterr().out == "inverting 4\ninverting 0\n"
    assert "in step 'invert'" in raised.value.__notes__[0]
    assert made_runs == ["invert", "invert", "inverd"]


@pytest.mark.parametrize("is_lost_early", [True, False], ids=["while it runs", "with its answer"])
def test_a_call_outlasts_its_connection_and_runs_once(cluster, url, entry, monkeypatch, is_lost_early):
    calls, may_end = [], threading.Event()
    cluster.register(lambda: calls.append(1) or may_end.wait(60), name="charge")
    with ThreadPoolExecutor() as pool, Relay(url) as relay, Client(relay.url, token=cluster.token) as client:
        client.members()
        answer = pool.submit(client.call, "charge")
        until(lambda: calls)
        if is_lost_early:
            relay.cut()
            until(lambda: relay.taken == 2)
            may_end.set()
        else:
            with monkeypatch.context() as dropping:
                dropped = []
                dropping.setattr(session.Session, "_on_answers", lambda _, __, message: dropped.append(message))
                may_end.set()
                until(lambda: dropped)
            assert (len(entry), len(entry._answered)) == (0, 1)
            relay.cut()

        assert answer.result(60) is True
    assert calls == [1]


def test_the_answers_of_a_client_that_never_returns_are_discarded(cluster, url, entry, monkeypatch):
    monkeypatch.setattr(session.Session, "_confirm_answers", lambda _: None)
    monkeypatch.setattr(client_runs, "WAIT_S", 0.01)
    with Relay(url) as relay, Client(relay.url, token=cluster.token) as client:
        client.members()
        client.call("echo", 1)
        assert len(entry._answered) == 1

        relay.cut(stay=True)

        until(lambda: not entry._answered)


def test_a_cancelled_call_is_cancelled_on_its_node(cluster, url):
    began, cancelled = threading.Event(), threading.Event()

    async def wait():
        began.set()
        try:
            await asyncio.Event().wait()
        finally:
            cancelled.set()

    async def call_and_cancel():
        async with AsyncClient(url) as client:
            task = asyncio.create_task(client.call("wait"))
            await asyncio.to_thread(began.wait, 60)
            task.cancel()
            return await asyncio.to_thread(cancelled.wait, 60)

    cluster.register(wait)

    assert asyncio.run(call_and_cancel())


def test_closing_the_client_ends_its_calls(cluster, url):
    async def wait():
        await asyncio.Event().wait()

    async def call_and_close():
        async with AsyncClient(url) as client:
            task = asyncio.create_task(client.call("wait"))
            await asyncio.sleep(0)
        await task

    cluster.register(wait)

    with pytest.raises(ConnectionLostError, match="connection to the cluster ended"):
        asyncio.run(call_and_close())


def test_the_caller_of_call_async_may_change_an_array_before_it_has_left(url):
    async def call_and_change(client):
        values, may_send = np.ones(10_000), threading.Event()
        client.submitter.loop.call_soon(may_send.wait)
        call = asyncio.create_task(client.call_async("echo", values))
        await asyncio.sleep(0)
        values[:] = 0
        may_send.set()
        return await call

    with Client(url) as client:
        client.call("echo", 1)

        assert asyncio.run(call_and_change(client)).sum() == 10_000


@pytest.fixture
def entry_runs(monkeypatch):
    """The ids of the runs that entry nodes have built."""
    made, build = [], client_runs.EntryRun
    monkeypatch.setattr(
        client_runs, "EntryRun", lambda *args, **kwargs: made.append(args[0].u) or build(*args, **kwargs)
    )
    return made


@pytest.fixture
def pair(monkeypatch):
    """Two nodes with one slot each. Clients use `a`, and only `b` has the resource."""
    monkeypatch.setattr(driver, "CALL_LIVE_S", 3600)
    with LocalCluster({"a": [], "b": ["gpu"]}, slots=1, transport="ws") as cluster:
        with Client(cluster.nodes["a"].url) as client:
            client.options(node="b").submit("echo", 0).result()  # It opens the link between the nodes.
        yield cluster


def test_calls_that_wait_for_a_slot_or_a_resource_need_no_run_on_the_entry_node(pair, entry_runs):
    order, may_end = [], threading.Event()

    def note(number):
        may_end.wait(60)
        order.append(number)
        return current_step().node

    async def call_all():
        async with AsyncClient(pair.nodes["a"].url) as client:
            calls = asyncio.gather(*(client.options(resources="gpu").call("note", number) for number in range(200)))
            await asyncio.to_thread(until, lambda: pair._launcher._nodes["a"].runs.queued == 199)
            may_end.set()
            return await calls

    pair.register(note)
    entry_runs.clear()

    assert asyncio.run(call_all()) == ["b"] * 200
    assert sorted(order) == list(range(200))
    assert entry_runs == []
    row = pair.other_runs[-1].record.steps["note"]
    assert (row.status, row.node, row.attempts) == ("done", "b", 1)
    assert 0 == row.ready_s < row.sent_s <= row.ended_s


def test_a_blocking_call_with_a_resource_needs_no_run(pair, entry_runs):
    pair.register(lambda: current_step().node, name="where")
    with Client(pair.nodes["a"].url) as client:
        client.call("echo", 0)
        entry_runs.clear()

        assert [client.options(resources="gpu").call("where") for _ in range(3)] == ["b"] * 3
        assert entry_runs == []
        with pytest.raises(RoutingError, match="tpu"):
            client.options(resources="tpu").call("where")


def test_a_workflow_takes_turns_with_calls_that_wait(pair):
    order, may_end = [], threading.Event()
    pair.register(lambda name: may_end.wait(60) and order.append(name), name="note")
    entry = pair._launcher._nodes["a"].runs

    async def call_all():
        async with AsyncClient(pair.nodes["a"].url) as client:
            calls = asyncio.gather(*(client.options(node="a").call("note", "call") for _ in range(2000)))
            await asyncio.to_thread(until, lambda: entry.queued == 1999)
            run = await client.submit(Workflow([Step("step", "note", ("step",), node="a")]))
            await asyncio.to_thread(until, lambda: entry.queued == 2000)
            may_end.set()
            await asyncio.gather(calls, run)

    asyncio.run(call_all())

    assert len(order) == 2001
    assert order.index("step") < 1000


def test_a_lost_node_fails_the_call_that_it_was_making_and_those_that_only_it_can_make(pair):
    starts, may_end = [], threading.Event()
    pair.register(lambda: starts.append(1) or may_end.wait(60), name="charge")
    entry = pair._launcher._nodes["a"].runs

    async def call_and_kill():
        async with AsyncClient(pair.nodes["a"].url) as client:
            calls = [asyncio.create_task(client.options(resources="gpu").call("charge")) for _ in range(2)]
            await asyncio.to_thread(until, lambda: starts and entry.queued == 1)
            await asyncio.to_thread(pair.kill, "b")
            return await asyncio.gather(*calls, return_exceptions=True)

    running, waiting = asyncio.run(call_and_kill())
    may_end.set()

    assert isinstance(running, NodeLostError)
    assert isinstance(waiting, RoutingError)
    assert starts == [1]


def test_a_call_that_is_cancelled_while_it_waits_never_starts(pair):
    starts, may_end = [], threading.Event()
    pair.register(lambda name: starts.append(name) or may_end.wait(60), name="charge")
    entry = pair._launcher._nodes["a"].runs

    async def call_and_cancel():
        async with AsyncClient(pair.nodes["a"].url) as client:
            on_b = client.options(node="b")
            first, second, third = [asyncio.create_task(on_b.call("charge", name)) for name in "123"]
            await asyncio.to_thread(until, lambda: entry.queued == 2)
            second.cancel()
            await asyncio.to_thread(until, lambda: entry.queued == 1)
            may_end.set()
            await asyncio.gather(first, third)

    asyncio.run(call_and_cancel())

    assert starts == ["1", "3"]


def test_a_long_call_is_listed_as_running_and_is_made_once(cluster, url, monkeypatch):
    starts, may_end = [], threading.Event()
    cluster.register(lambda: starts.append(1) or may_end.wait(60), name="charge")
    monkeypatch.setattr(driver, "CALL_LIVE_S", 0.01)
    with ThreadPoolExecutor() as pool, Client(url) as client:
        answer = pool.submit(client.call, "charge")
        until(lambda: starts and cluster.other_runs[-1].record.steps["charge"].status == "running")
        listed = cluster.other_runs[-1]
        may_end.set()

        assert answer.result(60) is True
    until(lambda: listed.done)
    assert (listed["charge"], starts) == (True, [1])


def test_large_and_unsendable_results_do_not_disturb_the_calls_beside_them(pair):
    pair.register(lambda size: threading.Lock() if size is None else b"x" * size, name="make")
    sizes = [1, 100_000, None, 3_000_000, 2] * 4

    async def call_all():
        async with AsyncClient(pair.nodes["a"].url) as client:
            return await asyncio.gather(*(client.call("make", size) for size in sizes), return_exceptions=True)

    answers = asyncio.run(call_all())

    assert [None if isinstance(each, UnserialisableResultError) else len(each) for each in answers] == sizes


def test_nodes_discard_the_results_of_calls(pair, monkeypatch):
    monkeypatch.setattr(driver, "CALL_LIVE_S", 0.01)
    with Client(pair.nodes["a"].url) as client:
        assert [client.call("echo", number) for number in range(10)] == list(range(10))

        until(lambda: not any(node.calls._origins for node in pair._launcher._nodes.values()))
