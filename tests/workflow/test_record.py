from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import msgspec
import pytest

from mpreg_lab.workflow import record
from mpreg_lab.workflow.model import Group
from mpreg_lab.workflow.record import FaultKind, RunRecord, RunStatus, StepStatus, StepTable
from tests.support import events
from tests.support.events import happen, record_of

untyped: Any = events
Cancelled, Ended, Failed, Finished, Opened, Queued, Retrying, Sent, Skipped, Started = (
    untyped.Cancelled,
    untyped.Ended,
    untyped.Failed,
    untyped.Finished,
    untyped.Opened,
    untyped.Queued,
    untyped.Retrying,
    untyped.Sent,
    untyped.Skipped,
    untyped.Started,
)
untyped_record: Any = record
Failure, FaultNote, StepPlan = untyped_record.Failure, untyped_record.FaultNote, untyped_record.StepPlan
OPENED = Opened(0.0, (StepPlan("a", "f"), StepPlan("b", "g", ("a",))))
FAILURE = Failure("ValueError", "no", "")


def folded(*events: Any) -> Any:
    return record_of([OPENED, *events])


def test_a_record_begins_with_all_steps_waiting():
    run = folded()

    assert [(s.name, s.status) for s in run.steps.values()] == [("a", StepStatus.WAITING), ("b", StepStatus.WAITING)]
    assert (run.status, run.duration_s, run.version) == (RunStatus.RUNNING, None, 0)


def test_a_step_goes_from_queued_to_running_to_done():
    events = Queued(1.0, "a"), Sent(1.5, "a", "n1"), Started(2.0, "a", "n1")

    assert [folded(*events[:n]).steps["a"].status for n in range(4)] == ["waiting", "queued", "queued", "running"]
    step = folded(*events).steps["a"]
    assert (step.node, step.attempts, step.ready_s, step.sent_s, step.started_s) == ("n1", 1, 1.0, 1.5, 2.0)
    assert step.ran_s is None


def test_one_event_tells_all_of_a_short_step():
    step = folded(Finished(3.0, "a", "n1", 1, 0.5, 1.0, 1.5, 2.5, "hello\n")).steps["a"]

    assert (step.status, step.node, step.attempts, step.printed) == (StepStatus.DONE, "n1", 1, "hello\n")
    assert (step.ready_s, step.sent_s, step.started_s, step.ended_s, step.known_s) == (0.5, 1.0, 1.5, 2.5, 3.0)


def test_the_time_of_a_step_is_split_into_queued_travelling_and_running():
    step = folded(Finished(3.0, "a", "n1", 1, 0.0, 0.0, 1.5, 2.5)).steps["a"]

    # Sending the step and returning its result took 0.5 s each. Before that, the step was queued.
    assert (step.queued_s, step.travel_s, step.ran_s) == (1.0, 1.0, 1.0)
    assert step.queued_s + step.travel_s + step.ran_s == step.known_s


def test_phases_that_have_not_ended_have_no_duration():
    step = folded(Queued(1.0, "a"), Sent(1.0, "a", "n1")).steps["a"]

    assert (step.queued_s, step.travel_s, step.ran_s) == (None, None, None)


def test_clocks_that_disagree_give_no_negative_times():
    step = folded(Finished(1.0, "a", "n1", 1, 2.0, 2.0, 1.9, 1.5)).steps["a"]

    assert (step.queued_s, step.travel_s, step.ran_s) == (0.0, 0.0, 0.0)


def test_a_failed_step_keeps_its_failure_and_output():
    step = folded(Failed(2.0, "a", FAILURE, "n1", 2, 0.5, 1.0, 1.2, 1.8, "so far")).steps["a"]

    assert (step.status, step.failure, step.attempts, step.printed) == (StepStatus.FAILED, FAILURE, 2, "so far")
    assert (step.started_s, step.ended_s, step.known_s) == (1.2, 1.8, 2.0)


def test_a_step_that_no_node_could_run_was_never_sent():
    step = folded(Failed(2.0, "a", FAILURE)).steps["a"]

    assert (step.status, step.node, step.attempts, step.sent_s, step.started_s) == (
        StepStatus.FAILED,
        None,
        0,
        None,
        None,
    )


def test_earlier_attempts_are_kept():
    run = folded(
        Queued(0.0, "a"),
        Sent(0.0, "a", "n1"),
        Retrying(1.0, "a", FAILURE, "n1", 1, 2.0, 0.0, 0.5),
    )
    assert run.steps["a"].status is StepStatus.RETRYING
    assert run.steps["a"].earlier == (record.Attempt("n1", 0.0, 0.5, 1.0, FAILURE),)  # type: ignore[arg-type]

    happen(run, Finished(4.0, "a", "n2", 2, 2.0, 2.0, 3.0, 4.0))
    step = run.steps["a"]
    assert (step.status, step.node, step.attempts, len(step.earlier)) == (StepStatus.DONE, "n2", 2, 1)


def test_two_records_do_not_share_their_earlier_attempts():
    one = folded(Retrying(1.0, "a", FAILURE, "n1", 1, 2.0))

    assert one.steps["b"].earlier == ()
    assert folded().steps["a"].earlier == ()


def test_a_skipped_step_names_the_failed_one():
    run = folded(Failed(1.0, "a", FAILURE, "n1"), Skipped(1.0, "b", "a"), Ended(1.0, RunStatus.FAILED))

    assert [s.name for s in run.failed] == ["a"]
    assert [(s.name, s.because) for s in run.skipped] == [("b", "a")]
    assert (run.status, run.duration_s) == (RunStatus.FAILED, 1.0)


