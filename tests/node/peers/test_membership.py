from __future__ import annotations

import random
from dataclasses import dataclass, field
from typing import Any

import msgspec
import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from benchmarks.membership_sim import Network, cut_off, death, healing, missed_news
from mpreg_lab.node.peers.membership import Back, Changed, Joined, Lost, Membership, Send, Suspected
from mpreg_lab.node.peers.roster import News, Roster, Timing
from mpreg_lab.protocol.messages import Ack, Gossip, Member, NodeState, Ping, PingRequest, Pull, Rumour
from mpreg_lab.types import NodeName

A, B, C, D = (NodeName(letter) for letter in "abcd")
TIMING = Timing()


def member(name: str, version: int = 1, generation: int = 1) -> Member:
    return Member(NodeName(name), f"ws://{name}", version=version, generation=generation)


def knowing(*names: NodeName) -> Any:
    """The Membership of node a, which knows these other nodes and has no news to spread.

    The return type is Any, so that tests need no checks for the types of messages and for `due_s` being None.
    """
    return Membership(member(A), rng=random.Random(1), others=map(member, names))


def ping(sender: NodeName, *rumours: Rumour, digest: int = 0) -> Ping:
    return Ping(sender, A, 1, digest, rumours)


def messages(sends: list[Send], kind: type) -> list[Any]:
    return [send.message for send in sends if type(send.message) is kind]


# --- the member table -----------------------------------------------------------------------------------------------


def test_the_description_with_the_higher_version_is_kept():
    table = knowing(B)

    table.update(member(B, version=3))
    table.update(member(B, version=2))

    assert table.get(B) == member(B, version=3)
    assert table.take_events() == [Changed(member(B, version=3))]


def test_members_are_listed_in_the_order_that_is_given():
    table = Membership(member(A))
    for name in (C, B):
        table.update(member(name))

    table.order((B, C, A))

    assert [known.name for known in table.members] == [B, C, A]
    assert [known.name for known in table.others] == [B, C]


def test_a_new_generation_of_a_node_is_reported_as_lost_and_back():
    table = knowing(B)

    table.update(member(B, version=1, generation=2))

    assert table.take_events() == [Lost(B), Back(member(B, generation=2))]


@pytest.mark.parametrize("absent_s", [1.0, 3.0, 3.2, 3.4, 3.6, 5.0])
def test_nodes_that_have_all_restarted_are_not_suspected(absent_s):
    table = knowing(B)
    table.start(0.0)
    table.handle(ping(B), 0.0)
    table.ended(B, 0.0, state=NodeState.LOST)
    events = []
    for is_back, until_s in ((False, absent_s), (True, absent_s + 0.2)):
        if is_back:
            table.update(member(B, generation=2))
            table.take_events()
        while table.due_s <= until_s:
            table.tick(table.due_s)
            events += table.take_events()

    assert events == [Lost(B)]


def test_the_digest_does_not_depend_on_the_order_in_which_nodes_became_known():
    one, other = Roster(map(member, (A, B, C))), Roster(map(member, (C, A, B)))

    assert one.digest == other.digest != Roster(map(member, (A, B))).digest


def urls(network: Network, name: NodeName) -> set[str]:
    """The addresses that the nodes have stored for one node."""
    return {known.url for node in network.nodes.values() for known in node.members if known.name == name}


# --- probes ---------------------------------------------------------------------------------------------------------


def test_a_reply_in_time_causes_no_event():
    table = knowing(B)
    table.start(0.0)
    now_s = table.due_s
    assert now_s is not None
    (send,) = table.tick(now_s)
    assert send.to == B
    assert isinstance(send.message, Ping)

    assert table.handle(Ack(B, send.message.number, 0), now_s + 0.01) == []

    assert table.due_s == now_s + TIMING.period_s
    assert table.take_events() == []


def test_helpers_are_asked_to_ping_before_a_node_is_suspected():
    table = knowing(B, C, D)
    probed, sends = silence(table, seconds=TIMING.direct_s)

    requests = [send for send in sends if isinstance(send.message, PingRequest)]

    assert {send.to for send in requests} == {B, C, D} - {probed}
    assert {send.message.target for send in requests} == {probed}
    assert table.take_events() == []


