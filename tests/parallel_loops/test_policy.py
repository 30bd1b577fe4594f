"""The policy on drawn costs, compared with a simulation of the notebook and the nodes. No test reads a clock."""

import heapq
import random
from collections import deque
from dataclasses import replace

import pytest

from mpreg_lab.parallel_loops import policy
from mpreg_lab.parallel_loops.policy import Bottleneck, Decision, NodeState, RemainingCosts

PROCESSORS = (1, 2, 8, 64)
MB = 1 << 20


def drawn_costs(processors, count=300):
    draw = random.Random(processors)

    def between(low, high):
        return low * (high / low) ** draw.random()

    for _ in range(count):
        check_s = between(1e-4, 3)
        overheads = between(1e-5, 0.1), between(1e-5, 0.1), 3 * check_s, 8 * check_s, check_s
        yield RemainingCosts(int(between(1, 3000)), processors, processors, between(1e-6, 100), 1.0, *overheads)


def simulated_s(costs):
    """Send the batches that the policy chooses to the first free node, and replay them in order."""
    now_s = costs.prepare_s
    free_s = [now_s + costs.load_s] * min(costs.slots, costs.left)
    computed_s = len(free_s) * costs.load_s
    unsent, returned, sent = costs.left, 0, deque()
    while unsent or sent:
        running = sum(end_s > now_s for end_s, _ in sent)
        room = policy.batches_to_send(slots=costs.slots, running=running, waiting=len(sent), batch_s=1, batch_bytes=1)
        while room and unsent:
            size = min(unsent, policy.batch_size(costs, returned=returned, unsent=unsent, iteration_bytes=1))
            own_s = 0.003 + size * costs.notebook_s
            batch_s = costs.check_s + size * (costs.work_s + costs.node_s)
            now_s += own_s
            computed_s += own_s + batch_s
            end_s = max(now_s, heapq.heappop(free_s)) + batch_s
            heapq.heappush(free_s, end_s)
            sent.append((end_s, size))
            room, unsent = room - 1, unsent - size
        end_s, size = sent.popleft()
        now_s, returned = max(now_s, end_s), returned + size
    return max(now_s, costs.prepare_s + computed_s / costs.processors)


@pytest.mark.slow
@pytest.mark.parametrize("processors", PROCESSORS)
def test_a_loop_that_is_sent_does_not_lose_and_one_that_stays_has_little_to_gain(processors):
    decisions = set()
    for costs in drawn_costs(processors):
        decision = policy.decide(costs, NodeState.READY)
        decisions.add(decision)

        if decision is Decision.SEND:
            assert simulated_s(costs) <= 1.1 * costs.in_order_s, costs
            assert costs.prepare_s <= max(0.2, costs.in_order_s / 10), costs
            assert not policy.should_return(replace(costs, prepare_s=0, load_s=0)), costs
        elif costs.prepare_s <= costs.in_order_s / 10:
            assert simulated_s(costs) >= 0.7 * costs.in_order_s - 0.1, costs

    assert (Decision.SEND in decisions) is (processors > 1)


@pytest.mark.parametrize("processors", PROCESSORS)
def test_the_notebook_never_waits_for_nodes_and_starts_none_that_it_would_not_use(processors):
    for costs in drawn_costs(processors):
        would_send = policy.decide(costs, NodeState.READY) is Decision.SEND

        assert policy.decide(costs, NodeState.STARTING) is (Decision.START if would_send else Decision.STAY)
        assert policy.decide(costs, NodeState.ABSENT) in (Decision.STAY, Decision.START)[: 1 + would_send]


@pytest.mark.parametrize(("busy", "decision"), [(1.0, Decision.STAY), (0.1, Decision.SEND)])
def test_with_one_processor_only_work_that_waits_gains(busy, decision):
    assert policy.decide(RemainingCosts(100, 4, 1, 0.1, busy), NodeState.READY) is decision


