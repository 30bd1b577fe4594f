"""What a run remembers about failed attempts and crashes."""

from mpreg_lab import Step
from mpreg_lab.errors import NodeLostError, RoutingError
from mpreg_lab.workflow.record import LEFT_OUT
from mpreg_lab.workflow.scheduling.events import Raised
from mpreg_lab.workflow.scheduling.failures import FailureHistory, failure_of
from tests.workflow.scheduling.parts import Parts


def history_of(**options):
    parts = Parts(*(Step(name, "f", **options) for name in "abc"))
    return FailureHistory(parts.rows, parts.table, lambda: 0.5)


def test_each_step_avoids_its_own_nodes():
    history = history_of()

    assert [history.avoid(*each) for each in [(0, "n1"), (0, "n1"), (0, "n2"), (1, "n1")]] == [True, False, True, True]
    assert history.nodes == {0: {"n1", "n2"}, 1: {"n1"}}


def test_an_exception_outranks_a_lost_node_and_that_outranks_the_lack_of_one():
    history = history_of(retries=1, backoff_s=2.0)
    broken = ValueError("broken")

    pause_s = history.retried(Raised(1.0, 0, 1, 0.0, 1.0, broken, failure_of(broken)))
    history.unreached(0, "n1")
    history.unreached(1, "n1")

    assert pause_s == 2.0
    causes = [history.cause(key, RoutingError("no node"))[0] for key in range(3)]
    assert list(map(type, causes)) == [ValueError, NodeLostError, RoutingError]


def test_steps_are_suspects_only_if_several_ran_at_a_crash():
    history = history_of()

    assert history.crashed([0]) == ""
    assert "2 steps" in history.crashed([1, 2])
    assert history.suspects == {1, 2}


def test_unstarted_steps_are_blamed_for_the_fourth_crash_in_a_row_without_another_cause():
    history = history_of()

    for other_cause in (history.expect_restart, lambda: history.crashed([0]), history.expect_restart):
        other_cause()
        blamed = []
        for _ in range(4):
            history.crashed([])
            blamed.append(history.blames_unstarted)

        assert blamed == [False, False, False, True]


def test_one_failure_too_many_stops_the_group():
    history = history_of(on_error="skip", max_failures=1)
    assert history.count(0, is_open=False) == (LEFT_OUT, ())
    assert history.stopped_by(2) is None

    fallback, stopped = history.count(1, is_open=False)

    assert (fallback, list(stopped), history.stopped_by(2)) == (None, [0, 1, 2], 1)