def test_a_reply_through_a_helper_counts():
    table = knowing(B, C)
    probed, sends = silence(table, seconds=TIMING.direct_s)
    (request,) = (send for send in sends if isinstance(send.message, PingRequest))

    table.handle(Ack(request.to, request.message.number, 0), 0.6)
    table.tick(table.due_s)

    assert table.record(probed).state is NodeState.ALIVE


def test_a_helper_pings_the_target_and_forwards_its_reply():
    table = knowing(B, C)

    (asked,) = table.handle(PingRequest(B, 7, C), 0.0)
    answers = table.handle(Ack(C, asked.message.number, 0), 0.1)

    assert asked.to == C
    assert [(send.to, send.message.number, send.message.reached) for send in answers] == [(B, 7, True)]


def test_a_helper_reports_that_it_got_no_reply():
    table = knowing(B, C)
    table.handle(PingRequest(B, 7, C), 0.0)

    (told,) = table.tick(TIMING.relay_s)

    assert (told.to, told.message.number, told.message.reached) == (B, 7, False)


def test_a_silent_node_is_suspected_then_lost():
    table = knowing(B)
    silence(table, seconds=3.0)

    assert table.take_events() == [Suspected(B), Lost(B)]
    assert [known.name for known in table.members] == [A]


def test_a_ping_for_another_name_is_not_answered():
    assert knowing(B).handle(Ping(B, C, 1, 0), 0.0) == []


def test_every_node_is_probed_once_per_round():
    table = knowing(*map(NodeName, "bcdefgh"))
    table.start(0.0)
    probed = []
    for _ in range(14):
        now_s = table.due_s
        assert now_s is not None
        (send,) = messages(table.tick(now_s), Ping)
        probed.append(send.to)
        table.handle(Ack(send.to, send.number, 0), now_s)

    assert sorted(probed[:7]) == sorted(probed[7:]) == list("bcdefgh")
    assert probed[:7] != probed[7:]


# --- suspicion ------------------------------------------------------------------------------------------------------


def suspicion_of(name: NodeName, incarnation: int = 0, by: NodeName = C, age_s: float = 0.0) -> Rumour:
    return Rumour(name, 1, incarnation, 1, NodeState.SUSPECTED, age_s, (by,))


def test_a_suspected_node_refutes_with_a_higher_incarnation():
    table = knowing(B, C)

    (ack,) = messages(table.handle(ping(B, suspicion_of(A)), 0.0), Ack)

    assert ack.rumours == (Rumour(A, 1, 1, 1),)
    assert table.record(A).incarnation == 1


def test_a_node_that_is_considered_lost_refutes_each_time_it_learns_of_it():
    table = knowing(B, C)
    lost = Rumour(A, 1, 0, 1, NodeState.LOST)
    said = [messages(table.handle(ping(B, lost), i / 10), Ack)[0].rumours for i in range(20)]

    assert set(said) == {(Rumour(A, 1, 1, 1),)}


def test_a_refutation_ends_the_suspicion():
    table = knowing(B, C)
    table.handle(ping(C, suspicion_of(B)), 0.0)

    table.handle(ping(C, Rumour(B, 1, 1, 1)), 0.1)

    assert table.take_events() == [Suspected(B), Back(member(B))]


def test_a_refutation_with_the_same_incarnation_is_ignored():
    table = knowing(B, C)
    table.handle(ping(C, suspicion_of(B, incarnation=1)), 0.0)

    table.handle(ping(C, Rumour(B, 1, 1, 1)), 0.1)

    assert table.record(B).state is NodeState.SUSPECTED


def test_a_suspected_node_is_told_about_the_suspicion_first():
    table = knowing(B, C)
    table.handle(ping(C, suspicion_of(B)), 0.0)

    (ack,) = messages(table.handle(ping(B), 0.1), Ack)

    assert ack.rumours[0].name == B
    assert ack.rumours[0].state is NodeState.SUSPECTED


def test_a_node_that_learns_of_a_suspicion_probes_the_suspect_in_larger_clusters():
    others = [NodeName(f"n{i}") for i in range(5)]
    suspicion = suspicion_of(others[0], by=others[1])

    sends = knowing(*others).handle(ping(others[1], suspicion), 0.0)
    few = knowing(B, C).handle(ping(C, suspicion_of(B, by=C)), 0.0)

    assert [send.to for send in sends if isinstance(send.message, Ping)] == [others[0]]
    assert messages(few, Ping) == []


