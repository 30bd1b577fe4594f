"""A client behind a link that fails: what it notices and reports, and what its run does meanwhile. In virtual time."""

from __future__ import annotations

import re
import warnings
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass

import pytest

from mpreg_lab import Client, LocalCluster, Ref, Run, Step, Workflow, load_test, runtime
from mpreg_lab.errors import ConnectError, ConnectionLostError, RunCancelledError, RunTimeoutError
from mpreg_lab.view.reports.state import headline

from .relay import URL, SimulatedRelay, State
from .simulation import Simulation

pytestmark = pytest.mark.filterwarnings("ignore:.*the link to the cluster is down")

TOKEN = "t"
OUTAGES = [state for state in State if state is not State.OPEN]


@dataclass
class Site:
    """A cluster with two slots, and a client that reaches it through a relay."""

    cluster: LocalCluster
    relay: SimulatedRelay
    client: Client
    starts: Counter[object]
    ends: set[object]

    def fail(self, state: State) -> None:
        if state in (State.REFUSING, State.CLOSING):
            self.relay.close(state)
        self.relay.state = state

    def heal(self) -> None:
        self.relay.state = State.OPEN

    def mails(self, count: int = 40, seconds: float = 5.0, **options: float) -> Run:
        steps = [Step(f"mail[{n}]", "send", (n, seconds)) for n in range(count)]
        run = self.client.submit(Workflow(steps), **options)
        runtime.sleep(7)
        return run

    @property
    def runs_on_nodes(self) -> int:
        return sum(len(node.runs) for node in self.cluster._launcher.nodes_here)


@contextmanager
def site(simulation: Simulation, *, is_hidden: bool = False, nodes: int = 2) -> Iterator[Site]:
    starts: Counter[object] = Counter()
    ends = set()

    def send(name: object, seconds: float, *_: object, size: int = 0) -> object:
        starts[name] += 1
        runtime.sleep(seconds)
        ends.add(name)
        return "x" * size or name

    with LocalCluster(nodes, slots=1, token=TOKEN) as cluster:
        cluster.register(send)
        relay = SimulatedRelay(simulation.network, cluster.url, is_hidden=is_hidden)
        with Client(URL, token=TOKEN) as client:
            yield Site(cluster, relay, client, starts, ends)


def simulated(scenario: Callable[[Site], object], *, is_hidden: bool = False, nodes: int = 2) -> None:
    simulation = Simulation(1)

    def run() -> None:
        with site(simulation, is_hidden=is_hidden, nodes=nodes) as here:
            scenario(here)

    simulation.run(run)
    assert simulation.errors == []


def assert_each_ran_once(here: Site, run: Run, count: int = 40) -> None:
    assert list(run.wait(1000).results.values()) == list(range(count))
    assert here.starts == Counter(range(count))
    assert not run.record.link_down


@pytest.mark.parametrize("state", OUTAGES, ids=lambda state: state.name)
def test_the_view_says_within_30_s_that_the_link_is_down_and_the_run_goes_on_when_it_returns(state):
    def scenario(here: Site) -> None:
        run = here.mails()
        shown = []
        run.on_change(lambda run: shown.append(headline(run.record.copy())))
        here.fail(state)
        runtime.sleep(29)
        assert re.search(r"link to the cluster is down", shown[-1])
        assert re.search(r"since \d\d:\d\d:\d\d", shown[-1])
        assert ("busy" in shown[-1]) == (state is State.SWALLOWING)

        runtime.sleep(11)
        started = len(here.starts)
        assert started >= 14  # It has gone on for 30 s.
        runtime.sleep(30)
        assert len(here.starts) == started
        here.heal()

        assert_each_ran_once(here, run)
        assert "link" not in shown[-2]

    with warnings.catch_warnings(record=True) as heard:
        warnings.simplefilter("always")
        simulated(scenario)
    assert ["link to the cluster is down" in str(each.message) for each in heard] == [True]


def test_a_connection_that_a_firewall_has_forgotten_is_replaced_within_30_s():
    def scenario(here: Site) -> None:
        future = here.client.submit("send", 0, 3.0)
        runtime.sleep(1)
        here.relay.forget()
        assert future.result(29) == 0

        here.relay.forget()
        assert len(here.client.members()) == 2

    simulated(scenario)


def test_the_view_of_the_cluster_reaches_the_entry_node_through_the_relay_and_survives_a_forgotten_connection():
    def scenario(here: Site) -> None:
        seen = []
        stop = here.client.watch(seen.append)
        runtime.sleep(100)
        assert here.relay.accepted == 2
        here.relay.forget()
        here.cluster.options(node="node-1").call("echo", 1)
        runtime.sleep(29)
        assert (seen[-1].nodes[0].heard, seen[-1].nodes[0].ended) == (True, 1)
        stop()

    simulated(scenario)


