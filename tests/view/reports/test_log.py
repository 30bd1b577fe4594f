"""The log of a run in progress."""

from mpreg_lab.view.reports.log import RunLog
from mpreg_lab.workflow.model import Group
from mpreg_lab.workflow.record import FaultKind, FaultNote, RunRecord, StepPlan, StepState, StepStatus, StepTable

DONE = StepState(status=StepStatus.DONE, started_s=1.0, ended_s=3.0, known_s=3.0, printed="\x1b[2Jsaid\n")


def fan_out() -> RunRecord:
    names = ("rows[0]", "rows[1]")
    return RunRecord(StepTable.of([StepPlan(name, "load") for name in names]), groups=(Group("rows", names),))


def test_a_fan_out_gets_one_line_when_its_last_step_ends():
    log, record = RunLog(), fan_out()
    record.table.set(0, DONE)
    (printed,) = log.news(record, 3.0)
    record.table.set(1, StepState(status=StepStatus.CACHED))

    assert printed.endswith("said")
    assert printed.isprintable()
    assert log.news(record, 4.0) == ["✓  rows: 1 done, 1 cached in 2.00 s"]
    assert log.news(record, 5.0) == []


def test_a_fan_out_whose_rows_have_not_arrived_is_waited_for():
    record = RunRecord(StepTable.of([StepPlan("paths", "find")]), groups=fan_out().groups)
    record.table.set(0, StepState(status=StepStatus.CACHED))

    assert RunLog().news(record, 1.0) == ["◆  paths: cached"]


def test_progress_appears_every_minute_and_a_lost_node_once():
    log, record = RunLog(), fan_out()
    record.add_fault(FaultNote(0.5, FaultKind.LOST, "b lost", ("b",)))

    news = [[text[3:] for text in log.news(record, now_s)] for now_s in (1, 59, 60, 119, 120)]

    assert news == [["b lost"], [], ["0 of 2 done"], [], ["0 of 2 done"]]