def test_a_partitioned_node_considers_all_others_lost_within_4_s():
    names = [NodeName(f"n{i}") for i in range(15)]
    table = knowing(*names)
    table.start(0.0)
    while table.size > 1:
        now_s = table.due_s
        table.tick(now_s)

    assert now_s <= 4.0
    assert {event.name for event in table.take_events() if isinstance(event, Lost)} == set(names)


def test_a_partitioned_node_that_receives_a_message_again_drops_its_suspicions():
    table = knowing(*(NodeName(f"n{i}") for i in range(15)))
    table.start(0.0)
    while table.due_s < 3.0:
        table.tick(table.due_s)
    assert any(isinstance(event, Suspected) for event in table.take_events())

    table.handle(ping(NodeName("n1")), 3.0)
    while table.due_s < 3.5:
        table.tick(table.due_s)

    assert table.size == 16


def test_a_suspicion_that_arrives_late_ends_at_the_same_time():
    table = knowing(B, C)
    table.handle(ping(C, suspicion_of(B, age_s=1.5)), 10.0)

    assert table.due_s == pytest.approx(10.5)


@pytest.mark.parametrize(
    ("nodes", "confirmed", "seconds"),
    [(2, 0, 2.0), (5, 0, 2.0), (100, 0, 6.4), (100, 1, 4.8), (100, 3, 3.2), (1000, 3, 4.8), (10_000, 3, 6.4)],
)
def test_a_suspicion_is_longer_in_large_clusters_and_shorter_when_shared(nodes, confirmed, seconds):
    assert TIMING.suspicion_s(nodes, confirmed) == pytest.approx(seconds)


def test_a_node_that_reports_a_suspicion_twice_counts_once():
    # With checks=0, nodes do not probe the suspect themselves, so `due_s` is the end of the suspicion.
    others, timing = (NodeName(f"n{i}") for i in range(40)), msgspec.structs.replace(TIMING, checks=0)
    table: Any = Membership(member(A), timing=timing, others=map(member, others))
    table.handle(ping(NodeName("n1"), suspicion_of(NodeName("n0"), by=C)), 0.0)
    first_s = table.due_s

    table.handle(ping(NodeName("n2"), suspicion_of(NodeName("n0"), by=C)), 0.0)
    assert table.due_s == first_s
    table.handle(ping(NodeName("n2"), suspicion_of(NodeName("n0"), by=D)), 0.0)
    assert table.due_s < first_s


def test_a_rumour_is_sent_a_limited_number_of_times():
    news = News()
    news.add(B)

    assert sum(bool(news.take(8, TIMING.transmissions(100))) for _ in range(100)) == 4 * 3


# --- pauses of this process -----------------------------------------------------------------------------------------


def test_after_a_pause_of_this_process_no_node_is_suspected():
    table = knowing(B, C)
    table.start(0.0)
    now_s = table.due_s
    (first,) = table.tick(now_s)

    table.tick(now_s + 5.0)
    table.handle(Ack(first.to, first.message.number, 0), now_s + 5.01)

    assert table.take_events() == []


def test_a_suspicion_does_not_end_while_this_process_is_stopped():
    table = knowing(B, C)
    table.handle(ping(C, suspicion_of(B)), 0.0)

    table.tick(60.0)
    table.handle(ping(C, Rumour(B, 1, 1, 1)), 60.1)

    assert Lost(B) not in table.take_events()


# --- broken and refused connections ---------------------------------------------------------------------------------


def test_a_node_whose_connection_broke_is_asked_at_once():
    table = knowing(B, C)

    (send,) = table.broken(B, 0.0)
    table.handle(Ack(B, send.message.number, 0), 0.01)

    assert send.to == B
    assert table.take_events() == [Suspected(B), Back(member(B))]


def test_a_node_that_refuses_connections_is_lost_at_once_without_helpers():
    table = knowing(B)

    table.refused(B, 0.0)

    assert table.take_events() == [Suspected(B), Lost(B)]


def test_a_node_that_refuses_connections_is_lost_if_no_helper_reaches_it():
    table = knowing(B, C)
    (asked,) = table.refused(B, 0.0)

    table.handle(Ack(C, asked.message.number, 0, reached=False), 0.01)

    assert table.take_events() == [Suspected(B), Lost(B)]


