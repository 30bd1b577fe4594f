"""Reports about a step of a chain can arrive before the outcome of the previous step, which may then be lost."""

from __future__ import annotations

from mpreg_lab.workflow.record import StepStatus
from mpreg_lab.workflow.scheduling.events import Lost, Waiting

from .test_scheduler import Bench, step


def test_a_step_that_waits_for_its_retry_is_skipped_if_the_previous_outcome_is_lost():
    bench = Bench(step("a"), step("b", "a", retries=1, backoff_s=5.0))
    assert bench.start() == ["a>b@n1"]
    bench.raised("b")

    bench.feed(Lost(2.0, "n1"))

    assert bench.state("b") is StepStatus.SKIPPED
    assert bench.scheduler.done


def test_the_step_after_a_known_outcome_is_lost_with_its_node():
    bench = Bench(step("a"), step("b", "a"), step("c", "b"))
    bench.start()
    bench.returned("b")

    bench.feed(Lost(2.0, "n1"))

    assert bench.state("c") is StepStatus.FAILED
    assert bench.scheduler.done
    assert bench.nodes.load["n1"] == 0


def test_a_result_is_not_computed_again_if_the_outcome_of_its_input_was_lost():
    bench = Bench(step("a"), step("b", "a", retries=1), step("other", node="n2"), step("c", "b", "other"))
    bench.start()
    bench.returned("b")
    bench.feed(Lost(2.0, "n1", results=frozenset({1})))

    bench.returned("other", 3.0)

    assert bench.state("c") is StepStatus.SKIPPED
    assert bench.scheduler.done


def test_a_step_that_lends_its_slot_early_leaves_none_occupied():
    for reports in ([True], [True, False]):
        bench = Bench(step("a"), step("b", "a"))
        bench.start()
        for waiting in reports:
            bench.feed(Waiting(1.0, 1, 1, waiting))

        bench.returned("a")
        bench.returned("b")

        assert bench.nodes.load["n1"] == 0, reports