@pytest.mark.parametrize(("total_s", "decision"), [(0.9, Decision.STAY), (1.1, Decision.START)])
def test_a_cluster_starts_if_the_gain_covers_what_that_costs_the_notebook(total_s, decision):
    assert policy.decide(RemainingCosts(100, 2, 2, total_s / 100), NodeState.ABSENT) is decision


@pytest.mark.parametrize(("total_s", "decision"), [(0.3, Decision.STAY), (0.5, Decision.START)])
def test_a_smaller_gain_is_enough_if_the_start_is_prepared(total_s, decision):
    assert policy.decide(RemainingCosts(100, 2, 2, total_s / 100, is_prepared=True), NodeState.ABSENT) is decision


@pytest.mark.parametrize(("prepare_s", "decision"), [(9, Decision.SEND), (11, Decision.STAY)])
def test_a_preparation_may_take_a_tenth_of_the_loop(prepare_s, decision):
    assert policy.decide(RemainingCosts(100, 8, 8, 1.0, prepare_s=prepare_s), NodeState.READY) is decision


@pytest.mark.parametrize(("notebook_s", "returns"), [(0.0008, False), (0.0011, True)])
@pytest.mark.parametrize("left", [1, 10_000])
def test_a_loop_returns_if_its_iterations_cost_the_notebook_more_than_their_work(left, notebook_s, returns):
    assert policy.should_return(RemainingCosts(left, 64, 64, 0.001, notebook_s=notebook_s)) is returns


@pytest.mark.parametrize(
    ("changes", "decision"),
    [
        ({}, Decision.STAY),
        ({"used": 1.0}, Decision.STAY),
        ({"used": 1.0, "left": 70}, Decision.START),
        ({"left": 70}, Decision.STAY),
        ({"left": 200}, Decision.START),
        ({"used": 1.0, "earlier_s": 20.0}, Decision.START),
        ({"earlier_s": 60.0}, Decision.STAY),
        ({"used": 0.05, "busy": 0.05}, Decision.START),
        ({"processors": 8}, Decision.START),
        ({"import_s": 0.0}, Decision.START),
    ],
    ids=str,
)
@pytest.mark.parametrize("nodes", [NodeState.ABSENT, NodeState.STARTING])
def test_nodes_import_a_framework_only_if_the_loop_gains_more_than_that_slows_it_down(changes, nodes, decision):
    costs = replace(RemainingCosts(25, 2, 2, work_s=0.4, import_s=8.0, used=2.0), **changes)

    assert policy.decide(costs, nodes) is decision
    assert policy.bottleneck(costs) is (Bottleneck.IMPORTS if decision is Decision.STAY else None)


@pytest.mark.parametrize(("work_s", "decision"), [(2.0, Decision.STAY), (5.0, Decision.START)])
def test_a_first_iteration_starts_these_imports_only_if_it_is_too_long_for_a_warm_up(work_s, decision):
    costs = RemainingCosts(25, 2, 2, work_s, import_s=8.0, used=2.0)

    assert policy.decide(costs, NodeState.ABSENT) is Decision.START
    assert policy.decide(replace(costs, is_confirmed=False), NodeState.ABSENT) is decision


def test_the_bottleneck_is_the_cost_without_which_the_loop_would_gain():
    costs = RemainingCosts(100, 2, 2, 0.1)

    assert policy.bottleneck(costs) is None
    assert policy.bottleneck(replace(costs, left=1)) is None
    assert policy.bottleneck(replace(costs, processors=1)) is Bottleneck.PROCESSORS
    assert policy.bottleneck(replace(costs, notebook_s=0.1)) is Bottleneck.ITERATIONS
    assert policy.bottleneck(replace(costs, check_s=5)) is Bottleneck.VARIABLES