def test_a_node_that_refuses_connections_is_kept_if_a_helper_reaches_it():
    table = knowing(B, C)
    (asked,) = table.refused(B, 0.0)

    table.handle(Ack(C, asked.message.number, 0), 0.01)
    table.tick(0.3)

    assert table.take_events() == [Suspected(B), Back(member(B))]


def test_a_refused_connection_of_the_earlier_process_does_not_affect_a_restarted_node():
    table = knowing(B, C)
    (asked,) = table.refused(B, 0.0)
    again = member(B, generation=2)

    table.update(again)
    table.handle(Ack(C, asked.message.number, 0, reached=False), 0.1)
    table.tick(TIMING.refused_s)

    assert table.take_events() == [Suspected(B), Lost(B), Back(again)]
    assert table.get(B) == again


def test_a_broken_connection_of_the_earlier_process_does_not_affect_a_restarted_node():
    table = knowing(B)
    table.broken(B, 0.0)

    table.update(member(B, generation=2))
    table.tick(TIMING.direct_s)
    table.tick(TIMING.period_s)

    assert table.record(B).state is NodeState.ALIVE


def test_a_restarted_node_that_refuses_connections_is_lost_too():
    table = knowing(B, C)
    table.refused(B, 0.0)
    table.update(member(B, generation=2))

    (asked,) = table.refused(B, 0.1)
    table.handle(Ack(C, asked.message.number, 0, reached=False), 0.2)

    assert table.get(B) is None


def test_a_late_goodbye_of_the_earlier_process_does_not_remove_a_restarted_node():
    table = knowing(B)
    table.update(member(B, generation=2))

    table.ended(B, 0.0, generation=1)
    assert table.get(B) == member(B, generation=2)

    table.ended(B, 0.0, generation=2)
    assert table.get(B) is None


# --- messages on other connections ------------------------------------------------------------------------------------


def test_a_message_on_another_connection_counts_as_a_reply_to_the_probe():
    table = knowing(B)
    table.start(0.0)
    probed_s = table.due_s
    table.tick(probed_s)
    assert table.awaited == {B}

    assert table.spoke(B, probed_s + 0.1, probed_s + TIMING.direct_s) == []

    assert table.awaited == frozenset()
    assert table.due_s == probed_s + TIMING.period_s
    assert table.take_events() == []


def test_a_message_before_the_probe_does_not_count_as_a_reply():
    table = knowing(B)
    table.broken(B, 1.0)

    table.spoke(B, 0.9, 1.1)

    assert table.awaited == {B}


def test_a_suspected_node_is_not_lost_while_it_sends_messages_on_another_connection():
    table = knowing(B)
    probed, _ = silence(table, seconds=TIMING.period_s)
    assert table.record(probed).state is NodeState.SUSPECTED
    now_s = 1.0

    while now_s < 10 * TIMING.least_suspicion_s:
        table.spoke(B, now_s, now_s)
        table.tick(now_s)
        assert table.get(B) is not None
        now_s += TIMING.pause_s / 2

    while table.get(B) is not None:
        now_s = table.due_s
        table.tick(now_s)
    assert now_s < 11 * TIMING.least_suspicion_s + TIMING.longest_suspicion * TIMING.least_suspicion_s


def test_a_node_that_receives_messages_on_another_connection_is_not_partitioned():
    table = knowing(B)
    table.start(0.0)
    now_s = 0.0
    while now_s < TIMING.silence_s + 2 * TIMING.least_suspicion_s:
        table.spoke(B, now_s, now_s)
        table.tick(now_s)
        now_s += TIMING.pause_s / 2

    assert table.take_events() == []


def test_a_helper_reports_a_target_that_sends_it_messages_on_another_connection():
    table = knowing(B, C)
    table.handle(PingRequest(B, 7, C), 0.0)

    (told,) = table.spoke(C, 0.05, 0.1)

    assert (told.to, told.message.number, told.message.reached) == (B, 7, True)
    assert table.tick(TIMING.relay_s) == []


# --- leaving and returning ------------------------------------------------------------------------------------------


def test_a_node_that_leaves_says_goodbye_and_is_not_probed_again():
    leaving, table = knowing(B), Membership(member(B), others=[member(A)])
    (goodbye,) = leaving.leave(0.0)

    table.handle(goodbye.message, 0.0)

    assert table.take_events() == [Lost(A)]
    record = table.record(A)
    assert record is not None
    assert record.state is NodeState.LEFT
    assert leaving.tick(9.0) == leaving.handle(ping(B), 9.0) == []


