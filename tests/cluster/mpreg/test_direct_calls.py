"""Single calls of a notebook that is connected to MPREG servers."""

import asyncio
import os
import threading

import pytest

from mpreg_lab import Step, Workflow, load_test
from mpreg_lab.errors import ClusterStoppedError, NodeLostError, RoutingError, UnserialisableArgumentError
from mpreg_lab.node.mpreg import mpreg_servers
from mpreg_lab.node.mpreg.mpreg_servers import SLOTS
from mpreg_lab.notebook.connecting import connect
from tests.node.mpreg.mpreg_server import MpregCluster
from tests.support.waiting import until


@pytest.fixture
def theirs():
    with MpregCluster() as cluster:
        yield cluster


@pytest.fixture
def connected(theirs):
    clusters = []

    def connected(server):
        clusters.append(connect(server.url, name="far", token_file=None, ask_token=False, ca=None, cluster_id=None))
        until(lambda: len(clusters[-1].nodes) == 1 + len(theirs.servers))
        return clusters[-1]

    yield connected
    for cluster in clusters:
        cluster.stop()


class Held:
    """An async function whose calls wait until they are released."""

    def __init__(self):
        self.started, self.released = [], threading.Event()

    async def call(self, x):
        self.started.append(x)
        while not self.released.is_set():  # noqa: ASYNC110  # Another thread sets it.
            await asyncio.sleep(0.005)
        return x


@pytest.fixture
def held(monkeypatch):
    monkeypatch.setattr(mpreg_servers, "MOST_SLOTS", SLOTS)
    held = Held()
    yield held
    held.released.set()


async def begun(cluster, arguments):
    """Start a call of `hold` for each argument."""
    calls = [asyncio.ensure_future(cluster.call_async("hold", each)) for each in arguments]
    await asyncio.sleep(0)
    return calls


def test_calls_and_load_tests_make_no_run_and_have_the_results_and_errors_of_one(theirs, connected):
    cluster = connected(theirs.start({"divide": lambda x, by: x / by}))

    assert cluster.call("divide", 6, by=3) == 2
    with pytest.raises(ZeroDivisionError):
        cluster.call("divide", 6, 0)
    with pytest.raises(UnserialisableArgumentError, match="step 'divide'"):
        cluster.call("divide", {6}, 1)
    assert load_test(cluster, "divide", args=(6, 3), callers=4, requests=20).frame().calls[0] == 20
    assert not cluster._gateway.other_runs

    assert cluster.options(timeout=60).call("divide", 6, 3) == 2
    until(lambda: len(cluster._gateway.other_runs) == 1)
    with pytest.raises(RoutingError, match="divide"):
        cluster.call("divid", 6, 3)


def test_a_function_of_the_notebook_is_preferred(theirs, connected):
    cluster = connected(theirs.start({"which": lambda: "theirs"}))
    assert cluster.call("which") == "theirs"

    cluster.register(os.getpid, name="which")

    assert cluster.call("which") == os.getpid()


async def test_calls_wait_for_a_slot_with_their_arguments_and_a_cancelled_one_never_starts(theirs, connected, held):
    cluster = connected(theirs.start({"hold": held.call}))
    later = ["as given"]
    *calls, cancelled, last = await begun(cluster, [*range(SLOTS), "cancelled", later])
    later[0] = "changed"
    until(lambda: len(held.started) == SLOTS and cluster.status().queued == 2)

    cancelled.cancel()
    await asyncio.wait([cancelled])
    until(lambda: cluster.status().queued == 1)
    held.released.set()

    assert await asyncio.gather(*calls, last) == [*range(SLOTS), ["as given"]]
    assert "cancelled" not in held.started


async def test_after_the_loss_of_a_server_only_calls_that_it_has_not_received_go_to_another(theirs, connected, held):
    other = Held()
    kept, lost = theirs.start({"hold": held.call}), theirs.start({"hold": other.call})
    cluster = connected(kept)
    until(lambda: all(node.functions for node in cluster.nodes.values()))
    calls = await begun(cluster, range(3 * SLOTS))
    until(lambda: len(held.started) == len(other.started) == SLOTS)

    lost.kill()
    held.released.set()

    outcomes = await asyncio.gather(*calls, return_exceptions=True)
    assert {n for n, outcome in enumerate(outcomes) if isinstance(outcome, NodeLostError)} == set(other.started)
    assert sorted(held.started + other.started) == list(range(3 * SLOTS))


async def test_disconnecting_ends_the_calls_in_progress(theirs, connected, held):
    cluster = connected(theirs.start({"hold": held.call}))
    calls = await begun(cluster, range(SLOTS + 1))
    until(lambda: len(held.started) == SLOTS)

    cluster.stop()

    assert {type(each) for each in await asyncio.gather(*calls, return_exceptions=True)} == {ClusterStoppedError}


def test_a_load_test_counts_the_wait_for_a_slot(theirs, connected, held):
    cluster = connected(theirs.start({"nap": asyncio.sleep}))

    load = load_test(cluster, "nap", args=(0.05,), callers=4 * SLOTS, requests=20 * SLOTS)

    account = load._measured.busiest.account
    assert account.steps["nap"].demands.takes_slot
    assert account.parts.queued_s >= 0.05 * SLOTS


async def test_a_call_avoids_the_server_of_a_run_and_takes_the_first_free_slot(theirs, connected, held):
    busy = theirs.start({"hold": held.call, "who": lambda: "busy"})
    theirs.start({"hold": lambda x: x, "who": lambda: "idle"})
    cluster = connected(busy)
    until(lambda: all(node.functions for node in cluster.nodes.values()))
    run = cluster.submit(Workflow([Step("s", "hold", ("of the run",), node=busy.name)]))
    until(lambda: held.started)
    assert [cluster.call("who") for _ in range(3)] == ["idle"] * 3

    calls = await begun(cluster, range(6 * SLOTS))
    answered = asyncio.as_completed(calls)
    for _ in range(5 * SLOTS):
        await next(answered)

    held.released.set()
    assert run.wait()["s"] == "of the run"
    assert await asyncio.gather(*calls) == list(range(6 * SLOTS))