def test_an_idle_connection_stays_open():
    def scenario(here: Site) -> None:
        assert here.client.call("send", 0, 300.0) == 0
        runtime.sleep(300)
        assert (here.client.call("echo", 1), here.relay.accepted) == (1, 1)

    simulated(scenario)


def test_without_a_relay_silence_means_that_the_other_side_is_busy():
    def scenario(here: Site) -> None:
        run = here.mails()
        here.relay.state = State.SWALLOWING  # The operating system accepts connections, and keeps their data.
        runtime.sleep(200)
        assert (len(here.starts), run.record.link_down) == (40, "")
        here.heal()

        assert_each_ran_once(here, run)
        assert here.relay.accepted <= 2  # The first connection, and perhaps a test.

    simulated(scenario, is_hidden=True)


@pytest.mark.weekly
@pytest.mark.slow
@pytest.mark.parametrize(("away_s", "survives"), [(3400, True), (3700, False)])
def test_a_run_waits_an_hour_for_a_closed_laptop_whose_tunnel_has_ended(away_s, survives):
    def scenario(here: Site) -> None:
        run = here.mails()
        here.fail(State.UNREACHABLE)
        runtime.sleep(60)
        here.fail(State.REFUSING)
        runtime.sleep(away_s - 60)
        assert here.runs_on_nodes == survives
        here.heal()

        if survives:
            assert_each_ran_once(here, run)
        else:
            assert isinstance(run.exception, ConnectionLostError)

    simulated(scenario)


@pytest.mark.parametrize(("is_hidden", "limit_s"), [(False, 80), (True, 5)])
def test_a_run_that_is_given_up_names_each_step_that_may_have_run_and_is_not_listed_as_running(is_hidden, limit_s):
    def scenario(here: Site) -> None:
        steps = [Step(f"mail[{n}]", "send", (n, 5.0)) for n in range(12)]
        run = here.client.submit(
            Workflow([*steps, Step("log", "send", ("log", 0.0, Ref("mail[2]"), Ref("mail[3]"), Ref("mail[4]")))])
        )
        runtime.sleep(7)
        here.fail(State.REFUSING)
        assert not run.join(limit_s - 1)
        assert run.join(5)

        unknown = [step.name for step in run.record.steps.values() if step.status != "done"]
        assert {str(run.record.steps[name].status) for name in unknown} == {"failed"}
        assert len(unknown) == 11
        assert all(repr(name) in str(run.exception) for name in unknown)
        assert [str(record.status) for record in here.client.runs.records] == ["failed"]

    simulated(scenario, is_hidden=is_hidden)


def test_the_error_of_a_run_that_is_given_up_has_the_step_that_was_under_way():
    def scenario(here: Site) -> None:
        run = here.client.submit(Workflow([Step("a", "send", ("a", 20.0)), Step("b", "send", ("b", 0.0, Ref("a")))]))
        runtime.sleep(7)
        here.fail(State.REFUSING)
        run.join(100)
        assert str(run.exception).endswith("may or may not have run: 'a', 'b'")
        assert run.exception.step == "a"

    simulated(scenario)


def test_many_steps_are_named_by_their_ranges():
    def scenario(here: Site) -> None:
        run = here.mails(500)
        here.fail(State.REFUSING)
        run.join(100)
        assert str(run.exception).endswith("may or may not have run: 'mail[2]' to 'mail[499]'")

    simulated(scenario)


@pytest.mark.parametrize("state", OUTAGES, ids=lambda state: state.name)
def test_a_run_that_is_cancelled_while_the_link_is_down_ends_at_once_and_does_not_go_on_later(state):
    def scenario(here: Site) -> None:
        run = here.mails()
        here.fail(state)
        runtime.sleep(45)
        run.cancel()
        assert run.join(0.1)
        assert isinstance(run.exception, RunCancelledError)
        assert (str(run.status), run.record.summary) == ("cancelled", "40 steps: 2 done, 38 failed")
        assert "'mail[39]'" in str(run.exception)

        started = len(here.starts)
        here.heal()
        runtime.sleep(60)
        assert (here.client.call("echo", 1), len(here.starts)) == (1, started)

    simulated(scenario)


def test_a_timeout_ends_a_run_whose_link_is_down_without_calling_its_steps_cancelled():
    def scenario(here: Site) -> None:
        run = here.mails(timeout=20)
        here.fail(State.UNREACHABLE)
        assert run.join(20)
        assert isinstance(run.exception, RunTimeoutError)
        assert run.record.summary == "40 steps: 2 done, 38 failed"

    simulated(scenario)


def test_a_node_with_another_life_ends_the_run_at_once():
    def scenario(here: Site) -> None:
        run = here.mails()
        here.fail(State.CLOSING)
        with LocalCluster(1, token=TOKEN) as other:
            here.relay.target = other.url
            here.heal()
            assert run.join(5)
        assert "has ended" in str(run.exception)

    simulated(scenario)