def test_old_rumours_do_not_revive_a_lost_node():
    table = knowing(B, C)
    table.handle(ping(C, Rumour(B, 1, 2, 1, NodeState.LOST)), 0.0)

    table.handle(ping(C, Rumour(B, 1, 2, 1), Rumour(B, 1, 1, 5)), 0.1)
    table.update(member(B))

    assert table.get(B) is None


def test_a_lost_node_that_refutes_is_back():
    table = knowing(B, C)
    table.handle(ping(C, Rumour(B, 1, 2, 1, NodeState.LOST)), 0.0)

    table.handle(ping(B, Rumour(B, 1, 3, 1)), 0.1)

    assert table.take_events() == [Lost(B), Back(member(B))]


def test_a_lost_node_is_forgotten_after_a_while():
    table = knowing(B)
    table.refused(B, 0.0)
    now_s = 0.0
    while table.record(B) is not None:
        assert table.due_s is not None
        now_s = table.due_s
        table.tick(now_s)

    assert now_s == TIMING.forget_s


def test_a_node_stops_sending_when_a_newer_one_has_its_name():
    table = knowing(B)

    table.handle(ping(B, Rumour(A, 2, 0, 1)), 0.0)

    assert table.handle(ping(B), 0.1) == []
    assert table.due_s is None


def test_a_restarted_node_with_a_slow_clock_chooses_a_later_generation():
    table = knowing(B)

    table.handle(ping(B, Rumour(A, 5, 3, 1, NodeState.LOST)), 0.0)

    assert table.itself.generation == 6


def test_a_node_that_was_only_known_as_lost_returns_with_its_current_description():
    table, itself = knowing(B, C), Membership(Member(B, "ws://new", version=2, generation=2), rng=random.Random(2))
    itself.update(member(A))
    table.handle(ping(C, Rumour(B, 2, 0, 2, NodeState.LOST)), 0.0)

    (pull,) = messages(table.handle(ping(B, Rumour(B, 2, 1, 2)), 0.1), Pull)
    assert table.get(B) is None
    itself.handle(Ping(C, B, 1, 0, (Rumour(B, 2, 0, 2, NodeState.LOST),)), 0.1)
    table.handle(itself.handle(pull, 0.2)[0].message, 0.3)

    assert table.get(B) == itself.itself


# --- descriptions ---------------------------------------------------------------------------------------------------


def test_a_missing_description_is_requested_before_a_node_joins():
    table, teller = knowing(B), Membership(member(B), others=map(member, (A, C)))

    (pull,) = messages(table.handle(ping(B, Rumour(C, 1, 0, 1)), 0.0), Pull)
    assert table.get(C) is None
    (answer,) = teller.handle(pull, 0.0)
    table.handle(answer.message, 0.1)

    assert table.take_events() == [Joined(member(C))]


def test_a_newer_description_reaches_all_nodes():
    network = Network(20, seed=1)
    name = NodeName("n3")
    itself = network.nodes[name].itself
    network.nodes[name].update(Member(name, "ws://new", version=itself.version + 1, generation=1))

    network.run(6.0)

    assert urls(network, name) == {"ws://new"}


def test_a_node_whose_digest_differs_for_long_requests_all_rumours():
    table = knowing(B)
    sends = []
    for i in range(15):
        sends += table.handle(ping(B, digest=99), i * 0.5)

    assert [pull.names for pull in messages(sends, Pull)] == [()]


# --- many nodes in virtual time -------------------------------------------------------------------------------------


def test_the_same_seed_gives_the_same_trace():
    one, same, other = death(30, 5, 0.1), death(30, 5, 0.1), death(30, 6, 0.1)

    assert one == same
    assert one.trace != other.trace


@pytest.mark.parametrize(
    ("count", "seeds", "most_s"), [(2, 10, 4.0), (3, 20, 4.0), (5, 20, 4.0), (6, 20, 4.0), (20, 10, 4.0), (100, 3, 7.0)]
)
def test_all_nodes_learn_of_a_death_in_time(count, seeds, most_s):
    outcomes = [death(count, seed) for seed in range(seeds)]

    assert max(outcome.all_s for outcome in outcomes) <= most_s
    assert sum(outcome.false_deaths for outcome in outcomes) == 0
    assert max(outcome.messages_s for outcome in outcomes) <= 12


