"""Which steps are sent together."""

from mpreg_lab import Step
from mpreg_lab.workflow.scheduling.batch_policy import BatchPolicy
from mpreg_lab.workflow.scheduling.ready import Queue
from mpreg_lab.workflow.scheduling.results import Results
from tests.workflow.scheduling.parts import Parts


def policy_of(parts, failed=()):
    results = Results(parts.rows, parts.table.status, None)
    return BatchPolicy(parts.rows, results, parts.missing, parts.attempts, failed, parts)


def ten_steps():
    return policy_of(Parts(*(Step(f"s{key}", "f") for key in range(10))))


def test_large_arguments_and_results_limit_a_batch_unless_its_size_is_given():
    policy = ten_steps()
    assert policy.size(0, "n1", 10) == 10

    policy.add(range(5), given=4, most=3)
    assert [policy.size(key, "n1", 10) for key in (4, 5)] == [4, 3]

    policy.large.add("f")
    assert [policy.size(key, "n1", 10) for key in (4, 5)] == [4, 1]


def test_only_the_steps_that_have_become_slow_lose_their_given_size():
    policy = ten_steps()
    policy.add(range(5), given=4, most=2)
    policy.add(range(5, 10), given=4, most=2)

    policy.slowed(3, 1.0)

    assert [policy.size(key, "n1", 10) for key in (3, 5)] == [2, 4]


def test_few_ready_steps_form_a_batch_only_with_a_given_size():
    policy = ten_steps()
    assert [policy.are_many(range(count)) for count in (7, 8)] == [False, True]

    policy.add(range(10), given=2, most=10)

    assert [policy.are_many(range(count)) for count in (1, 2)] == [False, True]


def test_steps_that_cannot_join_stay_in_their_queue():
    parts = Parts(
        *(Step(name, "f") for name in ("first", "retried", "redirected", "alike")),
        Step("timed", "f", timeout_s=1.0),
        Step("limited", "f", limit=1),
        *(Step(name, "f") for name in ("also_alike", "too_late")),
    )
    parts.attempts.begin(1, "n1")
    queue = Queue({})
    for key in range(1, 8):
        queue.add(key)

    taken = policy_of(parts, failed={2}).take(queue, 0, 6)

    assert taken == [3, 6]
    assert list(queue) == [1, 2, 4, 5, 7]
