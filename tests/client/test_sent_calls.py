"""A call over a socket needs no run in its client, and still has all that a run of one step has."""

import asyncio
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import numpy as np
import pytest

from mpreg_lab import AsyncClient, Client, LocalCluster
from mpreg_lab.client import sent_call, session
from mpreg_lab.engine import driver
from mpreg_lab.errors import ConnectionLostError, UnknownFunctionError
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
