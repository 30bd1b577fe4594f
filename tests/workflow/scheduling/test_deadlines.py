"""The timers of a run, and the deadlines of its attempts."""

from mpreg_lab import Step
from mpreg_lab.workflow.scheduling.deadlines import LOOK_AGAIN_S, Deadlines
from tests.workflow.scheduling.parts import Parts


def three_steps(**options):
    parts = Parts(*(Step(name, "f", **options) for name in "abc"))
    return parts, Deadlines(parts.rows.steps, parts.table, parts.attempts)


def test_timers_are_due_in_order_and_once():
    parts, deadlines = three_steps()
    parts.send(0, "n1")
    deadlines.time_out_at(0, 1, 2.0)
    deadlines.place_at(1, 1.0)
    deadlines.place_at(2, 3.0)

    assert list(deadlines.take_due(2.0)) == [(1, False), (0, True)]
    assert deadlines.next_s() == 3.0


def test_the_timers_of_earlier_attempts_are_skipped():
    parts, deadlines = three_steps()
    deadlines.place_at(0, 1.0)
    parts.send(0, "n1")
    deadlines.time_out_at(0, 1, 2.0)

    parts.send(0, "n2")

    assert deadlines.next_s() is None


def test_the_timer_of_a_batch_concerns_only_the_steps_that_are_still_out():
    parts, deadlines = three_steps()
    parts.send(1, "n1")
    deadlines.time_batch(range(2), 0.0, 5.0)
    deadlines.time_batch(range(2, 3), 0.0, 5.0)

    assert deadlines.next_s() == 5.0
    assert list(deadlines.take_due(5.0)) == [(1, True)]


def test_a_node_at_work_postpones_the_deadline_of_a_waiting_step_by_at_most_a_second():
    parts, deadlines = three_steps(timeout_s=5.0)
    parts.send(0, "n1")
    parts.send(1, "n1")
    deadlines.time_out_at(1, 1, 5.0)
    found = [deadlines.deadline_s(1)]

    for now_s in (0.5, 3.0):
        deadlines.hear(0, now_s)
        found.append(deadlines.deadline_s(1))

    assert found == [5.0, 5.5, 6.0]


def test_only_steps_that_have_not_started_outlast_a_restart():
    parts, deadlines = three_steps(timeout_s=5.0)
    parts.send(0, "n1")
    parts.send(1, "n1")
    parts.table.started_s[0] = 2.0

    deadlines.allow_restart("n1", 7.0)

    assert [deadlines.is_overdue(0, now_s) for now_s in (6.9, 7.0)] == [False, True]
    assert [deadlines.is_overdue(1, now_s) for now_s in (16.9, 17.0)] == [False, True]


def test_the_wait_for_a_node_counts_from_the_first_refusal():
    _, deadlines = three_steps(wait_for_s=2.0)

    assert [deadlines.wait_for_node(0, now_s) for now_s in (1.0, 2.9, 3.0)] == [True, True, False]
    assert deadlines.next_s() == 1.0 + LOOK_AGAIN_S
