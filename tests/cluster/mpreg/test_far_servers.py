"""MPREG servers behind proxies and tunnels, and how many calls they get at once."""

import asyncio
import ssl
import threading

import pytest
import trustme

from mpreg_lab import LocalCluster, Step, Tls, Workflow
from mpreg_lab.errors import NodeLostError
from mpreg_lab.node.mpreg import mpreg_servers
from mpreg_lab.node.mpreg.mpreg_servers import SLOTS
from mpreg_lab.support.loop_thread import LoopThread
from mpreg_lab.values.comparing.fingerprint import only_references
from mpreg_lab.values.comparing.parts import parts_of
from tests.cluster.relay import Relay
from tests.node.mpreg.mpreg_node import MpregNode
from tests.node.mpreg.mpreg_server import MpregCluster
from tests.notebook.magics.test_connect import Cells, cells, shell  # noqa: F401
from tests.support.waiting import PATIENCE_S, until


@pytest.fixture
def theirs():
    with MpregCluster() as cluster:
        yield cluster


@pytest.fixture
def ours():
    with LocalCluster(1) as cluster:
        yield cluster


@pytest.fixture
def no_patience(monkeypatch):
    monkeypatch.setattr(mpreg_servers, "_OUTAGE_S", 0.0)


@pytest.fixture(scope="module")
def certificate(tmp_path_factory):
    """The context of a proxy, and the file of its authority."""
    authority, context = trustme.CA(), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    authority.issue_cert("127.0.0.1").configure_cert(context)
    authority.cert_pem.write_to_path(ca := tmp_path_factory.mktemp("tls") / "ca.pem")
    return context, ca


@pytest.mark.usefixtures("no_patience")
def test_after_wss_no_connection_goes_to_the_plain_address_that_a_server_reports(cells: Cells, theirs, certificate):  # noqa: F811
    first, second = theirs.start({"double": lambda x: 2 * x}), theirs.start({"triple": lambda x: 3 * x})
    with Relay(first.url) as plain, Relay(second.url) as other, Relay(first.url, certificate[0]) as proxy:
        first.name, second.name = plain.url, other.url
        theirs.servers = {first.name: first, second.name: second}

        assert cells.error(f"%mpreg connect {proxy.url}").endswith("--ca ca.pem")
        cells(f"%mpreg connect {proxy.url} --ca {certificate[1]}")
        until(lambda: len(cells.names["cluster"].nodes) == 3)
        assert cells("%%mpreg_workflow\nd = double(1)\nt = triple(d)")["t"] == 6

        proxy.cut(stay=True)
        until(lambda: len(cells.names["cluster"].nodes) == 1)
        proxy.heal()
        until(lambda: len(cells.names["cluster"].nodes) == 3)
        assert cells("cluster.call('triple', 2)") == 6
        assert (plain.taken, other.taken) == (0, 0)
        cells("%mpreg stop")


def test_a_server_is_called_at_the_given_address_and_forwards_for_those_that_do_not_answer(theirs, ours, monkeypatch):
    monkeypatch.setattr(mpreg_servers, "_DIRECT_S", 0.1)
    first, second = theirs.start({"double": lambda x: 2 * x}), theirs.start({"triple": lambda x: 3 * x})
    with Relay(first.url) as reported, Relay(second.url) as silent:
        silent.stall()
        first.name, second.name = reported.url, silent.url
        theirs.servers = {first.name: first, second.name: second}

        ours.join(first.url)
        until(lambda: len(ours.nodes) == 3)

        assert (ours.call("double", 1), ours.call("triple", 1), reported.taken) == (2, 3, 0)
        ours.stop()


