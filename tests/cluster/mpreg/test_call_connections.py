"""Calls of MPREG servers whose connections are refused, late or limited."""

import asyncio

import pytest

from mpreg_lab import LocalCluster, Step, Workflow
from mpreg_lab.errors import ConnectError
from mpreg_lab.node.mpreg import call_connections, mpreg_servers
from mpreg_lab.node.mpreg.call_connections import ATTEMPTS, SLOTS
from tests.cluster.relay import Relay
from tests.node.mpreg.mpreg_server import MpregCluster
from tests.support.waiting import PATIENCE_S, until


class Site:
    """A server behind a relay, which our cluster has joined. Calls of `hold` wait until they are released."""

    def __init__(self, theirs, ours):
        self.held, self._released = [], asyncio.Event()
        self.server = theirs.start({"hold": self._hold})
        self.relay, self.ours = Relay(self.server.url), ours
        ours.join(self.relay.url)
        (self.joined,) = ours._launcher.mpreg_servers.available

    def hold(self, count):
        return self.ours.submit(Workflow([Step(f"s{n}", "hold", (n,)) for n in range(count)]))

    def assert_each_ran_once(self, run, count):
        self.server.loop.call_soon(self._released.set)
        assert list(run.wait(PATIENCE_S).results.values()) == sorted(self.held) == list(range(count))

    async def _hold(self, n):
        self.held.append(n)
        await self._released.wait()
        return n


@pytest.fixture
def site(monkeypatch):
    monkeypatch.setattr(mpreg_servers, "_PROMPT_S", PATIENCE_S)
    with MpregCluster() as theirs, LocalCluster(1) as ours, (site := Site(theirs, ours)).relay:
        yield site
        ours.stop()


@pytest.fixture
def quick_keep_alive(monkeypatch):
    monkeypatch.setattr(mpreg_servers, "_KEEP_ALIVE_S", 0.02)
    monkeypatch.setattr(mpreg_servers, "_is_busy", lambda _: asyncio.sleep(0, True))  # The machine may be slow.


@pytest.mark.usefixtures("quick_keep_alive")
def test_frames_do_not_pile_up_behind_a_call(site):
    run = site.hold(1)
    until(lambda: site.held)
    (busy,) = [connection for connection, is_busy in site.server.connections.copy().items() if is_busy]
    rounds = site.joined.monitor.frames
    until(lambda: site.joined.monitor.frames > rounds + 5)

    assert len(busy.recv_messages.frames) <= 1
    site.assert_each_ran_once(run, 1)


@pytest.mark.parametrize("fault", ["refuses", "ignores"])
def test_all_calls_run_at_once_although_some_connections_fail(site, monkeypatch, fault):
    monkeypatch.setattr(call_connections, "_LATE_S", 0.3)
    monkeypatch.setattr(call_connections, "_FULL_S", 0.0)
    monkeypatch.setattr(mpreg_servers, "ANSWER_S", 0.5)
    setattr(site.relay, fault, lambda number: number % 5 == 0)

    run = site.hold(3 * SLOTS)

    until(lambda: len(site.held) == 3 * SLOTS)
    site.assert_each_ran_once(run, 3 * SLOTS)


@pytest.mark.parametrize("fault", ["refuses", "ignores"])
def test_calls_share_the_open_connections_if_there_are_no_new_ones(site, fault):
    setattr(site.relay, fault, lambda _: True)
    taken = site.relay.taken

    run = site.hold(5 * SLOTS)

    until(lambda: site.relay.taken >= taken + SLOTS - 1)
    site.assert_each_ran_once(run, 5 * SLOTS)


def test_a_server_without_free_files_gets_some_back(site, monkeypatch):
    run = site.hold(4 * SLOTS)
    until(lambda: len(site.held) == 4 * SLOTS and not site.joined.connections._opening)
    monkeypatch.setattr(call_connections, "_LATE_S", 0.1)
    site.relay.ignores = lambda _: True
    count = len(site.joined.connections.open)

    more = [site.ours.submit("hold", 4 * SLOTS + n) for n in range(8)]
    until(lambda: site.joined.connections._most)
    site.server.loop.call_soon(site._released.set)

    assert [future.result(PATIENCE_S) for future in more] == [4 * SLOTS + n for n in range(8)]
    assert len(run.wait(PATIENCE_S).results) == 4 * SLOTS
    assert len(site.joined.connections.open) <= count - count // 8


def test_running_calls_go_on_while_the_server_cannot_be_watched(site):
    run = site.hold(3)
    until(lambda: len(site.held) == 3 and not site.joined.connections._opening)
    site.relay.refuses, taken, monitor = lambda _: True, site.relay.taken, site.joined.monitor

    site.server.hang_up()
    until(lambda: site.relay.taken > taken + ATTEMPTS)
    site.relay.refuses = lambda _: False

    site.assert_each_ran_once(run, 3)
    until(lambda: site.joined.monitor not in (None, monitor))


def test_calls_that_begin_during_an_outage_of_the_relay_wait_for_it(site, monkeypatch):
    monkeypatch.setattr(mpreg_servers, "_OUTAGE_S", PATIENCE_S)
    site.relay.refuses, taken = lambda _: True, site.relay.taken
    site.relay.cut()
    until(lambda: site.relay.taken >= taken + ATTEMPTS)

    run = site.hold(2)
    until(lambda: site.joined.connections.waiting == 2)
    site.relay.refuses = lambda _: False

    site.assert_each_ran_once(run, 2)


def test_a_server_that_is_lost_behind_its_relay_is_found_again(site, monkeypatch):
    monkeypatch.setattr(mpreg_servers, "_OUTAGE_S", 0.0)
    site.relay.refuses = lambda _: True
    site.relay.cut()
    until(lambda: site.server.name not in site.ours.nodes)

    site.relay.refuses = lambda _: False

    until(lambda: site.server.name in site.ours.nodes)
    site.assert_each_ran_once(site.hold(2), 2)


def test_a_call_fails_unsent_if_a_running_server_refuses_all_its_connections(site, monkeypatch):
    monkeypatch.setattr(call_connections, "_REFUSED_S", 0.0)
    site.relay.refuses = lambda _: True
    site.ours._loop.call_soon(site.joined.connections.keep_alive, 0)

    with pytest.raises(ConnectError, match=r"status 502.*The server runs"):
        site.ours.call("hold", 0)

    site.relay.refuses = lambda _: False
    site.assert_each_ran_once(site.hold(1), 1)


@pytest.fixture
def no_keep_alive(monkeypatch):
    monkeypatch.setattr(mpreg_servers, "_KEEP_ALIVE_S", 3600.0)


@pytest.mark.usefixtures("no_keep_alive")
def test_the_reply_of_a_blocked_server_says_nothing_about_its_other_connections(site, monkeypatch):
    monkeypatch.setattr(mpreg_servers, "_RECENT_S", PATIENCE_S)
    site.assert_each_ran_once(site.hold(1), 1)
    site.relay.forget()
    site.ours._loop.call_soon(site.joined.keep_alive)

    future = site.ours.submit("hold", 1)
    until(lambda: site.joined.running)
    monkeypatch.setattr(mpreg_servers, "_OUTAGE_S", PATIENCE_S)
    site.relay.cut()

    assert (future.result(PATIENCE_S), site.held) == (1, [0, 1])
