"""Equal errors are shown once."""

from mpreg_lab.view.reports.html import run_html
from mpreg_lab.view.reports.text import run_text
from mpreg_lab.view.summaries.failures import failure_groups
from mpreg_lab.workflow.record import Failure, RunRecord, StepStatus
from tests.support.events import Opened, record_of, write
from tests.view.runs import FAILURE, TRACEBACK, plan


def failing(*failures: Failure) -> RunRecord:
    record = record_of([Opened(0.0, tuple(plan(f"s{i}") for i in range(len(failures))))])
    for name, failure in zip(record.steps, failures, strict=True):
        write(record, name, status=StepStatus.FAILED, failure=failure)
    return record


def test_errors_are_equal_if_they_have_the_same_type_and_place():
    record = failing(
        FAILURE,
        Failure("KeyError", FAILURE.message, TRACEBACK),
        Failure("ValueError", "another text", TRACEBACK),
        Failure("ValueError", FAILURE.message, TRACEBACK.replace("line 9", "line 10")),
        Failure("StepTimeoutError", "step 's4' took too long"),
        Failure("StepTimeoutError", "step 's5' took too long"),
        Failure("StepTimeoutError", "the node did not answer"),
    )

    groups = failure_groups(record)

    assert [group.steps for group in groups] == [(0, 2), (1,), (3,), (4, 5), (6,)]
    assert "s2: another text" in groups[0].others[1]


def test_views_show_one_traceback_and_name_the_other_steps():
    record = failing(*[FAILURE] * 30)

    for shown in (run_html(record, {}), run_text(record, {})):
        assert shown.count("in clean_rows") == 1
        assert "29 more steps: s1, s2, s3, s4 and 25 more" in shown