def test_a_cancelled_step_ran_until_it_was_cancelled():
    run = folded(
        Queued(0.0, "a"), Sent(0.0, "a", "n1"), Started(1.0, "a", "n1"), Cancelled(3.0, "a"), Cancelled(3.0, "b")
    )

    assert run.steps["a"].ran_s == 2.0
    assert (run.steps["b"].status, run.steps["b"].ended_s) == (StepStatus.CANCELLED, None)


def test_time_never_goes_back_and_versions_count_changes():
    run = folded(Queued(5.0, "a"), Sent(2.0, "a", "n1"))

    assert (run.now_s, run.version) == (5.0, 2)


def test_a_record_counts_steps_by_status():
    assert repr(RunRecord()) == "RunRecord(0 steps: none)"
    assert repr(folded(Finished(1.0, "a", "n1"))) == "RunRecord(2 steps: 1 waiting, 1 done)"
    assert repr(record_of([Opened(0.0, (StepPlan("a", "f"),))])) == "RunRecord(1 step: 1 waiting)"


def everything() -> Any:
    """A record with a value in every column."""
    return folded(
        FaultNote(-1.0, FaultKind.CUT, "a-b cut", ("a", "b")),
        untyped.Gone(0.0, "a"),
        Queued(0.0, "a"),
        Sent(0.0, "a", "n1"),
        Retrying(1.0, "a", FAILURE, "n1", 1, 2.0, 0.0, 0.5),
        Failed(3.0, "a", FAILURE, "n2", 2, 0.0, 2.0, 2.1, 2.9, "é"),
        Skipped(3.0, "b", "a"),
        Ended(3.0, RunStatus.FAILED),
    )


def test_a_copy_that_is_sent_the_changes_is_the_same():
    run, twin = folded(Queued(0.0, "a")), folded()
    first = run.changes()
    assert twin.apply(first)
    assert twin.steps == run.steps

    for event in (Sent(0.0, "a", "n1"), Started(0.5, "a", "n1"), Finished(1.0, "a", "n1"), Ended(1.0, RunStatus.DONE)):
        happen(run, event)
    more = run.changes(twin.version)
    assert set(more.rows) == {0}
    assert twin.apply(more)
    assert (twin.steps, twin.status, twin.duration_s, twin.version) == (run.steps, run.status, 1.0, run.version)


def test_changes_may_come_twice_or_late_but_not_too_early():
    run, twin = folded(), folded()
    changes: list[Any] = []
    for event in (Queued(0.0, "a"), Sent(0.0, "a", "n1"), Finished(1.0, "a", "n1")):
        happen(run, event)
        changes.append(run.changes(len(changes)))

    assert not twin.apply(changes[2])
    assert twin.steps["a"].status is StepStatus.WAITING
    assert all(twin.apply(each) for each in (*changes, *changes))
    assert twin.steps == run.steps


def test_changes_are_the_same_on_the_wire():
    changes = everything().changes()

    assert changes.rows[0].earlier
    assert changes.rows[0].gone
    for library in (msgspec.json, msgspec.msgpack):
        assert library.decode(library.encode(changes), type=record.RecordChanges) == changes


def test_a_row_that_does_not_exist_is_ignored():
    run = folded()

    assert run.apply(record.RecordChanges(version=1, rows={7: record.StepState(), -1: record.StepState()}))
    assert run.steps == folded().steps


def test_faults_are_kept_by_time_and_change_no_step():
    kill = FaultNote(2.0, FaultKind.KILL, "b killed", ("b",))
    before = FaultNote(-1.0, FaultKind.CUT, "a-b cut", ("a", "b"))

    run = folded(kill, before)

    assert run.faults == (before, kill)
    assert run.steps == folded().steps
    assert run.copy().faults == run.faults
    assert folded().faults == ()


def test_which_statuses_are_final_and_which_are_successes():
    assert {s for s in StepStatus if s.ended} == {"done", "reused", "cached", "failed", "skipped", "cancelled"}
    assert {s for s in StepStatus if s.succeeded} == {"done", "reused", "cached"}


def test_the_record_of_a_step_stays_the_same_object():
    record: Any = record_of([OPENED])
    held = record.steps["a"]
    for event in (Queued(0.1, "a"), Sent(0.2, "a", "n"), Started(0.3, "a", "n")):
        happen(record, event)

    assert held.status == "running"
    assert record.steps["a"] is held


@pytest.mark.parametrize("has_ranges", [False, True])
def test_a_copy_has_no_part_of_the_steps_that_are_added_meanwhile(has_ranges: bool):
    run: Any = RunRecord(StepTable.growing(has_ranges=has_ranges))
    table = run.table
    table.append("a", "f", (), ())
    table.printed[0] = "first"

    class Growing(type(table.resources)):
        """The column that is copied after the names. It does what another thread can do at that moment."""

        def copy(self) -> Any:
            table.extend(["b[0]", "b[1]"], ["g", "g"], [(0,), (0,)], [(), ()])
            run.add_groups([Group("b", ("b[0]", "b[1]"))])
            table.status[0:2] = [StepStatus.DONE] * 2
            table.status[2] = StepStatus.FAILED
            table.failure[2] = FAILURE
            table.gone.add(1)
            return super().copy()

    table.resources = Growing()
    table.resources.extend([()])

    copy = run.copy()

    columns = {name: list(column) for name, column in vars(copy.table).items() if isinstance(column, Sequence)}
    assert {len(column) for column in columns.values()} == {1}
    assert (columns["names"], columns["functions"], columns["status"]) == (["a"], ["f"], [StepStatus.DONE])
    assert (copy.table.printed, copy.table.failure, copy.table.gone) == ({0: "first"}, {}, set())
    assert copy.table.status.count(StepStatus.FAILED) == 0
    assert copy.groups == ()