def test_a_result_that_is_being_fetched_waits_for_the_link():
    def scenario(here: Site) -> None:
        first = Step("large", "send", (0, 0.0), {"size": 200_000})
        run = here.client.run(Workflow([first, Step("last", "send", (1, 0.0, Ref("large")))]))
        here.relay.delay_s = 1.0
        loop = here.relay._network.loop
        loop.call_later(0.5, here.fail, State.UNREACHABLE)
        loop.call_later(200, here.heal)

        assert len(run["large"]) == 200_000

    simulated(scenario)


def test_a_held_run_leaves_the_slots_to_others():
    def scenario(here: Site) -> None:
        run = here.mails()
        here.fail(State.UNREACHABLE)
        runtime.sleep(45)
        theirs = here.cluster.submit(Workflow([Step(f"s{n}", "send", (f"other {n}", 5.0)) for n in range(4)]))
        assert theirs.join(11)
        here.heal()
        assert len(run.wait(1000).results) == 40

    simulated(scenario)


def begin_outage(here: Site, state: State, seconds: float) -> None:
    """End the connection of an idle client, and let new ones fail for a while."""
    here.relay.close(state)
    here.relay._network.loop.call_later(seconds, here.heal)
    runtime.sleep(1)


@pytest.mark.parametrize("state", OUTAGES, ids=lambda state: state.name)
def test_work_that_begins_during_an_outage_waits_for_the_link(state):
    def scenario(here: Site) -> None:
        first = Step("large", "send", ("large", 0.0), {"size": 200_000})
        run = here.client.run(Workflow([first, Step("last", "send", ("last", 0.0, Ref("large")))]))
        uses = {
            "read": lambda: len(run["large"]) == 200_000 and "read",
            "run": lambda: here.client.run(Workflow([Step("s", "send", ("run", 0.0))]))["s"],
            "members": lambda: len(here.client.members()) == 2 and "members",
            "call": lambda: here.client.call("send", "call", 0.0),
            "future": lambda: here.client.submit("send", "future", 0.0).result(),
            "map": lambda: next(here.client.map("send", ["map"], [0.0])),
        }
        for name, use in uses.items():
            begin_outage(here, state, 20)
            assert use() == name
            runtime.sleep(5)
        assert set(here.starts.values()) == {1}

    simulated(scenario)


def test_new_work_waits_once_for_a_tunnel_that_has_ended_and_again_after_it_was_back():
    def scenario(here: Site) -> None:
        begin_outage(here, State.REFUSING, 200)
        for waited_s in (80, 0):
            began_s = runtime.monotonic()
            with pytest.raises(ConnectError, match="nothing listens"):
                here.client.call("send", 0, 0.0)
            assert runtime.monotonic() - began_s == pytest.approx(waited_s, abs=4)
        runtime.sleep(200)
        assert (here.client.call("echo", 1), here.starts) == (1, {})

        begin_outage(here, State.REFUSING, 20)
        assert here.client.call("echo", 2) == 2

    simulated(scenario)


def test_new_work_does_not_wait_beyond_its_timeout_or_for_a_node_that_has_ended():
    def scenario(here: Site) -> None:
        began_s = runtime.monotonic()
        begin_outage(here, State.REFUSING, 100)
        with pytest.raises(ConnectError, match="nothing listens"):
            here.client.call("echo", 1)
        here.fail(State.UNREACHABLE)
        with pytest.raises(RunTimeoutError, match="did not begin"):
            here.client.run(Workflow([Step("s", "echo", (1,))]), timeout=10)
        assert runtime.monotonic() - began_s < 13

    simulated(scenario, is_hidden=True)


@pytest.mark.parametrize("state", OUTAGES, ids=lambda state: state.name)
def test_a_load_test_marks_the_link_and_not_the_node_if_only_the_link_is_down(state):
    def scenario(here: Site) -> None:
        here.relay._network.loop.call_later(5, begin, here)
        load = load_test(here.client, "send", args=(0, 0.5), callers=1, seconds=30, warm_up=0)

        assert [fault.text for fault in load._measured.faults] == ["no link to the cluster", "the link is back"]
        assert not load.errors

    def begin(here: Site) -> None:
        here.relay.close(state)
        here.relay._network.loop.call_later(8, here.heal)

    simulated(scenario, nodes=1)


def test_a_load_test_marks_a_node_as_lost_whose_own_port_refuses():
    def scenario(here: Site) -> None:
        here.relay._network.loop.call_later(1, here.fail, State.REFUSING)
        load = load_test(here.client, "echo", args=(0,), rate=2, seconds=10, warm_up=0)

        assert [fault.text for fault in load._measured.faults] == ["node-1 lost"]
        assert load.finding.startswith("The cluster is gone")

    simulated(scenario, is_hidden=True, nodes=1)
