"""Attempts on nodes, their chains and their slots."""

from mpreg_lab import Ref, Step
from mpreg_lab.types import POOL
from mpreg_lab.workflow.record import StepStatus
from tests.workflow.scheduling.parts import Parts


def chain_on(node):
    """The chain runs against the order of its keys: 2, 1, 0."""
    parts = Parts(Step("c", "f", (Ref("b"),)), Step("b", "f", (Ref("a"),)), Step("a", "f"))
    parts.send(2, node)
    for key in (1, 0):
        parts.attempts.follower[key + 1] = key
        parts.attempts.begin(key, node)
    return parts


def test_only_the_latest_attempt_is_current():
    attempts = Parts(Step("a", "f")).attempts

    assert [attempts.begin(0, "n1"), attempts.begin(0, "n2")] == [1, 2]

    assert [attempts.is_current(0, number) for number in (1, 2)] == [False, True]
    assert [attempts.has_any_on(node) for node in ("n1", "n2")] == [False, True]
    assert not attempts.are_first_on("n2", [0])


def test_a_withdrawn_chain_has_used_no_attempt_and_no_slot():
    parts = chain_on("n1")

    parts.attempts.withdraw(2)

    assert parts.attempts.number == [0, 0, 0]
    assert parts.attempts.follower == [-1, -1, -1]
    assert parts.attempts.sent_to("n1") == []
    assert parts.load["n1"] == 0


def test_steps_after_one_that_has_succeeded_stay_on_their_node():
    parts = chain_on("n1")
    parts.table.status[1] = StepStatus.DONE

    parts.attempts.unchain(2)

    assert parts.attempts.is_current(0, 1)


def test_a_waiting_function_releases_its_slot_once():
    parts = chain_on("n1")
    loads = []

    for is_waiting in (True, True, False, False, True):
        parts.attempts.set_waiting(2, is_waiting=is_waiting)
        loads.append(parts.load["n1"])
    parts.attempts.release_slot(2)

    assert loads == [0, 0, 1, 1, 0]
    assert parts.load["n1"] == 0


def test_a_chain_moves_from_the_pool_to_its_worker_with_one_slot():
    parts = chain_on(POOL)

    parts.attempts.taken_from_pool(2, "w1")

    assert parts.attempts.sent_to("w1") == [2, 1, 0]
    assert +parts.load == {"w1": 1}


def test_steps_of_a_batch_leave_the_pool_once():
    parts = Parts(Step("a", "f"), Step("b", "f"))
    parts.send(0, POOL)
    parts.send(1, POOL)

    parts.attempts.batch_taken_from_pool([0], "w1")
    parts.attempts.batch_taken_from_pool([0, 1], "w2")

    assert parts.table.node == ["w1", "w2"]
    assert parts.load == {POOL: 0, "w1": 1, "w2": 1}


def test_a_batch_is_sent_like_single_steps_and_its_rest_can_be_withdrawn():
    steps = [Step(name, "f") for name in "abc"]
    singly, together = Parts(*steps), Parts(*steps)

    for key in range(2):
        singly.attempts.send(key, (), "n1", 1.0)
    together.attempts.send(0, range(1, 3), "n1", 1.0)
    together.attempts.withdraw_batch(range(2, 3), "n1")

    for parts in (singly, together):
        assert parts.attempts.sent_to("n1") == [0, 1]
        assert (parts.table.attempts, parts.table.sent_s) == ([1, 1, 0], [1.0, 1.0, None])
        assert parts.load == {"n1": 2}
