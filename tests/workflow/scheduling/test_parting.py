"""The final record of a run whose entry node can no longer be reached."""

from __future__ import annotations

from mpreg_lab.types import FunctionName, NodeName, StepName
from mpreg_lab.workflow.record import Failure, RunRecord, RunStatus, StepPlan, StepStatus, in_doubt
from tests.support.events import Event, Finished, Opened, Queued, Sent, Started, record_of

A, B, C, D, E = map(StepName, "abcde")
NODE = NodeName("n")
FAILURE = Failure("ConnectionLostError", "gone")
RUNNING: tuple[Event, ...] = (
    Opened(
        0.0,
        (
            StepPlan(E, FunctionName("f"), (D,)),
            StepPlan(D, FunctionName("f"), (B,)),
            StepPlan(A, FunctionName("f")),
            StepPlan(B, FunctionName("f"), (A,)),
            StepPlan(C, FunctionName("f")),
        ),
    ),
    Queued(0.0, A),
    Sent(0.1, A, NODE, 1),
    Finished(0.3, A, NODE, queued_s=0.0, sent_s=0.1, started_s=0.2, ended_s=0.3),
    Queued(0.3, B),
    Sent(0.3, B, NODE, 1),
    Started(0.5, B, NODE),
)


def closed(failure: Failure | None, now_s: float = 2.0) -> RunRecord:
    record = record_of(RUNNING)
    assert record.give_up(failure, now_s) == ([] if failure is None else [B])
    return record


def test_running_steps_fail_dependent_steps_are_skipped_and_the_others_are_cancelled():
    record = closed(FAILURE)

    assert {name: step.status for name, step in record.steps.items()} == {
        A: StepStatus.DONE,
        B: StepStatus.FAILED,
        C: StepStatus.CANCELLED,
        D: StepStatus.SKIPPED,
        E: StepStatus.SKIPPED,
    }
    assert (record.steps[D].because, record.steps[E].because) == (B, B)
    assert (record.steps[B].failure, record.steps[B].node, record.steps[B].ran_s) == (FAILURE, NODE, 1.5)
    assert (record.status, record.duration_s) == (RunStatus.FAILED, 2.0)


def test_all_unfinished_steps_of_a_cancelled_run_are_cancelled():
    record = closed(None)

    assert record.count(StepStatus.CANCELLED) == 4
    assert record.status is RunStatus.CANCELLED


def test_a_run_does_not_end_before_its_last_event():
    assert closed(FAILURE, now_s=0.0).duration_s == 0.5


def test_a_step_that_was_never_sent_is_not_in_doubt():
    record = record_of([*RUNNING, Queued(0.6, C)])

    assert in_doubt(record) == [B]


def test_the_steps_of_a_run_that_is_lost_before_they_begin_are_cancelled():
    record = record_of(RUNNING[:1])
    record.give_up(FAILURE, 1.0)

    assert record.count(StepStatus.CANCELLED) == 5
    assert (record.status, record.summary) == (RunStatus.FAILED, "5 steps, not run")