@pytest.mark.slow
@pytest.mark.parametrize(
    "count", [2, 3, 8, *(pytest.param(count, marks=pytest.mark.weekly) for count in (5, 6, 12, 16, 20))]
)
def test_a_partitioned_node_and_the_others_consider_each_other_lost_within_4_s(count):
    outcomes = [cut_off(count, seed) for seed in range(20)]

    assert max(outcome.others_s for outcome in outcomes) <= 4.0
    assert max(outcome.itself_s for outcome in outcomes) <= 4.0
    assert sum(outcome.false_deaths for outcome in outcomes) == 0


@pytest.mark.parametrize("seed", range(5))
def test_no_node_assumes_a_partition_while_one_message_in_ten_is_lost(seed):
    network = Network(2 + seed * 4, seed, loss=0.1)
    network.run(60.0)

    assert network.lost_s == {}


def test_no_false_positives_while_one_message_in_twenty_is_lost():
    outcome = death(200, 1, 0.05)

    assert outcome.all_s <= 8.0
    assert outcome.false_deaths == 0


@pytest.mark.parametrize("count", [2, 3, 10])
def test_two_halves_merge_after_a_partition(count):
    took_s, _ = healing(count, 1)

    assert took_s <= 15.0


def test_nodes_that_missed_the_same_rumour_learn_it_however_many_they_are():
    cases = [(count, stale) for count in (3, 5, 20, 300) for stale in {1, 2, count // 2, count - 1}]
    took_s = {(count, stale): missed_news(count, stale, seed=1) for count, stale in cases}

    assert {case: seconds for case, seconds in took_s.items() if seconds > 15.0} == {}


def test_a_restarted_node_is_known_to_all_under_its_new_address():
    network = Network(10, seed=3)
    name = NodeName("n4")
    network.run(2.0)
    network.kill(name)
    network.run(8.0)
    assert {node.size for other, node in network.nodes.items() if other != name} == {9}

    network.join(Member(name, "ws://again", version=1, generation=2), seed=NodeName("n0"))
    network.run(14.0)

    assert {node.size for node in network.nodes.values()} == {10}
    assert urls(network, name) == {"ws://again"}


# --- random faults --------------------------------------------------------------------------------------------------


@dataclass
class Rough:
    """Four nodes and a network that loses, duplicates and reorders messages, as hypothesis decides."""

    now_s: float = 0.0
    nodes: dict[NodeName, Membership] = field(default_factory=dict)
    flying: list[Send] = field(default_factory=list)
    highest: dict[tuple[NodeName, NodeName], tuple[int, int]] = field(default_factory=dict)

    def __post_init__(self) -> None:
        for name in (A, B, C, D):
            others = (member(other) for other in (A, B, C, D) if other != name)
            self.nodes[name] = Membership(member(name), rng=random.Random(name), others=others)
            self.nodes[name].start(0.0)

    def tick_all(self) -> None:
        self.now_s += 0.05
        for node in self.nodes.values():
            self.flying += node.tick(self.now_s)

    def deliver(self, index: int, *, keep: bool) -> None:
        if self.flying:
            place = index % len(self.flying)
            send = self.flying[place] if keep else self.flying.pop(place)
            self.flying += self.nodes[send.to].handle(send.message, self.now_s)

    def restart(self, name: NodeName) -> None:
        itself = self.nodes[name].itself
        fresh = Member(name, f"ws://{name}", version=1, generation=itself.generation + 1)
        self.nodes[name] = Membership(fresh, rng=random.Random(name))
        self.nodes[name].start(self.now_s)
        for other, node in self.nodes.items():
            if other != name:
                self.nodes[name].update(node.itself)
                node.update(fresh)
            self.highest.pop((name, other), None)

    def check(self) -> None:
        for name, node in self.nodes.items():
            names = [known.name for known in node.members]
            assert len(names) == len(set(names))
            assert name in names
            for other in (A, B, C, D):
                record = node.record(other)
                if record is not None:
                    found = record.member.generation, record.incarnation
                    assert found >= self.highest.get((name, other), found)
                    self.highest[name, other] = found


steps = st.lists(
    st.one_of(
        st.just(("tick",)),
        st.tuples(st.sampled_from(["deliver", "double", "lose"]), st.integers(0, 50)),
        st.tuples(st.just("restart"), st.sampled_from([A, B, C, D])),
    ),
    max_size=150,
)


@pytest.mark.slow
@settings(max_examples=60, deadline=None, suppress_health_check=[HealthCheck.too_slow, HealthCheck.data_too_large])
@given(steps)
def test_under_random_faults_names_stay_unique_incarnations_never_decrease_and_all_nodes_return(script):
    rough = Rough()
    for step in script:
        match step:
            case ("tick",):
                rough.tick_all()
            case ("restart", name):
                rough.restart(name)
            case ("lose", index) if rough.flying:
                rough.flying.pop(index % len(rough.flying))
            case (what, index) if what != "lose":
                rough.deliver(index, keep=what == "double")
        rough.check()

    # The network works again, so nodes that are considered lost refute that.
    for _ in range(600):
        rough.tick_all()
        while rough.flying:
            rough.deliver(0, keep=False)
        rough.check()
    assert {node.size for node in rough.nodes.values()} == {4}


def silence(table: Any, *, seconds: float) -> tuple[NodeName, list[Any]]:
    """Let no node reply for this long after the first probe. Return the probed node and all messages that were sent."""
    table.start(0.0)
    due_s = until_s = table.due_s
    sends: list[Any] = []
    while due_s is not None and due_s <= until_s + seconds:
        sends += table.tick(due_s)
        due_s = table.due_s
    return sends[0].to, sends


def test_gossip_gets_no_reply():
    assert knowing(B, C).handle(Gossip(C, (suspicion_of(B),)), 0.0) == []


def test_a_goodbye_that_comes_after_the_end_of_the_connection_still_counts():
    table = Membership(member(A))
    table.update(member(B))
    table.ended(B, 0.0, state=NodeState.LOST)

    table.ended(B, 1.0)

    record = table.record(B)
    assert record is not None
    assert record.state is NodeState.LEFT


# --- quiet nodes ----------------------------------------------------------------------------------------------------

SUPERVISOR = NodeName("n0")


def supervised(count: int, seed: int = 0) -> Network:
    network = Network(count + 1, seed)
    for name, node in network.nodes.items():
        node.supervises = name == SUPERVISOR
        node.set_quiet(name != SUPERVISOR, 0.0)
    return network


def messages_within(network: Network, seconds: float) -> int:
    before = sum(network.messages.values())
    network.run(network.now_s + seconds)
    return sum(network.messages.values()) - before


ONE_PROBER = pytest.approx(2 * 60 / TIMING.hurried_s, abs=3)
"""The pings and acks of a minute."""


@pytest.mark.parametrize("count", [1, 3, 32, 100])
def test_the_messages_of_quiet_nodes_do_not_depend_on_their_number(count):
    network = supervised(count)

    assert messages_within(network, 60) == ONE_PROBER
    assert network.lost_s == {}


@pytest.mark.parametrize("count", [1, 2, 4, 5, 32])
def test_a_frozen_node_is_lost_to_all_quiet_nodes_within_a_round_and_a_suspicion(count):
    for seed in range(20):
        network = supervised(count, seed)
        network.run(10 + seed / 3)
        frozen = NodeName(f"n{1 + seed % count}")

        network.kill(frozen)
        network.run(network.now_s + count * TIMING.hurried_s + 4)

        assert network.lost_s.keys() == {frozen}, seed
        assert network.lost_s[frozen].keys() == network.nodes.keys() - {frozen}, seed


@pytest.mark.parametrize("count", [2, 32])
def test_a_quiet_node_returns_after_its_loss_and_all_become_quiet_again(count):
    network, away = supervised(count), NodeName("n1")
    network.cut = lambda a, b: away in (a, b)
    network.run(20)
    assert network.nodes[SUPERVISOR].get(away) is None

    network.cut = None
    network.run(60)

    assert {node.size for node in network.nodes.values()} == {count + 1}
    assert messages_within(network, 60) == ONE_PROBER


def test_a_quiet_node_does_not_spread_descriptions_and_probes_when_it_stops_being_quiet():
    table = knowing(B)
    table.set_quiet(True, 0.0)
    table.start(0.0)
    for described in (member(A, version=2), member(B, version=2), member(B, generation=2), member(C)):
        table.update(described)
    table.take_events()

    assert table.tick(table.due_s) == []
    assert table.due_s is None

    table.set_quiet(False, 100.0)

    assert [type(send.message) for send in table.tick(100.0)] == [Ping]
    assert table.take_events() == []
