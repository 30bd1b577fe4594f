"""The messages that the client of a run receives, and what a node stores about past runs."""

from __future__ import annotations

from mpreg_lab.node.entry.run_report import PastRuns, RunReport
from mpreg_lab.protocol.messages import RunDone, RunUpdate
from mpreg_lab.types import RunId, StepName
from mpreg_lab.values.payload import Payload
from mpreg_lab.workflow.record import RunRecord, RunStatus, StepPlan, StepTable
from tests.support.events import Ended, Finished, Queued, happen

RUN = RunId("r")


def two_steps() -> RunRecord:
    return RunRecord(StepTable.of([StepPlan(name, "f") for name in "ab"]))  # type: ignore[arg-type]


def report(run: str = "r", *, value: bytes = b"") -> RunReport:
    """The record of a run that has ended."""
    record = two_steps()
    told = RunReport(RunId(run), record, kept=True)
    for event in (Queued(0.0, "a"), Finished(0.1, "b", "n"), Ended(0.2, RunStatus.DONE)):  # type: ignore[arg-type]
        happen(record, event)
    payload = Payload(value)
    payload.pack()
    told.end(RunDone(RunId(run), {StepName("a"): payload}))
    return told


def test_each_change_is_sent_once():
    record = two_steps()
    told = RunReport(RUN, record, kept=True)
    rows = []
    for event in (Queued(0.0, "a"), Queued(0.1, "b")):  # type: ignore[arg-type]
        happen(record, event)
        rows.append(list(told.update().changes.rows))

    assert rows == [[0], [1]]
    assert told.end(RunDone(RUN)).version == record.version == 2


def test_a_client_with_a_part_of_the_record_gets_the_rest_and_done():
    update, done = report().since(1)

    assert isinstance(update, RunUpdate)
    assert list(update.changes.rows) == [1]
    assert isinstance(done, RunDone)
    assert (done.version, list(done.results)) == (3, ["a"])
    assert [type(message) for message in report().since(3)] == [RunDone]


def test_a_client_in_the_same_process_is_only_notified_of_changes():
    record = two_steps()
    told = RunReport(RUN, record, kept=True, shared=True)
    happen(record, Queued(0.0, "a"))  # type: ignore[arg-type]

    assert told.update() == RunUpdate(RUN)
    assert list(told.since(0)) == [RunUpdate(RUN)]


def test_of_past_runs_the_oldest_are_forgotten():
    past = PastRuns(most_runs=2)
    for name in "abc":
        past.add(RunId(name), report(name))

    assert [RunId(name) in past for name in "abc"] == [False, True, True]
    assert past.log(RunId("a")) is None


def test_if_past_runs_need_too_much_memory_only_their_ids_are_kept():
    past = PastRuns(most_bytes=3000)
    for name in "abc":
        past.add(RunId(name), report(name, value=bytes(500)))

    assert [RunId(name) in past for name in "abc"] == [True, True, True]
    assert [past.log(RunId(name)) is None for name in "abc"] == [True, False, False]


def test_the_id_of_a_run_that_its_client_has_forgotten_is_kept():
    past = PastRuns()
    past.add(RUN, report())
    past.add(RUN)

    assert RUN in past
    assert past.log(RUN) is None