def test_a_server_of_2025_is_called_through_its_proxy(certificate):
    loop, node = LoopThread("mpreg-server"), MpregNode("c1", {"triple": lambda x: 3 * x})
    loop.call(node.listen(0))
    direct = node.url

    async def greet_back():
        hello = await node.heard(lambda frame: frame.get("server", {}).get("what") == "HELLO")
        await node.hello(hello["server"]["advertised_urls"][0], ["triple"], [])

    try:
        with (
            Relay(direct) as plain,
            Relay(direct, certificate[0]) as proxy,
            LocalCluster(1, token=None, cluster_id="c1") as ours,
        ):
            node.url = plain.url
            greeted = loop.spawn(greet_back())
            ours.join(proxy.url, tls=Tls(ca=certificate[1]))
            greeted.result()

            assert (ours.call("triple", 2), plain.taken) == (6, 0)
            assert proxy.url in ours.nodes
    finally:
        loop.call(node.die())
        loop.stop()


def test_an_async_function_gets_all_its_calls_at_once_and_then_the_slots_return(theirs, ours):
    together = asyncio.Barrier(10 * SLOTS)
    server = theirs.start({"meet": together.wait})
    ours.join(server.url)

    run = ours.run(Workflow([Step(f"s{n}", "meet") for n in range(together.parties)]), timeout=PATIENCE_S)

    assert sorted(run.results.values()) == list(range(together.parties))
    until(lambda: ours.nodes[server.name].slots == SLOTS)


def test_a_function_that_blocks_its_server_gets_no_further_slots(theirs, ours):
    slots = []

    def block():
        threading.Event().wait(0.05)
        slots.append(joined.slots)

    ours.join(theirs.start({"block": block}).url)
    (joined,) = ours._launcher.mpreg_servers.available

    ours.run(Workflow([Step(f"s{n}", "block") for n in range(4 * SLOTS)]))

    assert set(slots) == {SLOTS}


def test_the_checks_of_a_step_find_nothing_of_the_node_behind_a_function_of_a_server(theirs, ours):
    server = theirs.start({"double": lambda x: 2 * x})
    ours.join(server.url)
    function, _ = ours._launcher.nodes_here[0].mpreg._available[server.name]._find("double")

    assert len(parts_of(function, only_references).references) <= 3


def test_a_forgotten_connection_ends_the_step_but_a_blocked_server_does_not(theirs, ours, monkeypatch):
    monkeypatch.setattr(mpreg_servers, "_KEEP_ALIVE_S", 0.1)
    began = threading.Event()

    async def hang():
        began.set()
        await asyncio.Event().wait()

    server = theirs.start({"block": lambda: threading.Event().wait(1.5), "hang": hang})
    with Relay(server.url) as firewall:
        ours.join(firewall.url)
        monkeypatch.setattr(mpreg_servers, "ANSWER_S", 0.5)
        assert ours.call("block") is False

        future = ours.submit("hang")
        assert began.wait(PATIENCE_S)
        firewall.forget()

        assert isinstance(future.exception(PATIENCE_S), NodeLostError)
        until(lambda: server.name in ours.nodes)
        ours.stop()


def test_a_connection_that_is_forgotten_while_its_server_is_blocked_ends_the_step(theirs, ours, monkeypatch):
    monkeypatch.setattr(mpreg_servers, "_KEEP_ALIVE_S", 0.1)
    began, released, asked = threading.Event(), threading.Event(), threading.Event()
    is_busy = mpreg_servers._is_busy

    async def ask(server):
        if (answer := await is_busy(server)) and began.is_set():
            asked.set()
        return answer

    server = theirs.start({"block": lambda: began.set() or released.wait(PATIENCE_S)})
    with Relay(server.url) as firewall:
        ours.join(firewall.url)
        monkeypatch.setattr(mpreg_servers, "ANSWER_S", 0.5)
        monkeypatch.setattr(mpreg_servers, "_is_busy", ask)
        future = ours.submit("block")
        assert asked.wait(PATIENCE_S)

        firewall.forget()
        released.set()

        assert isinstance(future.exception(PATIENCE_S), NodeLostError)
        ours.stop()