def test_batches_begin_small_cover_a_costly_check_and_shrink_for_large_items_and_at_the_end():
    def size(check_s=0.0, returned=10**6, unsent=10**6, iteration_bytes=1):
        costs = RemainingCosts(unsent, 2, 2, 2**-10, check_s=check_s)
        return policy.batch_size(costs, returned=returned, unsent=unsent, iteration_bytes=iteration_bytes)

    assert [size(returned=0, unsent=1000), size(), size(check_s=1)] == [40, 512, 10_240]
    assert [size(returned=1000, unsent=unsent) for unsent in (400, 100)] == [100, 40]
    assert [size(returned=0, unsent=10_000), size(returned=9_600, unsent=400)] == [200, 200]
    assert [size(iteration_bytes=MB), size(iteration_bytes=3 * MB)] == [2, 1]


@pytest.mark.parametrize(("batch_bytes", "most"), [(1, 32), (8 * MB, 8), (1000 * MB, 3)])
def test_the_batches_behind_a_slow_one_are_limited_in_number_and_in_bytes(batch_bytes, most):
    waiting = 1
    while more := policy.batches_to_send(slots=2, running=1, waiting=waiting, batch_s=None, batch_bytes=batch_bytes):
        waiting += more

    assert waiting == most


def test_the_budget_grows_by_a_tenth_of_the_time_and_by_the_gains():
    def spare_s(cell_s, gained_s):
        return policy.spare_s(cell_s=cell_s, own_s=0.5, gained_s=gained_s)

    assert [spare_s(0, 0), spare_s(3, 0), spare_s(3, 2), spare_s(3, -2)] == pytest.approx([-0.3, 0, 2, -2])
    assert [policy.repaid_after_s(-0.3), policy.repaid_after_s(0.3)] == pytest.approx([3, 0])


@pytest.mark.parametrize(
    ("in_order_s", "prepare_s", "spare_s", "expected"),
    [
        (1, 0.15, 0.16, Decision.SEND),
        (1, 0.15, 0.14, Decision.STAY),
        (0.6, 0.02, 0.01, Decision.SEND),
        (0.6, 0.02, -0.01, Decision.STAY),
        (0.6, 0, -0.01, Decision.SEND),
        (1.2, 0.02, -100, Decision.SEND),
    ],
)
def test_a_loop_needs_the_budget_of_its_cell_unless_it_is_slow(in_order_s, prepare_s, spare_s, expected):
    costs = RemainingCosts(100, slots=2, processors=2, work_s=in_order_s / 100, prepare_s=prepare_s, spare_s=spare_s)

    assert policy.decide(costs, NodeState.READY) is expected


@pytest.mark.parametrize(("left", "notebook_s", "expected"), [(4, 0.019, True), (4, 0.021, False), (100, 0.021, True)])
def test_costly_items_are_read_ahead_only_if_the_nodes_will_get_them(left, notebook_s, expected):
    costs = RemainingCosts(left, slots=2, processors=2, work_s=0.2, notebook_s=notebook_s)

    assert policy.should_read_ahead(costs, NodeState.ABSENT) is expected


@pytest.mark.parametrize(
    ("left", "overhead_s", "decision"),
    [(89, 0.025, Decision.STAY), (91, 0.025, Decision.START), (89, 0.015, Decision.START)],
)
def test_a_brief_loop_starts_a_cluster_only_if_it_gains_at_twice_the_cost_of_its_data(left, overhead_s, decision):
    costs = RemainingCosts(left, 2, 2, 0.1, notebook_s=overhead_s, node_s=overhead_s)

    assert policy.decide(costs, NodeState.ABSENT) is decision
    assert policy.decide(costs, NodeState.READY) is Decision.SEND


def test_small_items_need_no_such_margin():
    costs = RemainingCosts(
        12_000, 2, 2, 200e-6, notebook_s=policy.ITERATION_OVERHEAD_S, node_s=policy.ITERATION_OVERHEAD_S
    )

    assert policy.decide(costs, NodeState.ABSENT) is Decision.START
