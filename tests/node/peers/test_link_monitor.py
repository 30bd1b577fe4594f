"""A node that owes replies but sends nothing for a while is unreachable, even if other nodes can reach it."""

from __future__ import annotations

from mpreg_lab.node.peers.cluster_peers import LATE_S, LinkCheck, LinkMonitor
from mpreg_lab.types import NodeName

B, C = NodeName("b"), NodeName("c")
NOTHING = LinkCheck()


def test_a_silent_node_is_pinged_from_the_second_check_on_and_unreachable_at_the_fifth():
    reach = LinkMonitor()

    looks = [reach.look([B], 0.0) for _ in range(5)]

    assert looks == [NOTHING, LinkCheck((B,)), LinkCheck((B,)), LinkCheck((B,)), LinkCheck((), (B,))]


def test_any_message_resets_the_count():
    reach = LinkMonitor()
    for _ in range(10):
        assert reach.look([B], 0.0) == NOTHING
        assert not reach.heard(B)


def test_nodes_are_counted_separately():
    reach = LinkMonitor()
    for _ in range(4):
        reach.look([B, C], 0.0)
        reach.heard(C)

    assert reach.look([B, C], 0.0) == LinkCheck((), (B,))


def test_nodes_that_owe_no_reply_are_not_checked():
    reach = LinkMonitor()
    for _ in range(4):
        reach.look([B], 0.0)
    reach.look([], 0.0)

    assert reach.look([B], 0.0) == NOTHING


def test_late_checks_do_not_count_because_this_process_was_paused():
    reach = LinkMonitor()
    for _ in range(4):
        reach.look([B], 0.0)

    for _ in range(10):
        assert reach.look([B], 2 * LATE_S) == NOTHING
    assert reach.look([B], 0.0) == LinkCheck((), (B,))


def test_a_restarted_node_starts_with_a_new_count():
    reach = LinkMonitor()
    for _ in range(4):
        reach.look([B], 0.0)

    reach.forget(B)

    assert [reach.look([B], 0.0) for _ in range(2)] == [NOTHING, LinkCheck((B,))]
    assert not reach.heard(B)


def test_an_unreachable_node_that_sends_a_message_is_reported_as_back_once():
    reach = LinkMonitor()
    for _ in range(5):
        reach.look([B], 0.0)

    assert reach.heard(B)
    assert not reach.heard(B)
